//! Injects the faults of a plan. Each is a task that undoes its fault after its duration, or at the
//! end of [`FAULT_TIME`].

mod data_loss;
mod firewall;
mod operator;

use std::time::Duration;

use anyhow::{Result, ensure};
use futures_util::future::{join_all, try_join_all};
use harness::Members;
use os::{Crash, LinkFault, LinkFaultGuard};
use rand::Rng;
use tokio::sync::{Mutex, RwLock};
use tokio::time::{sleep, timeout};

use crate::cluster::{Cluster, Damage, Node};
use crate::plan::{FAULT_TIME, Fault, Links, PlannedFault, PowerCut, REDUNDANT_MEMBERS, Target};

/// Time in which a cluster with a majority and without other faults must commit a write.
pub const RECOVERY_TIME: Duration = Duration::from_secs(30);
/// Time in which a member must commit a write while the disk of another one hangs.
const HUNG_DISK_WAIT_MAX: Duration = Duration::from_secs(12);
/// Interval at which a condition is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub struct Nemesis<'a> {
    cluster: &'a Cluster,
    /// Each active fault holds a read lock. A fault that must run alone holds the write lock.
    active: RwLock<()>,
    /// Held while the membership changes, and while it must not.
    membership: Mutex<()>,
}

/// Sleeps for the duration of a fault, at most until the end of [`FAULT_TIME`].
async fn sleep_during_fault(duration: Duration) {
    sleep(duration.min(FAULT_TIME.saturating_sub(os::elapsed()))).await;
}

/// Returns when the condition holds.
async fn wait_until(condition: impl Fn() -> bool) {
    while !condition() {
        sleep(POLL_INTERVAL).await;
    }
}

/// Crashes a machine after some operations of its disk, or else after `latest`.
async fn crash_after(node: &Node, kind: Crash, operations: u32, latest: Duration) {
    let planned = node.machine.plan_crash(kind, operations);
    tokio::select! {
        biased;
        () = wait_until(|| planned.has_happened()) => {}
        () = sleep_during_fault(latest) => node.machine.crash(kind),
    }
}

impl<'a> Nemesis<'a> {
    pub fn new(cluster: &'a Cluster) -> Self {
        Self { cluster, active: RwLock::default(), membership: Mutex::default() }
    }

    /// Returns when all faults are undone.
    ///
    /// # Errors
    /// If the cluster does not react to a fault as it must.
    pub async fn run(&self, faults: &[PlannedFault]) -> Result<()> {
        try_join_all(faults.iter().map(|planned| self.run_fault(planned))).await.map(drop)
    }

    async fn run_fault(&self, planned: &PlannedFault) -> Result<()> {
        sleep(planned.at.saturating_sub(os::elapsed())).await;
        // The test's process may just have continued after a pause. This lets its clients send.
        sleep(Duration::from_micros(rand::rng().random_range(0..3000))).await;
        let is_exclusive = matches!(
            planned.fault,
            Fault::OldImageOfFollower
                | Fault::SlowElection(_)
                | Fault::HungDisk
                | Fault::Firewall { .. }
        );
        let _guards = match is_exclusive {
            true => (None, Some(self.active.write().await)),
            false => (Some(self.active.read().await), None),
        };
        if is_exclusive {
            // A sync that began on a slow disk outlasts its fault.
            let busy = self.cluster.nodes.iter().map(|node| node.machine.disk_busy_for());
            sleep_during_fault(busy.max().unwrap_or_default()).await;
        }
        if os::elapsed() >= FAULT_TIME {
            os::trace(&format!("== fault {} is skipped: its time has passed", planned.number));
            return Ok(());
        }
        let members = match planned.target {
            Target::Leader => vec![self.cluster.last_leader().map_or(0, |(_, member)| member)],
            Target::Member(member) => vec![member],
            Target::All => self.cluster.member_indices().collect(),
        };
        let names: Vec<&str> =
            members.iter().map(|member| &*self.cluster.nodes[*member].name).collect();
        let PlannedFault { number, fault, duration, .. } = *planned;
        os::trace(&format!("== fault {number} begins: {fault:?} at {}", names.join(", ")));
        try_join_all(members.iter().map(|member| self.inject(fault, *member, duration))).await?;
        os::trace(&format!("== fault {number} has ended"));
        Ok(())
    }

