//! Client certificates, and the reasons for which a server refuses them.

use std::io::Write as _;
use std::net::TcpStream;

use super::*;

#[test]
fn only_valid_client_certificates_are_accepted() {
    let server = TlsServer::start(|ca, _| {
        vec![
            "--client-cert-auth".to_owned(),
            format!("--trusted-ca-file={}", ca.cert.display()),
            format!("--client-crl-file={}", ca.revoke("list", &[13]).unwrap().display()),
        ]
    });
    let untrusted = CertificateAuthority::new(server.dir.path(), "stranger").unwrap();
    let good = server.ca.issue("good", &client_for("good")).unwrap();
    let (ok, output) = put_with(&server, &good);
    assert!(ok, "{output}");
    let refused = |subject: &CertificateOptions<'_>, issuer: &CertificateAuthority, words: &str| {
        let (ok, output) = put_with(&server, &issuer.issue("bad", subject).unwrap());
        assert!(!ok, "{words}: {output}");
        server.wait_for_log(words);
    };
    let revoked = CertificateOptions { serial: 13, ..client_for("revoked") };
    refused(&revoked, &server.ca, "its certificate was revoked");
    let expired = CertificateOptions { expired: true, ..client_for("late") };
    refused(&expired, &server.ca, "its certificate has expired");
    let words = "its certificate is not signed by a CA in the trusted CA file";
    refused(&client_for("stranger"), &untrusted, words);
    let (ok, output) = server.kvctl(&["put", "k", "v", &server.cacert()]);
    assert!(!ok, "{output}");
    server.wait_for_log("it presented no certificate, but one is required");
    assert!(!server.node.log().contains("is the revocation list of"), "{}", server.node.log_tail());
}

/// As in etcd, a CA file is enough to make client certificates mandatory.
#[test]
fn client_certificates_can_be_restricted_to_host_names() {
    let server = TlsServer::start(|ca, _| {
        vec![
            format!("--trusted-ca-file={}", ca.cert.display()),
            "--client-cert-allowed-hostname=here.example,there.example".to_owned(),
        ]
    });
    for (hosts, is_accepted) in [(&["there.example"], true), (&["elsewhere.example"], false)] {
        let pair =
            server.ca.issue("client", &CertificateOptions { hosts, ..client_for("c") }).unwrap();
        let (ok, output) = put_with(&server, &pair);
        assert_eq!(ok, is_accepted, "{hosts:?}: {output}");
    }
    server.wait_for_log("its certificate has none of the allowed host names");
}

/// A changed revocation list applies to the next connection, also of a client that was connected
/// before.
#[test]
fn a_certificate_can_be_revoked_at_run_time() {
    let server = TlsServer::start(|ca, _| {
        vec![
            "--client-cert-auth".to_owned(),
            format!("--trusted-ca-file={}", ca.cert.display()),
            format!("--client-crl-file={}", ca.revoke("list", &[13]).unwrap().display()),
        ]
    });
    let issue = |name: &str, serial: u64| {
        server.ca.issue(name, &CertificateOptions { serial, ..client_for(name) }).unwrap()
    };
    let (lost, kept) = (issue("lost", 21), issue("kept", 22));
    let address = server.address();
    // A client that keeps its session could skip the certificate in the next handshake.
    let tls = client_with_certificate(&server.ca.cert, &lost);
    let is_served = || {
        let request =
            HttpRequest { tls: Some(tls.clone()), ..HttpRequest::get(&address, "/health") };
        request.send().is_ok_and(|answer| answer.status == 200)
    };
    for _ in 0..2 {
        assert!(is_served(), "{}", server.node.log_tail());
        let (ok, output) = put_with(&server, &lost);
        assert!(ok, "{output}");
    }

    server.ca.revoke("list", &[13, 21]).unwrap();
    assert!(!is_served(), "the certificate is accepted as before");
    let (ok, output) = put_with(&server, &lost);
    assert!(!ok, "{output}");
    server.wait_for_log("its certificate was revoked");
    let (ok, output) = put_with(&server, &kept);
    assert!(ok, "{output}");

    // An incomplete list is ignored, and the previous one stays in use.
    if server.is_kvd() {
        std::fs::write(server.dir.path().join("list.crl"), "half").unwrap();
        assert!(!put_with(&server, &lost).0);
        server.wait_for_log("the previous version stays in use");
        let (ok, output) = put_with(&server, &kept);
        assert!(ok, "{output}");
    }
    server.ca.revoke("list", &[]).unwrap();
    let (ok, output) = put_with(&server, &lost);
    assert!(ok, "{output}");

    // A list takes effect while another file cannot be used.
    if server.is_kvd() {
        std::fs::write(&server.certificate.key, "half").unwrap();
        server.ca.revoke("list", &[21]).unwrap();
        assert!(put_with(&server, &kept).0 && !put_with(&server, &lost).0);
    }
}

