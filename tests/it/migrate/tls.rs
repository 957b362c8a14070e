//! Migration from a running member over TLS, with a client certificate if the member requires one.

use harness::certs::{CertificateAuthority, CertificateOptions};
use harness::{free_port, has_etcd};

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn migration_presents_a_client_certificate() {
    let dir = tempfile::tempdir().unwrap();
    let ca = CertificateAuthority::new(dir.path(), "ca").unwrap();
    let server = ca.issue("server", &CertificateOptions::default()).unwrap();
    ca.issue("me", &CertificateOptions::default()).unwrap();
    let port = free_port();
    let mut options = NodeOptions::new(Target::Kvd);
    let plain = options.client_port;
    options.args = vec![
        format!("--listen-client-urls=http://127.0.0.1:{plain},https://127.0.0.1:{port}"),
        format!("--cert-file={}", server.cert.display()),
        format!("--key-file={}", server.key.display()),
        format!("--trusted-ca-file={}", ca.cert.display()),
        "--client-cert-auth".to_owned(),
    ];
    let node = Node::start(options).unwrap();
    let mut client = Client::connect(&node.endpoint()).await.unwrap();
    client.kv.put(put("k", "v", 0)).await.unwrap();

    let endpoint = format!("127.0.0.1:{port}");
    // No server runs at the first endpoint.
    let from = format!("https://127.0.0.1:{},https://{endpoint}", free_port());
    let migrate = ["migrate", "--from", &from, "--data-dir=made", "--cacert=ca.pem"];
    let stderr = refusal(&migrate, dir.path());
    let words = format!("{endpoint}: the server requires a client certificate; pass --cert and");
    assert!(stderr.contains("cannot request a snapshot (") && stderr.contains(&words), "{stderr}");
    assert!(!dir.path().join("made").exists());
    let stderr =
        succeed(&[&migrate[..], &["--cert=me.pem", "--key=me-key.pem"]].concat(), dir.path());
    assert!(stderr.ends_with(", 1 keys at revision 2\n"), "{stderr}");
}

/// The certificate that etcd makes with `--auto-tls` is on P-521, and is an authority itself.
#[test]
fn data_is_migrated_from_a_member_with_auto_tls() {
    if !has_etcd() {
        return;
    }
    let port = free_port();
    let options = NodeOptions::new(Target::Etcd);
    let urls = format!("http://127.0.0.1:{},https://127.0.0.1:{port}", options.client_port);
    let options = options.arg("--auto-tls").arg(format!("--listen-client-urls={urls}"));
    let node = Node::start(options).unwrap_or_else(|error| panic!("{error:#}"));
    let dir = tempfile::tempdir().unwrap();
    let from = format!("https://127.0.0.1:{port}");
    let cert = node.data_dir().join("fixtures/client/cert.pem");
    let cacert = format!("--cacert={}", cert.display());
    for (made, access) in [("one", cacert.as_str()), ("two", "--insecure-skip-tls-verify")] {
        let made = format!("--data-dir={made}");
        let stderr = succeed(&["migrate", "--from", &from, &made, access], dir.path());
        assert!(stderr.ends_with(" keys at revision 1\n"), "{stderr}");
    }
    let other = CertificateAuthority::new(dir.path(), "other").unwrap();
    let cacert = format!("--cacert={}", other.cert.display());
    let stderr = refusal(&["migrate", "--from", &from, "--data-dir=three", &cacert], dir.path());
    let words = "the server's certificate is not signed by a trusted CA; pass the certificate of \
                 the CA that signed it as --cacert";
    assert!(stderr.contains(words), "{stderr}");
}
