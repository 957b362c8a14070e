//! Starts the members again as systemd does, and checks that each end of a process has a cause in
//! the faults.

use std::time::Duration;

use anyhow::{Result, bail};
use os::{Exit, Process};

use super::{Cluster, End, Membership, Node};

/// Interval at which processes that have ended are started again.
const RESTART_INTERVAL: Duration = Duration::from_millis(250);
/// Part of the log lines that openraft writes with a function's name.
const OPENRAFT_ERROR: &str = " ERROR openraft";
/// Start of the errors of a new member that reaches no other, or only one that lags.
const NO_MEMBER_LIST: &str = "kvd: --initial-cluster";

impl Cluster {
    /// Runs until the run ends.
    pub async fn supervise(&self) -> ! {
        loop {
            self.nodes.iter().for_each(|node| self.check_and_restart(node));
            tokio::time::sleep(RESTART_INTERVAL).await;
        }
    }

    /// Checks that openraft has logged no error in a process that continued. An operator can do
    /// nothing about such a line.
    pub fn check_logs(&self) -> Result<()> {
        for node in self.nodes.iter() {
            for process in node.processes.borrow().iter() {
                let has_failed =
                    !matches!(process.exit(), None | Some(Exit::Killed | Exit::Code(0)));
                let output = if has_failed { String::new() } else { process.output() };
                let is_unexpected = |line: &&str| line.contains(OPENRAFT_ERROR);
                if let Some(line) = output.lines().find(is_unexpected) {
                    bail!("a member logs an error and continues: {}: {line}", node.name);
                }
            }
        }
        Ok(())
    }

    fn check_and_restart(&self, node: &Node) {
        if node.process().is_some() {
            return;
        }
        let processes = node.processes.borrow().clone();
        for process in &processes[node.checked.replace(processes.len())..] {
            node.check_exit(*process).unwrap_or_else(|fault| self.ledger.fail(fault));
        }
        let is_wanted = !matches!(node.membership.get(), Membership::Outside | Membership::Failed);
        if is_wanted && node.held_down.get() == 0 {
            node.start(&self.ledger);
        }
    }
}

impl Node {
    fn check_exit(&self, process: Process) -> Result<(), String> {
        let (end, membership) = (End::of(process), self.membership.get());
        let is_removed = matches!(membership, Membership::Leaving | Membership::Outside);
        let is_caused_by_disk = end.is_caused_by_full_disk() || end.is_caused_by(self.damage.get());
        let has_cause = match end.exit {
            Exit::Killed => true,
            Exit::Code(0) => self.terminated.get() == Some(process),
            Exit::Code(1) if membership == Membership::Joining => {
                end.cause_contains(NO_MEMBER_LIST) || end.has_no_data() || is_caused_by_disk
            }
            // A removed member exits with this code after any error.
            _ if is_removed && end.is_permanent() => true,
            _ => is_caused_by_disk,
        };
        if !has_cause {
            return Err(format!("a member ends by itself: {} {end}", self.name));
        }
        let needs_replacement = end.is_permanent() || end.has_no_data();
        if needs_replacement || end.precedes_repair() {
            self.noticed_losses.update(|count| count + 1);
        }
        if membership == Membership::Member && needs_replacement {
            if self.has_self_repair() {
                return Err(format!(
                    "a member with --self-repair needs an operator: {} {end}",
                    self.name
                ));
            }
            self.membership.set(Membership::Failed);
        }
        Ok(())
    }
}
