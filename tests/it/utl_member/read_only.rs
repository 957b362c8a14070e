//! Read-only commands: their output, and that they change nothing.

use std::fs;
use std::path::Path;
use std::process::Command;

use harness::Client;
use proto::etcdserverpb::SnapshotRequest;

use super::{Member, contents, hash, put, stdout_of, succeeds};
use crate::usage::sums;
use crate::utl::refusal;

/// A command can wait until the member has stopped.
#[tokio::test]
async fn commands_can_wait_until_a_member_has_stopped() {
    let mut member = Member::start().await;
    let dir = member.data_dir();
    let said = refusal(&["check", &dir, "--timeout", "200ms"], Path::new("/"));
    assert!(said.contains(" is in use by another process (pid "), "{said}");
    let checking = {
        let dir = dir.clone();
        std::thread::spawn(move || succeeds(&["--timeout=0", "check", &dir]))
    };
    assert!(member.node.stop().unwrap().success());
    assert!(checking.join().unwrap().starts_with(&format!("{dir} is sound: ")));
}

#[tokio::test]
#[ignore = "slow"]
async fn read_only_commands_do_not_change_the_data() {
    let mut member = Member::start().await;
    let dir = member.data_dir();
    let commands: [&[&str]; 6] = [
        &["check", &dir],
        &["check", &dir, "-w", "json"],
        &["wal", "dump", &dir],
        &["wal", "verify", &dir],
        &["analyze", &dir],
        &["defrag", "--data-dir", &dir],
    ];
    for command in commands.iter().chain([&["repair", &dir][..], &["disk-test", &dir]].iter()) {
        let said = refusal(command, Path::new("/"));
        assert!(said.contains(" is in use by another process (pid "), "{command:?}: {said}");
    }
    // After a kill, the engine is behind the snapshot files. After a stop, it has all data.
    member.node.kill().unwrap();
    for keys in [None, Some(" keys at entry ")] {
        let before = contents(Path::new(&dir));
        let verdict = succeeds(&["check", &dir]);
        assert_eq!(verdict.lines().count(), 1, "{verdict}");
        assert!(verdict.starts_with(&format!("{dir} is sound: log entries 1 to ")), "{verdict}");
        assert!(verdict.contains(", 2 snapshot files, "), "{verdict}");
        assert!(keys.is_none_or(|keys| verdict.contains(keys)), "{verdict}");
        for command in &commands[1..5] {
            succeeds(command);
        }
        assert!(contents(Path::new(&dir)) == before, "nothing was changed");
        member.node.start_again().unwrap();
        assert!(member.node.stop().unwrap().success());
    }
}

/// A follower has such a file if it is killed before it installs the snapshot of the leader.
#[tokio::test]
async fn a_snapshot_file_beyond_the_log_is_no_damage() {
    let mut member = Member::start().await;
    assert!(member.node.stop().unwrap().success());
    let (now, past) = (member.node.data_dir(), member.node.dir().join("past"));
    assert!(Command::new("cp").arg("-a").args([&now, &past]).status().unwrap().success());
    member.node.start_again().unwrap();
    let mut client = Client::connect(&member.node.endpoint()).await.unwrap();
    client.kv.put(put("late", vec![b'x'; 9], 0)).await.unwrap();
    let mut blobs = client.maintenance.snapshot(SnapshotRequest {}).await.unwrap().into_inner();
    while blobs.message().await.unwrap().is_some() {}
    // The contents of the file were committed, so the member continues from there.
    member.hash = hash(&member.node).await;
    member.node.kill().unwrap();
    let sent = member.files("snap").pop().unwrap();
    fs::copy(&sent, past.join("member/snap").join(sent.file_name().unwrap())).unwrap();
    fs::remove_dir_all(&now).unwrap();
    fs::rename(&past, &now).unwrap();
    assert!(succeeds(&["check", &member.data_dir()]).contains(", 3 snapshot files, "));
    member.check_unchanged().await;
}

