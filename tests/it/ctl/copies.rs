//! `snapshot save`, `make-mirror`, and `check`, which writes its own keys.

use std::fs;
use std::io::{BufRead, BufReader, Read as _};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Instant;

use harness::{Node, NodeOptions, Target, WAIT_TIMEOUT, workspace_binary};

use super::{Session, run};

fn start() -> Session {
    let kvctl = workspace_binary("kvctl").unwrap();
    Session::start(Target::from_env().unwrap(), kvctl).unwrap()
}

/// Returns the output of a line that must succeed.
fn succeed(session: &Session, line: &str) -> String {
    let output = session.run(line).unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// The file is complete, has the right name, is readable by its owner only and accepted by kvutl.
/// No other file is left.
#[test]
fn a_snapshot_is_saved_completely() {
    let session = start();
    succeed(&session, "ctl put a 1; ctl put b 2; ctl del a");
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("snap.db");
    fs::write(&file, "an older one").unwrap();
    let printed = succeed(&session, &format!("ctl snapshot save {}", file.display()));
    let expected = format!("Snapshot saved at {}\nServer version 3.7.0\n", file.display());
    assert_eq!(printed, expected);
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    let kvutl = workspace_binary("kvutl").unwrap();
    let status = Command::new(kvutl).args(["snapshot", "status"]).arg(&file).output().unwrap();
    let status = String::from_utf8(status.stdout).unwrap();
    assert_eq!(status.split(", ").nth(1), Some("4"), "the revision: {status}");
}

/// A failure leaves the existing file as it was, and no other file.
#[test]
fn a_failed_snapshot_leaves_no_file() {
    let mut session = start();
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("snap.db");
    fs::write(&file, "an older one").unwrap();
    let shown = file.display().to_string();
    let endpoint = session.endpoint();
    let check = |session: &Session, line: &str, expected: &str| {
        let output = session.run(line).unwrap();
        let stderr = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(5), "{line}: {stderr}");
        assert!(stderr.starts_with(&format!("kvctl: {expected}")), "{line}: {stderr}");
        assert_eq!(stderr.lines().count(), 1, "{line}: {stderr}");
        assert_eq!(fs::read(&file).unwrap(), b"an older one", "{line}");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "{line}");
    };
    let two = format!("ETCDCTL_ENDPOINTS={endpoint},{endpoint} ctl snapshot save {shown}");
    check(&session, &two, "a snapshot is taken from one member; pass one endpoint");
    let in_file = format!("ctl snapshot save {shown}/x");
    check(&session, &in_file, &format!("cannot create {shown}/x.part: not a directory; nothing"));
    let directory = format!("ctl snapshot save {}", dir.path().display());
    check(&session, &directory, &format!("{} is a directory; name a file", dir.path().display()));
    session.node.stop().unwrap();
    let gone = format!("ctl snapshot save {shown}");
    check(&session, &gone, &format!("cannot reach {endpoint}: connection refused"));
}

/// The server sends a part of the snapshot and then nothing more. The client ends after a timeout
/// or SIGINT.
#[test]
fn an_interrupted_snapshot_leaves_no_file() {
    let session = start();
    succeed(&session, "head -c 1000000 /dev/urandom | ctl put a");
    let (server, listener) = (session.endpoint(), TcpListener::bind("127.0.0.1:0").unwrap());
    let slow = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        for client in listener.incoming().map_while(Result::ok) {
            let server = TcpStream::connect(&server).unwrap();
            let (mut from, mut to) = (client.try_clone().unwrap(), server.try_clone().unwrap());
            std::thread::spawn(move || std::io::copy(&mut from, &mut to));
            let (from, mut to) = (server, client);
            std::thread::spawn(move || {
                std::io::copy(&mut from.take(300_000), &mut to).unwrap();
                std::thread::park();
            });
        }
    });
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("snap.db");
    let save = |command: &str| {
        let line = format!("export ETCDCTL_ENDPOINTS={slow}; file={}; {command}", file.display());
        let output = session.run(&line).unwrap();
        assert_eq!(output.status.code(), Some(5), "{output:?}");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0, "{command}");
    };
    save("ctl --command-timeout 1s snapshot save $file");
    save(
        "$CTL snapshot save $file & until [ -e $file.part ] || ! kill -0 $!; do sleep 0.01; done; \
         kill -INT $!; wait $!",
    );
}

/// A running `kvctl make-mirror`. Dropping it ends the process.
struct Mirror(Child);

impl Mirror {
    fn start(from: &str, args: &[&str]) -> Self {
        let mut command = Command::new(workspace_binary("kvctl").unwrap());
        command.args(["--endpoints", from, "make-mirror"]).args(args).stderr(Stdio::piped());
        Self(command.spawn().unwrap())
    }

    /// Waits until a line of stderr contains these words.
    fn wait_for_stderr(&mut self, words: &str) {
        let lines = BufReader::new(self.0.stderr.as_mut().unwrap()).lines();
        lines.map(Result::unwrap).find(|line| line.contains(words)).expect("stderr has the line");
    }
}

