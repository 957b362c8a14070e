//! Commands of kvctl for keys that etcdctl does not have: those of etcd's v2 API, TTLs, and keys as
//! a tree.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use harness::{Client, Target, workspace_binary};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest};
use serde_json::{Value, json};

use super::Session;
use super::terminal::Terminal;

pub(super) fn start() -> Session {
    let kvctl = workspace_binary("kvctl").unwrap();
    Session::start(Target::from_env().unwrap(), kvctl).unwrap()
}

/// Runs a line that must succeed, and returns what it prints.
pub(super) fn text(session: &Session, line: &str) -> String {
    let output = session.run(line).unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && stderr.is_empty(), "{line}: {stderr}");
    String::from_utf8(output.stdout).unwrap()
}

pub(super) fn json(session: &Session, line: &str) -> Value {
    serde_json::from_str(&text(session, line)).unwrap()
}

/// Puts many keys, each with a value of the given size.
fn fill(session: &Session, keys: &[(String, usize)]) {
    let put = |(key, length): &(String, usize)| {
        let (key, value) = (key.clone().into_bytes(), vec![b'x'; *length]);
        let put = PutRequest { key, value, ..PutRequest::default() };
        RequestOp { request: Some(Request::RequestPut(put)) }
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let mut client = Client::connect(&session.node.endpoint()).await.unwrap();
        for keys in keys.chunks(100) {
            let success = keys.iter().map(put).collect();
            client.kv.txn(TxnRequest { success, ..TxnRequest::default() }).await.unwrap();
        }
    });
}

