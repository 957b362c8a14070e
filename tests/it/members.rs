//! Changes of the membership, and transfers of the leadership.

mod new_cluster;
mod old_data;

use std::time::{Duration, Instant};

use harness::http::HttpRequest;
use harness::machine_faults::{DiskFault, FaultyDisk, StalledSync};
use harness::{Cluster, ClusterOptions, EXIT_PERMANENT, Members, Target, WAIT_TIMEOUT, free_port};
use proto::etcdserverpb::{
    MemberAddRequest, MemberListRequest, MemberPromoteRequest, MemberRemoveRequest,
    MemberRemoveResponse, MemberUpdateRequest, MoveLeaderRequest, PutRequest, RangeRequest,
};
use tonic::{Code, Request, Status};

fn cluster(members: usize) -> Cluster {
    start(ClusterOptions::stable(Target::Kvd, members))
}

/// Starts three members for a test that waits for an election or for a timeout.
fn cluster_with_default_timers() -> Cluster {
    start(ClusterOptions::new(Target::Kvd, 3))
}

fn start(options: ClusterOptions) -> Cluster {
    Cluster::start_with(options).unwrap_or_else(|error| panic!("{error:#}"))
}

/// Returns a request with a timeout.
fn request<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(Duration::from_secs(3));
    request
}

async fn put(cluster: &Cluster, member: usize, value: &str) {
    let put = PutRequest { key: "a".into(), value: value.into(), ..PutRequest::default() };
    let put = async || {
        let mut client = cluster.client(member).await.ok()?;
        client.kv.put(request(put.clone())).await.ok()
    };
    cluster.wait("a put succeeds", put).await.unwrap();
}

async fn get(cluster: &Cluster, member: usize) -> Result<String, Status> {
    let range = RangeRequest { key: "a".into(), ..RangeRequest::default() };
    let mut client = cluster.client(member).await.unwrap();
    let answer = client.kv.range(request(range)).await?.into_inner();
    let value = answer.kvs.first().unwrap().parse().unwrap().value;
    Ok(String::from_utf8(value.to_vec()).unwrap())
}

async fn wait_for(cluster: &Cluster, member: usize, value: &str) {
    let same = async || (get(cluster, member).await.ok()? == value).then_some(());
    cluster.wait("the value is read", same).await.unwrap();
}

/// Asks a member to remove itself, and returns the first answer that is not "unhealthy cluster".
async fn remove_itself(
    cluster: &Cluster,
    member: usize,
    id: u64,
) -> Result<MemberRemoveResponse, Status> {
    let mut client = cluster.client(member).await.unwrap();
    let remove = async || match client.cluster.member_remove(MemberRemoveRequest { id }).await {
        // The leader has not confirmed the connections to its followers yet.
        Err(status) if status.message() == "etcdserver: unhealthy cluster" => None,
        answered => Some(answered),
    };
    Ok(cluster.wait("an answer", remove).await.unwrap()?.into_inner())
}

/// Waits until a member ends by itself with this exit code, and returns the end of its log.
fn wait_for_exit(cluster: &mut Cluster, member: usize, code: i32) -> String {
    let status = cluster.node_mut(member).wait_exit(WAIT_TIMEOUT).unwrap();
    assert_eq!(status.code(), Some(code), "{}", cluster.node(member).log_tail());
    cluster.node(member).log_tail()
}

/// A single member accepts writes while others are added, because it does not wait for members that
/// have not started.
#[tokio::test]
async fn a_cluster_grows_from_one_member_to_three() {
    let mut cluster = cluster(1);
    put(&cluster, 0, "1").await;
    let url = format!("http://127.0.0.1:{}", free_port());
    let add = MemberAddRequest { peer_ur_ls: vec![url], is_learner: false };
    let mut client = cluster.client(0).await.unwrap();
    let added = client.cluster.member_add(add).await.unwrap().into_inner();
    assert_eq!(added.members.len(), 2);
    let id = added.member.unwrap().id;
    put(&cluster, 0, "2").await;
    client.cluster.member_remove(MemberRemoveRequest { id }).await.unwrap();

    let second = cluster.add_and_start(0, false).await.unwrap();
    wait_for(&cluster, second, "2").await;
    let third = cluster.add_and_start(second, false).await.unwrap();
    wait_for(&cluster, third, "2").await;
    let members = cluster.members().await.unwrap();
    assert!(members.iter().all(|member| !member.is_learner && member.client_ur_ls.len() == 1));
    cluster.move_leader(second).await.unwrap();
    cluster.move_leader(third).await.unwrap();
    cluster.kill(0).unwrap();
    put(&cluster, second, "3").await;
    cluster.start_again(0).unwrap();
    wait_for(&cluster, 0, "3").await;
    cluster.wait_converged().await.unwrap();
}

