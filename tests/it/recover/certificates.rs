//! Certificates from `kvctl cert issue` after a restore or a recovery.

use harness::{has_programs, workspace_binary};

use super::*;
use crate::join::free_address;

/// Issues a certificate into a folder of its own.
pub(super) fn issue(work_dir: &WorkDir, member: &Member, name: &str, folder: &str) {
    let folder = work_dir.path().join(folder);
    fs::create_dir(&folder).unwrap();
    member.kvctl(&format!("cert issue {name} --dir {}", folder.display()));
}

/// `files` is the path of a certificate and its key, without their extensions.
pub(super) fn kvctl_as(address: &str, authority: &Path, files: &Path) -> Command {
    let mut command = Command::new(workspace_binary("kvctl").unwrap());
    command.args([
        format!("--endpoints=https://{address}"),
        format!("--cacert={}", authority.display()),
        format!("--cert={}.crt", files.display()),
        format!("--key={}.key", files.display()),
    ]);
    command
}

pub(super) fn gets_in(work_dir: &WorkDir, member: &Member, files: &str) -> bool {
    let authority = member.data_dir.join("pki/ca.crt");
    let mut command = kvctl_as(&member.address, &authority, &work_dir.path().join(files));
    command.args(["get", "key"]).output().unwrap().status.success()
}

#[test]
fn certificates_do_not_go_back_in_time_with_the_keys() {
    let work_dir = WorkDir::new();
    fs::create_dir(work_dir.path().join("backups")).unwrap();
    let mut a = work_dir.start("a", "init --backup-to backups");
    a.kvctl("put key old");
    for name in ["kept", "stolen", "renewed"] {
        issue(&work_dir, &a, name, name);
    }
    a.kvctl("put key old");
    let revision = header(&a)["revision"].take();
    a.kvctl("backups now");
    a.kvctl(&format!("snapshot save {}/old.db", work_dir.path().display()));

    a.kvctl("put key new");
    a.kvctl("cert revoke stolen");
    a.kvctl("cert revoke renewed");
    issue(&work_dir, &a, "renewed", "again");
    issue(&work_dir, &a, "later", "later");
    a.kvctl("backups now");
    a.kill();

    let assert_access = |member: &Member| {
        assert_eq!(member.kvctl("get key --print-value-only"), "old");
        for files in ["kept/kept", "again/renewed", "later/later"] {
            assert!(gets_in(&work_dir, member, files), "{files}");
        }
        for files in ["stolen/stolen", "renewed/renewed"] {
            assert!(!gets_in(&work_dir, member, files), "{files}");
        }
    };

    // On a new card, only the backups know what happened later.
    let restore = format!("restore backups --revision {revision}");
    let with_ca = format!("{restore} --ca-cert a/pki/ca.crt --ca-key a/pki/ca.key");
    assert_access(&work_dir.start("b", &with_ca));

    let mut other_ca = work_dir.start("c", "init");
    other_ca.kvctl("get key");
    let output = rebuild(&work_dir, "c", &mut other_ca, &restore);
    assert!(output.contains("\n  kvctl cert issue kept\n"), "{output}");
    assert!(!output.contains("remain valid") && !output.contains("stolen"), "{output}");

    // Without the backups, only the old data does.
    fs::remove_dir_all(work_dir.path().join("backups")).unwrap();
    for command in ["restore old.db", "restore old.db", "recover --yes"] {
        let output = rebuild(&work_dir, "a", &mut a, command);
        assert!(output.contains("remain valid: kept, later, renewed. A last-minute"), "{output}");
        assert_access(&a);
    }
}

#[test]
fn a_revocation_beyond_damage_in_the_wal_holds_after_a_recovery() {
    revoke_beyond_damage("recover --yes");
}

#[test]
fn a_revocation_beyond_damage_in_the_wal_holds_after_a_repair() {
    revoke_beyond_damage("init");
}

