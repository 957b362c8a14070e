//! Migration from k3s without etcd: its SQLite file becomes kvd's data. The real kine writes the
//! file (`tests/go/kine`). The test itself writes the rows that only older versions have written.

use std::process::{Child, Stdio};
use std::time::Duration;

use harness::{WAIT_TIMEOUT, free_port, go_program};
use pb::compare::{CompareTarget, TargetUnion};
use proto::KeyValue;
use rusqlite::{Connection, params};
use rustix::process::{Pid, Signal, kill_process};

use super::*;

const POLL_EVERY: Duration = Duration::from_millis(10);

/// A running kine. Dropping it kills the process.
struct Kine {
    process: Child,
    client: Client,
}

impl Kine {
    /// Starts kine with the file `db/state.db` in `dir`, as k3s does.
    async fn start(program: &Path, dir: &Path) -> Self {
        let address = format!("127.0.0.1:{}", free_port());
        let log = File::create(dir.join("log")).unwrap();
        let mut command = Command::new(program);
        command.arg(&address).current_dir(dir).stdin(Stdio::null()).stderr(log);
        let mut process = command.spawn().unwrap();
        let connected = tokio::time::timeout(WAIT_TIMEOUT, async {
            loop {
                if let Ok(client) = Client::connect(&format!("http://{address}")).await {
                    return client;
                }
                if let Some(status) = process.try_wait().unwrap() {
                    let log = std::fs::read_to_string(dir.join("log")).unwrap();
                    panic!("kine ended while starting: {status}\n{log}");
                }
                tokio::time::sleep(POLL_EVERY).await;
            }
        });
        let client = connected.await.expect("kine serves clients in time");
        Self { process, client }
    }

    async fn end(mut self, signal: Signal) {
        kill_process(Pid::from_child(&self.process), signal).unwrap();
        let ended = tokio::time::timeout(WAIT_TIMEOUT, async {
            while self.process.try_wait().unwrap().is_none() {
                tokio::time::sleep(POLL_EVERY).await;
            }
        });
        ended.await.expect("kine ends in time");
    }
}

