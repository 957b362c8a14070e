//! Output format `protobuf`: the encoded message, and nothing around it.

use prost::Message;
use proto::etcdserverpb::WatchResponse;

use crate::failure::{Failure, header};
use crate::format::{Answer, AnswerKind, Format, Style, WatchBatch};

pub(super) fn render(answer: &Answer<'_>) -> Result<Vec<u8>, Failure> {
    match answer {
        Answer::Get(response) => Ok(response.encode_to_vec()),
        Answer::Put(response) => Ok(response.encode_to_vec()),
        Answer::Delete(response) => Ok(response.encode_to_vec()),
        Answer::Txn(response) => Ok(response.encode_to_vec()),
        Answer::Watch(batch) => Ok(watch_response(batch).encode_to_vec()),
        // etcdctl encodes only the header of these responses.
        Answer::LeaseGranted(granted) => Ok(header(granted.header.as_ref())?.encode_to_vec()),
        Answer::LeaseKept(kept) => Ok(header(kept.header.as_ref())?.encode_to_vec()),
        Answer::LeaseTime(time) => Ok(header(time.response.header.as_ref())?.encode_to_vec()),
        Answer::Leases(list) => Ok(header(list.header.as_ref())?.encode_to_vec()),
        Answer::LeaseRevoked(_) => {
            let style = Style { format: Format::Protobuf, hex: false, value_only: false };
            style.check(AnswerKind::LeaseRevoked).map(|()| Vec::new())
        }
        Answer::Members(list) => Ok(list.encode_to_vec()),
        Answer::MemberAdded(added) => Ok(added.response.encode_to_vec()),
        // All these responses have the same two fields as the list.
        Answer::MemberChanged(changed) => Ok(changed.members.encode_to_vec()),
        Answer::Auth(answer) => Ok(answer.message()),
        Answer::LeaderMoved(moved) => Ok(moved.response.encode_to_vec()),
        Answer::Alarms(list) => Ok(list.encode_to_vec()),
        Answer::Downgraded(done) => Ok(done.response.encode_to_vec()),
        Answer::Health(_) | Answer::Status(_) | Answer::HashKv(_) => {
            let style = Style { format: Format::Protobuf, hex: false, value_only: false };
            style.check(AnswerKind::Endpoints).map(|()| Vec::new())
        }
    }
}

/// Returns the message as Go's client keeps it: without watch ID and reason.
fn watch_response(batch: &WatchBatch) -> WatchResponse {
    WatchResponse {
        header: Some(batch.header),
        events: batch.events.clone().unwrap_or_default(),
        compact_revision: batch.compact_revision,
        canceled: batch.canceled,
        ..WatchResponse::default()
    }
}
