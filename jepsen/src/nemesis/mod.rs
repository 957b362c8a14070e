//! The nemesis: injects random faults into a cluster, several at a time, and heals all of them in
//! the end.

mod injection;

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

use anyhow::{Result, bail};
use harness::history::data::{self, Moment};
use harness::machine_faults::{DiskFault, FaultyDisk, WallClock};
use harness::{Cluster, ExpectedFiles, Members, NetworkFault, Target, check_files};
use rand::Rng;
use rand::rngs::StdRng;
use rustix::io::Errno;
use rustix::process::Signal;

use crate::common::violation;
use crate::crash_test::{Violation, expect_no_panic};
use crate::damage::{self, FileCorruptor};
use crate::disks::{self, MemberDisks};
use crate::fault::{ClusterCapabilities, Fault, ScheduledFault};
use crate::print::progress;
use injection::{
    NOISE_PER_MILLE, alarm, disarm, inject_network_fault, run_maintenance, succeeds_in_time,
};

/// Maximum number of exits in a row because of one damage; the next start must repair it.
const RESTARTS_MAX: u64 = 3;
/// Time before the first fault of a round.
const FIRST_FAULT_AFTER: Duration = Duration::from_secs(1);
/// Time between two restarts of [`Fault::RestartEach`]: an operator checks that a member is back
/// before the next one is stopped.
const BETWEEN_RESTARTS: Duration = Duration::from_secs(1);
/// EIO and ENOSPC in the logs of kvd and etcd.
const DISK_ERRORS: [&str; 4] =
    ["(os error 5)", "(os error 28)", "input/output error", "no space left on device"];
/// End of the log line with which a member stops because of an error. It survives many other
/// errors.
const STOPPING_MESSAGE: &str = "; stopping\n";
const SLOW_NETWORK: Duration = Duration::from_millis(40);
const SLOW_DISK: DiskFault = DiskFault::Slow(Duration::from_millis(100));

/// Injects faults, and tracks what must be healed.
pub(crate) struct Nemesis {
    /// Corruptors of the members' files, by member index.
    corruptors: Vec<FileCorruptor>,
    clocks: Vec<Option<WallClock>>,
    disk_faults: BTreeMap<usize, FaultyDisk>,
    /// Members whose disk fails, with the length of their log before the fault. They may exit by
    /// themselves.
    failing_disks: BTreeMap<usize, usize>,
    /// For each member, the binary of the version that it does not run.
    other_programs: Vec<Option<PathBuf>>,
    /// Binary of an earlier release, if members switch between two versions.
    earlier_program: Option<PathBuf>,
    /// Disks of the members; without them, the power cannot be cut.
    member_disks: Option<MemberDisks>,
}

impl Nemesis {
    /// Creates the nemesis of a cluster before its members are started.
    pub(crate) fn new(
        cluster: &mut Cluster,
        other_version: Option<&PathBuf>,
        member_disks: Option<MemberDisks>,
    ) -> Result<Self> {
        let mut clocks = Vec::new();
        for member in cluster.member_indices() {
            let node = cluster.node_mut(member);
            // Go reads the time directly from the kernel.
            let clock = match node.options().target {
                Target::Kvd => WallClock::new(node.dir())?,
                Target::Etcd => None,
            };
            node.options_mut().env.extend(clock.iter().flat_map(WallClock::env));
            clocks.push(clock);
        }
        let corruptors =
            cluster.member_indices().map(|_| FileCorruptor::for_cluster_member()).collect();
        let other_programs = cluster.member_indices().map(|_| other_version.cloned()).collect();
        let (disk_faults, failing_disks) = (BTreeMap::new(), BTreeMap::new());
        Ok(Self {
            corruptors,
            clocks,
            disk_faults,
            failing_disks,
            other_programs,
            earlier_program: other_version.cloned(),
            member_disks,
        })
    }

    /// Returns the properties of the cluster that decide which faults are possible.
    pub(crate) fn capabilities(&self, cluster: &Cluster) -> ClusterCapabilities {
        ClusterCapabilities {
            members: cluster.member_indices().len(),
            target: cluster.node(0).options().target,
            has_packets: cluster.has_packets(),
            has_disks: self.member_disks.is_some(),
            has_certificates: cluster.has_certificates(),
            has_versions: self.earlier_program.is_some(),
            has_tokens: cluster.has_tokens(),
        }
    }

