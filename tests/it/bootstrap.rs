//! The bootstrap of a member: its identity, and the errors for options that cannot be right.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::time::{Duration, Instant};

use harness::{Client, EXIT_PERMANENT, Node, NodeOptions, Target, WAIT_TIMEOUT, free_port};
use proto::etcdserverpb::{PutRequest, RangeRequest, ResponseHeader, StatusRequest};
use tonic::Code;

fn kvd() -> NodeOptions {
    NodeOptions::new(Target::Kvd)
}

/// Options of `n1` in a cluster of three, whose other members do not run.
fn one_of_three() -> NodeOptions {
    let mut options = kvd();
    let ports = [options.peer_port, free_port(), free_port()];
    let list: Vec<String> =
        (1..).zip(ports).map(|(n, port)| format!("n{n}=http://127.0.0.1:{port}")).collect();
    options.initial_cluster = Some(list.join(","));
    options
}

fn spawned(options: NodeOptions) -> Node {
    let mut node = Node::prepare(options).unwrap();
    node.spawn().unwrap();
    node
}

/// Returns the error of a process that must not start, and must end with etcd's exit code.
fn refused(options: NodeOptions) -> String {
    expect_start_failure(&mut Node::prepare(options).unwrap(), 1)
}

fn expect_start_failure(node: &mut Node, code: i32) -> String {
    node.spawn().unwrap();
    let status = node.wait_exit(WAIT_TIMEOUT).unwrap();
    assert_eq!(status.code(), Some(code), "{}", node.log());
    // The error may have commands on separate lines.
    let log = node.log();
    log[log.rfind("kvd: ").unwrap_or_default()..].to_owned()
}

/// Connects to a member that may have no leader.
async fn client(node: &Node) -> Client {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        match Client::connect(&node.endpoint()).await {
            Ok(client) => return client,
            Err(error) if Instant::now() > deadline => panic!("{error:#}\n{}", node.log_tail()),
            Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
        }
    }
}

async fn header(client: &mut Client) -> ResponseHeader {
    let status = client.maintenance.status(StatusRequest {}).await.unwrap().into_inner();
    status.header.unwrap()
}

#[tokio::test]
#[ignore = "slow"]
async fn one_of_three_members_serves_requests_without_a_leader() {
    let node = spawned(one_of_three());
    let mut client = client(&node).await;
    let status = client.maintenance.status(StatusRequest {}).await.unwrap().into_inner();
    assert_eq!((status.leader, status.errors), (0, vec!["etcdserver: no leader".to_owned()]));
    let range = RangeRequest { key: "a".into(), serializable: true, ..Default::default() };
    assert_eq!(client.kv.range(range.clone()).await.unwrap().get_ref().count, 0);
    let range = RangeRequest { serializable: false, ..range };
    assert_eq!(client.kv.range(range).await.unwrap_err().code(), Code::Unavailable);
    let put = PutRequest { key: "a".into(), ..Default::default() };
    assert_eq!(client.kv.put(put).await.unwrap_err().code(), Code::DeadlineExceeded);
}

/// The flags in a unit file stay the same when the cluster changes.
#[tokio::test]
async fn a_restart_ignores_the_initial_cluster_flags() {
    let mut node = Node::start(kvd()).unwrap();
    let before = {
        let mut client = client(&node).await;
        let put = PutRequest { key: "a".into(), value: "1".into(), ..Default::default() };
        client.kv.put(put).await.unwrap();
        header(&mut client).await
    };
    let other = format!("x=http://127.0.0.1:{}", free_port());
    for (flags, list) in [
        (vec!["--initial-cluster-token=another"], None),
        (vec!["--initial-cluster-state=existing"], Some(other.clone())),
        (vec![], Some(other)),
        (vec![], Some(String::new())),
    ] {
        node.stop().unwrap();
        node.options_mut().args = flags.into_iter().map(str::to_owned).collect();
        node.options_mut().initial_cluster = list;
        node.start_again().unwrap();
        let mut client = client(&node).await;
        let after = header(&mut client).await;
        assert_eq!((after.cluster_id, after.member_id), (before.cluster_id, before.member_id));
        let range = RangeRequest { key: "a".into(), ..Default::default() };
        assert_eq!(client.kv.range(range).await.unwrap().get_ref().count, 1);
    }
}

