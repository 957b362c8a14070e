//! Alarms, quota, auto-compaction, downgrades and versions in a cluster of three members.

use std::collections::BTreeSet;

use harness::Members;
use harness::http::HttpRequest;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmType, CompactionRequest, DefragmentRequest, DeleteRangeRequest,
    DowngradeRequest,
};
use tonic::Code;

use super::*;

async fn alarms(cluster: &Cluster, member: usize) -> Option<Vec<AlarmMember>> {
    let mut client = cluster.client(member).await.ok()?;
    Some(client.maintenance.alarm(AlarmRequest::default()).await.ok()?.into_inner().alarms)
}

async fn change_alarm(cluster: &Cluster, member: usize, action: AlarmAction, alarm: AlarmMember) {
    let AlarmMember { member_id, alarm } = alarm;
    let mut client = cluster.client(member).await.unwrap();
    let request = AlarmRequest { action: action.into(), member_id, alarm };
    client.maintenance.alarm(request).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_alarm_applies_to_all_members_and_survives_a_leader_change() {
    let mut cluster = start_with(default_timers());
    let leader = cluster.leader().await.unwrap();
    let others = [(leader + 1) % 3, (leader + 2) % 3];
    let member_id = cluster.id(others[0]).await.unwrap();
    let alarm = AlarmMember { member_id, alarm: AlarmType::Corrupt.into() };
    change_alarm(&cluster, others[1], AlarmAction::Activate, alarm).await;
    for member in cluster.member_indices() {
        assert_eq!(alarms(&cluster, member).await.unwrap(), [alarm]);
        let mut client = cluster.client(member).await.unwrap();
        let refused = put_once(&mut client, "k", "v").await.unwrap_err();
        assert_eq!(
            (refused.code(), refused.message()),
            (Code::DataLoss, "etcdserver: corrupt cluster")
        );
        if member != others[0] {
            // The corrupt member itself would refuse the read.
            assert_eq!(get(&cluster, member, "k").await, None);
        }
        let status = cluster.wait_status(member).await.unwrap();
        assert_eq!(status.errors, [format!("memberID:{member_id} alarm:CORRUPT")]);
    }
    cluster.kill(leader).unwrap();
    cluster.leader_of(&others).await.unwrap();
    let mut client = cluster.client(others[0]).await.unwrap();
    assert_eq!(put_once(&mut client, "k", "v").await.unwrap_err().code(), Code::DataLoss);
    change_alarm(&cluster, others[0], AlarmAction::Deactivate, alarm).await;
    put(&cluster, others[1], "k", "v").await;
    cluster.start_again(leader).unwrap();
    put(&cluster, leader, "k", "v").await;
    assert_eq!(alarms(&cluster, leader).await.unwrap(), []);
}

/// Tests a rule that only kvd has, so it does not run against etcd.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_quota_alarm_applies_to_all_members_until_there_is_space() {
    let options = ClusterOptions::stable(Target::Kvd, 3).arg("--quota-backend-bytes=1MiB");
    let cluster = Cluster::start_with(options).unwrap();
    let leader = cluster.leader().await.unwrap();
    let follower = (leader + 1) % 3;
    let mut client = cluster.client(follower).await.unwrap();
    let value = "v".repeat(64 << 10);
    let mut revision = 0;
    for key in 0.. {
        match put_once(&mut client, &format!("k{key}"), &value).await {
            Ok(at) => revision = at,
            Err(refused) => {
                assert_eq!(refused.code(), Code::ResourceExhausted);
                break;
            }
        }
    }
    let member_id = cluster.id(follower).await.unwrap();
    let alarm = AlarmMember { member_id, alarm: AlarmType::Nospace.into() };
    for member in cluster.member_indices() {
        // A member that refuses a client's write also raises its own alarm.
        assert!(alarms(&cluster, member).await.unwrap().contains(&alarm));
        let mut client = cluster.client(member).await.unwrap();
        for (key, value) in [("new", ""), ("k0", &value), ("k0", "")] {
            let refused = put_once(&mut client, key, value).await.unwrap_err();
            assert_eq!(refused.code(), Code::ResourceExhausted);
        }
    }
    let mut client = cluster.client(leader).await.unwrap();
    let all = DeleteRangeRequest { key: vec![0], range_end: vec![0], ..Default::default() };
    let deleted = client.kv.delete_range(all).await.unwrap().into_inner();
    assert_eq!(deleted.deleted, revision - 1);
    let compaction =
        CompactionRequest { revision: deleted.header.unwrap().revision, physical: false };
    client.kv.compact(compaction).await.unwrap();
    let is_disarmed = async || alarms(&cluster, leader).await?.is_empty().then_some(());
    cluster.wait("the alarms are disarmed", is_disarmed).await.unwrap();
    put(&cluster, follower, "new", &value).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn only_the_leader_compacts_automatically() {
    let options = ClusterOptions::stable(Target::from_env().unwrap(), 3)
        .arg("--auto-compaction-mode=periodic")
        .arg("--auto-compaction-retention=1s");
    let cluster = Cluster::start_with(options).unwrap();
    let leader = cluster.leader().await.unwrap();
    for member in cluster.member_indices() {
        let compacted = async || {
            put(&cluster, leader, "k", "v").await;
            (cluster.hash_kv(member, 0).await.ok()?.compact_revision > 2).then_some(())
        };
        cluster.wait("history is compacted", compacted).await.unwrap();
    }
    // If the leader has changed, several members may have started compactions, so the logs show
    // nothing.
    if cluster.leader().await.unwrap() == leader {
        let begins = ["auto-compaction started", "starting auto periodic compaction"];
        for member in cluster.member_indices().filter(|member| *member != leader) {
            let log = cluster.node(member).log();
            assert!(!begins.iter().any(|begins| log.contains(begins)), "{member}: {log}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn downgrades_are_replicated_and_defragmentation_is_local() {
    // Runs with kvd only: etcd converts its data for a downgrade, and may close connections. kvd's
    // data stays the same.
    let cluster = Cluster::start(Target::Kvd, 3).unwrap();
    let mut client = cluster.client(0).await.unwrap();
    let enable = DowngradeRequest { action: 1, version: "3.6".into() };
    let answer = client.maintenance.downgrade(enable).await.unwrap().into_inner();
    assert_eq!(answer.version, "3.7");
    for member in cluster.member_indices() {
        let is_reported = async || {
            let info = cluster.status(member).await?.downgrade_info?;
            (info.enabled && info.target_version == "3.6.0").then_some(())
        };
        cluster.wait("a downgrade is reported", is_reported).await.unwrap();
        let mut client = cluster.client(member).await.unwrap();
        client.maintenance.defragment(DefragmentRequest {}).await.unwrap();
    }
    let cancel = DowngradeRequest { action: 2, version: String::new() };
    let mut client = cluster.client(1).await.unwrap();
    client.maintenance.downgrade(cancel).await.unwrap();
    let is_reported = async || (!cluster.status(2).await?.downgrade_info?.enabled).then_some(());
    cluster.wait("a downgrade is canceled", is_reported).await.unwrap();
    put(&cluster, 2, "k", "v").await;
}

/// Returns the cluster version if all members report the same one.
async fn cluster_version(cluster: &Cluster) -> Option<String> {
    let mut versions = BTreeSet::new();
    for member in cluster.member_indices() {
        versions.insert(cluster.status(member).await?.storage_version);
        let page = HttpRequest::get(&cluster.node(member).endpoint(), "/version")
            .send()
            .ok()?
            .text()
            .ok()?;
        let page: serde_json::Value = serde_json::from_str(&page).ok()?;
        versions.insert(page["etcdcluster"].as_str()?.to_owned());
    }
    versions.pop_first().filter(|_| versions.is_empty())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_cluster_has_the_version_of_its_oldest_member() {
    let options = ClusterOptions::stable(Target::Kvd, 3).arg("--server-version=3.6.16");
    let mut cluster = Cluster::start_with(options).unwrap();
    for member in cluster.member_indices() {
        let old = async || cluster_version(&cluster).await.filter(|version| version == "3.6.0");
        cluster.wait("the cluster's version is the old one", old).await.unwrap();
        cluster.stop(member).unwrap();
        cluster.node_mut(member).options_mut().args.retain(|arg| !arg.contains("server-version"));
        cluster.start_again(member).unwrap();
    }
    let new = async || cluster_version(&cluster).await.filter(|version| version == "3.7.0");
    cluster.wait("the cluster's version is the new one", new).await.unwrap();
}
