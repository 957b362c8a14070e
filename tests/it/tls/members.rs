//! Members that are connected by TLS.

use harness::certs::{CertificateAuthority, CertificateOptions};
use harness::{Client, Node, NodeOptions, Target, free_port};
use proto::etcdserverpb::{PutRequest, RangeRequest};

use super::*;

/// Starts three members with `https://` peer URLs and their flags, without waiting for them.
fn spawn_members(flags: impl Fn(usize) -> Vec<String>) -> Vec<Node> {
    spawn_members_with(flags, &[])
}

/// Like [`spawn_members`], with environment variables.
fn spawn_members_with(
    flags: impl Fn(usize) -> Vec<String>,
    variables: &[(&str, &str)],
) -> Vec<Node> {
    let target = Target::from_env().unwrap();
    let ports: Vec<u16> = (0..3).map(|_| free_port()).collect();
    let url = |member: usize| format!("https://127.0.0.1:{}", ports[member]);
    let list: Vec<String> = (0..3).map(|member| format!("n{member}={}", url(member))).collect();
    (0..3)
        .map(|member| {
            let mut options = NodeOptions::new(target);
            options.name = format!("n{member}");
            options.peer_port = ports[member];
            options.has_peer_tls = true;
            options.initial_cluster = Some(list.join(","));
            options.args = flags(member);
            for (name, value) in variables {
                options = options.env(name, value);
            }
            let mut node = Node::prepare(options).unwrap();
            node.spawn().unwrap();
            node
        })
        .collect()
}

fn wait_ready(nodes: &mut [Node]) {
    for node in nodes {
        node.wait_ready().unwrap_or_else(|error| panic!("{error:#}"));
    }
}

/// Checks that a key that was put at one member can be read at the others.
async fn check_replication(nodes: &[Node], key: &str) {
    let mut client = Client::connect(&nodes[0].endpoint()).await.unwrap();
    let put = PutRequest { key: key.into(), value: "v".into(), ..Default::default() };
    client.kv.put(put).await.unwrap();
    for node in nodes {
        let mut client = Client::connect(&node.endpoint()).await.unwrap();
        let range = RangeRequest { key: key.into(), ..Default::default() };
        assert_eq!(client.kv.range(range).await.unwrap().get_ref().count, 1);
    }
}

fn flags_of(pair: &CertificatePaths, ca: &CertificateAuthority) -> Vec<String> {
    vec![
        format!("--peer-cert-file={}", pair.cert.display()),
        format!("--peer-key-file={}", pair.key.display()),
        format!("--peer-trusted-ca-file={}", ca.cert.display()),
        "--peer-client-cert-auth".to_owned(),
    ]
}

#[tokio::test]
#[ignore = "slow"]
async fn members_authenticate_each_other_by_certificate() {
    let dir = tempfile::tempdir().unwrap();
    let ca = CertificateAuthority::new(dir.path(), "ca").unwrap();
    let pair = |member: usize| {
        let subject = CertificateOptions { common_name: "member", ..CertificateOptions::default() };
        ca.issue(&format!("n{member}"), &subject).unwrap()
    };
    let mut nodes = spawn_members(|member| {
        let mut flags = flags_of(&pair(member), &ca);
        flags.push("--peer-cert-allowed-cn=member".to_owned());
        flags
    });
    wait_ready(&mut nodes);
    check_replication(&nodes, "a").await;
    // Renewed certificates are used without a restart of the other members.
    for member in 0..3 {
        pair(member);
    }
    nodes[2].kill().unwrap();
    nodes[2].start_again().unwrap_or_else(|error| panic!("{error:#}"));
    check_replication(&nodes, "b").await;
}

#[tokio::test]
async fn peer_auto_tls_generates_certificates() {
    let mut nodes = spawn_members(|_| vec!["--peer-auto-tls".to_owned()]);
    wait_ready(&mut nodes);
    check_replication(&nodes, "a").await;
}

/// Two members are a quorum. The third one is refused for its name, and the logs of the others say
/// so.
#[tokio::test]
#[ignore = "slow"]
async fn a_member_with_an_invalid_common_name_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let ca = CertificateAuthority::new(dir.path(), "ca").unwrap();
    let mut nodes = spawn_members(|member| {
        let common_name = if member == 2 { "intruder" } else { "member" };
        let subject = CertificateOptions { common_name, ..CertificateOptions::default() };
        let mut flags = flags_of(&ca.issue(&format!("n{member}"), &subject).unwrap(), &ca);
        flags.push("--peer-cert-allowed-cn=member".to_owned());
        flags
    });
    wait_ready(&mut nodes[..2]);
    check_replication(&nodes[..2], "a").await;
    if !targets_kvd() {
        return;
    }
    let words = "its certificate's common name \"intruder\" is not among the allowed ones";
    wait_for_line(&nodes[..2], &[words]);
}

