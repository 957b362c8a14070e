//! Quota for the size of the data: live keys, history and leases together.
//!
//! An overwrite leaves the old version in the history, so it needs space like a new key. At the
//! quota every put, every transaction that may put and every lease grant is refused. Deletions,
//! compactions and lease revocations are admitted. A refusal for lack of space raises the alarm
//! NOSPACE, so that an operator sees it. The alarm is replicated: while any member has it, all
//! members refuse the same requests. It is disarmed automatically once a tenth of the quota is free
//! and the refused write fits. With `--strict-etcd-quota` only an operator disarms it, as in etcd.
//!
//! The member that receives a request checks the quota before it proposes the command. When a
//! command is applied, the alarm refuses fewer commands, see `store/src/mvcc/tables/alarms.rs`.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use base::panics;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{AlarmRequest, AlarmType, PutRequest, RequestOp, TxnRequest};
use proto::internal::command::Op;
use store::mvcc::Store;
use tokio::sync::Mutex;

use crate::consensus::Unavailable;
use crate::raft::proposals::admission::is_kubernetes_compaction;
use crate::replica::Replica;
use crate::ticks;

/// Interval at which a member checks how much of the quota is used.
pub const QUOTA_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Bytes that a key costs in addition to its data, and that a lease costs, as in etcd.
const KEY_COST: u64 = 256;
const LEASE_COST: u64 = 64;

/// Bytes that the announcements of Kubernetes may add at the quota between two compactions.
const COMPACTION_RESERVE_BYTES: u64 = 64 << 10;

/// Percentages of the quota at which a warning is logged.
const WARNINGS_PERCENT: [u64; 2] = [80, 90];

pub struct Quota {
    /// `None`: no quota.
    bytes: Option<u64>,
    strict: bool,
    /// Held while the alarm is raised, so that it is proposed once.
    raise_lock: Mutex<()>,
    /// Cost of the refused write that raised the alarm on this member; 0 once [`watch`] has read it.
    refused_bytes: AtomicU64,
    reserve: std::sync::Mutex<CompactionReserve>,
}

/// Use of [`COMPACTION_RESERVE_BYTES`] since the compaction at a revision.
#[derive(Default)]
struct CompactionReserve {
    compacted: i64,
    used_bytes: u64,
}

impl CompactionReserve {
    /// Returns false if too little is left.
    fn take(&mut self, compacted: i64, bytes: u64) -> bool {
        if self.compacted != compacted {
            *self = Self { compacted, used_bytes: 0 };
        }
        let fits = self.used_bytes + bytes <= COMPACTION_RESERVE_BYTES;
        self.used_bytes += if fits { bytes } else { 0 };
        fits
    }
}

/// Decision of the quota about a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QuotaDecision {
    Admitted,
    Refused,
    /// A command with this cost in bytes does not fit, and the alarm must be raised.
    Full(u64),
}

impl Quota {
    pub fn new(bytes: Option<u64>, strict: bool) -> Self {
        let (raise_lock, refused_bytes, reserve) = Default::default();
        Self { bytes, strict, raise_lock, refused_bytes, reserve }
    }

    /// Decides about a command. `waiting_bytes` are proposed and not applied yet.
    pub fn check(&self, store: &Store, waiting_bytes: u64, op: &Op) -> QuotaDecision {
        let cost = cost(op);
        if cost == 0 {
            return QuotaDecision::Admitted;
        }
        let fits = self.has_room(store, waiting_bytes + cost);
        // With the alarm CORRUPT, a command that fits is admitted here, and refused with that error
        // when it is applied.
        let alarms = store.active_alarms();
        if fits && (!alarms.no_space || alarms.corrupt) {
            return QuotaDecision::Admitted;
        }
        // Deletions add tombstones, so the data may be beyond the quota by any amount.
        let is_in_reserve = || fits || panics::lock(&self.reserve).take(store.compacted(), cost);
        if !self.strict && is_kubernetes_compaction(op) && is_in_reserve() {
            return QuotaDecision::Admitted;
        }
        if fits { QuotaDecision::Refused } else { QuotaDecision::Full(cost) }
    }

    /// True if the data stays below the quota with this many bytes more.
    pub fn has_room(&self, store: &Store, bytes: u64) -> bool {
        self.bytes.is_none_or(|quota| store.used_bytes() + bytes < quota)
    }

