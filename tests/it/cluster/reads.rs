//! Each linearizable read needs a quorum of its own, however recent the last one is.

use proto::etcdserverpb::MemberListRequest;
use proto::peer::reads_client::ReadsClient;
use proto::peer::{FollowerRead, Identity};

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_minority_with_the_leader_serves_no_read_right_after_a_partition() {
    let cluster = start_with(ClusterOptions::stable(Target::from_env().unwrap(), 4));
    let leader = cluster.leader().await.unwrap();
    let follower = (leader + 1) % 4;
    put(&cluster, leader, "a", "1").await;
    // These reads open the streams between the members.
    for member in [leader, follower].repeat(10) {
        assert_eq!(get(&cluster, member, "a").await.as_deref(), Some("1"));
    }
    let mut at_leader = cluster.client(leader).await.unwrap();
    let mut at_follower = cluster.client(follower).await.unwrap();
    cluster.cut_off((leader + 2) % 4);
    cluster.cut_off((leader + 3) % 4);
    let reads = tokio::join!(try_get(&mut at_leader, "a"), try_get(&mut at_follower, "a"));
    assert!(matches!(reads, (Err(_), Err(_))), "{reads:?}");
    cluster.heal();
    put(&cluster, cluster.leader().await.unwrap(), "a", "2").await;
    for member in cluster.member_indices() {
        assert_eq!(get(&cluster, member, "a").await.as_deref(), Some("2"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_voter_with_the_term_of_the_leader_confirms_it() {
    // The test sends the requests of the third voter, which never starts.
    let options = ClusterOptions::stable(Target::Kvd, 3);
    let mut cluster = Cluster::prepare(options).unwrap();
    (0..2).try_for_each(|member| cluster.spawn(member)).unwrap();
    let leader = cluster.leader_of(&[0, 1]).await.unwrap();
    put(&cluster, leader, "a", "1").await;
    let status = cluster.wait_status(leader).await.unwrap();
    let (header, term) = (status.header.unwrap(), status.raft_term);
    let started = [header.member_id, cluster.id(1 - leader).await.unwrap()];
    let mut client = cluster.client(leader).await.unwrap();
    let list = client.cluster.member_list(MemberListRequest::default()).await.unwrap().into_inner();
    let follower = list.members.iter().map(|it| it.id).find(|id| !started.contains(id)).unwrap();
    let port = cluster.node(leader).options().peer_port;
    let client = ReadsClient::connect(format!("http://127.0.0.1:{port}")).await.unwrap();
    let read_index = async |from, term| {
        let (cluster_id, to) = (header.cluster_id, header.member_id);
        let identity = Some(Identity { cluster_id, from, to, ..Identity::default() });
        let requests = tokio_stream::once(FollowerRead { identity, term });
        let mut answers = client.clone().read_indexes(requests).await.unwrap().into_inner();
        answers.message().await.unwrap().unwrap().read_index
    };
    assert!(read_index(follower, term).await.unwrap().index >= status.raft_applied_index);
    cluster.cut_off(leader);
    let no_member = 7;
    let answers = tokio::join!(read_index(follower, term + 1), read_index(no_member, term));
    assert_eq!(answers, (None, None));
}