impl Drop for Kine {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Sends the transaction by which the API server creates, changes or deletes a key. It succeeds if
/// the key was not changed since it was read. Returns the revision of the change.
async fn change(client: &mut Client, key: &str, condition: TargetUnion, request: Request) -> i64 {
    let target = match condition {
        TargetUnion::Version(_) => CompareTarget::Version,
        _ => CompareTarget::Mod,
    };
    let get = pb::RangeRequest { key: key.into(), ..Default::default() };
    let creates = condition == TargetUnion::ModRevision(0);
    let compare = pb::Compare {
        target: target.into(),
        key: key.into(),
        target_union: Some(condition),
        ..Default::default()
    };
    let op = |request| pb::RequestOp { request: Some(request) };
    let request = pb::TxnRequest {
        compare: vec![compare],
        success: vec![op(request)],
        failure: if creates { vec![] } else { vec![op(Request::RequestRange(get))] },
    };
    let answer = client.kv.txn(request).await.unwrap().into_inner();
    assert!(answer.succeeded, "{key}");
    answer.header.unwrap().revision
}

/// Writes an object, whose present revision is `revision`, or 0 if it is new.
async fn write(
    client: &mut Client,
    key: &str,
    revision: i64,
    value: impl Into<Vec<u8>>,
    lease: i64,
) -> i64 {
    let request = Request::RequestPut(put(key, value, lease));
    change(client, key, TargetUnion::ModRevision(revision), request).await
}

async fn delete(client: &mut Client, key: &str, revision: i64) -> i64 {
    let request = pb::DeleteRangeRequest { key: key.into(), ..Default::default() };
    let request = Request::RequestDeleteRange(request);
    change(client, key, TargetUnion::ModRevision(revision), request).await
}

/// The API servers use this key to agree on which of them compacts, and when.
async fn write_compact_revision(client: &mut Client, version: i64, revision: i64) {
    let request = Request::RequestPut(put("compact_rev_key", revision.to_string(), 0));
    change(client, "compact_rev_key", TargetUnion::Version(version), request).await;
}

async fn lease(client: &mut Client, ttl: i64) -> i64 {
    let request = pb::LeaseGrantRequest { ttl, ..Default::default() };
    client.lease.lease_grant(request).await.unwrap().into_inner().id
}

/// Creates, changes, deletes and expires objects, before and after a compaction. Returns the
/// compacted revision.
async fn write_like_k3s(client: &mut Client) -> i64 {
    let (second, hour) = (lease(client, 1).await, lease(client, 3600).await);
    let a = write(client, "/registry/pods/a", 0, "first", 0).await;
    let a = write(client, "/registry/pods/a", a, "second", 0).await;
    let b = write(client, "/registry/pods/b", 0, "b", 0).await;
    delete(client, "/registry/pods/b", b).await;
    write(client, "/registry/events/1", 0, "stays", hour).await;
    let expires = write(client, "/registry/events/2", 0, "goes", second).await;
    let gone = tokio::time::timeout(WAIT_TIMEOUT, async {
        while get(client, "/registry/events/2").await.is_some() {}
    });
    gone.await.expect("an expired key is deleted");
    // The compacted revision is that of this deletion, which a watch from there on still has to
    // receive.
    let compacted = revision(client).await;
    assert_eq!(compacted, expires + 1);
    write_compact_revision(client, 0, compacted).await;
    client.kv.compact(pb::CompactionRequest { revision: compacted, physical: true }).await.unwrap();

    write(client, "/registry/pods/a", a, vec![0, b'|', 255], 0).await;
    let b = write(client, "/registry/pods/b", 0, vec![b'x'; 1 << 20], 0).await;
    write(client, "/registry/pods/b", b, "", 0).await;
    write(client, "/registry/events/3", 0, "stays", hour).await;
    let c = write(client, "/registry/pods/c", 0, "c", 0).await;
    write_compact_revision(client, 1, c).await;
    delete(client, "/registry/pods/c", c).await;
    compacted
}

/// The answers that clients get after a compaction.
#[derive(Debug, PartialEq)]
struct ClientView {
    revision: i64,
    /// All objects at each revision, from the one before the compacted revision on.
    lists: Vec<Result<Vec<KeyValue>, String>>,
    compact_rev_key: KeyValue,
    watched: Result<Vec<(i64, Vec<u8>)>, i64>,
}

async fn range(client: &mut Client, request: pb::RangeRequest) -> Result<Vec<KeyValue>, String> {
    let answer = client.kv.range(request).await.map_err(|status| status.message().to_owned())?;
    Ok(answer.into_inner().kvs.iter().map(|kv| kv.parse().unwrap()).collect())
}

async fn client_view(client: &mut Client, compacted: i64) -> ClientView {
    let newest = revision(client).await;
    let mut lists = Vec::new();
    for revision in compacted - 1..=newest {
        let (key, range_end) = (b"/registry/".into(), b"/registry0".into());
        let request = pb::RangeRequest { key, range_end, revision, ..Default::default() };
        let list = range(client, request).await;
        // kine does not count versions.
        let unversioned = |kv| KeyValue { version: 0, ..kv };
        lists.push(list.map(|kvs| kvs.into_iter().map(unversioned).collect()));
    }
    let request = pb::RangeRequest { key: b"compact_rev_key".into(), ..Default::default() };
    let compact_rev_key = range(client, request).await.unwrap().remove(0);
    let watched = watched(client, compacted, newest).await;
    ClientView { revision: newest, lists, compact_rev_key, watched }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn clients_of_kine_get_the_same_answers() {
    let Some(program) = go_program("kine") else { return };
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    // The SQLite log beside the file is read as well, and neither file is changed.
    let files =
        || ["state.db", "state.db-wal"].map(|name| std::fs::read(dir.join("db").join(name)).ok());
    let mut compacted = 0;
    for (made, end) in
        [("running", None), ("killed", Some(Signal::KILL)), ("stopped", Some(Signal::TERM))]
    {
        let mut kine = Kine::start(&program, dir).await;
        if compacted == 0 {
            compacted = write_like_k3s(&mut kine.client).await;
        }
        let expected = client_view(&mut kine.client, compacted).await;
        let kine = match end {
            None => Some(kine),
            Some(signal) => {
                kine.end(signal).await;
                None
            }
        };
        let before = files();
        assert_eq!(before[1].is_some(), made != "stopped");
        succeed(&["migrate", "--from", "db/state.db", "--data-dir", made], dir);
        assert!(files() == before, "{made}: only read");
        if let Some(mut kine) = kine {
            write(&mut kine.client, "/registry/pods/later", 0, "not disturbed", 0).await;
        }
        let node = started(NodeOptions::new(Target::Kvd), |node| {
            std::fs::rename(dir.join(made), node.data_dir()).unwrap();
        });
        let mut client = Client::connect(&node.endpoint()).await.unwrap();
        assert_eq!(client_view(&mut client, compacted).await, expected, "{made}");
        let events =
            ["/registry/events/1", "/registry/events/3"].map(|key| key.as_bytes().to_vec());
        let leases = MigratedData::of(&mut client, compacted).await.leases;
        assert_eq!(leases, [(3600, 3600, events.to_vec())]);
    }
}

/// The table of an old version, in which names were numbers.
const TABLE: &str = "CREATE TABLE kine (id INTEGER PRIMARY KEY AUTOINCREMENT, name INTEGER, \
                     created INTEGER, deleted INTEGER, create_revision INTEGER, \
                     prev_revision INTEGER, lease INTEGER, value BLOB, old_value BLOB)";

/// ID, name, created, deleted, create revision, previous revision, lease, value.
type Row = (i64, &'static str, i64, i64, i64, i64, i64, Option<&'static str>);

const ROWS: [Row; 7] = [
    (1, "compact_rev_key", 1, 0, 0, 0, 0, Some("")),
    (2, "42", 1, 0, 0, 0, 0, Some("a number")),
    // A revision that was never assigned.
    (3, "gap-3", 0, 1, 0, 0, 0, None),
    // The API server's key, of which only the version was kept.
    (4, "compact_rev_key_apiserver", 1, 0, 0, 0, 0, Some("7")),
    (5, "/registry/a", 1, 0, 0, 0, 0, None),
    (6, "/registry/a", 0, 0, 5, 5, 0, Some("a")),
    (7, "gap-7", 0, 1, 0, 0, 0, None),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tables_of_older_kines_are_migrated() {
    let dir = tempfile::tempdir().unwrap();
    let database = Connection::open(dir.path().join("state.db")).unwrap();
    database.execute(TABLE, []).unwrap();
    for (id, name, created, deleted, create, before, lease, value) in ROWS {
        let row = params![id, name, created, deleted, create, before, lease, value];
        let insert = "INSERT INTO kine VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, CAST(?8 AS BLOB), NULL)";
        database.execute(insert, row).unwrap();
    }
    drop(database);
    let node = started(NodeOptions::new(Target::Kvd), |node| {
        let made = node.data_dir();
        let args = ["migrate", "--from", "state.db", "--data-dir", made.to_str().unwrap()];
        succeed(&args, dir.path());
    });
    let mut client = Client::connect(&node.endpoint()).await.unwrap();
    assert_eq!(revision(&mut client).await, 7);
    let all = pb::RangeRequest { key: vec![0], range_end: vec![0], ..Default::default() };
    let kv = |key: &'static str, create_revision, mod_revision, version, value: &'static str| {
        let (key, value) = (key.into(), value.into());
        KeyValue { key, create_revision, mod_revision, version, value, lease: 0 }
    };
    let expected = [
        kv("/registry/a", 5, 6, 2, "a"),
        kv("42", 2, 2, 1, "a number"),
        kv("compact_rev_key", 4, 4, 7, "0"),
    ];
    assert_eq!(range(&mut client, all).await.unwrap(), expected);
    client.kv.put(put("new", "x", 0)).await.unwrap();
    let seen = watched(&mut client, 2, 8).await.unwrap();
    let revisions: Vec<_> = seen.iter().map(|(revision, _)| *revision).collect();
    assert_eq!(revisions, [2, 4, 5, 6, 8]);
}
