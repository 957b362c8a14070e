//! kvctl with several members: the same output as etcdctl, and failover between endpoints.

use std::path::{Path, PathBuf};
use std::process::Output;

use harness::{
    Cluster, ClusterOptions, Members as _, Node, NodeOptions, Target, WAIT_TIMEOUT, free_port,
    go_program, workspace_binary,
};
use rustix::process::Signal;

use super::terminal::Terminal;
use super::watch_process::WatchProcess;
use super::{before_3_7, escaped, run};

/// Three members, and the path of kvctl.
struct Members {
    cluster: Cluster,
    kvctl: PathBuf,
}

impl Members {
    fn start() -> Self {
        Self::start_with(|_| {})
    }

    /// For a test that waits for an election or for a timeout.
    fn with_default_timers() -> Self {
        Self::start_with(|options| *options = ClusterOptions::new(options.target, options.members))
    }

    fn start_with(change: impl FnOnce(&mut ClusterOptions)) -> Self {
        let mut options = ClusterOptions::stable(Target::from_env().unwrap(), 3);
        change(&mut options);
        let cluster = Cluster::start_with(options);
        let cluster = cluster.unwrap_or_else(|error| panic!("{error:#}"));
        Self { cluster, kvctl: workspace_binary("kvctl").unwrap() }
    }

    /// Returns the addresses of members in the form of `--endpoints`.
    fn endpoints_of(&self, members: &[usize]) -> String {
        let address = |member: &usize| address(self.cluster.node(*member));
        members.iter().map(address).collect::<Vec<_>>().join(",")
    }

    fn kvctl(&self, endpoints: &str, line: &str) -> Output {
        run(&self.kvctl, endpoints, line).unwrap()
    }