    /// Raises the alarm of this member for a refused write, and returns once the alarm is applied.
    pub async fn raise(&self, replica: &Replica, member_id: u64, refused_bytes: u64) {
        // The lock is released if the client gives up.
        let _raising = self.raise_lock.lock().await;
        if replica.store().has_alarm(AlarmType::Nospace, member_id) {
            return;
        }
        let store = replica.store();
        tracing::warn!(
            used_bytes = store.used_bytes(),
            history_bytes = store.sizes().history_bytes,
            quota_bytes = self.bytes,
            "the quota is exceeded: puts, overwrites included, and new leases are rejected; {}",
            remedy(&store)
        );
        self.refused_bytes.store(refused_bytes, Ordering::Relaxed);
        if let Err(why) = change_alarm(replica, AlarmAction::Activate, member_id).await {
            tracing::debug!(?why, "cannot raise the alarm; the next write retries");
        }
    }
}

/// Returns instructions for freeing space.
fn remedy(store: &Store) -> String {
    format!(
        "run 'kvctl compaction {}' to remove old revisions and deleted keys, or raise \
         --quota-backend-bytes",
        store.revision()
    )
}

/// Returns the bytes that a command may cost, as in etcd.
fn cost(op: &Op) -> u64 {
    match op {
        Op::Put(put) => put_cost(put),
        Op::Txn(txn) => txn_cost(txn),
        Op::LeaseGrant(_) => LEASE_COST,
        _ => 0,
    }
}

fn put_cost(put: &PutRequest) -> u64 {
    KEY_COST + put.key.len() as u64 + put.value.len() as u64
}

fn txn_cost(txn: &TxnRequest) -> u64 {
    let branch = |ops: &[RequestOp]| {
        let costs = ops.iter().map(|op| match &op.request {
            Some(Request::RequestPut(put)) => put_cost(put),
            Some(Request::RequestTxn(nested)) => txn_cost(nested),
            _ => 0,
        });
        costs.sum::<u64>()
    };
    branch(&txn.success).max(branch(&txn.failure))
}

fn percent(used: u64, quota: u64) -> u64 {
    used.saturating_mul(100) / quota.max(1)
}

async fn change_alarm(
    replica: &Replica,
    action: AlarmAction,
    member_id: u64,
) -> Result<(), Unavailable> {
    let (action, alarm) = (action.into(), AlarmType::Nospace.into());
    let op = Op::Alarm(AlarmRequest { action, member_id, alarm });
    // Boxed, because proposing a command can raise the alarm, which is a recursion.
    Box::pin(replica.propose(op)).await.map(drop)
}

/// Warns before the quota is reached, and disarms this member's alarm when there is space again. The
/// leader also disarms the alarms of members that are down.
pub async fn watch(replica: Replica, member_id: u64) {
    let own = replica.quota();
    // There may be an alarm from a start with a quota.
    let quota = own.bytes.unwrap_or(u64::MAX);
    // A member that is still catching up has old sizes and alarms.
    while replica.read_barrier().await.is_err() {}
    // The cause of an alarm that is older than the process is unknown, so it counts as a lack of space.
    let at_start = || QuotaUsage { raised_for_space: true, ..QuotaUsage::default() };
    let mut usage = at_start();
    let mut members: BTreeMap<u64, QuotaUsage> =
        replica.store().members().iter().map(|member| (member.id, at_start())).collect();
    let mut interval = ticks::interval(QUOTA_CHECK_INTERVAL);
    loop {
        interval.tick().await;
        let store = replica.store();
        let used = store.used_bytes();
        if let Some(reached) = usage.warning(percent(used, quota)) {
            tracing::warn!(
                used_bytes = used,
                quota_bytes = quota,
                history_bytes = store.sizes().history_bytes,
                "{reached} % of the quota is used; {}",
                remedy(&store)
            );
        }
        let alarmed = store.has_alarm(AlarmType::Nospace, member_id);
        if alarmed {
            usage.refused(own.refused_bytes.swap(0, Ordering::Relaxed));
        }
        if own.strict {
            continue;
        }
        let mut ended = ended_alarms(&mut members, &store, quota);
        let leads = replica.status().leader == member_id;
        ended.retain(|id| leads && *id != member_id && !replica.is_reachable(*id));
        ended.extend(usage.may_disarm(used, quota, alarmed).then_some(member_id));
        drop(store);
        for id in ended {
            disarm(&replica, id).await;
        }
    }
}

