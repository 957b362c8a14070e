//! A snapshot that kvd streams has etcd's format: Debian's etcdctl accepts and checks it. A real
//! etcd that is restored from it, Debian's old one or the newest, has the same history.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use harness::{Client, Node, NodeOptions, Target, go_program, has_etcd, system_program};
use proto::KeyValue;
use proto::authpb::UserAddOptions;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmType, AuthRoleAddRequest, AuthRoleListRequest,
    AuthUserAddRequest, AuthUserListRequest, CompactionRequest, DeleteRangeRequest, HashKvRequest,
    PutRequest, RangeRequest, RequestOp, SnapshotRequest, TxnRequest, request_op,
};
use tonic::Code;

const KEYS: usize = 60;
/// Number of revisions that are compared, spread over the whole history.
const SAMPLES: i64 = 12;

fn run(etcdctl: &Path, args: &[&str]) -> Output {
    Command::new(etcdctl).env("ETCDCTL_API", "3").args(args).output().unwrap()
}

fn succeed(etcdctl: &Path, args: &[&str]) -> String {
    let output = run(etcdctl, args);
    assert!(output.status.success(), "{args:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn put(key: String, value: Vec<u8>) -> PutRequest {
    PutRequest { key: key.into_bytes(), value, ..Default::default() }
}

fn delete(key: &str, range_end: &str) -> DeleteRangeRequest {
    let (key, range_end) = (key.into(), range_end.into());
    DeleteRangeRequest { key, range_end, ..Default::default() }
}

/// Makes one change of a kind that depends on `round`: a new or overwritten key, a large value, a
/// deletion of one or several keys, or a transaction that does all of it in one revision. Returns
/// the revision.
async fn change(client: &mut Client, round: usize) -> i64 {
    let key = |number: usize| format!("k/{:03}", number % KEYS);
    let value = format!("{round}").repeat(1 + round * 37 % 300).into_bytes();
    let header = match round % 10 {
        3 => client.kv.delete_range(delete(&key(round * 7), "")).await.unwrap().into_inner().header,
        5 if round % 50 == 5 => {
            let range = delete(&key(round), &key(round + 4));
            client.kv.delete_range(range).await.unwrap().into_inner().header
        }
        7 => {
            let success = vec![
                operation(request_op::Request::RequestPut(put(key(round), value.clone()))),
                operation(request_op::Request::RequestDeleteRange(delete(&key(round + 1), ""))),
                operation(request_op::Request::RequestPut(put(format!("t/{round}"), value))),
            ];
            let request = TxnRequest { success, ..Default::default() };
            client.kv.txn(request).await.unwrap().into_inner().header
        }
        9 => {
            let large = put(format!("large/{}", round % 30), vec![b'x'; 1000 * (round % 700)]);
            client.kv.put(large).await.unwrap().into_inner().header
        }
        _ => client.kv.put(put(key(round * round), value)).await.unwrap().into_inner().header,
    };
    header.expect("an answer has a header").revision
}

fn operation(request: request_op::Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

/// Returns all keys at a revision, or the error.
async fn everything(client: &mut Client, revision: i64) -> Result<Vec<KeyValue>, (Code, String)> {
    let (key, range_end) = (b"\0".to_vec(), b"\0".to_vec());
    let request = RangeRequest { key, range_end, revision, ..Default::default() };
    match client.kv.range(request).await {
        Ok(answer) => Ok(answer.into_inner().kvs.iter().map(|kv| kv.parse().unwrap()).collect()),
        Err(status) => Err((status.code(), status.message().to_owned())),
    }
}

/// Returns the hash and the compacted revision.
async fn hash_kv(client: &mut Client, revision: i64) -> (u32, i64) {
    let request = HashKvRequest { revision };
    let answer = client.maintenance.hash_kv(request).await.unwrap().into_inner();
    (answer.hash, answer.compact_revision)
}

/// Returns some revisions from `first` to `last`, both included.
fn samples(first: i64, last: i64) -> impl Iterator<Item = i64> {
    (0..=SAMPLES).map(move |part| first + (last - first) * part / SAMPLES)
}

/// Starts a member with a history that was compacted in its middle. Also returns the compacted
/// revision.
async fn filled() -> (Node, Client, i64) {
    // Small, so that the member writes snapshot files by itself.
    let options = NodeOptions::new(Target::Kvd).arg("--snapshot-log-bytes=1MiB");
    let node = Node::start(options).unwrap();
    let mut client = Client::connect(&node.endpoint()).await.unwrap();
    let mut compacted = 0;
    for round in 0..600 {
        let revision = change(&mut client, round).await;
        if round == 150 || round == 350 {
            compacted = revision - 5;
            // The answer comes after the rows were removed, as they are in the data that etcd
            // restores.
            let request = CompactionRequest { revision: compacted, physical: true };
            client.kv.compact(request).await.unwrap();
        }
    }
    (node, client, compacted)
}

/// Saves a snapshot by etcdctl during writes, and returns its revision.
async fn save_while_writing(etcdctl: &Path, node: &Node, file: &str) -> i64 {
    let stop = Arc::new(AtomicBool::new(false));
    let (stopped, endpoint) = (stop.clone(), node.endpoint());
    let (first, wrote) = tokio::sync::oneshot::channel();
    let writer = tokio::spawn(async move {
        let mut client = Client::connect(&endpoint).await.unwrap();
        let begin = change(&mut client, 600).await;
        first.send(begin).unwrap();
        let mut end = begin;
        for round in 601.. {
            end = change(&mut client, round).await;
            if stopped.load(Ordering::Relaxed) {
                break;
            }
        }
        end
    });
    let begin = wrote.await.unwrap();
    let endpoints = format!("--endpoints={}", node.endpoint());
    let (ctl, path) = (etcdctl.to_path_buf(), file.to_owned());
    tokio::task::spawn_blocking(move || succeed(&ctl, &[&endpoints, "snapshot", "save", &path]))
        .await
        .unwrap();
    stop.store(true, Ordering::Relaxed);
    let end = writer.await.unwrap();
    let status = succeed(etcdctl, &["snapshot", "status", "-w", "json", file]);
    let (_, revision) = status.split_once("\"revision\":").unwrap();
    let digits = revision.split(|c: char| !c.is_ascii_digit()).next().unwrap();
    let revision = digits.parse().unwrap();
    assert!((begin..end).contains(&revision), "{begin} to {end} written meanwhile: {status}");
    revision
}

/// A release of etcd: the server, and the program that restores a snapshot for it. A new etcd does
/// not start with data that Debian's etcdctl has restored from any snapshot, because it stores the
/// members elsewhere.
struct Release {
    etcd: PathBuf,
    restore_program: PathBuf,
    /// True if its hash of a history is computed like kvd's. The rules have changed since Debian's
    /// version.
    same_hash: bool,
}

fn releases() -> Option<[Release; 2]> {
    let old = Release {
        etcd: system_program("etcd")?,
        restore_program: system_program("etcdctl")?,
        same_hash: false,
    };
    let (restore_program, etcd) =
        (go_program("etcdutl")?, has_etcd().then(|| Target::Etcd.binary().unwrap())?);
    Some([Release { etcd, restore_program, same_hash: true }, old])
}

/// Starts an etcd that is restored from the file.
fn restored(release: &Release, file: &str) -> Node {
    let mut options = NodeOptions::new(Target::Etcd);
    options.program = Some(release.etcd.clone());
    let mut node = Node::prepare(options).unwrap();
    let (data, peer) = (node.data_dir(), node.peer_url());
    let data = data.to_str().unwrap();
    let cluster = format!("--initial-cluster=n1={peer}");
    let url = format!("--initial-advertise-peer-urls={peer}");
    let args = ["snapshot", "restore", file, "--name=n1", "--data-dir", data, &cluster, &url];
    succeed(&release.restore_program, &args);
    node.start_again().unwrap();
    node
}

/// A damaged file is refused, which shows that the checks above can fail.
fn refuse_damaged(etcdctl: &Path, dir: &Path, file: &str) {
    let mut bytes = fs::read(file).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    let (damaged, data) = (dir.join("damaged.db"), dir.join("never"));
    fs::write(&damaged, bytes).unwrap();
    let args = ["snapshot", "restore", damaged.to_str().unwrap(), "--data-dir"];
    let output = run(etcdctl, &[&args[..], &[data.to_str().unwrap()]].concat());
    assert!(!output.status.success(), "{output:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn etcd_restores_a_snapshot_saved_by_debians_etcdctl() {
    let (Some(etcdctl), Some(releases)) = (system_program("etcdctl"), releases()) else { return };
    let (node, mut ours, compacted) = filled().await;
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("saved.db").to_str().unwrap().to_owned();
    let last = save_while_writing(&etcdctl, &node, &file).await;
    refuse_damaged(&etcdctl, dir.path(), &file);
    for release in releases {
        let other = restored(&release, &file);
        let mut theirs = Client::connect(&other.endpoint()).await.unwrap();
        for revision in samples(compacted, last) {
            let expected = everything(&mut ours, revision).await;
            assert!(expected.as_ref().is_ok_and(|kvs| kvs.len() > KEYS / 2), "{revision}");
            assert!(everything(&mut theirs, revision).await == expected, "at {revision}");
        }
        let newest = everything(&mut theirs, 0).await;
        assert!(newest == everything(&mut ours, last).await, "nothing after {last}");
        let gone = everything(&mut ours, compacted - 1).await.unwrap_err();
        assert_eq!(gone.0, Code::OutOfRange);
        assert_eq!(everything(&mut theirs, compacted - 1).await, Err(gone));
        if release.same_hash {
            for revision in samples(compacted + 1, last) {
                let (hash, at) = hash_kv(&mut ours, revision).await;
                assert_eq!(hash_kv(&mut theirs, revision).await, (hash, at), "at {revision}");
                assert_eq!(at, compacted);
            }
        }
        assert_eq!(
            change(&mut theirs, 0).await,
            last + 1,
            "the next revision follows the last one"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_etcd_has_the_same_alarms() {
    let (Some(etcdctl), Some(releases)) = (system_program("etcdctl"), releases()) else { return };
    let node = Node::start_one(Target::Kvd).unwrap();
    let mut ours = Client::connect(&node.endpoint()).await.unwrap();
    ours.kv.put(put("k".into(), b"v".to_vec())).await.unwrap();
    let alarm = AlarmMember { member_id: 7, alarm: AlarmType::Nospace.into() };
    let action = AlarmAction::Activate.into();
    let raise = AlarmRequest { action, member_id: alarm.member_id, alarm: alarm.alarm };
    ours.maintenance.alarm(raise).await.unwrap();
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("saved.db").to_str().unwrap().to_owned();
    let endpoints = format!("--endpoints={}", node.endpoint());
    succeed(&etcdctl, &[&endpoints, "snapshot", "save", &file]);
    for release in releases {
        let other = restored(&release, &file);
        let mut theirs = Client::connect(&other.endpoint()).await.unwrap();
        let list = theirs.maintenance.alarm(AlarmRequest::default()).await.unwrap();
        assert_eq!(list.into_inner().alarms, [alarm]);
        let refused = theirs.kv.put(put("new".into(), b"v".to_vec())).await.unwrap_err();
        assert_eq!(refused.code(), Code::ResourceExhausted);
    }
}

/// Names are keys in the file. Its branch pages must hold two of them, however long they are.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_etcd_has_names_longer_than_a_page() {
    let (Some(etcdctl), Some(releases)) = (system_program("etcdctl"), releases()) else { return };
    let node = Node::start_one(Target::Kvd).unwrap();
    let mut ours = Client::connect(&node.endpoint()).await.unwrap();
    let names: Vec<String> = ["a", "b", "c"].map(|letter| letter.repeat(5_000)).into();
    let longest = "n".repeat(32 << 10);
    let add_user = |name: String| {
        let options = Some(UserAddOptions { no_password: true });
        AuthUserAddRequest { name, options, ..Default::default() }
    };
    for name in names.iter().chain([&longest]).cloned() {
        ours.auth.role_add(AuthRoleAddRequest { name: name.clone() }).await.unwrap();
        ours.auth.user_add(add_user(name)).await.unwrap();
    }
    let longer = format!("{longest}n");
    let refused = [
        ours.auth.role_add(AuthRoleAddRequest { name: longer.clone() }).await.unwrap_err(),
        ours.auth.user_add(add_user(longer)).await.unwrap_err(),
    ];
    assert!(refused.iter().all(|status| status.code() == Code::InvalidArgument), "{refused:?}");
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("saved.db").to_str().unwrap().to_owned();
    let endpoints = format!("--endpoints={}", node.endpoint());
    succeed(&etcdctl, &[&endpoints, "snapshot", "save", &file]);
    assert!(fs::metadata(&file).unwrap().len() < 1 << 20);
    for release in releases {
        succeed(&release.restore_program, &["snapshot", "status", &file]);
        let other = restored(&release, &file);
        let mut theirs = Client::connect(&other.endpoint()).await.unwrap();
        let expected: Vec<String> = names.iter().chain([&longest]).cloned().collect();
        let users = theirs.auth.user_list(AuthUserListRequest {}).await.unwrap();
        assert_eq!(users.into_inner().users, expected);
        let roles = theirs.auth.role_list(AuthRoleListRequest {}).await.unwrap();
        assert_eq!(roles.into_inner().roles, expected);
        theirs.auth.user_add(add_user("ab".repeat(3_000))).await.unwrap();
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_killed_member_without_its_engine_keeps_its_history() {
    let (mut node, mut client, compacted) = filled().await;
    let mut last = 0;
    for round in 600.. {
        last = change(&mut client, round).await;
        if node.log().contains("snapshot file written") {
            break;
        }
        assert!(round < 6000, "no snapshot file: {}", node.log_tail());
    }
    // These changes are newer than the snapshot file, and in the log only.
    for round in 1..100 {
        last = change(&mut client, round).await;
    }
    let mut before = Vec::new();
    for revision in samples(compacted + 1, last) {
        let hash = hash_kv(&mut client, revision).await;
        before.push((revision, hash, everything(&mut client, revision).await));
    }
    node.kill().unwrap();
    fs::remove_dir_all(node.member_dir().join("db")).unwrap();
    node.start_again().unwrap();
    let mut client = Client::connect(&node.endpoint()).await.unwrap();
    for (revision, hash, kvs) in before {
        assert_eq!(hash_kv(&mut client, revision).await, hash, "at {revision}");
        assert!(everything(&mut client, revision).await == kvs, "at {revision}");
    }
    assert_eq!(change(&mut client, 1).await, last + 1, "the next revision follows the last one");
}

/// A large snapshot is sent as it is read from the store, which changes meanwhile.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_large_snapshot_needs_no_file_and_does_not_block_compactions() {
    let Some([release, _]) = releases() else { return };
    let node = Node::start(NodeOptions::new(Target::Kvd).arg("--snapshot-log-bytes=1GiB")).unwrap();
    let mut ours = Client::connect(&node.endpoint()).await.unwrap();
    let mut last = 0;
    for round in 0..70 {
        ours.kv.put(put(format!("big/{round}"), vec![round as u8; 1 << 20])).await.unwrap();
        last = change(&mut ours, round).await;
    }
    ours.kv.compact(CompactionRequest { revision: last / 2, physical: true }).await.unwrap();
    let expected = hash_kv(&mut ours, last).await;
    let mut reader = Client::connect(&node.endpoint()).await.unwrap();
    let mut copies = Vec::new();
    for is_slow in [false, true] {
        let mut rest = reader.maintenance.snapshot(SnapshotRequest {}).await.unwrap().into_inner();
        let first = rest.message().await.unwrap().unwrap();
        if is_slow {
            ours.kv.delete_range(delete("a", "z")).await.unwrap();
            // The rows are removed although the client does not read.
            let removed = ours.kv.compact(CompactionRequest { revision: last + 1, physical: true });
            tokio::time::timeout(2 * harness::WAIT_TIMEOUT, removed).await.unwrap().unwrap();
        }
        let announced = first.blob.len() + first.remaining_bytes as usize;
        let mut bytes = first.blob;
        while let Some(message) = rest.message().await.unwrap() {
            bytes.extend(message.blob);
        }
        assert_eq!(bytes.len(), announced + 32, "the image and its checksum");
        copies.push(bytes);
    }
    assert!(copies[0] == copies[1]);
    assert_eq!(fs::read_dir(node.member_dir().join("snap")).unwrap().count(), 0);
    let file = node.dir().join("saved.db");
    fs::write(&file, &copies[1]).unwrap();
    let other = restored(&release, file.to_str().unwrap());
    let mut theirs = Client::connect(&other.endpoint()).await.unwrap();
    assert_eq!(hash_kv(&mut theirs, 0).await, expected);
}

/// After a restore by etcd 3.4, the database also has the members of the snapshot's cluster.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kvd_takes_over_a_restored_etcd() {
    let (Some(etcdctl), Some(releases)) = (system_program("etcdctl"), releases()) else { return };
    let node = Node::start_one(Target::Kvd).unwrap();
    let mut client = Client::connect(&node.endpoint()).await.unwrap();
    change(&mut client, 1).await;
    let expected = everything(&mut client, 0).await.unwrap();
    let file = node.dir().join("saved.db").to_str().unwrap().to_owned();
    succeed(&etcdctl, &["--endpoints", &node.endpoint(), "snapshot", "save", &file]);
    for release in releases {
        let mut etcd = restored(&release, &file);
        etcd.stop().unwrap();
        let options = NodeOptions { target: Target::Kvd, program: None, ..etcd.options().clone() };
        let kvd = Node::start(options.dir(etcd.dir())).unwrap_or_else(|error| panic!("{error:#}"));
        let mut client = Client::connect(&kvd.endpoint()).await.unwrap();
        assert_eq!(everything(&mut client, 0).await.unwrap(), expected);
    }
}
