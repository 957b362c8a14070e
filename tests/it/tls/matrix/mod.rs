//! Asks a real etcd and kvd about the same certificates, and etcdctl and kvctl. The verdicts are equal,
//! except where `docs/reference/differences.md` says that kvd refuses more.

mod cases;
mod issuer;
mod revocations;
mod tools;

use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};

use self::issuer::{Case, Issued, Issuer, USUAL_KEY};
use harness::{can_unshare, go_program, has_programs};

use super::*;

const VERSIONS: [&SupportedProtocolVersion; 2] = [&TLS12, &TLS13];

#[derive(Clone, Copy, Debug)]
enum Port {
    Clients,
    Peers,
}

/// An etcd and a kvd with the same settings for both of their ports.
struct Servers {
    ca: CertificateAuthority,
    /// Each with its TLS port for clients.
    nodes: [(Node, u16); 2],
}

/// Pairs of verdicts, by etcd and by kvd.
#[derive(Default)]
struct Comparison {
    accepted: usize,
    refused: usize,
    differences: Vec<String>,
}

fn has_etcd() -> bool {
    harness::has_etcd() && go_program("etcdctl").is_some()
}

/// Loads a chain without any check of it.
fn presenting(own: &CertificatePaths) -> Arc<SingleCertAndKey> {
    let key = PrivateKeyDer::from_pem_file(&own.key).unwrap();
    let key = provider().key_provider.load_private_key(key).unwrap();
    Arc::new(CertifiedKey::new(certificates(&own.cert), key).into())
}

impl Servers {
    /// Starts both with trust in the authorities of these chains.
    fn start(issuer: &mut Issuer, all: &[Issued], change: impl Fn(&mut NodeOptions)) -> Self {
        let ca = CertificateAuthority::new(issuer.dir(), "ca").unwrap();
        let own = ca.issue("server", &CertificateOptions::default()).unwrap();
        let trusted =
            all.iter().flat_map(|it| it.case.trusted.iter().map(|level| &it.chain[*level].cert));
        let trusted = issuer.join(trusted.collect::<std::collections::BTreeSet<_>>().into_iter());
        let start = |target| {
            let (mut options, port) = (NodeOptions::new(target), free_port());
            let plain = options.client_port;
            options.has_peer_tls = true;
            options.args = vec![format!(
                "--listen-client-urls=http://127.0.0.1:{plain},https://127.0.0.1:{port}"
            )];
            for prefix in ["--", "--peer-"] {
                options.args.extend([
                    format!("{prefix}cert-file={}", own.cert.display()),
                    format!("{prefix}key-file={}", own.key.display()),
                    format!("{prefix}trusted-ca-file={}", trusted.display()),
                    format!("{prefix}client-cert-auth"),
                ]);
            }
            change(&mut options);
            (Node::start(options).unwrap_or_else(|error| panic!("{error:#}")), port)
        };
        Self { nodes: [Target::Etcd, Target::Kvd].map(start), ca }
    }

    /// Returns whether etcd and kvd answer a request with this chain.
    fn verdicts(
        &self,
        issued: &Issued,
        port: Port,
        version: &'static SupportedProtocolVersion,
    ) -> [bool; 2] {
        self.nodes.each_ref().map(|(node, for_clients)| {
            let address = match port {
                Port::Clients => format!("127.0.0.1:{for_clients}"),
                Port::Peers => format!("127.0.0.1:{}", node.options().peer_port),
            };
            if issued.case.chain[0].key != USUAL_KEY {
                return self.answers_curl(&address, &issued.own, version);
            }
            let tls = client_config_builder(&self.ca.cert, &[version]);
            let tls = Some(Arc::new(tls.with_client_cert_resolver(presenting(&issued.own))));
            let answer = HttpRequest { tls, ..HttpRequest::get(&address, "/version") }.send();
            answer.is_ok_and(|answer| answer.status == 200)
        })
    }

    /// curl signs with any kind of key.
    fn answers_curl(
        &self,
        address: &str,
        own: &CertificatePaths,
        version: &SupportedProtocolVersion,
    ) -> bool {
        let version = if *version == TLS12 { "1.2" } else { "1.3" };
        let mut curl = Command::new("curl");
        curl.args(["-sf", "--http1.1", "--noproxy", "*", "--ciphers", "DEFAULT@SECLEVEL=0"]);
        curl.args([&format!("--tlsv{version}"), "--tls-max", version, "--cacert"])
            .arg(&self.ca.cert);
        curl.arg("--cert").arg(&own.cert).arg("--key").arg(&own.key);
        curl.arg(format!("https://{address}/version")).output().unwrap().status.success()
    }
}

