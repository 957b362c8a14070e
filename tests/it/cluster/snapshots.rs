//! Short logs, and members that need a snapshot because of them.

use std::os::unix::fs::MetadataExt as _;

use harness::lag::{self, Absence, LagTest};
use harness::machine_faults::{DiskFault, FaultyDisk};
use harness::{Members, targets_kvd};
use proto::etcdserverpb::{CompactionRequest, SnapshotRequest};
use proto::internal::{LogId, Vote};
use proto::peer::peer_client::PeerClient;
use proto::peer::{Identity, SnapshotHead, SnapshotPiece, snapshot_piece::Piece};
use tokio_stream::StreamExt as _;
use tonic::Code;

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_follower_that_lacks_purged_entries_gets_a_snapshot() {
    const TIMES: usize = 2;
    let target = Target::from_env().unwrap();
    let mut test = start_test_with(small_log());
    test.start_clients(paced_clients());
    wait_for_writes(&test).await;
    let follower = (test.cluster.leader().await.unwrap() + 1) % 3;
    // Repeat it, because the files of one snapshot must not prevent the next.
    for time in 1..=TIMES {
        test.cluster.kill(follower).unwrap();
        // The member has none of the entries that are acknowledged from here on.
        wait_for_writes(&test).await;
        if target == Target::Kvd {
            test.cluster.wait_purged_without(follower).await.unwrap();
        }
        test.cluster.start_again(follower).unwrap();
        wait_for_writes(&test).await;
        if target == Target::Kvd {
            let installed =
                async || (test.cluster.snapshots_installed(follower) >= time).then_some(());
            test.cluster.wait("the follower installs a snapshot", installed).await.unwrap();
        }
    }
    check(&mut test).await;
}

/// `kvjepsen lag --minutes 10` runs the same test for longer.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn snapshots_under_load_stop_no_member() {
    // etcd does not log when it installs a snapshot.
    if !targets_kvd() {
        return;
    }
    let cluster = Cluster::start_with(lag::options()).unwrap_or_else(|error| panic!("{error:#}"));
    let mut lag = LagTest::new(cluster);
    for absence in Absence::ALL {
        if let Err(error) = lag.one_snapshot(absence).await {
            let dirs = lag.cluster.keep_dirs();
            panic!("{absence:?}: {error:#}\n{}\n{dirs:?}", lag.cluster.log_tails());
        }
    }
    let (_, report) = lag.finish().await.unwrap_or_else(|error| panic!("{error:#}"));
    eprintln!("{report:?}");
    assert!(report.installed >= Absence::ALL.len(), "{report:?}");
}

const MIB: u64 = 1 << 20;
/// Size of a log segment. The log allocates and releases its disk space in segments.
const SEGMENT_BYTES: u64 = 16 * MIB;
/// Number of unused segments: one is being prepared, and two wait for reuse.
const SPARE_SEGMENTS: u64 = 3;

/// Returns the size of a member's log on disk.
fn log_bytes(cluster: &Cluster, member: usize) -> u64 {
    let files = fs::read_dir(cluster.node(member).member_dir().join("wal")).unwrap();
    // A file that was deleted in the meantime counts as empty.
    files.map(|file| file.unwrap().metadata().map_or(0, |metadata| metadata.len())).sum()
}

/// Overwrites eight keys at a member with 9 MiB in total, and compacts the history that this
/// leaves.
async fn write_and_compact(cluster: &Cluster, member: usize) {
    let value = "v".repeat(256 << 10);
    let mut revision = 0;
    for count in 0..36 {
        revision = put(cluster, member, &format!("much/{}", count % 8), &value).await;
    }
    let compact = async || {
        let request = CompactionRequest { revision, physical: false };
        let answer = cluster.client(member).await.ok()?.kv.compact(request).await;
        let done = |status: &Status| status.message().contains("has been compacted");
        answer.map_or_else(|status| done(&status), |_| true).then_some(())
    };
    cluster.wait("a compaction", compact).await.unwrap();
}

/// Writes until the leader and another member have purged all entries that they have at the call.
async fn purge_logs(cluster: &Cluster, leader: usize, other: usize) {
    let last = cluster.wait_status(leader).await.unwrap().raft_index;
    let deadline = Instant::now() + 5 * WAIT_TIMEOUT;
    while [leader, other].iter().any(|member| cluster.purged(*member) < last) {
        assert!(Instant::now() < deadline, "the logs are not purged\n{}", cluster.log_tails());
        write_and_compact(cluster, leader).await;
    }
}

