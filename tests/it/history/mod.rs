//! The history as users see it, through kvctl and the gateway. `kvsim` and `kvjepsen mixed --recall` compare
//! it with watchers and reads under faults.

mod large;
mod members;
mod undo;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use harness::http::HttpRequest;
use harness::{Client, Cluster, ClusterOptions, Members, Target, workspace_binary};
use proto::etcdserverpb::{CompactionRequest, PutRequest};
use serde_json::Value;

/// The result of a command.
pub(crate) struct Ran {
    pub(crate) code: i32,
    pub(crate) out: String,
    pub(crate) err: String,
}

impl Ran {
    #[track_caller]
    pub(crate) fn ok(self) -> String {
        assert_eq!(self.code, 0, "{}{}", self.out, self.err);
        self.out
    }

    #[track_caller]
    pub(crate) fn fails_with(self, text: &str) {
        assert!(
            self.code != 0 && self.err.contains(text),
            "{}: {}{}",
            self.code,
            self.out,
            self.err
        );
    }
}

/// The words of `line` are separated by blanks; `~` stands for a blank in a word.
pub(crate) fn command(endpoint: &str, line: &str) -> Command {
    let mut command = Command::new(workspace_binary("kvctl").unwrap());
    command.env("TZ", "<+01>-1").args(["--endpoints", endpoint, "--command-timeout=60s"]);
    command.args(line.split(' ').map(|word| word.replace('~', " ")));
    command
}

pub(crate) fn run(mut command: Command) -> Ran {
    let output = command.output().unwrap();
    let [out, err] = [output.stdout, output.stderr].map(|it| String::from_utf8(it).unwrap());
    Ran { code: output.status.code().unwrap(), out, err }
}

pub(crate) fn kvctl(endpoint: &str, line: &str) -> Ran {
    run(command(endpoint, line))
}

/// Runs a write, and returns its revision.
pub(crate) fn write(endpoint: &str, line: &str) -> i64 {
    let response: Value =
        serde_json::from_str(&kvctl(endpoint, &format!("{line} -w json")).ok()).unwrap();
    response["header"]["revision"].as_i64().unwrap()
}

