//! TLS for operators and clients: accepted and refused connections, their errors, and certificates
//! that are renewed while the server runs. `TARGET=etcd` runs the same tests against etcd.

mod clients;
mod errors;
mod health;
mod matrix;
mod members;
mod users;

use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::Arc;
use std::time::Instant;

use harness::certs::{CertificateAuthority, CertificateOptions, CertificatePaths};
use harness::http::HttpRequest;
use harness::{
    Node, NodeOptions, Target, WAIT_TIMEOUT, free_port, go_program, has_programs, targets_kvd,
    workspace_binary,
};
use rustls::client::WantsClientCert;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, ConfigBuilder, RootCertStore, SupportedProtocolVersion};

/// A server with a TLS listener in addition to the plain one, and its certificate authority.
struct TlsServer {
    dir: tempfile::TempDir,
    ca: CertificateAuthority,
    certificate: CertificatePaths,
    node: Node,
    secure_port: u16,
}

impl TlsServer {
    /// Starts a server with a certificate for this machine. `more` gets the directory, and returns
    /// further flags.
    fn start(more: impl Fn(&CertificateAuthority, &Path) -> Vec<String>) -> TlsServer {
        Self::start_with(&CertificateOptions::default(), more)
    }

    fn start_with(
        subject: &CertificateOptions<'_>,
        more: impl Fn(&CertificateAuthority, &Path) -> Vec<String>,
    ) -> TlsServer {
        let dir = tempfile::tempdir().unwrap();
        let ca = CertificateAuthority::new(dir.path(), "ca").unwrap();
        let certificate = ca.issue("server", subject).unwrap();
        let secure_port = free_port();
        let mut options = NodeOptions::new(Target::from_env().unwrap());
        let plain = options.client_port;
        options.args = vec![
            format!(
                "--listen-client-urls=http://127.0.0.1:{plain},https://127.0.0.1:{secure_port}"
            ),
            format!("--cert-file={}", certificate.cert.display()),
            format!("--key-file={}", certificate.key.display()),
        ];
        options.args.extend(more(&ca, dir.path()));
        let node = Node::start(options).unwrap_or_else(|error| panic!("{error:#}"));
        TlsServer { dir, ca, certificate, node, secure_port }
    }

    fn address(&self) -> String {
        format!("127.0.0.1:{}", self.secure_port)
    }

    /// Runs a client program against the TLS listener. Returns true if it succeeded, and its
    /// output.
    fn ctl(&self, program: &Path, args: &[&str]) -> (bool, String) {
        let output = Command::new(program)
            .arg(format!("--endpoints=https://{}", self.address()))
            .args(args)
            .output()
            .unwrap();
        status_and_text(&output)
    }

    fn kvctl(&self, args: &[&str]) -> (bool, String) {
        self.ctl(&kvctl(), args)
    }

    fn cacert(&self) -> String {
        format!("--cacert={}", self.ca.cert.display())
    }

    /// Puts a key over TLS with these arguments, and retries until it succeeds.
    fn wait_for_put(&self, args: &[&str]) {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            let (ok, output) = self.kvctl(&[&["put", "k", "v"], args].concat());
            if ok {
                return;
            }
            assert!(Instant::now() < deadline, "{output}\n{}", self.node.log_tail());
        }
    }

    fn is_kvd(&self) -> bool {
        self.node.options().target == Target::Kvd
    }

    /// Waits until kvd's log has a line with these words.
    fn wait_for_log(&self, words: &str) {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while self.is_kvd() && !self.node.log().contains(words) {
            assert!(Instant::now() < deadline, "no {words:?} in\n{}", self.node.log_tail());
            std::thread::yield_now();
        }
    }
}

fn kvctl() -> PathBuf {
    workspace_binary("kvctl").unwrap()
}

fn status_and_text(output: &Output) -> (bool, String) {
    let text = [&output.stdout[..], &output.stderr[..]].concat();
    (output.status.success(), String::from_utf8_lossy(&text).into_owned())
}

/// Returns the flags for a client certificate.
fn certificate_flags(pair: &CertificatePaths) -> [String; 2] {
    [format!("--cert={}", pair.cert.display()), format!("--key={}", pair.key.display())]
}

/// Returns the certificates in a PEM file.
fn certificates(path: &Path) -> Vec<CertificateDer<'static>> {
    CertificateDer::pem_file_iter(path).unwrap().map(Result::unwrap).collect()
}

#[expect(deprecated, reason = "clients without a post-quantum key exchange must work, too")]
fn provider() -> rustls::crypto::CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// Returns a configuration that trusts an authority, for some versions of TLS.
fn client_config_builder(
    ca: &Path,
    versions: &[&'static SupportedProtocolVersion],
) -> ConfigBuilder<ClientConfig, WantsClientCert> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(ca) {
        roots.add(certificate).unwrap();
    }
    let provider = Arc::new(provider());
    ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(versions)
        .unwrap()
        .with_root_certificates(roots)
}

