//! Mistakes that are large for the history: bursts of deletions, and a deletion that does not fit into it.

use super::*;
use crate::monitor::wait_for_page;

#[tokio::test]
async fn a_deletion_that_is_larger_than_the_history_is_undone_until_a_compaction() {
    let cluster = start(1, &["--history-bytes=1MiB"]);
    let (at, mut client) = (&cluster.endpoint(0), cluster.client(0).await.unwrap());
    let full = put_many(&mut client, "/app/", 60, 30_000).await;
    let deletion = write(at, "del --prefix /app/");
    let listed = kvctl(at, "history --limit 1");
    assert!(!listed.out.contains("deleted"), "a part of the deletion is shown: {}", listed.out);
    assert!(listed.err.contains(&format!("begins after revision {deletion}")), "{}", listed.err);
    let earlier = kvctl(at, &format!("get --prefix /app/ --keys-only --at {full}")).ok();
    assert_eq!(earlier.split_whitespace().count(), 60);
    kvctl(at, &format!("undo {deletion} --yes")).ok();
    assert_eq!(kvctl(at, "get --prefix /app/ --keys-only").ok(), earlier);

    let advice = kvctl(at, "doctor").out;
    assert!(advice.contains("the history is full") && advice.contains("below /app/"), "{advice}");
    assert!(kvctl(at, "status").out.contains("history: the last "));
    wait_for_page(&cluster, 0, &["history: the last "]).await;
    compact(&mut client, write(at, "put other key")).await;
    kvctl(at, &format!("undo {deletion} --yes")).fails_with("--time <TIME> <BACKUPS>");
}

#[tokio::test]
async fn differences_of_many_pages_are_complete() {
    let cluster = start(1, &[]);
    let (at, mut client) = (&cluster.endpoint(0), cluster.client(0).await.unwrap());
    let good = put_many(&mut client, "/app/", 90, 30_000).await;
    let read = |options: &str| {
        let read = kvctl(at, &format!("get --prefix /app/ -w json{options}")).ok();
        serde_json::from_str::<Value>(&read).unwrap()["kvs"].take()
    };
    let expected = read("");
    put_many(&mut client, "/app/", 70, 10).await;
    write(at, "put /app/new value");
    compact(&mut client, write(at, "del /app/0080")).await;
    assert!(read(&format!(" --at {good}")) == expected);
    let plan = kvctl(at, &format!("undo --prefix /app/ --to {good} --dry-run")).err;
    assert!(plan.contains("puts back 71 keys and deletes 1 key"), "{plan}");
}

#[tokio::test]
async fn a_purged_change_between_two_times_is_not_shown_as_no_change() {
    let cluster = start(1, &[]);
    let at = &cluster.endpoint(0);
    let now = async || {
        let second = second_that_is_over(&cluster).await;
        second_that_is_over(&cluster).await;
        Command::new("date")
            .args(["-u", "-Iseconds", &format!("-d@{second}")])
            .output()
            .unwrap()
            .stdout
    };
    write(at, "put /app/other one");
    let first = String::from_utf8(now().await).unwrap();
    write(at, "put /app/password two");
    let last = String::from_utf8(now().await).unwrap();
    write(at, "put /app/other three");
    kvctl(at, "history purge /app/password --yes").ok();
    let (first, last) = (first.trim(), last.trim());
    for line in [
        format!("history --since {first} --until {last}"),
        format!("diff --from {first} --to {last}"),
    ] {
        assert!(kvctl(at, &line).err.contains("purged: /app/password"), "{line}");
    }
}

#[test]
fn replacing_the_only_member_with_a_history_gets_a_warning() {
    let work_dir = crate::join::WorkDir::new();
    let member = work_dir.start("a", "init");
    member.kvctl("put key value");
    let printed = String::from_utf8(member.try_kvctl("member replace a").stderr).unwrap();
    assert!(
        printed.contains("only this one has the history between revisions 2 and 2"),
        "{printed}"
    );
}