    /// Keeps logs and data for an analysis. Returns a message with their paths.
    pub(crate) fn keep_files(&mut self, cluster: &mut Cluster) -> String {
        self.disk_faults.clear();
        let kept = self.member_disks.as_ref().map_or(Ok(()), |disks| disks.preserve_data(cluster));
        let dirs = cluster.keep_dirs();
        match kept {
            Ok(()) => format!("logs and data are kept in {dirs:?}"),
            Err(error) => format!("logs are kept in {dirs:?}; the data could not be: {error:#}"),
        }
    }

    /// Injects a fault, if the state of the members allows it. Returns true if it did.
    pub(crate) async fn inject(
        &mut self,
        cluster: &mut Cluster,
        fault: Fault,
        rng: &mut StdRng,
    ) -> Result<bool> {
        let members: Vec<usize> = cluster.member_indices().collect();
        let others = |member: usize| members.iter().copied().filter(move |other| *other != member);
        // A member that exited by itself must be found before a fault could explain it.
        members.iter().try_for_each(|member| self.expect_alive(cluster, *member))?;
        if fault.running_member().is_some_and(|member| !cluster.is_responsive(member)) {
            return Ok(false);
        }
        if let Some((member, disk_fault)) = disk_fault(fault) {
            return self.inject_disk_fault(cluster, member, disk_fault);
        }
        match fault {
            Fault::Kill(member) => self.kill(cluster, member)?,
            Fault::KillMost(member) => {
                others(member).try_for_each(|other| self.kill(cluster, other))?;
            }
            Fault::KillAll => members.iter().try_for_each(|member| self.kill(cluster, *member))?,
            Fault::PowerCut(member) => return self.cut_power(cluster, &[member]),
            Fault::PowerCutAll => return self.cut_power(cluster, &members),
            Fault::Restart(member) => self.restart(cluster, member)?,
            Fault::RestartEach => {
                for member in cluster.running_members() {
                    self.restart(cluster, member)?;
                    tokio::time::sleep(BETWEEN_RESTARTS).await;
                }
            }
            Fault::Pause(member) => cluster.pause(member)?,
            Fault::PauseFor(member, millis) => {
                cluster.pause(member)?;
                tokio::time::sleep(Duration::from_millis(millis)).await;
                cluster.resume(member)?;
            }
            Fault::SwitchVersion(member) => return self.switch_version(cluster, member),
            Fault::BadLog(member) => self.corrupt_log(cluster, member, rng).await?,
            Fault::OldData(member) => return self.restore_old_data(cluster, member, rng).await,
            Fault::Clock(member, hours) => {
                let Some(clock) = &self.clocks[member] else { return Ok(false) };
                clock.set(&format!("{hours:+}h"))?;
            }
            Fault::Drift(member, percent) => {
                let Some(clock) = &self.clocks[member] else { return Ok(false) };
                clock.set(&format!("+0 x{:.2}", 1.0 + f64::from(percent) / 100.0))?;
            }
            Fault::RenewCertificate(member) => {
                cluster.renew_certificate(member)?;
                cluster.reset_connections(member);
            }
            Fault::Replace(member) | Fault::ReplaceAsLearner(member) => {
                self.heal_before_replacement(cluster, member, rng).await?;
                self.kill_and_check(cluster, member)?;
                let as_voter = matches!(fault, Fault::Replace(_));
                self.replace(cluster, member, as_voter).await?;
            }
            Fault::Rejoin(member) => return self.begin_rejoin(cluster, member).await,
            // While members are down or cut off, these may be refused or fail.
            Fault::MoveLeader(member) => {
                return Ok(succeeds_in_time(cluster.request_leader_transfer(member)).await);
            }
            Fault::Alarm(member) => return Ok(succeeds_in_time(alarm(cluster, member)).await),
            Fault::Maintain(member) => {
                return Ok(succeeds_in_time(run_maintenance(cluster, member)).await);
            }
            _ => inject_network_fault(cluster, fault, rng).await,
        }
        Ok(true)
    }

