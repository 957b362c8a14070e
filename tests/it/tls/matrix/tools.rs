//! kvctl and etcdctl: the servers that they accept, and the files of keys that they load. Members use
//! the same code for the servers that they call, and for their own keys.

use std::net::TcpListener;
use std::process::Stdio;
use std::time::Duration;

use rustls::{ServerConfig, ServerConnection};

use super::issuer::sh;
use super::*;

fn programs() -> [PathBuf; 2] {
    [harness::go_binary("etcdctl").unwrap(), kvctl()]
}

/// True if the program completes a handshake with a server that presents this chain.
fn accepts(program: &Path, issued: &Issued, version: &'static SupportedProtocolVersion) -> bool {
    let config = ServerConfig::builder_with_provider(Arc::new(provider()));
    let config = config.with_protocol_versions(&[version]).unwrap().with_no_client_auth();
    let mut config = config.with_cert_resolver(presenting(&issued.own));
    config.alpn_protocols = vec![b"h2".to_vec()];
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut command = Command::new(program);
    command.arg(format!("--endpoints=https://localhost:{}", listener.local_addr().unwrap().port()));
    command.args(["--dial-timeout=60s", "--command-timeout=60s", "get", "k", "--cacert"]);
    // Go's gRPC would ask the DNS server for the settings of a service.
    command.arg(&issued.trusted).env("GRPC_ENABLE_TXT_SERVICE_CONFIG", "false");
    let mut child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    listener.set_nonblocking(true).unwrap();
    let accepted = loop {
        match listener.accept() {
            Ok((stream, _)) => break Some(stream),
            Err(_) if child.try_wait().unwrap().is_some() => {
                break listener.accept().ok().map(|it| it.0);
            }
            Err(_) => std::thread::sleep(Duration::from_millis(1)),
        }
    };
    let mut connection = ServerConnection::new(Arc::new(config)).unwrap();
    let is_complete =
        accepted.is_some_and(|mut stream| connection.complete_io(&mut stream).is_ok());
    child.kill().unwrap();
    child.wait().unwrap();
    is_complete
}

/// The versions of TLS take turns, because each verdict starts a program.
pub(super) fn compare_servers(all: &[Issued]) {
    let mut comparison = Comparison::default();
    let servable = all.iter().filter(|issued| issued.case.chain[0].key == USUAL_KEY);
    for (issued, version) in servable.zip(VERSIONS.into_iter().cycle()) {
        let verdicts = programs().map(|program| accepts(&program, issued, version));
        comparison.add(&issued.case, &format!("server, {:?}", version.version), verdicts);
    }
    comparison.finish();
}

#[test]
fn the_host_of_a_server_is_matched_as_by_etcdctl() {
    if !has_tools() {
        return;
    }
    let names =
        ["DNS:LocalHost", "DNS:a,DNS:localhost", "DNS:localhost.", "DNS:*", "DNS:*.localhost"];
    let mut cases = cases::named(&names);
    cases.push(
        Case::usual().with(0, "subjectAltName=IP:127.0.0.1").with_options(0, "-subj /CN=localhost"),
    );
    let mut issuer = Issuer::new();
    compare_servers(&cases.into_iter().map(|case| issuer.issue(case)).collect::<Vec<_>>());
}

#[test]
#[ignore = "slow"]
fn files_of_keys_are_loaded_as_by_etcdctl() {
    if !has_tools() {
        return;
    }
    let of_all = [
        "cat",
        "openssl pkey -text",
        "sed 's/$/\\r/'",
        "sed 's/ PRIVATE/ EC PRIVATE/'",
        "openssl pkey -pubout",
        "openssl pkey -outform DER",
        "openssl pkey -aes128 -passout pass:secret",
    ];
    let of_curves = [
        "openssl ec",
        "{ openssl ecparam -name prime256v1; openssl ec; }",
        "openssl ec | sed 's/ EC PRIVATE/ PRIVATE/'",
        "openssl ec -no_public",
        "openssl ec -no_public | openssl pkcs8 -topk8 -nocrypt",
        "openssl ec -conv_form compressed",
        "openssl ec -param_enc explicit",
    ];
    let mut issuer = Issuer::new();
    let all = cases::KEYS.map(|key| issuer.issue(Case::usual().with_key(0, key)));
    let servers = Servers::start(&mut issuer, &all, |_| {});
    let mut comparison = Comparison::default();
    for Issued { case, own, .. } in &all {
        let more = match case.chain[0].key.split(' ').next() {
            Some("EC") => &of_curves[..],
            Some("RSA") => &["openssl rsa -traditional"],
            _ => &[],
        };
        for conversion in of_all.iter().chain(more) {
            sh(issuer.dir(), &format!("cat {} | {conversion} >key", own.key.display()));
            let own = CertificatePaths { cert: own.cert.clone(), key: issuer.dir().join("key") };
            let gets_in = |program: PathBuf| {
                let mut command = Command::new(program);
                command.arg(format!("--endpoints=https://127.0.0.1:{}", servers.nodes[1].1));
                command.args([
                    "--dial-timeout=60s",
                    "--command-timeout=60s",
                    "get",
                    "k",
                    "--cacert",
                ]);
                command.arg(&servers.ca.cert).args(certificate_flags(&own));
                command.output().unwrap().status.success()
            };
            comparison.add(case, conversion, programs().map(gets_in));
        }
    }
    comparison.finish();
}
