//! What `kvd restore` checks and asks before it replaces anything.

use std::path::PathBuf;

use base::text::{Zone, format_time, now_ms};

use super::*;
use crate::ctl::terminal::Terminal;

fn kvd(work_dir: &WorkDir, line: &str) -> Command {
    let mut command = Command::new(Target::Kvd.binary().unwrap());
    command.args(line.split(' ')).current_dir(work_dir.path());
    command
}

#[test]
fn a_restore_beside_a_working_cluster_warns_and_asks() {
    let work_dir = WorkDir::new();
    let [mut a, b, _c] = work_dir.start_three();
    a.kvctl("put key old");
    a.kvctl(&format!("snapshot save {}/old.db", work_dir.path().display()));
    a.kvctl("put key new");
    a.stop();
    b.kvctl("get key");
    let warnings =
        ["replaces this data", "has newer data", "kvctl undo", "there will be two clusters"];

    let mut terminal = Terminal::start(kvd(&work_dir, "restore old.db --foreground --data-dir a"));
    terminal.wait_for("[y/N]");
    terminal.type_line("n");
    let (screen, status) = terminal.end();
    assert!(!status.success() && warnings.iter().all(|it| screen.contains(it)), "{screen}");
    assert!(!a.data_dir.join("before-restore-1").exists());

    let output = rebuild(&work_dir, "a", &mut a, "restore old.db");
    assert!(warnings.iter().all(|it| output.contains(it)), "{output}");
    assert_eq!(a.kvctl("get key --print-value-only"), "old");
}

#[test]
fn a_time_without_a_zone_is_refused_only_in_a_terminal_that_is_not_on_utc() {
    let work_dir = WorkDir::new();
    let restore = |zone: &str, time: &str| {
        let mut command = kvd(&work_dir, &format!("restore . --time {time} --output out.db"));
        command.env("TZ", zone);
        command
    };
    let has_both = |text: &str| {
        text.contains("T14:30:05-05:00 for local") && text.contains("T14:30:05Z for UTC")
    };
    let goes_on = |text: &str| text.contains("has no backups");

    for (zone, time, is_refused) in [
        ("EST5", "2026-03-01T14:30:05", true),
        ("EST5", "2026-03-01T14:30:05Z", false),
        ("EST5", "2026-03-01T14:30:05+01:00", false),
        ("EST5", "10m", false),
        ("UTC0", "2026-03-01T14:30:05", false),
    ] {
        let (screen, _) = Terminal::start(restore(zone, time)).end();
        assert_eq!((has_both(&screen), goes_on(&screen)), (is_refused, !is_refused), "{screen}");
    }
    let output = restore("EST5", "2026-03-01T14:30:05").output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(has_both(&text) && goes_on(&text), "{text}");
}

fn files_below(folder: &Path) -> Vec<PathBuf> {
    let paths = folder.read_dir().unwrap().map(|entry| entry.unwrap().path());
    paths.flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] }).collect()
}

#[test]
fn a_replay_that_differs_from_the_recorded_revision_is_refused() {
    let work_dir = WorkDir::new();
    fs::create_dir(work_dir.path().join("backups")).unwrap();
    let mut a = work_dir.start("a", "init --backup-to backups --backup-log-every 1h");
    wait("the first backup", || a.kvctl("backups").find(".db"));
    // Each stop archives the rest of the log: up to revision 3, and up to 5.
    let mut after_failed_txn = String::new();
    let mut before_last_start = Vec::new();
    for _ in 0..2 {
        a.stop();
        before_last_start = files_below(&work_dir.path().join("backups"));
        a = work_dir.spawn("a", "a", &a.address, "--config-file a/kvd.yaml");
        a.kvctl("get key");
        assert!(!a.try_kvctl("update missing value").status.success());
        let now = || format_time(now_ms(), Zone::Utc);
        after_failed_txn = now();
        wait("the next second", || (now() != after_failed_txn).then_some(()));
        a.kvctl("put key first");
        a.kvctl("put key second");
        // The proof of the first write applies this too, which must not reach the result.
        a.kvctl(&format!("compaction {}", header(&a)["revision"]));
    }
    a.stop();

    // kvd 1.2.0 gave such names to the pieces after a repair.
    for path in files_below(&work_dir.path().join("backups")) {
        let Some((stem, revision)) = path.to_str().unwrap().rsplit_once("-r") else { continue };
        if let Ok(revision) = revision.parse::<i64>()
            && !before_last_start.contains(&path)
        {
            fs::rename(&path, format!("{stem}-r{}", revision + BUMP)).unwrap();
        }
    }
    let restore = |options: &str| run_kvd(work_dir.path(), &format!("restore backups {options}"));
    let by_time = format!("--time {after_failed_txn} --output same-revision.db");
    for options in ["--output newest.db", &by_time, "--revision 4 --output within-a-piece.db"] {
        let error = restore(options).unwrap_err();
        assert!(
            error.contains("does not reproduce") && error.contains("--revision 3 restores"),
            "{error}"
        );
    }
    assert!(restore("--list").unwrap().contains(" 1-3 "));
    let bumped = restore("--revision 3 --bump-revision --output bumped.db").unwrap();
    assert!(bumped.contains(&format!("has revision {}.", 2 * BUMP + 5)), "{bumped}");
    for (revision, value) in [(2, "first"), (3, "second")] {
        let output = restore(&format!("--revision {revision} --output {revision}.db")).unwrap();
        assert!(output.contains(&format!(".db has revision {revision}.")), "{output}");
        let file = work_dir.path().join(format!("{revision}.db"));
        let export = a.kvctl(&format!("export key --from-backup {}", file.display()));
        assert!(export.contains(value), "{export}");
    }
}
