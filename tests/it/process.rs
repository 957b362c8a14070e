//! The process as its operator sees it: it stops when requested, starts again with all its data,
//! and gives a clear reason if it does not start.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use harness::machine_faults::{DiskFault, FaultyDisk};
use harness::{Client, EXIT_PERMANENT, Node, NodeOptions, Target, WAIT_TIMEOUT, skip};
use proto::etcdserverpb::{DefragmentRequest, PutRequest, RangeRequest};
use rustix::process::{Resource, Signal, getrlimit};

fn start(options: NodeOptions) -> Node {
    Node::start(options).unwrap_or_else(|error| panic!("{error:#}"))
}

fn kvd() -> NodeOptions {
    NodeOptions::new(Target::Kvd)
}

async fn put(node: &Node, key: &str, value: impl Into<Vec<u8>>) {
    let mut client = Client::connect(&node.endpoint()).await.unwrap();
    let request = PutRequest { key: key.into(), value: value.into(), ..Default::default() };
    client.kv.put(request).await.unwrap();
}

async fn value(node: &Node, key: &str) -> Option<Vec<u8>> {
    let mut client = Client::connect(&node.endpoint()).await.unwrap();
    let request = RangeRequest { key: key.into(), ..Default::default() };
    let answer = client.kv.range(request).await.unwrap().into_inner();
    answer.kvs.first().map(|kv| kv.parse().unwrap().value.to_vec())
}

/// Waits for a checkpoint. A stop waits for its own only for a second.
async fn checkpoint(node: &Node) {
    let mut client = Client::connect(&node.endpoint()).await.unwrap();
    client.maintenance.defragment(DefragmentRequest {}).await.unwrap();
}

/// Starts a process that must fail with this exit code, and returns its log.
fn refused(options: NodeOptions, code: i32) -> String {
    let mut node = Node::prepare(options).unwrap();
    node.spawn().unwrap();
    let status = node.wait_exit(WAIT_TIMEOUT).unwrap();
    assert_eq!(status.code(), Some(code), "{}", node.log());
    node.log()
}

/// With the unit of this repository, systemd restarts a process only if that may help.
#[test]
fn systemd_does_not_restart_after_a_permanent_failure() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../server/kvd.service");
    let unit = fs::read_to_string(path).unwrap();
    let setting =
        |name: &str| unit.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
    assert_eq!(setting("Restart"), Some("always"));
    assert_eq!(setting("RestartPreventExitStatus"), Some(&*format!("2 {EXIT_PERMANENT}")));
}

#[tokio::test]
async fn a_stop_loses_nothing() {
    let mut node = start(kvd());
    put(&node, "a", "1").await;
    let status = node.stop().unwrap();
    assert_eq!(status.code(), Some(0), "{}", node.log());
    node.start_again().unwrap();
    assert_eq!(value(&node, "a").await, Some(b"1".to_vec()));
}

/// `sync` waits for the data of other processes, also on other disks, which can take minutes.
#[tokio::test]
async fn checkpoints_do_not_wait_for_other_disks() {
    let programs = tempfile::tempdir().unwrap();
    let (program, ran) = (programs.path().join("sync"), programs.path().join("ran"));
    fs::write(&program, format!("#!/bin/sh\n: > {}\n", ran.display())).unwrap();
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
    let path = programs.path().to_str().unwrap();
    // All writes fit into four times this size, above which a member delays writes.
    let mut node = start(kvd().env("PATH", path).arg("--recent-bytes-max=4MiB"));
    for number in 0..8 {
        put(&node, &format!("k{number}"), vec![b'.'; 1 << 20]).await;
    }
    checkpoint(&node).await;
    assert_eq!(node.stop().unwrap().code(), Some(0), "{}", node.log());
    assert!(node.member_dir().join("db/slabs").is_dir(), "no checkpoint was made");
    assert!(!ran.exists(), "sync was run");
    assert!(
        !node.log().replace("fsync", "").replace("slow_syncs", "").contains("sync"),
        "{}",
        node.log()
    );
}

#[tokio::test]
async fn a_stop_does_not_wait_for_open_watches() {
    let mut node = start(kvd());
    let client = Client::connect(&node.endpoint()).await.unwrap();
    let mut stream = harness::script::WatchStream::open(&client);
    stream
        .send(Some(proto::etcdserverpb::watch_request::RequestUnion::CreateRequest(
            proto::etcdserverpb::WatchCreateRequest { key: b"a".to_vec(), ..Default::default() },
        )))
        .unwrap();
    assert!(stream.receive().await.unwrap().created);
    assert_eq!(node.stop().unwrap().code(), Some(0), "{}", node.log());
}

