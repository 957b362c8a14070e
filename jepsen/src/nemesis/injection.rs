//! Faults of the nemesis that take several steps.
//!
//! - Network faults between members.
//! - Old data: restores old data of a member, like an SD card that lost acknowledged writes, or an
//!   old copy of the disk.
//! - Replacement of a member with `kvd join`, while other faults go on.
//! - Maintenance by operators. While members are down or cut off, it may be refused or fail.

use std::fs;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use harness::history::wire;
use harness::{Client, Cluster, Members, NetworkFault};
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{AlarmRequest, AlarmType, DefragmentRequest};
use rand::Rng;
use rand::rngs::StdRng;

use super::{Nemesis, next_member};
use crate::common::violation;
use crate::crash_test::Violation;
use crate::damage::FileCorruptor;
use crate::fault::Fault;

/// Number of times that a flapping member is cut off.
const FLAPS: usize = 4;
/// Shares of the packets that are corrupted, lost or duplicated.
pub(super) const NOISE_PER_MILLE: u32 = 20;
const LOSS_PER_MILLE: std::ops::Range<u32> = 10..150;
const DUPLICATES_PER_MILLE: u32 = 200;
/// Delay of all packets, and maximum random delay of each packet, which reorders them.
const DELAY_MS: std::ops::Range<u64> = 20..400;
const REORDER_MS: std::ops::Range<u64> = 2..50;

/// Injects a network fault.
pub(super) async fn inject_network_fault(cluster: &Cluster, fault: Fault, rng: &mut StdRng) {
    let others = |member: usize| cluster.member_indices().filter(move |other| *other != member);
    let mut up_to = |range| Duration::from_millis(rng.random_range(range));
    match fault {
        Fault::CutOff(member) => cluster.cut_off(member),
        Fault::Flap(member) => flap(cluster, member, rng).await,
        Fault::Cut(from, to) => cluster.cut(from, to),
        Fault::DropIncoming(member) => others(member).for_each(|other| cluster.cut(other, member)),
        Fault::DropOutgoing(member) => others(member).for_each(|other| cluster.cut(member, other)),
        Fault::Bridge(member) => partition(cluster, &others(member).collect::<Vec<_>>()),
        Fault::Halves(member) => {
            partition(cluster, &others(member).chain([member]).collect::<Vec<_>>());
        }
        Fault::Ring => ring(cluster),
        Fault::ResetConnections(member) => cluster.reset_connections(member),
        Fault::Delay(member) => cluster.add_fault(member, NetworkFault::Delay(up_to(DELAY_MS))),
        Fault::CorruptBytes(member) => {
            cluster.add_fault(member, NetworkFault::Corruption(NOISE_PER_MILLE))
        }
        Fault::Loss(member) => {
            cluster.add_fault(member, NetworkFault::Loss(rng.random_range(LOSS_PER_MILLE)))
        }
        Fault::Duplicate(member) => {
            cluster.add_fault(member, NetworkFault::Duplication(DUPLICATES_PER_MILLE))
        }
        Fault::Reorder(member) => {
            cluster.add_fault(member, NetworkFault::Reordering(up_to(REORDER_MS)))
        }
        _ => unreachable!("{fault:?} is not a network fault"),
    }
}

async fn flap(cluster: &Cluster, member: usize, rng: &mut StdRng) {
    for _ in 0..FLAPS {
        cluster.cut_off(member);
        tokio::time::sleep(Duration::from_millis(rng.random_range(50..400))).await;
        cluster.reconnect(member);
        tokio::time::sleep(Duration::from_millis(rng.random_range(50..400))).await;
    }
}

/// Cuts all links except those to the member before and the one after.
fn ring(cluster: &Cluster) {
    let count = cluster.member_indices().len();
    let pairs = cluster.member_indices().flat_map(|here| (0..here).map(move |there| (here, there)));
    for (here, there) in pairs.filter(|(here, there)| ![1, count - 1].contains(&(here - there))) {
        cluster.cut(here, there);
        cluster.cut(there, here);
    }
}

/// Cuts every link between the first half of `members` and the second, which may have one more.
fn partition(cluster: &Cluster, members: &[usize]) {
    let (one, two) = members.split_at(members.len() / 2);
    for (here, there) in one.iter().flat_map(|one| two.iter().map(move |two| (*one, *two))) {
        cluster.cut(here, there);
        cluster.cut(there, here);
    }
}

