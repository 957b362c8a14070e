//! Sends a new commit index with the next entries, if those are about to follow.
//!
//! openraft sends each commit index at once, in a message without entries. With few writers, these messages
//! and their answers are half of the traffic between members. One is delayed only while entries follow each
//! commit closely, and only for a follower without writes or linearizable reads, which would wait for it.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use futures_util::{Stream, StreamExt as _, stream};
use openraft::raft::AppendEntriesRequest;
use panics::lock;
use tokio::time::{Instant, timeout_at};

use super::types::Types;
use crate::limits;

/// Commits in a row that entries must have followed within the delay. So at most one in this many is
/// delayed and then sent without entries.
const FOLLOWED_COMMITS_MIN: usize = 16;

/// The time of the last write or linearizable read that each follower has sent to this member.
#[derive(Default)]
pub struct FollowerRequests(Mutex<BTreeMap<u64, Instant>>);

impl FollowerRequests {
    pub fn record(&self, follower: u64) {
        let mut last_requests = lock(&self.0);
        if last_requests.insert(follower, Instant::now()).is_none() {
            last_requests.retain(|_, at| at.elapsed() < limits::FOLLOWER_IDLE_AFTER);
        }
    }

    pub fn is_idle(&self, follower: u64) -> bool {
        lock(&self.0).get(&follower).is_none_or(|at| at.elapsed() >= limits::FOLLOWER_IDLE_AFTER)
    }
}

/// The recent messages of one replication stream.
#[derive(Default)]
struct History {
    /// Time of the first message without entries since the last entries.
    committed_at: Option<Instant>,
    followed_commits: usize,
}

/// Leaves out a message without entries if the next one follows within `delay`. That one begins at the same
/// entry, and has the same commit index or a later one.
pub fn merge(
    messages: impl Stream<Item = AppendEntriesRequest<Types>> + Unpin,
    delay: Duration,
    is_follower_idle: impl Fn() -> bool,
) -> impl Stream<Item = AppendEntriesRequest<Types>> {
    let state = (messages.fuse(), is_follower_idle, History::default());
    stream::unfold(state, move |(mut messages, is_follower_idle, mut history)| async move {
        let mut message = messages.next().await?;
        while message.entries.is_empty() {
            let deadline = *history.committed_at.get_or_insert_with(Instant::now) + delay;
            if history.followed_commits < FOLLOWED_COMMITS_MIN || !is_follower_idle() {
                break;
            }
            let Ok(Some(next)) = timeout_at(deadline, messages.next()).await else { break };
            message = next;
        }
        if let Some(committed_at) = history.committed_at.take_if(|_| !message.entries.is_empty()) {
            let is_followed = committed_at.elapsed() < delay;
            history.followed_commits = if is_followed { history.followed_commits + 1 } else { 0 };
        }
        Some((message, (messages, is_follower_idle, history)))
    })
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use openraft::EntryPayload;
    use openraft::entry::RaftEntry as _;

    use super::super::types::{self, Entry};
    use super::*;

    const WRITES: u64 = 50;
    const HOUR: Duration = Duration::from_secs(3600);

    /// The messages for one writer: each entry, and then its commit.
    fn writes() -> impl Stream<Item = AppendEntriesRequest<Types>> + Unpin {
        let id = |index| types::openraft_log_id(store::LogId { term: 1, index });
        let message = move |committed, entries| AppendEntriesRequest {
            vote: openraft::vote::Vote::new_committed(1, 1),
            prev_log_id: id(committed),
            entries,
            leader_commit: id(committed),
        };
        stream::iter((1..=WRITES).flat_map(move |index| {
            let entry = Entry::new(id(index).unwrap(), EntryPayload::Blank);
            [message(index - 1, vec![entry]), message(index, Vec::new())]
        }))
    }

    /// Reads until the last write is committed. Returns the number of messages without entries.
    async fn commit_messages(messages: impl Stream<Item = AppendEntriesRequest<Types>>) -> usize {
        let (mut messages, mut entries, mut commits) = (pin!(messages), 0, 0);
        loop {
            let message = messages.next().await.expect("the last commit index is sent");
            assert_eq!(message.prev_log_id.map_or(0, |id| id.index + 1), entries);
            entries += message.entries.len() as u64;
            commits += usize::from(message.entries.is_empty());
            if message.leader_commit.is_some_and(|id| id.index + 1 == WRITES) {
                return commits;
            }
        }
    }

    #[tokio::test]
    async fn only_commits_followed_by_entries_for_an_idle_follower_are_merged() {
        assert_eq!(commit_messages(merge(writes(), HOUR, || true)).await, FOLLOWED_COMMITS_MIN + 1);
        assert_eq!(commit_messages(merge(writes(), HOUR, || false)).await, WRITES as usize);
        assert_eq!(
            commit_messages(merge(writes(), Duration::ZERO, || true)).await,
            WRITES as usize
        );
    }

    #[tokio::test]
    async fn the_last_commit_index_is_sent_if_no_entries_follow() {
        let messages = merge(writes().chain(stream::pending()), Duration::from_millis(50), || true);
        assert!(commit_messages(messages).await > FOLLOWED_COMMITS_MIN);
    }
}