#[tokio::test]
async fn a_killed_member_keeps_every_acknowledged_write() {
    let mut node = start(kvd());
    for round in 0..3 {
        let text = round.to_string();
        put(&node, "a", text.as_str()).await;
        node.kill().unwrap();
        node.start_again().unwrap();
        assert_eq!(value(&node, "a").await, Some(text.into_bytes()));
    }
}

/// Reads that need no leader use the local data, which must contain every acknowledged write.
#[tokio::test]
async fn a_killed_member_serves_no_stale_reads() {
    let mut node = start(kvd());
    for round in 0..10 {
        put(&node, "a", round.to_string()).await;
        node.kill().unwrap();
        node.start_again().unwrap();
        let mut client = Client::connect(&node.endpoint()).await.unwrap();
        let request = RangeRequest { key: "a".into(), serializable: true, ..Default::default() };
        let answer = client.kv.range(request).await.unwrap().into_inner();
        assert_eq!(answer.kvs[0].parse().unwrap().value, round.to_string().as_bytes());
    }
}

/// If a process is killed while its disk hangs, it ends when the disk works again, whatever it was
/// doing.
#[test]
fn a_process_killed_during_a_sync_ends() {
    if !FaultyDisk::is_possible() {
        return;
    }
    let mut node = start(kvd());
    for round in 0..10 {
        let disk = FaultyDisk::of(&node, DiskFault::Hangs).unwrap();
        sleep(Duration::from_millis(50 + 5 * round));
        node.signal(Signal::KILL).unwrap();
        drop(disk);
        node.kill().unwrap();
        node.start_again().unwrap();
    }
}

#[tokio::test]
async fn a_paused_member_continues_after_it_is_resumed() {
    let node = start(kvd());
    put(&node, "a", "1").await;
    node.pause().unwrap();
    let endpoint = node.endpoint();
    let waiting = tokio::spawn(async move { Client::is_ready(&endpoint).await });
    node.resume().unwrap();
    waiting.await.unwrap();
    put(&node, "a", "2").await;
    assert_eq!(value(&node, "a").await, Some(b"2".to_vec()));
}

#[tokio::test]
async fn a_second_process_on_the_same_data_is_refused() {
    let node = start(kvd());
    put(&node, "a", "1").await;
    let log = refused(kvd().dir(node.dir()), 1);
    let pid = node.pid().unwrap().to_string();
    assert!(log.contains(&pid), "the error names the process that has the data:\n{log}");
    put(&node, "a", "2").await;
    assert_eq!(value(&node, "a").await, Some(b"2".to_vec()));
}

#[tokio::test]
async fn a_busy_port_is_reported() {
    let node = start(kvd());
    let mut options = kvd();
    options.client_port = node.options().client_port;
    let port = options.client_port.to_string();
    let log = refused(options, 1);
    assert!(log.contains(&port), "the error names the port:\n{log}");
    assert_eq!(value(&node, "a").await, None);
}

/// The package runs a member without flags in the directory that the guides give as `--data-dir`.
#[test]
fn data_in_a_default_directory_below_a_new_one_is_reported() {
    let mut node = Node::start_one(Target::Kvd).unwrap();
    node.stop().unwrap();
    let (moved, below) = (node.dir().join("moved"), node.data_dir().join("default.kvd"));
    fs::rename(node.data_dir(), &moved).unwrap();
    fs::create_dir(node.data_dir()).unwrap();
    fs::rename(&moved, &below).unwrap();
    node.start_again().unwrap();
    assert!(node.log().contains(&format!("--data-dir={}", below.display())), "{}", node.log());
}

#[test]
fn an_unwritable_directory_is_reported() {
    // Root may write anywhere, so a file takes the place of the directory.
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("n1.data"), "not a directory").unwrap();
    let log = refused(kvd().dir(dir.path()), EXIT_PERMANENT);
    assert!(log.contains("n1.data"), "the error names the path:\n{log}");
    let kept = fs::read_to_string(dir.path().join("n1.data")).unwrap();
    assert_eq!(kept, "not a directory");
}

#[test]
fn data_of_etcd_is_not_changed() {
    let dir = tempfile::tempdir().unwrap();
    let member = dir.path().join("n1.data/member/snap");
    fs::create_dir_all(&member).unwrap();
    fs::write(member.join("db"), "etcd's").unwrap();
    let log = refused(kvd().dir(dir.path()), EXIT_PERMANENT);
    assert!(log.contains("etcd"), "the error names etcd:\n{log}");
    assert_eq!(fs::read_to_string(member.join("db")).unwrap(), "etcd's");
}