/// Time in ms for which the member runs after the copy was made.
const RUN_AFTER_COPY_MS: std::ops::Range<u64> = 500..3000;
const LOST_WRITES_MESSAGE: &str = "has lost acknowledged writes";

impl Nemesis {
    /// Gives a member an empty disk, and starts `kvd join` there. Returns false if the cluster issues no
    /// token, or if another member is still joining.
    pub(super) async fn begin_rejoin(
        &mut self,
        cluster: &mut Cluster,
        member: usize,
    ) -> Result<bool> {
        if cluster.prepare_join(member, next_member(member, cluster)).await.is_err() {
            return Ok(false);
        }
        self.kill(cluster, member)?;
        cluster.wipe(member)?;
        self.corruptors[member] = FileCorruptor::for_cluster_member();
        cluster.spawn(member).map(|()| true)
    }

    /// Restores data that a follower had some time ago. It has acknowledged entries since, so it
    /// must stop with an error, and is replaced. Returns false for a leader, which has acknowledged
    /// nothing to other members, and if members may run an older version, which does not notice.
    pub(super) async fn restore_old_data(
        &mut self,
        cluster: &mut Cluster,
        member: usize,
        rng: &mut StdRng,
    ) -> Result<bool> {
        if self.earlier_program.is_some() {
            return Ok(false);
        }
        self.heal(cluster, rng).await?;
        self.kill_and_check(cluster, member)?;
        let copy = tempfile::Builder::new().prefix("kvjepsen-").tempdir()?;
        let (data_dir, old) = (cluster.node(member).data_dir(), copy.path().join("old"));
        copy_folder(&data_dir.canonicalize()?, &old)?;
        cluster.start_again(member).map_err(Violation::of)?;
        tokio::time::sleep(Duration::from_millis(rng.random_range(RUN_AFTER_COPY_MS))).await;
        let is_leader = cluster.leader().await.map_err(Violation::of)? == member;
        self.kill_and_check(cluster, member)?;
        if is_leader {
            return Ok(false);
        }
        // The data directory may be a link to a disk of its own.
        let real = data_dir.canonicalize()?;
        for entry in fs::read_dir(&real)? {
            let path = entry?.path();
            if path.is_dir() { fs::remove_dir_all(path)? } else { fs::remove_file(path)? }
        }
        copy_folder(&old.join("."), &real)?;
        cluster.spawn(member)?;
        let ended = cluster.wait_exit(member);
        let tail = cluster.node(member).log_tail();
        if ended.is_err() || !tail.contains(LOST_WRITES_MESSAGE) {
            bail!(violation(format!(
                "a member with old data does not stop, or does not report it:\n{tail}"
            )));
        }
        self.replace(cluster, member, true).await?;
        Ok(true)
    }
}

fn copy_folder(from: &std::path::Path, to: &std::path::Path) -> Result<()> {
    let copied = Command::new("cp").arg("-a").args([from, to]).status().context("starting cp")?;
    ensure!(copied.success(), "cp -a {} {}: {copied}", from.display(), to.display());
    Ok(())
}

/// Time until the NOSPACE alarm is disarmed.
const ALARM_DURATION: Duration = Duration::from_millis(500);

/// True if the call succeeds within 5 s.
pub(super) async fn succeeds_in_time(call: impl Future<Output = Result<()>>) -> bool {
    tokio::time::timeout(Duration::from_secs(5), call).await.is_ok_and(|done| done.is_ok())
}

/// Raises the NOSPACE alarm for a while. If disarming it fails, [`heal`](super::Nemesis::heal) does
/// it.
pub(super) async fn alarm(cluster: &Cluster, member: usize) -> Result<()> {
    let mut client = cluster.client(member).await?;
    client.maintenance.alarm(alarm_request(AlarmAction::Activate)).await?;
    tokio::time::sleep(ALARM_DURATION).await;
    disarm(&mut client).await
}

pub(super) async fn disarm(client: &mut Client) -> Result<()> {
    client.maintenance.alarm(alarm_request(AlarmAction::Deactivate)).await?;
    Ok(())
}

/// Returns an alarm request for all members.
fn alarm_request(action: AlarmAction) -> AlarmRequest {
    AlarmRequest { action: action.into(), member_id: 0, alarm: AlarmType::Nospace.into() }
}

pub(super) async fn run_maintenance(cluster: &Cluster, member: usize) -> Result<()> {
    let mut client = cluster.client(member).await?;
    client.maintenance.defragment(DefragmentRequest {}).await?;
    wire::snapshot(&mut client).await?;
    cluster.hash_kv(member, 0).await?;
    Ok(())
}