/// Returns the configuration of a client without a certificate.
fn client(ca: &Path, versions: &[&'static SupportedProtocolVersion]) -> Arc<ClientConfig> {
    Arc::new(client_config_builder(ca, versions).with_no_client_auth())
}

/// Returns the configuration of a client with a certificate.
fn client_with_certificate(ca: &Path, pair: &CertificatePaths) -> Arc<ClientConfig> {
    let key = PrivateKeyDer::from_pem_file(&pair.key).unwrap();
    let config = client_config_builder(ca, rustls::ALL_VERSIONS);
    Arc::new(config.with_client_auth_cert(certificates(&pair.cert), key).unwrap())
}

fn client_for(name: &str) -> CertificateOptions<'_> {
    CertificateOptions { common_name: name, hosts: &[], serial: 7, ..CertificateOptions::default() }
}

#[test]
fn kvctl_and_etcdctl_connect_over_tls() {
    let server = TlsServer::start(|_, _| Vec::new());
    let etcdctl = go_program("etcdctl");
    for program in [Some(kvctl()), etcdctl].into_iter().flatten() {
        let cacert = server.cacert();
        for trust in [cacert.as_str(), "--insecure-skip-tls-verify"] {
            assert_eq!(server.ctl(&program, &["put", "k", "v", trust]), (true, "OK\n".to_owned()));
        }
        // For an address without a scheme, the flags decide about TLS.
        let output = Command::new(&program)
            .args([&format!("--endpoints={}", server.address()), "get", "k", &cacert])
            .output()
            .unwrap();
        assert_eq!(status_and_text(&output), (true, "k\nv\n".to_owned()));
    }
}

#[test]
fn one_port_can_serve_clients_with_and_without_tls() {
    let dir = tempfile::tempdir().unwrap();
    let ca = CertificateAuthority::new(dir.path(), "ca").unwrap();
    let server = ca.issue("server", &CertificateOptions::default()).unwrap();
    let mut options = NodeOptions::new(Target::from_env().unwrap());
    let address = format!("127.0.0.1:{}", options.client_port);
    options.args = vec![
        format!("--listen-client-urls=http://{address},https://{address}"),
        format!("--cert-file={}", server.cert.display()),
        format!("--key-file={}", server.key.display()),
    ];
    let _node = Node::start(options).unwrap_or_else(|error| panic!("{error:#}"));
    let cacert = format!("--cacert={}", ca.cert.display());
    for scheme in ["http", "https"] {
        let endpoint = format!("--endpoints={scheme}://{address}");
        let output = Command::new(kvctl()).args([&endpoint, "put", "k", "v", &cacert]).output();
        assert_eq!(status_and_text(&output.unwrap()), (true, "OK\n".to_owned()), "{scheme}");
    }
}

/// As in Go, the authorities of the machine are trusted if no other ones are given.
#[test]
fn system_ca_certificates_are_trusted_by_default() {
    let server = TlsServer::start(|_, _| Vec::new());
    let put = |trusted: &Path, flags: &[&str]| {
        let mut command = Command::new(kvctl());
        command.arg(format!("--endpoints=https://{}", server.address())).args(["put", "k", "v"]);
        command.args(flags).env_remove("SSL_CERT_DIR").env("SSL_CERT_FILE", trusted);
        status_and_text(&command.env("KVCTL_INSECURE_SKIP_TLS_VERIFY", "true").output().unwrap())
    };
    let untrusted = CertificateAuthority::new(server.dir.path(), "stranger").unwrap();
    let checked = ["--insecure-skip-tls-verify=false"];
    assert_eq!(put(&server.ca.cert, &checked), (true, "OK\n".to_owned()));
    assert!(!put(&untrusted.cert, &checked).0, "the flag wins over the variable");
    assert!(put(&untrusted.cert, &[]).0);
}

/// A self-signed certificate can also be an authority. Its name and its dates are checked
/// nevertheless.
#[test]
fn a_self_signed_certificate_can_be_its_own_ca() {
    let started = |subject: &CertificateOptions<'_>, trusted: &str| {
        let server = TlsServer::start_with(subject, |_, dir| {
            let own = CertificateAuthority::issue_self_signed(dir, "own", subject).unwrap();
            vec![
                format!("--cert-file={}", own.cert.display()),
                format!("--key-file={}", own.key.display()),
            ]
        });
        let cacert = format!("--cacert={}", server.dir.path().join(trusted).display());
        server.kvctl(&["put", "k", "v", &cacert])
    };
    assert_eq!(started(&CertificateOptions::default(), "own.pem"), (true, "OK\n".to_owned()));
    let (ok, output) = started(&CertificateOptions::default(), "ca.pem");
    assert!(!ok && output.contains("it is self-signed, and --cacert contains CN=ca"), "{output}");
    let (ok, output) = started(
        &CertificateOptions { hosts: &["pi.example"], ..CertificateOptions::default() },
        "own.pem",
    );
    assert!(!ok && output.contains("is for another host"), "{output}");
    let (ok, output) =
        started(&CertificateOptions { expired: true, ..CertificateOptions::default() }, "own.pem");
    assert!(!ok && output.contains("has expired (on 20"), "{output}");
}

