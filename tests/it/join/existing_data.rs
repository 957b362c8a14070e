//! `kvd init` on a machine that already has data of kvd. `guides` covers the directories of the system.

use super::own_ca::shell;
use super::*;

/// Leaves the data of a stopped member with one key in the directory `name`.
fn stopped_member(work_dir: &WorkDir, name: &'static str) {
    work_dir.init(name, "").kvctl("put key kept");
}

#[test]
fn init_names_each_directory_with_data_of_kvd() {
    let work_dir = WorkDir::new();
    stopped_member(&work_dir, "old");
    let places = ["default.etcd", "other.kvd", "a/nested"];
    for place in places {
        shell(&work_dir, &format!("mkdir -p a; cp -a old {place}"));
    }
    // Neither an empty directory nor the files of a replaced member count.
    shell(&work_dir, "mkdir empty.kvd; cp -a old/member a/member.old-1");

    let member = work_dir.init("a", "");
    assert_eq!(member.kvctl("get key"), "");

    let output = member.output();
    for place in places {
        assert!(output.contains(&format!("/{place} has the data of a kvd member")), "{place}");
    }
    assert_eq!(output.matches("has the data of").count(), places.len());
}

#[test]
fn init_refuses_several_migrated_members_and_its_advice_keeps_the_data() {
    let work_dir = WorkDir::new();
    stopped_member(&work_dir, "old");
    let migrate = format!("{} migrate --from old", workspace_binary("kvutl").unwrap().display());
    let members = "member1=http://127.0.0.1:1,member2=http://127.0.0.1:2";
    shell(&work_dir, &format!("{migrate} --data-dir a --initial-cluster {members}"));

    let output = work_dir.refused("a", "a", "init");
    assert!(output.contains("several members (member1, member2)"), "{output}");
    assert_eq!(shell(&work_dir, "ls -A a"), "member1\nmember2\n");

    let options = output.lines().find(|line| line.starts_with("  --")).expect(&output);
    shell(&work_dir, &format!("mv a/* .; {migrate} {options}"));
    let first = work_dir.init("a", "");
    let second = work_dir.join("b", &first);
    first.wait_for_voters(&[&first, &second]);
    assert_eq!(second.kvctl("get key --print-value-only"), "kept");
}
