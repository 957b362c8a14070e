//! `kvd up`. The guides for Helm and Compose run it in containers.

use harness::certs::CertificateAuthority;

use super::*;

const NAMES: [&str; 3] = ["a", "b", "c"];

/// Three machines with a CA.
struct Machines {
    work_dir: WorkDir,
    addresses: [String; 3],
}

impl Machines {
    fn new() -> Self {
        let work_dir = WorkDir::new();
        CertificateAuthority::new(work_dir.path(), "ca").unwrap();
        let mut addresses = NAMES.map(|_| free_address());
        addresses.sort();
        Self { work_dir, addresses }
    }

    fn up(&self, index: usize, options: &str) -> Member {
        // Each lists itself first.
        let peers = [&self.addresses[index..], &self.addresses[..index]].concat().join(",");
        let command = format!(
            "up --peers {peers} --ca-cert ca.pem --ca-key ca-key.pem --auto-replace 1s{options}"
        );
        self.work_dir.set_up(NAMES[index], NAMES[index], &self.addresses[index], &command)
    }
}

fn wipe(mut member: Member) {
    member.kill();
    fs::remove_dir_all(&member.data_dir).unwrap();
}

fn wait_for_line(member: &Member, line: &str) {
    wait(line, || member.output().contains(line).then_some(()));
}

#[test]
#[ignore = "slow"]
fn the_first_machine_founds_a_cluster_only_if_all_have_no_data() {
    let machines = Machines::new();
    let silent = format!("no response from {}", machines.addresses[2]);
    let [a, mut b] = [0, 1].map(|index| machines.up(index, ""));
    wait_for_line(&a, &silent);
    let mut c = machines.up(2, " --arbiter");
    a.wait_for_voters(&[&a, &b, &c]);
    wait_for_line(&a, "creates an empty cluster");
    assert!(
        fs::read_to_string(c.data_dir.join("kvd.yaml")).unwrap().contains("leader-priority: -1")
    );
    a.kvctl("put key value");
    let before = a.header();

    // The first machine loses its data while the others are down.
    wipe(a);
    b.kill();
    c.kill();
    let a = machines.up(0, "");
    wait_for_line(&a, &silent);
    let [b, c] = [1, 2].map(|index| machines.up(index, ""));
    assert_eq!(a.kvctl("get key --print-value-only"), "value");
    b.wait_for_voters(&[&a, &b, &c]);
    assert!(
        a.header()["cluster_id"] == before["cluster_id"]
            && a.header()["member_id"] != before["member_id"]
    );
    assert!(!fs::read_to_string(c.data_dir.join("kvd.yaml")).unwrap().contains("leader-priority"));
}

#[test]
#[ignore = "slow"]
fn a_new_cluster_begins_with_a_backup_and_a_removed_member_stays_away() {
    let machines = Machines::new();
    let old = machines.work_dir.init("old", "");
    old.kvctl("put key value");
    old.kvctl(&format!("snapshot save {}/backup.db", machines.work_dir.path().display()));
    let [a, b, mut c] = [0, 1, 2].map(|index| machines.up(index, " --restore backup.db"));
    a.wait_for_voters(&[&a, &b, &c]);
    assert_eq!(c.kvctl("get key --print-value-only"), "value");

    a.kvctl("member remove c");
    wait("the member stops", || c.process.try_wait().unwrap());
    let mut c = machines.up(2, "");
    let status = wait("the member stops again", || c.process.try_wait().unwrap());
    assert_eq!(status.code(), Some(harness::EXIT_PERMANENT));
    a.wait_for_voters(&[&a, &b]);
}

#[test]
fn a_member_takes_its_renewed_ca_and_founds_no_cluster_after_it_has_run() {
    if !has_programs(&["openssl"]) {
        return;
    }
    let Machines { work_dir, addresses: [address, ..] } = Machines::new();
    let command = format!("up --peers {address} --ca-cert ca.pem --ca-key ca-key.pem");
    let mut a = work_dir.set_up("a", "a", &address, &command);
    a.kvctl("put key value");
    wait_for_line(&a, "ready to serve client requests");
    a.kill();

    own_ca::shell(
        &work_dir,
        "openssl x509 -in ca.pem -key ca-key.pem -days 999 >new; mv new ca.pem",
    );
    let mut a = work_dir.set_up("a", "a", &address, &command);
    assert_eq!(a.kvctl("get key --print-value-only"), "value");
    own_ca::shell(&work_dir, "cmp ca.pem a/pki/ca.crt");
    a.kill();

    fs::remove_dir_all(a.data_dir.join("member")).unwrap();
    for _restart in 0..2 {
        let output = work_dir.refused_at("a", "a", &address, &command);
        assert!(output.contains("this member has run before"), "{output}");
    }
}
