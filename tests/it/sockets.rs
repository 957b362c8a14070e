//! Addresses for clients and members: IPv4 and IPv6, link-local addresses, and Unix sockets.

use std::fs;
use std::net::Ipv6Addr;
use std::path::PathBuf;

use harness::http::HttpRequest;
use harness::{
    Client, Node, NodeOptions, Target, WAIT_TIMEOUT, free_port, has_ipv6, skip, targets_kvd,
};
use proto::etcdserverpb::{PutRequest, RangeRequest};

/// Starts a node that also listens on a Unix socket, and returns the path of the socket.
fn node() -> (Node, PathBuf) {
    let mut node = Node::prepare(NodeOptions::new(Target::from_env().unwrap())).unwrap();
    let path = node.dir().join("kvd.sock");
    let urls = format!("{},unix://{}", node.endpoint(), path.display());
    node.options_mut().args.push(format!("--listen-client-urls={urls}"));
    node.start_again().unwrap_or_else(|error| panic!("{error:#}"));
    (node, path)
}

async fn connect(path: &std::path::Path) -> Client {
    Client::connect(&format!("unix://{}", path.display())).await.unwrap()
}

#[tokio::test]
async fn clients_can_connect_over_a_unix_socket() {
    let (mut node, path) = node();
    let put = PutRequest { key: "a".into(), value: "1".into(), ..Default::default() };
    connect(&path).await.kv.put(put).await.unwrap();
    let range = RangeRequest { key: "a".into(), ..Default::default() };
    let mut other = Client::connect(&node.endpoint()).await.unwrap();
    assert_eq!(other.kv.range(range.clone()).await.unwrap().get_ref().count, 1);
    node.stop().unwrap();
    assert!(!path.exists(), "a clean stop removes the socket");
    // A killed process leaves the socket behind, and the next one replaces it.
    node.start_again().unwrap();
    node.kill().unwrap();
    assert!(path.exists());
    node.start_again().unwrap();
    assert_eq!(connect(&path).await.kv.range(range).await.unwrap().get_ref().count, 1);
}

#[tokio::test]
async fn a_socket_in_use_is_not_replaced() {
    let (node, path) = node();
    // etcd takes the socket over from the process that uses it.
    if !targets_kvd() {
        return;
    }
    let mut second = Node::prepare(NodeOptions::new(Target::Kvd)).unwrap();
    for taken in [path.clone(), node.log_path()] {
        let url = format!("--listen-client-urls=unix://{}", taken.display());
        second.options_mut().args = vec![url];
        second.spawn().unwrap();
        let status = second.wait_exit(WAIT_TIMEOUT).unwrap();
        assert_eq!(status.code(), Some(1), "{}", second.log());
        let name = taken.file_name().unwrap().to_str().unwrap();
        assert!(second.log_tail().contains(name), "{}", second.log());
        assert!(taken.exists());
    }
    assert!(
        connect(&path)
            .await
            .kv
            .range(RangeRequest { key: "a".into(), ..Default::default() })
            .await
            .is_ok()
    );
}

/// Returns true if a page is served there.
fn is_served(address: &str, path: &str) -> bool {
    HttpRequest::get(address, path).send().is_ok_and(|answer| answer.status == 200)
}

/// 0.0.0.0 also accepts connections over IPv6, like Go's listeners, and so does a URL without a
/// host.
#[test]
fn an_unspecified_address_accepts_ipv4_and_ipv6() {
    if !has_ipv6() {
        return;
    }
    let target = Target::from_env().unwrap();
    // etcd requires an address.
    let hosts: &[&str] = if target == Target::Etcd { &["0.0.0.0"] } else { &["0.0.0.0", ""] };
    for host in hosts {
        let mut options = NodeOptions::new(target);
        let (client, peer) = (options.client_port, options.peer_port);
        options.args = vec![
            format!("--listen-client-urls=http://{host}:{client}"),
            format!("--listen-peer-urls=http://{host}:{peer}"),
        ];
        let _node = Node::start(options).unwrap_or_else(|error| panic!("{error:#}"));
        for address in ["127.0.0.1", "[::1]"] {
            assert!(is_served(&format!("{address}:{client}"), "/health"), "{host}: {address}");
            assert!(is_served(&format!("{address}:{peer}"), "/version"), "{host}: {address}");
        }
    }
    if !targets_kvd() {
        return;
    }
    // If another listener uses the same port for IPv6, this one is for IPv4 only.
    let mut options = NodeOptions::new(target);
    let port = options.client_port;
    let both = format!("--listen-client-urls=http://0.0.0.0:{port},http://[::1]:{port}");
    options.args = vec![both, format!("--listen-metrics-urls=http://[::1]:{}", free_port())];
    let _node = Node::start(options).unwrap_or_else(|error| panic!("{error:#}"));
    for address in ["127.0.0.1", "[::1]"] {
        assert!(is_served(&format!("{address}:{port}"), "/health"), "{address}");
    }
}

