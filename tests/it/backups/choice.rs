//! The backup and the cluster that `kvd restore` chooses in a directory, and what it says about the moment
//! that it reaches. The backups here are snapshot files under made-up names.

use tempfile::TempDir;

use super::continuous::{restore, restore_command};
use super::*;
use crate::ctl::terminal::Terminal;
use crate::history;
use crate::join::WorkDir;

/// Snapshot files with the revisions 2, 3 and 4.
struct Snapshots(TempDir);

impl Snapshots {
    fn save() -> Self {
        let (cluster, dir) =
            (Cluster::start(Target::Kvd, 1).unwrap(), tempfile::tempdir().unwrap());
        for revision in 2..=4 {
            kvctl(&cluster, "put key value");
            kvctl(&cluster, &format!("snapshot save {}/{revision}", dir.path().display()));
        }
        Self(dir)
    }

    /// `a@3:2` is a backup of cluster `a` from January 3, 2020, with revision 2. The last digit of the
    /// revision chooses the file.
    fn directory(&self, backups: &str) -> TempDir {
        let directory = tempfile::tempdir().unwrap();
        for backup in backups.split(' ') {
            let [cluster, day, revision] = backup.split(['@', ':']).collect::<Vec<_>>()[..] else {
                panic!("{backup}")
            };
            let name = format!("kvd-{cluster}-2020010{day}T120000Z-r{revision}.db");
            let file = self.0.path().join(&revision[revision.len() - 1..]);
            fs::copy(file, directory.path().join(name)).unwrap();
        }
        directory
    }
}

#[test]
fn a_restore_gives_the_requested_moment_or_says_why_not() {
    let snapshots = Snapshots::save();
    let restored = "a@1:2 a@2:3 b@4:1000000004";
    for (backups, options, revision, text) in [
        ("a@1:2 a@3:3", "", Some(3), "as of 2020-01-03T12:00:00Z (local time: "),
        ("a@1:2 a@3:3", "--time 2020-01-02T00:00:00Z", Some(2), "12 hours older than --time"),
        ("a@1:2 a@3:3", "--time 2020-01-09T12:00:00Z", Some(3), "6 days older than --time"),
        ("a@1:2 a@3:3", "--time 2019-12-31", None, "no backup is that old"),
        ("a@1:2 a@3:3", "--time 2999-01-01", None, "is in the future"),
        ("a@1:2 a@3:3", "--max-age 24h", None, "more than --max-age allows"),
        ("a@1:2 a@3:3", "--max-age 36500d", Some(3), "has revision 3"),
        // The clock was stale at the backup of revision 4.
        ("a@1:2 a@5:3 a@2:4", "--time 2020-01-03", Some(2), "r4.db is not used"),
        ("a@1:2 a@5:3 a@2:4", "", None, "has a lower revision than"),
        ("a@1:4 a@2:2", "", None, "Add --revision 4"),
        ("a@1:4 a@2:2", "--revision 4", Some(4), "has revision 4"),
        ("a@1:2 b@2:3", "", None, "choose one with --cluster"),
        ("a@1:2 b@2:3", "--time 2020-01-03", None, "choose one with --cluster"),
        ("a@1:2 b@2:3", "--revision 3", None, "choose one with --cluster"),
        ("a@1:2 b@2:3", "--cluster a", Some(2), "The chosen backup belongs to a"),
        ("a@1:2 b@2:3", "--cluster c", None, "has no backup of c"),
        (restored, "", Some(4), "The chosen backup belongs to b"),
        (restored, "--time 2020-01-03", Some(3), "The chosen backup belongs to a"),
        (restored, "--revision 2 --bump-revision", Some(2_000_000_004), "revision 2000000004"),
        // The old cluster has gone on beside a restored copy.
        ("a@1:2 a@5:3 b@4:1000000004", "", None, "choose one with --cluster"),
    ] {
        let (ran, found) = restore(snapshots.directory(backups).path(), options);
        let printed = format!("{}{}", ran.out, ran.err);
        assert!(found == revision && printed.contains(text), "{backups} {options}: {printed}");
    }
}

#[test]
fn a_terminal_is_asked_before_older_data_is_restored() {
    let (directory, scratch) = (Snapshots::save().directory("a@1:2"), tempfile::tempdir().unwrap());
    let file = scratch.path().join("restored.db");
    let command = |time| {
        let mut command = restore_command(directory.path(), time, &file);
        command.env("TZ", "CET-1");
        command
    };
    let mut terminal = Terminal::start(command("--time 2020-01-02T12:00Z"));
    terminal.wait_for("Go on with the older data? [y/N]");
    terminal.type_line("n");
    assert!(!terminal.end().1.success() && !file.exists());
    let exact = history::run(command("--time 2020-01-01T13:00:00+01:00")).out;
    let moment = "2020-01-01T12:00:00Z (local time: 2020-01-01T13:00:00+01:00)";
    assert!(exact.contains(moment) && !exact.contains("Warning"), "{exact}");
}

#[test]
fn a_machine_restores_its_own_cluster_above_all_revisions_in_the_directory() {
    let (directory, work_dir) = (Snapshots::save().directory("b@1:2"), WorkDir::new());
    let path = directory.path().display();
    let member = work_dir.start("a", &format!("init --backup-to {path}"));
    member.kvctl("put key own");
    member.kvctl("backups now");
    let other = directory
        .path()
        .join(names(directory.path()).iter().find(|it| it.starts_with("kvd-b-")).unwrap());
    fs::copy(other, directory.path().join("kvd-b-29990101T120000Z-r5000000002.db")).unwrap();
    drop(member);
    let restored = work_dir.start("a", &format!("restore {path}"));
    assert_eq!(restored.kvctl("get key --print-value-only"), "own");
    assert!(restored.kvctl("get key -w fields").contains("\"Revision\" : 6000000002"));
}