fn revoke_beyond_damage(restart: &str) {
    let work_dir = WorkDir::new();
    let mut a = work_dir.start("a", "init");
    a.kvctl("put key old");
    for name in ["kept", "stolen"] {
        issue(&work_dir, &a, name, name);
    }
    a.kvctl(&format!("put key {}", "d".repeat(3000)));
    a.kvctl("cert revoke stolen");
    a.kill();
    damage_wal(&a.data_dir, b'd');
    fs::remove_dir_all(a.data_dir.join("member/db")).unwrap();

    let output = rebuild(&work_dir, "a", &mut a, restart);
    assert!(output.contains("remain valid: kept. A last-minute"), "{output}");
    assert_eq!(a.kvctl("get key --print-value-only"), "old");
    assert!(gets_in(&work_dir, &a, "kept/kept"));
    assert!(!gets_in(&work_dir, &a, "stolen/stolen"));
}

#[test]
#[ignore = "slow"]
fn a_revocation_that_the_standby_has_missed_returns_with_an_old_member() {
    let work_dir = WorkDir::new();
    let mut a = work_dir.start("a", "init");
    for name in ["stolen", "lost", "kept"] {
        issue(&work_dir, &a, name, name);
    }
    let join = a.join_command("member token create");
    let mut standby = work_dir.start("s", &format!("{join} --standby"));
    standby.kvctl("get key --consistency s");
    standby.kill();
    a.kvctl("cert revoke stolen");
    a.kvctl("cert revoke lost");
    issue(&work_dir, &a, "lost", "again");
    a.kill();

    rebuild(&work_dir, "s", &mut standby, "recover --yes");
    assert!(gets_in(&work_dir, &standby, "stolen/stolen"));
    let join = standby.join_command("member token create");
    let a = work_dir.set_up("a", "a", &a.address, &format!("{join} --yes"));
    a.kvctl("get key");
    assert!(!gets_in(&work_dir, &standby, "stolen/stolen"));
    assert!(!gets_in(&work_dir, &standby, "lost/lost"));
    assert!(gets_in(&work_dir, &standby, "kept/kept"));
}

#[test]
#[ignore = "slow"]
fn a_waiting_member_refuses_what_a_running_one_refuses() {
    if !has_programs(&["curl"]) {
        return;
    }
    let work_dir = WorkDir::new();
    let mut members = work_dir.start_three();
    for name in ["kept", "stolen"] {
        issue(&work_dir, &members[0], name, name);
    }
    members[0].kvctl("cert revoke stolen");
    members[0].kvctl(&format!("put key {}", "d".repeat(3000)));
    members[0].kvctl("put key later");
    members.iter_mut().for_each(Member::kill);
    damage_wal(&members[0].data_dir, b'd');

    let address = &members[0].address;
    let metrics = format!("http://{}", free_address());
    let line = format!("--config-file a/kvd.yaml --listen-metrics-urls {metrics}");
    let waiting = work_dir.spawn("a", "a", address, &line);
    wait("the member waits", || waiting.output().find("cannot start yet"));

    let client_port: u16 = address.rsplit(':').next().unwrap().parse().unwrap();
    let client_page = format!("https://{address}/kvd/waiting");
    let peer_page = format!("https://127.0.0.1:{}/kvd/report", client_port + 1);
    let metrics_page = format!("{metrics}/kvd/waiting");
    for (url, certificate, origin, is_served) in [
        (&client_page, "a/pki/client", "", true),
        (&client_page, "kept/kept", "", true),
        (&client_page, "stolen/stolen", "", false),
        (&client_page, "a/pki/client", "https://example.org", false),
        (&peer_page, "a/pki/member", "", true),
        (&peer_page, "a/pki/member", "https://example.org", false),
        (&peer_page, "kept/kept", "", false),
        (&metrics_page, "a/pki/client", "", false),
    ] {
        let files =
            format!("--cacert a/pki/ca.crt --cert {certificate}.crt --key {certificate}.key");
        let mut curl = Command::new("curl");
        curl.args(files.split(' ')).args(["--header", &format!("Origin:{origin}"), url]);
        let page =
            String::from_utf8(curl.current_dir(work_dir.path()).output().unwrap().stdout).unwrap();
        assert_eq!(
            page.contains(".wal is damaged"),
            is_served,
            "{url} {certificate} {origin}: {page}"
        );
    }
}