    /// Waits a while, injects the faults of a schedule, and gives them time to take effect. Returns
    /// those that were injected, with their times.
    pub(crate) async fn run_schedule(
        &mut self,
        cluster: &mut Cluster,
        steps: &[ScheduledFault],
        rng: &mut StdRng,
    ) -> Result<Vec<data::Fault>> {
        let mut injected: Vec<data::Fault> = Vec::new();
        tokio::time::sleep(FIRST_FAULT_AFTER).await;
        for step in steps {
            tokio::time::sleep(step.after()).await;
            let (what, from) = (format!("{:?}", step.fault), Moment::now());
            progress(&format!("  {what}"));
            if self.inject(cluster, step.fault, rng).await? {
                if step.fault.heals_first() {
                    injected.iter_mut().for_each(|fault| fault.until = fault.until.or(Some(from)));
                }
                let until = step.fault.is_transient().then(Moment::now);
                injected.push(data::Fault { what, from, until });
            }
        }
        tokio::time::sleep(Duration::from_millis(rng.random_range(500..4000))).await;
        Ok(injected)
    }

    fn cut_power(&mut self, cluster: &mut Cluster, members: &[usize]) -> Result<bool> {
        for member in members {
            if cluster.node(*member).pid().is_none() {
                self.check_files(cluster, *member)?;
            }
        }
        let is_on = members.iter().any(|member| cluster.node(*member).pid().is_some());
        let Some(disks) = self.member_disks.as_mut().filter(|_| is_on) else { return Ok(false) };
        disks.cut_power(cluster, members, &mut self.disk_faults)?;
        Ok(true)
    }

    fn kill(&mut self, cluster: &mut Cluster, member: usize) -> Result<()> {
        disks::kill(cluster, member, self.disk_faults.remove(&member))
    }

    /// Kills a healthy member and checks its files.
    fn kill_and_check(&mut self, cluster: &mut Cluster, member: usize) -> Result<()> {
        self.kill(cluster, member)?;
        self.check_files(cluster, member)
    }

    fn restart(&mut self, cluster: &mut Cluster, member: usize) -> Result<()> {
        self.stop(cluster, member)?;
        cluster.spawn(member)
    }

    /// Stops a member with SIGTERM. With a good disk it must exit soon and without an error.
    fn stop(&mut self, cluster: &mut Cluster, member: usize) -> Result<()> {
        self.disk_faults.remove(&member);
        let stopped = cluster.stop(member);
        let status = stopped.map_err(Violation::of)?;
        // etcd raises the signal again.
        let is_good = status.success() || status.signal() == Some(Signal::TERM.as_raw());
        self.check_exit(cluster, member, (!is_good).then_some(status))?;
        self.check_files(cluster, member)
    }

    /// Stops a member, and starts it again as the other version. Returns false if its files are damaged:
    /// the other version builds a new engine from them.
    fn switch_version(&mut self, cluster: &mut Cluster, member: usize) -> Result<bool> {
        if !self.corruptors[member].has_no_damage(&cluster.node(member).member_dir())? {
            return Ok(false);
        }
        self.stop(cluster, member)?;
        let program = &mut cluster.node_mut(member).options_mut().program;
        std::mem::swap(program, &mut self.other_programs[member]);
        if *program == self.earlier_program {
            prepare_for_earlier_release(&cluster.node(member).data_dir())?;
        }
        cluster.spawn(member).map(|()| true)
    }

    /// Damages the log of a killed member. It must start without the damaged part, or report the
    /// damage; then it is replaced.
    async fn corrupt_log(
        &mut self,
        cluster: &mut Cluster,
        member: usize,
        rng: &mut StdRng,
    ) -> Result<()> {
        self.heal(cluster, rng).await?;
        self.kill_and_check(cluster, member)?;
        progress(&format!("  {}", damage::damage_log(&cluster.node(member).member_dir(), rng)?));
        if cluster.start_again(member).is_ok() {
            return Ok(());
        }
        let tail = cluster.node(member).log_tail();
        let names_replacement = tail.contains("member remove") || tail.contains("member replace");
        if cluster.node(member).pid().is_some() || !names_replacement {
            bail!(violation(format!("a member with a damaged log does not report it:\n{tail}")));
        }
        self.replace(cluster, member, true).await
    }

