//! Tests `kvd config check` with real files, ports and directories.

use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

use harness::certs::{CertificateAuthority, CertificateOptions, CertificatePaths};
use harness::{Node, Target, has_programs};

use super::{kvd, remove_variables, text};

/// Returns the exit code, and the lines with problems and warnings.
fn check(dir: &Path, flags: &[String]) -> (Option<i32>, Vec<String>) {
    let data_dir = format!("--data-dir={}", dir.join("data").display());
    let defaults = [
        "config",
        "check",
        &data_dir,
        "--listen-client-urls=https://127.0.0.1:0",
        "--advertise-client-urls=https://127.0.0.1:2379",
        "--listen-peer-urls=http://127.0.0.1:0",
    ];
    let flags: Vec<&str> = defaults.into_iter().chain(flags.iter().map(String::as_str)).collect();
    let output = kvd(&flags, &[]);
    let stdout = text(&output.stdout).replace(&dir.display().to_string(), "DIR");
    assert_eq!(text(&output.stderr), "");
    let lines = stdout.lines().filter(|line| !line.starts_with("note: "));
    (output.status.code(), lines.map(str::to_owned).collect())
}

fn clients(pair: &CertificatePaths) -> Vec<String> {
    vec![
        format!("--cert-file={}", pair.cert.display()),
        format!("--key-file={}", pair.key.display()),
    ]
}

fn peers(pair: &CertificatePaths, ca: &Path) -> Vec<String> {
    vec![
        format!("--peer-cert-file={}", pair.cert.display()),
        format!("--peer-key-file={}", pair.key.display()),
        format!("--peer-trusted-ca-file={}", ca.display()),
    ]
}

/// Checks that a line starts with `want`, and that there is no other problem.
fn expect_finding(dir: &Path, flags: &[String], expected: &str) {
    let (code, lines) = check(dir, flags);
    assert!(lines.iter().any(|line| line.starts_with(expected)), "{expected}\n{lines:#?}");
    let problems = lines.iter().filter(|line| line.starts_with("problem: ")).count();
    assert_eq!(problems, usize::from(expected.starts_with("problem: ")), "{lines:#?}");
    assert_eq!(code, Some(i32::try_from(problems).unwrap()), "{lines:#?}");
}

#[test]
fn certificates_are_checked() {
    let folder = tempfile::tempdir().unwrap();
    let dir = folder.path();
    let ca = CertificateAuthority::new(dir, "ca").unwrap();
    let subject = CertificateOptions { common_name: "kvd", ..CertificateOptions::default() };
    let good = ca.issue("good", &subject).unwrap();
    let expired =
        ca.issue("expired", &CertificateOptions { expired: true, ..subject.clone() }).unwrap();
    let elsewhere =
        ca.issue("other", &CertificateOptions { hosts: &["10.9.8.7"], ..subject }).unwrap();
    let mixed = CertificatePaths { cert: good.cert.clone(), key: elsewhere.key.clone() };
    let absent = CertificatePaths { cert: dir.join("none.pem"), key: good.key.clone() };
    let no_cert = CertificatePaths { cert: good.key.clone(), key: good.key.clone() };
    // The certificates of these tests expire within a day.
    expect_finding(
        dir,
        &clients(&good),
        "warning: --cert-file: DIR/good.pem: the certificate of \"CN=kvd\" expires on ",
    );
    expect_finding(
        dir,
        &clients(&expired),
        "warning: --cert-file: DIR/expired.pem: the certificate of \"CN=kvd\" expired on ",
    );
    expect_finding(
        dir,
        &clients(&mixed),
        "problem: --key-file: DIR/other-key.pem is not the key of DIR/good.pem; ",
    );
    expect_finding(
        dir,
        &clients(&absent),
        "problem: --cert-file: cannot read DIR/none.pem: no such file or directory; check the path",
    );
    expect_finding(
        dir,
        &clients(&no_cert),
        "problem: --cert-file: DIR/good-key.pem holds no certificate",
    );
    expect_finding(
        dir,
        &clients(&elsewhere),
        "warning: --cert-file: DIR/other.pem is not valid for 127.0.0.1, which",
    );
    let foreign = CertificateAuthority::new(dir, "foreign").unwrap();
    let both = |pair: &CertificatePaths, ca: &Path| [clients(&good), peers(pair, ca)].concat();
    expect_finding(
        dir,
        &both(&good, &foreign.cert),
        "warning: --peer-cert-file: other members will reject DIR/good.pem if they have the same \
         DIR/foreign.pem: it is not signed by a CA in that file",
    );
    let (code, lines) = check(dir, &both(&good, &ca.cert));
    assert_eq!(code, Some(0));
    assert!(!lines.iter().any(|line| line.contains("reject")), "{lines:#?}");
    expect_finding(
        dir,
        &both(&good, &good.key),
        "problem: --peer-trusted-ca-file: DIR/good-key.pem holds",
    );
    let missing_crl = format!("--client-crl-file={}", dir.join("none.crl").display());
    let trusted = format!("--trusted-ca-file={}", ca.cert.display());
    let flags = [clients(&good), vec![trusted, missing_crl]].concat();
    expect_finding(dir, &flags, "problem: --client-crl-file: cannot read DIR/none.crl");
    assert!(!dir.join("data").exists(), "a check leaves nothing behind");
}

