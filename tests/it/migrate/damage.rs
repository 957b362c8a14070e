//! Damaged, foreign and oversized files lead to no data directory, and existing files stay as they
//! are.

use std::fs;
use std::process::Stdio;

use super::*;

/// Writes a snapshot to `dir`, and a file with each kind of damage.
async fn save_damaged_files(dir: &Path) {
    let node = Node::start_one(Target::Kvd).unwrap();
    let mut client = Client::connect(&node.endpoint()).await.unwrap();
    for n in 0..40 {
        client.kv.put(put(format!("k{n}"), vec![b'x'; 50_000], 0)).await.unwrap();
    }
    save(&mut client, &dir.join("saved.db")).await;
    let intact = fs::read(dir.join("saved.db")).unwrap();
    let write = |name: &str, bytes: &[u8]| fs::write(dir.join(name), bytes).unwrap();
    let (image, middle) = (intact.len() - 32, intact.len() / 2);
    write("cut.db", &intact[..middle]);
    write("cut at a page.db", &intact[..middle / 4096 * 4096 + 32]);
    let mut flipped = intact.clone();
    flipped[middle] ^= 1;
    write("flipped.db", &flipped);
    write("bare.db", &intact[..image]);
    write("text.db", &b"hello\n".repeat(5000));
    write("empty.db", b"");
    let mut newer = intact[..image].to_vec();
    let at = newer.windows(5).rposition(|bytes| bytes == b"3.6.0").unwrap();
    newer[at..at + 5].copy_from_slice(b"9.8.7");
    write("newer.db", &newer);
    write("half.sqlite", &[&b"SQLite format 3\0"[..], &intact[..9000]].concat());
}

fn names(dir: &Path) -> Vec<String> {
    let files = fs::read_dir(dir).unwrap();
    let mut names: Vec<_> =
        files.map(|file| file.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_sources_create_no_data_directory() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    save_damaged_files(dir).await;
    fs::create_dir(dir.join("taken")).unwrap();
    fs::write(dir.join("taken/mine"), "x").unwrap();
    fs::create_dir(dir.join("vacant")).unwrap();
    let before = names(dir);
    let cases = [
        ("cut.db", "cannot open cut.db: it is cut off"),
        ("cut at a page.db", "cannot open cut at a page.db: it is cut off"),
        ("flipped.db", "flipped.db is damaged at "),
        ("bare.db", "bare.db has no checksum at its end; if it was copied"),
        ("text.db", "cannot open text.db: it is not a snapshot"),
        ("empty.db", "cannot open empty.db: it is empty"),
        ("newer.db", "newer.db has the format of etcd \"9.8.7\", and formats up to"),
        ("none.db", "cannot open none.db: no such file or directory"),
    ];
    for (file, expected) in cases {
        for target in ["new", "vacant"] {
            let stderr = refusal(&["snapshot", "restore", file, "--data-dir", target], dir);
            assert!(stderr.starts_with(&format!("kvutl: {expected}")), "{file}: {stderr}");
            if file != "bare.db" {
                let stderr = refusal(&["migrate", "--from", file, "--data-dir", target], dir);
                assert!(stderr.starts_with(&format!("kvutl: {expected}")), "{file}: {stderr}");
            }
        }
    }
    let stderr = refusal(&["migrate", "--from", "half.sqlite"], dir);
    assert!(stderr.starts_with("kvutl: cannot read half.sqlite as kine's database: "), "{stderr}");
    let stderr = refusal(&["migrate", "--from", "taken"], dir);
    assert!(
        stderr.starts_with("kvutl: taken is not a data directory of etcd: it has no"),
        "{stderr}"
    );
    let stderr = refusal(&["migrate", "--from", "127.0.0.1:1"], dir);
    assert!(stderr.contains("127.0.0.1:1: connection refused"), "{stderr}");
    let stderr = refusal(&["migrate", "--from", "saved.db", "--wal-dir", "taken"], dir);
    assert!(stderr.contains("--wal-dir applies only to a data directory of etcd"), "{stderr}");
    let stderr = refusal(&["snapshot", "restore", "saved.db", "--data-dir", "taken"], dir);
    assert!(stderr.contains("taken is not empty (it holds `mine`)"), "{stderr}");
    assert_eq!(names(dir), before);
    assert!(names(&dir.join("vacant")).is_empty());
    assert_eq!(names(&dir.join("taken")), ["mine"]);
    // The size of a database file may exceed its contents. This one is larger than any disk.
    fs::OpenOptions::new().write(true).open(dir.join("bare.db")).unwrap().set_len(1 << 42).unwrap();
    succeed(&["snapshot", "restore", "bare.db", "--skip-hash-check", "--data-dir=vacant"], dir);
}

/// If members were created one by one from a source that changes, their data would differ
/// unnoticed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn creating_one_of_several_members_requires_a_file() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start_one(Target::Kvd).unwrap();
    let mut client = Client::connect(&node.endpoint()).await.unwrap();
    save(&mut client, &dir.path().join("saved.db")).await;
    let one = ["--name=a", "--initial-cluster=a=http://127.0.0.1:1,b=http://127.0.0.1:2"];
    let stderr =
        refusal(&[&["migrate", "--from", &node.endpoint()], &one[..]].concat(), dir.path());
    assert!(stderr.contains("must start with the same data"), "{stderr}");
    succeed(&[&["migrate", "--from", "saved.db"], &one[..]].concat(), dir.path());
    succeed(&["migrate", "--from", &node.endpoint(), one[1], "--data-dir=all"], dir.path());
    assert_eq!(names(dir.path()), ["a.kvd", "all", "saved.db"]);
    assert_eq!(names(&dir.path().join("all")), ["a", "b"]);
}

