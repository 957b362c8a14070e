//! Revocation lists of each form, with each certificate of a chain in them.

use super::issuer::sh;
use super::*;

/// How a list is made.
#[derive(Clone, Copy, Debug)]
struct List {
    /// Lines for the configuration of `openssl ca`. Without `crlnumber`, the version is 1.
    settings: &'static str,
    options: &'static str,
    format: &'static str,
    /// True if it is not by the issuer of the revoked certificate.
    is_by_stranger: bool,
}

const USUAL: List =
    List { settings: "crlnumber=number", options: "", format: "DER", is_by_stranger: false };

const LISTS_OF_ETCD: [List; 7] = [
    USUAL,
    List { is_by_stranger: true, ..USUAL },
    List { options: "-md sha1", ..USUAL },
    List { options: "-crl_lastupdate 200101000000Z -crl_nextupdate 200102000000Z", ..USUAL },
    List { options: "-crl_lastupdate 450101000000Z -crl_nextupdate 450102000000Z", ..USUAL },
    List { settings: "crl_extensions=more\n[more]\n1.2.3.4=critical,DER:0500", ..USUAL },
    List {
        settings: "crl_extensions=more\n[more]\nissuingDistributionPoint=critical,@place\n\
                   [place]\nfullname=URI:http://new.example/list",
        ..USUAL
    },
];

/// etcd cannot read these, and refuses all clients.
const LISTS_OF_KVD: [List; 2] = [List { settings: "", ..USUAL }, List { format: "PEM", ..USUAL }];

/// Writes a list to the file `name`.
fn write(dir: &Path, name: &str, list: List, by: &CertificatePaths, revoked: &Path) {
    let config =
        "[ca]\ndefault_ca=own\n[own]\ndatabase=index\ndefault_md=sha256\ndefault_crl_days=2";
    std::fs::write(dir.join("config"), format!("{config}\n{}\n", list.settings)).unwrap();
    let ca = format!(
        "openssl ca -config config -cert {} -keyfile {}",
        by.cert.display(),
        by.key.display()
    );
    let List { options, format, .. } = list;
    sh(
        dir,
        &format!(
            ": >index; echo 01 >number; {ca} -revoke {} -crl_reason keyCompromise
        [ -n '{}' ] || sed -i s/,keyCompromise// index
        {ca} -gencrl {options} | openssl crl -outform {format} -out new; mv new {name}",
            revoked.display(),
            list.settings
        ),
    );
}

fn start(issuer: &mut Issuer, all: &[Issued]) -> Servers {
    let list = issuer.dir().join("list");
    Servers::start(issuer, all, |options| {
        let flag = |port| format!("--{port}-crl-file={}", list.display());
        options.args.extend(["client", "peer"].map(flag));
    })
}

#[test]
#[ignore = "slow"]
fn revocation_lists_are_applied_as_by_etcd() {
    if !has_tools() {
        return;
    }
    let mut issuer = Issuer::new();
    let with_url = Case::usual().with(0, "crlDistributionPoints=URI:http://old.example/list");
    let cases =
        [with_url, Case::usual().showing(&[0, 1, 2], &[1, 2]), Case::usual().showing(&[0], &[1])];
    let all = cases.map(|case| issuer.issue(case));
    let stranger = issuer.issue(Case::of_length(1).with(0, "basicConstraints=CA:TRUE")).own;
    write(issuer.dir(), "list", USUAL, &stranger, &stranger.cert);
    let servers = start(&mut issuer, &all);
    let mut comparison = Comparison::default();
    for (issued, level) in all.iter().flat_map(|issued| (0..3).map(move |level| (issued, level))) {
        let publish = |list: List| {
            let by =
                if list.is_by_stranger { &stranger } else { &issued.chain[(level + 1).min(2)] };
            write(issuer.dir(), "list", list, by, &issued.chain[level].cert);
        };
        for list in LISTS_OF_ETCD {
            publish(list);
            for (port, version) in [(Port::Clients, &TLS13), (Port::Peers, &TLS12)] {
                let place = format!("{port:?}, level {level} in {list:?}");
                comparison.add(&issued.case, &place, servers.verdicts(issued, port, version));
            }
        }
        for list in LISTS_OF_KVD {
            // The list before it has the other verdict, or that of no list.
            write(issuer.dir(), "list", USUAL, &stranger, &stranger.cert);
            assert_eq!(servers.verdicts(issued, Port::Clients, &TLS12), [true, true]);
            publish(list);
            let expected = [false, !issued.case.presented.contains(&level)];
            let verdicts = servers.verdicts(issued, Port::Clients, &TLS13);
            assert_eq!(verdicts, expected, "{}: level {level} in {list:?}", issued.case.name);
        }
    }
    comparison.finish();
}

#[test]
fn each_of_several_lists_in_a_file_counts_for_its_own_authority() {
    if !has_tools() {
        return;
    }
    let mut issuer = Issuer::new();
    let all =
        [(2, "-set_serial 1"), (2, "-set_serial 2"), (3, "-set_serial 1"), (3, "-set_serial 2")]
            .map(|(length, serial)| issuer.issue(Case::of_length(length).with_options(0, serial)));
    for (name, Issued { chain, .. }) in [("a", &all[0]), ("b", &all[3])] {
        write(issuer.dir(), name, List { format: "PEM -text", ..USUAL }, &chain[1], &chain[0].cert);
    }
    // The first file lacks its last line end.
    sh(issuer.dir(), "{ head -c -1 a; openssl crl -in b; } >list");
    let servers = start(&mut issuer, &all);
    let verdicts = all.each_ref().map(|issued| servers.verdicts(issued, Port::Clients, &TLS13)[1]);
    assert_eq!(verdicts, [false, true, true, false]);
}