/// Reason why a member receives no entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AbsenceReason {
    Killed,
    Paused,
    /// The member responds to all messages, but the syncs of its log do not return.
    DiskHangs,
}

/// A member that does not respond must not keep the others from purging their logs. It gets a
/// snapshot later.
///
/// A log is kept from the older one of two snapshot files on, and for `--log-retention-bytes`
/// before that. A snapshot is due after each `--snapshot-log-bytes`, or after twice the size of the
/// data with its history if that is more, which it is not here.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn logs_are_purged_while_a_member_is_unavailable() {
    const ROUND_BYTES: u64 = 9 * MIB;
    const ROUNDS: u64 = 16;
    // The older file was begun in the round before the last one, and the newer file in the last
    // one.
    const KEPT_SEGMENTS: u64 = (2 * ROUND_BYTES + MIB).div_ceil(SEGMENT_BYTES) + 1;
    const BOUND: u64 = (KEPT_SEGMENTS + SPARE_SEGMENTS) * SEGMENT_BYTES;
    const { assert!(ROUNDS * ROUND_BYTES > BOUND + 2 * SEGMENT_BYTES) };
    // etcd limits its log by the number of entries, and the number of files.
    if !targets_kvd() {
        return;
    }
    // Proxies would accept connections for a stopped member.
    let options = ClusterOptions { links: false, ..ClusterOptions::new(Target::Kvd, 3) };
    let options = options.arg("--snapshot-log-bytes=8MiB").arg("--log-retention-bytes=1MiB");
    let mut cluster = Cluster::start_with(options).unwrap_or_else(|error| panic!("{error:#}"));
    for reason in [AbsenceReason::Killed, AbsenceReason::Paused, AbsenceReason::DiskHangs] {
        if reason == AbsenceReason::DiskHangs && !FaultyDisk::is_possible() {
            continue;
        }
        let leader = cluster.leader().await.unwrap();
        let absent = (leader + 1) % 3;
        let installed = cluster.snapshots_installed(absent);
        let mut hung = None;
        match reason {
            AbsenceReason::Killed => cluster.kill(absent).unwrap(),
            AbsenceReason::Paused => cluster.pause(absent).unwrap(),
            AbsenceReason::DiskHangs => {
                hung = Some(FaultyDisk::of(cluster.node(absent), DiskFault::Hangs).unwrap());
            }
        }
        let (mut peak, sent) = (0, cluster.snapshots_sent(leader));
        for _ in 0..ROUNDS {
            let before = cluster.wait_status(leader).await.unwrap().raft_index;
            write_and_compact(&cluster, leader).await;
            for member in [leader, (leader + 2) % 3] {
                let written = async || {
                    let newest = snapshots(&cluster, member).pop()?;
                    (snapshot_index(&newest) > before).then_some(())
                };
                cluster.wait("a snapshot file is written", written).await.unwrap();
                let short = async || {
                    let bytes = log_bytes(&cluster, member);
                    (bytes <= BOUND).then_some(bytes)
                };
                let what = format!("the log takes {BOUND} bytes at most");
                peak = peak.max(cluster.wait(&what, short).await.unwrap());
            }
        }
        if reason == AbsenceReason::Killed {
            assert_eq!(cluster.snapshots_sent(leader), sent, "no running member needs a snapshot");
        }
        let (peak, bound) = (peak / MIB, BOUND / MIB);
        let written = ROUNDS * ROUND_BYTES / MIB;
        eprintln!(
            "{reason:?}: {written} MiB were written; logs took {peak} MiB of the {bound} they may take"
        );
        match reason {
            AbsenceReason::Killed => cluster.start_again(absent).unwrap(),
            AbsenceReason::Paused => cluster.resume(absent).unwrap(),
            AbsenceReason::DiskHangs => drop(hung),
        }
        let caught_up = async || (cluster.snapshots_installed(absent) > installed).then_some(());
        cluster.wait("the member installs a snapshot", caught_up).await.unwrap();
        cluster.wait_converged().await.unwrap();
    }
}

