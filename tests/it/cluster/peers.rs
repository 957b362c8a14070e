//! Messages that reach the wrong member, because their address belonged to another cluster or
//! member before. Also clients of the peer port that are not members.

use harness::http::HttpRequest;
use harness::{Members, targets_kvd};
use proto::internal::{LogId, Vote};
use proto::peer::change_members_request::Change;
use proto::peer::peer_client::PeerClient;
use proto::peer::reads_client::ReadsClient;
use proto::peer::snapshot_piece::Piece;
use proto::peer::{
    AppendRequest, ChangeMembersRequest, FollowerRead, Identity, ProposeRequest, ReadIndexRequest,
    SnapshotHead, SnapshotPiece, TermRequest, TransferLeaderRequest, VoteRequest,
};
use tonic::Code;
use tonic::transport::Channel;

use super::*;

/// A term that is higher than any other.
const TERM: u64 = 1 << 40;

/// Returns the error of a member for each type of message.
async fn errors(channel: &Channel, identity: Identity) -> Vec<Status> {
    let (mut peer, mut reads) =
        (PeerClient::new(channel.clone()), ReadsClient::new(channel.clone()));
    let from = identity.from;
    let identity = || Some(identity);
    let vote = || Some(Vote { term: TERM, member_id: from, committed: true });
    let last = Some(LogId { term: TERM, index: TERM });
    let append = || AppendRequest { identity: identity(), vote: vote(), ..Default::default() };
    let campaign =
        || VoteRequest { identity: identity(), vote: vote(), last, ..Default::default() };
    let transfer =
        TransferLeaderRequest { identity: identity(), from_leader: vote(), to_member: from, last };
    let head = SnapshotHead { identity: identity(), vote: vote(), applied: last, bytes: 1 };
    let snapshot = [
        SnapshotPiece { piece: Some(Piece::Head(head)) },
        SnapshotPiece { piece: Some(Piece::Data(b"?".as_slice().into())) },
    ];
    let change = ChangeMembersRequest { identity: identity(), change: Some(Change::Remove(from)) };
    let propose = ProposeRequest { identity: identity(), term: TERM, proposals: Vec::new() };
    let stream = peer.replicate(tokio_stream::once(append())).await.unwrap();
    let read = FollowerRead { identity: identity(), term: TERM };
    let read_indexes = reads.read_indexes(tokio_stream::once(read)).await.unwrap();
    let terms =
        reads.terms(tokio_stream::once(TermRequest { identity: identity() })).await.unwrap();
    vec![
        read_indexes.into_inner().message().await.unwrap_err(),
        terms.into_inner().message().await.unwrap_err(),
        stream.into_inner().message().await.unwrap_err(),
        peer.append(append()).await.unwrap_err(),
        peer.vote(campaign()).await.unwrap_err(),
        peer.pre_vote(campaign()).await.unwrap_err(),
        peer.transfer_leader(transfer).await.unwrap_err(),
        peer.install_snapshot(tokio_stream::iter(snapshot)).await.unwrap_err(),
        peer.propose(propose).await.unwrap_err(),
        peer.read_index(ReadIndexRequest { identity: identity() }).await.unwrap_err(),
        peer.change_members(change).await.unwrap_err(),
    ]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_for_another_member_are_refused() {
    if !targets_kvd() {
        return;
    }
    let cluster = start();
    let leader = cluster.leader().await.unwrap();
    put(&cluster, leader, "a", "1").await;
    let term = cluster.term(leader).await.unwrap();
    for member in cluster.member_indices() {
        let header = cluster.wait_status(member).await.unwrap().header.unwrap();
        let other = cluster.id((member + 1) % 3).await.unwrap();
        let valid = Identity {
            cluster_id: header.cluster_id,
            from: other,
            to: header.member_id,
            ..Identity::default()
        };
        let port = cluster.node(member).options().peer_port;
        let endpoint = Channel::from_shared(format!("http://127.0.0.1:{port}")).unwrap();
        let channel = endpoint.connect().await.unwrap();
        let mismatches = [
            (Identity { cluster_id: 7, ..valid }, "cluster ID mismatch: "),
            (Identity { to: other, ..valid }, "member ID mismatch: "),
            (Identity { from: 7, to_log: 7, ..valid }, "log mismatch: "),
        ];
        for (identity, reason) in mismatches {
            for status in errors(&channel, identity).await {
                assert_eq!(status.code(), Code::FailedPrecondition, "{status:?}");
                assert!(status.message().starts_with(reason), "{status:?}");
            }
        }
    }
    assert_eq!(cluster.leader().await.unwrap(), leader);
    assert_eq!(cluster.term(leader).await.unwrap(), term);
    put(&cluster, leader, "a", "2").await;
    cluster.wait_converged().await.unwrap();
}

/// The metrics contain members only. A client of the peer port may claim any member ID.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn metrics_count_traffic_of_members_only() {
    if !targets_kvd() {
        return;
    }
    let cluster = start();
    let leader = cluster.leader().await.unwrap();
    put(&cluster, leader, "a", "1").await;
    cluster.wait_converged().await.unwrap();
    let options = cluster.node(leader).options();
    let peer = format!("127.0.0.1:{}", options.peer_port);
    for id in 1..=300 {
        let headers = [("user-agent", &*format!("kvd-member/{id:x}"))];
        let answer = HttpRequest { headers: &headers, ..HttpRequest::get(&peer, "/version") }
            .send()
            .unwrap();
        assert_eq!(answer.status, 200);
    }
    let client = format!("127.0.0.1:{}", options.client_port);
    let page = HttpRequest::get(&client, "/metrics").send().unwrap().text().unwrap();
    let name = "etcd_network_peer_received_bytes_total{";
    let series: Vec<&str> = page.lines().filter(|line| line.starts_with(name)).collect();
    assert_eq!(series.len(), 2, "{series:?}");
    for member in cluster.member_indices().filter(|member| *member != leader) {
        let id = format!("From=\"{:x}\"", cluster.id(member).await.unwrap());
        assert!(series.iter().any(|line| line.contains(&id)), "{id}: {series:?}");
    }
}
