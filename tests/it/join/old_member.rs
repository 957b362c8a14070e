//! `kvd join` on a machine that already has a member.

use super::own_ca::shell;
use super::*;

/// Returns the checksums of the files that a pattern of the shell names, without their paths.
fn checksums(work_dir: &WorkDir, pattern: &str) -> String {
    let find = format!("find -L {pattern} -type f ! -name LOCK -exec cksum {{}} +");
    let sums = shell(work_dir, &format!("{find} | cut -d' ' -f1,2 | sort"));
    assert!(!sums.is_empty(), "{pattern}");
    sums
}

#[test]
fn other_data_is_set_aside_only_with_consent_and_a_valid_token() {
    let work_dir = WorkDir::new();
    let a = work_dir.init("a", "");
    let mut old = work_dir.init("b", " --wal-dir log --max-txn-ops 7");
    old.kvctl("put key old");
    let old_cluster = old.header()["cluster_id"].as_u64().unwrap();
    old.kill();
    shell(&work_dir, "mkdir b/before-join-1; echo earlier > b/before-join-1/file");
    let all_files = checksums(&work_dir, "b");
    let old_files = checksums(&work_dir, "b/member/db b/member/wal/*.wal b/pki/ca.*");

    let revoked = a.join_command("member token create");
    a.kvctl(&format!("member token revoke {}", revoked.rsplit(' ').next().unwrap()));
    let output = work_dir.refused("b", "b", &format!("{revoked} --yes"));
    assert!(output.contains("was revoked") && !output.contains("another cluster"), "{output}");

    let join = a.join_command("member token create");
    let output = work_dir.refused("b", "b", &join);
    assert!(output.contains(&format!("of cluster {old_cluster:x}, last written")), "{output}");
    assert!(output.contains("add --yes"), "{output}");

    shell(&work_dir, "mv log unmounted");
    let output = work_dir.refused("b", "b", &format!("{join} --yes"));
    assert!(output.contains("mount its disk"), "{output}");
    shell(&work_dir, "mv unmounted log");
    assert_eq!(checksums(&work_dir, "b"), all_files);
    a.wait_for_voters(&[&a]);

    // The name, the address and all other settings are those of the old member.
    let command = format!("{join} --yes --foreground --data-dir b");
    let b = work_dir.spawn("b", "b", &old.address, &command);
    a.wait_for_voters(&[&a, &b]);
    assert_eq!(b.kvctl("get key"), "");
    assert!(shell(&work_dir, "cat b/kvd.yaml").contains("max-txn-ops: 7"));
    assert_eq!(shell(&work_dir, "cat b/before-join-1/*"), "earlier\n");
    let kept = "b/before-join-2/db b/before-join-2/wal/*.wal b/ca-before-join-1";
    assert_eq!(checksums(&work_dir, kept), old_files);
}

#[test]
#[ignore = "slow"]
fn a_join_goes_on_after_member_was_moved_by_hand_or_by_a_failed_attempt() {
    let work_dir = WorkDir::new();
    let a = work_dir.init("a", "");
    let mut joined = Vec::new();
    for (name, is_moved_by_hand) in [("b", true), ("c", false)] {
        let mut old = work_dir.init(name, &format!(" --wal-dir {name}-log"));
        old.kvctl("put key old");
        old.kill();
        let old_log = checksums(&work_dir, &format!("{name}-log/*.wal"));
        let join = a.join_command("member token create");

        if is_moved_by_hand {
            shell(&work_dir, &format!("mv {name}/member {name}/before-join-1"));
        } else {
            // The attempt fails at its last step, where it copies a config file that was edited by hand.
            shell(&work_dir, "sed -i 1d c/kvd.yaml; mkdir c/kvd.yaml.before-init");
            work_dir.refused_at(name, name, &old.address, &format!("{join} --yes"));
            shell(&work_dir, "rmdir c/kvd.yaml.before-init");

            // A reboot at this point must not found an empty cluster with the old settings.
            let mut rebooted = work_dir.spawn(name, name, &old.address, "--config-file c/kvd.yaml");
            wait("the member stops", || rebooted.process.try_wait().unwrap());
            assert!(rebooted.output().contains("its data is missing"));
        }

        let new = work_dir.set_up(name, name, &old.address, &join);
        assert_eq!(new.kvctl("get key"), "");
        assert!(new.data_dir.join("member/wal").read_link().unwrap().ends_with("kvd-1"));
        assert_eq!(checksums(&work_dir, &format!("{name}/before-join-1/wal/*.wal")), old_log);
        joined.push(new);
    }
    a.wait_for_voters(&[&a, &joined[0], &joined[1]]);
}

#[test]
#[ignore = "slow"]
fn a_member_of_an_earlier_cluster_with_the_same_id_has_other_data() {
    let work_dir = WorkDir::new();
    let mut old = work_dir.init("a", " --initial-cluster-token same");
    let mut b = work_dir.join("b", &old);
    let cluster_id = b.header()["cluster_id"].clone();
    old.kill();
    b.kill();

    let a = work_dir.set_up("a", "new-a", &old.address, "init --initial-cluster-token same");
    assert_eq!(a.header()["cluster_id"], cluster_id);
    let join = a.join_command("member token create");
    let output = work_dir.refused("b", "b", &join);
    assert!(output.contains("has the data of another cluster"), "{output}");

    let b = work_dir.set_up("b", "b", &b.address, &format!("{join} --yes"));
    a.wait_for_voters(&[&a, &b]);
}

#[test]
#[ignore = "slow"]
fn a_member_without_its_settings_returns_with_its_name_role_and_backups() {
    let work_dir = WorkDir::new();
    let a = work_dir.init("a", "");
    let join = format!("join {} --token-file a.token", a.address);
    fs::create_dir(work_dir.path().join("b-backups")).unwrap();
    let mut old = work_dir.start("b", &format!("{join} --standby --backup-to b-backups"));
    wait("the target is recorded", || {
        text(&a.try_kvctl("backups -w json").stdout).contains("b-backups").then_some(())
    });
    a.kvctl("put key value");
    wait("the standby has it", || {
        old.kvctl("get key --consistency s").contains("value").then_some(())
    });
    old.kill();
    fs::remove_file(old.data_dir.join("kvd.yaml")).unwrap();

    let refusal = work_dir.refused_at("b", "b", &old.address, &join);
    let (_, advice) = refusal.trim().split_once("run: kvd ").expect(&refusal);
    let b = work_dir.spawn("b", "b", &old.address, advice);
    a.kvctl("put key later");
    wait("it follows again", || b.kvctl("get key --consistency s").contains("later").then_some(()));

    let settings = fs::read_to_string(b.data_dir.join("kvd.yaml")).unwrap().replace('"', "");
    for line in [
        "name: b\n",
        "standby: true",
        "self-repair: true",
        "auto-compaction-retention",
        "/b-backups",
    ] {
        assert!(settings.contains(line), "{line} is not in {settings}");
    }
}