/// Each line has its output, or the beginning of its error.
#[test]
fn commands_of_the_v2_api_are_supported() {
    let session = start();
    let steps: &[(&str, Result<&str, &str>)] = &[
        ("ctl mk /app/name one", Ok("one\n")),
        ("ctl mk /app/name two", Err("kvctl: cannot make /app/name: it exists already; ")),
        ("ctl update /app/name two", Ok("two\n")),
        ("ctl update /app/none x", Err("kvctl: cannot update /app/none: there is no such key; ")),
        ("ctl set /app/name three --swap-with-value two", Ok("three\n")),
        (
            "ctl set /app/name four --swap-with-value two",
            Err("kvctl: cannot set /app/name: it does not match --swap-with-value"),
        ),
        ("printf four | ctl set /app/name", Ok("four\n")),
        ("ctl get /app/name", Ok("/app/name\nfour\n")),
        ("ctl mkdir /app/sub", Ok("")),
        ("ctl mkdir /app/sub/", Err("kvctl: cannot create the directory /app/sub/: it exists")),
        ("ctl mkdir /app", Err("kvctl: cannot create the directory /app/: it exists already")),
        ("ctl ls /app", Ok("/app/name\n/app/sub/\n")),
        ("ctl ls", Ok("/app/\n")),
        ("ctl ls /app/name", Ok("/app/name\n")),
        ("ctl ls /app/sub", Ok("")),
        ("ctl ls /none", Err("kvctl: there is no key /none, and none below it; ")),
        ("ctl rmdir /app", Err("kvctl: cannot remove /app: it is not empty; ")),
        ("ctl rm /app", Err("kvctl: cannot remove /app: it is a directory; pass -r")),
        ("ctl rm /none", Err("kvctl: cannot remove /none: there is no such key; ")),
        ("ctl rmdir /app/sub", Ok("1\n")),
        ("ctl setdir /app/other && ctl setdir /app/other", Ok("")),
        ("ctl updatedir /app/other", Ok("")),
        ("ctl updatedir /none", Err("kvctl: there is no directory /none/; ")),
        (
            "ctl rm /app/name --with-value x",
            Err("kvctl: cannot remove /app/name: it does not match --w"),
        ),
        ("ctl rm /app/name --with-value four", Ok("1\n")),
        ("ctl set /app/a 1 && ctl set /app-b 2 && ctl rm -r /app", Ok("1\n2\n2\n")),
        ("ctl ls", Ok("/app-b\n")),
        ("ctl rm -r /", Err("kvctl: the root directory cannot be removed; ")),
    ];
    for (line, expected) in steps {
        let output = session.run(line).unwrap();
        let (stdout, stderr) =
            (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        match expected {
            Ok(expected) => assert_eq!((&*stdout, &*stderr), (*expected, ""), "{line}"),
            Err(expected) => {
                assert!(!output.status.success(), "{line}: {stdout}");
                assert!(stderr.starts_with(expected), "{line}: {stderr}");
                assert_eq!((stdout.len(), stderr.lines().count()), (0, 1), "{line}: {stderr}");
            }
        }
    }
}

/// Returns the TTL and the keys of the only lease.
fn leased(session: &Session) -> String {
    let line = "id=$(ctl lease list | sed 1d) && ctl lease timetolive --keys $id";
    let lease = text(session, line);
    let (_, keys) = lease.split_once("attached keys([").unwrap();
    let mut keys: Vec<&str> = keys.trim_end_matches("])\n").split(' ').collect();
    keys.sort_unstable();
    format!("{} {}", lease.split_once('(').unwrap().1.split_once(')').unwrap().0, keys.join(" "))
}

#[test]
fn keys_can_have_their_own_ttl() {
    let session = start();
    assert_eq!(text(&session, "ctl put name value --ttl 5m"), "OK\n");
    assert_eq!(leased(&session), "300s name");
    text(&session, "ctl rm name && ctl lease revoke $(ctl lease list | sed 1d)");
    // A command that fails leaves no lease.
    for line in ["ctl put '' value --ttl 60", "ctl update none value --ttl 60"] {
        assert!(!session.run(line).unwrap().status.success(), "{line}");
    }
    assert_eq!(text(&session, "ctl lease list"), "found 0 leases\n");
    // The keys in a directory expire with it, unless they have their own TTL.
    text(&session, "ctl mkdir /d --ttl 100 && ctl set /d/a 1 && ctl mk /d/b/c 2 && ctl set /e 3");
    assert_eq!(leased(&session), "100s /d/ /d/a /d/b/c");
    text(
        &session,
        "old=$(ctl lease list | sed 1d) && ctl updatedir /d --ttl 200 && ctl lease revoke $old",
    );
    assert_eq!(leased(&session), "200s /d/ /d/a /d/b/c");
    assert_eq!(text(&session, "ctl get /d/b/c"), "/d/b/c\n2\n");
    text(&session, "ctl updatedir /d && ctl lease revoke $(ctl lease list | sed 1d)");
    assert_eq!(text(&session, "ctl ls -r"), "/d/\n/d/a\n/d/b/\n/d/b/c\n/e\n");
    // Keys without a TTL also expire with the directory.
    text(&session, "ctl updatedir /d --ttl 300");
    assert_eq!(leased(&session), "300s /d/ /d/a /d/b/c");
    // A prefix that is not a directory keeps its keys, and so does the root.
    let others = "ctl set /p/a kept >/dev/null && ctl setdir /p --ttl 400 &&
        for id in $(ctl lease list | sed 1d); do ctl lease revoke $id >/dev/null; done; ctl ls -r";
    assert_eq!(text(&session, others), "/e\n/p/\n/p/a\n");
    assert!(!session.run("ctl setdir / --ttl 60").unwrap().status.success());
}

#[test]
fn directories_are_listed_with_counts_and_sizes() {
    let session = start();
    let mut keys = vec![("/a".to_owned(), 10), ("/a/b/c".to_owned(), 20), ("z".to_owned(), 0)];
    // More than a page of directories, and more than a page of keys in one directory.
    keys.extend((0..1500).map(|n| (format!("/many/{n:04}/x"), 4)));
    keys.extend((0..1100).map(|n| (format!("/one/{n:04}"), 0)));
    fill(&session, &keys);
    // Sizes are those that count for the quota: names, values, and 24 bytes for each key.
    let row = |name: &str, keys: usize, bytes: usize| json!({"name": name, "keys": keys, "size": bytes + 24 * keys});
    let all = [
        row("/a", 1, 12),
        row("/a/", 1, 26),
        row("/many/", 1500, 1500 * 16),
        row("/one/", 1100, 1100 * 9),
        row("z", 1, 1),
    ];
    // kvd returns the sizes. With etcd, kvctl has to read the values, and so it does with kvd if
    // there are many.
    assert_eq!(json(&session, "ctl ls -w json -s"), json!(all));
    let many = json(&session, "ctl ls /many -w json -s");
    assert_eq!(many.as_array().unwrap().len(), 1500);
    assert_eq!(many[1499], row("/many/1499/", 1, 16));
    assert_eq!(text(&session, "ctl ls /one/").lines().count(), 1100);
    if session.node.options().target == Target::Etcd {
        assert_eq!(json(&session, "ctl ls -w json")[0]["size"], Value::Null);
        return;
    }
    assert_eq!(json(&session, "ctl ls -w json"), json!(all));
    assert_eq!(json(&session, "ctl ls /a -w json"), json!([row("/a", 1, 12), row("/a/b/", 1, 26)]));
    let tree = "\
KEYS  SIZE  NAME
   1  50 B  /a/
   1  50 B    b/
   1  50 B      c
";
    assert_eq!(text(&session, "ctl tree /a"), tree);
    let top = json(&session, "ctl tree -L 1 -w json");
    assert_eq!(top[0], row("", 2603, 12 + 26 + 1500 * 16 + 1100 * 9 + 1));
    assert_eq!(top.as_array().unwrap()[1..], all);
    let du = json(&session, "ctl du --depth 1 -w json");
    assert_eq!(du["total"]["bytes"], top[0]["size"]);
}

/// Colours are for terminals, and for users that have not turned them off.
#[test]
fn listings_have_colours_on_a_terminal_only() {
    let session = start();
    text(&session, "ctl put /a/b 1 && ctl put c 22");
    let plain = "KEYS  SIZE  NAME\n   1  29 B  /a/\n   1  27 B  c\n";
    assert_eq!(text(&session, "ctl ls -w table"), plain);
    let on_terminal = |variables: &[(&str, &str)]| {
        let mut command = command(&session, &["ls"]);
        for name in ["NO_COLOR", "CLICOLOR", "CLICOLOR_FORCE", "CI"] {
            command.env_remove(name);
        }
        command.env("TERM", "xterm").envs(variables.iter().copied());
        let (screen, status) = Terminal::start(command).end();
        assert!(status.success(), "{screen}");
        screen
    };
    let screen = on_terminal(&[]);
    assert!(screen.contains("\x1b[") && screen.contains("/a/"), "{screen:?}");
    assert_eq!(on_terminal(&[("NO_COLOR", "1")]), plain);
    assert_eq!(on_terminal(&[("TERM", "dumb")]), plain);
}

/// Returns a command that runs kvctl against the server.
pub(super) fn command(session: &Session, args: &[&str]) -> Command {
    let mut command = Command::new(Path::new(&session.program));
    command.args(args).env("ETCDCTL_ENDPOINTS", session.endpoint());
    command
}

#[test]
fn exec_watch_runs_a_program_for_each_change() {
    let session = start();
    text(&session, "ctl put /a/x 1 && ctl put /a-b 2 && ctl put /a 3 && ctl del /a/x");
    let script = r#"
        timeout 20 "$CTL" exec-watch -r --after-index 1 /a -- sh -c '
            echo "$ETCD_WATCH_ACTION $ETCD_WATCH_KEY=$ETCD_WATCH_VALUE $ETCD_WATCH_MODIFIED_INDEX"
            test "$ETCD_WATCH_MODIFIED_INDEX" != 5 || kill $PPID' | sort"#;
    let seen = String::from_utf8(session.run(script).unwrap().stdout).unwrap();
    // The order between the events of the two watches is undefined.
    assert!(seen.contains("set /a/x=1 2\n") && seen.contains("delete /a/x= 5\n"), "{seen}");
    assert!(!seen.contains("/a-b"), "{seen}");
}

/// No environment variable can hold a value of this size.
#[test]
fn exec_watch_omits_values_too_long_for_a_variable() {
    let session = start();
    text(&session, "head -c 200000 /dev/zero | tr '\\0' x | ctl put a && ctl put a 1");
    let script = r#"
        timeout 20 "$CTL" exec-watch --after-index 1 a -- sh -c '
            echo "$ETCD_WATCH_MODIFIED_INDEX=$ETCD_WATCH_VALUE"
            test "$ETCD_WATCH_MODIFIED_INDEX" != 3 || kill $PPID'"#;
    let output = session.run(script).unwrap();
    assert_eq!(String::from_utf8(output.stdout).unwrap(), "2=\n3=1\n");
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert!(
        stderr.contains("the value of a is too long for a variable (200000 bytes)"),
        "{stderr}"
    );
}

/// `--forever` reports an outage, and continues.
#[test]
fn cluster_health_continues_during_an_outage() {
    let mut session = start();
    let mut command = command(&session, &["cluster-health", "--forever"]);
    let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert!(lines.any(|line| line == "cluster is healthy"));
    session.node.kill().unwrap();
    assert!(lines.any(|line| line == "cluster is unavailable"));
    child.kill().unwrap();
    child.wait().unwrap();
}

#[test]
fn cluster_health_and_backup_are_supported() {
    let mut session = start();
    let health = text(&session, "ctl cluster-health");
    let mut lines = health.lines();
    let member = format!("member {:x} is healthy: got healthy result from ", session.ids.member);
    assert!(lines.next().unwrap().starts_with(&member), "{health}");
    assert_eq!(lines.next(), Some("cluster is healthy"));
    let refused = session.run("ctl cluster-health -w json").unwrap();
    let stderr = String::from_utf8(refused.stderr).unwrap();
    assert_eq!((refused.status.code(), refused.stdout.len()), (Some(4), 0), "{stderr}");
    assert!(stderr.contains(" kvctl endpoint health --cluster -w json'"), "{stderr}");

    let saved = text(&session, "ctl put a 1 >/dev/null; ctl backup && ls -l *.db");
    assert!(saved.starts_with("Snapshot saved at kvd-2.db\n-rw-------"), "{saved}");
    let twice = session.run("ctl backup x.db && ctl backup x.db; ls").unwrap();
    let stderr = String::from_utf8(twice.stderr).unwrap();
    assert!(stderr.starts_with("kvctl: cannot save a snapshot as x.db: the file exists already; "));
    assert_eq!(twice.stdout, b"Snapshot saved at x.db\nx.db\n");

    session.node.stop().unwrap();
    let gone = session.run("ctl backup x.db; ls").unwrap();
    assert!(gone.stdout.is_empty(), "nothing is left behind");
}
