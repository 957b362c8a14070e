//! Requests of the client runtimes to the raft thread, and their results.
//!
//! The results are collected on the raft thread while a batch is applied, sent as one message to each
//! gRPC runtime, and passed to the waiters there.

use std::sync::{Arc, Mutex};

use base::panics::lock;
use store::Refusal;
use store::mvcc::Response;
use tokio::sync::{mpsc, oneshot};

use super::admission;
use super::answer_group::AnswerSender;
use super::command::{Outcome, Proposal};
use crate::consensus::Unavailable;
use crate::memory::Reservation;
use crate::raft::membership::request::{Change, ChangeError};

/// Requests of a gRPC runtime to the raft thread, made in one turn.
#[derive(Default)]
pub struct RequestBatch {
    pub proposals: Vec<(Proposal, ProposalWaiter)>,
    pub reads: PendingReads,
    pub admin: Vec<(Admin, oneshot::Sender<Result<(), AdminError>>)>,
}

/// Requests that concern consensus itself.
#[derive(Debug)]
pub enum Admin {
    Change(Change),
    /// Transfer the leadership from this member to the one with this ID.
    MoveLeader(u64),
    /// Transfer the leadership to any other member, and ask not to get it back.
    PrepareStop,
}

/// Reason why an [`Admin`] request failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AdminError {
    Refused(ChangeError),
    /// This member does not lead.
    NotLeader,
    /// No voter has this ID.
    BadTransferee,
    /// The member does not lead yet, but may soon.
    TransferTimeout,
    Unavailable(Unavailable),
}

/// Result of applying a command.
pub type Completion = Result<Response, Refusal>;

/// Result of a proposal, or the reason why there is none.
pub type Answer = Result<Completion, Unavailable>;

/// A request on one of the gRPC runtimes that waits for the result of its proposal.
pub struct ProposalWaiter {
    pub completion_queues: Arc<CompletionQueues>,
    pub runtime: usize,
    pub answer: AnswerSender<Completion>,
    /// These last as long as the proposal waits for its result, even if the caller has given up.
    pub _pending: admission::PendingProposal,
    pub window_place: Reservation,
}

impl ProposalWaiter {
    /// Queues the state machine's result until the batch is applied.
    pub fn applied(self, outcome: Outcome) {
        let Self { completion_queues, runtime, answer, window_place, .. } = self;
        // A call that has forwarded it to a leader that is lost may still share the place.
        window_place.resize(0);
        let outcome = outcome.0.ok_or(Unavailable::AnswerTooLarge);
        lock(&completion_queues.queues[runtime].pending).push((answer, outcome));
    }

    /// True if the caller still waits.
    pub fn is_waiting(&self) -> bool {
        self.answer.is_waiting()
    }

    /// Answers at once: the proposal did not get into the log, or was removed from it.
    pub fn failed(self, why: Unavailable) {
        self.answer.send(Err(why));
    }
}

type Pending = Vec<(AnswerSender<Completion>, Answer)>;

/// Results for a runtime, sent as one message because waking its thread costs more than all the
/// rest.
pub enum CompletionBatch {
    Answers(Pending),
    Reads(Vec<AnswerSender<()>>, Result<(), Unavailable>),
}

struct CompletionQueue {
    pending: Mutex<Pending>,
    deliver: mpsc::UnboundedSender<CompletionBatch>,
}

/// Queues of results, one for each gRPC runtime.
pub struct CompletionQueues {
    queues: Vec<CompletionQueue>,
}

/// Receiving end of a queue, on its runtime.
pub struct CompletionReceiver {
    pub runtime: usize,
    pub answers: mpsc::UnboundedReceiver<CompletionBatch>,
}

impl CompletionQueues {
    pub fn new(runtimes: usize) -> (Arc<Self>, Vec<CompletionReceiver>) {
        let (queues, receivers) = (0..runtimes)
            .map(|runtime| {
                let (deliver, answers) = mpsc::unbounded_channel();
                let queue = CompletionQueue { pending: Mutex::default(), deliver };
                (queue, CompletionReceiver { runtime, answers })
            })
            .unzip();
        (Arc::new(Self { queues }), receivers)
    }

    /// Sends the queued results, one message per runtime.
    pub fn flush(&self) {
        for queue in &self.queues {
            let pending = std::mem::take(&mut *lock(&queue.pending));
            if !pending.is_empty() {
                // The runtime ends only when the process stops.
                let _ = queue.deliver.send(CompletionBatch::Answers(pending));
            }
        }
    }
}

/// Linearizable reads of one turn that wait until this member's store may serve them.
#[derive(Default)]
pub struct PendingReads {
    pub runtime: usize,
    pub waiting: Vec<AnswerSender<()>>,
}

impl PendingReads {
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Removes the reads whose callers have stopped waiting. `None` if no read is left.
    pub fn still_waiting(mut self) -> Option<PendingReads> {
        self.waiting.retain(AnswerSender::is_waiting);
        (!self.waiting.is_empty()).then_some(self)
    }

    /// Sends the same result to all of these reads.
    pub fn answer(self, completion_queues: &CompletionQueues, result: Result<(), Unavailable>) {
        let Self { runtime, waiting } = self;
        // The runtime ends only when the process stops.
        let _ =
            completion_queues.queues[runtime].deliver.send(CompletionBatch::Reads(waiting, result));
    }
}

/// Passes results to the waiters of this runtime.
pub async fn deliver(mut deliveries: mpsc::UnboundedReceiver<CompletionBatch>) {
    while let Some(delivery) = deliveries.recv().await {
        match delivery {
            CompletionBatch::Answers(answers) => {
                for (waiter, answer) in answers {
                    waiter.send(answer);
                }
            }
            CompletionBatch::Reads(waiting, result) => {
                for waiter in waiting {
                    waiter.send(result);
                }
            }
        }
    }
}
