//! Certificates of clients and servers: the user that a certificate names, and the types of keys
//! that kvctl accepts.

use std::path::PathBuf;
use std::process::Output;

use harness::certs::{CertificateAuthority, CertificateOptions};
use harness::{Node, NodeOptions, Target, has_etcd, workspace_binary};

use super::run;

/// A server with two client ports: one that requires certificates, and one without TLS for the
/// harness.
struct TlsServer {
    node: Node,
    dir: tempfile::TempDir,
    endpoint: String,
}

impl TlsServer {
    fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let authority = CertificateAuthority::new(dir.path(), "ca").unwrap();
        let server = authority.issue("server", &CertificateOptions::default()).unwrap();
        for name in ["root", "alice"] {
            authority
                .issue(
                    name,
                    &CertificateOptions { common_name: name, ..CertificateOptions::default() },
                )
                .unwrap();
        }
        let port = harness::free_port();
        let options = NodeOptions::new(Target::from_env().unwrap());
        let plain = format!("http://127.0.0.1:{}", options.client_port);
        let endpoint = format!("https://127.0.0.1:{port}");
        let options = options
            .arg(format!("--listen-client-urls={plain},{endpoint}"))
            .arg(format!("--cert-file={}", server.cert.display()))
            .arg(format!("--key-file={}", server.key.display()))
            .arg(format!("--trusted-ca-file={}", authority.cert.display()))
            .arg("--client-cert-auth");
        let node = Node::start(options).unwrap_or_else(|error| panic!("{error:#}"));
        Self { node, dir, endpoint }
    }

    /// Runs a line in which `as NAME` uses the certificate of that name.
    fn run(&self, line: &str) -> Output {
        let dir = self.dir.path().display();
        let line = format!(
            "as() {{ name=$1; shift; ctl --cacert {dir}/ca.pem --cert {dir}/$name.pem --key {dir}/$name-key.pem \"$@\"; }}
             {line}"
        );
        run(&kvctl(), &self.endpoint, &line).unwrap()
    }
}

fn kvctl() -> PathBuf {
    workspace_binary("kvctl").unwrap()
}

/// An error about permissions contains the user that the server has taken from the certificate.
#[test]
fn a_certificate_names_the_user() {
    let server = TlsServer::start();
    let prepared = server.run("as root user add root:pw && as root auth enable");
    assert!(prepared.status.success(), "{prepared:?}\n{}", server.node.log_tail());
    let stderr_of = |line: &str| String::from_utf8(server.run(line).stderr).unwrap();
    let unknown = "the user is alice, the CN of --cert, and does not exist: root can create it with \
                   'user add alice --no-password'; or pass --user\n";
    let denied = stderr_of("as alice get a");
    assert_eq!(denied, format!("Error: etcdserver: permission denied; {unknown}"));
    assert!(stderr_of("as alice user list").ends_with(unknown));
    assert_eq!(stderr_of("as root user add alice --no-password"), "");
    let denied = stderr_of("as alice get a");
    assert!(
        denied.ends_with("alice-key.pem user get alice --detail' shows its permissions\n"),
        "{denied}"
    );
    let missing = stderr_of("as root user get bob");
    assert_eq!(missing, "Error: etcdserver: user name not found\n");
}

/// A call that fails because users have changed is repeated, even without a login that could be
/// renewed.
#[test]
#[ignore = "slow"]
fn calls_succeed_while_users_are_changed() {
    let server = TlsServer::start();
    let line = "
        as root user add root:pw && as root auth enable >/dev/null || exit 1
        (for n in $(seq 40); do as root user add u$n --no-password; done) >/dev/null 2>added & adding=$!
        while kill -0 $adding 2>/dev/null; do as root put a 1 >/dev/null || exit 1; done
        wait $adding; cat added >&2";
    let output = server.run(line);
    assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
}

/// The certificates of etcd's `--auto-tls` use the curve P-521.
#[test]
fn kvctl_connects_to_an_etcd_with_auto_tls() {
    if !has_etcd() {
        return;
    }
    let options = NodeOptions::new(Target::Etcd);
    let plain = format!("http://127.0.0.1:{}", options.client_port);
    let endpoint = format!("https://127.0.0.1:{}", harness::free_port());
    let options = options.arg("--auto-tls").arg(format!("--listen-client-urls={plain},{endpoint}"));
    let node = Node::start(options).unwrap_or_else(|error| panic!("{error:#}"));
    let certificate = node.data_dir().join("fixtures/client/cert.pem");
    let line = format!(
        "ctl --insecure-skip-tls-verify put a 1 && ctl --cacert {} get a",
        certificate.display()
    );
    let output = run(&kvctl(), &endpoint, &line).unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stdout), "OK\na\n1\n", "{output:?}");
}