#[tokio::test]
async fn a_learner_serves_serializable_reads_until_promoted() {
    let mut cluster = cluster(3);
    put(&cluster, 0, "1").await;
    let member_index = cluster.add_and_start(1, true).await.unwrap();
    let mut client = cluster.client(member_index).await.unwrap();
    let refused = get(&cluster, member_index).await.unwrap_err();
    assert_eq!(refused.message(), "etcdserver: rpc not supported for learner");
    let range = RangeRequest { key: "a".into(), serializable: true, ..RangeRequest::default() };
    let read = async || {
        let answer = client.kv.range(range.clone()).await.ok()?;
        (answer.get_ref().count == 1).then_some(())
    };
    cluster.wait("the learner has the value", read).await.unwrap();

    let id = cluster.id(member_index).await.unwrap();
    let promote = async || {
        let mut follower = cluster.client(2).await.ok()?;
        let promote = MemberPromoteRequest { id };
        Some(follower.cluster.member_promote(promote).await.ok()?.into_inner().members)
    };
    let members = cluster.wait("the learner is promoted", promote).await.unwrap();
    assert_eq!(members.len(), 4);
    assert!(members.iter().all(|member| !member.is_learner));
    wait_for(&cluster, member_index, "1").await;
    cluster.move_leader(member_index).await.unwrap();
    let mut follower = cluster.client(2).await.unwrap();
    let refused = follower.cluster.member_promote(MemberPromoteRequest { id }).await.unwrap_err();
    assert_eq!(refused.message(), "etcdserver: can only promote a learner member");
}

#[tokio::test]
async fn a_removed_member_stops_and_cannot_rejoin() {
    let mut cluster = cluster(3);
    put(&cluster, 0, "1").await;
    let member = cluster.leader().await.unwrap();
    let (id, other) = (cluster.id(member).await.unwrap(), (member + 1) % 3);
    cluster.remove(other, id).await.unwrap();
    let log = wait_for_exit(&mut cluster, member, EXIT_PERMANENT);
    assert!(log.contains("permanently removed from the cluster"), "{log}");
    put(&cluster, other, "2").await;
    // With its data, the member gets the same error again. Without data, it is unknown.
    cluster.spawn(member).unwrap();
    let log = wait_for_exit(&mut cluster, member, EXIT_PERMANENT);
    assert!(log.contains("permanently removed from the cluster"), "{log}");
    cluster.wipe(member).unwrap();
    cluster.spawn(member).unwrap();
    let log = wait_for_exit(&mut cluster, member, 1);
    assert!(log.contains(&format!("member {id:x} is not a member of cluster")), "{log}");
    assert!(log.contains("kvctl member add"), "{log}");

    let mut client = cluster.client(other).await.unwrap();
    let gone = client.cluster.member_remove(MemberRemoveRequest { id }).await.unwrap_err();
    assert_eq!((gone.code(), gone.message()), (Code::NotFound, "etcdserver: member not found"));
    // Nor can it join as a member of an existing cluster.
    cluster.node_mut(member).options_mut().args.push("--initial-cluster-state=existing".into());
    cluster.spawn(member).unwrap();
    let log = wait_for_exit(&mut cluster, member, 1);
    assert!(log.contains("is not a member of cluster"), "{log}");
}

/// A member that removes itself, as the leader or as a follower, answers its client before it ends.
#[tokio::test]
#[ignore = "slow"]
async fn a_member_that_removes_itself_answers_before_it_stops() {
    for (members, leads) in [(3, false), (3, true), (2, true)] {
        let mut cluster = cluster(members);
        let leader = cluster.leader().await.unwrap();
        // After this put, the leader's member table shows that all members have started.
        put(&cluster, leader, "1").await;
        let member_index = if leads { leader } else { (leader + 1) % members };
        let id = cluster.id(member_index).await.unwrap();
        let removed = remove_itself(&cluster, member_index, id).await.unwrap();
        assert_eq!(removed.members.len(), members - 1);
        assert!(removed.members.iter().all(|member| member.id != id));
        let log = wait_for_exit(&mut cluster, member_index, EXIT_PERMANENT);
        assert!(log.contains("permanently removed from the cluster"), "{log}");
        assert!(log.contains("kvctl member add"), "{log}");
        put(&cluster, (member_index + 1) % members, "2").await;
    }
}