#[tokio::test]
async fn wal_dump_prints_the_entries_of_the_log() {
    let mut member = Member::start().await;
    member.node.kill().unwrap();
    let dir = member.data_dir();
    let text = succeeds(&["wal", "dump", &dir]);
    for expected in [
        " membership ",
        " user-add \"needle\"\n",
        " lease-grant 000000000000004d 600 s\n",
        " put \"app/1/7\" = 60 bytes\n",
        " lease 000000000000004d\n",
        " txn delete keys with \"app/1/\", put \"txn\" = 2000 bytes\n",
        " compaction at ",
    ] {
        assert!(text.contains(expected), "{expected}: {text}");
    }
    let json = succeeds(&["wal", "dump", &dir, "-w", "json", "--values"]);
    assert_eq!(json.lines().count(), text.lines().count());
    for (line, words) in json.lines().zip(text.lines()) {
        let entry: serde_json::Value = serde_json::from_str(line).unwrap();
        let first =
            format!("{} {} {}", entry["index"], entry["term"], entry["kind"].as_str().unwrap());
        assert!(words.starts_with(&first), "{line}");
        if entry["kind"] == "user-add" {
            assert_eq!(entry["content"]["user_add"], serde_json::json!({ "name": "needle" }));
        }
        if words.contains("\"app/1/7\" =") && !words.contains("lease") {
            assert_eq!(entry["content"]["put"]["key"], "YXBwLzEvNw==");
        }
    }
    // The beginning of bcrypt hashes, as text and in base64.
    assert!(!text.contains("$2") && !json.contains("JDJ"), "no hash is shown");

    let part = succeeds(&["wal", "dump", &dir, "--from", "5", "--to", "7"]);
    assert_eq!(
        part,
        text.lines().skip(4).take(3).map(|line| format!("{line}\n")).collect::<String>()
    );
    let touching = succeeds(&["wal", "dump", &dir, "--prefix", "txn"]);
    assert_eq!(touching.lines().count(), 3, "{touching}");
}

#[tokio::test]
async fn sizes_are_reported_by_prefix() {
    let mut member = Member::start().await;
    let client = Client::connect(&member.node.endpoint()).await.unwrap();
    let running = sums(&client, "", 1, 0).await;
    assert!(member.node.stop().unwrap().success());
    let dir = member.data_dir();
    let json = |source: &str, more: &[&str]| -> serde_json::Value {
        let args = [&["analyze", source, "-w", "json"], more].concat();
        serde_json::from_str(&succeeds(&args)).unwrap()
    };
    let all = json(&dir, &[]);
    let prefixes: Vec<&str> = all["prefixes"]
        .as_array()
        .unwrap()
        .iter()
        .map(|it| it["prefix"].as_str().unwrap())
        .collect();
    assert_eq!(prefixes.len(), 5, "four of app/ and the top level: {prefixes:?}");
    assert!(prefixes.contains(&"app/3/") && prefixes.contains(&"(top level)"));
    assert_eq!(all["largestValues"][0]["valueBytes"], 2340);
    let one = json(&dir, &["--prefix", "app/", "--depth", "1"]);
    let total = |of: &serde_json::Value, what: &str| of[what].as_u64().unwrap();
    let top = all["prefixes"].as_array().unwrap().iter().find(|it| it["prefix"] == "(top level)");
    for what in ["keys", "versions", "liveBytes", "historyBytes"] {
        assert_eq!(total(&one, what) + total(top.unwrap(), what), total(&all, what), "{what}");
    }
    // The sums must be equal to those of the running member.
    for (name, usage) in running
        .total
        .iter()
        .map(|it| ("", it))
        .chain(running.prefixes.iter().map(|it| (std::str::from_utf8(&it.name).unwrap(), it)))
    {
        let of = json(&dir, &["--prefix", name, "--depth", "0"]);
        let counted = ["keys", "liveBytes", "historyBytes"].map(|what| total(&of, what));
        assert_eq!(counted, [usage.keys, usage.live_bytes, usage.history_bytes], "{name}");
    }
    // The snapshot file has the state before the last round.
    let file = member.files("snap").pop().unwrap();
    let file = json(file.to_str().unwrap(), &[]);
    assert!(total(&file, "revision") < total(&all, "revision"));
    assert!(total(&file, "keys") > 10);
    let text = succeeds(&["analyze", &dir]);
    assert!(text.starts_with("PREFIX ") && text.contains("\nLARGEST VALUES "), "{text}");
    let (code, _) = stdout_of(&["analyze", &dir, "--top", "1"]);
    assert_eq!(code, 0);
}
