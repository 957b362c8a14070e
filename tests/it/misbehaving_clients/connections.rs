//! Connections that never complete a request: idle ones, and those that stop in the preface or the
//! handshake.

use std::io::Write as _;
use std::net::TcpStream;

use harness::certs::{CertificateAuthority, CertificateOptions};
use harness::{Node, NodeOptions, Target, free_port};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::{AttackedMember, connect, shut_down, wait_closed};
use crate::http2::{PREFACE, SETTINGS, frame};

const IDLE_CONNECTIONS: u64 = 10_000;
/// Number of open files that are left for this process and its other tests.
const FILES_LEFT: u64 = 1_000;
const IDLE_CONNECTIONS_MIN: u64 = 500;

/// Returns the number of connections for which this machine permits enough open files.
fn connections_possible() -> u64 {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    // If the limit cannot be raised, fewer connections are opened.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let count = IDLE_CONNECTIONS.min(files.saturating_sub(FILES_LEFT));
    assert!(count >= IDLE_CONNECTIONS_MIN, "{files} files are too few to open anything with");
    count
}

#[tokio::test]
#[ignore = "slow"]
async fn ten_thousand_idle_connections() {
    let member = AttackedMember::start(&[]);
    let count = connections_possible();
    let hello = [PREFACE, &frame(SETTINGS, 0, 0, &[])].concat();
    let open = |_| {
        let mut stream = member.connect();
        stream.write_all(&hello).unwrap();
        stream
    };
    let streams: Vec<TcpStream> = (0..count).map(open).collect();
    member.check_serves_others().await;
    println!("{} idle connections: {} MB", streams.len(), member.peak_bytes() >> 20);
    shut_down(streams);
    member.check_recovery("idle connections").await;
}

#[tokio::test]
async fn connections_without_a_preface_are_closed() {
    let member = AttackedMember::start(&[]);
    let beginnings: [&[u8]; 5] = [
        b"",
        &PREFACE[..1],
        &PREFACE[..23],
        b"GET / HTTP/1.1\r\nHost: a\r\n",
        b"POST /v3/kv/put HT",
    ];
    let open = |number: usize| {
        let mut stream = member.connect();
        stream.write_all(beginnings[number % beginnings.len()]).unwrap();
        stream
    };
    let streams: Vec<TcpStream> = (0..200).map(open).collect();
    member.check_serves_others().await;
    for stream in streams {
        wait_closed(stream);
    }
    member.check_recovery("beginnings of connections").await;
}

#[tokio::test]
async fn cve_2026_73500_incomplete_handshakes_are_closed() {
    let dir = tempfile::tempdir().unwrap();
    let ca = CertificateAuthority::new(dir.path(), "ca").unwrap();
    let pair = ca.issue("server", &CertificateOptions::default()).unwrap();
    let mut options = NodeOptions::new(Target::Kvd);
    let (plain, secure) = (options.client_port, free_port());
    options.args = vec![
        format!("--listen-client-urls=http://127.0.0.1:{plain},https://127.0.0.1:{secure}"),
        format!("--cert-file={}", pair.cert.display()),
        format!("--key-file={}", pair.key.display()),
    ];
    let member = AttackedMember::from_node(Node::start(options).unwrap());
    // The third one is the beginning of a handshake record, and the last one only the header of a
    // record.
    let beginnings: [&[u8]; 4] =
        [b"", b"\x16", b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03", b"\x16\x03\x01\x40\x00"];
    let open = |number: usize| {
        let mut stream = connect(secure);
        stream.write_all(beginnings[number % beginnings.len()]).unwrap();
        stream
    };
    let streams: Vec<TcpStream> = (0..200).map(open).collect();
    member.check_serves_others().await;
    for stream in streams {
        wait_closed(stream);
    }
    let log = member.node.log();
    assert!(log.contains("refused a client at 127.0.0.1:") && log.contains("no handshake within"));
    member.check_recovery("beginnings of handshakes").await;
}
