//! Entry points for fuzzing: they decode messages of other members as the peer service does before
//! openraft gets them.

use bytes::Bytes;
use prost::Message;
use proto::{internal, peer};

use super::peer::wire;
use super::proposals::command::Proposal;
use super::types;

/// Number of kinds of messages that [`message`] decodes.
pub const KINDS: u8 = 10;

/// Decodes a message. A valid one is encoded again, and the result must decode to the same message.
pub fn message(kind: u8, bytes: &[u8]) {
    match kind % KINDS {
        0 => append(bytes),
        1 => round_trip(bytes, wire::to_vote_request, |it| {
            wire::vote_request(peer::Identity::default(), it)
        }),
        2 => round_trip(bytes, wire::to_vote_response, wire::vote_response),
        3 => {
            round_trip(bytes, wire::to_transfer, |it| wire::transfer(peer::Identity::default(), it))
        }
        4 => appended(bytes),
        5 => round_trip(bytes, wire::to_replicated, wire::replicated),
        6 => piece(bytes),
        7 => propose(bytes),
        8 => drop(types::decode_vote(bytes)),
        _ => membership(bytes),
    }
}

fn round_trip<M, T>(
    bytes: &[u8],
    read: impl Fn(M) -> Result<T, wire::Malformed>,
    encode: impl Fn(&T) -> M,
) where
    M: Message + Default,
    T: std::fmt::Debug,
{
    let Ok(message) = M::decode(bytes) else { return };
    let Ok(read_once) = read(message) else { return };
    let decoded = read(encode(&read_once)).expect("what is said can be read");
    assert_eq!(format!("{decoded:?}"), format!("{read_once:?}"));
}

fn append(bytes: &[u8]) {
    let Ok(message) = peer::AppendRequest::decode(bytes) else { return };
    let Ok(request) = wire::to_append(message) else { return };
    for entry in &request.entries {
        let payload = types::encode_payload(&entry.payload);
        let decoded = types::decode_payload(payload.clone()).expect("what is stored can be read");
        assert_eq!(types::encode_payload(&decoded), payload);
    }
    let encoded = wire::append(peer::Identity::default(), &request, None);
    let decoded = wire::to_append(encoded).expect("what is said can be read");
    assert_eq!(decoded.entries.len(), request.entries.len());
}

fn appended(bytes: &[u8]) {
    let Ok(message) = peer::AppendResponse::decode(bytes) else { return };
    let read = |message| wire::to_appended(message, &heartbeat());
    match message.result {
        // A member stores a whole request or none of it, so this result has no encoder.
        Some(peer::append_response::Result::Partly(id)) => {
            assert_eq!(read(message), Ok(Ok(wire::to_log_id(Some(id)))));
        }
        _ => round_trip(bytes, read, wire::appended),
    }
}

/// The request that a fuzzed response answers.
fn heartbeat() -> openraft::raft::AppendEntriesRequest<types::Types> {
    let prev_log_id = types::openraft_log_id(store::LogId { term: 1, index: 1 });
    let vote = openraft::vote::Vote::new_committed(1, 1);
    openraft::raft::AppendEntriesRequest {
        vote,
        prev_log_id,
        entries: Vec::new(),
        leader_commit: None,
    }
}

fn piece(bytes: &[u8]) {
    let Ok(message) = peer::SnapshotPiece::decode(bytes) else { return };
    if let Some(peer::snapshot_piece::Piece::Head(head)) = message.piece {
        let _ = (head.vote.as_ref().map(wire::to_vote), wire::to_log_id(head.applied));
    }
}

fn propose(bytes: &[u8]) {
    let Ok(message) = peer::ProposeRequest::decode(bytes) else { return };
    for payload in message.proposals {
        let Ok(proposal) = Proposal::decode(payload.clone()) else { continue };
        assert!(proposal.command_len() < payload.len());
        if let Ok(command) = proposal.command() {
            let decoded = Proposal::new(&command).command();
            assert_eq!(decoded.expect("what is proposed can be read"), command);
        }
        if let Some((origin, number)) = proposal.origin() {
            assert_eq!(proposal.forwarded(origin, number), payload);
        }
    }
}

fn membership(bytes: &[u8]) {
    let Ok(message) = internal::Membership::decode(bytes) else { return };
    if types::check_membership(&message).is_ok() {
        let stored = types::stored_membership(Some((store::LogId { term: 1, index: 1 }, message)));
        let encoded = types::membership_message(stored.membership());
        assert!(types::check_membership(&encoded).is_ok());
        let payload = [&[2][..], &encoded.encode_to_vec()].concat();
        assert!(types::decode_payload(Bytes::from(payload)).is_ok());
    }
}