/// The next leader commits the removal, and sends no entries to the removed member.
#[tokio::test]
async fn a_leader_that_is_replaced_while_it_removes_itself_answers_before_it_stops() {
    if !FaultyDisk::is_possible() {
        return;
    }
    let mut cluster = cluster_with_default_timers();
    let leader = cluster.leader().await.unwrap();
    put(&cluster, leader, "1").await;
    cluster.wait_converged().await.unwrap();
    let (id, follower) = (cluster.id(leader).await.unwrap(), (leader + 1) % 3);
    let sync = StalledSync::of(cluster.node(follower), "kvd-log", 1).unwrap();
    let replace_leader = async {
        let is_replicated = async || sync.has_begun().then_some(());
        cluster.wait("the follower has the entry", is_replicated).await.unwrap();
        cluster.cut_off(leader);
        drop(sync);
        let is_removed =
            async || (cluster.members_at(follower).await.ok()?.len() == 2).then_some(());
        cluster.wait("the removal is committed", is_removed).await.unwrap();
        // The acknowledgement of the first follower stays blocked.
        cluster.reconnect((leader + 2) % 3);
        Instant::now()
    };
    let started = Instant::now();
    let (answer, reconnected) = tokio::join!(remove_itself(&cluster, leader, id), replace_leader);
    // On a busy machine, the election may take much of the request's time limit of 7 s.
    let is_late = reconnected - started > Duration::from_secs(3);
    match answer {
        Ok(removed) => assert_eq!(removed.members.len(), 2),
        Err(status) => {
            assert!(is_late && status.message().contains("request timed out"), "{status}")
        }
    }
    wait_for_exit(&mut cluster, leader, EXIT_PERMANENT);
}

