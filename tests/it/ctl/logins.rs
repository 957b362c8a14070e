//! Endpoints that cannot authenticate users, and tokens that expire while a command runs.

use std::io::Write as _;
use std::process::Command;

use harness::{Cluster, ClusterOptions, Members, Node, NodeOptions, Target, workspace_binary};

use super::watch_process::WatchProcess;
use super::{LONG_TIMEOUTS, run};

fn address(node: &Node) -> String {
    node.endpoint().trim_start_matches("http://").to_owned()
}

/// Returns the output of a line that must succeed, with nothing on stderr.
fn succeed(endpoints: &str, line: &str) -> String {
    let output = run(&workspace_binary("kvctl").unwrap(), endpoints, line).unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && stderr.is_empty(), "{line}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// A learner refuses almost every request, among them authentication and the list of members.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_among_the_endpoints_does_not_prevent_logins() {
    let mut options = ClusterOptions::new(Target::from_env().unwrap(), 1);
    options.links = false;
    let mut cluster = Cluster::start_with(options).unwrap();
    let learner = cluster.add_and_start(0, true).await.unwrap();
    let follows = async || (cluster.status(learner).await?.leader != 0).then_some(());
    cluster.wait("the learner has a leader", follows).await.unwrap();
    let both = format!("{},{}", address(cluster.node(learner)), address(cluster.node(0)));
    // The reports include learners.
    let check_reports = |user: &str| {
        let screen =
            succeed(&both, &format!("{LONG_TIMEOUTS}; ctl status {user}; ctl doctor {user}; true"));
        assert!(screen.contains(": 2 of 2 members answer, n1 leads"), "{screen}");
        assert!(screen.ends_with("members that answered: 2\n"), "{screen}");
    };
    check_reports("");

    succeed(&both, "ctl put a 1 && ctl user add root:pw && ctl auth enable");
    assert_eq!(succeed(&both, "ctl get a --user root:pw"), "a\n1\n");
    check_reports("--user root:pw");
    // A wrong password is reported as such, although the learner cannot check it.
    let wrong =
        run(&workspace_binary("kvctl").unwrap(), &both, "ctl get a --user root:no").unwrap();
    let stderr = String::from_utf8(wrong.stderr).unwrap();
    assert_eq!(wrong.status.code(), Some(2), "{stderr}");
    assert!(stderr.starts_with("Error: etcdserver: authentication failed, "), "{stderr}");
}

/// Starts a server whose tokens expire after a second. Each command of these tests runs for longer.
fn start_with_short_tokens() -> (Node, String) {
    let options = NodeOptions::new(Target::from_env().unwrap()).arg("--auth-token-ttl=1");
    let node = Node::start(options).unwrap_or_else(|error| panic!("{error:#}"));
    let address = address(&node);
    succeed(&address, "ctl put a 1 && ctl user add root:pw && ctl auth enable");
    (node, address)
}

#[test]
fn a_lock_is_released_with_a_new_token() {
    let (_node, address) = start_with_short_tokens();
    succeed(&address, "ctl --user root:pw lock backup --ttl 60 -- sleep 2.5");
    assert_eq!(succeed(&address, "ctl --user root:pw get backup/ --prefix"), "");
}

/// The stream of a watch keeps the token with which it was opened.
#[test]
fn a_watch_that_is_added_late_gets_a_new_token() {
    let (_node, address) = start_with_short_tokens();
    let kvctl = workspace_binary("kvctl").unwrap();
    let mut watch = WatchProcess::start(&kvctl, &address, &["-i", "--user", "root:pw"]);
    watch.input.write_all(b"watch a --rev 2\n").unwrap();
    assert_eq!(watch.event(), ["PUT", "a", "1"]);
    assert!(Command::new("sleep").arg("2.5").status().unwrap().success());
    watch.input.write_all(b"watch b --rev 2\n").unwrap();
    succeed(&address, "ctl --user root:pw put b 1 >/dev/null");
    assert_eq!(watch.event(), ["PUT", "b", "1"]);
}

/// If a client cannot authenticate any longer, its open watches continue.
#[test]
fn a_refused_watch_does_not_end_the_others() {
    let (_node, address) = start_with_short_tokens();
    let kvctl = workspace_binary("kvctl").unwrap();
    let mut watch = WatchProcess::start(&kvctl, &address, &["-i", "--user", "root:pw"]);
    watch.input.write_all(b"watch a --rev 2\n").unwrap();
    assert_eq!(watch.event(), ["PUT", "a", "1"]);
    succeed(
        &address,
        "echo new | ctl --user root:pw user passwd root --interactive=false >/dev/null",
    );
    watch.input.write_all(b"watch b\n").unwrap();
    let line = watch.stderr.next().unwrap().unwrap();
    assert!(line.contains("invalid auth token"), "{line}");
    succeed(&address, "ctl --user root:new put a 2 >/dev/null");
    assert_eq!(watch.event(), ["PUT", "a", "2"]);
}

#[test]
fn an_observer_without_permission_ends_with_an_error() {
    let (_node, endpoint) = start_with_short_tokens();
    succeed(&endpoint, "ctl user add guest:pw --user root:pw");
    let line = r#"timeout 60 "$CTL" elect --listen name --user guest:pw"#;
    let output = run(&workspace_binary("kvctl").unwrap(), &endpoint, line).unwrap();
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("permission denied"), "{output:?}");
}