    /// Returns the output of a line that must succeed. Retries, because a busy machine may lose its
    /// leader for a moment.
    fn succeed(&self, endpoints: &str, line: &str) -> String {
        let mut output = self.kvctl(endpoints, line);
        for _ in 0..5 {
            if output.status.success() {
                break;
            }
            output = self.kvctl(endpoints, line);
        }
        assert!(output.status.success(), "{line} at {endpoints}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// ID of a member in hex.
    async fn id(&self, member: usize) -> String {
        format!("{:x}", self.cluster.id(member).await.unwrap())
    }
}

fn address(node: &Node) -> String {
    node.endpoint().trim_start_matches("http://").to_owned()
}

fn etcdctl() -> Option<PathBuf> {
    go_program("etcdctl")
}

/// Runs a line with both programs, whose output must be equal. Retries, because the state of the
/// members changes between the two, and etcdctl times out early on a busy machine.
fn check_equal(etcdctl: &Path, members: &Members, endpoints: &str, line: &str) {
    let answer = |output: &Output| (without_durations(&output.stdout), output.status.code());
    for tries_left in (0..5).rev() {
        let (theirs, ours) =
            (run(etcdctl, endpoints, line).unwrap(), members.kvctl(endpoints, line));
        if answer(&ours) == answer(&theirs) {
            return;
        }
        assert!(tries_left > 0, "{line} at {endpoints}\netcdctl: {theirs:?}\nkvctl: {ours:?}");
    }
}

/// Returns the lines without durations, and sorted, because etcdctl orders them by duration.
fn without_durations(stdout: &[u8]) -> Vec<String> {
    let text = before_3_7(&String::from_utf8_lossy(stdout));
    let mut lines: Vec<String> = text.split('\n').map(|line| escaped(line.as_bytes())).collect();
    if lines.iter().any(|line| line.contains("took = ")) {
        for line in &mut lines {
            line.truncate(line.find("took = ").unwrap_or(line.len()));
        }
        lines.sort();
    }
    lines
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn member_and_endpoint_output_equals_that_of_etcdctl() {
    let Some(etcdctl) = etcdctl() else { return };
    let members = Members::start();
    let (one, all) = (members.endpoints_of(&[1]), members.endpoints_of(&[2, 0, 1]));
    members.succeed(&all, "ctl put a 1; ctl put b 2; ctl del a");
    members.cluster.wait_converged().await.unwrap();
    for format in ["simple", "fields", "json", "table", "protobuf"] {
        for line in ["member list", "member list --hex", "member list --consistency=s"] {
            check_equal(&etcdctl, &members, &one, &format!("ctl {line} -w {format}"));
        }
        for line in ["status", "status --hex", "hashkv", "hashkv --rev 3"] {
            check_equal(&etcdctl, &members, &all, &format!("ctl endpoint {line} -w {format}"));
            let line = format!("ctl endpoint {line} --cluster -w {format}");
            check_equal(&etcdctl, &members, &one, &line);
        }
    }
    for line in ["ctl member list", "ctl endpoint health", "ctl endpoint health --cluster"] {
        check_equal(&etcdctl, &members, &all, line);
    }
}

/// With a member missing, the answers of the other members and the exit code are the same.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn partial_failures_are_printed_as_in_etcdctl() {
    let Some(etcdctl) = etcdctl() else { return };
    let mut members = Members::start();
    let (all, running) = (members.endpoints_of(&[2, 0, 1]), members.endpoints_of(&[0]));
    members.cluster.kill(2).unwrap();
    members.cluster.leader().await.unwrap();
    for format in ["simple", "json"] {
        for line in ["status", "hashkv"] {
            let line = format!("ctl endpoint {line} --command-timeout 2s -w {format}");
            check_equal(&etcdctl, &members, &all, &line);
            check_equal(&etcdctl, &members, &running, &format!("{line} --cluster"));
        }
    }
    for line in [
        "ctl endpoint health --command-timeout 2s",
        "ctl endpoint health --cluster --command-timeout 2s",
        "ctl member list",
        "ctl get none",
    ] {
        check_equal(&etcdctl, &members, &all, line);
    }
    let stderr = members.kvctl(&all, "ctl endpoint status").stderr;
    let gone = members.endpoints_of(&[2]);
    let expected = format!("Failed to get the status of endpoint {gone} (cannot reach {gone}: ");
    assert!(String::from_utf8(stderr).unwrap().starts_with(&expected));
}

/// Transfers the leadership, also to the present leader, and refuses invalid targets.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn move_leader_transfers_the_leadership() {
    let members = Members::start();
    let leader = members.cluster.leader().await.unwrap();
    let (to, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let (from_id, to_id) = (members.id(leader).await, members.id(to).await);
    let followers = members.endpoints_of(&[to, other]);
    let refused = members.kvctl(&followers, &format!("ctl move-leader {to_id}"));
    assert_eq!(refused.status.code(), Some(128), "{refused:?}");
    let expected = format!("kvctl: no leader endpoint given at {}; ", followers.replace(',', ", "));
    assert!(String::from_utf8(refused.stderr).unwrap().starts_with(&expected));

    // The leader may be any of the endpoints, also after one that cannot be reached.
    let endpoints = format!("127.0.0.1:1,{}", members.endpoints_of(&[to, leader, other]));
    assert_eq!(
        members.succeed(&endpoints, &format!("ctl move-leader {to_id}")),
        format!("Leadership transferred from {from_id} to {to_id}\n")
    );
    assert_eq!(members.cluster.leader().await.unwrap(), to);
    assert_eq!(
        members.succeed(&members.endpoints_of(&[to]), &format!("ctl move-leader {to_id} -w json")),
        "{}\n"
    );
    let refused = members.kvctl(&endpoints, "ctl move-leader 1");
    assert_eq!(refused.status.code(), Some(1));
    assert!(
        refused.stderr.starts_with(b"Error: etcdserver: bad leader transferee; 'KVCTL_ENDPOINTS=")
    );
}

/// The new member is started with the output of `member add`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_joins_and_becomes_a_voter() {
    // Links accept only members that the cluster has started.
    let members = Members::start_with(|options| options.links = false);
    let all = members.endpoints_of(&[0, 1, 2]);
    members.succeed(&all, "ctl put before 1");
    let mut options = NodeOptions::new(Target::from_env().unwrap());
    (options.name, options.peer_port) = ("n4".to_owned(), free_port());
    let url = format!("http://127.0.0.1:{}", options.peer_port);
    // Shortly after the start, members may not be connected to all others.
    let add = format!("ctl member add n4 --learner --peer-urls {url}");
    let added = wait_for(&members, &all, &add).await;
    let variable = |name: &str| {
        let line = added.lines().find_map(|line| line.strip_prefix(&format!("ETCD_{name}=\"")));
        line.and_then(|line| line.strip_suffix('"')).unwrap_or_else(|| panic!("{added}")).to_owned()
    };
    assert_eq!((variable("NAME"), variable("INITIAL_ADVERTISE_PEER_URLS")), ("n4".into(), url));
    options.initial_cluster = Some(variable("INITIAL_CLUSTER"));
    if options.target == Target::Kvd {
        let mut node = Node::prepare(options.clone()).unwrap();
        node.spawn().unwrap();
        node.wait_exit(WAIT_TIMEOUT).unwrap();
        let expected = "kvd: --initial-cluster-state=existing is missing: ";
        assert!(node.log().lines().last().unwrap().starts_with(expected), "{}", node.log());
    }
    let state = variable("INITIAL_CLUSTER_STATE");
    let mut node = Node::prepare(options.arg(format!("--initial-cluster-state={state}"))).unwrap();
    node.spawn().unwrap();
    node.wait_ready().unwrap();

    let id = added.split_whitespace().nth(1).unwrap();
    let promoted = wait_for(&members, &all, &format!("ctl member promote {id}")).await;
    assert!(promoted.starts_with(&format!("Member {id:>16} promoted in cluster ")), "{promoted}");
    let list = members.succeed(&all, "ctl member list");
    let line = list.lines().find(|line| line.starts_with(id)).unwrap();
    assert!(line.contains(", started, n4, ") && line.ends_with(", false"), "{line}");
    assert_eq!(members.succeed(&address(&node), "ctl get before"), "before\n1\n");
    let removed = wait_for(&members, &all, &format!("ctl member remove {id}")).await;
    assert!(removed.starts_with(&format!("Member {id:>16} removed from cluster ")), "{removed}");
    assert_eq!(members.succeed(&all, "ctl member list").lines().count(), 3);
}

/// Runs a line until it succeeds, and returns its output.
async fn wait_for(members: &Members, endpoints: &str, line: &str) -> String {
    let attempt = async || {
        let output = members.kvctl(endpoints, line);
        output.status.success().then(|| String::from_utf8(output.stdout).unwrap())
    };
    members.cluster.wait(line, attempt).await.unwrap()
}

/// If the first endpoint has any fault, another one is used.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn the_best_endpoint_is_used() {
    let mut members = Members::with_default_timers();
    let leader = members.cluster.leader().await.unwrap();
    let first = (leader + 1) % 3;
    let all = members.endpoints_of(&[first, leader, (leader + 2) % 3]);
    let check = |members: &Members, what: &str| {
        let printed = members.succeed(&all, "ctl put a 1 && ctl get a && ctl member list");
        assert!(printed.starts_with("OK\na\n1\n"), "{what}: {printed}");
        assert_eq!(printed.lines().count(), 6, "{what}: {printed}");
    };
    check(&members, "healthy");
    members.cluster.pause(first).unwrap();
    check(&members, "paused");
    members.cluster.resume(first).unwrap();
    members.cluster.cut_off(first);
    let has_no_leader = async || {
        let status = members.cluster.status(first).await?;
        (status.leader == 0).then_some(())
    };
    members.cluster.wait("the first member has no leader", has_no_leader).await.unwrap();
    check(&members, "cut off");
    members.cluster.heal();
    members.cluster.kill(first).unwrap();
    check(&members, "killed");
}

