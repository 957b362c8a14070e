//! A member whose data differs from the others' is detected and named in an alarm, which stops all
//! changes.
//!
//! The tests change the data of a stopped member in its snapshot files, with valid checksums, and
//! delete its engine, which the member then rebuilds from the newest file.

use std::os::unix::fs::FileExt;
use std::process::Command;

use harness::Members;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmType, CompactionRequest, SnapshotRequest,
};
use tonic::Code;

use super::*;

const BEFORE: &str = "this is what all members have";
const AFTER: &str = "this is what one member has..";
const CHECKSUM_BYTES: usize = 32;

fn options() -> ClusterOptions {
    ClusterOptions::stable(Target::Kvd, 3).arg("--compact-hash-check-time=1s")
}

/// Starts a cluster in which one stopped member has another value than the others; returns its
/// index.
async fn diverged(options: ClusterOptions) -> (Cluster, usize) {
    let mut cluster = Cluster::start_with(options).unwrap_or_else(|error| panic!("{error:#}"));
    put(&cluster, 0, "victim", BEFORE).await;
    put(&cluster, 0, "other", "x").await;
    cluster.wait_converged().await.unwrap();
    let leader = cluster.leader().await.unwrap();
    let member = (leader + 1) % 3;
    let mut client = cluster.client(member).await.unwrap();
    let mut blobs = client.maintenance.snapshot(SnapshotRequest {}).await.unwrap().into_inner();
    while blobs.message().await.unwrap().is_some() {}
    cluster.stop(member).unwrap();
    for file in snapshots(&cluster, member) {
        alter(&file);
    }
    fs::remove_dir_all(cluster.node(member).member_dir().join("db")).unwrap();
    (cluster, member)
}

/// Replaces a value in a snapshot file, and updates the checksum.
fn alter(path: &Path) {
    let mut bytes = fs::read(path).unwrap();
    let image = bytes.len() - CHECKSUM_BYTES;
    let before = BEFORE.as_bytes();
    let found = bytes.windows(before.len()).position(|window| window == before);
    let at = found.expect("the file has the value");
    bytes[at..at + before.len()].copy_from_slice(AFTER.as_bytes());
    let file = fs::File::options().write(true).open(path).unwrap();
    file.write_all_at(&bytes[at..at + before.len()], at as u64).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let copy = dir.path().join("image");
    fs::write(&copy, &bytes[..image]).unwrap();
    let output = Command::new("sha256sum").arg(&copy).output().unwrap();
    let digits = String::from_utf8(output.stdout).unwrap();
    let checksum: Vec<u8> = (0..CHECKSUM_BYTES)
        .map(|byte| u8::from_str_radix(&digits[2 * byte..2 * byte + 2], 16).unwrap())
        .collect();
    file.write_all_at(&checksum, image as u64).unwrap();
}

/// Returns the value in a member's own data.
async fn own_value(cluster: &Cluster, member: usize) -> Option<String> {
    let mut client = cluster.client(member).await.ok()?;
    let key = b"victim".to_vec();
    let range = RangeRequest { key, serializable: true, ..RangeRequest::default() };
    let kvs = client.kv.range(range).await.ok()?.into_inner().kvs;
    String::from_utf8(kvs.first()?.parse().ok()?.value.to_vec()).ok()
}

