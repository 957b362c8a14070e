//! Decides when a leader hands over without being asked: because of its disk, or to a higher priority.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use base::panics::lock;
use futures_util::FutureExt as _;
use openraft::async_runtime::watch::WatchReceiver as _;
use tokio::task::JoinHandle;

use super::progress::log_progress;
use super::transfer;
use crate::raft::context::RaftContext;
use crate::raft::guards::slow_disk::{DiskHealth, SlowDiskDetector};
use crate::raft::log::Log;
use crate::raft::node::RaftNode;
use crate::raft::peer::pool::PeerPool;
use crate::raft::proposals::requests::AdminError;

/// Election timeouts between two attempts, by the number of failures in a row. A failure costs an election.
const PAUSE_TIMEOUTS: [u32; 4] = [10, 30, 120, 600];

pub struct Handover {
    raft: RaftNode,
    context: RaftContext,
    pool: PeerPool,
    log: Log,
    disk: SlowDiskDetector,
    attempt: Option<JoinHandle<Result<(), AdminError>>>,
    attempted_at: Option<Instant>,
    failures: usize,
}

impl Handover {
    pub fn new(raft: &RaftNode, context: &RaftContext, pool: &PeerPool, log: Log) -> Self {
        Self {
            raft: raft.clone(),
            context: context.clone(),
            pool: pool.clone(),
            log,
            disk: SlowDiskDetector::default(),
            attempt: None,
            attempted_at: None,
            failures: 0,
        }
    }

    /// Begins a transfer if one is due. A leader with followers must call this once in each `interval`.
    pub fn tick(&mut self, interval: Duration) {
        self.collect_result();
        // A member that stops begins a transfer of its own.
        let is_transferring =
            self.attempt.is_some() || self.context.is_stopping.load(Ordering::Relaxed);
        if is_transferring || self.context.status().leader != self.context.member_id {
            self.disk = SlowDiskDetector::default();
            return;
        }

        let progress = log_progress(&self.raft.metrics().borrow_watched(), self.log.flushed());
        self.disk.add_sample(progress, interval);
        match self.disk.health(self.context.admission.is_delaying()) {
            // This needs no pause, because such a member cannot sync a vote and win again.
            DiskHealth::Hung => self.resign("hangs"),
            _ if self.is_pausing() => {}
            DiskHealth::Slow => self.resign("is slower than that of the other members"),
            DiskHealth::KeepsUp => self.yield_to_higher_priority(),
        }
    }

    fn collect_result(&mut self) {
        let Some(result) = self.attempt.as_mut().and_then(|task| task.now_or_never()) else {
            return;
        };
        self.attempt = None;
        match result {
            Ok(Err(AdminError::TransferTimeout)) => self.failures += 1,
            Ok(Ok(())) if self.context.status().leader != self.context.member_id => {
                self.failures = 0
            }
            // No transfer has begun.
            _ => {}
        }
    }

    fn is_pausing(&self) -> bool {
        // Under such a leader, requests fail anyway.
        let is_urgent =
            self.context.reachable_peers.is_blocked() || self.context.admission.disk.is_full();
        let step = if is_urgent { 0 } else { self.failures.min(PAUSE_TIMEOUTS.len() - 1) };
        let pause = PAUSE_TIMEOUTS[step] * self.context.election_timeout;
        self.attempted_at.is_some_and(|at| at.elapsed() < pause)
    }

    fn resign(&mut self, complaint: &str) {
        tracing::warn!("this member's disk {complaint}; transferring the leadership");
        *lock(&self.context.disk_lagged_at) = Some(Instant::now());
        let raft = self.raft.clone();
        let context = self.context.clone();
        self.begin(async move { transfer::transfer_to_any(&raft, &context).await });
    }

    fn yield_to_higher_priority(&mut self) {
        let Some(to) = transfer::preferred_leader(&self.raft, &self.context) else { return };
        let raft = self.raft.clone();
        let context = self.context.clone();
        let pool = self.pool.clone();
        self.begin(
            async move { transfer::transfer_to_preferred(&raft, &context, &pool, to).await },
        );
    }

    fn begin(&mut self, transfer: impl Future<Output = Result<(), AdminError>> + Send + 'static) {
        self.disk = SlowDiskDetector::default();
        self.attempted_at = Some(Instant::now());
        self.attempt = Some(tokio::spawn(transfer));
    }
}
