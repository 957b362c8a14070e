//! `kvd join --standby`.

use super::own_ca::shell;
use super::*;

fn join_standby(work_dir: &WorkDir, name: &'static str, voter: &Member) -> Member {
    let join = voter.join_command("member token create");
    work_dir.start(name, &format!("{join} --standby"))
}

/// Checks that `standby` is a running learner that leaves room for exactly one ordinary learner.
fn assert_is_standby(standby: &Member, voter: &Member) {
    let value = rand::random::<u64>().to_string();
    voter.kvctl(&format!("put key {value}"));
    wait("the standby has the write", || {
        (standby.kvctl("get key --consistency s --print-value-only") == value).then_some(())
    });

    let add = || format!("member add other --learner --peer-urls https://{}", free_address());
    let added = voter.kvctl(&add());
    assert!(text(&voter.try_kvctl(&add()).stderr).contains("too many learner members"));
    voter.kvctl(&format!("member remove {}", added.split_whitespace().nth(1).unwrap()));

    let members = voter.kvctl("member list");
    assert!(members.contains(&format!("https://{}, true", standby.address)), "{members}");
}

fn restart(work_dir: &WorkDir, mut member: Member) -> Member {
    member.kill();
    let args = format!("--config-file {}/kvd.yaml", member.name);
    work_dir.spawn(member.name, member.name, &member.address, &args)
}

#[test]
fn a_standby_blocks_neither_a_join_nor_a_replacement() {
    let work_dir = WorkDir::new();
    let a = work_dir.init("a", "");
    let standby = join_standby(&work_dir, "s", &a);
    assert_is_standby(&standby, &a);
    assert!(standby.output().contains("has joined as a standby"));

    // Only voters answer the read behind `header`.
    let mut b = work_dir.join("b", &a);
    b.header();
    let c = work_dir.start("c", &a.join_command("member replace b"));
    c.header();
    wait("the replaced member stops", || b.process.try_wait().unwrap());
    assert_is_standby(&standby, &a);
}

#[test]
#[ignore = "slow"]
fn standbys_have_a_limit_of_their_own() {
    let work_dir = WorkDir::new();
    let a = work_dir.init("a", "");
    a.kvctl(&format!("member add never --learner --peer-urls https://{}", free_address()));
    let standbys = ["s1", "s2", "s3", "s4"].map(|name| join_standby(&work_dir, name, &a));
    for standby in &standbys {
        standby.kvctl("get key --consistency s");
    }

    let join = a.join_command("member token create");
    let output = work_dir.refused("s5", "s5", &format!("{join} --standby"));
    assert!(output.contains("already has 4 standbys"), "{output}");

    let replacement = work_dir.start("s5", &a.join_command("member replace s1"));
    replacement.kvctl("get key --consistency s");
    assert!(replacement.output().contains("has joined as a standby"));
}

#[test]
#[ignore = "slow"]
fn a_machine_without_its_data_returns_in_the_role_that_it_had() {
    let work_dir = WorkDir::new();
    let a = work_dir.init("a", " --auto-replace 1s");
    let b = work_dir.join("b", &a);
    a.wait_for_voters(&[&a, &b]);
    let mut standby = join_standby(&work_dir, "s", &a);
    assert_is_standby(&standby, &a);

    // A new card has no settings that could tell the role.
    standby.kill();
    fs::remove_dir_all(&standby.data_dir).unwrap();
    let join = a.join_command("member token create");
    let standby = work_dir.set_up("s", "s", &standby.address, &join);
    assert_is_standby(&standby, &a);

    let lose_data = |mut member: Member| {
        let mark = member.data_dir.join("pki/STARTED");
        wait("it knows the others", || fs::read_to_string(&mark).ok().filter(|it| !it.is_empty()));
        member.kill();
        fs::remove_dir_all(member.data_dir.join("member")).unwrap();
        restart(&work_dir, member)
    };
    let standby = lose_data(standby);
    assert_is_standby(&standby, &a);

    // A promotion counts, although the settings still have `standby`.
    a.kvctl("member promote s");
    standby.header();
    let voter = lose_data(standby);
    voter.header();
    a.wait_for_voters(&[&a, &b, &voter]);
}

#[test]
#[ignore = "slow"]
fn a_standby_stays_one_in_another_cluster_unless_it_is_told_otherwise() {
    let work_dir = WorkDir::new();
    let a = work_dir.init("a", "");
    let other = work_dir.init("other", "");
    let replace = a.join_command("member replace a");
    let output = work_dir.refused("s", "s", &format!("{replace} --standby"));
    assert!(output.contains("cannot replace the only voter"), "{output}");

    let mut standby = join_standby(&work_dir, "s", &other);
    assert_is_standby(&standby, &other);
    standby.kill();

    let join = a.join_command("member token create");
    let mut standby = work_dir.start("s", &format!("{join} --yes"));
    assert_is_standby(&standby, &a);
    assert!(standby.output().contains("stays a standby"));
    standby.kill();

    let replace = a.join_command("member replace s");
    let voter = work_dir.start("s", &format!("{replace} --standby=false"));
    a.wait_for_voters(&[&a, &voter]);
    assert!(!shell(&work_dir, "cat s/kvd.yaml").contains("standby"));
}

#[test]
#[ignore = "slow"]
fn the_setting_turns_a_learner_into_a_standby_and_back() {
    let work_dir = WorkDir::new();
    let a = work_dir.init("a", "");
    let standby = join_standby(&work_dir, "s", &a);
    assert_is_standby(&standby, &a);

    shell(&work_dir, "sed -i /^standby:/d s/kvd.yaml");
    let learner = restart(&work_dir, standby);
    wait("the cluster knows", || learner.output().contains("no longer a standby").then_some(()));
    let b = work_dir.join("b", &a);
    wait("the join waits", || {
        b.output().contains("another machine is still joining").then_some(())
    });

    shell(&work_dir, "sed -i 's/^auto-promote:.*/auto-promote: true\\nstandby: true/' s/kvd.yaml");
    let standby = restart(&work_dir, learner);
    b.header();
    assert_is_standby(&standby, &a);
}
