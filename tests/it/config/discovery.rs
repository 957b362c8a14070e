//! `--discovery-srv` and `--discovery-endpoints`: new members find each other as those of etcd do.

use std::net::{Ipv4Addr, UdpSocket};
use std::time::{Duration, Instant};

use harness::certs::{CertificateAuthority, CertificateOptions};
use harness::{
    Client, Node, NodeOptions, Target, WAIT_TIMEOUT, can_unshare, free_port, has_root, skip,
};
use proto::etcdserverpb::{MemberListRequest, PutRequest, RangeRequest};
use simple_dns::rdata::{A, RData, SRV};
use simple_dns::{CLASS, Name, Packet, QTYPE, RCODE, ResourceRecord, TYPE};

use super::{kvd, text};

/// A DNS server for example.com, whose hosts all have the address 127.0.0.1.
struct DnsServer {
    /// File that names this server, in the form of /etc/resolv.conf.
    resolver_file: tempfile::NamedTempFile,
}

impl DnsServer {
    /// Starts a server with SRV records: a name and the ports of its targets. Returns None without
    /// the rights for its port and for mounts.
    fn start(records: Vec<(&'static str, Vec<u16>)>) -> Option<Self> {
        if !has_root() || !can_unshare(&["--mount"]) {
            return None;
        }

        let low = free_port().to_be_bytes();
        // Resolvers ask port 53 only, so that each server needs its own address.
        let address = Ipv4Addr::new(127, 53, low[0], low[1]);
        let socket = UdpSocket::bind((address, 53))
            .inspect_err(|error| skip(&format!("cannot listen on port 53: {error}")))
            .ok()?;
        std::thread::spawn(move || {
            let mut query = [0; 512];
            while let Ok((length, client)) = socket.recv_from(&mut query) {
                let answer = answer(&query[..length], &records);
                let _ = socket.send_to(&answer, client);
            }
        });
        let resolver_file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&resolver_file, format!("nameserver {address}\n")).unwrap();
        Some(Self { resolver_file })
    }

    /// Command in front of a program that then uses this server.
    fn wrapper(&self) -> Vec<String> {
        let path = self.resolver_file.path().display();
        let script = format!("mount --bind {path} /etc/resolv.conf && exec \"$0\" \"$@\"");
        ["unshare", "--mount", "sh", "-c", &script].map(str::to_owned).to_vec()
    }
}

fn answer(query: &[u8], records: &[(&str, Vec<u16>)]) -> Vec<u8> {
    let query = Packet::parse(query).unwrap();
    let mut reply = Packet::new_reply(query.id());
    let question = &query.questions[0];
    reply.questions.push(question.clone());
    let (name, queried) = (question.qname.clone(), question.qname.to_string());
    let mut add = |data| {
        reply.answers.push(ResourceRecord::new(name.clone(), CLASS::IN, 60, data));
    };
    let listed = records.iter().find(|(name, _)| *name == queried);
    if let Some((_, ports)) = listed {
        for port in ports {
            let target = Name::new_unchecked("host.example.com");
            add(RData::SRV(SRV { priority: 0, weight: 0, port: *port, target }));
        }
    } else if queried != "host.example.com" {
        *reply.rcode_mut() = RCODE::NameError;
    } else if question.qtype == QTYPE::TYPE(TYPE::A) {
        add(RData::A(A { address: Ipv4Addr::LOCALHOST.into() }));
    }
    reply.build_bytes_vec().unwrap()
}

/// Options of a member with this peer port that has no list of members.
fn member(target: Target, name: &str, peer_port: u16) -> NodeOptions {
    let mut options = NodeOptions::new(target).arg("--initial-cluster=");
    options.name = name.to_owned();
    options.peer_port = peer_port;
    options
}

/// Starts members that need each other, and waits until they serve clients.
fn start_together(all: Vec<NodeOptions>) -> Vec<Node> {
    let mut nodes: Vec<Node> =
        all.into_iter().map(|options| Node::prepare(options).unwrap()).collect();
    nodes.iter_mut().for_each(|node| node.spawn().unwrap());
    for node in &mut nodes {
        node.wait_ready().unwrap_or_else(|error| panic!("{error:#}"));
    }
    nodes
}

