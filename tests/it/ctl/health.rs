//! Reports of `status` and `doctor` on members that are healthy, stopped, abandoned or without a
//! leader.

use std::path::PathBuf;

use harness::http::HttpRequest;
use harness::{
    Client, Cluster, ClusterOptions, Members, Node, NodeOptions, Target, free_port, go_program,
    workspace_binary,
};
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{AlarmRequest, AlarmType, PutRequest, StatusRequest};
use serde_json::Value;

use super::{LONG_TIMEOUTS, run};

fn kvctl() -> PathBuf {
    workspace_binary("kvctl").unwrap()
}

fn address(node: &Node) -> String {
    node.endpoint().trim_start_matches("http://").to_owned()
}

/// Returns the exit code of a line, and its output.
fn run_line(endpoints: &str, line: &str) -> (i32, String) {
    let timeouts = if line.contains("-timeout") { "" } else { LONG_TIMEOUTS };
    let output = run(&kvctl(), endpoints, &format!("{timeouts}\n{line}")).unwrap();
    assert!(output.stderr.is_empty(), "{line}: {output:?}");
    (output.status.code().unwrap(), String::from_utf8(output.stdout).unwrap())
}

fn report(endpoints: &str, command: &str) -> (i32, Value) {
    let (code, text) = run_line(endpoints, &format!("ctl {command} -w json"));
    (code, serde_json::from_str(&text).unwrap_or_else(|error| panic!("{error}: {text}")))
}

/// Returns the text of each finding, except for the advice that every member without users gets.
fn findings(report: &Value) -> Vec<&str> {
    let findings = report["findings"].as_array().unwrap();
    let texts = findings.iter().map(|finding| finding["what"].as_str().unwrap());
    // The clusters of these tests have neither TLS nor backups.
    let always = ["any web page can reach", "no member makes backups"];
    texts.filter(|what| !always.iter().any(|text| what.starts_with(text))).collect()
}

#[tokio::test]
#[ignore = "slow"]
async fn a_healthy_member_has_no_findings() {
    for target in Target::both() {
        let node = Node::start_one(target).unwrap_or_else(|error| panic!("{error:#}"));
        let endpoint = address(&node);
        let (code, new) = report(&endpoint, "status");
        let member = &new["members"][0];
        assert_eq!((code, &new["state"], &member["role"]), (0, &"good".into(), &"leader".into()));
        assert_eq!((&new["revision"], &new["leader"]), (&1.into(), &member["id"]));
        assert!(member["fsync_missing"].as_str().unwrap().starts_with("too few writes"), "{new}");
        assert_eq!(member["quota_percent"], 0, "{new}");
        assert!(member["file_bytes"].as_i64() >= member["live_bytes"].as_i64(), "{new}");
        let (code, doctor) = report(&endpoint, "doctor");
        assert_eq!((code, findings(&doctor)), (0, vec![]));
        assert!(
            doctor.to_string().contains(&format!("any web page can reach {endpoint}")),
            "{doctor}"
        );
        let (_, doctor) = run_line(&endpoint, "ctl doctor");
        assert!(doctor.ends_with("\nno problems found; members checked: 1\n"), "{doctor}");
        assert_eq!(doctor.contains("advice: no member makes backups"), target == Target::Kvd);
        let (code, screen) = run_line(&endpoint, "ctl status");
        let lines: Vec<&str> = screen.lines().collect();
        assert_eq!((code, lines.len()), (0, if target == Target::Kvd { 9 } else { 7 }), "{screen}");
        assert!(lines[0].ends_with(": 1 of 1 members answer, n1 leads, revision 1"), "{screen}");
        assert!(lines[2].starts_with("NAME  ROLE    VERSION"), "{screen}");
        assert!(lines[3].starts_with("n1    leader  3."), "{screen}");
        assert_eq!(lines[6], "alarms: none");
        assert_eq!(screen.contains("\nhistory: the last "), target == Target::Kvd, "{screen}");
        let kvd_version = (target == Target::Kvd).then_some(env!("CARGO_PKG_VERSION"));
        assert_eq!(member["kvd_version"].as_str(), kvd_version, "{new}");
        assert_eq!(lines[3].split_whitespace().next_back(), kvd_version.or(Some("-")), "{screen}");

        // After these writes the report also rates the disk, which may be slow on a busy machine.
        let mut client = Client::connect(&node.endpoint()).await.unwrap();
        for _ in 0..100 {
            let put = PutRequest { key: b"a".into(), ..Default::default() };
            client.kv.put(put).await.unwrap();
        }
        let (_, written) = report(&endpoint, "status");
        assert_eq!(written["revision"], 101);
        let p99 = written["members"][0]["fsync_p99_seconds"].as_f64();
        assert!(p99.is_some_and(|seconds| seconds > 0.0), "{written}");
    }
}