    async fn inject(&self, fault: Fault, member: usize, duration: Duration) -> Result<()> {
        let node = &self.cluster.nodes[member];
        match fault {
            Fault::Crash(kind, operations) => crash(node, kind, operations, duration).await,
            Fault::Stop => stop(node, duration).await,
            Fault::Pause => pause(node, duration).await,
            Fault::Link(fault, links) => {
                let _guards = self.add_link_faults(member, fault, links);
                sleep_during_fault(duration).await;
            }
            Fault::ResetConnections => self.reset_connections(node, duration).await,
            Fault::SlowDisk(max) => {
                node.machine.set_sync_time(max / 4..=max);
                sleep_during_fault(duration).await;
                node.reset_sync_time();
            }
            Fault::Stall { power_cut } => self.stall(node, duration, power_cut).await,
            Fault::FullDisk(free) => {
                node.machine.limit_free_space(Some(free));
                sleep_during_fault(duration).await;
                node.machine.limit_free_space(None);
            }
            Fault::DamageEngine => {
                data_loss::damage_file(node, "db", Damage::Engine);
                sleep_during_fault(duration).await;
                node.machine.crash(Crash::Kill);
            }
            Fault::ClockJump(seconds) => {
                let wall = node.machine.wall_clock().as_secs().saturating_add_signed(seconds);
                node.machine.set_wall_clock(Duration::from_secs(wall));
            }
            // Other faults may prevent the transfer.
            Fault::MoveLeader => {
                drop(timeout(duration, self.cluster.request_leader_transfer(member)).await)
            }
            Fault::Replace { as_learner } => self.replace(member, as_learner, duration).await,
            Fault::LoseData(loss) => self.lose_data(member, loss, duration).await,
            Fault::CopyDisk { reaches_original } => {
                self.copy_disk(member, reaches_original).await?
            }
            Fault::OldImageOfFollower => self.restore_old_follower_image(member).await?,
            Fault::SlowElection(sync_time) => self.elect_on_slow_disks(sync_time).await?,
            Fault::HungDisk => self.write_beside_hung_disk(member, duration).await?,
            Fault::Firewall { resets } => {
                self.serve_beside_firewall(member, resets, duration).await?
            }
        }
        Ok(())
    }

    fn add_link_faults(
        &self,
        member: usize,
        fault: LinkFault,
        links: Links,
    ) -> Vec<LinkFaultGuard> {
        let (nodes, all) = (&self.cluster.nodes, self.cluster.member_indices());
        let next = (member + 1) % nodes.len();
        let in_pair = |it| it == member || it == next;
        let is_affected = |&(from, to): &(usize, usize)| {
            from != to
                && match links {
                    Links::From => from == member,
                    Links::To => to == member,
                    Links::Both => from == member || to == member,
                    Links::Neighbour => in_pair(from) && in_pair(to),
                    Links::Pair => in_pair(from) != in_pair(to),
                }
        };
        let pairs = all.clone().flat_map(|from| all.clone().map(move |to| (from, to)));
        let add = |(from, to): (usize, usize)| {
            nodes[from].machine.add_link_fault(nodes[to].machine, fault)
        };
        pairs.filter(is_affected).map(add).collect()
    }

    async fn reset_connections(&self, node: &Node, duration: Duration) {
        let resets = self.cluster.nodes.iter().filter(|other| other.name != node.name);
        let resets = resets.map(async |other| {
            loop {
                node.machine.reset_connections(other.machine);
                sleep(Duration::from_millis(rand::rng().random_range(1..1000))).await;
                sleep(Duration::from_micros(rand::rng().random_range(0..3000))).await;
            }
        });
        tokio::select! {
            biased;
            () = sleep_during_fault(duration) => {}
            _ = join_all(resets) => {}
        }
    }