async fn alarms(cluster: &Cluster, member: usize) -> Option<Vec<AlarmMember>> {
    let mut client = cluster.client(member).await.ok()?;
    let list = client.maintenance.alarm(AlarmRequest::default()).await.ok()?.into_inner().alarms;
    (!list.is_empty()).then_some(list)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_compaction_detects_the_member_with_different_data() {
    let (mut cluster, diverging) = diverged(options()).await;
    let member = diverging;
    cluster.start_again(member).unwrap();
    let wrong = async || own_value(&cluster, member).await.filter(|value| value == AFTER);
    cluster.wait("the member has another value", wrong).await.unwrap();
    let revision = put(&cluster, 0, "later", "y").await;
    let mut client = cluster.any_client().await.unwrap();
    let compaction = CompactionRequest { revision, physical: true };
    client.kv.compact(compaction).await.unwrap();

    let member_id = cluster.id(member).await.unwrap();
    let named = AlarmMember { member_id, alarm: AlarmType::Corrupt.into() };
    for member in cluster.member_indices() {
        let raised = async || alarms(&cluster, member).await;
        assert_eq!(cluster.wait("the alarm is raised", raised).await.unwrap(), [named]);
        let mut client = cluster.client(member).await.unwrap();
        let refused = put_once(&mut client, "k", "v").await.unwrap_err();
        assert_eq!(refused.code(), Code::DataLoss, "{refused}");
        let (key, serializable) = (b"other".to_vec(), true);
        let range = RangeRequest { key, serializable, ..RangeRequest::default() };
        match client.kv.range(range).await {
            Ok(_) => assert_ne!(member, diverging, "it gives away what may be wrong"),
            Err(refused) => {
                assert_eq!((member, refused.code()), (diverging, Code::DataLoss), "{refused}");
            }
        }
    }
    let leader = cluster.leader().await.unwrap();
    let log = cluster.node(leader).log();
    let line = log.lines().find(|line| line.contains("differs from that of the majority"));
    let (remove, disarm) = (format!(" member remove {member_id:x}"), " alarm disarm");
    assert!(line.is_some_and(|line| line.contains(&remove) && line.contains(disarm)), "{log}");

    // Recovery: replace the member, and disarm the alarm.
    cluster.replace(member, leader).await.unwrap();
    let mut client = cluster.client(leader).await.unwrap();
    let AlarmMember { member_id, alarm } = named;
    let disarm = AlarmRequest { action: AlarmAction::Deactivate.into(), member_id, alarm };
    client.maintenance.alarm(disarm).await.unwrap();
    let revision = put(&cluster, leader, "k", "v").await;
    let compaction = CompactionRequest { revision, physical: true };
    client.kv.compact(compaction).await.unwrap();
    cluster.wait_converged().await.unwrap();
    assert_eq!(own_value(&cluster, member).await.unwrap(), BEFORE);
    put(&cluster, member, "k", "w").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_is_compared_periodically() {
    let (mut cluster, member) = diverged(options().arg("--corrupt-check-time=1s")).await;
    cluster.start_again(member).unwrap();
    let raised = async || alarms(&cluster, (member + 1) % 3).await;
    let list = cluster.wait("the alarm is raised", raised).await.unwrap();
    let member_id = cluster.id(member).await.unwrap();
    assert_eq!(list, [AlarmMember { member_id, alarm: AlarmType::Corrupt.into() }]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_diverged_member_stops_at_the_initial_corrupt_check() {
    let options = options().arg("--experimental-initial-corrupt-check=true");
    let (mut cluster, member) = diverged(options).await;
    cluster.spawn(member).unwrap();
    let status = cluster.wait_exit(member).unwrap();
    assert!(!status.success());
    let log = cluster.node(member).log();
    assert!(log.contains("this member's data differs from that of member"), "{log}");
    assert!(log.contains("replace this member: remove it (kvctl member remove "), "{log}");
    // The other members are unchanged, and have raised no alarm.
    let other = (member + 1) % 3;
    assert_eq!(alarms(&cluster, other).await, None);
    put(&cluster, other, "k", "v").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_of_the_majority_passes_the_initial_corrupt_check() {
    let (mut cluster, diverging) = diverged(options()).await;
    cluster.start_again(diverging).unwrap();
    let intact = (diverging + 1) % 3;
    cluster.stop(intact).unwrap();
    cluster
        .node_mut(intact)
        .options_mut()
        .args
        .push("--feature-gates=InitialCorruptCheck=true".into());
    cluster.start_again(intact).unwrap();
    let finding = async || {
        let log = cluster.node(intact).log();
        log.lines().find(|line| line.contains("data corruption")).map(str::to_owned)
    };
    let line = cluster.wait("the check has a result", finding).await.unwrap();
    assert!(line.contains("differs from that of the majority"), "{line}");
    assert!(line.contains(&format!("{:x}", cluster.id(diverging).await.unwrap())), "{line}");
    put(&cluster, intact, "k", "v").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn equal_members_raise_no_alarm() {
    let options = options().arg("--corrupt-check-time=1s");
    let mut test = start_test_with(options.arg("--experimental-initial-corrupt-check=true"));
    test.start_clients(ClientOptions { compact: true, ..paced_clients() });
    let begun = Instant::now();
    while begun.elapsed() < Duration::from_secs(8) {
        wait_for_writes(&test).await;
        assert_eq!(alarms(&test.cluster, 0).await, None);
    }
    check(&mut test).await;
    let member = test.cluster.leader().await.unwrap();
    assert_eq!(alarms(&test.cluster, member).await, None);
}
