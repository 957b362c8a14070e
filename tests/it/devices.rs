//! `kvctl cert`: the files of a device, the servers and ports that refuse them, and revocation.
//! `auth::devices` has the limits of each RPC.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Command, Output};
use std::sync::Arc;

use harness::http::{HttpRequest, HttpResponse};
use harness::{Node, NodeOptions, Target, free_port, has_etcd, has_programs, workspace_binary};
use rustls::ClientConfig;
use serde_json::Value;

use crate::browser::tls_client;
use crate::join::{Member, WorkDir, wait};

const REVOKED: &str = "the client's certificate was revoked";

/// The output of `kvctl cert issue -w json`.
pub(crate) struct Device(Value);

impl Device {
    pub(crate) fn issue(member: &Member, arguments: &str) -> Device {
        member.kvctl("member list");
        let dir = member.data_dir.with_extension("devices");
        let line = format!("cert issue {arguments} -w json --dir {}", dir.display());
        Device(serde_json::from_str(&member.kvctl(&line)).unwrap())
    }

    /// Has the files of the client with all rights.
    pub(crate) fn root(member: &Member) -> Device {
        let file = |name| member.data_dir.join("pki").join(name);
        let (cacert, cert, key) = (file("ca.crt"), file("client.crt"), file("client.key"));
        Device(serde_json::json!({ "cacert": cacert, "cert": cert, "key": key }))
    }

    pub(crate) fn field(&self, name: &str) -> &str {
        self.0[name].as_str().unwrap()
    }

    pub(crate) fn tls(&self) -> Arc<ClientConfig> {
        let stem = Path::new(self.field("cert")).with_extension("");
        tls_client(Path::new(self.field("cacert")), &stem)
    }

    fn run(&self, address: &str, line: &str) -> Output {
        let mut command = Command::new(workspace_binary("kvctl").unwrap());
        command.args([&format!("--endpoints=https://{address}"), "--command-timeout=30s"]);
        command.args(["cacert", "cert", "key"].map(|it| format!("--{it}={}", self.field(it))));
        command.args(line.split(' ')).output().unwrap()
    }

