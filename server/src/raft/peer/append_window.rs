//! Passes a leader's messages to openraft, and limits the bytes of those that wait for this member's disk.
//!
//! A follower applies committed entries from memory, so it serves its clients for as long as it keeps accepting
//! messages. openraft's own `stream_append` stops at 64 unanswered ones, which a stall reaches within a moment.

use std::sync::Arc;

use futures_util::{Stream, StreamExt as _, stream};
use openraft::EntryPayload;
use openraft::errors::{Fatal, RaftError};
use openraft::raft::{AppendEntriesRequest, AppendResult};
use store::thresholds;
use tokio::sync::Semaphore;

use crate::raft::types::Types;

/// Memory that a message and each of its entries take while they wait, apart from the commands.
const MESSAGE_OVERHEAD_BYTES: usize = 2048;
const ENTRY_OVERHEAD_BYTES: usize = 128;

type Message = AppendEntriesRequest<Types>;
type Answer = Result<AppendResult<Types>, RaftError<Types>>;

const STOPPED: RaftError<Types> = RaftError::Fatal(Fatal::Stopped);

/// All streams share one window, because a leader keeps opening new ones while this member's disk hangs.
#[derive(Clone)]
pub struct AppendWindow {
    free_bytes: Arc<Semaphore>,
}

impl AppendWindow {
    pub fn new() -> Self {
        Self { free_bytes: Arc::new(Semaphore::new(thresholds().unanswered_append_bytes)) }
    }

    /// Calls `append` for each message as soon as it fits, and returns the answers in the same order. They end
    /// with the first that is not a success. While nobody reads them, no further message is taken.
    pub fn pipeline<F>(
        self,
        messages: impl Stream<Item = Message> + Send,
        append: impl Fn(Message) -> F + Send,
    ) -> impl Stream<Item = Answer> + Send
    where
        F: Future<Output = Answer> + Send + 'static,
    {
        let admitted = messages.then(move |message| {
            let room = self.free_bytes.clone().acquire_many_owned(cost(&message));
            async move { (message, room.await.expect("the semaphore is never closed")) }
        });
        // A task holds the room until the disk is done, even if the stream ends first. The raft thread runs its
        // tasks first in, first out, so the messages reach openraft in order.
        let tasks = admitted.map(move |(message, room)| {
            let appended = append(message);
            tokio::spawn(async move {
                let answer = appended.await;
                drop(room);
                answer
            })
        });

        let messages_max = thresholds().unanswered_append_bytes / MESSAGE_OVERHEAD_BYTES;
        let answers = tasks.buffered(messages_max).map(|joined| joined.unwrap_or(Err(STOPPED)));
        end_after_failure(answers)
    }
}

/// Never more than the whole window, so that every message fits on its own.
fn cost(message: &Message) -> u32 {
    let entries = message.entries.iter().map(|entry| match &entry.payload {
        EntryPayload::Normal(proposal) => ENTRY_OVERHEAD_BYTES + proposal.command_len(),
        _ => ENTRY_OVERHEAD_BYTES,
    });
    let bytes = MESSAGE_OVERHEAD_BYTES + entries.sum::<usize>();
    bytes.min(thresholds().unanswered_append_bytes) as u32
}

fn end_after_failure(
    answers: impl Stream<Item = Answer> + Send,
) -> impl Stream<Item = Answer> + Send {
    stream::unfold(Some(Box::pin(answers)), |rest| async move {
        let mut rest = rest?;
        let answer = rest.next().await?;
        let is_success = matches!(answer, Ok(Ok(_)));
        Some((answer, is_success.then_some(rest)))
    })
}

#[cfg(test)]
mod tests {
    use openraft::entry::RaftEntry as _;
    use openraft::raft::AppendError;
    use openraft::vote::Vote;
    use proto::etcdserverpb::PutRequest;
    use proto::internal::{Command, command::Op};
    use tokio::sync::{mpsc, oneshot};
    use tokio::task::JoinHandle;

    use super::*;
    use crate::raft::proposals::command::Proposal;
    use crate::raft::types::{self, Entry};