impl Comparison {
    fn add(&mut self, case: &Case, place: &str, [etcd, kvd]: [bool; 2]) {
        match (etcd, kvd, case.difference) {
            (true, true, _) => self.accepted += 1,
            (false, false, _) => self.refused += 1,
            (true, false, Some(words)) => {
                assert!(
                    include_str!("../../../../docs/reference/differences.md").contains(words),
                    "{words}"
                );
            }
            _ => self.differences.push(format!("{place}: etcd {etcd}, kvd {kvd}: {}", case.name)),
        }
    }

    /// Each verdict must be given to a fifth of the cases, or else the set-up is at fault.
    #[expect(clippy::print_stdout, reason = "shows the counts with --nocapture")]
    fn finish(self) {
        let Self { accepted, refused, differences } = self;
        println!("both accept {accepted}, and both refuse {refused}");
        assert!(differences.is_empty(), "{}", differences.join("\n"));
        assert!(accepted.min(refused) * 5 > accepted + refused, "{accepted} and {refused}");
    }
}

/// Issues the cases, and compares the verdicts at these ports, with both versions of TLS.
fn compare(
    cases: Vec<Case>,
    ports: &[Port],
    change: impl Fn(&mut NodeOptions),
) -> (Issuer, Vec<Issued>) {
    let mut issuer = Issuer::new();
    let all: Vec<Issued> = cases.into_iter().map(|case| issuer.issue(case)).collect();
    let servers = Servers::start(&mut issuer, &all, change);
    let mut comparison = Comparison::default();
    for issued in &all {
        for (port, version) in ports.iter().flat_map(|port| VERSIONS.map(|it| (*port, it))) {
            let place = format!("{port:?}, {:?}", version.version);
            comparison.add(&issued.case, &place, servers.verdicts(issued, port, version));
        }
    }
    comparison.finish();
    (issuer, all)
}

/// True if the machine has the programs that the comparisons run.
fn has_tools() -> bool {
    has_etcd() && has_programs(&["openssl", "curl", "faketime"])
}

#[test]
#[ignore = "slow"]
fn chains_of_clients_peers_and_servers_are_judged_as_by_etcd() {
    if !has_tools() {
        return;
    }
    let any_address =
        |options: &mut NodeOptions| options.args.push("--peer-skip-client-san-verification".into());
    let (_issuer, all) = compare(cases::all(), &[Port::Clients, Port::Peers], any_address);
    tools::compare_servers(&all);
}

#[test]
#[ignore = "slow"]
fn allowed_host_names_are_matched_as_by_etcd() {
    if !has_tools() {
        return;
    }
    let names = [
        "DNS:north.lan",
        "DNS:NORTH.Lan",
        "DNS:north.lan.",
        "DNS:*.lan",
        "DNS:*.lan.",
        "DNS:*",
        "DNS:*.*",
        "DNS:n*.lan",
        "DNS:north.*",
        "DNS:lan",
        "DNS:a.b.example",
        "DNS:a.b.example.",
        "DNS:*.b.example",
        "DNS:*.example",
        "DNS:*.*.example",
        "DNS:pi_1.home",
        "DNS:-odd.home",
        "DNS:*.home",
        "IP:10.0.0.1",
        "IP:::ffff:10.0.0.1",
        "DNS:10.0.0.1",
        "IP:10.0.0.2",
        "IP:fd00::1",
        "URI:https://north.lan",
    ];
    compare(cases::named(&names), &[Port::Clients, Port::Peers], |options| {
        let allowed = "north.lan,a.b.example.,pi_1.home,-odd.home,10.0.0.1,[fd00::1]";
        options.args.extend([
            format!("--client-cert-allowed-hostname={allowed}"),
            format!("--peer-cert-allowed-hostname={allowed}"),
            "--peer-skip-client-san-verification".to_owned(),
        ]);
    });
}

/// Both servers get a hosts file of their own, so that no DNS server is asked.
#[test]
fn the_address_of_a_peer_is_checked_as_by_etcd() {
    if !has_tools() {
        return;
    }
    if !can_unshare(&["--map-root-user", "--mount"]) {
        return;
    }
    let hosts = tempfile::NamedTempFile::new().unwrap();
    let lines = "127.0.0.1 localhost\n127.0.0.1 alias north.rack.test\n127.0.0.9 far.other.test\n";
    std::fs::write(&hosts, lines).unwrap();
    let names = [
        "IP:127.0.0.1",
        "IP:::ffff:127.0.0.1",
        "IP:127.0.0.9",
        "DNS:north.rack.test",
        "DNS:far.other.test",
        "IP:127.0.0.9,DNS:alias",
        "DNS:*.rack.test",
        "DNS:*.test",
        "DNS:*.other.test",
        "DNS:*.north.rack.test",
        "URI:spiffe://a.example",
    ];
    compare(cases::named(&names), &[Port::Peers], |options| {
        let (script, hosts) = (r#"mount --bind "$0" /etc/hosts && exec "$@""#, hosts.path());
        options.wrapper = ["unshare", "-rm", "sh", "-c", script, hosts.to_str().unwrap()]
            .map(String::from)
            .into();
    });
}