/// The remaining member refuses at once, instead of waiting for a leader, also while it still leads.
#[tokio::test]
async fn no_member_is_added_without_a_quorum() {
    let mut cluster = cluster_with_default_timers();
    let leader = cluster.leader().await.unwrap();
    put(&cluster, leader, "1").await;
    let mut client = cluster.client(leader).await.unwrap();
    for other in 1..3 {
        cluster.kill((leader + other) % 3).unwrap();
    }
    for is_learner in [false, true, false] {
        if is_learner {
            let has_no_leader = async || (cluster.status(leader).await?.leader == 0).then_some(());
            cluster.wait("the leader is lost", has_no_leader).await.unwrap();
        }
        let peer_ur_ls = vec!["http://127.0.0.1:1".to_owned()];
        let add = MemberAddRequest { peer_ur_ls, is_learner };
        let refused = client.cluster.member_add(add).await.unwrap_err();
        let expected = (Code::Unavailable, "etcdserver: unhealthy cluster");
        assert_eq!((refused.code(), refused.message()), expected);
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_membership_change_that_timed_out_is_not_applied_later() {
    let mut cluster = cluster_with_default_timers();
    put(&cluster, 0, "1").await;
    let id = cluster.id(2).await.unwrap();
    cluster.kill(1).unwrap();
    cluster.kill(2).unwrap();
    let has_no_leader = async || (cluster.status(0).await?.leader == 0).then_some(());
    cluster.wait("no member leads", has_no_leader).await.unwrap();
    // The removal of a member that has answered its last probe is refused at once.
    let is_unreachable = async || cluster.node(0).log().find("member is unreachable member=n3");
    cluster.wait("the member is logged as unreachable", is_unreachable).await.unwrap();
    let mut client = cluster.client(0).await.unwrap();
    let late = client.cluster.member_remove(MemberRemoveRequest { id }).await.unwrap_err();
    let text = "context deadline exceeded";
    assert_eq!((late.code(), late.message()), (Code::DeadlineExceeded, text));
    cluster.start_again(1).unwrap();
    put(&cluster, 0, "2").await;
    cluster.start_again(2).unwrap();
    wait_for(&cluster, 2, "2").await;
    cluster.wait_converged().await.unwrap();
    assert_eq!(cluster.members().await.unwrap().len(), 3);
}

#[tokio::test]
async fn a_failed_leader_transfer_is_an_error() {
    let mut cluster = Cluster::start(Target::from_env().unwrap(), 3).unwrap();
    put(&cluster, 0, "1").await;
    let leader = cluster.leader().await.unwrap();
    let to = (leader + 1) % 3;
    let target_id = cluster.id(to).await.unwrap();
    let mut follower = cluster.client(to).await.unwrap();
    let refused = follower.maintenance.move_leader(MoveLeaderRequest { target_id }).await;
    let refused = refused.unwrap_err();
    let text = "etcdserver: not leader";
    assert_eq!((refused.code(), refused.message()), (Code::FailedPrecondition, text));
    let mut client = cluster.client(leader).await.unwrap();
    let unknown = client.maintenance.move_leader(MoveLeaderRequest { target_id: 7 }).await;
    let unknown = unknown.unwrap_err();
    let text = "etcdserver: bad leader transferee";
    assert_eq!((unknown.code(), unknown.message()), (Code::FailedPrecondition, text));
    cluster.pause(to).unwrap();
    let late = client.maintenance.move_leader(MoveLeaderRequest { target_id }).await.unwrap_err();
    let text = "etcdserver: request timed out, leader transfer took too long";
    assert_eq!((late.code(), late.message()), (Code::Unknown, text));
    // The other two go on without it.
    put(&cluster, (leader + 2) % 3, "2").await;
    cluster.resume(to).unwrap();
    put(&cluster, to, "3").await;
}

#[tokio::test]
async fn a_wiped_member_must_be_removed_and_added() {
    let mut cluster = cluster(3);
    put(&cluster, 0, "1").await;
    let id = cluster.id(2).await.unwrap();
    cluster.kill(2).unwrap();
    cluster.wipe(2).unwrap();
    cluster.spawn(2).unwrap();
    let log = wait_for_exit(&mut cluster, 2, 1);
    assert!(log.contains(&format!("member {id:x} has already been bootstrapped")), "{log}");
    assert!(log.contains(&format!("kvctl member remove {id:x}")), "{log}");
    // The member has changed nothing, so it can be replaced as the message says.
    let new = cluster.replace(2, 0).await.unwrap();
    assert_ne!(new, id);
    wait_for(&cluster, 2, "1").await;
    assert_eq!(cluster.members().await.unwrap().len(), 3);
}

/// First the URLs of a member are changed, and then the member.
#[tokio::test]
async fn the_address_of_a_member_can_be_changed() {
    let mut options = ClusterOptions::stable(Target::Kvd, 3);
    options.links = false;
    let mut cluster = start(options);
    let member_index = (cluster.leader().await.unwrap() + 1) % 3;
    let other = (member_index + 1) % 3;
    let (id, port) = (cluster.id(member_index).await.unwrap(), free_port());
    let url = format!("http://127.0.0.1:{port}");
    let mut client = cluster.client(other).await.unwrap();
    let update = |url: &str| MemberUpdateRequest { id, peer_ur_ls: vec![url.to_owned()] };
    let taken = cluster.node(other).peer_url();
    let refused = client.cluster.member_update(update(&taken)).await.unwrap_err();
    assert_eq!(refused.message(), "etcdserver: Peer URLs already exists");
    client.cluster.member_update(update(&url)).await.unwrap();
    cluster.stop(member_index).unwrap();
    put(&cluster, other, "1").await;
    cluster.node_mut(member_index).options_mut().peer_port = port;
    cluster.start_again(member_index).unwrap();
    wait_for(&cluster, member_index, "1").await;
    let listed = client.cluster.member_list(MemberListRequest { linearizable: true }).await;
    let listed = listed.unwrap().into_inner().members;
    let moved = listed.iter().find(|member| member.id == id).unwrap();
    assert_eq!(moved.peer_ur_ls, [url]);
    cluster.move_leader(member_index).await.unwrap();
}

/// When the member started, no other one was running that could have refused it.
#[tokio::test]
async fn a_wiped_member_stops_when_another_member_starts() {
    let mut cluster = cluster_with_default_timers();
    put(&cluster, 0, "1").await;
    cluster.wait_converged().await.unwrap();
    for member in cluster.member_indices() {
        cluster.kill(member).unwrap();
    }
    cluster.wipe(2).unwrap();
    cluster.spawn(2).unwrap();
    let is_serving = async || cluster.status(2).await;
    cluster.wait("the wiped member serves requests", is_serving).await.unwrap();
    // Together, these two members would be a quorum.
    cluster.spawn(0).unwrap();
    let log = wait_for_exit(&mut cluster, 2, EXIT_PERMANENT);
    assert!(log.contains("the member has already been bootstrapped"), "{log}");
    assert!(log.contains("kvctl member remove"), "{log}");
    cluster.start_again(1).unwrap();
    wait_for(&cluster, 0, "1").await;
    cluster.replace(2, 0).await.unwrap();
    wait_for(&cluster, 2, "1").await;
}

/// From the start of a transfer on, the leader accepts no requests until the other member leads.
#[tokio::test]
#[ignore = "slow"]
async fn leadership_is_not_transferred_to_a_lagging_member() {
    // More entries than the leader permits the other member to lack.
    const ENTRIES: usize = 1200;
    if !FaultyDisk::is_possible() {
        return;
    }
    let cluster = Cluster::start(Target::from_env().unwrap(), 3).unwrap();
    put(&cluster, 0, "1").await;
    let leader = cluster.leader().await.unwrap();
    let late = (leader + 1) % 3;
    let (term, target_id) = (cluster.term(leader).await.unwrap(), cluster.id(late).await.unwrap());
    let disk = FaultyDisk::of(cluster.node(late), DiskFault::Hangs).unwrap();
    let mut client = cluster.client(leader).await.unwrap();
    for _ in 0..ENTRIES {
        let request = PutRequest { key: "a".into(), value: "2".into(), ..PutRequest::default() };
        client.kv.put(request).await.unwrap();
    }
    let refused =
        client.maintenance.move_leader(MoveLeaderRequest { target_id }).await.unwrap_err();
    let text = "etcdserver: request timed out, leader transfer took too long";
    assert_eq!((refused.code(), refused.message()), (Code::Unknown, text));
    put(&cluster, leader, "3").await;
    assert_eq!(cluster.leader().await.unwrap(), leader);
    assert_eq!(cluster.term(leader).await.unwrap(), term, "no election was needed");
    drop(disk);
    cluster.wait_converged().await.unwrap();
    cluster.move_leader(late).await.unwrap();
}

#[tokio::test]
async fn a_learner_that_is_down_is_not_promoted_beside_a_single_voter() {
    let mut cluster = cluster(1);
    let learner = cluster.add_and_start(0, true).await.unwrap();
    let id = cluster.id(learner).await.unwrap();
    for _ in 0..30 {
        put(&cluster, 0, "1").await;
    }
    let range = RangeRequest { key: "a".into(), serializable: true, ..RangeRequest::default() };
    let has_all = async || {
        let read = cluster.client(learner).await.ok()?.kv.range(range.clone()).await.ok()?;
        (read.get_ref().header?.revision > 30).then_some(())
    };
    cluster.wait("the learner has all entries", has_all).await.unwrap();
    cluster.kill(learner).unwrap();
    let mut client = cluster.client(0).await.unwrap();
    let refused = client.cluster.member_promote(MemberPromoteRequest { id }).await.unwrap_err();
    let text = "etcdserver: can only promote a learner member which is in sync with leader";
    assert_eq!(refused.message(), text);
    put(&cluster, 0, "2").await;
}

#[tokio::test]
async fn a_voter_is_not_removed_while_the_disk_of_another_hangs() {
    if !FaultyDisk::is_possible() {
        return;
    }
    let cluster = Cluster::start(Target::from_env().unwrap(), 3).unwrap();
    put(&cluster, 0, "1").await;
    let leader = cluster.leader().await.unwrap();
    let id = cluster.id((leader + 2) % 3).await.unwrap();
    let disk = FaultyDisk::of(cluster.node((leader + 1) % 3), DiskFault::Hangs).unwrap();
    put(&cluster, leader, "2").await;
    put(&cluster, leader, "3").await;
    let mut client = cluster.client(leader).await.unwrap();
    let refused = client.cluster.member_remove(MemberRemoveRequest { id }).await.unwrap_err();
    assert_eq!(refused.message(), "etcdserver: unhealthy cluster");
    put(&cluster, leader, "4").await;
    drop(disk);
    cluster.remove(leader, id).await.unwrap();

    let is_inactive = async || {
        let page = HttpRequest::get(&cluster.node(leader).endpoint(), "/metrics").send();
        let page = page.unwrap().text().unwrap();
        let mut peers = page.lines().filter(|line| line.starts_with("etcd_network_active_peers"));
        peers.any(|line| line.contains(&format!("{id:x}")) && line.ends_with(" 0")).then_some(())
    };
    cluster.wait("the removed member is no active peer", is_inactive).await.unwrap();
}

/// Before its first checkpoint, the member finds its old address only in the log.
#[tokio::test]
async fn a_killed_member_finds_its_cluster_from_a_new_address() {
    let mut cluster =
        start(ClusterOptions { links: false, ..ClusterOptions::stable(Target::Kvd, 3) });
    put(&cluster, 0, "1").await;
    let moved = (cluster.leader().await.unwrap() + 1) % 3;
    put(&cluster, moved, "2").await;
    cluster.kill(moved).unwrap();
    put(&cluster, (moved + 1) % 3, "3").await;
    cluster.node_mut(moved).options_mut().peer_port = free_port();
    cluster.start_again(moved).unwrap();
    wait_for(&cluster, moved, "3").await;
    assert!(cluster.node(moved).log().contains("if the address has changed"));
}