/// A watch changes to another member when its member has lost the leader, and misses no event.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_continues_at_another_member() {
    let members = Members::with_default_timers();
    let leader = members.cluster.leader().await.unwrap();
    let (first, other) = ((leader + 1) % 3, (leader + 2) % 3);
    members.succeed(&members.endpoints_of(&[first]), "ctl put a 1");
    let endpoints = members.endpoints_of(&[first, leader, other]);
    let mut watch = WatchProcess::start(&members.kvctl, &endpoints, &["a", "--rev", "2"]);
    assert_eq!(watch.event(), ["PUT", "a", "1"]);
    members.cluster.cut_off(first);
    members.succeed(&members.endpoints_of(&[leader]), "ctl put a 2");
    assert_eq!(watch.event(), ["PUT", "a", "2"]);
    members.succeed(&members.endpoints_of(&[other]), "ctl del a");
    assert_eq!(watch.event(), ["DELETE", "a", ""]);
}

/// A request that was not sent yet can be sent to another member, even if it changes something.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unsent_write_is_sent_to_another_member() {
    let mut members = Members::start();
    let leader = members.cluster.leader().await.unwrap();
    let (first, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let all = members.endpoints_of(&[first, leader, other]);
    for key in ["k1", "k2", "k3", "k4"] {
        members.succeed(&all, &format!("ctl put {key} x"));
    }
    let mut command = std::process::Command::new(&members.kvctl);
    command.args(["--endpoints", &all, "del", "--prefix", "k"]);
    let mut terminal = Terminal::start(command);
    terminal.wait_for("? [y/N] ");
    // After SIGCONT, kvctl finds both the input and the closed connection.
    terminal.signal(Signal::STOP);
    members.cluster.kill(first).unwrap();
    terminal.type_line("y");
    terminal.signal(Signal::CONT);
    let (screen, status) = terminal.end();
    assert!(screen.contains("\n4\nTo take this back") && status.success(), "{screen}");
}