/// Entries that were written before a restart count as well. Otherwise a member that restarts often
/// would never purge its log.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_is_purged_despite_frequent_restarts() {
    if !targets_kvd() {
        return;
    }
    // More than one run of the member writes, and less than two.
    let options = ClusterOptions::new(Target::Kvd, 1).arg("--snapshot-log-bytes=13MiB");
    let mut cluster = Cluster::start_with(options).unwrap_or_else(|error| panic!("{error:#}"));
    write_and_compact(&cluster, 0).await;
    cluster.kill(0).unwrap();
    assert_eq!(snapshots(&cluster, 0).len(), 0);
    cluster.start_again(0).unwrap();
    write_and_compact(&cluster, 0).await;
    let written = async || snapshots(&cluster, 0).pop();
    cluster.wait("a snapshot file is written", written).await.unwrap();
}

/// Returns the files of snapshots that a member is receiving. The member may also be writing a
/// snapshot of its own.
fn incoming(cluster: &Cluster, member: usize) -> Vec<PathBuf> {
    let dir = cluster.node(member).member_dir().join("snap");
    let files = fs::read_dir(dir).into_iter().flatten().flatten().map(|file| file.path());
    let is_incoming = |path: &PathBuf| {
        path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("from-"))
    };
    files.filter(is_incoming).collect()
}

/// Returns the snapshot files that a member has open, including deleted ones.
fn open_files(cluster: &Cluster, member: usize) -> Vec<PathBuf> {
    let node = cluster.node(member);
    let dir = node.member_dir().join("snap");
    let files = fs::read_dir(format!("/proc/{}/fd", node.pid().unwrap())).unwrap();
    let files = files.flatten().filter_map(|file| fs::read_link(file.path()).ok());
    files.filter(|path| path.starts_with(&dir)).collect()
}

/// A transfer that was interrupted halfway continues after the partition, or starts again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn an_interrupted_snapshot_transfer_is_completed() {
    const KEYS: usize = 32;
    const VALUE_BYTES: usize = 256 << 10;
    if !targets_kvd() {
        return;
    }
    let mut cluster = start_with(small_log());
    for is_killed in [false, true] {
        let leader = cluster.leader().await.unwrap();
        let (absent, other) = ((leader + 1) % 3, (leader + 2) % 3);
        let installed = cluster.snapshots_installed(absent);
        cluster.kill(absent).unwrap();
        for key in 0..KEYS {
            let value = "v".repeat(VALUE_BYTES);
            put(&cluster, leader, &format!("large/{key}"), &value).await;
        }
        purge_logs(&cluster, leader, other).await;
        cluster.cut_after(leader, absent, KEYS * VALUE_BYTES / 2);
        cluster.spawn(absent).unwrap();
        let cut = async || cluster.is_link_cut(leader, absent).then_some(());
        cluster.wait("half of the file is sent", cut).await.unwrap();
        assert_eq!(cluster.snapshots_installed(absent), installed);
        assert_eq!(incoming(&cluster, absent).len(), 1);
        if is_killed {
            cluster.kill(absent).unwrap();
            cluster.heal();
            cluster.start_again(absent).unwrap();
        } else {
            cluster.heal();
        }
        let arrived = async || (cluster.snapshots_installed(absent) > installed).then_some(());
        cluster.wait("the snapshot arrives", arrived).await.unwrap();
        cluster.wait_converged().await.unwrap();
        assert_eq!(incoming(&cluster, absent), Vec::<PathBuf>::new());
        // An open file takes disk space even after it was deleted.
        let closed = async || open_files(&cluster, absent).is_empty().then_some(());
        cluster.wait("no snapshot file is open", closed).await.unwrap();
    }
}

/// Returns the first messages of a snapshot transfer, from a sender that the member does not know.
async fn first_pieces(cluster: &Cluster, member: usize, bytes: u64) -> Vec<SnapshotPiece> {
    let header = cluster.wait_status(member).await.unwrap().header.unwrap();
    let (cluster_id, from, to) = (header.cluster_id, 7, header.member_id);
    let head = SnapshotHead {
        identity: Some(Identity { cluster_id, from, to, ..Identity::default() }),
        vote: Some(Vote { term: header.raft_term, member_id: from, committed: true }),
        applied: None,
        bytes,
    };
    let pieces = [Piece::Head(head), Piece::Data(vec![0; 1 << 10].into())];
    pieces.map(|piece| SnapshotPiece { piece: Some(piece) }).into()
}