    async fn replace(
        &mut self,
        cluster: &mut Cluster,
        member: usize,
        as_voter: bool,
    ) -> Result<()> {
        let by = next_member(member, cluster);
        let replaced = match as_voter {
            true => cluster.replace(member, by).await,
            false => cluster.replace_by_learner(member, by).await,
        };
        replaced.map_err(Violation::of)?;
        self.corruptors[member] = FileCorruptor::for_cluster_member();
        Ok(())
    }

    /// Returns false if the fault cannot be injected: a disk has one fault at a time.
    fn inject_disk_fault(
        &mut self,
        cluster: &Cluster,
        member: usize,
        fault: DiskFault,
    ) -> Result<bool> {
        if !FaultyDisk::is_possible() || self.disk_faults.contains_key(&member) {
            return Ok(false);
        }
        let log_length = cluster.node(member).log().len();
        self.disk_faults.insert(member, FaultyDisk::of(cluster.node(member), fault)?);
        if let DiskFault::FailsToWrite(_) | DiskFault::FailsToSync(_) = fault {
            self.failing_disks.insert(member, log_length);
        }
        Ok(true)
    }

    /// Heals all faults, and adds a network fault to one other member. An operator replaces a
    /// member only when the others run, but the network of one may be bad.
    async fn heal_before_replacement(
        &mut self,
        cluster: &mut Cluster,
        member: usize,
        rng: &mut StdRng,
    ) -> Result<()> {
        self.heal(cluster, rng).await?;
        let network_fault = match rng.random_bool(0.5) {
            true => NetworkFault::Loss(NOISE_PER_MILLE),
            false => NetworkFault::Delay(SLOW_NETWORK),
        };
        let other = next_member(next_member(member, cluster), cluster);
        cluster.add_fault(other, network_fault);
        Ok(())
    }

    /// Heals all faults: all members run and are connected. May damage a file of a member that was
    /// down; returns a description of each damage.
    pub(crate) async fn heal(
        &mut self,
        cluster: &mut Cluster,
        rng: &mut StdRng,
    ) -> Result<Vec<String>> {
        cluster.heal();
        self.disk_faults.clear();
        self.clocks.iter().flatten().try_for_each(|clock| clock.set("+0"))?;
        let mut descriptions = Vec::new();
        for member in cluster.member_indices() {
            self.expect_alive(cluster, member)?;
            if cluster.node(member).pid().is_some() {
                cluster.resume(member)?;
                if !self.has_logged(cluster, member, &[STOPPING_MESSAGE]) {
                    continue;
                }
                cluster.wait_exit(member).map_err(Violation::of)?;
            }
            self.check_files(cluster, member)?;
            let node = cluster.node(member);
            if node.options().target == Target::Kvd && !node.awaits_setup() && rng.random_bool(0.4)
            {
                let damages = [damage::draw_one(rng)];
                let damage =
                    self.corruptors[member].damage_files(&node.member_dir(), &damages, rng)?;
                descriptions.extend(
                    damage.descriptions.iter().map(|what| format!("{what} of {}", member + 1)),
                );
            }
        }
        let mut restarts = 0;
        while let Err(error) = self.start_members(cluster).await {
            // A member may find the damage of its engine at any moment and exit; a supervisor
            // starts it again.
            cluster
                .member_indices()
                .try_for_each(|member| expect_no_panic(cluster.node(member)))?;
            restarts += 1;
            if restarts > RESTARTS_MAX
                || !self.corruptors.iter().any(FileCorruptor::engine_is_suspect)
            {
                bail!(violation(format!("a member does not start again: {error:#}")));
            }
        }
        cluster.finish_joins().await.map_err(Violation::of)?;
        cluster.leader().await.map_err(Violation::of)?;
        cluster
            .wait("there is no alarm", async || {
                disarm(&mut cluster.any_client().await.ok()?).await.ok()
            })
            .await
            .map_err(Violation::of)?;
        self.failing_disks.clear();
        Ok(descriptions)
    }