/// Returns the members whose alarm was raised for lack of space, if there is space again.
fn ended_alarms(members: &mut BTreeMap<u64, QuotaUsage>, store: &Store, quota: u64) -> Vec<u64> {
    let used = store.used_bytes();
    if !store.active_alarms().no_space {
        // Space may be free again at the next check, with an alarm that was raised in between.
        let raised_for_space = used + quota / 10 >= quota;
        let usage = |id| (id, QuotaUsage { raised_for_space, ..QuotaUsage::default() });
        *members = store.members().iter().map(|member| usage(member.id)).collect();
        return Vec::new();
    }
    let has_ended = |id: &u64| {
        let alarmed = store.has_alarm(AlarmType::Nospace, *id);
        members.entry(*id).or_default().may_disarm(used, quota, alarmed)
    };
    store.members().iter().map(|member| member.id).filter(has_ended).collect()
}

async fn disarm(replica: &Replica, member_id: u64) {
    tracing::info!(
        "database size is below the quota again; the NOSPACE alarm is disarmed, and writes are \
         accepted"
    );
    if let Err(why) = change_alarm(replica, AlarmAction::Deactivate, member_id).await {
        tracing::debug!(?why, "cannot disarm the alarm; retrying");
    }
}

/// Warnings and alarms that were seen so far.
#[derive(Debug, Default)]
struct QuotaUsage {
    warned: u64,
    /// True if the alarm was raised for lack of space. An alarm that an operator raised stays.
    raised_for_space: bool,
    /// Cost of the refused write that raised the alarm.
    needed_bytes: u64,
}

impl QuotaUsage {
    fn refused(&mut self, bytes: u64) {
        if bytes > 0 {
            (self.raised_for_space, self.needed_bytes) = (true, bytes);
        }
    }

    /// Returns the percentage to warn about, once each time that it is reached.
    fn warning(&mut self, percent: u64) -> Option<u64> {
        let reached = WARNINGS_PERCENT.into_iter().rfind(|warning| percent >= *warning);
        let before = std::mem::replace(&mut self.warned, reached.unwrap_or(0));
        reached.filter(|reached| *reached > before)
    }

    fn may_disarm(&mut self, used: u64, quota: u64, alarmed: bool) -> bool {
        if !alarmed {
            self.needed_bytes = 0;
        }
        // Half of the quota is always enough free space to end the alarm, even if the refused write
        // needs more.
        let free_needed = self.needed_bytes.clamp(quota / 10, quota / 2);
        let is_short = used + free_needed >= quota;
        self.raised_for_space = alarmed && (self.raised_for_space || is_short);
        self.raised_for_space && !is_short
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_quota_warning_is_logged_once_while_usage_grows() {
        let mut usage = QuotaUsage::default();
        let seen = [10, 79, 80, 85, 91, 99, 85, 91, 50, 95];
        let warned = seen.map(|percent| usage.warning(percent));
        let expected = [None, None, Some(80), None, Some(90), None, None, Some(90), None, Some(90)];
        assert_eq!(warned, expected);
    }

    #[test]
    fn only_an_alarm_raised_for_space_is_disarmed() {
        let mut usage = QuotaUsage::default();
        assert!(!usage.may_disarm(95, 100, false));
        assert!(!usage.may_disarm(95, 100, true));
        assert!(usage.may_disarm(89, 100, true));
        assert!(usage.may_disarm(50, 100, true), "disarming is repeated until the alarm is gone");
        assert!(!usage.may_disarm(50, 100, false));
        assert!(!usage.may_disarm(50, 100, true), "the alarm was raised manually");
    }

    #[test]
    fn an_alarm_lasts_until_the_refused_request_fits() {
        let mut usage = QuotaUsage::default();
        usage.refused(30);
        assert!(!usage.may_disarm(80, 100, true));
        usage.refused(0);
        assert!(!usage.may_disarm(70, 100, true));
        assert!(usage.may_disarm(69, 100, true));
        assert!(!usage.may_disarm(69, 100, false));
        usage.refused(1000);
        assert!(!usage.may_disarm(50, 100, true));
        assert!(usage.may_disarm(49, 100, true), "half of the quota is always enough");
    }

    #[test]
    fn a_transaction_costs_as_much_as_its_larger_branch() {
        let put = |bytes| {
            let (key, value) = (b"k".to_vec(), vec![0; bytes]);
            let put = PutRequest { key, value, ..PutRequest::default() };
            RequestOp { request: Some(Request::RequestPut(put)) }
        };
        let nested = TxnRequest { failure: vec![put(9), put(10)], ..TxnRequest::default() };
        let nested = RequestOp { request: Some(Request::RequestTxn(nested)) };
        let (success, failure) = (vec![put(100)], vec![nested, put(1)]);
        let txn = TxnRequest { success, failure, ..TxnRequest::default() };
        assert_eq!(cost(&Op::Txn(txn)), 3 * 257 + 20);
        assert_eq!(cost(&Op::Txn(TxnRequest::default())), 0);
    }
}
