//! Admission control: rejects proposals before they enter the log, if they are too large, or if
//! memory or disk space is short. Proposals wait while too many rows have no checkpoint: first those
//! of the connections that write much, and all others only if that is not enough. Those of such
//! connections also wait while a few MiB of them have no result.
//!
//! The member that receives a client's proposal checks it, and counts its bytes until the proposal
//! has a result, even if the client gives up earlier. The leader checks and counts forwarded proposals
//! again, because they enter its log first, and a follower forgets those whose clients have given up.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use proto::etcdserverpb::{TxnRequest, request_op::Request};
use proto::internal::command::Op;
use store::mvcc::Store;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::consensus::Unavailable;
use crate::limits::{self, RECENT_PERCENT_BULK, RECENT_PERCENT_MAX};
use crate::net::write_rate::WriteRate;
use crate::raft::types::Proposal;
use crate::storage::space::DiskGauge;
use crate::storage::store_handle::StoreHandle;
use crate::telemetry::metrics::METRICS;

/// Kubernetes' API server writes the revision under this key before it compacts, and does not
/// compact if the write fails.
const KUBERNETES_COMPACTION_KEY: &[u8] = b"compact_rev_key";
/// Maximum number of digits in a revision.
const REVISION_DIGITS_MAX: usize = 20;

pub struct AdmissionControl {
    store_handle: Arc<StoreHandle>,
    request_bytes_max: usize,
    /// Bytes of proposals that may have no result yet.
    proposal_bytes_max: usize,
    /// Bytes of rows in memory at which a checkpoint is due.
    recent_bytes_max: usize,
    /// Bytes of the proposals that have no result yet.
    waiting_bytes: AtomicUsize,
    /// Bytes of the proposals of other members that have no result yet.
    forwarded_bytes: AtomicUsize,
    /// One permit for each byte that bulk writers may still pass to consensus.
    bulk_window: Arc<Semaphore>,
    /// Updated by the maintenance thread.
    pub disk: DiskGauge,
}

/// Counts the bytes of a proposal until it is dropped.
pub struct ProposalReservation {
    admission: Arc<AdmissionControl>,
    bytes: usize,
    /// True if its connection writes much. False while so little waits that this does not matter.
    is_bulk: bool,
    window_share: Option<OwnedSemaphorePermit>,
}

impl ProposalReservation {
    pub fn is_bulk(&self) -> bool {
        self.is_bulk
    }

    /// Lets the next bulk proposals pass, although this one has no result.
    pub fn leave_bulk_window(&mut self) {
        self.window_share = None;
    }
}

impl Drop for ProposalReservation {
    fn drop(&mut self) {
        self.admission.waiting_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        METRICS.raft.proposals_pending.subtract(1);
    }
}

/// Counts the bytes of forwarded proposals until it is dropped.
pub struct ForwardedReservation {
    admission: Arc<AdmissionControl>,
    bytes: usize,
}

