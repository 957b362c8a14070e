//! A member is tied to its disk: late mounts, read-only cards, and directories that are replaced.

use std::fs;
use std::path::Path;
use std::process::Command;

use harness::{EXIT_PERMANENT, Node, NodeOptions, Target, WAIT_TIMEOUT};

use crate::machine::run_on_own_machine;

/// A member on a disk at /var/lib/kvd, with an older copy of its files below the mount point.
const MOVED_TO_A_DISK: &str = r#"
mkdir /mnt/disk
start kvd init --address 127.0.0.1
kvctl put greeting old; stop
cp -a /var/lib/kvd/. /mnt/disk
echo 'LABEL=ssd /var/lib/kvd ext4 defaults,nofail 0 2' >/etc/fstab
mount --bind /mnt/disk /var/lib/kvd
start member; kvctl put greeting new; stop
"#;

#[test]
fn nothing_uses_the_files_below_an_empty_mount_point() {
    let script = r#"
umount /var/lib/kvd
before=$(find /var/lib/kvd /etc/kvd -type f -exec cksum {} +)
refusal='no disk is mounted at /var/lib/kvd'
refused "$refusal" member
refused "$refusal" kvd config check --config-file /etc/kvd/kvd.yaml
refused "$refusal" kvd init
refused "$refusal" kvd join 127.0.0.1:1 --token-file /mnt/token
refused "$refusal" kvd restore /mnt/backups
refused "$refusal" kvd recover --yes
pki=/var/lib/kvd/pki
refused "$refusal" kvd up --address 127.0.0.1 --peers 127.0.0.1 --ca-cert $pki/ca.crt --ca-key $pki/ca.key
[ "$before" = "$(find /var/lib/kvd /etc/kvd -type f -exec cksum {} +)" ]

mount --bind /mnt/disk /var/lib/kvd
start member
prints new kvctl get greeting
"#;
    run_on_own_machine(&format!("{MOVED_TO_A_DISK}{script}"));
}

#[test]
fn a_member_stops_when_its_disk_is_unmounted() {
    let script = r#"
start member
umount --lazy /var/lib/kvd
ends 1 'no disk is mounted at /var/lib/kvd'
"#;
    run_on_own_machine(&format!("{MOVED_TO_A_DISK}{script}"));
}

#[test]
fn the_disk_of_the_wal_must_be_mounted_too() {
    run_on_own_machine(
        r#"
mkdir /mnt/ssd
echo 'LABEL=ssd /mnt/ssd ext4 nofail' >/etc/fstab
refused 'no disk is mounted at /mnt/ssd' kvd --data-dir /mnt/data --wal-dir /mnt/ssd/wal
refused 'no disk is mounted at /mnt/ssd' kvd init --address 127.0.0.1 --wal-dir /mnt/ssd/wal

mount -t tmpfs ssd /mnt/ssd
start kvd --data-dir /mnt/data --wal-dir /mnt/ssd/wal; stop
umount /mnt/ssd
refused 'no disk is mounted at /mnt/ssd' kvd --data-dir /mnt/data
"#,
    );
}

#[test]
fn a_read_only_or_missing_disk_is_named_without_fstab() {
    run_on_own_machine(
        r#"
mkdir /mnt/ssd; mount -t tmpfs ssd /mnt/ssd
mkdir /etc/kvd; echo 'data-dir: /mnt/ssd/kvd' >/etc/kvd/kvd.yaml
start kvd init --address 127.0.0.1; stop

mount -o remount,bind,ro /mnt/ssd
refused 'the file system is read-only; if `dmesg` shows' member
refused 'read-only file system; check the disk' kvd init
kvutl check /mnt/ssd/kvd

umount /mnt/ssd
refused 'are missing from /mnt/ssd/kvd; mount its disk' member
refused 'mount its disk, or add --data-dir /mnt/ssd/kvd' kvd init
start kvd init --address 127.0.0.1 --data-dir /mnt/ssd/kvd
"#,
    );
}

/// Puts a copy in the place of a directory. At no time is the path missing.
fn swap_with_copy(dir: &Path) {
    use rustix::fs::{CWD, RenameFlags, renameat_with};
    let copy = dir.with_extension("copy");
    assert!(Command::new("cp").arg("-a").args([dir, &copy]).status().unwrap().success());
    renameat_with(CWD, dir, CWD, &copy, RenameFlags::EXCHANGE).unwrap();
}

#[test]
fn a_member_stops_when_a_directory_is_replaced() {
    let temporary = tempfile::tempdir().unwrap();
    let wal_dir = temporary.path().join("wal");
    let options = NodeOptions::new(Target::Kvd).arg(format!("--wal-dir={}", wal_dir.display()));
    let mut node = Node::start(options).unwrap();

    for (stops, dir) in (1..).zip([node.data_dir(), wal_dir]) {
        // The files must not change while they are copied.
        node.pause().unwrap();
        swap_with_copy(&dir);
        node.resume().unwrap();
        assert_eq!(node.wait_exit(WAIT_TIMEOUT).unwrap().code(), Some(1));
        assert_eq!(node.log().matches("is no longer the directory").count(), stops);
        node.start_again().unwrap();
    }
}

/// A restart would found an empty cluster at the address of the old one.
#[test]
fn a_member_whose_directory_is_gone_is_not_restarted() {
    let mut node = Node::start_one(Target::Kvd).unwrap();
    fs::rename(node.data_dir(), node.dir().join("moved")).unwrap();
    assert_eq!(node.wait_exit(WAIT_TIMEOUT).unwrap().code(), Some(EXIT_PERMANENT));
    assert!(node.log().contains("put that back"), "{}", node.log_tail());
}
