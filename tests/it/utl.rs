//! kvutl on real files: the same output as etcdutl, and clear errors for damaged files.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use crate::ctl::before_3_7;
use harness::{Node, Target, go_program, has_etcd, workspace_binary};

pub(crate) fn run(program: &Path, args: &[&str], dir: &Path) -> Output {
    Command::new(program).args(args).current_dir(dir).output().unwrap()
}

pub(crate) fn kvutl(args: &[&str], dir: &Path) -> Output {
    run(&workspace_binary("kvutl").unwrap(), args, dir)
}

/// Returns the error of a command that must fail, which is one line.
pub(crate) fn refusal(args: &[&str], dir: &Path) -> String {
    let output = kvutl(args, dir);
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert_ne!(output.status.code(), Some(0), "{args:?}");
    assert!(output.stdout.is_empty(), "{args:?}");
    assert_eq!(stderr.lines().count(), 1, "{args:?}: {stderr}");
    stderr
}

/// Returns the paths of `etcdctl` and `etcdutl`. `None` if they were not built, unless they are
/// required.
pub(crate) fn go_tools() -> Option<(PathBuf, PathBuf)> {
    go_program("etcdctl").zip(go_program("etcdutl")).filter(|_| has_etcd())
}

/// Saves a snapshot of a real etcd with a compaction, deleted keys and more than a page of rows.
pub(crate) fn save_snapshot(etcdctl: &Path, dir: &Path) {
    let node = Node::start_one(Target::Etcd).unwrap();
    let script = r#"
        for i in $(seq 12); do "$0" put "k$i" "$(head -c $((i * 300)) /dev/zero | tr '\0' x)"; done
        "$0" put k1 2 && "$0" del k2 && "$0" compaction 9 --physical && "$0" put k1 3
        "$0" snapshot save saved.db
    "#;
    let output = Command::new("sh")
        .args(["-ec", script])
        .arg(etcdctl)
        .env("ETCDCTL_ENDPOINTS", node.endpoint())
        .current_dir(dir)
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
}

#[test]
#[ignore = "slow"]
fn snapshot_commands_print_the_same_as_etcdutl() {
    let Some((etcdctl, etcdutl)) = go_tools() else { return };
    let dir = tempfile::tempdir().unwrap();
    save_snapshot(&etcdctl, dir.path());
    let commands: [&[&str]; 8] = [
        &["snapshot", "status", "saved.db"],
        &["hashkv", "saved.db"],
        &["hashkv", "saved.db", "--rev", "9"],
        &["hashkv", "saved.db", "--rev", "11"],
        &["hashkv", "saved.db", "--rev", "2"],
        &["hashkv", "saved.db", "--rev", "99"],
        &["snapshot", "status", "none.db"],
        &["snapshot", "status"],
    ];
    let original = fs::read(dir.path().join("saved.db")).unwrap();
    for command in commands {
        for format in ["simple", "table", "json", "fields"] {
            let args = [command, &["-w", format]].concat();
            let ours = kvutl(&args, dir.path());
            assert!(fs::read(dir.path().join("saved.db")).unwrap() == original, "{args:?}");
            let theirs = run(&etcdutl, &args, dir.path());
            // etcdutl changes the file whose hash it prints.
            fs::write(dir.path().join("saved.db"), &original).unwrap();
            let text = |output: &Output| before_3_7(&String::from_utf8_lossy(&output.stdout));
            assert_eq!(text(&ours), text(&theirs), "{args:?}");
            assert_eq!(ours.status.code(), theirs.status.code(), "{args:?}");
        }
    }
    let image = &original[..original.len() - 32];
    fs::write(dir.path().join("image.db"), image).unwrap();
    let of_image = kvutl(&["snapshot", "status", "image.db"], dir.path()).stdout;
    assert_eq!(of_image, kvutl(&["snapshot", "status", "saved.db"], dir.path()).stdout);
    damage(&original, dir.path());
}