#[test]
fn data_of_a_newer_version_is_not_changed() {
    let mut node = start(kvd());
    node.stop().unwrap();
    let version = node.member_dir().join("VERSION");
    let newer = fs::read_to_string(&version).unwrap().replace("format 1", "format 999");
    fs::write(&version, &newer).unwrap();
    let log = refused(kvd().dir(node.dir()), EXIT_PERMANENT);
    assert!(log.contains("start the newer version of kvd that wrote it"), "{log}");
    assert_eq!(fs::read_to_string(&version).unwrap(), newer);
}

/// Log collectors and scripts for etcd get the output that they expect.
#[test]
fn the_name_etcd_selects_the_log_and_exit_codes_of_etcd() {
    let dir = tempfile::tempdir().unwrap();
    let program = dir.path().join("etcd");
    symlink(Target::from_env().unwrap().binary().unwrap(), &program).unwrap();
    let mut node = start(NodeOptions { program: Some(program.clone()), ..kvd() });
    let status = node.stop().unwrap();
    assert_eq!(status.signal(), Some(Signal::TERM.as_raw()), "a shell shows 143");
    let log = node.log();
    assert!(log.lines().count() > 2, "{log}");
    for line in log.lines() {
        let line: serde_json::Value =
            serde_json::from_str(line).unwrap_or_else(|_| panic!("{line}"));
        for key in ["level", "ts", "caller", "msg"] {
            assert!(line[key].is_string(), "{key} in {line}");
        }
    }
    // The error of a process that cannot start is in JSON, too.
    let mut options = NodeOptions { program: Some(program), ..kvd() };
    options.args = vec!["--heartbeat-interval=300".to_owned()];
    let log = refused(options, 1);
    let last = log.lines().last().unwrap_or_default();
    assert!(serde_json::from_str::<serde_json::Value>(last).is_ok(), "{log}");
    // Without `--data-dir` it uses etcd's default directory, unless the default directory of kvd
    // exists.
    for existing in [None, Some("default.kvd")] {
        let dir = tempfile::tempdir().unwrap();
        if let Some(name) = existing {
            fs::create_dir(dir.path().join(name)).unwrap();
        }
        let urls = ["client", "peer"]
            .map(|kind| format!("--listen-{kind}-urls=unix://{}", dir.path().join(kind).display()));
        let mut child = Command::new(Target::Kvd.binary().unwrap())
            .arg0("etcd")
            .args(urls)
            .arg("--advertise-client-urls=http://127.0.0.1:1")
            .current_dir(dir.path())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let version = dir.path().join(existing.unwrap_or("default.etcd")).join("member/VERSION");
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while !version.exists() {
            assert!(Instant::now() < deadline, "no {}", version.display());
            sleep(Duration::from_millis(10));
        }
        child.kill().unwrap();
        child.wait().unwrap();
    }
    // Under its own name it logs plain text, and a stop by a signal is a success.
    let mut node = start(kvd());
    assert_eq!(node.stop().unwrap().code(), Some(0));
    assert!(!node.log().starts_with('{'), "{}", node.log());
}

#[test]
fn unknown_flags_are_reported() {
    let log = refused(kvd().arg("--listen-client-url=http://127.0.0.1:1"), 2);
    assert!(log.contains("--listen-client-url"), "the error names the flag:\n{log}");
    assert!(log.contains("--listen-client-urls"), "the error suggests the nearest flag:\n{log}");
}

#[test]
fn cve_2020_15113_data_is_private() {
    let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    let node = start(kvd());
    assert_eq!(mode(&node.data_dir()), 0o700, "only the owner may read the data");
    // An existing directory may be readable for all users, as the root of a separate disk mostly
    // is.
    let mut node = Node::prepare(kvd()).unwrap();
    fs::create_dir(node.data_dir()).unwrap();
    fs::set_permissions(node.data_dir(), fs::Permissions::from_mode(0o755)).unwrap();
    node.start_again().unwrap();
    for part in ["db", "snap", "wal"] {
        assert_eq!(mode(&node.member_dir().join(part)), 0o700, "{part}");
    }
}

/// Returns true if this process, and so its children, may lock any amount of memory.
fn may_lock_memory() -> bool {
    const IPC_LOCK: u64 = 1 << 14;
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let capabilities = status.lines().find_map(|line| line.strip_prefix("CapEff:")).unwrap();
    u64::from_str_radix(capabilities.trim(), 16).unwrap() & IPC_LOCK != 0
        || getrlimit(Resource::Memlock).current.is_none()
}