#[test]
fn directories_and_ports_are_checked() {
    let folder = tempfile::tempdir().unwrap();
    let dir = folder.path();
    let good = CertificateAuthority::new(dir, "ca")
        .unwrap()
        .issue("good", &CertificateOptions::default())
        .unwrap();
    let with = |flags: &[String]| [clients(&good), flags.to_vec()].concat();
    let busy = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = busy.local_addr().unwrap();
    expect_finding(
        dir,
        &with(&[format!("--listen-metrics-urls=http://{address}")]),
        &format!("warning: --listen-metrics-urls: a process listens on {address} now"),
    );
    expect_finding(
        dir,
        &with(&["--listen-metrics-urls=unix:///nowhere/sock".into()]),
        "problem: --listen-metrics-urls: cannot create a socket in /nowhere (No such file",
    );
    expect_finding(
        dir,
        &with(&["--advertise-client-urls=https://no-such-host.invalid:2379".into()]),
        "warning: --advertise-client-urls: no-such-host.invalid cannot be resolved here",
    );
    let etcd = dir.join("etcd");
    fs::create_dir_all(etcd.join("member/snap")).unwrap();
    expect_finding(
        dir,
        &with(&[format!("--data-dir={}", etcd.display())]),
        "problem: --data-dir: cannot take over etcd's data in DIR/etcd",
    );
    expect_finding(
        dir,
        &with(&[format!("--data-dir={}", good.cert.display())]),
        "problem: --data-dir: the data directory DIR/good.pem is not a directory",
    );
    expect_finding(
        dir,
        &with(&[format!("--data-dir={}", good.key.join("data").display())]),
        "problem: --data-dir: DIR/good-key.pem is not a directory",
    );
    expect_finding(
        dir,
        &with(&[
            "--initial-advertise-peer-urls=http://127.0.0.1:1".into(),
            "--initial-cluster=default=http://127.0.0.1:1,b=http://127.0.0.1:2".into(),
        ]),
        "warning: --initial-cluster: 2 members tolerate the failure of 0",
    );
}

/// The next start can be checked while the member is running.
#[test]
fn a_running_member_is_noted() {
    let node = Node::start_one(Target::Kvd).unwrap();
    let data_dir = format!("--data-dir={}", node.data_dir().display());
    let ports =
        ["--listen-client-urls=http://127.0.0.1:0", "--listen-peer-urls=http://127.0.0.1:0"];
    let advertised = "--advertise-client-urls=http://127.0.0.1:2379";
    let output = kvd(&["config", "check", &data_dir, ports[0], ports[1], advertised], &[]);
    let stdout = text(&output.stdout);
    let process = format!("is in use by process {} now", node.pid().unwrap());
    let note = format!("note: {}: {} {process}", "--data-dir", node.data_dir().display());
    assert!(stdout.contains(&note), "no {note:?} in {stdout}");
    assert!(stdout.ends_with("a start would work, 0 warnings\n"), "{stdout}");
}