    fn empty(index: u64) -> Message {
        let prev_log_id = types::openraft_log_id(store::LogId { term: 1, index });
        Message { vote: Vote::new(1, 1), prev_log_id, entries: Vec::new(), leader_commit: None }
    }

    fn large(mib: usize) -> Message {
        let put = PutRequest { key: "k".into(), value: vec![0; mib << 20], ..Default::default() };
        let payload = EntryPayload::Normal(Proposal::new(&Command::from(Op::Put(put))));
        let id = types::openraft_log_id(store::LogId { term: 1, index: 1 }).unwrap();
        Message { entries: vec![Entry::new(id, payload)], ..empty(0) }
    }

    type Call = (Message, oneshot::Sender<AppendResult<Types>>);

    /// Takes messages as openraft does, but through a channel that is nearly always full.
    struct Follower {
        window: AppendWindow,
        sender: mpsc::Sender<Call>,
        calls: mpsc::Receiver<Call>,
    }

    impl Follower {
        fn new() -> Self {
            let (sender, calls) = mpsc::channel(3);
            Self { window: AppendWindow::new(), sender, calls }
        }

        fn open_stream(
            &self,
            messages: impl IntoIterator<Item = Message>,
        ) -> JoinHandle<Vec<Answer>> {
            let sender = self.sender.clone();
            let append = move |message| {
                let sender = sender.clone();
                async move {
                    let (responder, answer) = oneshot::channel();
                    sender.send((message, responder)).await.map_err(|_| STOPPED)?;
                    answer.await.map_err(|_| STOPPED)
                }
            };
            let messages = stream::iter(Vec::from_iter(messages));
            tokio::spawn(self.window.clone().pipeline(messages, append).collect())
        }

        /// Takes messages until the other tasks have had many turns without sending one.
        async fn accepted(&mut self) -> Vec<Call> {
            let mut accepted = Vec::new();
            let mut idle_turns = 0;
            while idle_turns < 1000 {
                tokio::task::yield_now().await;
                idle_turns += 1;
                while let Ok(call) = self.calls.try_recv() {
                    accepted.push(call);
                    idle_turns = 0;
                }
            }
            accepted
        }
    }

    fn sync(calls: impl IntoIterator<Item = Call>) {
        for (message, responder) in calls {
            responder.send(Ok(message.prev_log_id)).unwrap();
        }
    }

    #[tokio::test]
    async fn messages_and_answers_keep_their_order() {
        let mut follower = Follower::new();
        let sent: Vec<_> = (1..5000).map(|index| empty(index).prev_log_id).collect();
        let answers = follower.open_stream((1..5000).map(empty));

        let calls = follower.accepted().await;
        assert!(calls.iter().map(|(message, _)| &message.prev_log_id).eq(&sent));
        sync(calls.into_iter().rev());
        assert!(answers.await.unwrap().into_iter().map(|it| it.unwrap().unwrap()).eq(sent));
    }

    #[tokio::test]
    async fn large_messages_wait_for_the_answers_to_earlier_ones() {
        let mut follower = Follower::new();
        follower.open_stream([12, 12, 12, 33, 1].map(large));
        for count in [2, 1, 1, 1] {
            let calls = follower.accepted().await;
            assert_eq!(calls.len(), count);
            sync(calls);
        }
    }

    #[tokio::test]
    async fn empty_messages_fill_the_window_and_a_new_stream_does_not_empty_it() {
        let mut follower = Follower::new();
        let abandoned = follower.open_stream((1..20_000).map(empty));
        let waiting = follower.accepted().await;
        assert_eq!(waiting.len(), 16_384);

        abandoned.abort();
        follower.open_stream([empty(1)]);
        assert!(follower.accepted().await.is_empty());
        sync(waiting);
        assert_eq!(follower.accepted().await.len(), 1);
    }

    #[tokio::test]
    async fn a_refusal_is_the_last_answer() {
        let mut follower = Follower::new();
        let answers = follower.open_stream((1..=3).map(empty));
        let mut calls = follower.accepted().await;
        let (_, second) = calls.remove(1);
        second.send(Err(AppendError::HigherVote(Vote::new(2, 2)))).unwrap();
        sync(calls);
        assert!(matches!(answers.await.unwrap()[..], [Ok(Ok(_)), Ok(Err(_))]));
    }
}
