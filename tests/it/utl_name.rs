//! Through a link named `etcdutl`, kvutl has the output, the errors and the exit codes of etcdutl.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Output;

use harness::{Node, Target, workspace_binary};

use crate::utl::{go_tools, run, save_snapshot};

/// Returns stderr without log lines, which begin with the time, and without the help that etcdutl
/// adds and the repeated error after it.
fn errors(output: &Output) -> String {
    let stderr = String::from_utf8_lossy(&output.stderr);
    let is_error = |line: &&str| !line.starts_with(|first: char| first.is_ascii_digit());
    let is_help = |line: &str| line.starts_with("Usage:") || line.starts_with("Run 'etcdutl ");
    let lines = stderr.lines().filter(is_error).take_while(|line| !is_help(line));
    lines.collect::<Vec<_>>().join("\n").trim_end().to_owned()
}

#[test]
#[ignore = "slow"]
fn output_and_errors_equal_those_of_etcdutl() {
    let Some((etcdctl, etcdutl)) = go_tools() else { return };
    let dir = tempfile::tempdir().unwrap();
    save_snapshot(&etcdctl, dir.path());
    let original = fs::read(dir.path().join("saved.db")).unwrap();
    symlink(workspace_binary("kvutl").unwrap(), dir.path().join("etcdutl")).unwrap();
    let ours = dir.path().join("etcdutl");
    let commands: [&[&str]; 20] = [
        &["version"],
        &["snapshot", "status", "saved.db"],
        &["snapshot", "status", "none.db"],
        &["snapshot", "status"],
        &["snapshot", "status", "a", "b"],
        &["hashkv", "saved.db"],
        &["hashkv", "saved.db", "--rev", "9"],
        &["hashkv", "saved.db", "--rev=2"],
        &["hashkv", "saved.db", "--rev", "99"],
        &["hashkv"],
        &["hashkv", "a", "b"],
        &["hashkv", "saved.db", "--rev", "x"],
        &["defrag"],
        &["snapshto"],
        &["version", "--unknown"],
        &["version", "-x"],
        &["version", "--timeout", "1"],
        &["version", "--timeout=5s"],
        &["completion"],
        &["completion", "tcsh"],
    ];
    for command in commands {
        for format in ["simple", "table", "json", "fields", "protobuf", "xml"] {
            let args = [command, &["-w", format]].concat();
            let [ours, theirs] = [&ours, &etcdutl].map(|program| {
                let output = run(program, &args, dir.path());
                // etcdutl changes the file whose hash it prints.
                fs::write(dir.path().join("saved.db"), &original).unwrap();
                output
            });
            let comparable = |output: &Output| {
                let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
                (stdout, errors(output), output.status.code())
            };
            assert_eq!(comparable(&ours), comparable(&theirs), "{args:?}");
        }
    }
}

/// Compares the errors without log lines. A command that was refused must leave no files.
#[test]
fn restore_and_migrate_errors_equal_those_of_etcdutl() {
    let Some((etcdctl, etcdutl)) = go_tools() else { return };
    let dir = tempfile::tempdir().unwrap();
    save_snapshot(&etcdctl, dir.path());
    let whole = fs::read(dir.path().join("saved.db")).unwrap();
    fs::write(dir.path().join("cut.db"), &whole[..whole.len() - 32]).unwrap();
    fs::create_dir_all(dir.path().join("full/member")).unwrap();
    symlink(workspace_binary("kvutl").unwrap(), dir.path().join("etcdutl")).unwrap();
    let ours = dir.path().join("etcdutl");
    let commands: [&[&str]; 15] = [
        &["snapshot", "restore"],
        &["snapshot", "restore", "a", "b"],
        &["snapshot", "restore", "none.db", "--data-dir=new"],
        &["snapshot", "restore", "cut.db", "--data-dir=new"],
        &["snapshot", "restore", "saved.db", "--data-dir=full"],
        &["snapshot", "restore", "saved.db", "--name=x", "--initial-cluster=a=http://a:1"],
        &["snapshot", "restore", "saved.db", "--bump-revision=5"],
        &["snapshot", "restore", "saved.db", "--mark-compacted"],
        &["snapshot", "restore", "saved.db", "--unknown"],
        &["migrate"],
        &["migrate", "--data-dir=full"],
        &["migrate", "--target-version=3.6"],
        &["migrate", "--data-dir=full", "--target-version=x"],
        &["migrate", "--data-dir=full", "--target-version=3.4"],
        &["migrate", "--data-dir=none", "--target-version=3.6"],
    ];
    for args in commands {
        let comparable = |program| {
            let output = run(program, args, dir.path());
            (output.status.code(), output.stdout.is_empty(), errors(&output))
        };
        let ours = comparable(&ours);
        assert!(!dir.path().join("new").exists(), "{args:?}");
        assert_eq!(ours, comparable(&etcdutl), "{args:?}");
        // etcdutl leaves its incomplete directory.
        let _ = fs::remove_dir_all(dir.path().join("new"));
    }
}

/// Scripts that restore a backup get what they expect: the same revision, and a directory with
/// etcd's name.
#[test]
fn restore_behaves_as_in_etcdutl() {
    let Some((etcdctl, etcdutl)) = go_tools() else { return };
    let dir = tempfile::tempdir().unwrap();
    save_snapshot(&etcdctl, dir.path());
    let ours = dir.path().join("etcdutl");
    symlink(workspace_binary("kvutl").unwrap(), &ours).unwrap();
    let status = run(&ours, &["snapshot", "status", "saved.db"], dir.path());
    let status = String::from_utf8(status.stdout).unwrap();
    let revision = status.split(", ").nth(1).unwrap();
    let output = run(&ours, &["snapshot", "restore", "saved.db"], dir.path());
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert!(stderr.contains("\ndefault.etcd: ") && output.status.success(), "{stderr}");
    assert!(stderr.contains(&format!(" at revision {revision}\n")), "{stderr}");
    // Scripts search for this line.
    assert!(stderr.contains("\tadded member\t{\"cluster-id\": \"cdf818194e3a8c32\", "), "{stderr}");

    let mut damaged = fs::read(dir.path().join("saved.db")).unwrap();
    damaged[9000] ^= 1;
    fs::write(dir.path().join("damaged.db"), damaged).unwrap();
    let restore = ["snapshot", "restore", "damaged.db", "--data-dir=new"];
    let [ours, theirs] = [&ours, &etcdutl].map(|program| run(program, &restore, dir.path()));
    assert_eq!(errors(&ours), errors(&theirs));
    assert!(errors(&ours).starts_with("Error: expected sha256 ["), "{ours:?}");
}

/// Each program gets a data directory of its own server.
#[test]
fn defrag_logs_that_it_succeeds() {
    let Some((_, etcdutl)) = go_tools() else { return };
    let links = tempfile::tempdir().unwrap();
    let ours = links.path().join("etcdutl");
    symlink(workspace_binary("kvutl").unwrap(), &ours).unwrap();
    for (target, program) in [(Target::Kvd, &ours), (Target::Etcd, &etcdutl)] {
        let mut node = Node::start_one(target).unwrap();
        node.stop().unwrap();
        let dir = node.data_dir();
        let output = run(program, &["defrag", "--data-dir", dir.to_str().unwrap()], Path::new("/"));
        assert_eq!(
            (output.status.code(), &output.stdout[..], errors(&output)),
            (Some(0), &b""[..], String::new())
        );
        let log = String::from_utf8_lossy(&output.stderr);
        assert!(log.contains("\tfinished defragmenting directory\t{\"path\": \""), "{log}");
        node.start_again().unwrap();
    }
}