#[test]
fn invalid_initial_clusters_are_explained() {
    let with = |list: &str| NodeOptions { initial_cluster: Some(list.to_owned()), ..kvd() };
    let options = kvd();
    let own = format!("http://127.0.0.1:{}", options.peer_port);
    let list = format!("n1={own},n2={own}");
    for (options, expected) in [
        (with("other=http://127.0.0.1:1"), "it does not list this member, \"n1\", only other"),
        (with("n1=http://127.0.0.1:1"), "give both the same URLs"),
        (with(""), "it lists no members"),
        (NodeOptions { initial_cluster: Some(list), ..options }, "for \"n1\" and for \"n2\""),
        (kvd().arg("--initial-cluster-state=existing"), "list all its members"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let error = refused(options.dir(dir.path()));
        assert!(error.starts_with("kvd: --initial-cluster: "), "{error}");
        assert!(error.contains(expected), "{error}");
        assert!(!dir.path().join("n1.data").exists(), "nothing is left behind");
    }
}

/// Two clusters never merge, whatever `--initial-cluster` says.
#[test]
fn a_running_cluster_in_the_list_is_reported() {
    let running = Node::start(kvd()).unwrap();
    let list = |options: &NodeOptions| {
        format!("n1={},n2=http://127.0.0.1:{}", running.peer_url(), options.peer_port)
    };
    let mut options = NodeOptions { name: "n2".into(), ..kvd() };
    options.initial_cluster = Some(list(&options));
    let error = refused(options.clone());
    assert!(error.contains("is a member of the running cluster"), "{error}");
    assert!(error.contains("kvctl member add n2 --peer-urls=http://127.0.0.1:"), "{error}");

    // This flag is not enough: the running cluster has to add the member.
    let error = refused(options.clone().arg("--initial-cluster-state=existing"));
    assert!(error.contains("\"n2\" with the URLs http://127.0.0.1:"), "{error}");
    assert!(error.contains("kvctl member add n2"), "{error}");

    options.initial_cluster =
        Some(format!("n2=http://127.0.0.1:{},n1=http://127.0.0.1:1", options.peer_port));
    let error = refused(options.arg("--initial-cluster-state=existing"));
    assert!(error.contains("no other member returned the member list"), "{error}");
    assert!(error.contains("http://127.0.0.1:1: "), "{error}");
}

/// Answers every request on a port with the same text, until the test ends.
fn serve_fixed_response(port: u16, text: String) {
    let listener = TcpListener::bind(("127.0.0.1", port)).unwrap();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let answer = |mut stream: TcpStream| {
                let _ = stream.read(&mut [0; 4096])?;
                stream.write_all(text.as_bytes())?;
                stream.shutdown(Shutdown::Write)
            };
            // The client may close the connection early.
            let _ = stream.and_then(answer);
        }
    });
}

#[tokio::test]
async fn a_wiped_founder_is_refused_by_the_other_members() {
    let mut node = Node::prepare(one_of_three()).unwrap();
    node.spawn().unwrap();
    let identity = header(&mut client(&node).await).await;
    node.kill().unwrap();
    fs::remove_dir_all(node.data_dir()).unwrap();
    let list = node.options().initial_cluster.clone().unwrap();
    let port = list.rsplit_once(':').unwrap().1.parse().unwrap();
    let members = format!(
        r#"[{{"id":{},"peerURLs":["{}"],"name":"n1","clientURLs":["{}"]}}]"#,
        identity.member_id,
        node.peer_url(),
        node.endpoint()
    );
    let cluster_id = identity.cluster_id;
    serve_fixed_response(
        port,
        format!(
            "HTTP/1.1 200 OK\r\nX-Etcd-Cluster-Id: {cluster_id:x}\r\nX-Kvd-Version: 1\r\n\
             Content-Length: {}\r\nConnection: close\r\n\r\n{members}",
            members.len()
        ),
    );
    let error = expect_start_failure(&mut node, 1);
    let id = format!("{:x}", identity.member_id);
    assert!(error.contains(&format!("member {id} has already been bootstrapped")), "{error}");
    assert!(error.contains(&format!("kvctl member remove {id}")), "{error}");
    assert!(error.contains("kvctl member add n1"), "{error}");
    assert!(error.contains("--initial-cluster-state=existing"), "{error}");
}

/// A member without its log has lost its votes and the entries that it has acknowledged.
#[test]
fn a_member_without_its_log_does_not_start() {
    let mut node = Node::start(kvd()).unwrap();
    node.stop().unwrap();
    let log = node.member_dir().join("wal");
    fs::remove_dir_all(&log).unwrap();
    fs::remove_dir_all(node.member_dir().join("db")).unwrap();
    // A second start fails as well.
    for _ in 0..2 {
        let error = expect_start_failure(&mut node, EXIT_PERMANENT);
        assert!(error.contains("the log is missing"), "{error}");
        assert!(error.contains("kvctl member remove"), "{error}");
    }
}

/// The list of members on the peer port has etcd's format.
#[tokio::test]
async fn the_peer_port_lists_the_members() {
    let node = Node::start(kvd()).unwrap();
    let mut client = client(&node).await;
    let identity = header(&mut client).await;
    let mut stream = TcpStream::connect(("127.0.0.1", node.options().peer_port)).unwrap();
    stream.write_all(b"GET /members HTTP/1.0\r\n\r\n").unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).unwrap();
    let (head, body) = text.split_once("\r\n\r\n").unwrap();
    assert!(head.contains(&format!("x-etcd-cluster-id: {:x}\r\n", identity.cluster_id)), "{head}");
    let expected = format!(
        r#"[{{"id":{},"peerURLs":["{}"],"name":"n1","clientURLs":["{}"]}}]"#,
        identity.member_id,
        node.peer_url(),
        node.endpoint()
    );
    assert_eq!(body, expected);
}
