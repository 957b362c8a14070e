//! The rows of the table. Each function brings the directory of a stopped member into one state.

use std::fs;

use super::machine::{Machine, OWN_VALUE};
use crate::recover::damage_wal;

pub(super) fn intact(_: &Machine) {}

pub(super) fn etcd(_: &Machine) {}

/// The first releases had no folder `member`.
pub(super) fn early_layout(machine: &Machine) {
    for name in ["VERSION", "LOCK", "wal", "snap", "db"] {
        machine.rename(&format!("member/{name}"), name);
    }
    without_data(machine);
}

pub(super) fn without_data(machine: &Machine) {
    fs::remove_dir_all(machine.path("member")).unwrap();
}

pub(super) fn without_settings(machine: &Machine) {
    fs::remove_file(machine.path("kvd.yaml")).unwrap();
}

pub(super) fn damaged_version(machine: &Machine) {
    overwrite(machine, &["member/VERSION"]);
}

pub(super) fn missing_version(machine: &Machine) {
    for name in ["member/VERSION", "member/LOCK"] {
        fs::remove_file(machine.path(name)).unwrap();
    }
}

pub(super) fn damaged_small_files(machine: &Machine) {
    overwrite(machine, &["member/LOCK", "member/endpoints", "member/PEER-URLS", "member/FORCED"]);
    overwrite(machine, &["member/wear.json", "member/addresses.json", "repairs.json"]);
    overwrite(machine, &["pki/STARTED", "pki/member.key", "pki/client.crt"]);
}

pub(super) fn damaged_ca(machine: &Machine) {
    overwrite(machine, &["pki/ca.crt", "pki/ca.key"]);
}

pub(super) fn damaged_wal(machine: &Machine) {
    let mut member = machine.start();
    machine.kvctl(&member, &format!("put filler {}", "x".repeat(2000)));
    member.kill();
    damage_wal(&member.data_dir, b'x');
}

/// An earlier copy of the directory is copied over it, and a later snapshot file stays.
pub(super) fn two_moments(machine: &Machine) {
    let mut member = machine.start();
    machine.kvctl(&member, "put key outdated");
    member.stop();
    machine.copy("member", "../archive");

    let mut member = machine.start();
    machine.kvctl(&member, &format!("put key {OWN_VALUE}"));
    machine.kvctl(&member, &format!("snapshot save {}", machine.path("../later.db").display()));
    member.stop();
    machine.copy("../archive/.", "member");
}

/// A restore was killed just before its first rename.
pub(super) fn uncommitted_replacement(machine: &Machine) {
    machine.restore_into("restoring");
}

/// As 1.2.0 leaves a recovery that is killed on a file system that cannot exchange two names.
pub(super) fn interrupted_replacement(machine: &Machine) {
    fs::create_dir(machine.path("restoring")).unwrap();
    machine.copy("member", "restoring/member");
    machine.rename("member", "before-recover-1");
}

pub(super) fn interrupted_takeover(machine: &Machine) {
    let mut member = machine.start();
    machine.kvctl(&member, "get key");
    member.stop();
    fs::create_dir(machine.path("member.building")).unwrap();
    machine.rename("member", "member.building/member");
}

/// On other file systems, 1.2.0 first gives the new files the name that is meant for the old ones.
pub(super) fn killed_before_the_exchange(machine: &Machine) {
    machine.restore_into("restoring");
    machine.rename("restoring/member", "before-restore-1");
}

pub(super) fn unfinished_restore(machine: &Machine) {
    without_data(machine);
    machine.restore_into("restoring");
    overwrite(machine, &["restoring/UNFINISHED"]);
}

pub(super) fn unfinished_by_kvutl(machine: &Machine) {
    without_data(machine);
    machine.restore_into(".");
    overwrite(machine, &["UNFINISHED"]);
}

pub(super) fn newer_format(machine: &Machine) {
    machine.change_format("format 1", "format 2");
}

fn overwrite(machine: &Machine, files: &[&str]) {
    for file in files {
        fs::write(machine.path(file), [0xff; 77]).unwrap();
    }
}