impl Drop for ForwardedReservation {
    fn drop(&mut self) {
        self.admission.forwarded_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl AdmissionControl {
    pub fn new(
        store_handle: Arc<StoreHandle>,
        request_bytes_max: usize,
        proposal_bytes_max: usize,
        recent_bytes_max: usize,
    ) -> Self {
        let (waiting_bytes, forwarded_bytes, disk) = Default::default();
        Self {
            store_handle,
            request_bytes_max,
            proposal_bytes_max,
            recent_bytes_max,
            waiting_bytes,
            forwarded_bytes,
            bulk_window: Arc::new(Semaphore::new(limits::BULK_WINDOW_BYTES)),
            disk,
        }
    }

    /// Bytes of the proposals from this member's clients that have no result yet.
    pub fn waiting_bytes(&self) -> u64 {
        self.waiting_bytes.load(Ordering::Relaxed) as u64
    }

    /// Admits or refuses a proposal of one of this member's clients. `is_delaying` is the result of
    /// [`Self::is_delaying`].
    pub fn claim(
        self: &Arc<Self>,
        proposal: &Proposal,
        op: &Op,
        writes: &WriteRate,
        is_delaying: bool,
    ) -> Result<ProposalReservation, Unavailable> {
        let bytes = proposal.command_len();
        if bytes > self.request_bytes_max {
            return Err(Unavailable::RequestTooLarge);
        }
        if self.disk.is_full() && may_grow(op) {
            return Err(Unavailable::NoSpace);
        }
        // A refused revocation would leave the keys of the lease in place.
        let priority = if matches!(op, Op::LeaseRevoke(_)) { 2 } else { 1 };
        let (total, max) =
            (self.waiting_bytes() as usize + bytes, priority * self.proposal_bytes_max);
        let is_busy = is_delaying || total > limits::BULK_WINDOW_BYTES.min(max);
        let is_bulk = is_busy && writes.add(bytes + limits::ROW_OVERHEAD_BYTES, Instant::now());
        if total > max && (total > max + max / 4 || is_bulk) {
            return Err(Unavailable::TooManyRequests);
        }
        self.waiting_bytes.fetch_add(bytes, Ordering::Relaxed);
        METRICS.raft.proposals_pending.add(1);
        Ok(ProposalReservation { admission: self.clone(), bytes, is_bulk, window_share: None })
    }

    /// Counts a message with proposals of another member. `None` if too many have no result yet.
    pub fn claim_forwarded(self: &Arc<Self>, bytes: usize) -> Option<ForwardedReservation> {
        let before = self.forwarded_bytes.fetch_add(bytes, Ordering::Relaxed);
        let reservation = ForwardedReservation { admission: self.clone(), bytes };
        let is_small = bytes <= limits::SMALL_FORWARD_BYTES_MAX;
        let factor = limits::FORWARDED_PROPOSALS_FACTOR + usize::from(is_small);
        (before < factor * self.proposal_bytes_max).then_some(reservation)
    }

    /// True if proposals have to pass [`Self::delay`].
    pub fn is_delaying(&self, store: &Store) -> bool {
        self.is_above(store, RECENT_PERCENT_BULK)
    }

    /// Delays a proposal of a connection that writes much, so that those of others need not wait.
    pub async fn delay(&self, proposal: &mut ProposalReservation) -> Result<(), Unavailable> {
        if proposal.is_bulk {
            // Clients make their next proposals after these, so the delay sets their rate.
            let seconds = self.waiting_bytes() as f64 / limits::DELAYED_BYTES_PER_SECOND as f64;
            let delay = Duration::from_secs_f64(seconds).min(limits::BULK_DELAY_MAX);
            self.wait_until_below(RECENT_PERCENT_BULK, delay).await;
            proposal.window_share = Some(self.enter_bulk_window(proposal.bytes).await?);
        }
        self.wait_for_checkpoint().await
    }

    /// The log takes proposals in their order, so those of other clients wait for all that is in the window.
    async fn enter_bulk_window(&self, bytes: usize) -> Result<OwnedSemaphorePermit, Unavailable> {
        let bytes = bytes.min(limits::BULK_WINDOW_BYTES) as u32;
        let share = self.bulk_window.clone().acquire_many_owned(bytes);
        let share = tokio::time::timeout(limits::BULK_QUEUE_WAIT_MAX, share).await;
        Ok(share.map_err(|_| Unavailable::TooManyRequests)?.expect("it is never closed"))
    }

    /// Waits until checkpoints have caught up with the writes.
    pub async fn wait_for_checkpoint(&self) -> Result<(), Unavailable> {
        self.wait_until_below(RECENT_PERCENT_MAX, limits::CHECKPOINT_WAIT_MAX).await;
        if self.is_behind() { Err(Unavailable::TooManyRequests) } else { Ok(()) }
    }

    async fn wait_until_below(&self, percent: usize, timeout: Duration) {
        let mut rounds = self.store_handle.rounds();
        // No checkpoint is written on a full disk.
        let must_wait =
            || self.is_above(&self.store_handle.load(), percent) && !self.disk.is_full();
        let caught_up = async { while must_wait() && rounds.changed().await.is_ok() {} };
        let _ = tokio::time::timeout(timeout, caught_up).await;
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
        self.is_above(&self.store_handle.load(), RECENT_PERCENT_MAX)
    }

    fn is_above(&self, store: &Store, percent: usize) -> bool {
        store.backlog_bytes() > self.recent_bytes_max * percent / 100
    }
}

/// True if a command can add a value or a lease, other than the few bytes that a compaction needs.
fn may_grow(op: &Op) -> bool {
    match op {
        Op::Put(_) | Op::LeaseGrant(_) => true,
        Op::Txn(txn) => may_put(txn) && !is_kubernetes_compaction(op),
        _ => false,
    }
}

/// True if a transaction puts nothing but the revision that Kubernetes is about to compact.
pub fn is_kubernetes_compaction(op: &Op) -> bool {
    let Op::Txn(txn) = op else { return false };
    txn.success.iter().chain(&txn.failure).all(|op| match &op.request {
        Some(Request::RequestPut(put)) => {
            put.key == KUBERNETES_COMPACTION_KEY && put.value.len() <= REVISION_DIGITS_MAX
        }
        Some(Request::RequestTxn(_)) => false,
        _ => true,
    })
}

fn may_put(txn: &TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match &op.request {
        Some(Request::RequestPut(_)) => true,
        Some(Request::RequestTxn(nested)) => may_put(nested),
        _ => false,
    })
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt as _;
    use proto::etcdserverpb::{LeaseRevokeRequest, PutRequest};
    use proto::internal::Command;
    use store::LogId;
    use store::engine::MemoryEngine;
    use store::mvcc::{ApplyInput, StoreOptions};

    use super::*;

    const MIB: usize = 1 << 20;

    fn put(bytes: usize) -> Command {
        Op::Put(PutRequest { key: "k".into(), value: vec![0; bytes], ..Default::default() }).into()
    }

    /// No timer fires, because the test does not yield to the runtime.
    #[tokio::test]
    async fn bulk_writers_wait_for_a_checkpoint_before_others_do() {
        let store = Store::open(Arc::new(MemoryEngine::new()), StoreOptions::default()).unwrap();
        let store_handle = Arc::new(StoreHandle::new(store.clone()));
        let admission =
            Arc::new(AdmissionControl::new(store_handle.clone(), 2 * MIB, 8 * MIB, MIB));
        let fill = |percent| {
            while !admission.is_above(&store, percent) {
                let id = LogId { term: 1, index: store.applied().index + 1 };
                store.apply(id, ApplyInput::Command(&put(MIB / 4))).unwrap();
            }
        };
        let (small, large) = (Proposal::new(&put(100)), Proposal::new(&put(MIB)));
        let (light_writer, bulk_writer) = (WriteRate::default(), WriteRate::default());
        let op = put(100).op.unwrap();
        let reservations: Vec<_> =
            std::iter::from_fn(|| admission.claim(&small, &op, &bulk_writer, false).ok()).collect();
        assert_eq!(reservations.len(), 8 * MIB / small.command_len());
        assert!(
            admission.claim(&small, &op, &light_writer, false).is_ok(),
            "only the bulk writer is refused"
        );
        let revoke = Op::LeaseRevoke(LeaseRevokeRequest { id: 1 });
        assert!(
            admission.claim(&small, &revoke, &bulk_writer, false).is_ok(),
            "a revocation has priority"
        );
        assert!(!admission.is_delaying(&store));
        drop(reservations);
        let claim = |proposal, writer| admission.claim(proposal, &op, writer, true).unwrap();
        let (mut large, mut small) = (claim(&large, &bulk_writer), claim(&small, &light_writer));

        fill(RECENT_PERCENT_BULK);
        assert!(admission.is_delaying(&store));
        let mut bulk = pin!(admission.delay(&mut large));
        assert_eq!(bulk.as_mut().now_or_never(), None);
        assert_eq!(admission.delay(&mut small).now_or_never(), Some(Ok(())));

        fill(RECENT_PERCENT_MAX);
        let mut other = pin!(admission.delay(&mut small));
        assert_eq!(other.as_mut().now_or_never(), None);

        store.checkpoint().unwrap();
        store_handle.on_maintenance_done();
        assert_eq!((bulk.now_or_never(), other.now_or_never()), (Some(Ok(())), Some(Ok(()))));
    }

    #[tokio::test]
    async fn bulk_writers_wait_for_the_results_of_their_earlier_proposals() {
        let store = Store::open(Arc::new(MemoryEngine::new()), StoreOptions::default()).unwrap();
        let store_handle = Arc::new(StoreHandle::new(store));
        let admission = Arc::new(AdmissionControl::new(store_handle, 2 * MIB, 64 * MIB, MIB));
        let (op, bulk_writer) = (put(0).op.unwrap(), WriteRate::default());
        let claim =
            |bytes, writer| admission.claim(&Proposal::new(&put(bytes)), &op, writer, false);
        let mut passed = Vec::new();
        let mut waiting = loop {
            let mut proposal = claim(MIB, &bulk_writer).unwrap();
            match admission.delay(&mut proposal).now_or_never() {
                Some(_) => passed.push(proposal),
                None => break proposal,
            }
        };
        assert!(passed.len() * MIB <= 2 * limits::BULK_WINDOW_BYTES);
        let light_writer = WriteRate::default();
        assert!(!claim(100, &light_writer).unwrap().is_bulk());
        passed.pop();
        assert_eq!(admission.delay(&mut waiting).now_or_never(), Some(Ok(())));
    }
}