/// Returns the ID of the cluster, and ID, name and peer URLs of each member, once all have reported
/// their names.
async fn members(node: &Node) -> (u64, Vec<(u64, String, Vec<String>)>) {
    let mut client = Client::connect(&node.endpoint()).await.unwrap();
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        let request = MemberListRequest { linearizable: true };
        let list = client.cluster.member_list(request).await.unwrap().into_inner();
        if list.members.iter().all(|member| member.name.starts_with('n')) {
            let row = |it: proto::etcdserverpb::Member| (it.id, it.name, it.peer_ur_ls);
            return (list.header.unwrap().cluster_id, list.members.into_iter().map(row).collect());
        }
        assert!(Instant::now() < deadline, "{list:?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn members_are_found_by_records_as_in_etcd() {
    let ports = vec![free_port(), free_port()];
    let records = vec![("_etcd-server-blue._tcp.example.com", ports.clone())];
    let Some(dns) = DnsServer::start(records) else { return };
    let mut found = Vec::new();
    for target in Target::both() {
        let options = |name: &str, port| NodeOptions {
            wrapper: dns.wrapper(),
            ..member(target, name, port)
                .arg("--discovery-srv=example.com")
                .arg("--discovery-srv-name=blue")
        };
        let mut nodes = start_together(vec![options("n1", ports[0]), options("n2", ports[1])]);
        found.push(members(&nodes[0]).await);
        // The data has the members, so a restart needs no records.
        nodes[1].stop().unwrap();
        nodes[1].options_mut().wrapper.clear();
        nodes[1].start_again().unwrap();
    }
    let urls: Vec<String> =
        ports.iter().map(|port| format!("http://host.example.com:{port}")).collect();
    for (_, list) in &found {
        let mut listed: Vec<String> = list.iter().flat_map(|it| it.2.clone()).collect();
        listed.sort();
        assert_eq!(listed, urls, "{list:?}");
    }
    assert!(found.windows(2).all(|pair| pair[0] == pair[1]), "{found:?}");
}

/// Any public authority may have signed the certificates, so they must be for the domain.
#[tokio::test]
async fn certificates_are_verified_for_the_domain() {
    let ports = [free_port(), free_port()];
    let records = vec![("_etcd-server-ssl._tcp.example.com", ports.to_vec())];
    let Some(dns) = DnsServer::start(records) else { return };
    let dir = tempfile::tempdir().unwrap();
    let ca = CertificateAuthority::new(dir.path(), "ca").unwrap();
    let hosts = CertificateOptions { hosts: &["example.com"], ..CertificateOptions::default() };
    let pair = ca.issue("peer", &hosts).unwrap();
    for target in Target::both() {
        let options = |name: &str, port| NodeOptions {
            wrapper: dns.wrapper(),
            has_peer_tls: true,
            ..member(target, name, port)
                .arg("--discovery-srv=example.com")
                .arg(format!("--peer-cert-file={}", pair.cert.display()))
                .arg(format!("--peer-key-file={}", pair.key.display()))
                .env("SSL_CERT_FILE", ca.cert.to_str().unwrap())
        };
        let nodes = start_together(vec![options("n1", ports[0]), options("n2", ports[1])]);
        assert_eq!(members(&nodes[0]).await.1.len(), 2);
    }
}

#[test]
fn missing_records_are_named() {
    let Some(dns) = DnsServer::start(Vec::new()) else { return };
    let options = member(Target::Kvd, "n1", free_port()).arg("--discovery-srv=example.com");
    let mut node = Node::prepare(NodeOptions { wrapper: dns.wrapper(), ..options }).unwrap();
    node.spawn().unwrap();
    assert_eq!(node.wait_exit(WAIT_TIMEOUT).unwrap().code(), Some(1));
    let log = node.log();
    for part in [
        "--discovery-srv: error querying DNS SRV records for _etcd-server-ssl lookup",
        "_etcd-server._tcp.example.com on 127.53.",
        ": no such host; correct the records of example.com, or use --initial-cluster",
    ] {
        assert!(log.contains(part), "{part}\n{log}");
    }
}

/// Starts a discovery service for a cluster of `size` members.
async fn service(target: Target, size: &str) -> Node {
    let service = Node::start_one(target).unwrap();
    let mut client = Client::connect(&service.endpoint()).await.unwrap();
    let (key, value) = ("/_etcd/registry/token/_config/size".into(), size.to_owned().into());
    client.kv.put(PutRequest { key, value, ..Default::default() }).await.unwrap();
    service
}

/// Returns the keys and values of the members that have registered.
async fn registered(service: &Node) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut client = Client::connect(&service.endpoint()).await.unwrap();
    let (key, range_end) = ("/_etcd/registry/".into(), "/_etcd/registry0".into());
    let request = RangeRequest { key, range_end, ..Default::default() };
    let found = client.kv.range(request).await.unwrap().into_inner();
    let row = |row: &proto::EncodedKeyValue| {
        let row = row.parse().unwrap();
        (row.key.to_vec(), row.value.to_vec())
    };
    found.kvs.iter().map(row).collect()
}