/// A member accepts a snapshot only if its disk has space for it besides the log. Otherwise it
/// refuses it at once.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_larger_than_the_free_space_is_refused() {
    if !targets_kvd() {
        return;
    }
    let cluster = Cluster::start(Target::Kvd, 3).unwrap_or_else(|error| panic!("{error:#}"));
    let follower = (cluster.leader().await.unwrap() + 1) % 3;
    let pieces = first_pieces(&cluster, follower, 1 << 60).await;
    let mut peer = PeerClient::connect(cluster.node(follower).peer_url()).await.unwrap();
    let refused = peer.install_snapshot(tokio_stream::iter(pieces)).await.unwrap_err();
    assert_eq!(refused.code(), Code::ResourceExhausted, "{refused:?}");
    let dir = cluster.node(follower).data_dir();
    assert!(refused.message().contains(&*dir.to_string_lossy()), "{refused:?}");
    let log = cluster.node(follower).log();
    let warned = |line: &str| line.contains("WARN") && line.contains(refused.message());
    assert!(log.lines().any(warned), "{log}");
    assert_eq!(incoming(&cluster, follower), Vec::<PathBuf>::new());
    cluster.wait_converged().await.unwrap();
}

/// The leader sends a file again if the answer was lost.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_of_applied_entries_is_confirmed_without_being_stored() {
    if !targets_kvd() {
        return;
    }
    let cluster = start();
    let leader = cluster.leader().await.unwrap();
    let follower = (leader + 1) % 3;
    put(&cluster, follower, "a", "1").await;
    cluster.wait_converged().await.unwrap();
    let status = cluster.wait_status(follower).await.unwrap();
    let vote = Vote { term: status.raft_term, member_id: status.leader, committed: true };
    let mut peer = PeerClient::connect(cluster.node(follower).peer_url()).await.unwrap();
    let applied = status.raft_applied_index;
    for (term, index, expected) in [
        (vote.term, applied, Ok(Some(vote))),
        (vote.term - 1, applied, Ok(Some(vote))),
        (vote.term, applied + 1, Err(Code::ResourceExhausted)),
    ] {
        // The disk has no room for this file.
        let mut pieces = first_pieces(&cluster, follower, 1 << 60).await;
        let Some(Piece::Head(head)) = &mut pieces[0].piece else { unreachable!() };
        head.vote = Some(Vote { term, ..vote });
        head.applied = Some(LogId { term: vote.term, index });
        let answer = peer.install_snapshot(tokio_stream::iter(pieces)).await;
        assert_eq!(answer.map(|it| it.get_ref().vote).map_err(|it| it.code()), expected);
    }
    assert_eq!(cluster.snapshots_installed(follower), 0);
    put(&cluster, follower, "a", "2").await;
}

/// A sender that loses power does not close its connections.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_stalled_snapshot_transfer_times_out() {
    if !targets_kvd() {
        return;
    }
    let cluster = Cluster::start(Target::Kvd, 1).unwrap_or_else(|error| panic!("{error:#}"));
    cluster.leader().await.unwrap();
    let pieces = first_pieces(&cluster, 0, 1 << 20).await;
    let pieces = tokio_stream::iter(pieces).chain(tokio_stream::pending());
    let mut peer = PeerClient::connect(cluster.node(0).peer_url()).await.unwrap();
    let sending = tokio::spawn(async move { peer.install_snapshot(pieces).await });
    let is_receiving = async || (incoming(&cluster, 0).len() == 1).then_some(());
    cluster.wait("a file is created", is_receiving).await.unwrap();
    let status = sending.await.unwrap().unwrap_err();
    assert_eq!(status.code(), Code::DeadlineExceeded, "{status:?}");
    // The member removes it in the background.
    let removed = async || incoming(&cluster, 0).is_empty().then_some(());
    cluster.wait("the file is removed", removed).await.unwrap();
}

/// Makes a member write a snapshot file of its present state.
pub(super) async fn write_file(cluster: &Cluster, member: usize) {
    let mut client = cluster.client(member).await.unwrap();
    let mut stream = client.maintenance.snapshot(SnapshotRequest {}).await.unwrap().into_inner();
    while stream.message().await.unwrap().is_some() {}
}

