//! Members that systemd starts with `Type=notify` and a watchdog.

use std::os::unix::net::UnixDatagram;

use harness::http::HttpRequest;
use harness::{Node, NodeOptions, Target, WAIT_TIMEOUT, targets_kvd};

/// The socket on which a service manager receives notifications.
struct ServiceManager {
    dir: tempfile::TempDir,
    socket: UnixDatagram,
}

impl ServiceManager {
    fn listen() -> ServiceManager {
        let dir = tempfile::tempdir().unwrap();
        let socket = UnixDatagram::bind(dir.path().join("notify")).unwrap();
        socket.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        ServiceManager { dir, socket }
    }

    /// Starts a member with the path of the socket, and with these variables for the watchdog.
    fn start(&self, target: Target, watchdog: &[(&str, &str)]) -> Node {
        self.start_with(NodeOptions::new(target), watchdog)
    }

    fn start_with(&self, options: NodeOptions, watchdog: &[(&str, &str)]) -> Node {
        let path = self.dir.path().join("notify");
        let mut options = options.env("NOTIFY_SOCKET", path.to_str().unwrap());
        for (name, value) in watchdog {
            options = options.env(name, value);
        }
        let mut node = Node::prepare(options).unwrap();
        node.spawn().unwrap();
        node
    }

    fn receive(&self) -> String {
        let mut buffer = [0; 256];
        let length = self.socket.recv(&mut buffer).unwrap();
        String::from_utf8_lossy(&buffer[..length]).into_owned()
    }
}

#[test]
fn readiness_watchdog_and_stop_are_notified() {
    let manager = ServiceManager::listen();
    let target = Target::from_env().unwrap();
    let mut node = manager.start(target, &[("WATCHDOG_USEC", "300000")]);
    assert!(manager.receive().starts_with("READY=1"));
    // Clients may connect as soon as the manager has this message.
    assert_eq!(HttpRequest::get(&node.endpoint(), "/health").send().unwrap().status, 200);
    // etcd sends no watchdog messages.
    if target == Target::Kvd {
        assert_eq!([manager.receive(), manager.receive()], ["WATCHDOG=1", "WATCHDOG=1"]);
        node.stop().unwrap();
        while manager.receive() != "STOPPING=1" {}
    }
}

/// One of two members has no leader. It serves requests that need none, extends the timeout of its
/// start, and is ready when the other member has started.
#[test]
fn readiness_waits_for_a_leader() {
    let (manager, target) = (ServiceManager::listen(), Target::from_env().unwrap());
    let mut members = ["n1", "n2"].map(|name| {
        let mut options = NodeOptions::new(target);
        options.name = name.to_owned();
        options
    });
    let url =
        |options: &NodeOptions| format!("{}=http://127.0.0.1:{}", options.name, options.peer_port);
    let cluster = members.each_ref().map(url).join(",");
    members.iter_mut().for_each(|options| options.initial_cluster = Some(cluster.clone()));
    let [one, other] = members;
    let one = manager.start_with(one, &[]);
    let ready = "ready to serve client requests";
    // etcd sends nothing, and lets its clients wait.
    if target == Target::Kvd {
        assert_eq!(manager.receive(), "EXTEND_TIMEOUT_USEC=30000000\nSTATUS=waiting for a leader");
        assert!(!one.log().contains(ready), "{}", one.log());
        let status_of = |path| HttpRequest::get(&one.endpoint(), path).send().unwrap().status;
        assert_eq!((status_of("/health"), status_of("/version")), (503, 200));
        let read = r#"{"key":"YQ==","serializable":true}"#;
        assert_eq!(
            HttpRequest::post(&one.endpoint(), "/v3/kv/range", read).send().unwrap().status,
            200
        );
    }
    let _other = Node::start(other).unwrap_or_else(|error| panic!("{error:#}"));
    let mut message = manager.receive();
    while message.starts_with("EXTEND_TIMEOUT_USEC") {
        message = manager.receive();
    }
    assert!(message.starts_with("READY=1"), "{message}");
    assert!(one.log().contains(ready), "{}", one.log());
}

/// Without a watchdog, or with that of another process, the next message is the last one.
#[test]
fn watchdog_messages_are_sent_only_with_a_watchdog() {
    let target = Target::from_env().unwrap();
    if !targets_kvd() {
        return;
    }
    let others = [("WATCHDOG_USEC", "3000"), ("WATCHDOG_PID", "1")];
    for watchdog in [&others[..], &[], &[("WATCHDOG_USEC", "soon")]] {
        let manager = ServiceManager::listen();
        let mut node = manager.start(target, watchdog);
        assert!(manager.receive().starts_with("READY=1"));
        node.wait_ready().unwrap();
        node.stop().unwrap();
        assert_eq!(manager.receive(), "STOPPING=1", "{watchdog:?}");
    }
}
