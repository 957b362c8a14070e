//! Linearizable reads: one ReadIndex round with the leader's quorum answers all reads that wait.
//!
//! A round gets the leader's commit index, taken after the round began. A read may be served once
//! this member has applied the log up to it. Reads that arrive during a round wait for the next
//! one.

use std::sync::Arc;
use std::time::{Duration, Instant};

use store::LogId;
use store::mutants::{Bug, injected};
use tokio::sync::mpsc;

use super::{LeaderClient, index};
use crate::consensus::Unavailable;
use crate::raft::context::RaftContext;
use crate::raft::node::RaftNode;
use crate::raft::proposals::requests::{CompletionQueues, PendingReads};
use crate::storage::store_handle::serves;

/// Gets read indexes and answers reads. It runs on the raft thread.
pub struct ReadIndexTask {
    pub raft: RaftNode,
    pub context: RaftContext,
    pub leader_client: LeaderClient,
    pub completion_queues: Arc<CompletionQueues>,
    /// Longest pause after a failed round. It ends earlier if the leader changes or a read arrives.
    pub retry_interval: Duration,
}

impl ReadIndexTask {
    /// Starts the task. It ends when the returned sender is dropped.
    pub fn spawn(self) -> mpsc::UnboundedSender<PendingReads> {
        let (sender, reads) = mpsc::unbounded_channel();
        tokio::spawn(self.run(reads));
        sender
    }

    /// Runs one round after the other while reads wait.
    async fn run(mut self, mut reads: mpsc::UnboundedReceiver<PendingReads>) {
        let mut status = self.context.status.clone();
        let mut waiting = Vec::new();
        let mut checked_at = Instant::now();
        loop {
            if waiting.is_empty() {
                let Some(first) = reads.recv().await else { return };
                waiting.push(first);
            }
            while let Ok(more) = reads.try_recv() {
                waiting.push(more);
            }
            let leader = status.borrow_and_update().leader;
            if leader != 0 {
                tokio::select! {
                    biased;
                    read_index = self.request_read_index(leader) => if let Some(read_index) = read_index {
                        self.answer(std::mem::take(&mut waiting), read_index);
                        continue;
                    },
                    // A lost leader would fail the round only after an election timeout.
                    Ok(_) = status.wait_for(|status| status.leader != leader) => continue,
                }
            }
            tokio::select! {
                changed = status.changed() => if changed.is_err() { return },
                more = reads.recv() => match more {
                    Some(more) => waiting.push(more),
                    None => return,
                },
                () = tokio::time::sleep(self.retry_interval) => {}
            }
            // Not for each read that arrives: without a leader, many may wait.
            if checked_at.elapsed() >= self.retry_interval {
                drop_abandoned(&mut waiting);
                checked_at = Instant::now();
            }
        }
    }

    /// Returns the read index of this round. `None` if there is none yet, and the reads need another
    /// round.
    async fn request_read_index(&mut self, leader: u64) -> Option<LogId> {
        let leads = leader == self.context.member_id;
        if leads && injected(Bug::LeaderReadsWithoutQuorum)
            || !leads && injected(Bug::FollowerReadsWithoutLeader)
        {
            return Some(LogId::default());
        }
        if leads {
            return index::read_index(&self.raft, &self.context, None).await;
        }
        let applied = self.context.store_handle.load().applied();
        match self.leader_client.read_index(leader).await {
            Ok(read_index @ LogId { term, index }) => {
                let agrees = may_read(applied, read_index);
                if !agrees {
                    tracing::warn!(%applied, index, term, "applied entries are missing at the leader");
                }
                agrees.then_some(read_index)
            }
            Err(error) => {
                tracing::debug!(%error, "the ReadIndex request to the leader failed");
                None
            }
        }
    }

    /// Answers reads once this member has applied the log up to `read_index`.
    fn answer(&self, reads: Vec<PendingReads>, read_index: LogId) {
        let store_handle = self.context.store_handle.clone();
        if serves(store_handle.load().applied(), read_index) {
            return answer_all(&self.completion_queues, reads, Ok(()));
        }
        let completion_queues = self.completion_queues.clone();
        tokio::spawn(async move {
            let applied = store_handle.wait_read_index(read_index).await;
            let result = applied.then_some(()).ok_or(Unavailable::Stopped);
            answer_all(&completion_queues, reads, result);
        });
    }
}

/// Drops reads whose callers have stopped waiting.
fn drop_abandoned(waiting: &mut Vec<PendingReads>) {
    let all = std::mem::take(waiting);
    waiting.extend(all.into_iter().filter_map(PendingReads::still_waiting));
}

/// True if this member's state can have the same history as the leader's. `applied` was applied
/// before the leader was asked, so a leader with the same history is at least as far. `leader.term`
/// is 0 if the leader's version does not send it.
fn may_read(applied: LogId, leader: LogId) -> bool {
    applied.index < leader.index
        || applied.index == leader.index && (leader.term == 0 || applied.term == leader.term)
}

fn answer_all(
    completion_queues: &CompletionQueues,
    reads: Vec<PendingReads>,
    result: Result<(), Unavailable>,
) {
    for reads in reads {
        reads.answer(completion_queues, result);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::proposals::answer_group::AnswerGroups;

    #[test]
    fn a_read_is_refused_if_the_leader_lacks_applied_entries() {
        let id = |term, index| LogId { term, index };
        for (applied, leader, expected) in [
            (id(2, 7), id(3, 8), true),
            (id(2, 7), id(2, 7), true),
            (id(2, 7), id(0, 7), true),
            (id(2, 7), id(3, 7), false),
            (id(2, 8), id(3, 7), false),
            (id(2, 8), id(0, 7), false),
        ] {
            assert_eq!(may_read(applied, leader), expected, "{applied} {leader}");
        }
    }

    #[test]
    fn abandoned_reads_are_dropped() {
        let mut waiting = Vec::new();
        let (mut receivers, mut groups) = (Vec::new(), AnswerGroups::default());
        for _ in 0..100 {
            let (answer, dropped) = groups.channel();
            let (other, kept) = groups.channel();
            for answer in [answer, other] {
                let mut reads = PendingReads::default();
                reads.waiting.push(answer);
                waiting.push(reads);
            }
            drop(dropped);
            receivers.push(kept);
        }
        drop_abandoned(&mut waiting);
        assert_eq!(waiting.len(), 100);
        drop(receivers);
        drop_abandoned(&mut waiting);
        assert!(waiting.is_empty());
    }
}