    /// At the power cut, the member has applied and answered writes that its own disk lacks.
    async fn stall(&self, node: &Node, duration: Duration, power_cut: Option<PowerCut>) {
        node.machine.set_sync_time(duration..=duration);
        sleep_during_fault(duration * 9 / 10).await;
        node.reset_sync_time();

        let victims = match power_cut {
            None => &[],
            Some(PowerCut::OfTarget) => std::slice::from_ref(node),
            Some(PowerCut::OfAll) => &self.cluster.nodes[..],
        };
        for victim in victims {
            victim.machine.crash(Crash::PowerCut);
        }
    }

    async fn elect_on_slow_disks(&self, sync_time: Duration) -> Result<()> {
        let _membership_guard = self.membership.lock().await;
        self.catch_up(None).await;
        let has_majority = self.cluster.present_members().len() >= REDUNDANT_MEMBERS;
        let Some((term, leader)) = self.cluster.last_leader().filter(|_| has_majority) else {
            os::trace("== the fault is skipped: the cluster has too few members");
            return Ok(());
        };
        let nodes = &self.cluster.nodes;
        nodes.iter().for_each(|node| node.machine.set_sync_time(sync_time..=sync_time));
        let _down = nodes[leader].hold_down();
        nodes[leader].machine.crash(Crash::Kill);
        // The clients may send more than such disks take, so no single write has a time limit.
        let committed = wait_until(|| self.cluster.ledger.last_applied().term > term);
        ensure!(
            timeout(RECOVERY_TIME, committed).await.is_ok(),
            "no leader commits an entry within {RECOVERY_TIME:?}, with syncs of {sync_time:?}"
        );
        nodes.iter().for_each(Node::reset_sync_time);
        Ok(())
    }

    /// A leader commits without its own disk for a while, so writes alone do not show that all is well.
    async fn write_beside_hung_disk(&self, hung: usize, duration: Duration) -> Result<()> {
        let _membership_guard = self.membership.lock().await;
        self.catch_up(None).await;
        let mut others = self.cluster.present_members();
        others.retain(|member| *member != hung);
        if others.len() < REDUNDANT_MEMBERS - 1 {
            os::trace("== the fault is skipped: the cluster has too few members");
            return Ok(());
        }
        let (node, end) = (&self.cluster.nodes[hung], os::elapsed() + duration);
        node.machine.set_sync_time(duration..=duration);
        for &member in others.iter().cycle().take_while(|_| os::elapsed() < end) {
            let committed = async {
                while self.try_commit(member).await.is_err() {
                    sleep(POLL_INTERVAL).await;
                }
            };
            ensure!(
                timeout(HUNG_DISK_WAIT_MAX, committed).await.is_ok(),
                "{} commits no write while the disk of {} hangs",
                self.cluster.nodes[member].name,
                node.name
            );
            sleep(5 * POLL_INTERVAL).await;
        }
        let leads = self.cluster.last_leader().is_some_and(|(_, leader)| leader == hung);
        ensure!(!leads, "{} still leads after its disk has hung for {duration:?}", node.name);
        node.reset_sync_time();
        Ok(())
    }
}

/// A planned crash may also hit a later process, while it recovers from another crash. The member may
/// start again before the crash is noticed, and stays up then.
async fn crash(node: &Node, kind: Crash, operations: Option<u32>, duration: Duration) {
    match operations {
        Some(operations) => crash_after(node, kind, operations, FAULT_TIME).await,
        None => node.machine.crash(kind),
    }
    let _down = node.hold_down();
    sleep_during_fault(duration).await;
}

async fn stop(node: &Node, duration: Duration) {
    let _down = node.hold_down();
    node.terminate();
    sleep_during_fault(duration).await;
}

async fn pause(node: &Node, duration: Duration) {
    let Some(process) = node.process() else { return };
    process.pause();
    node.is_paused.set(true);
    sleep_during_fault(duration).await;
    process.resume();
    node.is_paused.set(false);
}