/// With separate listeners for HTTP pages, the revocation list also applies to those for gRPC.
#[test]
fn ghsa_3wh4_j44w_pg92_revocation_lists_apply_to_all_listeners() {
    let pages = format!("127.0.0.1:{}", free_port());
    let server = TlsServer::start(|ca, _| {
        vec![
            format!("--listen-client-http-urls=https://{pages}"),
            "--client-cert-auth".to_owned(),
            format!("--trusted-ca-file={}", ca.cert.display()),
            format!("--client-crl-file={}", ca.revoke("list", &[21]).unwrap().display()),
        ]
    });
    for (name, serial, is_accepted) in [("kept", 22, true), ("lost", 21, false)] {
        let pair =
            server.ca.issue(name, &CertificateOptions { serial, ..client_for(name) }).unwrap();
        let (ok, output) = put_with(&server, &pair);
        assert_eq!(ok, is_accepted, "{name}: {output}");
        let tls = Some(client_with_certificate(&server.ca.cert, &pair));
        let answer = HttpRequest { tls, ..HttpRequest::get(&pages, "/health") }.send();
        assert_eq!(answer.is_ok_and(|answer| answer.status == 200), is_accepted, "{name}");
    }
}

/// etcd has this option in its configuration file only.
#[test]
fn client_certificates_can_be_restricted_to_common_names() {
    if !targets_kvd() {
        return;
    }
    let server = TlsServer::start(|ca, _| {
        vec![
            format!("--trusted-ca-file={}", ca.cert.display()),
            "--client-cert-allowed-cn=reader,writer".to_owned(),
        ]
    });
    for (name, is_accepted) in
        [("reader", true), ("writer", true), ("Writer", false), ("read", false)]
    {
        let (ok, output) =
            put_with(&server, &server.ca.issue("client", &client_for(name)).unwrap());
        assert_eq!(ok, is_accepted, "{name}: {output}");
        if !is_accepted {
            let cause =
                format!("its certificate's common name \"{name}\" is not among the allowed ones");
            server.wait_for_log(&cause);
        }
    }
    // A certificate for a host of that name is not enough.
    let subject = CertificateOptions { hosts: &["reader"], ..client_for("") };
    assert!(!put_with(&server, &server.ca.issue("client", &subject).unwrap()).0);
    server.wait_for_log("its certificate's common name \"\" is not among the allowed ones");
}

/// The list may be meant for an intermediate authority, or be the wrong file.
#[test]
fn a_revocation_list_of_an_unknown_authority_is_reported() {
    let server = TlsServer::start(|ca, dir| {
        let untrusted = CertificateAuthority::new(dir, "stranger").unwrap();
        vec![
            format!("--trusted-ca-file={}", ca.cert.display()),
            format!("--client-crl-file={}", untrusted.revoke("list", &[13]).unwrap().display()),
        ]
    });
    server.wait_for_log("list.crl is the revocation list of CN=stranger, which is not in");
    let good = server.ca.issue("good", &client_for("good")).unwrap();
    assert!(put_with(&server, &good).0);
}

/// Creates a certificate of X.509 version 1, as plain `openssl x509 -req` does.
pub(super) fn of_version_1(server: &TlsServer, name: &str) -> CertificatePaths {
    let dir = server.dir.path();
    let pair = CertificatePaths {
        cert: dir.join(format!("{name}.pem")),
        key: dir.join(format!("{name}-key.pem")),
    };
    let authority = dir.join("old-ca");
    let script =
        "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=old -keyout $1.key -out $1.pem &&
        openssl req -newkey rsa:2048 -nodes -subj /CN=c -keyout $2 -out $1.csr &&
        openssl x509 -req -in $1.csr -CA $1.pem -CAkey $1.key -CAcreateserial -out $3 &&
        openssl x509 -in $3 -noout -text";
    let output = Command::new("sh")
        .args(["-c", script, "sh"])
        .args([&authority, &pair.key, &pair.cert])
        .output()
        .unwrap();
    let (ok, text) = status_and_text(&output);
    assert!(ok && text.contains("Version: 1 "), "{text}");
    pair
}