/// If no endpoint works, the error describes each of them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_failed_endpoints_are_named() {
    let mut members = Members::with_default_timers();
    let all = members.endpoints_of(&[0, 1, 2]);
    let [a, b, c] = [0, 1, 2].map(|member| members.endpoints_of(&[member]));
    members.cluster.kill(1).unwrap();
    members.cluster.kill(2).unwrap();
    let has_no_leader = async || (members.cluster.status(0).await?.leader == 0).then_some(());
    members.cluster.wait("the last member has no leader", has_no_leader).await.unwrap();
    let refused = members.kvctl(&all, "ctl put a 1 --command-timeout 300ms");
    assert_eq!(
        String::from_utf8(refused.stderr).unwrap(),
        format!(
            "kvctl: {a} did not answer within 300ms; no endpoint can serve the request: {a} (it \
             has no leader), {b} (connection refused), {c} (connection refused); a quorum of \
             members must run\n"
        )
    );
    assert_eq!(members.succeed(&all, "ctl member list --consistency s").lines().count(), 3);
    members.cluster.kill(0).unwrap();
    for line in ["ctl get a", "ctl put a 1", "ctl member list", "ctl endpoint status --cluster"] {
        let refused = members.kvctl(&all, line);
        assert_eq!(refused.status.code(), Some(1), "{line}");
        assert_eq!(
            String::from_utf8(refused.stderr).unwrap(),
            format!(
                "kvctl: cannot reach any endpoint: {a} (connection refused), {b} (connection \
                 refused), {c} (connection refused); start kvd there, or pass other --endpoints\n"
            ),
            "{line}"
        );
    }
}

/// If only the stopped member was asked to release the lock, its lease would keep it for a minute.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_is_released_at_another_member() {
    let mut members = Members::start();
    let leader = members.cluster.leader().await.unwrap();
    let (first, second) = ((leader + 1) % 3, (leader + 2) % 3);
    let (all, kvctl) = (members.endpoints_of(&[first, second, leader]), members.kvctl.clone());
    let markers = tempfile::tempdir().unwrap();
    let [held, gone] = ["held", "gone"].map(|name| markers.path().join(name));
    let (held_name, gone_name) = (held.display(), gone.display());
    let line = format!(
        "ctl lock name --ttl 60 -- sh -c 'touch {held_name}; until test -e {gone_name}; do sleep 0.1; done'"
    );
    let holder = std::thread::spawn(move || run(&kvctl, &all, &line).unwrap());
    let is_held = async || (held.exists() || holder.is_finished()).then_some(());
    members.cluster.wait("the lock is held", is_held).await.unwrap();
    members.cluster.kill(first).unwrap();
    std::fs::write(&gone, "").unwrap();
    let output = holder.join().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert_eq!(members.succeed(&members.endpoints_of(&[second]), "ctl get name/ --prefix"), "");
}