/// The report has the commands that end the alarm, which differ between kvd and etcd.
#[tokio::test]
async fn an_alarm_is_reported_with_its_fix() {
    for target in Target::both() {
        let node = Node::start_one(target).unwrap_or_else(|error| panic!("{error:#}"));
        let mut client = Client::connect(&node.endpoint()).await.unwrap();
        let (action, alarm) = (AlarmAction::Activate.into(), AlarmType::Nospace.into());
        let status = client.maintenance.status(StatusRequest {}).await.unwrap();
        let member_id = status.into_inner().header.unwrap().member_id;
        client.maintenance.alarm(AlarmRequest { action, member_id, alarm }).await.unwrap();
        let (code, screen) = run_line(&address(&node), "ctl status");
        assert_eq!(code, 1, "{screen}");
        assert!(screen.contains(&format!("\nalarms: memberID:{member_id} alarm:NOSPACE\n")));
        let kvctl = format!("KVCTL_ENDPOINTS={} kvctl", address(&node));
        let fix = match target {
            Target::Kvd => format!("fix: {kvctl} compaction 1; if that is not enough, delete keys"),
            Target::Etcd => {
                format!(
                    "fix: {kvctl} compaction 1 && {kvctl} defrag --cluster && {kvctl} alarm disarm"
                )
            }
        };
        assert!(screen.contains("\nurgent: NOSPACE: n1 has reached its quota\n"), "{screen}");
        assert!(screen.contains(&fix), "{screen}");
        run_line(&address(&node), "ctl alarm disarm");
        assert_eq!(report(&address(&node), "status").0, 0);
    }
}

/// For kvd, a disk with less free space than the reserve is full. Everything that reports the state
/// of the member must show this.
#[tokio::test]
async fn a_full_disk_is_reported() {
    let reserve = "--disk-reserve-bytes=1000000TiB";
    let node = Node::start(NodeOptions::new(Target::Kvd).arg(reserve));
    let node = node.unwrap_or_else(|error| panic!("{error:#}"));
    let endpoint = address(&node);
    let put = run(&kvctl(), &endpoint, "ctl put a 1").unwrap();
    let refusal = String::from_utf8(put.stderr).unwrap();
    assert!(refusal.starts_with("Error: etcdserver: mvcc: database space exceeded; "), "{refusal}");
    assert!(refusal.contains(" kvctl doctor'"), "{refusal}");

    let (code, doctor) = report(&endpoint, "doctor");
    let finding = &doctor["findings"][0];
    assert_eq!((code, &finding["severity"]), (1, &"urgent".into()), "{doctor}");
    let what = findings(&doctor)[0];
    assert!(what.starts_with("the disk of n1 is full: ") && what.ends_with(" are free"), "{what}");
    let (_, status) = report(&endpoint, "status");
    assert_eq!(findings(&status), [what], "{status}");
    assert!(status["members"][0]["disk_free_bytes"].as_u64() > Some(0), "{status}");

    const DISK_FULL: &str = "disk is nearly full, writes are refused";
    let mut client = Client::connect(&node.endpoint()).await.unwrap();
    let status = client.maintenance.status(StatusRequest {}).await.unwrap().into_inner();
    assert_eq!(status.errors, [format!("etcdserver: {DISK_FULL}")]);
    // A full disk is no reason to restart a member, or to send its readers to another one.
    for (path, code, text) in [
        ("/health", 503, format!("{{\"health\":\"false\",\"reason\":\"{DISK_FULL}\"}}")),
        ("/health?exclude=NOSPACE", 200, "{\"health\":\"true\",\"reason\":\"\"}".to_owned()),
        ("/readyz", 200, "ok".to_owned()),
        ("/livez", 200, "ok".to_owned()),
    ] {
        let mut answer = HttpRequest::get(&node.endpoint(), path).send().unwrap();
        assert_eq!((answer.status, answer.text().unwrap().trim_end()), (code, &*text), "{path}");
    }
    let ready =
        HttpRequest::get(&node.endpoint(), "/readyz?verbose").send().unwrap().text().unwrap();
    assert!(ready.ends_with(&format!("[!]disk_space warning: {DISK_FULL}\nok\n")), "{ready}");
    let log = node.log();
    assert_eq!(log.matches("WARN disk is nearly full: writes that grow").count(), 1, "{log}");

    // etcdctl shows it, too.
    if let Some(etcdctl) = go_program("etcdctl") {
        let status = run(&etcdctl, &endpoint, "ctl endpoint status -w json").unwrap();
        let status: Value = serde_json::from_slice(&status.stdout).unwrap();
        assert_eq!(
            status[0]["Status"]["errors"][0],
            format!("etcdserver: {DISK_FULL}"),
            "{status}"
        );
    }
}

