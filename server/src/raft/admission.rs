//! Admission control: rejects proposals before they enter the log, if they are too large, or if
//! memory or disk space is short. Proposals wait while too many rows have no checkpoint.
//!
//! The member that receives a client's proposal checks it, and counts its bytes until the proposal
//! has a result, even if the client gives up earlier. The leader checks forwarded proposals again,
//! because they enter its log first.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use proto::etcdserverpb::{TxnRequest, request_op::Request};
use proto::internal::command::Op;

use crate::consensus::Unavailable;
use crate::limits;
use crate::raft::types::Proposal;
use crate::storage::space::DiskGauge;
use crate::storage::store_handle::StoreHandle;
use crate::telemetry::metrics::METRICS;

pub struct AdmissionControl {
    current: Arc<StoreHandle>,
    request_bytes_max: usize,
    /// Bytes of proposals that may have no result yet.
    proposal_bytes_max: usize,
    /// Bytes of rows that may wait in memory for a checkpoint. Above it, proposals wait as well.
    recent_bytes_max: usize,
    /// Bytes of the proposals that have no result yet.
    waiting_bytes: AtomicUsize,
    /// Updated by the maintenance thread.
    pub disk: DiskGauge,
}

/// Counts the bytes of a proposal until it is dropped.
pub struct ProposalReservation {
    admission: Arc<AdmissionControl>,
    bytes: usize,
}

impl Drop for ProposalReservation {
    fn drop(&mut self) {
        self.admission.waiting_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        METRICS.raft.proposals_pending.subtract(1);
    }
}

impl AdmissionControl {
    pub fn new(
        current: Arc<StoreHandle>,
        request_bytes_max: usize,
        proposal_bytes_max: usize,
        recent_bytes_max: usize,
    ) -> Self {
        let (waiting_bytes, disk) = Default::default();
        Self {
            current,
            request_bytes_max,
            proposal_bytes_max,
            recent_bytes_max,
            waiting_bytes,
            disk,
        }
    }

    /// Bytes of the proposals from this member's clients that have no result yet.
    pub fn waiting_bytes(&self) -> u64 {
        self.waiting_bytes.load(Ordering::Relaxed) as u64
    }

    /// Admits or refuses a proposal of one of this member's clients.
    pub fn claim(
        self: &Arc<Self>,
        proposal: &Proposal,
        grows: bool,
    ) -> Result<ProposalReservation, Unavailable> {
        let bytes = proposal.command_len();
        if bytes > self.request_bytes_max {
            return Err(Unavailable::RequestTooLarge);
        }
        if grows && self.disk.is_full() {
            return Err(Unavailable::NoSpace);
        }
        if self.waiting_bytes.load(Ordering::Relaxed) + bytes > self.proposal_bytes_max {
            return Err(Unavailable::TooManyRequests);
        }
        self.waiting_bytes.fetch_add(bytes, Ordering::Relaxed);
        METRICS.raft.proposals_pending.add(1);
        Ok(ProposalReservation { admission: self.clone(), bytes })
    }

    /// Waits until checkpoints have caught up with the writes. One client's large write thus delays
    /// those of others, but they do not fail.
    pub async fn wait_for_checkpoint(&self) -> Result<(), Unavailable> {
        if !self.is_behind() {
            return Ok(());
        }
        let mut rounds = self.current.rounds();
        let caught_up = async {
            // No checkpoint is written on a full disk.
            while self.is_behind() && !self.disk.is_full() && rounds.changed().await.is_ok() {}
        };
        let _ = tokio::time::timeout(limits::CHECKPOINT_WAIT_MAX, caught_up).await;
        if self.is_behind() { Err(Unavailable::TooManyRequests) } else { Ok(()) }
    }

    /// Checks a proposal that another member has admitted and forwarded to this one.
    pub fn accept(&self, proposal: &Proposal) -> Result<(), Unavailable> {
        // Decode the command only when the disk is full.
        let grows = || proposal.command().is_ok_and(|it| it.op.as_ref().is_some_and(may_grow));
        if self.disk.is_full() && grows() {
            return Err(Unavailable::NoSpace);
        }
        if self.is_behind() { Err(Unavailable::TooManyRequests) } else { Ok(()) }
    }

    /// True if checkpoints cannot keep up with the writes.
    fn is_behind(&self) -> bool {
        self.current.load().backlog_bytes() > self.recent_bytes_max
    }
}

/// True if a command can add a value or a lease.
pub fn may_grow(op: &Op) -> bool {
    match op {
        Op::Put(_) | Op::LeaseGrant(_) => true,
        Op::Txn(txn) => may_put(txn),
        _ => false,
    }
}

fn may_put(txn: &TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match &op.request {
        Some(Request::RequestPut(_)) => true,
        Some(Request::RequestTxn(nested)) => may_put(nested),
        _ => false,
    })
}
