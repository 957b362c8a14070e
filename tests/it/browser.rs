//! Browsers use their certificate or password for a member, and web pages of other origins cannot.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use harness::http::HttpRequest;
use harness::{Client, Node, NodeOptions, Target, free_port, has_programs};
use proto::etcdserverpb::PutRequest;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};

use crate::devices::Device;
use crate::join::WorkDir;

type Headers<'a> = &'a [(&'a str, &'a str)];

const PUT: &str = r#"{"key":"aw=="}"#;
const OTHER: (&str, &str) = ("Origin", "https://other.example");
const CROSS_SITE: (&str, &str) = ("Sec-Fetch-Site", "cross-site");
const NAVIGATE: (&str, &str) = ("Sec-Fetch-Mode", "navigate");
const LINK: Headers<'_> = &[CROSS_SITE, NAVIGATE, ("Sec-Fetch-Dest", "document")];

pub(crate) fn has_browser() -> bool {
    // Debian's packages: chromium-driver, python3-selenium, libnss3-tools and firefox-esr.
    has_programs(&["chromedriver", "certutil", "firefox-esr"])
}

/// Runs a script of `tests/browser`, and returns its output.
pub(crate) fn browse(script: &str, args: &[&str]) -> String {
    let script = format!("{}/browser/{script}", env!("CARGO_MANIFEST_DIR"));
    let output =
        Command::new("/usr/bin/python3").args(["-B", &script]).args(args).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// Returns the configuration of a client that has the files `STEM.crt` and `STEM.key`.
#[expect(deprecated, reason = "the key exchange does not matter here")]
pub(crate) fn tls_client(ca: &Path, stem: &Path) -> Arc<ClientConfig> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(ca).unwrap()).unwrap();
    let certificate = CertificateDer::from_pem_file(stem.with_added_extension("crt")).unwrap();
    let key = PrivateKeyDer::from_pem_file(stem.with_added_extension("key")).unwrap();
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = ClientConfig::builder_with_provider(provider);
    let builder = builder.with_safe_default_protocol_versions().unwrap();
    let builder = builder.with_root_certificates(roots);
    Arc::new(builder.with_client_auth_cert(vec![certificate], key).unwrap())
}

#[test]
#[ignore = "slow"]
fn a_certificate_is_refused_from_origins_that_are_not_named() {
    let (work_dir, metrics) = (WorkDir::new(), format!("https://127.0.0.1:{}", free_port()));
    let options = format!("--cors=*,null,https://UI.example:443/ --listen-metrics-urls={metrics}");
    let member = work_dir.start("a", &format!("init {options}"));
    member.kvctl("put k mine");
    let (own, pki) = (format!("https://{}", member.address), member.data_dir.join("pki"));
    let tls = Some(tls_client(&pki.join("ca.crt"), &pki.join("client")));
    let send = |request: HttpRequest<'_>, headers: Headers<'_>| {
        HttpRequest { tls: tls.clone(), headers, ..request }.send().unwrap()
    };
    let without_tls = format!("http://{}", member.address);
    let refused: &[Headers<'_>] = &[
        &[OTHER, CROSS_SITE, ("Content-Type", "text/plain")],
        &[OTHER, ("Content-Type", "application/grpc")],
        &[OTHER, ("Upgrade", "websocket")],
        &[OTHER, ("Sec-Fetch-Site", "none")],
        &[("Origin", "null")],
        &[("Origin", "https://127.0.0.1")],
        &[("Origin", "https://ui.example.org")],
        &[("Origin", "http://ui.example")],
        &[("Origin", &without_tls)],
        &[("Sec-Fetch-Site", "same-site")],
        &[CROSS_SITE, NAVIGATE, ("Sec-Fetch-Dest", "iframe")],
    ];
    for headers in refused {
        for path in ["/v3/kv/put", "/v3beta/kv/put", "/etcdserverpb.KV/Put"] {
            assert_eq!(
                send(HttpRequest::post(&own, path, PUT), headers).status,
                403,
                "{headers:?}"
            );
        }
        for (url, path) in [(&own, "/status"), (&own, "/debug/vars"), (&metrics, "/metrics")] {
            assert_eq!(send(HttpRequest::get(url, path), headers).status, 403, "{headers:?}");
        }
    }
    assert_eq!(send(HttpRequest::get(&own, "/status"), LINK).status, 200);
    assert_eq!(send(HttpRequest::get(&own, "/debug/vars"), LINK).status, 403);
    assert_eq!(send(HttpRequest::post(&own, "/v3/kv/put", PUT), LINK).status, 403);
    assert_eq!(member.kvctl("get k --print-value-only"), "mine");

    let named = ("Origin", "https://ui.example");
    let served: &[Headers<'_>] = &[
        &[],
        // The fetch of Node.js.
        &[("Sec-Fetch-Mode", "cors")],
        &[("Sec-Fetch-Site", "none")],
        &[("Origin", &own)],
        &[("Origin", "https://proxy.example"), ("Sec-Fetch-Site", "same-origin")],
        &[named, CROSS_SITE],
    ];
    for headers in served {
        let response = send(HttpRequest::post(&own, "/v3/kv/put", PUT), headers);
        let allowed = ["origin", "credentials"]
            .map(|name| response.header(&format!("access-control-allow-{name}")));
        let expected = match headers.contains(&named) {
            true => [Some(named.1), Some("true")],
            false => [Some("*"), None],
        };
        assert_eq!((response.status, allowed), (200, expected), "{headers:?}");
    }
}