#[tokio::test]
async fn members_find_each_other_with_the_discovery_service() {
    let ports = [free_port(), free_port()];
    let mut found = Vec::new();
    let mut rows = Vec::new();
    for target in Target::both() {
        // The members of each program use the other one as their service.
        let other = Target::both()
            .collect::<Vec<_>>()
            .into_iter()
            .find(|other| *other != target)
            .unwrap_or(target);
        let service = service(other, "2").await;
        let options = |name: &str, port| {
            member(target, name, port)
                .arg(format!("--discovery-endpoints={}", service.endpoint()))
                .arg("--discovery-token=token")
        };
        let nodes = start_together(vec![options("n1", ports[0]), options("n2", ports[1])]);
        found.push(members(&nodes[0]).await);
        rows.push(registered(&service).await);
        if target == Target::Kvd {
            let mut late = Node::prepare(options("n3", free_port())).unwrap();
            late.spawn().unwrap();
            assert_eq!(late.wait_exit(WAIT_TIMEOUT).unwrap().code(), Some(1));
            let expected = "failed to join discovery cluster (discovery: cluster is full; ";
            assert!(late.log().contains(expected), "{}", late.log());
        }
    }
    assert!(found.windows(2).all(|pair| pair[0] == pair[1]), "{found:?}");
    assert!(rows.windows(2).all(|pair| pair[0] == pair[1]), "{rows:?}");
    assert_eq!(rows[0].len(), 3, "{rows:?}");
}

/// A member of kvd and one of etcd register in the same list, and both get it.
#[tokio::test]
async fn kvd_and_etcd_can_share_a_discovery_list() {
    if Target::both().collect::<Vec<_>>().len() < 2 {
        return;
    }
    let service = service(Target::Kvd, "2").await;
    let mut nodes: Vec<Node> = Vec::new();
    for (target, name) in [(Target::Etcd, "n1"), (Target::Kvd, "n2")] {
        let options = member(target, name, free_port())
            .arg(format!("--discovery-endpoints={}", service.endpoint()))
            .arg("--discovery-token=token");
        let mut node = Node::prepare(options).unwrap();
        node.spawn().unwrap();
        nodes.push(node);
    }
    let pairs: Vec<String> = nodes
        .iter()
        .map(|node| format!("{}={}", node.options().name, node.advertised_peer_url()))
        .collect();
    let either = [pairs.join(","), [pairs[1].as_str(), pairs[0].as_str()].join(",")];
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while !nodes.iter().all(|node| either.iter().any(|list| node.log().contains(list))) {
        let logs: Vec<String> = nodes.iter().map(Node::log_tail).collect();
        assert!(Instant::now() < deadline, "{}", logs.join("\n---\n"));
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test]
async fn a_list_without_a_size_is_refused() {
    let service = Node::start_one(Target::Kvd).unwrap();
    let options = member(Target::Kvd, "n1", free_port())
        .arg(format!("--discovery-endpoints={}", service.endpoint()))
        .arg("--discovery-token=token");
    let mut node = Node::prepare(options).unwrap();
    node.spawn().unwrap();
    assert_eq!(node.wait_exit(WAIT_TIMEOUT).unwrap().code(), Some(1));
    let expected = "--discovery-endpoints: failed to join discovery cluster (discovery: size key not \
               found; write the number of members: etcdctl put \
               /_etcd/registry/token/_config/size 3)";
    assert!(node.log().contains(expected), "{}", node.log());
}

/// etcd 3.7 has no such flag either, and kvd names the new ones.
#[test]
fn the_old_discovery_service_is_refused() {
    let output = kvd(&["--discovery=https://discovery.example.com/token"], &[]);
    assert_eq!(output.status.code(), Some(1));
    let stderr = text(&output.stderr);
    assert!(stderr.contains("use --discovery-endpoints and --discovery-token"), "{stderr}");
}