/// etcd's data is in etcd's default directory, and kvd would create a new directory beside it.
#[test]
fn data_of_etcd_is_reported() {
    let folder = tempfile::tempdir().unwrap();
    fs::create_dir_all(folder.path().join("n1.etcd/member/snap")).unwrap();
    let check_output = |name: &str| {
        let mut command = Command::new(Target::Kvd.binary().unwrap());
        remove_variables(&mut command);
        let command = command.current_dir(folder.path()).args(["config", "check", "--name", name]);
        text(&command.output().unwrap().stdout)
    };
    let hint = "/n1.etcd, but kvd would use ";
    let output = check_output("n1");
    assert!(output.contains(hint), "{output}");
    assert!(!check_output("n2").contains("etcd keeps its data"), "{}", check_output("n2"));
}

/// Variables and the configuration file apply as at a start, and each error names its position.
#[test]
fn files_and_variables_are_checked() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("kvd.yaml");
    fs::write(&file, "nmae: a\nmax-txn-ops: x\nkey-file: y\n").unwrap();
    let path = file.to_str().unwrap();
    let variables = [("ETCD_CONFIG_FILE", path), ("KVD_PRE_VOTE", "perhaps")];
    let output = kvd(&["config", "check"], &variables);
    let stdout = text(&output.stdout).replace(path, "FILE");
    for line in [
        "problem: FILE:2:1: max-txn-ops: must be a whole number, not \"x\"; see kvd --help\n",
        "problem: KVD_PRE_VOTE: must be true or false, not \"perhaps\"; see kvd --help\n",
        "warning: FILE:1:1: nmae: there is no such key; did you mean name?\n",
    ] {
        assert!(stdout.contains(line), "{line}\n{stdout}");
    }
    assert_eq!(output.status.code(), Some(1), "{stdout}");
}

#[test]
fn backups_that_would_fail_or_be_unencrypted_are_named() {
    let folder = tempfile::tempdir().unwrap();
    let (dir, file) = (folder.path(), folder.path().join("kvd.yaml"));
    for (yaml, expected) in [
        ("backup-to: /none", "backups will fail: cannot open /none"),
        ("backup-to: s3://b\nbackup-s3-credentials: /dev/null", "/dev/null has no access key"),
        ("backup-to: /\nbackup-encrypt-to:", "is empty; give it a value"),
        ("backup-to: /\nbackup-encrypt-to: AGE-SECRET-KEY-1S3CRET", "must be public keys of age"),
        ("backup-s3-endpoint: http://id:S3CRET@127.0.0.1", "must have no user or password"),
    ] {
        fs::write(&file, yaml).unwrap();
        let config_file = format!("--config-file={}", file.display());
        let data_dir = format!("--data-dir={}", dir.join("data").display());
        let [check, show] = ["check", "show"].map(|command| {
            let listen = [
                "--listen-peer-urls=http://127.0.0.1:0",
                "--listen-client-urls=http://127.0.0.1:0",
            ];
            let advertise = "--advertise-client-urls=http://127.0.0.1:1";
            let output = kvd(
                &["config", command, &config_file, &data_dir, listen[0], listen[1], advertise],
                &[],
            );
            format!("{}{}", text(&output.stdout), text(&output.stderr))
        });
        assert!(check.contains(expected), "{yaml}: {check}");
        assert!(!check.contains("S3CRET") && !show.contains("S3CRET"), "{check}{show}");
    }
}

#[test]
fn a_trusted_ca_that_accepts_no_client_is_named() {
    if !has_programs(&["openssl"]) {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let for_servers = "req -x509 -newkey ed25519 -nodes -subj /CN=web -keyout web.key -out web.pem \
                       -addext extendedKeyUsage=serverAuth";
    let mut openssl = Command::new("openssl");
    assert!(
        openssl.args(for_servers.split(' ')).current_dir(&dir).output().unwrap().status.success()
    );
    let flags = [("cert", "web.pem"), ("key", "web.key"), ("trusted-ca", "web.pem")];
    expect_finding(
        dir.path(),
        &flags.map(|(option, name)| format!("--{option}-file={}", dir.path().join(name).display())),
        "warning: --trusted-ca-file: DIR/web.pem: the CA certificate CN=web lacks clientAuth",
    );
}
