//! `kvd recover`, and what it shares with `kvd restore`. `guides` runs both on machines with services.

mod by_hand;
mod certificates;
mod restore;
mod sequences;

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use harness::Target;
use serde_json::Value;

use crate::join::{Member, WorkDir, wait};
use crate::repair::offset_inside_value;

const BUMP: i64 = 1_000_000_000;

/// Runs kvd without a terminal until it ends. Returns what it has printed, as an error if it has failed.
pub(crate) fn run_kvd(dir: &Path, line: &str) -> Result<String, String> {
    let mut command = Command::new(Target::Kvd.binary().unwrap());
    let output =
        command.args(line.split(' ')).current_dir(dir).stdin(Stdio::null()).output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    if output.status.success() { Ok(text) } else { Err(text) }
}

fn check(work_dir: &WorkDir, name: &str) -> Result<String, String> {
    run_kvd(work_dir.path(), &format!("recover --check --foreground --data-dir {name}"))
}

/// Kills the member, and runs a command that starts another in its place. Returns what that has printed.
fn rebuild(work_dir: &WorkDir, name: &'static str, member: &mut Member, command: &str) -> String {
    member.kill();
    let line = format!("{command} --foreground --data-dir {name}");
    *member = work_dir.spawn(name, name, &member.address, &line);
    member.kvctl("get key");
    fs::read_to_string(work_dir.path().join(format!("{name}.log"))).unwrap()
}

fn header(member: &Member) -> Value {
    serde_json::from_str::<Value>(&member.kvctl("get key -w json")).unwrap()["header"].take()
}

/// Flips a byte in the middle of a value of the WAL that consists of this letter.
pub(crate) fn damage_wal(data_dir: &Path, letter: u8) {
    for file in fs::read_dir(data_dir.join("member/wal")).unwrap() {
        let path = file.unwrap().path();
        let mut bytes = fs::read(&path).unwrap();
        if let Some(offset) = offset_inside_value(&bytes, &[letter; 60]) {
            bytes[offset] ^= 1;
            return fs::write(path, bytes).unwrap();
        }
    }
    panic!("the WAL has no such value");
}

#[test]
fn a_survivor_becomes_a_new_cluster_once_the_old_one_has_no_quorum() {
    let work_dir = WorkDir::new();
    let [mut a, mut b, mut c] = work_dir.start_three();
    a.kvctl("put key old");
    c.kvctl("get key");
    c.kill();
    a.kvctl("put key new");
    let old = header(&a);
    let warnings_of_snapshot = |file: &str| {
        let saved = a.try_kvctl(&format!("snapshot save {}/{file}", work_dir.path().display()));
        assert!(saved.status.success());
        String::from_utf8(saved.stderr).unwrap()
    };
    assert_eq!(warnings_of_snapshot("old.db"), "");
    for name in ["a", "c"] {
        let refusal = check(&work_dir, name).unwrap_err();
        assert!(refusal.contains("still has a quorum"), "{refusal}");
    }

    b.kill();
    let lagging = wait("a has no leader", || check(&work_dir, "c").ok());
    assert!(
        lagging.contains("a has newer data") && lagging.contains("Try starting it"),
        "{lagging}"
    );
    assert!(warnings_of_snapshot("rescue.db").contains("kvd recover"));
    let running = check(&work_dir, "a").unwrap();
    assert!(running.contains(&format!("Revision    {}\n", old["revision"])), "{running}");
    assert!(running.contains("b does not respond") && !running.contains("Warning"), "{running}");

    a.kill();
    let unasked = run_kvd(work_dir.path(), "recover --foreground --data-dir a").unwrap_err();
    assert!(unasked.contains("add --yes") && !a.data_dir.join("before-recover-1").exists());

    let mut earlier = vec![old];
    for round in 1..=2 {
        let output = rebuild(&work_dir, "a", &mut a, "recover --yes");
        assert!(output.contains(&format!("kvd join {} --token K1", a.address)), "{output}");
        assert_eq!(a.kvctl("get key --print-value-only"), "new");
        assert!(a.data_dir.join(format!("before-recover-{round}/wal")).exists());
        let new = header(&a);
        for old in &earlier {
            assert_ne!(new["cluster_id"], old["cluster_id"]);
            assert!(new["revision"].as_i64().unwrap() >= old["revision"].as_i64().unwrap() + BUMP);
        }
        earlier.push(new);
    }
    let second = check(&work_dir, "b").unwrap_err();
    assert!(second.contains("a already runs a newer cluster"), "{second}");

    // No backup knows the revisions of that cluster, so a restore has to ask for them.
    let newest = header(&a)["revision"].as_i64().unwrap();
    rebuild(&work_dir, "b", &mut b, "restore old.db");
    assert!(header(&b)["revision"].as_i64().unwrap() > newest);
}

