//! Admission control: decides when a proposal may enter the log.
//!
//! A proposal that is too large, or that needs space on a full disk, is refused. Any other waits in the
//! order of arrival, for room in the window of proposals without a result, and then for a checkpoint if too
//! many rows are in memory. The log is one queue, so the window keeps it short. Small proposals have a
//! window of their own, and large ones wait for a checkpoint earlier.
//!
//! The member that receives a client's proposal admits it. The leader admits a forwarded one again,
//! because it enters its log first.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use proto::etcdserverpb::TxnRequest;
use proto::etcdserverpb::request_op::Request;
use proto::internal::command::Op;
use store::thresholds;
use tokio::time::{Instant, timeout_at};

use crate::consensus::Unavailable;
use crate::memory::{Budget, Reservation};
use crate::storage::space::DiskGauge;
use crate::storage::store_handle::StoreHandle;
use crate::telemetry::metrics::METRICS;

/// Rows that wait in memory for a checkpoint, in percent of the configured limit. Above the first
/// value, a compaction pauses for the checkpoint. Above the second, large proposals wait for
/// it, and above the third, small ones and apply do.
pub const RECENT_PERCENT_OVERDUE: usize = 150;
const RECENT_PERCENT_LARGE: usize = 300;
pub const RECENT_PERCENT_MAX: usize = 500;

/// Kubernetes' API server writes the revision under this key before it compacts, and does not
/// compact if the write fails.
const KUBERNETES_COMPACTION_KEY: &[u8] = b"compact_rev_key";
/// Maximum number of digits in a revision.
const REVISION_DIGITS_MAX: usize = 20;

/// Memory of a proposal beyond its command.
const PROPOSAL_OVERHEAD_BYTES: usize = 256;

pub struct AdmissionControl {
    store_handle: Arc<StoreHandle>,
    request_bytes_max: usize,
    /// Bytes of rows in memory at which a checkpoint is due.
    recent_bytes_max: usize,
    /// Time limit of a request.
    timeout: Duration,
    /// Bytes of the proposals of this member's clients that have no result yet.
    waiting_bytes: AtomicUsize,
    window: &'static Budget,
    /// Each proposal that waits for its turn holds a clone.
    delayed: Arc<()>,
    /// Updated by the maintenance thread.
    pub disk: DiskGauge,
}

/// Counts a proposal of a client of this member until it is dropped.
pub struct PendingProposal {
    admission: Arc<AdmissionControl>,
    bytes: usize,
}

impl Drop for PendingProposal {
    fn drop(&mut self) {
        self.admission.waiting_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        METRICS.raft.proposals_pending.subtract(1);
    }
}

impl AdmissionControl {
    pub fn new(
        store_handle: Arc<StoreHandle>,
        request_bytes_max: usize,
        recent_bytes_max: usize,
        timeout: Duration,
    ) -> Self {
        let (waiting_bytes, disk) = Default::default();
        // A member has one, for the life of its process.
        let window = Box::leak(Box::new(Budget::new()));
        let (small_max, bytes) =
            (thresholds().small_proposal_bytes, thresholds().proposal_window_bytes);
        window.set_sizes(small_max + PROPOSAL_OVERHEAD_BYTES, bytes, bytes);
        Self {
            store_handle,
            request_bytes_max,
            recent_bytes_max,
            timeout,
            waiting_bytes,
            window,
            delayed: Arc::default(),
            disk,
        }
    }

    /// Bytes of the proposals from this member's clients that have no result yet.
    pub fn waiting_bytes(&self) -> u64 {
        self.waiting_bytes.load(Ordering::Relaxed) as u64
    }

    /// True while a proposal waits for room in the window, or for a checkpoint.
    pub fn is_delaying(&self) -> bool {
        Arc::strong_count(&self.delayed) > 1
    }

    /// Counts a proposal of one of this member's clients, unless it is too large.
    pub fn begin(self: &Arc<Self>, bytes: usize) -> Result<PendingProposal, Unavailable> {
        if bytes > self.request_bytes_max {
            return Err(Unavailable::RequestTooLarge);
        }
        self.waiting_bytes.fetch_add(bytes, Ordering::Relaxed);
        METRICS.raft.proposals_pending.add(1);
        Ok(PendingProposal { admission: self.clone(), bytes })
    }