/// The limit on the size of a file has the effect of a full disk.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_incomplete_data_directory_is_removed() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    save_damaged_files(dir).await;
    let before = names(dir);
    let script = r#"trap "" XFSZ; ulimit -f 1000; exec "$0" snapshot restore saved.db"#;
    let program = workspace_binary("kvutl").unwrap();
    let output =
        Command::new("sh").args(["-c", script]).arg(program).current_dir(dir).output().unwrap();
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(1), "{stderr}");
    assert!(
        stderr.contains("cannot make default.kvd") && stderr.contains("file too large"),
        "{stderr}"
    );
    assert_eq!(names(dir), before);
}

/// A data directory that is incomplete after a kill is recognized, and the next attempt replaces
/// it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_restore_can_be_repeated() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    save_damaged_files(dir).await;
    let mut node = Node::prepare(NodeOptions::new(Target::Kvd)).unwrap();
    let data = node.data_dir();
    let args = ["snapshot", "restore", "saved.db", "--data-dir", data.to_str().unwrap()];
    loop {
        let mut command = Command::new(workspace_binary("kvutl").unwrap());
        let mut child = command.args(args).current_dir(dir).stderr(Stdio::null()).spawn().unwrap();
        while !data.join("UNFINISHED").exists() && child.try_wait().unwrap().is_none() {
            std::thread::yield_now();
        }
        child.kill().unwrap();
        child.wait().unwrap();
        if data.join("UNFINISHED").exists() {
            break;
        }
        // The directory was complete before the kill.
        fs::remove_dir_all(&data).unwrap();
    }
    node.spawn().unwrap();
    assert!(!node.wait_exit(harness::WAIT_TIMEOUT).unwrap().success());
    assert!(node.log().contains("was stopped before its end; run that again"), "{}", node.log());
    succeed(&args, dir);
    node.start_again().unwrap();
    let mut client = Client::connect(&node.endpoint()).await.unwrap();
    assert_eq!(get(&mut client, "k39").await.unwrap().len(), 50_000);
}