    /// Runs a command of kvctl that must succeed, and returns its output.
    #[track_caller]
    fn kvctl(&self, address: &str, line: &str) -> String {
        let output = self.run(address, line);
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Runs a command of kvctl that must fail with these words.
    #[track_caller]
    fn expect_error(&self, address: &str, line: &str, words: &str) {
        let output = self.run(address, line);
        let has_words = String::from_utf8_lossy(&output.stderr).contains(words);
        assert!(!output.status.success() && has_words, "{line}: {output:?}");
    }

    fn send(&self, request: HttpRequest<'_>) -> anyhow::Result<HttpResponse> {
        HttpRequest { tls: Some(self.tls()), ..request }.send()
    }

    fn page_status(&self, address: &str, path: &str) -> Option<u16> {
        self.send(HttpRequest::get(address, path)).ok().map(|response| response.status)
    }
}

#[test]
fn a_device_for_the_status_sees_pages_and_nothing_else() {
    let (work_dir, metrics) = (WorkDir::new(), format!("127.0.0.1:{}", free_port()));
    let member = work_dir.start("a", &format!("init --listen-metrics-urls=https://{metrics}"));
    let (phone, root) = (Device::issue(&member, "phone --status-only"), Device::root(&member));
    let address = &member.address;
    for path in ["/status", "/metrics", "/version", "/health", "/livez", "/readyz/data_corruption"]
    {
        assert_eq!(phone.page_status(address, path), Some(200), "{path}");
    }
    assert_eq!(phone.page_status(&metrics, "/metrics"), Some(200));
    assert_eq!(phone.page_status(address, "/debug/vars"), Some(403));
    assert_eq!(root.page_status(address, "/debug/vars"), Some(200));
    let old_path = phone.send(HttpRequest::post(address, "/v3beta/kv/range", r#"{"key":"aw=="}"#));
    assert_eq!(old_path.unwrap().status, 403);
    let status = String::from_utf8(phone.run(address, "status").stdout).unwrap();
    assert!(status.contains("1 of 1 members answer"), "{status}");
    phone.kvctl(address, "endpoint health");
    phone.expect_error(address, "get k", "--cert is the certificate of a device");

    for field in ["key", "pkcs12"] {
        assert_eq!(fs::metadata(phone.field(field)).unwrap().permissions().mode() & 0o777, 0o600);
    }

    if !has_programs(&["openssl"]) {
        return;
    }
    let password = format!("pass:{}", phone.field("pkcs12_password"));
    let arguments = ["pkcs12", "-nodes", "-in", phone.field("pkcs12"), "-passin", &password];
    let content = Command::new("openssl").args(arguments).output().unwrap().stdout;
    let content = String::from_utf8(content).unwrap();
    for field in ["cert", "cacert"] {
        assert!(content.contains(&fs::read_to_string(phone.field(field)).unwrap()), "{content}");
    }
    assert!(content.contains("BEGIN PRIVATE KEY"), "{content}");
}

#[test]
#[ignore = "slow"]
fn a_request_that_cannot_be_met_leaves_no_certificate_and_no_file() {
    if !has_programs(&["openssl"]) {
        return;
    }
    let work_dir = WorkDir::new();
    let member = work_dir.start("a", "init");
    let (taken, root) = (Device::issue(&member, "taken --days 2"), Device::root(&member));
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("old.p12"), "mine").unwrap();
    for (arguments, words) in [
        ("root", "is reserved"),
        ("KVD-member", "is reserved"),
        ("taken", " cert revoke taken first"),
        ("old", "old.p12 exists"),
        ("../up", "no slash"),
        ("", "choose one like"),
        ("a\u{1b}b", "choose one like"),
        (&"n".repeat(65), "at most 64 bytes"),
        ("n --days 0", "1 to 7300 days"),
        ("n --days 7301", "1 to 7300 days"),
        ("n --read-only --status-only", "keep one of them"),
        ("n --status-only --prefix p", "leave out the prefix"),
        ("n --prefix=", "a value is required"),
        ("n --prefix p --prefix q", "one prefix"),
        (&format!("n --prefix {}", "p".repeat(513)), "at most 512 bytes"),
        (&format!("n --dir {}/below", taken.field("cert")), "cannot write to"),
    ] {
        let line = format!("cert issue --dir {} {arguments}", dir.path().display());
        root.expect_error(&member.address, &line, words);
    }
    root.expect_error(&member.address, "cert revoke other", "kvctl cert list shows");
    root.expect_error(&member.address, "cert revoke root", "only a new CA");
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    let listed: Value = serde_json::from_str(&member.kvctl("cert list -w json")).unwrap();
    let expected = serde_json::json!([{
        "name": "taken", "state": "valid", "access": "read-write", "prefix": null,
        "expires": taken.0["expires"],
    }]);
    assert_eq!(listed, expected);
    let lasts = |seconds: u32| {
        let arguments = ["x509", "-in", taken.field("cert"), "-checkend", &seconds.to_string()];
        Command::new("openssl").args(arguments).output().unwrap().status.success()
    };
    assert!(lasts(47 * 3600) && !lasts(49 * 3600));
}

/// etcd stands for every server that does not know the limits.
#[test]
fn the_peer_port_and_etcd_refuse_a_device() {
    let work_dir = WorkDir::new();
    let member = work_dir.start("a", "init");
    let (device, root) = (Device::issue(&member, "device"), Device::root(&member));
    let file = |name| member.data_dir.join("pki").join(name).display().to_string();
    let tls_options = |kind: &str| {
        [("cert", "member.crt"), ("key", "member.key"), ("trusted-ca", "ca.crt")]
            .map(|(option, name)| format!("--{kind}{option}-file={}", file(name)))
    };
    // This peer port accepts every name.
    let mut options = NodeOptions { has_peer_tls: true, ..NodeOptions::new(Target::Kvd) };
    options.args.extend(tls_options("peer-"));
    let node = Node::start(options).unwrap();
    assert_eq!(root.page_status(&node.peer_url(), "/members"), Some(200));
    assert_eq!(device.page_status(&node.peer_url(), "/members"), None);

    if has_etcd() {
        let (mut options, address) =
            (NodeOptions::new(Target::Etcd), format!("127.0.0.1:{}", free_port()));
        let urls = format!("http://127.0.0.1:{},https://{address}", options.client_port);
        options.args.extend(tls_options(""));
        let _etcd = Node::start(options.arg(format!("--listen-client-urls={urls}"))).unwrap();
        assert_eq!(root.page_status(&address, "/version"), Some(200));
        assert_eq!(device.page_status(&address, "/version"), None);
    }
}

#[test]
#[ignore = "slow"]
fn a_revocation_ends_streams_and_holds_on_all_members() {
    let work_dir = WorkDir::new();
    let [mut a, mut b, mut c] = work_dir.start_three();
    let (lost, kept) = (Device::issue(&a, "lost"), Device::issue(&a, "kept"));
    let watch = |device: &Device, member: &Member| {
        let create = r#"{"create_request":{"key":"aw=="}}"#;
        let mut stream =
            device.send(HttpRequest::post(&member.address, "/v3/watch", create)).unwrap();
        assert!(stream.line().unwrap().contains("\"created\":true"));
        stream
    };
    let (mut lost_watch, mut kept_watch) = (watch(&lost, &b), watch(&kept, &b));
    assert_eq!(lost.page_status(&c.address, "/version"), Some(200));

    c.kill();
    a.kvctl("cert revoke lost");
    let ended = lost_watch.line().unwrap_err().to_string();
    assert!(ended.contains("the connection ends"), "{ended}");
    lost.expect_error(&b.address, "get k", REVOKED);
    kept.kvctl(&b.address, "put k v");
    assert!(kept_watch.line().unwrap().contains("\"events\""));

    // The first request that this member answers may come before it has the revocation.
    let mut c = work_dir.spawn("c", "c", &c.address, "--config-file c/kvd.yaml");
    let put = || lost.send(HttpRequest::post(&c.address, "/v3/kv/put", r#"{"key":"eA=="}"#)).ok();
    assert_ne!(wait("c answers", put).status, 200);
    assert_eq!(c.kvctl("get x"), "");
    lost.expect_error(&c.address, "get k", REVOKED);
    assert!(c.kvctl("cert list").contains("lost  revoked  read-write"));

    // The name is free again, and the old certificate stays invalid.
    let found = Device::issue(&b, "lost --read-only");
    found.kvctl(&c.address, "get k");
    lost.expect_error(&c.address, "get k", "it was replaced");

    // After a restart of the cluster, and then without a quorum.
    [&mut a, &mut b, &mut c].into_iter().for_each(Member::kill);
    let a = work_dir.spawn("a", "a", &a.address, "--config-file a/kvd.yaml");
    let mut b = work_dir.spawn("b", "b", &b.address, "--config-file b/kvd.yaml");
    a.kvctl("get k");
    b.kill();
    assert_eq!(kept.page_status(&a.address, "/status"), Some(200));
    assert_eq!(lost.page_status(&a.address, "/status"), Some(403));
}

#[test]
#[ignore = "slow"]
fn with_authentication_the_user_and_the_limits_both_apply() {
    let work_dir = WorkDir::new();
    let member = work_dir.start("a", "init");
    let app = Device::issue(&member, "app --prefix /app/");
    let phone = Device::issue(&member, "phone --status-only");
    for line in [
        "user add root:pw",
        "user add app --no-password",
        "role add reader",
        "role grant-permission reader read / --prefix",
        "user grant-role app reader",
        "auth enable",
    ] {
        member.kvctl(line);
    }
    let address = &member.address;
    assert_eq!(phone.page_status(address, "/status"), Some(200));
    for line in ["get /app/k", "--user root:pw put /app/k v"] {
        app.kvctl(address, line);
    }
    for line in ["get /k", "put /app/k v", "--user root:pw put /k v", "--user root:pw cert list"] {
        app.expect_error(address, line, "permission denied");
    }
}

#[test]
#[ignore = "slow"]
fn with_authentication_a_device_compacts_if_its_user_and_its_limits_permit_it() {
    let work_dir = WorkDir::new();
    let member = work_dir.start("a", "init");
    let [api, app, stranger] =
        ["api", "app --prefix /app/", "stranger"].map(|line| Device::issue(&member, line));
    for name in ["api", "app"] {
        member.kvctl(&format!("user add {name} --no-password"));
        member.kvctl(&format!("user grant-role {name} root"));
    }
    for line in ["put k v", "user add root:pw", "auth enable"] {
        member.kvctl(line);
    }
    let address = &member.address;
    app.expect_error(address, "compaction 2", "permission denied");
    stranger.expect_error(address, "put k v", "a user stranger must exist");
    stranger.expect_error(address, "compaction 2", "a user stranger must exist");
    api.kvctl(address, "compaction 2");
    api.expect_error(address, "user list", "permission denied");
}

#[test]
fn a_device_that_only_reads_cannot_write_to_the_log() {
    let work_dir = WorkDir::new();
    let member = work_dir.start("a", "init");
    let range = r#"{"success":[{"request_range":{"key":"aw=="}}]}"#;
    let nested = format!(r#"{{"success":[{{"request_txn":{range}}}]}}"#);
    for (line, nested_status) in [("reader --read-only", 403), ("writer", 200)] {
        let device = Device::issue(&member, line);
        let status = |body: &str| {
            device.send(HttpRequest::post(&member.address, "/v3/kv/txn", body)).unwrap().status
        };
        assert_eq!([status(range), status(&nested)], [200, nested_status], "{line}");
    }
}