    /// Waits until a proposal may enter the log. Returns its place in the window, to be held until it has
    /// a result.
    pub async fn admit(
        &self,
        op: &Op,
        bytes: usize,
        arrived: Instant,
    ) -> Result<Reservation, Unavailable> {
        if self.disk.is_full() && may_grow(op) {
            return Err(Unavailable::NoSpace);
        }
        let percent = match op {
            // A late revocation would leave the keys of the lease in place.
            Op::LeaseRevoke(_) => None,
            _ if is_small(bytes) => Some(RECENT_PERCENT_MAX),
            _ => Some(RECENT_PERCENT_LARGE),
        };
        let (place, bytes) = (self.window.reservation(), bytes + PROPOSAL_OVERHEAD_BYTES);
        if place.try_grow(bytes).is_err() || self.is_above(percent) {
            let turn = async {
                let _delayed = self.delayed.clone();
                place.grow(bytes).await;
                let mut rounds = self.store_handle.rounds();
                while self.is_above(percent) && rounds.changed().await.is_ok() {
                    // No checkpoint is written on a full disk.
                    if self.disk.is_full() && !self.is_above(Some(RECENT_PERCENT_MAX)) {
                        break;
                    }
                }
            };
            // Boxed, because thousands of these futures exist at a time, and few wait.
            let admitted = Box::pin(timeout_at(arrived + self.timeout, turn)).await;
            admitted.map_err(|_| Unavailable::TooManyRequests)?;
        }
        Ok(place)
    }

    /// True if the rows in memory exceed this part of their limit.
    fn is_above(&self, percent: Option<usize>) -> bool {
        let bytes = self.store_handle.load().backlog_bytes();
        percent.is_some_and(|percent| bytes > self.recent_bytes_max * percent / 100)
    }
}

/// True if a proposal of this size does not wait behind large ones.
pub fn is_small(bytes: usize) -> bool {
    bytes <= thresholds().small_proposal_bytes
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
    use store::mvcc::{ApplyInput, Store, StoreOptions};

    use super::*;

    const MIB: usize = 1 << 20;

    fn put(bytes: usize) -> Command {
        Op::Put(PutRequest { key: "k".into(), value: vec![0; bytes], ..Default::default() }).into()
    }

    fn admission(timeout: Duration) -> (AdmissionControl, Arc<Store>) {
        let store = Store::open(Arc::new(MemoryEngine::new()), StoreOptions::default()).unwrap();
        let store_handle = Arc::new(StoreHandle::new(store.clone()));
        (AdmissionControl::new(store_handle, 2 * MIB, MIB, timeout), store)
    }

    #[tokio::test]
    async fn large_proposals_wait_for_a_checkpoint_before_small_ones_and_revocations_never() {
        let (admission, store) = admission(Duration::from_secs(3600));
        let fill = |percent| {
            while !admission.is_above(Some(percent)) {
                let id = LogId { term: 1, index: store.applied().index + 1 };
                store.apply(id, ApplyInput::Command(&put(MIB / 4))).unwrap();
            }
        };
        let (op, revoke) = (put(0).op.unwrap(), Op::LeaseRevoke(LeaseRevokeRequest { id: 1 }));
        let admit = |op, bytes| admission.admit(op, bytes, Instant::now());

        fill(RECENT_PERCENT_LARGE);
        let mut large = pin!(admit(&op, MIB));
        assert!(large.as_mut().now_or_never().is_none());
        assert!(admit(&op, 100).now_or_never().is_some());

        fill(RECENT_PERCENT_MAX);
        let mut small = pin!(admit(&op, 100));
        assert!(small.as_mut().now_or_never().is_none());
        assert!(admit(&revoke, 10).now_or_never().is_some());

        store.checkpoint().unwrap();
        admission.store_handle.on_maintenance_done();
        assert!(large.await.is_ok() && small.await.is_ok());
    }

    #[tokio::test]
    async fn a_large_proposal_waits_for_the_results_of_others_until_its_time_limit() {
        let ((admission, _), op) = (admission(Duration::ZERO), put(0).op.unwrap());
        let admit = |bytes| admission.admit(&op, bytes, Instant::now());
        let mut admitted = Vec::new();
        while let Ok(place) = admit(MIB).await {
            admitted.push(place);
        }
        assert_eq!(admitted.len(), thresholds().proposal_window_bytes / MIB - 1);
        assert!(admit(100).await.is_ok());
        admitted.pop();
        assert!(admit(MIB).await.is_ok());
    }
}
