//! Log lines for operators: each event has a line with the name of the member.

use harness::Members;
use harness::machine_faults::{DiskFault, FaultyDisk};
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{AlarmRequest, AlarmType};

use super::*;

/// Starts a cluster without proxies, which would accept connections for stopped members.
fn start(members: usize) -> Cluster {
    let options = ClusterOptions { links: false, ..ClusterOptions::stable(Target::Kvd, members) };
    Cluster::start_with(options).unwrap_or_else(|error| panic!("{error:#}"))
}

fn name(member: usize) -> String {
    format!("n{}", member + 1)
}

/// Counts the lines of a member's log that contain all these words.
fn lines(cluster: &Cluster, member: usize, words: &[&str]) -> usize {
    let log = cluster.node(member).log();
    log.lines().filter(|line| words.iter().all(|word| line.contains(word))).count()
}

/// Waits until each of these members has logged such a line.
async fn logged(cluster: &Cluster, members: &[usize], words: &[&str]) {
    let all =
        async || members.iter().all(|member| lines(cluster, *member, words) > 0).then_some(());
    cluster.wait(&format!("{members:?} log {words:?}"), all).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_and_connection_changes_are_logged() {
    let mut cluster = start(3);
    let first = cluster.leader().await.unwrap();
    let others = [(first + 1) % 3, (first + 2) % 3];
    let (leader, member) = (format!("leader={}", name(first)), format!("member={}", name(first)));
    let id = format!("id={:x}", cluster.id(first).await.unwrap());
    logged(&cluster, &[0, 1, 2], &["INFO leader elected", &leader, &id, " term="]).await;

    cluster.kill(first).unwrap();
    logged(&cluster, &others, &["WARN leader lost", &leader, &id]).await;
    let second = format!("leader={}", name(cluster.leader_of(&others).await.unwrap()));
    let elected = ["INFO leader elected", &second, " without_leader_ms="];
    logged(&cluster, &others, &elected).await;
    logged(&cluster, &others, &["WARN member is unreachable", &member, &id, " error="]).await;
    cluster.start_again(first).unwrap();
    let reachable = ["INFO member is reachable again", &member, &id, " unreachable_for_s="];
    logged(&cluster, &others, &reachable).await;
}

/// All members have the same tables of members and alarms, so all log the same changes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn membership_and_alarm_changes_are_logged() {
    let mut cluster = start(3);
    let all = [0, 1, 2];
    let id = cluster.id(1).await.unwrap();
    let fields = format!("alarm=NOSPACE member=n2 id={id:x}");
    let events = [
        ("WARN alarm raised", AlarmAction::Activate),
        ("INFO alarm disarmed", AlarmAction::Deactivate),
    ];
    for (event, action) in events {
        let (action, alarm) = (action.into(), AlarmType::Nospace.into());
        let request = AlarmRequest { action, member_id: id, alarm };
        cluster.client(0).await.unwrap().maintenance.alarm(request).await.unwrap();
        logged(&cluster, &all, &[event, &fields]).await;
    }

    let new = cluster.add_and_start(0, true).await.unwrap();
    let id = cluster.id(new).await.unwrap();
    let id_text = format!("id={id:x}");
    let added = ["INFO member added", &id_text, " peer_urls=http://", " is_learner=true"];
    let joined = ["INFO member joined", "member=n4", &id_text];
    let promoted = ["INFO member promoted", "member=n4", &id_text];
    let removed = ["INFO member removed", "member=n4", &id_text];
    logged(&cluster, &all, &added).await;
    logged(&cluster, &all, &joined).await;
    cluster.promote(0, id).await.unwrap();
    logged(&cluster, &all, &promoted).await;
    cluster.remove(0, id).await.unwrap();
    cluster.wait_exit(new).unwrap();
    logged(&cluster, &all, &removed).await;
    for member in all {
        // After a start, a member applies entries of the log again, but does not log their events
        // again.
        cluster.kill(member).unwrap();
        cluster.start_again(member).unwrap();
        cluster.wait_converged().await.unwrap();
        for event in
            [&added[..], &joined, &promoted, &removed, &["alarm raised"], &["alarm disarmed"]]
        {
            assert_eq!(
                lines(&cluster, member, event),
                1,
                "{event:?}\n{}",
                cluster.node(member).log()
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_disk_is_logged_once_a_minute() {
    if !FaultyDisk::is_possible() {
        return;
    }
    const SLOW: [&str; 2] = ["WARN slow disk", " longest_over_ms="];
    let cluster = start(1);
    let started = Instant::now();
    let slow = DiskFault::Slow(Duration::from_millis(600));
    let _disk = FaultyDisk::of(cluster.node(0), slow).unwrap();
    put(&cluster, 0, "a", "1").await;
    logged(&cluster, &[0], &SLOW).await;
    for count in 0..5 {
        put(&cluster, 0, "a", &count.to_string()).await;
    }
    let minutes = started.elapsed().as_secs() as usize / 60;
    assert!(lines(&cluster, 0, &SLOW) <= 1 + minutes, "{}", cluster.node(0).log());
}