/// A member whose certificate is for another address is refused, unless the check is turned off.
#[tokio::test]
#[ignore = "slow"]
async fn a_member_must_connect_from_an_address_in_its_certificate() {
    let dir = tempfile::tempdir().unwrap();
    let ca = CertificateAuthority::new(dir.path(), "ca").unwrap();
    let subject = CertificateOptions { common_name: "member", ..CertificateOptions::default() };
    let server = ca.issue("server", &subject).unwrap();
    let elsewhere = CertificateOptions {
        common_name: "member",
        hosts: &["192.0.2.7"],
        ..CertificateOptions::default()
    };
    let caller = ca.issue("caller", &elsewhere).unwrap();
    let flags = |skip: bool| {
        let (server, caller, ca) = (server.clone(), caller.clone(), ca.cert.clone());
        move |member: usize| {
            let mut flags = vec![
                format!("--peer-cert-file={}", server.cert.display()),
                format!("--peer-key-file={}", server.key.display()),
                format!("--peer-trusted-ca-file={}", ca.display()),
            ];
            if member == 2 {
                flags.push(format!("--peer-client-cert-file={}", caller.cert.display()));
                flags.push(format!("--peer-client-key-file={}", caller.key.display()));
            }
            if skip {
                flags.push("--peer-skip-client-san-verification".to_owned());
            }
            flags
        }
    };
    let mut nodes = spawn_members(flags(true));
    wait_ready(&mut nodes);
    check_replication(&nodes, "a").await;
    drop(nodes);
    let mut nodes = spawn_members(flags(false));
    wait_ready(&mut nodes[..2]);
    if !targets_kvd() {
        return;
    }
    wait_for_line(&nodes[..2], &["its certificate is for 192.0.2.7, and it calls from 127.0.0.1"]);
}

/// The third member accepts no certificate of the others. They log that this is why they cannot reach
/// it, although with TLS 1.3 their own handshakes succeed.
#[tokio::test]
#[ignore = "slow"]
async fn a_member_logs_that_its_certificate_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let ca = CertificateAuthority::new(dir.path(), "ca").unwrap();
    let pair = ca.issue("member", &CertificateOptions::default()).unwrap();
    let mut nodes = spawn_members(|member| {
        let mut flags = flags_of(&pair, &ca);
        if member == 2 {
            flags.push("--peer-cert-allowed-hostname=elsewhere.example.com".to_owned());
        }
        flags
    });
    wait_ready(&mut nodes[..2]);
    check_replication(&nodes[..2], "a").await;
    if nodes[0].options().target == Target::Kvd {
        let words = ["member is unreachable", "it does not accept this member's certificate"];
        wait_for_line(&nodes[..2], &words);
    }
}

/// Waits until a member has logged a line with all these words.
fn wait_for_line(nodes: &[Node], words: &[&str]) {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    let is_logged =
        |node: &Node| node.log().lines().any(|line| words.iter().all(|words| line.contains(words)));
    while !nodes.iter().any(is_logged) {
        assert!(Instant::now() < deadline, "{}", nodes[0].log_tail());
        std::thread::yield_now();
    }
}

/// Without `--peer-trusted-ca-file`, the authorities of the machine are trusted, as in Go.
#[tokio::test]
async fn members_can_use_the_system_ca_certificates() {
    let dir = tempfile::tempdir().unwrap();
    let ca = CertificateAuthority::new(dir.path(), "ca").unwrap();
    let pair = ca.issue("member", &CertificateOptions::default()).unwrap();
    let flags = |_| {
        let (cert, key) = (pair.cert.display(), pair.key.display());
        vec![format!("--peer-cert-file={cert}"), format!("--peer-key-file={key}")]
    };
    let trusted = [("SSL_CERT_FILE", &*ca.cert.to_string_lossy()), ("SSL_CERT_DIR", "/nowhere")];
    let mut nodes = spawn_members_with(flags, &trusted);
    wait_ready(&mut nodes);
    check_replication(&nodes, "a").await;
}

/// All members have the same certificate, which is its own authority.
#[tokio::test]
async fn members_can_share_a_self_signed_certificate() {
    let dir = tempfile::tempdir().unwrap();
    let pair = CertificateAuthority::issue_self_signed(
        dir.path(),
        "member",
        &CertificateOptions::default(),
    )
    .unwrap();
    let mut nodes = spawn_members(|_| {
        vec![
            format!("--peer-cert-file={}", pair.cert.display()),
            format!("--peer-key-file={}", pair.key.display()),
            format!("--peer-trusted-ca-file={}", pair.cert.display()),
            "--peer-client-cert-auth".to_owned(),
        ]
    });
    wait_ready(&mut nodes);
    check_replication(&nodes, "a").await;
}