/// etcdutl leaves a checksum that does not match, and changes nothing else.
#[test]
fn a_snapshot_hashed_by_etcdutl_can_be_restored() {
    let Some((etcdctl, etcdutl)) = go_tools() else { return };
    let dir = tempfile::tempdir().unwrap();
    save_snapshot(&etcdctl, dir.path());
    assert!(run(&etcdutl, &["hashkv", "saved.db"], dir.path()).status.success());
    let restore = ["snapshot", "restore", "saved.db"];
    for args in [&restore, &["snapshot", "status", "saved.db"]] {
        let stderr = refusal(args, dir.path());
        assert!(stderr.contains(": the checksum does not match. "), "{stderr}");
        assert!(stderr.contains("'kvutl snapshot restore --skip-hash-check'"), "{stderr}");
    }
    let output = kvutl(&[&restore[..], &["--skip-hash-check"]].concat(), dir.path());
    assert!(output.status.success(), "{output:?}");
}

/// A snapshot that was cut or changed at any place is refused, and the error names it.
fn damage(original: &[u8], dir: &Path) {
    for part in 0..10 {
        let at = original.len() * part / 10;
        fs::write(dir.join("cut.db"), &original[..at]).unwrap();
        let mut flipped = original.to_vec();
        flipped[at] ^= 0x10;
        fs::write(dir.join("flipped.db"), flipped).unwrap();
        for file in ["cut.db", "flipped.db"] {
            for args in [&["snapshot", "status", file][..], &["hashkv", file]] {
                let stderr = refusal(args, dir);
                let expected = match (file, at) {
                    ("cut.db", 0) => "kvutl: cannot open cut.db: it is empty",
                    ("cut.db", _) => "kvutl: cannot open cut.db: it is cut off",
                    _ => "kvutl: flipped.db is damaged at ",
                };
                assert!(stderr.starts_with(expected), "{at}: {stderr}");
            }
        }
    }
}

#[test]
fn files_that_are_no_snapshots_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path();
    fs::write(path.join("empty"), "").unwrap();
    fs::write(path.join("text"), "hello\n".repeat(5000)).unwrap();
    fs::create_dir_all(path.join("etcds/member/snap")).unwrap();
    let cases = [
        (vec!["snapshot", "status", "none"], "kvutl: cannot open none: no such file or directory;"),
        (vec!["hashkv", "none"], "kvutl: cannot open none: no such file or directory; check"),
        (
            vec!["snapshot", "status", "."],
            "kvutl: cannot open .: is a directory; name a file in it",
        ),
        (vec!["snapshot", "status", "empty"], "kvutl: cannot open empty: it is empty"),
        (vec!["hashkv", "text"], "kvutl: cannot open text: it is not a snapshot, or"),
        (vec!["snapshto"], "kvutl: unrecognized subcommand 'snapshto'; a similar subcommand"),
        (
            vec!["hashkv", "text", "-w", "xml"],
            "kvutl: unsupported output format \"xml\"; pass --write",
        ),
        (vec!["wal", "verify", "none"], "kvutl: none is not a data directory of kvd: cannot open"),
        (
            vec!["wal", "verify", "."],
            "kvutl: . is not a data directory of kvd: cannot open ./member/VERSION",
        ),
        (
            vec!["snapshot", "save", "x"],
            "kvutl: unrecognized subcommand 'save'; 'kvctl snapshot save'",
        ),
        (
            vec!["man", "text"],
            "kvutl: cannot write the manual to text: file exists; name a directory",
        ),
        (
            vec!["man", "text/x"],
            "kvutl: cannot write the manual to text/x: not a directory; name a",
        ),
    ];
    for (args, expected) in cases {
        let stderr = refusal(&args, path);
        assert!(stderr.starts_with(expected), "{args:?}: {stderr}");
    }
    let commands_for_kvd_data: [&[&str]; 6] = [
        &["check", "etcds"],
        &["repair", "etcds"],
        &["analyze", "etcds"],
        &["defrag", "--data-dir", "etcds"],
        &["wal", "dump", "etcds"],
        &["wal", "verify", "etcds"],
    ];
    for args in commands_for_kvd_data {
        let stderr = refusal(args, path);
        assert!(stderr.contains(" etcds was written by etcd "), "{args:?}: {stderr}");
        assert!(stderr.contains("`kvutl migrate --from etcds "), "{args:?}: {stderr}");
    }
    let without_json: [&[&str]; 4] = [
        &["migrate", "--from", "text"],
        &["snapshot", "restore", "text"],
        &["defrag", "--data-dir", "."],
        &["repair", "."],
    ];
    for args in without_json {
        let stderr = refusal(&[args, &["-w", "json"]].concat(), path);
        assert_eq!(stderr, "kvutl: json not supported as output format; pass --write-out=simple\n");
    }
    let mut names: Vec<_> = fs::read_dir(path).unwrap().map(|e| e.unwrap().file_name()).collect();
    names.sort();
    assert_eq!(names, ["empty", "etcds", "text"]);
}

