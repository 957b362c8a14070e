//! `doctor` judges by linearizable reads: for any client, and whatever is between it and the members.

use std::net::Ipv4Addr;
use std::process::{Child, Command, Stdio};

use harness::{
    Client, Cluster, ClusterOptions, Members, Node, Target, free_port, has_etcd, workspace_binary,
};
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{AlarmRequest, AlarmType, StatusRequest};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};

use super::{LONG_TIMEOUTS, run};
use crate::machine::run_on_own_machine;

const HARMFUL_ADVICE: [&str; 4] =
    ["the quorum is lost: ", "the cluster has no leader", "restore", "was removed"];

/// Returns the exit code of a line, and its output without line breaks.
fn kvctl(endpoint: &str, line: &str) -> (i32, String) {
    let program = workspace_binary("kvctl").unwrap();
    let output = run(&program, endpoint, &format!("{LONG_TIMEOUTS}\n{line}")).unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.code().unwrap(), text.split_whitespace().collect::<Vec<_>>().join(" "))
}

fn assert_not_called_lost(endpoint: &str) -> String {
    let (code, doctor) = kvctl(endpoint, "ctl doctor");
    assert_eq!(code, 1, "{doctor}");
    assert!(HARMFUL_ADVICE.iter().all(|text| !doctor.contains(text)), "{doctor}");
    doctor
}

#[test]
fn a_user_without_permissions_finds_no_problem() {
    for target in Target::both() {
        let node = Node::start_one(target).unwrap();
        let setup = "ctl user add root:pw && ctl user add nobody:pw && ctl auth enable";
        assert_eq!(kvctl(&node.endpoint(), setup).0, 0);
        let (code, doctor) = kvctl(&node.endpoint(), "ctl doctor --user nobody:pw");
        assert!(code == 0 && doctor.contains("no problems found"), "{doctor}");
    }
}

#[test]
fn a_status_only_certificate_finds_no_problem() {
    run_on_own_machine(
        r#"
start kvd init --address 127.0.0.1
kvctl cert issue phone --status-only
phone() { kvctl --endpoints https://127.0.0.1:2379 --cacert phone-ca.crt --cert phone.crt --key phone.key "$@"; }
prints 'permission denied' phone get health
prints 'no problems found' phone doctor
"#,
    );
}

#[tokio::test]
async fn an_alarm_is_not_mistaken_for_a_failed_read() {
    for target in Target::both() {
        let node = Node::start_one(target).unwrap();
        let mut client = Client::connect(&node.endpoint()).await.unwrap();
        let status = client.maintenance.status(StatusRequest {}).await.unwrap().into_inner();
        let request = AlarmRequest {
            action: AlarmAction::Activate.into(),
            member_id: status.header.unwrap().member_id,
            alarm: AlarmType::Corrupt.into(),
        };
        client.maintenance.alarm(request).await.unwrap();

        let (code, doctor) = kvctl(&node.endpoint(), "ctl doctor");
        assert!(code == 1 && doctor.contains("CORRUPT"), "{doctor}");
        assert!(!doctor.contains("fails linearizable reads"), "{doctor}");
    }
}

/// Passes the first `sticky` connections to the first backend, and then each to the next one.
async fn balance(listener: TcpListener, backends: Vec<String>, sticky: usize) {
    let in_turn = std::iter::repeat_n(&backends[0], sticky).chain(backends.iter().cycle());
    for backend in in_turn {
        let (mut client, _) = listener.accept().await.unwrap();
        let mut member = TcpStream::connect(backend.trim_start_matches("http://")).await.unwrap();
        tokio::spawn(async move { copy_bidirectional(&mut client, &mut member).await });
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_load_balancer_with_a_cut_off_member_hides_no_quorum() {
    let unreachable = format!("--advertise-client-urls=http://127.0.0.1:{}", free_port());
    let cluster =
        Cluster::start_with(ClusterOptions::new(Target::Kvd, 3).arg(unreachable)).unwrap();
    cluster.wait_converged().await.unwrap();
    cluster.cut_off(0);
    cluster.leader_of(&[1, 2]).await.unwrap();
    let is_alone = async || (cluster.status(0).await?.leader == 0).then_some(());
    cluster.wait("n1 has no leader", is_alone).await.unwrap();

    // Which member gets which request depends on where the turns begin.
    for sticky in 0..3 {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let endpoint = listener.local_addr().unwrap().to_string();
        let balancer = tokio::spawn(balance(listener, cluster.endpoints(), sticky));
        assert_not_called_lost(&endpoint);
        balancer.abort();
    }
}

struct Proxy(Child);

impl Drop for Proxy {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_grpc_proxy_of_etcd_hides_no_quorum() {
    if !has_etcd() {
        return;
    }
    let cluster = Cluster::start(Target::Kvd, 3).unwrap();
    let endpoint = format!("127.0.0.1:{}", free_port());
    let mut command = Command::new(Target::Etcd.binary().unwrap());
    command.args(["grpc-proxy", "start", "--listen-addr", &endpoint]);
    command
        .args(["--endpoints", &cluster.endpoints().join(",")])
        .current_dir(cluster.node(0).dir());
    let _proxy = Proxy(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap());
    let serves = async || (kvctl(&endpoint, "ctl put key value").0 == 0).then_some(());
    cluster.wait("the proxy serves", serves).await.unwrap();

    let doctor = assert_not_called_lost(&endpoint);
    assert!(doctor.contains("a proxy that hides the members"), "{doctor}");
}