/// Returns the resident memory of a process, and the locked part of it, in KiB. Memory that is
/// shared with other processes counts proportionally in both.
fn resident_and_locked(node: &Node) -> (u64, u64) {
    let path = format!("/proc/{}/smaps_rollup", node.pid().unwrap());
    let rollup = fs::read_to_string(path).unwrap();
    let field = |name: &str| {
        let value = rollup.lines().find_map(|line| line.strip_prefix(name)).unwrap();
        value.trim_end_matches("kB").trim().parse::<u64>().unwrap()
    };
    (field("Pss:"), field("Locked:"))
}

#[tokio::test]
async fn memory_is_locked_with_memory_mlock() {
    let mut forbidden = kvd().arg("--memory-mlock");
    let mut wrapper = vec!["prlimit", "--memlock=65536:65536"];
    if may_lock_memory() {
        wrapper.extend(["setpriv", "--bounding-set=-ipc_lock"]);
    }
    forbidden.wrapper = wrapper.into_iter().map(str::to_owned).collect();
    let log = refused(forbidden, 1);
    assert!(log.contains("cannot lock the memory; leave --memory-mlock out, or allow it"), "{log}");
    if !may_lock_memory() {
        return skip("needs permission to lock memory");
    }

    let node = start(kvd());
    assert_eq!(resident_and_locked(&node).1, 0, "no memory is locked without the flag");
    let node = start(kvd().arg("--memory-mlock"));
    let (resident, locked) = resident_and_locked(&node);
    // Both numbers are from the same read. The kernel's page for reading the clock is never locked.
    assert!(locked + 64 >= resident, "{locked} of {resident} KiB");
    for place in 0..8 {
        put(&node, &format!("key{place}"), vec![7; 1 << 20]).await;
    }
    let (resident, more) = resident_and_locked(&node);
    assert!(more + 64 >= resident, "{more} of {resident} KiB");
    assert!(more >= locked + 4096, "new memory is locked as well: {locked}, then {more} KiB");
}

/// Returns all files below a folder.
fn files(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

/// Flips a bit in every copy of these bytes, and returns the number of copies.
fn damage(folder: &Path, bytes: &[u8]) -> usize {
    let mut damaged = 0;
    for file in files(folder) {
        let mut content = fs::read(&file).unwrap();
        let places = content.windows(bytes.len()).enumerate();
        let found: Vec<usize> =
            places.filter(|(_, part)| *part == bytes).map(|(at, _)| at).collect();
        for at in &found {
            content[*at] ^= 1;
        }
        if !found.is_empty() {
            fs::write(&file, content).unwrap();
            damaged += found.len();
        }
    }
    damaged
}

/// Damage that is found only when a value is read ends the process, in whichever way the engine
/// reports it. The next process rebuilds the engine.
#[tokio::test]
#[ignore = "slow"]
async fn a_damaged_value_is_repaired_by_a_restart() {
    let mut node = start(kvd());
    // Random values, so that their bytes can be found in the files.
    let value_of = |_| (0..8000).map(|_| rand::random()).collect::<Vec<u8>>();
    let values: Vec<Vec<u8>> = (0..100).map(value_of).collect();
    for (place, value) in values.iter().enumerate() {
        put(&node, &format!("key{place:03}"), value.clone()).await;
    }
    checkpoint(&node).await;
    node.stop().unwrap();
    let damaged = damage(&node.member_dir().join("db"), &values[50][4200..4210]);
    assert!(damaged > 0, "there is nothing to damage");
    // The damage may be found during the start, or by the read.
    node.spawn().unwrap();
    let request = RangeRequest { key: "key050".into(), ..Default::default() };
    while node.is_running() && !node.log().contains("rebuilding the engine") {
        if let Ok(mut client) = Client::connect(&node.endpoint()).await {
            let answer = client.kv.range(request.clone()).await;
            assert!(
                answer.is_err() || node.log().contains("rebuilding the engine"),
                "damage was served"
            );
        }
    }
    if !node.is_running() {
        node.start_again().unwrap();
    }
    node.wait_ready().unwrap();
    assert!(node.log().contains("rebuilding the engine"), "{}", node.log());
    assert_eq!(value(&node, "key050").await, Some(values[50].clone()));
}

/// `kubeadm reset` does this, and the next `kubeadm init` refuses a directory that is not empty.
#[test]
fn a_member_leaves_its_data_directory_empty_if_it_is_emptied_before_the_stop() {
    let mut node = Node::start_one(Target::Kvd).unwrap();
    crate::history::write(&node.endpoint(), "put secret value");
    node.pause().unwrap();
    fs::remove_dir_all(node.member_dir()).unwrap();
    node.resume().unwrap();
    node.stop().unwrap();
    assert!(!node.member_dir().exists(), "{}", node.log_tail());
}