/// Returns the files of the log, with their contents.
fn log_files(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let files = fs::read_dir(dir.join("member/wal")).unwrap().map(|entry| entry.unwrap().path());
    let mut files: Vec<_> = files.map(|path| (path.clone(), fs::read(path).unwrap())).collect();
    files.sort();
    files
}

#[test]
fn wal_verify_does_not_change_the_log() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::start_one(Target::Kvd).unwrap();
    let data = node.data_dir();
    let name = data.to_str().unwrap().to_owned();
    let stderr = refusal(&["wal", "verify", &name], dir.path());
    assert!(stderr.contains(" is in use by another process (pid "), "{stderr}");
    let kvctl = workspace_binary("kvctl").unwrap();
    for value in ["1", "2", "3"] {
        let endpoint = node.endpoint();
        let args = ["--endpoints", &endpoint, "put", "needle", value];
        assert!(run(&kvctl, &args, dir.path()).status.success());
    }
    node.kill().unwrap();

    let before = log_files(&data);
    let output = kvutl(&["wal", "verify", &name, "-w", "fields"], dir.path());
    assert!(output.status.success(), "{output:?}");
    let fields = String::from_utf8(output.stdout).unwrap();
    let field = |name: &str| -> u64 {
        let line = fields.lines().find_map(|line| line.strip_prefix(&format!("\"{name}\" : ")));
        line.unwrap_or_else(|| panic!("no {name} in {fields}")).parse().unwrap()
    };
    assert_eq!(field("FirstIndex"), 1);
    assert_eq!(field("LastIndex"), field("Entries"));
    assert!(field("Entries") > 3, "{fields}");
    let output = kvutl(&["wal", "verify", &name], dir.path());
    let line = String::from_utf8(output.stdout).unwrap();
    let entries = field("Entries");
    assert!(line.starts_with(&format!("sound: {entries} entries, 1 to {entries}, ")), "{line}");
    assert!(line.ends_with(", 0 unfinished bytes\n"), "{line}");
    assert!(log_files(&data) == before, "nothing is written");

    let (path, bytes) = before.first().unwrap();
    let mut damaged = bytes.clone();
    let at = damaged.windows(6).position(|bytes| bytes == b"needle").unwrap();
    damaged[at] ^= 1;
    fs::write(path, damaged).unwrap();
    let stderr = refusal(&["wal", "verify", &name], dir.path());
    let file = path.file_name().unwrap().to_str().unwrap();
    assert!(stderr.contains(file) && stderr.contains("damaged at offset "), "{stderr}");
}

#[test]
fn version_completion_and_help_are_printed() {
    let dir = tempfile::tempdir().unwrap();
    let text = |args: &[&str]| {
        let output = kvutl(args, dir.path());
        assert!(output.status.success(), "{args:?}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    assert!(text(&["version"]).ends_with("\nAPI version: 3.7\n"));
    for shell in ["bash", "zsh", "fish", "powershell"] {
        assert!(text(&["completion", shell]).contains("hashkv"), "{shell}");
    }
    for args in [&["--help"][..], &[], &["snapshot"], &["wal", "verify", "--help"]] {
        let help = text(args);
        assert!(help.contains("Usage: kvutl") && help.ends_with('\n'), "{args:?}: {help}");
    }
}