    /// Starts all members that do not run. If the engine of one may be damaged, the member reads
    /// all keys, so that it exits here if it finds the damage. Damage that no read finds could end
    /// the member later, when nothing starts it again, so the engine is deleted and rebuilt.
    async fn start_members(&mut self, cluster: &mut Cluster) -> Result<()> {
        cluster.start_all()?;
        for member in cluster.member_indices() {
            if !self.corruptors[member].engine_is_suspect() {
                continue;
            }
            if let Err(error) = cluster.hash_kv(member, 0).await {
                cluster.wait_exit(member)?;
                return Err(error);
            }
            self.kill_and_check(cluster, member)?;
            fs::remove_dir_all(cluster.node(member).member_dir().join("db"))?;
            self.corruptors[member].engine_was_rebuilt();
            cluster.start_again(member)?;
        }
        Ok(())
    }

    /// Checks the files of a member that does not run. After a disk fault its engine may be
    /// damaged: the next start rebuilds it.
    fn check_files(&mut self, cluster: &Cluster, member: usize) -> Result<()> {
        let node = cluster.node(member);
        if node.awaits_setup() {
            return Ok(());
        }
        let files = match self.failing_disks.contains_key(&member) {
            true => ExpectedFiles::Recoverable,
            false => self.corruptors[member].file_state(&node.member_dir())?,
        };
        check_files(node, files)
    }

    /// Fails if a member has exited, unless it has logged an error of its failing disk or its
    /// engine may be damaged.
    pub(crate) fn expect_alive(&self, cluster: &mut Cluster, member: usize) -> Result<()> {
        let ended = cluster.ended(member)?;
        self.check_exit(cluster, member, ended)
    }

    /// True if a member has logged one of `texts` since its disk began to fail.
    fn has_logged(&self, cluster: &Cluster, member: usize, texts: &[&str]) -> bool {
        self.failing_disks.get(&member).is_some_and(|since| {
            let log = cluster.node(member).log();
            let output = log.get(*since..).unwrap_or_default();
            texts.iter().any(|text| output.contains(text))
        })
    }

    fn check_exit(
        &self,
        cluster: &Cluster,
        member: usize,
        ended: Option<ExitStatus>,
    ) -> Result<()> {
        if ended.is_some() {
            expect_no_panic(cluster.node(member))?;
        }
        match ended {
            // `kvd join` gives up if it gets no response.
            Some(_) if cluster.node(member).awaits_setup() => Ok(()),
            Some(_) if self.has_logged(cluster, member, &DISK_ERRORS) => Ok(()),
            Some(status) if !self.corruptors[member].engine_is_suspect() => {
                let tail = cluster.node(member).log_tail();
                bail!(violation(format!("member {} has ended: {status}\n{tail}", member + 1)))
            }
            _ => Ok(()),
        }
    }
}

/// Returns the member and the disk fault, if `fault` is one.
fn disk_fault(fault: Fault) -> Option<(usize, DiskFault)> {
    Some(match fault {
        Fault::SlowDisk(member) => (member, SLOW_DISK),
        Fault::StuckDisk(member) => (member, DiskFault::Hangs),
        Fault::BadWrite(member) => (member, DiskFault::FailsToWrite(Errno::IO)),
        Fault::BadSync(member) => (member, DiskFault::FailsToSync(Errno::IO)),
        Fault::FullWrite(member) => (member, DiskFault::FailsToWrite(Errno::NOSPC)),
        Fault::FullSync(member) => (member, DiskFault::FailsToSync(Errno::NOSPC)),
        _ => return None,
    })
}

/// Returns the index of the member that follows `member`, in a ring.
fn next_member(member: usize, cluster: &Cluster) -> usize {
    (member + 1) % cluster.member_indices().len()
}

/// Does what the guide for the way back does: earlier releases have their files directly in the data
/// directory, and an engine of another format.
fn prepare_for_earlier_release(data_dir: &Path) -> Result<()> {
    let member = data_dir.join("member");
    fs::remove_dir_all(member.join("db"))?;
    for entry in fs::read_dir(&member)?.collect::<Result<Vec<_>, _>>()? {
        fs::rename(entry.path(), data_dir.join(entry.file_name()))?;
    }
    Ok(fs::remove_dir(member)?)
}
