//! Collects the requests of one turn of a runtime, sends them to the raft thread as one message, and
//! ends those that get no answer in time.

use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use base::panics::lock;
use tokio::sync::{Notify, mpsc};
use tokio::time::Instant;

use crate::raft::proposals::answer_group::AnswerGroups;
use crate::raft::proposals::requests::{Completion, RequestBatch};

pub(super) struct RequestBatcher {
    pub(super) runtime: usize,
    turn: Mutex<Turn>,
    has_requests: Notify,
}

#[derive(Default)]
pub(super) struct Turn {
    pub(super) requests: RequestBatch,
    pub(super) proposal_answers: AnswerGroups<Completion>,
    pub(super) read_answers: AnswerGroups<()>,
}

impl RequestBatcher {
    /// Must be called on the runtime. `timeout` is the time limit of proposals and reads.
    pub(super) fn spawn(
        runtime: usize,
        to_raft: mpsc::UnboundedSender<RequestBatch>,
        timeout: Duration,
    ) -> Arc<Self> {
        let batcher =
            Arc::new(Self { runtime, turn: Mutex::default(), has_requests: Notify::new() });
        tokio::spawn(batcher.clone().run(to_raft, timeout));
        batcher
    }

    pub(super) fn add<T>(&self, push: impl FnOnce(&mut Turn) -> T) -> T {
        let mut turn = lock(&self.turn);
        let RequestBatch { proposals, reads, admin } = &turn.requests;
        if proposals.is_empty() && reads.is_empty() && admin.is_empty() {
            self.has_requests.notify_one();
        }
        push(&mut turn)
    }

    /// The first request of a turn wakes this task. It runs after everything that was ready before it,
    /// so the message has all requests of the turn.
    async fn run(self: Arc<Self>, to_raft: mpsc::UnboundedSender<RequestBatch>, timeout: Duration) {
        // Never later than the first deadline, so a new request need not change it.
        let mut timer = pin!(tokio::time::sleep(timeout));
        loop {
            tokio::select! {
                biased;
                () = &mut timer => {
                    let now = Instant::now();
                    timer.as_mut().reset(self.expire(now).unwrap_or(now + timeout));
                }
                // If the raft thread has ended, the requests are dropped, which answers them.
                () = self.has_requests.notified() => drop(to_raft.send(self.end_turn(timeout))),
            }
        }
    }

    fn end_turn(&self, timeout: Duration) -> RequestBatch {
        let (mut turn, deadline) = (lock(&self.turn), Instant::now() + timeout);
        turn.proposal_answers.end_turn(deadline);
        turn.read_answers.end_turn(deadline);
        turn.requests.reads.runtime = self.runtime;
        std::mem::take(&mut turn.requests)
    }

    /// Returns the next deadline.
    fn expire(&self, now: Instant) -> Option<Instant> {
        let mut turn = lock(&self.turn);
        let next = [turn.proposal_answers.expire(now), turn.read_answers.expire(now)];
        next.into_iter().flatten().min()
    }
}
