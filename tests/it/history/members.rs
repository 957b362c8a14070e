//! The histories of several members: gaps, wrong clocks, and purges.

use harness::machine_faults::WallClock;

use harness::skip;

use super::*;

const SMALL_LOG: [&str; 3] =
    ["--recent-bytes-max=1MiB", "--snapshot-log-bytes=1MiB", "--log-retention-bytes=0"];

/// Starts a stopped member so that it gets a snapshot.
async fn return_by_snapshot(cluster: &mut Cluster, member: usize) {
    let mut client = cluster.client(cluster.leader().await.unwrap()).await.unwrap();
    let fill = async {
        loop {
            let revision = put_many(&mut client, "/registry/events/", 4, 100_000).await;
            compact(&mut client, revision).await;
        }
    };
    tokio::select! {
        purged = cluster.wait_purged_without(member) => purged.unwrap(),
        never = fill => never,
    }
    cluster.start_again(member).unwrap();
    cluster.wait_converged().await.unwrap();
    assert!(cluster.snapshots_received(member) > 0);
}

/// Returns what one member has itself, as JSON of the gateway.
fn own_changes(endpoint: &str, key: &str) -> String {
    let request = format!(r#"{{"key":"{key}","with_values":true}}"#);
    HttpRequest::post(endpoint, "/v3/history/changes", &request).send().unwrap().text().unwrap()
}

#[tokio::test]
#[ignore = "slow"]
async fn kvctl_asks_another_member_about_a_gap_and_says_when_none_has_the_changes() {
    let mut cluster = start(3, &SMALL_LOG);
    let late = (cluster.leader().await.unwrap() + 1) % 3;
    let (at, other) = (&cluster.endpoint(late), &cluster.endpoint((late + 1) % 3));
    write(at, "put key one");
    cluster.stop(late).unwrap();
    let missed = write(other, "put key two");
    return_by_snapshot(&mut cluster, late).await;
    write(at, "put key three");
    assert!(
        !own_changes(at, "a2V5").contains("dHdv") && own_changes(other, "a2V5").contains("dHdv")
    );
    assert_eq!(changes(at, "key"), changes(other, "key"));
    assert_eq!(changes(at, "key --since 1h").len(), 3);
    assert_eq!(kvctl(at, &format!("get key --at {missed}")).ok(), "key\ntwo\n");

    for member in [(late + 1) % 3, (late + 2) % 3] {
        cluster.stop(member).unwrap();
        let first = &segments(&cluster.node(member).member_dir())[0];
        let mut bytes = fs::read(first).unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        fs::write(first, bytes).unwrap();
        cluster.start_again(member).unwrap();
    }
    cluster.leader().await.unwrap();
    let partial = kvctl(at, "history key");
    assert_eq!(partial.out.lines().count(), 3, "{}", partial.out);
    partial.fails_with("this list is incomplete");
    for line in ["get key --at 2", "diff key --from 2", "undo key --to 2 --yes"] {
        kvctl(at, line).fails_with("the history lacks revisions");
    }
    let last = write(other, "put key four");
    assert_eq!(kvctl(other, &format!("get key --at {}", last - 1)).ok(), "key\nthree\n");
}

#[tokio::test]
#[ignore = "slow"]
async fn a_purge_reaches_members_that_are_away() {
    let mut cluster = start(3, &SMALL_LOG);
    let secret = "c2VjcmV0";
    for gets_snapshot in [false, true] {
        let away = (cluster.leader().await.unwrap() + 1) % 3;
        let other = &cluster.endpoint((away + 1) % 3);
        for line in ["put secret hunter2", "put kept 1", "del secret"] {
            write(&cluster.endpoint(away), line);
        }
        assert!(own_changes(&cluster.endpoint(away), secret).contains("aHVudGVyMg=="));
        cluster.stop(away).unwrap();
        kvctl(other, "history purge secret").fails_with("nothing was purged");
        assert!(kvctl(other, "history purge secret --yes").err.contains("Backups still have"));
        match gets_snapshot {
            true => return_by_snapshot(&mut cluster, away).await,
            false => cluster.start_again(away).unwrap(),
        }
        for member in cluster.member_indices() {
            cluster.leader().await.unwrap();
            assert!(!own_changes(&cluster.endpoint(member), secret).contains("aHVudGVyMg=="));
            // What is in memory is written, and what a crash has lost is recorded again.
            if gets_snapshot {
                cluster.kill(member).unwrap()
            } else {
                assert!(cluster.stop(member).unwrap().success())
            }
            cluster.start_again(member).unwrap();
            cluster.leader().await.unwrap();
            assert!(!own_changes(&cluster.endpoint(member), secret).contains("aHVudGVyMg=="));
        }
        kvctl(other, "get secret --at 2").fails_with("were purged");
    }
    let at = &cluster.endpoint(0);
    let last = changes(at, "kept")[1]["revision"].clone();
    kvctl(at, &format!("history purge --before {last} --yes")).ok();
    assert_eq!(changes(at, "kept").len(), 1);
}

#[tokio::test]
async fn the_time_of_a_wrong_clock_is_marked_on_all_members_and_passed_over() {
    let dir = tempfile::tempdir().unwrap();
    let Some(clock) = WallClock::new(dir.path()).unwrap() else {
        return skip("libfaketime is not installed");
    };
    clock.set("-50y").unwrap();
    let mut cluster = Cluster::prepare(ClusterOptions::stable(Target::Kvd, 3)).unwrap();
    cluster.node_mut(2).options_mut().env.extend(clock.env());
    cluster.start_all().unwrap();
    cluster.leader().await.unwrap();
    for (member, value) in [(0, 1), (2, 2), (1, 3)] {
        write(&cluster.endpoint(member), &format!("put key {value}"));
    }
    for endpoint in cluster.endpoints() {
        let listed = changes(&endpoint, "key");
        assert_eq!(listed, changes(&cluster.endpoint(0), "key"));
        let marks: Vec<_> =
            listed.iter().map(|change| change["is_time_unreliable"] == true).collect();
        assert_eq!(marks, [false, true, false]);
        assert!(kvctl(&endpoint, "history").ok().contains("+01:00 (?)"));
        assert_eq!(kvctl(&endpoint, "get key --at 1h~ago").ok(), "");
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn gaps_at_different_members_are_filled_from_each_other() {
    let mut cluster = start(3, &SMALL_LOG);
    let good = write(&cluster.endpoint(0), "put key right");
    write(&cluster.endpoint(0), "put key wrong");
    for member in cluster.member_indices() {
        cluster.stop(member).unwrap();
        return_by_snapshot(&mut cluster, member).await;
    }
    let at = &cluster.endpoint(0);
    assert_eq!(kvctl(at, &format!("get key --at {good}")).ok(), "key\nright\n");
    kvctl(at, &format!("undo key --to {good} --yes")).ok();
    assert_eq!(kvctl(at, "get key").ok(), "key\nright\n");
}
