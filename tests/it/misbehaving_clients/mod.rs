//! Clients that attack the server, or behave as if they did. Their use of resources is limited,
//! other clients are served meanwhile, and all resources are released afterwards.
//!
//! Each attack runs against its own process, over plain sockets if no client library can send such
//! requests. No result depends on time: the tests wait for conditions.

mod connections;
mod floods;
mod frames;
mod gateway;
mod readers;
mod streams;
mod watchers;

use std::fs;
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{Shutdown, TcpStream};
use std::time::{Duration, Instant};

use harness::{Client, Node, NodeOptions, Target};
use proto::etcdserverpb::{PutRequest, RangeRequest};

use crate::http2::{GOAWAY, PREFACE, SETTINGS, frame};

/// Limits the resident memory of a member in these tests. Without the budgets they would use gigabytes.
const RSS_BYTES_MAX: u64 = 896 << 20;

/// Time limit of every wait.
const WAIT_TIMEOUT: Duration = Duration::from_secs(300);

/// Number of files by which the open files of an idle member may vary.
const FILES_SPARE: usize = 16;

/// A member under attack.
struct AttackedMember {
    node: Node,
    files: usize,
}

impl AttackedMember {
    fn start(args: &[&str]) -> AttackedMember {
        let mut options = NodeOptions::new(Target::Kvd);
        options.args.extend(args.iter().map(ToString::to_string));
        AttackedMember::from_node(Node::start(options).unwrap_or_else(|error| panic!("{error:#}")))
    }

    fn from_node(node: Node) -> AttackedMember {
        let files = open_files(&node);
        AttackedMember { node, files }
    }

    /// Checks that another client can put and get over its own connection.
    async fn check_serves_others(&self) {
        let put = PutRequest { key: "other".into(), value: "1".into(), ..Default::default() };
        let range = RangeRequest { key: "other".into(), ..Default::default() };
        let work = async {
            let mut client = Client::connect(&self.node.endpoint()).await.unwrap();
            while let Err(status) = client.kv.put(put.clone()).await {
                assert_retryable(&status);
            }
            loop {
                match client.kv.range(range.clone()).await {
                    Ok(answer) => return assert_eq!(answer.get_ref().count, 1),
                    Err(status) => assert_retryable(&status),
                }
            }
        };
        tokio::time::timeout(WAIT_TIMEOUT, work).await.expect("others are served");
    }

    fn connect(&self) -> TcpStream {
        connect(self.node.options().client_port)
    }

    /// Opens a connection, and sends the HTTP/2 preface and these settings.
    fn connect_http2(&self, settings: &[u8]) -> TcpStream {
        let mut stream = self.connect();
        stream.write_all(&[PREFACE, &frame(SETTINGS, 0, 0, settings)].concat()).unwrap();
        stream
    }

    fn peak_bytes(&self) -> u64 {
        status_line(&self.node, "VmHWM:") * 1024
    }

    /// Checks, after the attack, that the member works, has released all resources and has kept its
    /// limits.
    #[expect(clippy::print_stdout, reason = "shows the measured values with --nocapture")]
    async fn check_recovery(mut self, attack: &str) {
        self.check_serves_others().await;
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while open_files(&self.node) > self.files + FILES_SPARE {
            assert!(Instant::now() < deadline, "{} files stay open", open_files(&self.node));
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        let (peak, now) = (self.peak_bytes(), status_line(&self.node, "VmRSS:") * 1024);
        println!("{attack}: {} MB at most, {} MB afterwards", peak >> 20, now >> 20);
        assert!(peak <= RSS_BYTES_MAX, "{attack}: {peak} bytes");
        assert!(self.node.is_running(), "{}", self.node.log_tail());
        let stopped = self.node.stop().unwrap();
        assert!(stopped.success(), "{}", self.node.log_tail());
        assert!(!self.node.log().contains("panicked"), "{}", self.node.log_tail());
    }
}

/// Checks that an error is one after which the client has to retry: too many requests, or a
/// timeout.
fn assert_retryable(status: &tonic::Status) {
    let texts = ["etcdserver: too many requests", "etcdserver: request timed out"];
    assert!(texts.contains(&status.message()), "{status:?}");
}

fn connect(port: u16) -> TcpStream {
    let stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    stream.set_nodelay(true).unwrap();
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    stream
}

/// Counts the open files, without those whose number depends on the data: the files of the engine, and
/// one for each segment of the log.
fn open_files(node: &Node) -> usize {
    let (engine, log) = (node.member_dir().join("db"), node.member_dir().join("wal"));
    let mut segments = std::collections::BTreeSet::new();
    let files = fs::read_dir(format!("/proc/{}/fd", node.pid().unwrap())).unwrap();
    let files = files.flatten().filter_map(|file| fs::read_link(file.path()).ok());
    let files = files.filter(|path| !path.starts_with(&engine));
    files.filter(|path| !path.starts_with(&log) || !segments.insert(path.clone())).count()
}

/// Returns a field of `/proc/<pid>/status` in KiB.
fn status_line(node: &Node, name: &str) -> u64 {
    let status = fs::read_to_string(format!("/proc/{}/status", node.pid().unwrap())).unwrap();
    let line = status.lines().find(|line| line.starts_with(name)).unwrap();
    line.split_ascii_whitespace().nth(1).unwrap().parse().unwrap()
}

/// Waits until the server has closed the connection, and returns all that it sent before. A client
/// that sends to a closed connection gets a reset.
fn wait_closed(mut stream: TcpStream) -> Vec<u8> {
    let mut received = Vec::new();
    match stream.read_to_end(&mut received) {
        Ok(_) => {}
        Err(error) if error.kind() == ErrorKind::ConnectionReset => {}
        Err(error) => panic!("the connection stays open: {error}"),
    }
    received
}

/// Sends all bytes. Returns false if the connection is closed before that.
fn send(mut stream: impl std::io::Write, bytes: &[u8]) -> bool {
    stream.write_all(bytes).is_ok()
}

/// Returns true if the server has sent GOAWAY.
fn has_goaway(mut received: &[u8]) -> bool {
    while let Some(([a, b, c, kind, ..], _)) = received.split_first_chunk::<9>() {
        if *kind == GOAWAY {
            return true;
        }
        let length = u32::from_be_bytes([0, *a, *b, *c]) as usize;
        received = received.get(9 + length..).unwrap_or_default();
    }
    false
}

/// Shuts the connections down, so that the server closes them.
fn shut_down(streams: Vec<TcpStream>) {
    for stream in streams {
        let _ = stream.shutdown(Shutdown::Both);
    }
}