/// Creates an issuer on an elliptic curve, trusts it, and returns a client certificate that it has signed.
fn issued_by_trusted(server: &TlsServer, curve: &str, hash: &str, is_ca: bool) -> CertificatePaths {
    let dir = tempfile::tempdir_in(server.dir.path()).unwrap().keep();
    let script = format!(
        "new='-newkey ec -nodes -pkeyopt'
        openssl req -x509 $new ec_paramgen_curve:{curve} -subj /CN=issuer -keyout ca.key -out ca.pem \\
          -addext basicConstraints=CA:{is_ca} &&
        openssl req -x509 $new ec_paramgen_curve:P-256 -subj /CN=root -keyout key.pem -out cert.pem \\
          -addext basicConstraints=CA:false -CA ca.pem -CAkey ca.key -{hash}"
    );
    let output = Command::new("sh").args(["-c", &script]).current_dir(&dir).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    trust(server, &dir.join("ca.pem"));
    CertificatePaths { cert: dir.join("cert.pem"), key: dir.join("key.pem") }
}

#[test]
fn an_authority_may_sign_with_any_hash_and_other_certificates_with_none() {
    if !has_programs(&["openssl"]) {
        return;
    }
    let server = TlsServer::start(|ca, dir| {
        let trusted = dir.join("trusted.pem");
        std::fs::copy(&ca.cert, &trusted).unwrap();
        vec![format!("--trusted-ca-file={}", trusted.display())]
    });
    for (curve, hash) in
        [("P-256", "sha512"), ("P-384", "sha512"), ("P-521", "sha256"), ("P-521", "sha384")]
    {
        let (ok, output) = put_with(&server, &issued_by_trusted(&server, curve, hash, true));
        assert!(ok, "{curve} {hash}: {output}\n{}", server.node.log_tail());
    }
    let forged = issued_by_trusted(&server, "P-256", "sha256", false);
    assert!(!put_with(&server, &forged).0);
    server.wait_for_log("the CA certificate CN=issuer lacks CA:TRUE in its basic constraints");
    let issuer = |name| forged.cert.with_file_name(name);
    let pinned = CertificatePaths { cert: issuer("ca.pem"), key: issuer("ca.key") };
    assert!(put_with(&server, &pinned).0, "the trusted certificate itself is accepted");
}

/// Makes the server trust the certificates in `more` in addition to its own CA.
fn trust(server: &TlsServer, more: &Path) {
    let trusted = server.dir.path().join("trusted.pem");
    let all = [&server.ca.cert, more].map(|path| std::fs::read(path).unwrap());
    std::fs::write(trusted, all.concat()).unwrap();
}

/// As with Go's TLS library, a client may present a CA certificate or one of version 1.
#[test]
#[ignore = "slow"]
fn clients_can_present_ca_and_version_1_certificates() {
    if !has_programs(&["openssl"]) {
        return;
    }
    let mut server = TlsServer::start(|ca, dir| {
        let trusted = dir.join("trusted.pem");
        std::fs::copy(&ca.cert, &trusted).unwrap();
        vec![
            format!("--trusted-ca-file={}", trusted.display()),
            format!("--client-crl-file={}", ca.revoke("list", &[13]).unwrap().display()),
        ]
    });
    let own = CertificateAuthority::issue_self_signed(server.dir.path(), "own", &client_for("own"))
        .unwrap();
    let late = CertificateOptions { expired: true, ..client_for("late") };
    let late = CertificateAuthority::issue_self_signed(server.dir.path(), "late", &late).unwrap();
    let old = of_version_1(&server, "old");
    let address = server.address();
    let is_served = |pair: &CertificatePaths, versions: &[&'static SupportedProtocolVersion]| {
        let key = PrivateKeyDer::from_pem_file(&pair.key).unwrap();
        let key = provider().key_provider.load_private_key(key).unwrap();
        // Presented without a check, because the TLS library would reject a certificate of version
        // 1.
        let shown = rustls::sign::CertifiedKey::new(certificates(&pair.cert), key);
        let resolver = Arc::new(rustls::sign::SingleCertAndKey::from(shown));
        let tls =
            client_config_builder(&server.ca.cert, versions).with_client_cert_resolver(resolver);
        let request =
            HttpRequest { tls: Some(Arc::new(tls)), ..HttpRequest::get(&address, "/health") };
        request.send().is_ok_and(|answer| answer.status == 200)
    };
    for pair in [&own, &old] {
        assert!(
            !is_served(pair, rustls::ALL_VERSIONS),
            "it is not signed: {}",
            pair.cert.display()
        );
    }
    let words = "its certificate is not signed by a CA in the trusted CA file";
    server.wait_for_log(words);

    let all = ["own.pem", "late.pem", "old-ca.pem"].map(|name| server.dir.path().join(name));
    let bundle = server.dir.path().join("all.pem");
    std::fs::write(&bundle, all.map(|path| std::fs::read(path).unwrap()).concat()).unwrap();
    trust(&server, &bundle);
    server.node.stop().unwrap();
    server.node.start_again().unwrap_or_else(|error| panic!("{error:#}"));
    for version in [&rustls::version::TLS12, &rustls::version::TLS13] {
        for pair in [&own, &old] {
            assert!(
                is_served(pair, &[version]),
                "{}: {}",
                pair.cert.display(),
                server.node.log_tail()
            );
        }
    }
    assert!(!is_served(&late, rustls::ALL_VERSIONS));
    server.wait_for_log("its certificate has expired");
    let (ok, output) = put_with(&server, &own);
    assert!(ok, "{output}");
}