/// Stops all members one by one. One endpoint is enough for a report on all members.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopped_members_are_reported() {
    let mut cluster = Cluster::start(Target::from_env().unwrap(), 3).unwrap();
    cluster.wait_converged().await.unwrap();
    let leader = cluster.leader().await.unwrap();
    let (second, last) = ((leader + 1) % 3, (leader + 2) % 3);
    let one = address(cluster.node(last));
    let (_, screen) = run_line(&one, "ctl status");
    assert_eq!(screen.matches(" is not known: too few writes").count(), 1, "{screen}");
    let (code, healthy) = report(&one, "status");
    assert_eq!((code, healthy["members"].as_array().unwrap().len()), (0, 3), "{healthy}");
    assert_eq!(healthy["leader"], format!("{:x}", cluster.id(leader).await.unwrap()));

    let gone = address(cluster.node(second));
    cluster.kill(second).unwrap();
    let (code, two) = report(&one, "doctor");
    let what = format!("n{} does not answer at http://{gone}: connection refused", second + 1);
    assert_eq!((code, findings(&two)), (1, vec![what.as_str()]));
    let finding = &two["findings"][0];
    assert_eq!(finding["why"], "if one more member fails, the quorum is lost, and all writes fail");
    assert!(finding["fix"].as_str().unwrap().contains(&format!(
        "; if it is lost permanently: KVCTL_ENDPOINTS={one} kvctl member remove "
    )));

    cluster.kill(leader).unwrap();
    let alone = async || (cluster.status(last).await?.leader == 0).then_some(());
    cluster.wait("the last member has no leader", alone).await.unwrap();
    let (code, alone) = report(&one, "status");
    assert_eq!((code, &alone["state"]), (2, &"down".into()), "{alone}");
    assert_eq!(findings(&alone)[0], "the cluster has no leader");
    let mut members = alone["members"].as_array().unwrap().iter();
    let member = members.find(|member| member["name"] == format!("n{}", last + 1)).unwrap();
    assert_eq!(member["role"], "no leader", "{alone}");

    // The error of another command in this state.
    let refused = run(&kvctl(), &one, "ctl put a 1 --command-timeout 300ms").unwrap();
    assert_eq!(
        String::from_utf8(refused.stderr).unwrap(),
        format!(
            "kvctl: {one} did not answer within 300ms; it has no leader; the change may have been \
             made; a quorum of members must run: see 'KVCTL_ENDPOINTS={one} kvctl doctor'\n"
        )
    );

    cluster.kill(last).unwrap();
    let (code, screen) = run_line(&one, "ctl status");
    let expected = format!(
        "no member answers\n\nurgent: no endpoint answers: {one} (connection refused)\n  fix: \
         start kvd there, or pass other --endpoints\n"
    );
    assert_eq!((code, screen), (2, expected));
}

/// Members that were added and then abandoned. The test runs the commands that the report
/// recommends.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn abandoned_members_are_reported() {
    let mut options = ClusterOptions::new(Target::from_env().unwrap(), 1);
    options.links = false;
    let mut cluster = Cluster::start_with(options).unwrap();
    let one = address(cluster.node(0));
    let url = format!("http://127.0.0.1:{}", free_port());
    run_line(&one, &format!("ctl member add n2 --learner --peer-urls {url}"));
    let (code, new) = report(&one, "doctor");
    assert!(
        findings(&new)[0].ends_with(&format!("{url} was added and has never started")),
        "{new}"
    );
    assert_eq!((code, &new["findings"][0]["severity"]), (0, &"advice".into()));
    let fix = new["findings"][0]["fix"].as_str().unwrap();
    let (_, remove) = fix.split_once("or: ").unwrap();
    assert_eq!(run_line(&one, remove).0, 0, "{remove}");

    cluster.add_and_start(0, true).await.unwrap();
    let ready = async || {
        let (_, report) = report(&one, "doctor");
        let is_reported =
            findings(&report).contains(&"n2 has caught up with the leader and is still a learner");
        is_reported.then_some(report)
    };
    let ready = cluster.wait("the learner has all data", ready).await.unwrap();
    let promote = ready["findings"][0]["fix"].as_str().unwrap();
    assert_eq!(run_line(&one, promote).0, 0, "{promote}");
    let (code, found) = report(&format!("{one},127.0.0.1:1"), "doctor");
    let finding_text = "no member answers at the endpoint 127.0.0.1:1: connection refused";
    assert_eq!(
        (code, findings(&found)),
        (1, vec![finding_text, "an even number of voting members: 2"])
    );
}