#[test]
fn unix_sockets_can_use_tls() {
    let dir = tempfile::tempdir().unwrap();
    let ca = CertificateAuthority::new(dir.path(), "ca").unwrap();
    let server = ca.issue("server", &CertificateOptions::default()).unwrap();
    let path = dir.path().join("kvd.sock");
    let mut options = NodeOptions::new(Target::from_env().unwrap());
    let plain = options.client_port;
    options.args = vec![
        format!("--listen-client-urls=http://127.0.0.1:{plain},unixs://{}", path.display()),
        format!("--cert-file={}", server.cert.display()),
        format!("--key-file={}", server.key.display()),
    ];
    let _node = Node::start(options).unwrap_or_else(|error| panic!("{error:#}"));
    let put = |scheme: &str, more: &[&str]| {
        let output = Command::new(kvctl())
            .arg(format!("--endpoints={scheme}://{}", path.display()))
            .args(["put", "k", "v"])
            .args(more)
            .output()
            .unwrap();
        status_and_text(&output)
    };
    let cacert = format!("--cacert={}", ca.cert.display());
    assert_eq!(put("unixs", &[&cacert]), (true, "OK\n".to_owned()));
    assert!(!put("unix", &[]).0);
}

#[test]
fn pages_are_served_over_tls() {
    let server = TlsServer::start(|_, _| Vec::new());
    let address = server.address();
    let tls = Some(client(&server.ca.cert, rustls::ALL_VERSIONS));
    let mut answer = HttpRequest { tls, ..HttpRequest::get(&address, "/health") }.send().unwrap();
    assert_eq!(answer.text().unwrap(), r#"{"health":"true","reason":""}"#);
}

fn put_with(server: &TlsServer, pair: &CertificatePaths) -> (bool, String) {
    let [cert, key] = certificate_flags(pair);
    server.kvctl(&["put", "k", "v", &server.cacert(), &cert, &key])
}

#[test]
fn changed_certificate_files_are_reloaded() {
    let server = TlsServer::start(|ca, dir| {
        let trusted = dir.join("trusted.pem");
        std::fs::copy(&ca.cert, &trusted).unwrap();
        vec![format!("--trusted-ca-file={}", trusted.display())]
    });
    let old = server.ca.issue("old", &client_for("old")).unwrap();
    assert!(put_with(&server, &old).0);

    // Another authority signs the server's certificate, with the same file names.
    let next = CertificateAuthority::new(server.dir.path(), "next").unwrap();
    next.issue("server", &CertificateOptions::default()).unwrap();
    assert!(!put_with(&server, &old).0, "the old CA no longer verifies the server");
    let cacert = format!("--cacert={}", next.cert.display());
    let [cert, key] = certificate_flags(&old);
    server.wait_for_put(&[&cacert, &cert, &key]);

    // etcd reads the authorities at its start only.
    if !targets_kvd() {
        return;
    }
    let new = next.issue("new", &client_for("new")).unwrap();
    let [new_cert, new_key] = certificate_flags(&new);
    assert!(!server.kvctl(&["put", "k", "v", &cacert, &new_cert, &new_key]).0);
    std::fs::copy(&next.cert, server.dir.path().join("trusted.pem")).unwrap();
    server.wait_for_put(&[&cacert, &new_cert, &new_key]);
    assert!(!server.kvctl(&["put", "k", "v", &cacert, &cert, &key]).0, "no longer trusted");

    // An invalid file changes nothing.
    std::fs::write(&server.certificate.cert, "not a certificate").unwrap();
    server.wait_for_put(&[&cacert, &new_cert, &new_key]);
    server.wait_for_log("the previous version stays in use");
}

/// The certificates that etcd creates use this curve. Servers and clients may present them.
#[test]
fn keys_can_use_the_curve_p_521() {
    if !has_programs(&["openssl"]) {
        return;
    }
    let files = |dir: &Path| ["curve.pem", "curve-key.pem"].map(|name| dir.join(name));
    let server = TlsServer::start(|_, dir| {
        let [cert, key] = files(dir);
        let mut openssl = Command::new("openssl");
        openssl.args(["req", "-x509", "-nodes", "-subj=/CN=etcd", "-newkey=ec"]);
        openssl.args(["-pkeyopt", "ec_paramgen_curve:P-521", "-addext"]);
        openssl.arg("subjectAltName=IP:127.0.0.1").arg("-out").arg(&cert).arg("-keyout").arg(&key);
        let (ok, text) = status_and_text(&openssl.output().expect("openssl makes the keys"));
        assert!(ok, "{text}");
        let (cert, key) = (cert.display(), key.display());
        vec![
            format!("--cert-file={cert}"),
            format!("--key-file={key}"),
            format!("--trusted-ca-file={cert}"),
        ]
    });
    let [cert, key] = files(server.dir.path());
    let cacert = format!("--cacert={}", cert.display());
    let [cert, key] = certificate_flags(&CertificatePaths { cert, key });
    assert_eq!(server.kvctl(&["put", "k", "v", &cacert, &cert, &key]), (true, "OK\n".to_owned()));
}

/// PowerShell writes UTF-16, and other programs on Windows write a byte order mark.
#[test]
fn certificate_files_can_be_encoded_in_utf_16() {
    if !targets_kvd() {
        return;
    }
    let saved = |path: &Path, is_utf_16: bool| {
        let text = std::fs::read_to_string(path).unwrap().replace('\n', "\r\n");
        let text = format!("\u{feff}{text}");
        let bytes = match is_utf_16 {
            true => text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            false => text.into_bytes(),
        };
        std::fs::write(path, bytes).unwrap();
    };
    let server = TlsServer::start(|ca, dir| {
        let trusted = dir.join("trusted.pem");
        std::fs::copy(&ca.cert, &trusted).unwrap();
        for (name, is_utf_16) in [("trusted", true), ("server", true), ("server-key", false)] {
            saved(&dir.join(name).with_extension("pem"), is_utf_16);
        }
        vec![format!("--trusted-ca-file={}", trusted.display())]
    });
    let client = server.ca.issue("client", &client_for("client")).unwrap();
    let (ok, output) = put_with(&server, &client);
    assert!(ok, "{output}");
}

#[test]
fn tls_versions_and_cipher_suites_can_be_limited() {
    use rustls::version::{TLS12, TLS13};
    let connects = |server: &TlsServer, versions: &[&'static SupportedProtocolVersion]| {
        let address = server.address();
        let tls = Some(client(&server.ca.cert, versions));
        HttpRequest { tls, ..HttpRequest::get(&address, "/version") }.send().is_ok()
    };
    let newest = TlsServer::start(|_, _| vec!["--tls-min-version=TLS1.3".to_owned()]);
    assert!(connects(&newest, &[&TLS13]));
    assert!(!connects(&newest, &[&TLS12]));
    newest.wait_for_log("it supports no TLS version that is allowed here");

    let suite = "--cipher-suites=TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256";
    let older =
        TlsServer::start(|_, _| vec!["--tls-max-version=TLS1.2".to_owned(), suite.to_owned()]);
    assert!(connects(&older, &[&TLS12]));
    assert!(!connects(&older, &[&TLS13]));
    let mut provider = provider();
    provider.cipher_suites.retain(|suite| {
        suite.suite() != rustls::CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256
    });
    let config = ClientConfig::builder_with_provider(Arc::new(provider))
        .with_protocol_versions(&[&TLS12])
        .unwrap()
        .with_root_certificates(RootCertStore::empty())
        .with_no_client_auth();
    let address = older.address();
    let other =
        HttpRequest { tls: Some(Arc::new(config)), ..HttpRequest::get(&address, "/version") };
    assert!(other.send().is_err());
    older.wait_for_log("it has no cipher suite in common with this member");
}

#[test]
fn auto_tls_generates_a_certificate() {
    let mut options = NodeOptions::new(Target::from_env().unwrap());
    let (plain, secure) = (options.client_port, free_port());
    options.args = vec![
        "--auto-tls".to_owned(),
        format!("--listen-client-urls=http://127.0.0.1:{plain},https://127.0.0.1:{secure}"),
    ];
    let mut node = Node::start(options).unwrap_or_else(|error| panic!("{error:#}"));
    let cert = node.data_dir().join("fixtures/client/cert.pem");
    let made = std::fs::read(&cert).unwrap();
    let put = || {
        let output = Command::new(kvctl())
            .arg(format!("--endpoints=https://127.0.0.1:{secure}"))
            .args(["put", "k", "v", "--insecure-skip-tls-verify"])
            .output()
            .unwrap();
        status_and_text(&output)
    };
    // etcd's certificate uses the curve P-521, which has a separate test.
    if !targets_kvd() {
        return;
    }
    assert_eq!(put(), (true, "OK\n".to_owned()));
    node.stop().unwrap();
    node.start_again().unwrap_or_else(|error| panic!("{error:#}"));
    assert_eq!(std::fs::read(&cert).unwrap(), made, "the same one again");
    assert_eq!(put(), (true, "OK\n".to_owned()));
}
