//! Names, keys and values with control characters: in a terminal, in a pipe, in the log and in the
//! commands of remedies.

use std::process::Command;

use harness::{Cluster, ClusterOptions, Members, Node, NodeOptions, Target, workspace_binary};
use serde_json::Value;

use super::terminal::Terminal;

/// Clears the screen in two ways, reverses the line, overwrites it, and begins another.
const HOSTILE: &str = "a\x1b[2J\u{9b}2J\u{202e}\rb\nforged";

fn command(program: &str, endpoint: &str, line: &str) -> Command {
    let mut command = Command::new(workspace_binary(program).unwrap());
    command.args(line.split(' ').map(|word| word.replace('%', HOSTILE)));
    command.env("NO_COLOR", "1").env("ETCDCTL_ENDPOINTS", endpoint);
    command.env("ETCDCTL_DIAL_TIMEOUT", "30s").env("ETCDCTL_COMMAND_TIMEOUT", "30s");
    command
}

/// Returns stdout of a line of kvctl, in which `%` stands for [`HOSTILE`].
fn piped(endpoint: &str, line: &str) -> String {
    String::from_utf8(command("kvctl", endpoint, line).output().unwrap().stdout).unwrap()
}

#[track_caller]
fn expect_only_text(what: &str, output: &str) {
    assert!(output.contains("forged"), "{what} does not show the text: {output:?}");
    let is_harmful =
        output.contains(['\x1b', '\u{9b}', '\u{202e}', '\r']) || output.contains("\nforged");
    assert!(!is_harmful, "{what}: {output:?}");
}

fn start_hostile(args: &[&str]) -> Node {
    let options = NodeOptions { name: HOSTILE.into(), ..NodeOptions::new(Target::Kvd) };
    let node = Node::start(args.iter().fold(options, |all, arg| all.arg(*arg))).unwrap();
    for line in [
        "put % plain",
        "user add % --no-password",
        "role add %",
        "user grant-role % %",
        "role grant-permission % read %",
    ] {
        assert!(
            command("kvctl", &node.endpoint(), line).output().unwrap().status.success(),
            "{line}"
        );
    }
    node
}

#[test]
#[ignore = "slow"]
fn a_terminal_gets_only_text() {
    let mut node = start_hostile(&[]);
    let endpoint = node.endpoint();
    let screen = |program, line: &str| Terminal::start(command(program, &endpoint, line)).end().0;
    let lease = piped(&endpoint, "lease grant 600").split(' ').nth(1).unwrap().to_owned();
    piped(&endpoint, &format!("put %/leased plain --lease {lease}"));
    let lines = "status, member list, member list -w table, member list -w fields, member list -w json, \
        member remove unknown, get %, get % -w fields, ls, ls -r, tree, du, ls %/none, \
        del % --dry-run, mk % x, user list, user get %, user get % --detail, user get % -w json, role list, role get %, \
        user delete % --dry-run, role delete % --dry-run, user grant-role % %, --context % get a";
    for line in lines.split(", ").chain([&*format!("lease timetolive {lease} --keys")]) {
        expect_only_text(line, &screen("kvctl", line));
    }
    let json: Value = serde_json::from_str(&screen("kvctl", "member list -w json")).unwrap();
    assert_eq!(json["members"][0]["name"], HOSTILE, "JSON keeps its values");
    piped(&endpoint, "put value %\ttab");
    let value = "a\\x1b[2J\\u009b2J\\u202e\\x0db\nforged\ttab\n";
    assert_eq!(screen("kvctl", "get value --print-value-only"), value, "a value keeps its lines");

    let dir = node.data_dir().display().to_string();
    node.stop().unwrap();
    for line in [format!("analyze {dir}"), format!("wal dump {dir}"), "check %".into()] {
        // The spinner has escape codes of its own.
        let mut kvutl = command("kvutl", "", &line);
        kvutl.env("TERM", "dumb");
        expect_only_text(&line, &Terminal::start(kvutl).end().0);
    }
    for line in ["config show --name %", "config show --name % --output json", "--%"] {
        expect_only_text(line, &screen("kvd", line));
    }
}

#[test]
fn a_pipe_gets_the_bytes_except_from_status() {
    let node = start_hostile(&[]);
    let endpoint = node.endpoint();
    piped(&endpoint, "put % %");
    assert_eq!(piped(&endpoint, "get %"), format!("{HOSTILE}\n{HOSTILE}\n"));
    for line in ["ls", "user list", "role list"] {
        assert_eq!(piped(&endpoint, line), format!("{HOSTILE}\n"), "{line}");
    }
    assert!(piped(&endpoint, "member list").contains(HOSTILE));
    assert!(piped(&endpoint, "member list -w json").contains("\u{9b}2J\u{202e}"));
    assert!(piped(&endpoint, "ls -w json").contains("a\\\\x1b[2J\\\\x9b2J\u{202e}"));
    for line in ["status", "status -w json"] {
        expect_only_text(line, &piped(&endpoint, line));
    }
}

#[tokio::test]
async fn a_remedy_has_a_name_as_one_word_and_the_log_as_text() {
    let name = format!("$(echo x); it's {HOSTILE}");
    let mut cluster = Cluster::prepare(ClusterOptions::new(Target::Kvd, 3)).unwrap();
    for member in 0..3 {
        let options = cluster.node_mut(member).options_mut();
        let listed = options.initial_cluster.take().unwrap();
        options.initial_cluster = Some(listed.replace("n3=", &format!("{name}=")));
    }
    cluster.node_mut(2).options_mut().name.clone_from(&name);
    cluster.node_mut(1).options_mut().args.push("--log-format=json".into());
    cluster.start_all().unwrap();
    cluster.move_leader(2).await.unwrap();
    cluster.wait_converged().await.unwrap();
    cluster.kill(2).unwrap();
    for member in [0, 1] {
        let log = async || Some(cluster.log(member)).filter(|log| log.contains("forged"));
        expect_only_text("the log", &cluster.wait("the log has the name", log).await.unwrap());
    }
    let doctor = piped(&cluster.endpoint(0), "doctor");
    expect_only_text("doctor", &doctor);
    let add = doctor.lines().find_map(|line| line.split_once(" member add ")).unwrap().1;
    let words = Command::new("bash").args(["-c", &format!("printf '%s|' {add}")]).output().unwrap();
    let words = String::from_utf8(words.stdout).unwrap();
    assert!(words.starts_with(&format!("{name}|--peer-urls|http")), "{words:?}");
}

#[tokio::test]
async fn the_log_has_switches_of_authentication_and_moves_of_the_leadership() {
    let cluster = Cluster::start(Target::Kvd, 3).unwrap();
    let (endpoint, leader) = (cluster.endpoint(0), cluster.leader().await.unwrap());
    let next = (leader + 1) % 3;
    cluster.move_leader(next).await.unwrap();
    let line = format!("leadership moved at the request of a client leader=n{}", next + 1);
    assert!(cluster.log(leader).contains(&line), "{}", cluster.log(leader));

    // Without a pause between them.
    for line in ["user add root:pw", "auth enable", "auth disable --user root:pw"] {
        assert!(command("kvctl", &endpoint, line).output().unwrap().status.success(), "{line}");
    }
    for member in 0..3 {
        let has_both = async || {
            let log = cluster.log(member);
            (log.find("authentication enabled")? < log.find("authentication disabled")?)
                .then_some(())
        };
        cluster.wait("both lines", has_both).await.unwrap();
    }
}