#[test]
fn a_survivor_can_be_recovered_right_after_the_others_have_fallen_silent() {
    let work_dir = WorkDir::new();
    let [a, b, c] = work_dir.start_three();
    a.kvctl("put key value");
    b.pause();
    c.pause();

    let report = check(&work_dir, "a").unwrap();
    assert!(report.contains("This data can be recovered"), "{report}");
    assert!(report.contains("there will be two clusters"), "{report}");
}

#[test]
fn a_damaged_wal_is_named_together_with_the_backup_that_has_the_rest() {
    let work_dir = WorkDir::new();
    fs::create_dir(work_dir.path().join("backups")).unwrap();
    let mut a = work_dir.start("a", "init --backup-to backups --wal-dir ssd");
    a.kvctl("put /bootstrap/0123456789ab encrypted");
    a.kvctl(&format!("put damaged {}", "d".repeat(3000)));
    a.kvctl("put key last");
    a.kvctl("backups now");
    a.kill();
    damage_wal(&a.data_dir, b'd');
    for folder in ["db", "snap"].map(|name| a.data_dir.join("member").join(name)) {
        fs::remove_dir_all(&folder).unwrap();
        fs::create_dir(folder).unwrap();
    }

    let output = rebuild(&work_dir, "a", &mut a, "recover --yes");
    assert!(output.contains("all later entries are lost"), "{output}");
    assert_eq!(a.kvctl("get --from-key / --keys-only"), "/bootstrap/0123456789ab");

    let advice = output.lines().find_map(|line| line.strip_prefix("  kvd restore")).expect(&output);
    a.kill();
    let a = work_dir.spawn("a", "a", &a.address, &format!("restore{advice}"));
    assert_eq!(a.kvctl("get key --print-value-only"), "last");
    assert!(a.output().contains("/var/lib/rancher/k3s/server/token"), "{}", a.output());
    assert!(header(&a)["revision"].as_i64().unwrap() > 2 * BUMP);
}

#[test]
#[ignore = "slow"]
fn a_wal_disk_that_is_not_mounted_is_neither_given_up_nor_mistaken_for_the_new_one() {
    let work_dir = WorkDir::new();
    let rename =
        |from, to| fs::rename(work_dir.path().join(from), work_dir.path().join(to)).unwrap();
    let mut a = work_dir.start("a", "init --wal-dir ssd");
    a.kvctl("put key old");
    rebuild(&work_dir, "a", &mut a, "recover --yes");
    a.kvctl("put key on-the-disk");
    a.kill();
    rename("ssd", "unmounted");
    let refusal = check(&work_dir, "a").unwrap_err();
    assert!(refusal.contains("mount its disk"), "{refusal}");

    rebuild(&work_dir, "a", &mut a, "recover --yes --wal-dir ssd");
    a.kvctl("put key new");
    a.kill();
    rename("ssd", "hidden");
    rename("unmounted", "ssd");
    let stopped = run_kvd(work_dir.path(), "--config-file a/kvd.yaml").unwrap_err();
    assert!(stopped.contains("mount its disk"), "{stopped}");
}
