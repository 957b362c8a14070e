//! Client certificates that name a user. `TARGET=etcd` runs the same tests against etcd.

use super::*;

/// Starts a server where `root` has a password, and `alice`, who may read `a`, has none.
fn start_with_users() -> TlsServer {
    let server = TlsServer::start(|ca, _| {
        vec!["--client-cert-auth".to_owned(), format!("--trusted-ca-file={}", ca.cert.display())]
    });
    let endpoint = format!("--endpoints={}", server.node.endpoint());
    for command in [
        "put a 1",
        "put b 1",
        "role add reader",
        "role grant-permission reader read a",
        "user add alice --no-password",
        "user grant-role alice reader",
        "user add root:root",
        "user grant-role root root",
        "auth enable",
    ] {
        let args = [endpoint.as_str()].into_iter().chain(command.split(' '));
        let (ok, text) = status_and_text(&Command::new(kvctl()).args(args).output().unwrap());
        assert!(ok, "{command}: {text}");
    }
    server
}

fn named(server: &TlsServer, name: &str) -> CertificatePaths {
    server.ca.issue(name, &client_for(name)).unwrap()
}

fn run(server: &TlsServer, pair: &CertificatePaths, args: &[&str]) -> (bool, String) {
    let [cert, key] = certificate_flags(pair);
    let cacert = server.cacert();
    server.kvctl(&[args, &[cacert.as_str(), &cert, &key]].concat())
}

#[test]
fn a_certificate_authenticates_the_user_that_it_names() {
    let server = start_with_users();
    let alice = named(&server, "alice");
    assert_eq!(run(&server, &alice, &["get", "a"]), (true, "a\n1\n".to_owned()));
    for refused in [&["get", "b"][..], &["put", "a", "2"], &["user", "list"]] {
        let (ok, text) = run(&server, &alice, refused);
        assert!(!ok && text.contains("permission denied"), "{refused:?}: {text}");
    }
    // A token overrides the certificate.
    let as_root = ["--user=root:root", "put", "b", "2"];
    assert_eq!(run(&server, &alice, &as_root), (true, "OK\n".to_owned()));
    // An unknown name in a certificate has no permissions, and a client without a certificate has
    // no user.
    let (ok, text) = run(&server, &named(&server, "mallory"), &["get", "a"]);
    assert!(!ok && text.contains("permission denied"), "{text}");
    let endpoint = format!("--endpoints={}", server.node.endpoint());
    let output = Command::new(kvctl()).args([&endpoint, "get", "a"]).output().unwrap();
    let (ok, text) = status_and_text(&output);
    assert!(!ok && text.contains("user name is empty"), "{text}");
}

/// The gateway does not use the name in a client certificate.
#[test]
fn cve_2018_16886_the_gateway_ignores_names_in_certificates() {
    let server = start_with_users();
    let root = named(&server, "root");
    assert!(run(&server, &root, &["put", "a", "2"]).0, "gRPC uses the name in the certificate");
    let address = server.address();
    let tls = Some(client_with_certificate(&server.ca.cert, &root));
    let request =
        HttpRequest { tls, ..HttpRequest::post(&address, "/v3/kv/range", r#"{"key":"YQ=="}"#) };
    let mut answer = request.send().unwrap();
    let text = answer.text().unwrap();
    assert_eq!(answer.status, 400, "{text}");
    assert!(text.contains("CommonName of client"), "{text}");
}