/// The error of a connection is logged, and affects no other connection.
#[test]
fn a_failed_handshake_affects_no_other_connection() {
    let server = TlsServer::start(|ca, _| vec![format!("--trusted-ca-file={}", ca.cert.display())]);
    let good = server.ca.issue("good", &client_for("good")).unwrap();
    let address = server.address();
    let tls = Some(client_with_certificate(&server.ca.cert, &good));
    let create = r#"{"create_request":{"key":"aw=="}}"#;
    let mut watch =
        HttpRequest { tls, ..HttpRequest::post(&address, "/v3/watch", create) }.send().unwrap();
    assert!(watch.line().unwrap().contains("created"));

    let begin = |bytes: &[u8]| {
        let mut stream = TcpStream::connect(&address).unwrap();
        stream.write_all(bytes).unwrap();
        stream
    };
    let _plain = begin(b"GET /health HTTP/1.1\r\n\r\n");
    server.wait_for_log("it uses plain text, but TLS is required");
    let handshake = begin(b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03");
    let untrusted = CertificateAuthority::new(server.dir.path(), "stranger").unwrap();
    assert!(!put_with(&server, &untrusted.issue("bad", &client_for("bad")).unwrap()).0);
    server.wait_for_log("its certificate is not signed by a CA in the trusted CA file");
    let [cert, key] = certificate_flags(&good);
    let cacert = format!("--cacert={}", untrusted.cert.display());
    assert!(!server.kvctl(&["put", "k", "v", &cacert, &cert, &key]).0);
    server.wait_for_log("it does not trust the CA of this member's certificate");

    let (ok, output) = put_with(&server, &good);
    assert!(ok, "{output}");
    assert!(watch.line().unwrap().contains("\"kv\""), "existing connections are served");
    drop(handshake);
    server.wait_for_log("the other side closed the connection during the handshake");
}

/// A resumed session would be accepted after its certificate has expired.
#[test]
fn sessions_with_client_certificates_are_not_resumed() {
    let server = TlsServer::start(|ca, _| vec![format!("--trusted-ca-file={}", ca.cert.display())]);
    if !targets_kvd() {
        return;
    }
    let good = server.ca.issue("good", &client_for("good")).unwrap();
    let config = client_with_certificate(&server.ca.cert, &good);
    for _ in 0..2 {
        let name = "127.0.0.1".try_into().unwrap();
        let connection = rustls::ClientConnection::new(config.clone(), name).unwrap();
        let socket = TcpStream::connect(server.address()).unwrap();
        let mut stream = rustls::StreamOwned::new(connection, socket);
        stream.write_all(b"GET /version HTTP/1.1\r\nHost: a\r\n\r\n").unwrap();
        // Tickets arrive before the response.
        std::io::Read::read_exact(&mut stream, &mut [0; 8]).unwrap();
        assert_eq!(stream.conn.handshake_kind(), Some(rustls::HandshakeKind::Full));
    }
}

/// At the other ports, the fourth ping ends the connection.
#[test]
fn pings_are_not_limited_at_a_port_with_tls_and_pages() {
    use std::io::Read as _;

    use crate::http2::{PING, PREFACE, SETTINGS, frame};

    let server = TlsServer::start(|_, _| Vec::new());
    let mut config =
        client_config_builder(&server.ca.cert, rustls::ALL_VERSIONS).with_no_client_auth();
    config.alpn_protocols = vec![b"h2".to_vec()];
    let tls = rustls::ClientConnection::new(Arc::new(config), "127.0.0.1".try_into().unwrap());
    let mut stream =
        rustls::StreamOwned::new(tls.unwrap(), TcpStream::connect(server.address()).unwrap());
    stream.write_all(&[PREFACE, &frame(SETTINGS, 0, 0, &[])].concat()).unwrap();
    for number in 0..10 {
        let (mut received, mut byte) = (Vec::new(), [0]);
        stream.write_all(&frame(PING, 0, 0, &[number; 8])).unwrap();
        while !received.ends_with(&frame(PING, 1, 0, &[number; 8])) {
            stream.read_exact(&mut byte).unwrap();
            received.push(byte[0]);
        }
    }
}
