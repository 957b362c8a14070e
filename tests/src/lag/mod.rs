//! Makes members fall behind a short log, so that they need snapshots again and again, while
//! clients write as fast as two processors permit.
//!
//! A snapshot may arrive while some entries are not applied yet and others are in flight. The order
//! of these events depends on the scheduler. This test makes such orders frequent, and checks what
//! must hold in each: no member ends by itself, every member catches up, no acknowledged write is
//! lost, and all members have the same data.

mod load;

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, ensure};
use rand::Rng;
use rand::rngs::StdRng;

use crate::{Cluster, ClusterOptions, ExpectedFiles, Members, Target, check_files};
use load::Load;
pub use load::WriteCounts;

/// Number of writes that must be acknowledged while a member is absent.
const WRITES_DURING_ABSENCE: u64 = 200;
/// Limits the attempts to make a member need a snapshot.
const TRIES_MAX: usize = 5;
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);

/// Reason why a member falls behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Absence {
    Killed,
    Paused,
    CutOff,
    /// Killed, removed, emptied and added again.
    Replaced,
}

impl Absence {
    pub const ALL: [Self; 4] = [Self::Killed, Self::Paused, Self::CutOff, Self::Replaced];
}

/// A fault while a member receives a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TransferFault {
    Nothing,
    /// The member is killed and started again.
    ReceiverKilled,
    /// The member is paused for a moment.
    ReceiverPaused,
    /// Another member becomes the leader.
    LeaderMoved,
}

impl TransferFault {
    fn draw(rng: &mut StdRng) -> Self {
        match rng.random_range(0..10) {
            0..4 => Self::Nothing,
            4..6 => Self::ReceiverKilled,
            6..8 => Self::ReceiverPaused,
            _ => Self::LeaderMoved,
        }
    }
}

/// Options for three members of kvd on two processors, each of which keeps hardly any log.
pub fn options() -> ClusterOptions {
    let mut options = ClusterOptions::new(Target::Kvd, 3)
        .arg("--recent-bytes-max=1MiB")
        .arg("--snapshot-log-bytes=1MiB")
        .arg("--log-retention-bytes=0");
    if std::thread::available_parallelism().is_ok_and(|processors| processors.get() > 2) {
        options.wrapper = ["taskset", "-c", "0,1"].map(str::to_owned).to_vec();
    }
    options
}

/// A cluster with running writers.
pub struct LagTest {
    pub cluster: Cluster,
    load: Load,
    report: Report,
}

#[derive(Clone, Debug, Default)]
pub struct Report {
    pub rounds: u64,
    pub written: WriteCounts,
    /// Number of snapshots that members have installed.
    pub installed: usize,
    /// Number of times that each absence and each fault occurred.
    pub counts: BTreeMap<String, u64>,
}

impl LagTest {
    /// Wraps a cluster that was started with [`options`] or similar ones. Must be used inside of a
    /// multi-threaded runtime.
    pub fn new(cluster: Cluster) -> Self {
        let load = Load::start(cluster.endpoints());
        Self { cluster, load, report: Report::default() }
    }

    /// Makes a random member fall behind and return, perhaps with a fault during the snapshot
    /// transfer.
    ///
    /// # Errors
    /// If a member ends by itself or does not catch up.
    pub async fn round(&mut self, absence: Absence, rng: &mut StdRng) -> Result<()> {
        let member = rng.random_range(self.cluster.member_indices());
        let fault = TransferFault::draw(rng);
        self.fall_behind(member, absence, fault).await
    }

    /// Repeats the absence until a follower has installed a snapshot.
    pub async fn one_snapshot(&mut self, absence: Absence) -> Result<()> {
        let before = self.installed();
        for _ in 0..TRIES_MAX {
            let member = (self.cluster.leader().await? + 1) % self.cluster.member_indices().len();
            self.fall_behind(member, absence, TransferFault::Nothing).await?;
            if self.installed() > before {
                return Ok(());
            }
        }
        anyhow::bail!("{absence:?} {TRIES_MAX} times, and no snapshot was needed")
    }

    /// Stops the writers, and checks the members against the acknowledged writes and against each
    /// other.
    ///
    /// # Errors
    /// If the data differ.
    pub async fn finish(mut self) -> Result<(Cluster, Report)> {
        self.expect_all_alive()?;
        let mut client = self.cluster.any_client().await?;
        self.report.written = self.load.finish(&mut client).await?;
        self.report.installed =
            self.cluster.member_indices().map(|p| self.cluster.snapshots_installed(p)).sum();
        self.cluster.wait_converged().await?;
        Ok((self.cluster, self.report))
    }