impl Drop for Mirror {
    fn drop(&mut self) {
        // The process may have ended already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Waits until a server has exactly these keys and values.
fn wait_for_keys(kvctl: &Path, endpoint: &str, expected: &str) {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        let output = run(kvctl, endpoint, "ctl get '' --prefix").unwrap();
        let found = String::from_utf8(output.stdout).unwrap();
        if found == expected {
            return;
        }
        assert!(Instant::now() < deadline, "{endpoint} has\n{found}instead of\n{expected}");
    }
}

/// A mirror copies the existing keys and each later change, also after a restart of the destination
/// or the source.
#[test]
fn a_mirror_continues_after_lost_connections() {
    let mut from = start();
    let mut to = Node::start(NodeOptions::new(Target::from_env().unwrap())).unwrap();
    let address = to.endpoint().trim_start_matches("http://").to_owned();
    succeed(&from, "ctl put /a/1 x; ctl put /a/2 y; ctl put /b/1 no; ctl del /a/2");
    let args = ["--prefix", "/a/", "--dest-prefix", "/copy/", &address];
    let mut mirror = Mirror::start(&from.endpoint(), &args);
    wait_for_keys(&from.program, &address, "/copy/1\nx\n");
    succeed(&from, "ctl put /a/3 z; ctl del /a/1");
    wait_for_keys(&from.program, &address, "/copy/3\nz\n");

    to.kill().unwrap();
    succeed(&from, "ctl put /a/3 again");
    mirror.wait_for_stderr("lost the connection to ");
    to.start_again().unwrap();
    wait_for_keys(&from.program, &address, "/copy/3\nagain\n");

    from.node.kill().unwrap();
    mirror.wait_for_stderr("reconnecting");
    from.node.start_again().unwrap();
    succeed(&from, "ctl del /a/3; ctl put /a/4 last");
    wait_for_keys(&from.program, &address, "/copy/4\nlast\n");
}

/// Copies more keys than a page has, some of them large. Then copies a prefix from a revision on,
/// and removes the prefix.
#[test]
fn a_mirror_copies_the_selected_keys() {
    let from = start();
    let first = "for i in $(seq 1 150); do printf 'put k%03d v\\n' $i; done >puts
        { echo; head -100 puts; echo; echo; } | ctl txn >out; { echo; tail -50 puts; echo; echo; } | ctl txn >out
        head -c 1400000 /dev/zero | tr '\\0' x | ctl put large";
    succeed(&from, first);
    let target = Target::from_env().unwrap();
    let start = || Node::start(NodeOptions::new(target)).unwrap();
    let (all, root) = (start(), start());
    let address = |node: &Node| node.endpoint().trim_start_matches("http://").to_owned();
    let _all = Mirror::start(&from.endpoint(), &[&address(&all)]);
    let expected = succeed(&from, "ctl get '' --prefix");
    wait_for_keys(&from.program, &address(&all), &expected);
    succeed(&from, "ctl put k1000 new");
    let args = ["--prefix", "k", "--rev", "5", "--no-dest-prefix", &address(&root)];
    let _root = Mirror::start(&from.endpoint(), &args);
    wait_for_keys(&from.program, &address(&root), "1000\nnew\n");
}

/// The exit code is the verdict, and no key is left. The test passes on machines of any speed.
#[test]
#[ignore = "slow"]
fn check_perf_prints_its_results_and_deletes_its_keys() {
    let session = start();
    let output =
        session.run("ctl check perf --duration 500ms --auto-compact --auto-defrag").unwrap();
    let printed = String::from_utf8(output.stdout).unwrap();
    let lines: Vec<&str> = printed.lines().collect();
    let endpoint = session.endpoint();
    assert!(lines[0].starts_with("Compacted with revision "), "{printed}");
    let defragmented =
        [format!("Defragmenting \"{endpoint}\""), format!("Defragmented \"{endpoint}\"")];
    assert_eq!(lines[1..3], defragmented, "{printed}");
    assert!(lines[3].contains("Throughput") && lines[3].ends_with(" writes/s"), "{printed}");
    assert!(lines[4].contains("lowest request took ") && lines[5].contains("Stddev "), "{printed}");
    let verdict = if output.status.success() { "PASS" } else { "FAIL" };
    assert_eq!(lines[6..], [verdict], "{printed}");

    let printed = succeed(&session, "ctl check datascale");
    let lines: Vec<&str> = printed.lines().collect();
    let start = "Start data scale check for work load [10000 key-value pairs, 1024 bytes per key-value, 50 concurrent clients].";
    assert_eq!(lines[0], start);
    assert!(lines[1].starts_with("PASS: Approximate system memory used : "), "{printed}");
    assert_eq!(succeed(&session, "ctl get '' --prefix"), "");
}