/// Checks that two members that are connected only by these URLs have a leader and the same data.
async fn check_pair(urls: [String; 2]) {
    let cluster = format!("n1={},n2={}", urls[0], urls[1]);
    let mut nodes: Vec<Node> = Vec::new();
    for (name, url) in ["n1", "n2"].into_iter().zip(&urls) {
        let mut options = NodeOptions::new(Target::Kvd);
        options.name = name.to_owned();
        options.initial_cluster = Some(cluster.clone());
        options.args = vec![
            format!("--listen-peer-urls={url}"),
            format!("--initial-advertise-peer-urls={url}"),
        ];
        let mut node = Node::prepare(options).unwrap();
        node.spawn().unwrap();
        nodes.push(node);
    }
    for node in &mut nodes {
        node.wait_ready().unwrap_or_else(|error| panic!("{error:#}"));
    }
    let mut one = Client::connect(&nodes[0].endpoint()).await.unwrap();
    let put = PutRequest { key: "a".into(), value: "1".into(), ..Default::default() };
    one.kv.put(put).await.unwrap();
    let mut other = Client::connect(&nodes[1].endpoint()).await.unwrap();
    let range = RangeRequest { key: "a".into(), ..Default::default() };
    assert_eq!(other.kv.range(range).await.unwrap().get_ref().count, 1);
}

#[tokio::test]
async fn members_can_connect_over_unix_sockets() {
    let dir = tempfile::tempdir().unwrap();
    check_pair(["n1", "n2"].map(|name| format!("unix://{}/{name}", dir.path().display()))).await;
}

/// Returns a link-local address and its interface. Machines have such an address even without a
/// router.
fn link_local() -> Option<(Ipv6Addr, String)> {
    const LINK: &str = "20";
    let addresses = fs::read_to_string("/proc/net/if_inet6").ok()?;
    addresses.lines().find_map(|line| {
        let mut words = line.split_ascii_whitespace();
        let address = u128::from_str_radix(words.next()?, 16).ok()?;
        let is_link = words.nth(2)? == LINK;
        Some((address.into(), words.nth(1)?.to_owned())).filter(|_| is_link)
    })
}

#[tokio::test]
async fn addresses_can_have_an_ipv6_zone() {
    let Some((address, interface)) = link_local() else {
        return skip("no interface has a link-local address");
    };
    // The form of URLs in RFC 6874, and the one that people write.
    let zones = [format!("%25{interface}"), format!("%{interface}")];
    check_pair(zones.map(|zone| format!("http://[{address}{zone}]:{}", free_port()))).await;

    let mut options = NodeOptions::new(Target::Kvd);
    let (plain, port) = (options.client_port, free_port());
    let url = |interface: &str| {
        let zoned = format!("http://[{address}%25{interface}]:{port}");
        format!("--listen-client-urls=http://127.0.0.1:{plain},{zoned}")
    };
    options.args = vec![url(&interface)];
    let mut node = Node::start(options).unwrap_or_else(|error| panic!("{error:#}"));
    assert!(is_served(&format!("{address}%{interface}:{port}"), "/health"));
    node.stop().unwrap();
    node.options_mut().args = vec![url("none0")];
    node.spawn().unwrap();
    assert_eq!(node.wait_exit(WAIT_TIMEOUT).unwrap().code(), Some(1));
    assert!(node.log_tail().contains("there is no interface \"none0\""), "{}", node.log_tail());
}