/// Flips a bit in the newest snapshot file of a member.
fn damage(cluster: &Cluster, member: usize) {
    let newest = snapshots(cluster, member).pop().unwrap();
    let mut bytes = fs::read(&newest).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&newest, bytes).unwrap();
}

/// A member does not verify its snapshot files at the start. The receiver of a file detects the
/// damage.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_damaged_snapshot_is_replaced_by_its_sender() {
    const REPLACED: &str = "a snapshot file was damaged; it was replaced by a new one";
    if !targets_kvd() {
        return;
    }
    let mut cluster = Cluster::start_with(small_log()).unwrap_or_else(|error| panic!("{error:#}"));
    let leader = cluster.leader().await.unwrap();
    let (absent, other) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.kill(absent).unwrap();
    write_and_compact(&cluster, leader).await;
    purge_logs(&cluster, leader, other).await;
    // The engine and the new files are then equally recent, so that no snapshot is due after the
    // start.
    cluster.wait_converged().await.unwrap();
    for member in [leader, other] {
        write_file(&cluster, member).await;
    }
    let received = cluster.snapshots_received(absent);
    let installed = cluster.snapshots_installed(absent);
    // Either of them may become the leader.
    for member in [leader, other] {
        cluster.stop(member).unwrap();
        damage(&cluster, member);
    }
    for member in [leader, other, absent] {
        cluster.spawn(member).unwrap();
    }
    let arrived = async || (cluster.snapshots_installed(absent) > installed).then_some(());
    cluster.wait("the member installs a snapshot", arrived).await.unwrap();
    cluster.wait_converged().await.unwrap();

    // The damaged file and its replacement were sent, and both again if the leader has changed.
    let received = cluster.snapshots_received(absent) - received;
    assert!((2..=4).contains(&received), "{received} files were sent: {}", cluster.log_tails());
    let mut replaced = 0;
    for member in [leader, other] {
        let warned = cluster.node(member).log().matches(REPLACED).count();
        assert!(warned <= 1, "{}", cluster.node(member).log_tail());
        let files = fs::read_dir(cluster.node(member).member_dir().join("snap")).unwrap();
        let is_damaged = |path: &PathBuf| path.extension().is_some_and(|end| end == "damaged");
        assert_eq!(files.map(|file| file.unwrap().path()).filter(is_damaged).count(), 0);
        replaced += warned;
    }
    assert!(replaced > 0, "{}", cluster.log_tails());
}

/// After an installation, the log does not continue the files that the member wrote before it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_lost_snapshot_from_the_leader_is_replaced_at_the_start() {
    const LOST: &str = "the snapshot file that the log continues is damaged or missing";
    if !targets_kvd() {
        return;
    }
    let mut cluster = Cluster::start_with(small_log()).unwrap_or_else(|error| panic!("{error:#}"));
    let leader = cluster.leader().await.unwrap();
    let absent = (leader + 1) % 3;
    write_file(&cluster, absent).await;
    cluster.kill(absent).unwrap();
    let own_files = snapshots(&cluster, absent);
    write_and_compact(&cluster, leader).await;
    purge_logs(&cluster, leader, (leader + 2) % 3).await;
    let old_file = (own_files[0].clone(), fs::read(&own_files[0]).unwrap());
    cluster.start_again(absent).unwrap();
    cluster.wait_converged().await.unwrap();
    cluster.stop(absent).unwrap();
    assert!(cluster.snapshots_installed(absent) > 0);

    for file in snapshots(&cluster, absent) {
        assert_eq!(fs::metadata(&file).unwrap().mode() & 0o777, 0o600, "{file:?}");
        fs::File::options().write(true).open(file).unwrap().set_len(10_000).unwrap();
    }
    fs::write(old_file.0, old_file.1).unwrap();
    cluster.start_again(absent).unwrap();
    cluster.wait_converged().await.unwrap();
    assert_eq!(cluster.node(absent).log().matches(LOST).count(), 1);

    // The engine can be rebuilt from the new file.
    cluster.stop(absent).unwrap();
    fs::remove_dir_all(cluster.node(absent).member_dir().join("db")).unwrap();
    cluster.start_again(absent).unwrap();
    cluster.wait_converged().await.unwrap();
    assert_eq!(cluster.node(absent).log().matches(LOST).count(), 1);
}
