//! Errors of TLS connections: those of kvctl, and those in the server's log.

use std::io::{Read, Write};
use std::net::TcpStream;

use harness::WAIT_TIMEOUT;
use harness::certs::{CertificateAuthority, CertificateOptions};
use harness::http::HttpRequest;

use super::*;

/// Runs kvctl, which must fail with one line that contains these words.
fn fails(server: &TlsServer, endpoint: &str, args: &[&str], words: &[&str]) {
    let output = Command::new(kvctl())
        .arg(format!("--endpoints={endpoint}"))
        .args(["get", "k"])
        .args(args)
        .output()
        .unwrap();
    let (ok, text) = status_and_text(&output);
    assert!(!ok, "{text}");
    for words in words {
        assert!(text.contains(words), "no {words:?} in {text:?}\n{}", server.node.log_tail());
    }
    assert_eq!(text.lines().count(), 1, "{text}");
}

#[test]
fn an_unexpected_server_is_reported() {
    let server = TlsServer::start(|_, _| Vec::new());
    let address = server.address();
    let (secure, plain) = (format!("https://{address}"), server.node.endpoint());
    let untrusted = CertificateAuthority::new(server.dir.path(), "stranger").unwrap();
    let other_ca = format!("--cacert={}", untrusted.cert.display());
    let cacert = server.cacert();
    let not_signed = "the server's certificate is not signed by a trusted CA";
    let issuer =
        ": it was signed by CN=ca, and --cacert contains CN=stranger; pass the certificate";
    fails(&server, &secure, &[&other_ca], &[not_signed, issuer]);
    // A new authority with the same name, and another key.
    let twins = tempfile::tempdir().unwrap();
    let twin = format!(
        "--cacert={}",
        CertificateAuthority::new(twins.path(), "ca").unwrap().cert.display()
    );
    fails(
        &server,
        &secure,
        &[&twin],
        &[
            not_signed,
            "CN=ca, and the CA of this name in --cacert has another key; get the current \
             certificate",
        ],
    );

    // Plain text to the TLS port, and TLS to the plain port.
    let needs_tls =
        "it requires TLS, and the connection did not use it; write https:// before the address";
    fails(&server, &format!("http://{address}"), &[], &[needs_tls]);
    server.wait_for_log("it uses plain text, but TLS is required");
    fails(&server, &plain.replace("http", "https"), &[&cacert], &["http://"]);
    // etcd distinguishes HTTP/1 and HTTP/2 before it detects TLS.
    if !targets_kvd() {
        return;
    }
    let mut response = HttpRequest::get(&address, "/health").send().unwrap();
    assert_eq!(response.status, 400);
    assert_eq!(response.text().unwrap(), "Client sent an HTTP request to an HTTPS server.\n");
    // After an answer that is not HTTP/2, a gRPC client would report a broken server instead of
    // trying again.
    let mut stream = TcpStream::connect(&address).unwrap();
    stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").unwrap();
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).unwrap();
    assert_eq!(answer, b"");
}

/// Probes do this all the time.
#[test]
fn port_probes_are_logged_at_debug_level() {
    let server = TlsServer::start(|_, _| vec!["--log-level=debug".to_owned()]);
    drop(TcpStream::connect(server.address()).unwrap());
    server.wait_for_log("closed its connection before the TLS handshake");
    assert!(!server.node.log().contains("it uses plain text"), "{}", server.node.log_tail());
}

#[test]
fn an_expired_server_certificate_is_reported() {
    let server = TlsServer::start_with(
        &CertificateOptions { expired: true, ..CertificateOptions::default() },
        |_, _| Vec::new(),
    );
    let secure = format!("https://{}", server.address());
    let words =
        ["the server's certificate has expired (on 20", "issue a new certificate for the server"];
    fails(&server, &secure, &[&server.cacert()], &words);
    server.wait_for_log("it reports that this member's certificate has expired");
}

#[test]
fn a_server_certificate_for_another_host_is_reported() {
    let server = TlsServer::start_with(
        &CertificateOptions { hosts: &["pi.example"], ..CertificateOptions::default() },
        |_, _| Vec::new(),
    );
    let secure = format!("https://{}", server.address());
    let words = ["the server's certificate is for another host", "pi.example"];
    fails(&server, &secure, &[&server.cacert()], &words);
}

#[test]
fn a_refused_client_gets_the_reason() {
    let server = TlsServer::start(|ca, _| vec![format!("--trusted-ca-file={}", ca.cert.display())]);
    // etcd closes the connection before its error arrives.
    if !targets_kvd() {
        return;
    }
    let secure = format!("https://{}", server.address());
    let cacert = server.cacert();
    let words = "the server requires a client certificate; pass --cert and --key";
    fails(&server, &secure, &[&cacert], &[words]);
    server.wait_for_log("it presented no certificate, but one is required");
    let untrusted = CertificateAuthority::new(server.dir.path(), "stranger").unwrap();
    let refused = |pair: &CertificatePaths, words: &str, logged: &str| {
        let [cert, key] = certificate_flags(pair);
        fails(&server, &secure, &[&cacert, &cert, &key], &[words]);
        server.wait_for_log(logged);
    };
    refused(
        &untrusted.issue("client", &client_for("c")).unwrap(),
        "the server does not trust the CA that signed --cert",
        "its certificate is not signed by a CA in the trusted CA file",
    );
    let expired = CertificateOptions { expired: true, ..client_for("c") };
    refused(
        &server.ca.issue("client", &expired).unwrap(),
        "the certificate of --cert has expired",
        "its certificate has expired",
    );
}