/// A stopped member is reported once, even if its endpoint is written in two ways.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_with_two_addresses_is_reported_once() {
    let mut cluster = Cluster::start(Target::from_env().unwrap(), 3).unwrap();
    cluster.wait_converged().await.unwrap();
    let leader = cluster.leader().await.unwrap();
    let (gone, other) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.kill(gone).unwrap();
    let address = |place: usize| address(cluster.node(place));
    let named = address(gone).replace("127.0.0.1", "localhost");
    let (_, report) = report(&format!("{named},{},{}", address(leader), address(other)), "status");
    let what =
        format!("n{} does not answer at http://{}: connection refused", gone + 1, address(gone));
    assert_eq!(findings(&report), [what], "{report}");
}

#[test]
fn an_endpoint_of_another_cluster_is_reported() {
    let target = Target::from_env().unwrap();
    let [one, two] = [(); 2].map(|()| Node::start_one(target).unwrap());
    let (_, ours) = report(&address(&one), "status");
    let (_, theirs) = report(&address(&two), "status");
    let (code, both) = report(&format!("{},{}", address(&one), address(&two)), "status");
    assert_eq!(code, 1, "{both}");
    // The first one counts, whichever answers first.
    assert_eq!(both["cluster"], ours["cluster"]);
    let finding_text = format!(
        "no member answers at the endpoint {}: it is a member of another cluster, {}",
        address(&two),
        theirs["cluster"].as_str().unwrap()
    );
    assert_eq!(findings(&both), [finding_text]);
}

/// A suspended process accepts connections, but does not respond.
#[test]
fn a_suspended_member_is_reported() {
    let node = Node::start_one(Target::from_env().unwrap()).unwrap();
    let endpoint = address(&node);
    node.pause().unwrap();
    let stuck = "it accepts connections but does not respond";
    let refused = run(&kvctl(), &endpoint, "ctl get a --command-timeout 200ms").unwrap();
    let expected = format!(
        "kvctl: {endpoint} did not answer within 200ms; {stuck}; its process is starting, \
         suspended or overloaded: see its log on its machine\n"
    );
    assert_eq!(String::from_utf8(refused.stderr).unwrap(), expected);
    let (code, report) = report(&endpoint, "status --command-timeout 200ms");
    assert_eq!(code, 2);
    assert_eq!(findings(&report), [format!("no endpoint answers: {endpoint} ({stuck})")]);
    node.resume().unwrap();
    assert_eq!(run_line(&endpoint, "ctl get a"), (0, String::new()));
}

/// The error for a client without a user says how to authenticate.
#[test]
fn a_missing_user_is_explained() {
    let node = Node::start_one(Target::Kvd).unwrap();
    let endpoint = address(&node);
    run_line(&endpoint, "ctl user add root:pw && ctl auth enable");
    for line in ["ctl status", "ctl doctor", "ctl get a"] {
        let refused = run(&kvctl(), &endpoint, line).unwrap();
        assert_eq!(refused.status.code(), Some(1), "{line}");
        let expected = "Error: etcdserver: user name is empty; pass --user NAME[:PASSWORD]\n";
        assert_eq!(String::from_utf8(refused.stderr).unwrap(), expected, "{line}");
    }
    assert_eq!(run_line(&endpoint, "ctl doctor --user root:pw").0, 0);
}

/// Through a tunnel, kvctl reaches one member, and none of the client URLs that members advertise.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_that_only_this_machine_cannot_reach_are_not_called_down() {
    for target in Target::both() {
        let mut options = ClusterOptions::stable(target, 3);
        options.args.push(format!("--advertise-client-urls=http://127.0.0.1:{}", free_port()));
        let cluster = Cluster::start_with(options).unwrap();
        cluster.wait_converged().await.unwrap();
        let sees_both = async || {
            let (_, status) = report(&address(cluster.node(1)), "status");
            let members = status["members"].as_array().unwrap();
            let is_unreached = |index: usize| members[index]["role"] == "out of reach";
            (is_unreached(0) && is_unreached(2)).then_some(status)
        };
        let status = cluster.wait("n2 is connected to both others", sees_both).await.unwrap();
        assert_eq!(status["state"], "warnings");
        assert!(findings(&status)[0].starts_with("n1 runs, but this machine cannot"), "{status}");
        let (_, doctor) = run_line(&address(cluster.node(1)), "ctl doctor");
        assert!(!doctor.contains("quorum is lost") && !doctor.contains("restore"), "{doctor}");
    }
}