    fn installed(&self) -> usize {
        self.cluster.member_indices().map(|member| self.cluster.snapshots_installed(member)).sum()
    }

    async fn fall_behind(
        &mut self,
        member: usize,
        absence: Absence,
        fault: TransferFault,
    ) -> Result<()> {
        self.report.rounds += 1;
        *self.report.counts.entry(format!("{absence:?}")).or_default() += 1;
        self.make_absent(member, absence)?;
        self.wait_writes().await?;
        self.cluster.wait_purged_without(member).await?;
        let received = self.cluster.snapshots_received(member);
        self.bring_back(member, absence).await?;
        if fault != TransferFault::Nothing
            && self.wait_snapshot_or_catch_up(member, received).await?
        {
            *self.report.counts.entry(format!("{fault:?}")).or_default() += 1;
            self.inject_fault(member, fault).await?;
        }
        self.catch_up(member).await?;
        self.expect_all_alive()
    }

    fn make_absent(&mut self, member: usize, absence: Absence) -> Result<()> {
        match absence {
            Absence::Killed | Absence::Replaced => self.kill(member),
            Absence::Paused => self.cluster.pause(member),
            Absence::CutOff => {
                self.cluster.cut_off(member);
                Ok(())
            }
        }
    }

    fn kill(&mut self, member: usize) -> Result<()> {
        self.cluster.kill(member)?;
        check_files(self.cluster.node(member), ExpectedFiles::Undamaged)
    }

    async fn bring_back(&mut self, member: usize, absence: Absence) -> Result<()> {
        match absence {
            Absence::Killed => self.cluster.spawn(member),
            Absence::Paused => self.cluster.resume(member),
            Absence::CutOff => {
                self.cluster.heal();
                Ok(())
            }
            Absence::Replaced => {
                let by = (member + 1) % self.cluster.member_indices().len();
                self.cluster.replace(member, by).await.map(drop)
            }
        }
    }

    /// Waits until a member receives a snapshot (true), or has caught up without one.
    async fn wait_snapshot_or_catch_up(&self, member: usize, received: usize) -> Result<bool> {
        let goal = self.last_index().await?;
        let sent = async || match self.cluster.snapshots_received(member) > received {
            true => Some(true),
            false => {
                (self.cluster.status(member).await?.raft_applied_index >= goal).then_some(false)
            }
        };
        self.cluster.wait("a snapshot is sent", sent).await
    }

    async fn inject_fault(&mut self, member: usize, fault: TransferFault) -> Result<()> {
        match fault {
            TransferFault::Nothing => {}
            TransferFault::ReceiverKilled => {
                self.kill(member)?;
                self.cluster.spawn(member)?;
            }
            TransferFault::ReceiverPaused => {
                self.cluster.pause(member)?;
                self.wait_writes().await?;
                self.cluster.resume(member)?;
            }
            TransferFault::LeaderMoved => {
                let to = (self.cluster.leader().await? + 1) % self.cluster.member_indices().len();
                // The transfer may fail if the target is behind or does not respond.
                let _ = tokio::time::timeout(
                    TRANSFER_TIMEOUT,
                    self.cluster.request_leader_transfer(to),
                )
                .await;
            }
        }
        Ok(())
    }

    /// Waits until a member has applied all entries that any member has applied at the time of the
    /// call.
    async fn catch_up(&self, member: usize) -> Result<()> {
        let goal = self.last_index().await?;
        let caught_up =
            async || (self.cluster.status(member).await?.raft_applied_index >= goal).then_some(());
        self.cluster.wait(&format!("it catches up with {goal}"), caught_up).await
    }

    async fn last_index(&self) -> Result<u64> {
        let applied = async || {
            let mut indices = Vec::new();
            for member in self.cluster.running_members() {
                indices.extend(self.cluster.status(member).await.map(|s| s.raft_applied_index));
            }
            indices.into_iter().max()
        };
        self.cluster.wait("a running member reports its applied index", applied).await
    }

    async fn wait_writes(&self) -> Result<()> {
        let target = self.load.acknowledged() + WRITES_DURING_ABSENCE;
        let written = async || (self.load.acknowledged() >= target).then_some(());
        self.cluster.wait("writes are acknowledged", written).await
    }

    fn expect_all_alive(&mut self) -> Result<()> {
        for member in self.cluster.member_indices() {
            let ended = self.cluster.ended(member)?;
            let tail = || self.cluster.node(member).log_tail();
            ensure!(ended.is_none(), "member {} has ended: {ended:?}\n{}", member + 1, tail());
        }
        Ok(())
    }
}
