//! `kvd init --ca-cert --ca-key`, and `kvd init` beside the data of etcd. `guides` converts whole clusters.

use harness::{Node, has_etcd, has_programs};

use super::*;

/// Runs a line of the shell in the directory.
pub(super) fn shell(work_dir: &WorkDir, line: &str) -> String {
    let output =
        Command::new("sh").args(["-ec", line]).current_dir(work_dir.path()).output().unwrap();
    assert!(output.status.success(), "{line}: {}", text(&output.stderr));
    text(&output.stdout)
}

/// The forms of kubeadm and Helm, of cfssl, and of openssl.
#[test]
#[ignore = "slow"]
fn a_ca_with_any_usual_key_gives_tokens_renewals_and_certificates_of_devices() {
    if !has_programs(&["openssl"]) {
        return;
    }
    for make_key in [
        "genrsa -traditional",
        "ecparam -genkey -name prime256v1",
        "genpkey -algorithm ec -pkeyopt ec_paramgen_curve:P-384",
        "genpkey -algorithm ed25519",
    ] {
        let work_dir = WorkDir::new();
        let make = "openssl req -x509 -key ca.key -subj '/C=DE/O=Some Shop/CN=etcd-ca' >ca.crt";
        shell(
            &work_dir,
            &format!("openssl {make_key} >ca.key; {make}; cat ca.crt ca.key >both.pem"),
        );
        let options = " --ca-cert both.pem --ca-key both.pem --certificate-lifetime 6s --certificate-hosts lb.lan";
        let a = work_dir.init("a", options);
        let b = work_dir.join("b", &a);
        a.wait_for_voters(&[&a, &b]);
        wait("a renewal", || a.output().contains("renewed a certificate").then_some(()));
        let dir = work_dir.path().display();
        b.kvctl(&format!("cert issue phone --read-only --dir {dir}"));
        let kvctl = workspace_binary("kvctl").unwrap();
        let phone = format!(
            "{} --endpoints https://{} --cacert ca.crt --cert phone.crt --key phone.key --command-timeout 60s",
            kvctl.display(),
            b.address
        );
        shell(&work_dir, &format!("{phone} get key; if {phone} put key value; then false; fi"));
        shell(&work_dir, "cmp ca.crt phone-ca.crt; openssl verify -CAfile ca.crt b/pki/member.crt");
        shell(
            &work_dir,
            "openssl x509 -in a/pki/member.crt -noout -ext subjectAltName | grep DNS:lb.lan",
        );
    }
}

#[test]
fn a_ca_that_cannot_serve_is_refused_before_anything_is_written() {
    if !has_programs(&["openssl"]) {
        return;
    }
    let work_dir = WorkDir::new();
    let new = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=ca";
    let leaf = "-addext basicConstraints=CA:FALSE -keyout leaf.key -out leaf.crt";
    shell(&work_dir, &format!("{new} -keyout ca.key -out ca.crt; {new} {leaf}"));
    for (options, reason) in [
        ("--ca-cert ca.crt", "needs both --ca-cert and --ca-key"),
        ("--ca-cert ca.crt --ca-key leaf.key", "leaf.key is not the key of ca.crt"),
        ("--ca-cert leaf.crt --ca-key leaf.key", "leaf.crt cannot be the CA of the cluster"),
        ("--ca-cert ca.crt --ca-key none", "cannot read none"),
    ] {
        let output = work_dir.refused("a", "a", &format!("init {options}"));
        assert!(output.contains(reason) && !work_dir.path().join("a/pki").exists(), "{output}");
    }
    let mut a = work_dir.init("a", "");
    a.kvctl("put key value");
    a.kill();
    let output = work_dir.refused("a", "a", "init --ca-cert ca.crt --ca-key ca.key");
    assert!(output.contains("has another CA"), "{output}");
}

#[test]
fn init_beside_the_data_of_etcd_prints_the_command_that_keeps_it() {
    if !has_etcd() {
        return;
    }
    let (work_dir, mut etcd) = (WorkDir::new(), Node::start_one(Target::Etcd).unwrap());
    crate::history::kvctl(&etcd.endpoint(), "put key of-etcd").ok();
    etcd.stop().unwrap();
    shell(&work_dir, &format!("cp -a {} default.etcd", etcd.data_dir().display()));

    let mut empty = work_dir.init("a", "");
    assert_eq!(empty.kvctl("get key"), "");
    empty.kill();
    let output = empty.output();
    let command = output.lines().find_map(|line| line.strip_prefix("  kvutl ")).expect(&output);
    shell(
        &work_dir,
        &format!("rm -r a; {} {command}", workspace_binary("kvutl").unwrap().display()),
    );
    let a = work_dir.init("a", "");
    assert_eq!(a.kvctl("get key --print-value-only"), "of-etcd");
    assert!(!a.output().contains("contains etcd's data"));
}