#[tokio::test]
async fn without_certificates_only_passwords_and_the_peer_port_are_refused() {
    let node = Node::start(NodeOptions::new(Target::Kvd)).unwrap();
    let (clients, peers) = (node.endpoint(), node.peer_url());
    let status = |request: HttpRequest<'_>, headers: Headers<'_>| {
        HttpRequest { headers, ..request }.send().unwrap().status
    };
    let password = ("Authorization", "Basic cm9vdDpwdw==");
    assert_eq!(status(HttpRequest::post(&clients, "/v3/kv/put", PUT), &[OTHER, CROSS_SITE]), 200);
    assert_eq!(status(HttpRequest::get(&clients, "/status"), &[password]), 200);
    assert_eq!(status(HttpRequest::get(&clients, "/status"), &[password, OTHER]), 403);
    assert_eq!(status(HttpRequest::get(&peers, "/members"), &[]), 200);
    for headers in [[OTHER], [("Origin", &peers)], [("Sec-Fetch-Site", "same-origin")]] {
        assert_eq!(status(HttpRequest::post(&peers, "/kvd.peer.Peer/Vote", ""), &headers), 403);
    }

    // A put over HTTP/2 has a path of its own through the member.
    let mut client = Client::connect(&clients).await.unwrap();
    let mut put = tonic::Request::new(PutRequest { key: b"k".into(), ..Default::default() });
    put.metadata_mut().insert("origin", OTHER.1.parse().unwrap());
    put.metadata_mut().insert("authorization", password.1.parse().unwrap());
    client.kv.put(put).await.unwrap_err();
}

#[test]
fn in_chromium_only_a_named_origin_uses_the_certificate() {
    if !has_browser() {
        return;
    }
    let (work_dir, port) = (WorkDir::new(), free_port().to_string());
    let member = work_dir.start("a", &format!("init --cors=*,http://other.test:{port}"));
    member.kvctl("member list");
    let pki = member.data_dir.join("pki");
    let export = "pkcs12 -export -in client.crt -inkey client.key -passout pass:pw -out client.p12";
    let exported = Command::new("openssl").args(export.split(' ')).current_dir(&pki).status();
    assert!(exported.unwrap().success());
    let [ca, bundle] = ["ca.crt", "client.p12"].map(|name| pki.join(name).display().to_string());
    let url = format!("https://{}", member.address);
    let output = browse("other_site.py", &[&url, &port, &ca, &bundle, "pw"]);
    let expected =
        "named reads: True\nsame-site reads: False\ncross-site reads: False\nlink: kvd: ";
    assert!(output.starts_with(expected), "{output}");
    let keys = member.kvctl("get --prefix --keys-only ");
    let keys: Vec<&str> = keys.split_whitespace().collect();
    assert_eq!(keys, ["named/form", "named/grpc", "named/json", "named/text"]);
}

#[test]
fn chromium_and_firefox_use_the_certificate_of_a_device() {
    if !has_browser() {
        return;
    }
    let (work_dir, port) = (WorkDir::new(), free_port().to_string());
    let member = work_dir.start("a", &format!("init --cors=http://127.0.0.1:{port}"));
    let phone = Device::issue(&member, "phone --status-only");
    let files = ["cacert", "pkcs12", "pkcs12_password"].map(|field| phone.field(field));
    let url = format!("https://{}/status", member.address);
    assert!(browse("page_title.py", &[&[&url[..]], &files[..]].concat()).starts_with("kvd: "));
    assert_eq!(browse("firefox.py", &[&[&url[..], &port], &files[..]].concat()), "200\n");
}
