//! Starts the members again as systemd does, and checks that each end of a process has a cause in
//! the faults.

use std::time::Duration;

use harness::EXIT_PERMANENT;
use os::{Exit, Process};

use super::{Cluster, Damage, Membership, Node};

/// Interval at which processes that have ended are started again.
const RESTART_INTERVAL: Duration = Duration::from_millis(250);
/// Text of ENOSPC.
const DISK_FULL: &str = "No space left on device";
/// Part of the path of sled's source files, in the message of a panic.
const ENGINE_SOURCE: &str = "/sled-";
/// Number of lines at the end of a log in which the cause of an exit stands.
const LAST_LINES: usize = 12;

impl Cluster {
    /// Runs until the run ends.
    pub async fn supervise(&self) -> ! {
        loop {
            self.nodes.iter().for_each(|node| self.look_after(node));
            tokio::time::sleep(RESTART_INTERVAL).await;
        }
    }

    fn look_after(&self, node: &Node) {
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
        let exit = process.exit().expect("the process has ended");
        let (membership, damage) = (self.membership.get(), self.damage.get());
        let output = process.output();
        let last_lines: Vec<&str> = output.lines().rev().take(LAST_LINES).collect();
        let says = |text| last_lines.iter().any(|line| line.contains(text));
        let is_removed = matches!(membership, Membership::Leaving | Membership::Outside);
        let has_cause = match exit {
            Exit::Killed | Exit::Code(0) => true,
            Exit::Code(code) if code == EXIT_PERMANENT && is_removed => true,
            Exit::Code(code) if code == EXIT_PERMANENT && damage == Damage::LostData => {
                self.membership.set(Membership::Failed);
                true
            }
            // A new member exits if it cannot reach the others.
            Exit::Code(1) => {
                says(DISK_FULL) || damage != Damage::None || membership == Membership::Joining
            }
            Exit::Code(_) => false,
            // sled panics on some kinds of damage, and on a full disk.
            Exit::Aborted => says(ENGINE_SOURCE) && (damage != Damage::None || says(DISK_FULL)),
        };
        if has_cause {
            return Ok(());
        }
        let is_cause =
            |line: &&&str| ["kvd: ", " ERROR ", "panicked"].iter().any(|it| line.contains(*it));
        let cause = last_lines.iter().find(is_cause).unwrap_or(&"");
        Err(format!("a member ends by itself: {} {exit}: {cause}", self.name))
    }
}