pub(crate) fn changes(endpoint: &str, options: &str) -> Vec<Value> {
    let lines = kvctl(endpoint, &format!("history {options} -w json")).ok();
    lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

fn start(members: usize, flags: &[&str]) -> Cluster {
    let options = ClusterOptions::stable(Target::Kvd, members);
    Cluster::start_with(flags.iter().fold(options, |all, flag| all.arg(*flag))).unwrap()
}

/// Puts keys with values that do not compress. Returns the last revision.
async fn put_many(client: &mut Client, prefix: &str, count: usize, value_bytes: usize) -> i64 {
    let mut revision = 0;
    for number in 0..count {
        let mut value = vec![0; value_bytes];
        rand::fill(&mut value[..]);
        let put = PutRequest {
            key: format!("{prefix}{number:04}").into(),
            value,
            ..PutRequest::default()
        };
        revision = client.kv.put(put).await.unwrap().into_inner().header.unwrap().revision;
    }
    revision
}

async fn compact(client: &mut Client, revision: i64) {
    client.kv.compact(CompactionRequest { revision, physical: true }).await.unwrap();
}

fn segments(member_dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(member_dir.join("history")).into_iter().flatten();
    let mut paths: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    paths
}

/// Waits until the clock is in a later second than any change so far, and returns the second before.
pub(crate) async fn second_that_is_over(cluster: &Cluster) -> i64 {
    let now = || std::time::SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs() as i64;
    let second = now();
    cluster.wait("the next second", async || (now() > second).then_some(second)).await.unwrap()
}

#[tokio::test]
async fn changes_old_values_and_diffs_outlive_a_compaction_and_restarts() {
    let mut cluster = start(1, &[]);
    let at = &cluster.endpoint(0);
    write(at, "put /app/config a\nb\nc\n");
    put_many(&mut cluster.client(0).await.unwrap(), "/app/keys/", 5, 10).await;
    second_that_is_over(&cluster).await;
    let before = changes(at, "--limit 1")[0]["time"].as_str().unwrap().to_owned();
    write(at, "put /app/config a\nB\nc\n");
    let deletion = write(at, "del --prefix /app/");
    compact(&mut cluster.client(0).await.unwrap(), deletion).await;
    let listed = kvctl(at, "history --prefix /app/ --since 2h").ok();
    let lines: Vec<&str> = listed.lines().collect();
    assert!(
        lines[0].starts_with("REVISION  TIME  ") && lines[0].ends_with("  BY         CHANGE"),
        "{listed}"
    );
    assert!(
        lines[1].starts_with("2  ")
            && lines[1].ends_with("+01:00  127.0.0.1  put /app/config (6 B)"),
        "{listed}"
    );
    assert!(lines[8].ends_with("127.0.0.1  deleted 6 keys below /app/"), "{listed}");

    for is_killed in [true, false, true] {
        if is_killed {
            cluster.kill(0).unwrap()
        } else {
            assert!(cluster.stop(0).unwrap().success())
        }
        cluster.start_again(0).unwrap();
        assert_eq!(kvctl(at, "history --prefix /app/ --since 2h").ok(), listed);
    }
    let local = before.trim_end_matches("+01:00").replace('T', "~");
    for moment in ["7", &before, &local] {
        assert_eq!(
            kvctl(at, &format!("get /app/config --at {moment}")).ok(),
            "/app/config\na\nb\nc\n\n"
        );
    }
    assert_eq!(kvctl(at, "get --prefix /app/ --at 10m~ago").ok(), "");
    assert_eq!(
        kvctl(at, "get --prefix /app/k --at 8 --keys-only --limit 1").ok(),
        "/app/keys/0000\n\n"
    );
    let diff = "--- /app/config (revision 2)\n+++ /app/config (revision 8)\n@@ -1,3 +1,3 @@\n a\n-b\n+B\n c\n";
    assert_eq!(kvctl(at, &format!("diff --prefix /app/ --from {before} --to 8")).ok(), diff);
    assert_eq!(changes(at, &format!("--until {before}")).len(), 6);
    assert_eq!(changes(at, "/app/config --since 8 --values")[1]["before"]["value"], "YQpCCmMK");
    kvctl(at, "get a --at 99").fails_with("future revision");
    kvctl(at, "get a --at 2999-01-01").fails_with("is in the future");
    kvctl(at, "diff --from 8 --to 7").fails_with("swap them");

    let range = r#"{"key":"L2FwcC9jb25maWc=","at":{"revision":2}}"#;
    let json = HttpRequest::post(at, "/v3/history/range", range).send().unwrap().text().unwrap();
    assert!(json.contains(r#""value":"YQpiCmMK""#), "{json}");
}

#[tokio::test]
async fn authors_are_users_addresses_and_expired_leases_and_readers_need_permission() {
    let cluster = start(1, &["--bcrypt-cost=4"]);
    let at = &cluster.endpoint(0);
    HttpRequest::post(at, "/v3/kv/put", r#"{"key":"L2FwcC9n"}"#).send().unwrap();
    write(at, "put /app/leased x --ttl 1s");
    let has_expired = async || (changes(at, "/app/leased").len() == 2).then_some(());
    cluster.wait("the lease expires", has_expired).await.unwrap();
    for line in [
        "user add root:r",
        "user add deploy:d",
        "role add app",
        "role grant-permission app --prefix readwrite /app/",
        "user grant-role deploy app",
        "auth enable",
    ] {
        kvctl(at, line).ok();
    }
    write(at, "--user root:r put /secret s");
    let revision = write(at, "--user deploy:d put /app/url u");
    let listed = kvctl(at, "--user deploy:d history --prefix /app/").ok();
    let authors = ["  127.0.0.1  ", "  127.0.0.1  ", "  expired lease ", "  deploy (127.0.0.1)  "];
    assert!(listed.lines().skip(1).zip(authors).all(|(line, by)| line.contains(by)), "{listed}");
    assert_eq!(changes(at, "--user root:r --by root").len(), 1);
    for line in [
        "history",
        "history /secret",
        "get /secret --at 5",
        "diff --from 1",
        "undo 5",
        "history purge /app/url -y",
    ] {
        kvctl(at, &format!("--user deploy:d {line}")).fails_with("permission denied");
    }
    kvctl(at, &format!("--user deploy:d undo {revision} --prefix /app/ --yes")).ok();
}

#[test]
fn the_name_in_a_certificate_is_the_author_without_authentication() {
    let work_dir = crate::join::WorkDir::new();
    let member = work_dir.start("a", "init");
    member.kvctl("put key value");
    let change: Value = serde_json::from_str(&member.kvctl("history key -w json")).unwrap();
    assert!(change["user"].is_string(), "{change}");
}

#[tokio::test]
#[ignore = "slow"]
async fn excluded_keys_are_named_and_the_limits_remove_the_oldest_changes() {
    let mut cluster = start(1, &["--history-bytes=256KiB"]);
    let (at, mut client) = (&cluster.endpoint(0), cluster.client(0).await.unwrap());
    write(at, "put kept 1");
    put_many(&mut client, "/registry/leases/", 40, 20_000).await;
    let all = kvctl(at, "history");
    assert!(all.err.contains("left out") && all.err.contains("/registry/leases/*"), "{}", all.err);
    assert_eq!(all.ok().lines().count(), 2);
    kvctl(at, "get --prefix / --at 4").fails_with("left out");
    kvctl(at, "get /registry/leases/0001 --at 4").fails_with("--history-exclude");

    let last = put_many(&mut client, "other/", 40, 20_000).await;
    assert_eq!(kvctl(at, "get kept --at 2").ok(), "kept\n1\n", "the store still has it");
    compact(&mut client, last).await;
    kvctl(at, "get kept --at 2").fails_with("the history lacks revisions 3 to");
    kvctl(at, "history --since 2").fails_with("the history begins after revision");
    let bytes: u64 =
        segments(&cluster.node(0).member_dir()).iter().map(|it| it.metadata().unwrap().len()).sum();
    assert!((100_000..=256 << 10).contains(&bytes), "{bytes}");

    for flag in ["--history-retention=1s", "--history-bytes=0"] {
        write(at, "put kept 2");
        cluster.stop(0).unwrap();
        assert!(!segments(&cluster.node(0).member_dir()).is_empty());
        cluster.node_mut(0).options_mut().args = vec![flag.to_owned()];
        cluster.start_again(0).unwrap();
        let is_empty = async || segments(&cluster.node(0).member_dir()).is_empty().then_some(());
        cluster.wait("the segments are removed", is_empty).await.unwrap();
        if flag == "--history-bytes=0" {
            kvctl(at, "history").fails_with("keeps no history");
        }
        cluster.stop(0).unwrap();
        cluster.node_mut(0).options_mut().args.clear();
        cluster.start_again(0).unwrap();
    }
}

#[tokio::test]
async fn the_history_goes_first_when_the_disk_is_low() {
    let mut cluster = start(1, &[]);
    write(&cluster.endpoint(0), "put key value");
    cluster.stop(0).unwrap();
    assert_eq!(segments(&cluster.node(0).member_dir()).len(), 1);
    let disk = rustix::fs::statvfs(cluster.node(0).dir()).unwrap();
    let reserve = disk.f_bavail * disk.f_frsize / 3 * 2;
    cluster.node_mut(0).options_mut().args.push(format!("--disk-reserve-bytes={reserve}"));
    cluster.start_again(0).unwrap();
    let is_empty = async || segments(&cluster.node(0).member_dir()).is_empty().then_some(());
    cluster.wait("the segment is removed", is_empty).await.unwrap();
    write(&cluster.endpoint(0), "put key other");
}

/// The log since the snapshot file is several times what may wait for the recorder.
#[tokio::test]
#[ignore = "slow"]
async fn a_rebuild_of_the_engine_leaves_no_gap() {
    let mut cluster = start(1, &["--recent-bytes-max=1MiB"]);
    let mut client = cluster.client(0).await.unwrap();
    for count in 1..=40 {
        put_many(&mut client, "key/", 3, 100_000).await;
        assert_eq!(changes(&cluster.endpoint(0), "key/0000 --since 2").len(), count);
    }
    cluster.stop(0).unwrap();
    fs::remove_dir_all(cluster.node(0).member_dir().join("db")).unwrap();
    cluster.start_again(0).unwrap();
    assert_eq!(changes(&cluster.endpoint(0), "--since 2").len(), 120);
}

#[test]
fn follow_prints_new_changes() {
    let cluster = start(1, &[]);
    write(&cluster.endpoint(0), "put first 1");
    let mut terminal =
        crate::ctl::terminal::Terminal::start(command(&cluster.endpoint(0), "history --follow"));
    terminal.wait_for("put first (1 B)");
    write(&cluster.endpoint(0), "del first");
    terminal.wait_for("deleted first");
}
