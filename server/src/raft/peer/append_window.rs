//! Limits the bytes of a leader's messages that a follower has read and not answered. Their entries
//! stay in memory until they are synced.

use std::sync::Arc;

use futures_util::{Stream, StreamExt as _};
use openraft::EntryPayload;
use openraft::raft::AppendEntriesRequest;
use store::thresholds;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use crate::raft::types::Types;

/// The messages without an answer, oldest first. Dropping it ends the limit.
pub struct Unanswered(mpsc::UnboundedReceiver<OwnedSemaphorePermit>);

impl Unanswered {
    /// Called for each answer.
    pub fn remove_oldest(&mut self) {
        drop(self.0.try_recv());
    }
}

/// Returns a stream in which each message waits until it fits. One message always fits.
pub fn limit(
    messages: impl Stream<Item = AppendEntriesRequest<Types>> + Send,
) -> (impl Stream<Item = AppendEntriesRequest<Types>> + Send, Unanswered) {
    let window = Arc::new(Semaphore::new(thresholds().unanswered_append_bytes));
    let (permit_tx, permits) = mpsc::unbounded_channel();
    let limited = messages.then(move |message| {
        let bytes = command_bytes(&message).min(thresholds().unanswered_append_bytes);
        let (permit, permit_tx) =
            (window.clone().acquire_many_owned(bytes as u32), permit_tx.clone());
        async move {
            // The receiver is gone once the answers have ended.
            let _ = permit_tx.send(permit.await.expect("the semaphore is never closed"));
            message
        }
    });
    (limited, Unanswered(permits))
}

fn command_bytes(message: &AppendEntriesRequest<Types>) -> usize {
    let sizes = message.entries.iter().map(|entry| match &entry.payload {
        EntryPayload::Normal(proposal) => proposal.command_len(),
        _ => 0,
    });
    sizes.sum()
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt as _;
    use openraft::entry::RaftEntry as _;
    use proto::etcdserverpb::PutRequest;
    use proto::internal::{Command, command::Op};

    use super::*;
    use crate::raft::proposals::command::Proposal;
    use crate::raft::types::{self, Entry};

    fn message(mib: usize) -> AppendEntriesRequest<Types> {
        let put = PutRequest { key: "k".into(), value: vec![0; mib << 20], ..Default::default() };
        let payload = EntryPayload::Normal(Proposal::new(&Command::from(Op::Put(put))));
        let id = types::openraft_log_id(store::LogId { term: 1, index: 1 }).unwrap();
        let (vote, entries) = (openraft::vote::Vote::new(1, 1), vec![Entry::new(id, payload)]);
        AppendEntriesRequest { vote, prev_log_id: None, entries, leader_commit: None }
    }

    #[test]
    fn large_messages_wait_for_the_answers_to_earlier_ones() {
        let sizes = [12, 12, 12, 33, 1];
        let (messages, mut unanswered) = limit(futures_util::stream::iter(sizes.map(message)));
        let mut messages = pin!(messages);
        let mut count_ready =
            || std::iter::from_fn(|| messages.next().now_or_never().flatten()).count();
        assert_eq!(count_ready(), 2);
        for ready in [1, 0, 1] {
            unanswered.remove_oldest();
            assert_eq!(count_ready(), ready);
        }
        drop(unanswered);
        assert_eq!(count_ready(), 1);
    }
}