/// Returns the log of a kvd that must not start with these files.
fn refusal(cert: &Path, key: &Path) -> String {
    let mut options = NodeOptions::new(Target::Kvd);
    options.args =
        vec![format!("--cert-file={}", cert.display()), format!("--key-file={}", key.display())];
    let mut node = Node::prepare(options).unwrap();
    node.spawn().unwrap();
    let status = node.wait_exit(WAIT_TIMEOUT).unwrap();
    assert_eq!(status.code(), Some(1), "{}", node.log());
    assert!(!node.data_dir().exists(), "the data directory was left alone");
    node.log()
}

/// The error of a server that cannot start names the file and the reason.
#[test]
fn unusable_certificate_files_are_reported() {
    let dir = tempfile::tempdir().unwrap();
    let ca = CertificateAuthority::new(dir.path(), "ca").unwrap();
    let one = ca.issue("one", &CertificateOptions::default()).unwrap();
    for (cert, key, words) in [
        (&dir.path().join("none.pem"), &one.key, "no such file or directory; check the path"),
        (&one.key, &one.key, "holds no certificate (PEM)"),
        (&one.cert, &one.cert, "holds no private key (PEM)"),
    ] {
        let log = refusal(cert, key);
        assert!(log.contains(words), "no {words:?} in {log}");
    }
}

/// A server may have a certificate of X.509 version 1, as plain `openssl x509 -req` makes it.
/// Clients that check names refuse it, and the server's log gives the reason.
#[test]
#[ignore = "slow"]
fn a_server_certificate_of_version_1_is_reported() {
    if !has_programs(&["openssl"]) {
        return;
    }
    let server = TlsServer::start(|_, _| Vec::new());
    let old = clients::of_version_1(&server, "old");
    let mut options = NodeOptions::new(Target::from_env().unwrap());
    let (plain, secure) = (options.client_port, free_port());
    options.args = vec![
        format!("--listen-client-urls=http://127.0.0.1:{plain},https://127.0.0.1:{secure}"),
        format!("--cert-file={}", old.cert.display()),
        format!("--key-file={}", old.key.display()),
    ];
    let node = Node::start(options).unwrap_or_else(|error| panic!("{error:#}"));
    let secure = format!("https://127.0.0.1:{secure}");
    let output = Command::new(kvctl())
        .args(["--endpoints", &secure, "--insecure-skip-tls-verify", "put", "a", "1"])
        .output()
        .unwrap();
    assert_eq!(status_and_text(&output), (true, "OK\n".to_owned()));
    let words = "the server's certificate is of X.509 version 1, which cannot name a host; create \
                 it with";
    fails(&server, &secure, &[&format!("--cacert={}", old.cert.display())], &[words]);
    if server.is_kvd() {
        assert!(node.log().contains("is an X.509 version 1 certificate"), "{}", node.log_tail());
        assert!(node.log().contains("openssl x509 -req -extfile"), "{}", node.log_tail());
    }
}

/// kvd and kvctl report this before they connect.
#[test]
fn unsupported_keys_are_reported() {
    if !has_programs(&["openssl"]) {
        return;
    }
    let server = TlsServer::start(|_, _| Vec::new());
    let dir = server.dir.path();
    let made = |name: &str, kind: &[&str]| {
        let pair = CertificatePaths {
            cert: dir.join(format!("{name}.pem")),
            key: dir.join(format!("{name}-key.pem")),
        };
        let mut openssl = Command::new("openssl");
        openssl.args(["req", "-x509", "-nodes", "-subj=/CN=odd", "-newkey"]).args(kind);
        openssl.arg("-out").arg(&pair.cert).arg("-keyout").arg(&pair.key);
        assert!(openssl.output().expect("openssl makes the keys").status.success());
        pair
    };
    let good = server.ca.issue("good", &CertificateOptions::default()).unwrap();
    let mixed = CertificatePaths { cert: server.certificate.cert.clone(), key: good.key };
    for (pair, words) in [
        (mixed, "DIR/good-key.pem is not the key of DIR/server.pem"),
        (
            made("short", &["rsa:1024"]),
            "DIR/short-key.pem holds a key that cannot be used (by DIR/short.pem, it is RSA with 1024 bits); make \
             one of P-256, or of RSA with 2048 to 4096 bits",
        ),
    ] {
        let words = words.replace("DIR", &dir.display().to_string());
        let log = refusal(&pair.cert, &pair.key);
        assert!(log.contains(&words), "no {words:?} in {log}");
        let [cert, key] = certificate_flags(&pair);
        let secure = format!("https://{}", server.address());
        fails(&server, &secure, &[&server.cacert(), &cert, &key], &[&words]);
    }
}
