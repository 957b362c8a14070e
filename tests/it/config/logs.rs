//! Outputs of the log: several at once, and a file that is rotated.

use std::fs;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::time::{Duration, Instant};

use harness::{Node, NodeOptions, Target, WAIT_TIMEOUT, can_unshare, has_root, skip};

use super::{kvd, text};

/// Starts a member that logs a lot into `kvd.log`, until it has rotated the file.
fn rotated(target: Target, dir: &Path) -> Vec<String> {
    let path = dir.join("kvd.log");
    // Almost full, as after a long time.
    fs::write(&path, vec![b'\n'; (1 << 20) - 100]).unwrap();
    let options = NodeOptions::new(target)
        .arg(format!("--log-outputs={},stdout", path.display()))
        .arg("--enable-log-rotation")
        .arg(r#"--log-rotation-config-json={"maxsize": 1, "maxbackups": 1, "compress": true}"#);
    let node = Node::start(options).unwrap();
    let deadline = Instant::now() + WAIT_TIMEOUT;
    let names = || {
        let names = fs::read_dir(dir).unwrap().map(|it| it.unwrap().file_name());
        let mut names: Vec<String> = names
            .map(|name| name.to_string_lossy().replace(|c: char| c.is_ascii_digit(), "0"))
            .collect();
        names.sort();
        names
    };
    let has_line = || fs::read_to_string(&path).is_ok_and(|lines| lines.contains('\n'));
    while names().len() != 2 || !names()[0].ends_with(".gz") || !has_line() {
        assert!(Instant::now() < deadline, "{:?}\n{}", names(), node.log());
        std::thread::sleep(Duration::from_millis(20));
    }
    let lines = fs::read_to_string(&path).unwrap();
    let last = lines.lines().last().unwrap_or_default();
    while !node.log().contains(last) {
        assert!(Instant::now() < deadline, "only the file has {last}");
        std::thread::sleep(Duration::from_millis(20));
    }
    names()
}

#[test]
fn a_full_log_file_is_rotated_as_in_etcd() {
    let names: Vec<Vec<String>> =
        Target::both().map(|target| rotated(target, tempfile::tempdir().unwrap().path())).collect();
    for names in names {
        assert_eq!(names, ["kvd-0000-00-00T00-00-00.000.log.gz", "kvd.log"]);
    }
}

/// Returns the names of the fields in the first entry that the target sends to the journal.
fn journal_entry(target: Target) -> Vec<String> {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("socket");
    let journal = UnixDatagram::bind(&path).unwrap();
    journal.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    let script = format!(
        "mount -t tmpfs tmpfs /run && mkdir -p /run/systemd/journal && \
         ln -s {} /run/systemd/journal/socket && exec \"$0\" \"$@\"",
        path.display()
    );
    let options = NodeOptions {
        wrapper: ["unshare", "--mount", "sh", "-c", &script].map(str::to_owned).to_vec(),
        ..NodeOptions::new(target)
            .arg("--log-outputs=systemd/journal")
            .arg("--log-format=json")
            .arg("--unsafe-no-fsync")
    };
    let mut node = Node::prepare(options).unwrap();
    node.spawn().unwrap();
    let mut entry = vec![0; 1 << 16];
    let length = journal.recv(&mut entry).unwrap_or_else(|error| panic!("{error}: {}", node.log()));
    let entry = String::from_utf8_lossy(&entry[..length]).into_owned();
    let (before, json) = entry.split_once('{').unwrap();
    let json = format!("{{{}", json.split_once("}\n").unwrap().0) + "}";
    let line: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert_eq!(line["level"], "warn", "{before}{line}");
    let names = ["PRIORITY=4", "PACKAGE=", "MESSAGE", "SYSLOG_IDENTIFIER="];
    names.into_iter().filter(|name| entry.contains(name)).map(str::to_owned).collect()
}

#[test]
fn the_journal_gets_the_fields_of_etcd() {
    if !has_root() || !can_unshare(&["--mount"]) {
        return;
    }
    for target in Target::both() {
        assert_eq!(journal_entry(target).len(), 4, "{}", target.name());
    }
}

#[test]
fn a_missing_journal_is_an_error() {
    if Path::new("/run/systemd/journal/socket").exists() {
        return skip("needs a machine without a journal");
    }
    let output = kvd(&["--log-outputs=systemd/journal"], &[]);
    assert_eq!(output.status.code(), Some(1));
    let stderr = text(&output.stderr);
    let expected = "can't find journal (dial unixgram /run/systemd/journal/socket: connect: no such \
               file or directory); ";
    assert!(stderr.contains(expected), "{stderr}");
}
