//! Read-only commands: their output, and that they change nothing.

use std::fs;
use std::path::Path;

use harness::{Client, Cluster, ClusterOptions, Members as _, Node, Target};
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
async fn a_snapshot_file_beyond_the_log_is_no_damage_unless_its_term_is_unknown() {
    let mut cluster = Cluster::start_with(ClusterOptions::stable(Target::Kvd, 3)).unwrap();
    let leader = cluster.leader().await.unwrap();
    let follower = (leader + 1) % 3;
    let dir = cluster.node(follower).data_dir().display().to_string();
    cluster.wait_converged().await.unwrap();

    cluster.kill(follower).unwrap();
    copy_later_snapshot(cluster.node(leader), cluster.node(follower)).await;
    assert!(succeeds(&["check", &dir]).contains(", 1 snapshot file, "));
    cluster.start_again(follower).unwrap();
    cluster.wait_converged().await.unwrap();
    assert_eq!(hash(cluster.node(follower)).await, hash(cluster.node(leader)).await);

    cluster.kill(follower).unwrap();
    cluster.kill(leader).unwrap();
    cluster.start_again(leader).unwrap();
    let leader = cluster.leader_of(&[leader, (follower + 1) % 3]).await.unwrap();
    copy_later_snapshot(cluster.node(leader), cluster.node(follower)).await;
    assert!(stdout_of(&["check", &dir]).1.contains("two different moments"));
    assert!(cluster.start_again(follower).is_err());
    assert!(cluster.node(follower).log().contains("two different moments"));
}

async fn copy_later_snapshot(from: &Node, to: &Node) {
    let mut client = Client::connect(&from.endpoint()).await.unwrap();
    client.kv.put(put("late", vec![b'x'; 9], 0)).await.unwrap();
    let mut blobs = client.maintenance.snapshot(SnapshotRequest {}).await.unwrap().into_inner();
    while blobs.message().await.unwrap().is_some() {}

    let files = fs::read_dir(from.member_dir().join("snap")).unwrap();
    let newest = files.map(|entry| entry.unwrap().path()).max().unwrap();
    fs::copy(&newest, to.member_dir().join("snap").join(newest.file_name().unwrap())).unwrap();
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
