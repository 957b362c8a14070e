//! Metrics, and the page with them in Prometheus' text format.
//!
//! Names, types and labels are etcd's, so that dashboards and alerts for etcd work. Metrics that
//! only kvd has are called `kvd_*`. Metrics of parts that kvd does not have (a v2 store, bbolt's
//! commits, Go's runtime) are left out; the comparison in the tests lists them.
//!
//! Most events are counted with one atomic addition to a static: no lock, no allocation, no lookup
//! by name. Values that the store, the log and consensus have are read when the page is requested.
//! The metrics are those of the process, which is one member.

pub mod calls;
mod instruments;
pub mod process;
pub mod text;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};
use std::sync::{LazyLock, Mutex};
use std::time::{Duration, Instant};

use base::panics::lock;
use proto::etcdserverpb::TxnResponse;
use proto::internal::Command;
use proto::internal::command::Op;
use store::mvcc::{ApplyResult, ChangeEvent, Response};

use instruments::Buckets;

pub use calls::{MessageScanner, Method};
pub use instruments::{Counter, Histogram, Transfers};

/// All metrics that are counted when an event happens.
pub static METRICS: Metrics = Metrics::new();

/// Metrics by subject.
pub struct Metrics {
    pub kv: Kv,
    pub raft: Raft,
    pub leases: Leases,
    pub requests: Requests,
    pub watches: Watches,
    pub clients: Traffic,
    pub disk: Disk,
    pub health: Health,
}

/// Applied commands and reads.
pub struct Kv {
    pub puts: Counter,
    pub deletes: Counter,
    pub ranges: Counter,
    /// Transactions of more than one operation, as in etcd.
    pub txns: Counter,
    pub put_bytes: Counter,
    /// By operation, see [`APPLIED`], and then by failure and success.
    pub applied: [[Histogram; 2]; APPLIED.len()],
    /// Includes slow ranges, as in etcd.
    pub slow_applies: Counter,
    pub range_durations: [Histogram; 2],
    pub hash_durations: Histogram,
    pub hash_rev_durations: Histogram,
}

/// Names of the commands in etcd's label `op`.
pub const APPLIED: [&str; 23] = [
    "Put",
    "DeleteRange",
    "Txn",
    "Compaction",
    "LeaseGrant",
    "LeaseRevoke",
    "LeaseCheckpoint",
    "ClusterMemberAttrSet",
    "Alarm",
    "DowngradeInfoSet",
    "AuthEnable",
    "AuthDisable",
    "Authenticate",
    "AuthUserAdd",
    "AuthUserDelete",
    "AuthUserChangePassword",
    "AuthUserGrantRole",
    "AuthUserRevokeRole",
    "AuthRoleAdd",
    "AuthRoleDelete",
    "AuthRoleGrantPermission",
    "AuthRoleRevokePermission",
    "Other",
];

/// Durations of requests until their response, each by failure and success. A command that was
/// refused when it was applied counts as a success.
pub struct Requests {
    /// By command, see [`APPLIED`].
    pub proposals: [[Histogram; 2]; APPLIED.len()],
    pub ranges: [Histogram; 2],
    /// Read-only transactions.
    pub reads: [Histogram; 2],
    /// Requests for the status of authentication, which etcd counts beside the commands.
    pub auth_status: [Histogram; 2],
}

/// Durations from the creation of a watch response until the connection takes it.
pub struct Watches {
    /// Responses with events, and their duration divided by the number of events.
    pub events: Histogram,
    pub event: Histogram,
    /// Responses without events: a watcher was created or canceled.
    pub control: Histogram,
    /// Time to find the watchers that get a progress notification.
    pub progress: Histogram,
}

/// Consensus and the members.
pub struct Raft {
    pub leader_changes: Counter,
    pub proposals_pending: Counter,
    pub proposals_failed: Counter,
    pub read_indexes_failed: Counter,
    pub slow_read_indexes: Counter,
    pub heartbeat_failures: Counter,
    /// ID of the member that this one transfers leadership to, or 0.
    pub transferee: AtomicU64,
    pub promotions: Counter,
    /// By the error message of the response.
    pub promotion_failures: Mutex<BTreeMap<String, u64>>,
    pub snapshot_installs: Counter,
    pub snapshots_installing: Counter,
    /// Metrics of the connections to other members, by member ID.
    pub peers: Mutex<Vec<(u64, &'static Peer)>>,
}

/// Metrics of the connections between this member and another one.
pub struct Peer {
    pub traffic: Traffic,
    pub send_failures: Counter,
    pub round_trips: Histogram,
    /// 1 while it can be reached.
    pub active: Counter,
    pub disconnected: Counter,
    /// Its name, and the reason why the last probe has failed.
    pub failure: Mutex<Option<String>>,
    /// Time of its last answer to a probe.
    pub answered_at: Mutex<Option<Instant>>,
    /// 1 if it stopped because its disk has lost acknowledged writes.
    pub lost_data: Counter,
    /// Its revision, if it stopped because it has writes that this member has lost, and otherwise 0.
    pub diverged_revision: AtomicI64,
    /// Index of the last log entry that it has acknowledged to this member as leader.
    pub match_index: AtomicU64,
    pub snapshots_sent: Transfers,
    pub snapshots_received: Transfers,
}

pub struct Leases {
    pub granted: Counter,
    pub revoked: Counter,
    pub renewed: Counter,
    pub expired: Counter,
    /// Granted TTLs in seconds.
    pub ttls: Histogram,
}

/// Bytes on connections of one kind, framing included.
pub struct Traffic {
    pub received: Counter,
    pub sent: Counter,
}

pub struct Disk {
    /// Seconds for which entries have waited for a sync of the WAL that has not ended.
    pub sync_wait_seconds: AtomicU64,
    /// Time to apply a batch of committed entries, and to hand out its events and results.
    pub runs: Histogram,
    pub checkpoints: Histogram,
    pub snapshots: Histogram,
    pub defragmentations: Histogram,
    pub failed_backups: Counter,
    pub scrubs: Counter,
    /// Bytes written to directories for backups.
    pub backup_bytes: Counter,
    pub defragmenting: Counter,
}

pub struct Health {
    pub success: Counter,
    pub failures: Counter,
    /// Last result of each check of `livez` and `readyz`, and the number of successes and errors.
    pub checks: Mutex<Vec<HealthCheckResult>>,
}

/// Results of one check of one page.
#[derive(Clone, Copy)]
pub struct HealthCheckResult {
    pub page: &'static str,
    pub check: &'static str,
    pub ok: bool,
    pub successes: u64,
    pub errors: u64,
}

impl Metrics {
    const fn new() -> Metrics {
        Metrics {
            kv: Kv {
                puts: Counter::new(),
                deletes: Counter::new(),
                ranges: Counter::new(),
                txns: Counter::new(),
                put_bytes: Counter::new(),
                applied: [const { [const { Histogram::new(Buckets::APPLY) }; 2] }; APPLIED.len()],
                slow_applies: Counter::new(),
                range_durations: [const { Histogram::new(Buckets::APPLY) }; 2],
                hash_durations: Histogram::new(Buckets::HASH),
                hash_rev_durations: Histogram::new(Buckets::HASH),
            },
            raft: Raft {
                leader_changes: Counter::new(),
                proposals_pending: Counter::new(),
                proposals_failed: Counter::new(),
                read_indexes_failed: Counter::new(),
                slow_read_indexes: Counter::new(),
                heartbeat_failures: Counter::new(),
                transferee: AtomicU64::new(0),
                promotions: Counter::new(),
                promotion_failures: Mutex::new(BTreeMap::new()),
                snapshot_installs: Counter::new(),
                snapshots_installing: Counter::new(),
                peers: Mutex::new(Vec::new()),
            },
            leases: Leases {
                granted: Counter::new(),
                revoked: Counter::new(),
                renewed: Counter::new(),
                expired: Counter::new(),
                ttls: Histogram::new(Buckets::LEASE),
            },
            requests: Requests {
                proposals: [const { [const { Histogram::new(Buckets::DISK) }; 2] }; APPLIED.len()],
                ranges: [const { Histogram::new(Buckets::DISK) }; 2],
                reads: [const { Histogram::new(Buckets::DISK) }; 2],
                auth_status: [const { Histogram::new(Buckets::DISK) }; 2],
            },
            watches: Watches {
                events: Histogram::new(Buckets::DISK),
                event: Histogram::new(Buckets::DISK),
                control: Histogram::new(Buckets::DISK),
                progress: Histogram::new(Buckets::DISK),
            },
            clients: Traffic::new(),
            disk: Disk {
                sync_wait_seconds: AtomicU64::new(0),
                runs: Histogram::new(Buckets::DISK),
                checkpoints: Histogram::new(Buckets::DISK),
                snapshots: Histogram::new(Buckets::SNAPSHOT),
                defragmentations: Histogram::new(Buckets::DEFRAGMENTATION),
                failed_backups: Counter::new(),
                scrubs: Counter::new(),
                backup_bytes: Counter::new(),
                defragmenting: Counter::new(),
            },
            health: Health {
                success: Counter::new(),
                failures: Counter::new(),
                checks: Mutex::new(Vec::new()),
            },
        }
    }
}

impl Metrics {
    /// Counts an applied command and its duration.
    pub fn count_command(&self, command: &Command, applied: &ApplyResult, took: Duration) {
        let Some(op) = &command.op else { return };
        let (op_index, success) = (index_of(op), usize::from(applied.outcome.is_ok()));
        self.kv.applied[op_index][success].record(took);
        match (&applied.outcome, op) {
            (Ok(Response::Put(_)), _) => self.kv.puts.add(1),
            (Ok(Response::DeleteRange(_)), _) => self.kv.deletes.add(1),
            (Ok(Response::Txn(txn)), _) => self.kv.txn(txn),
            (Ok(Response::LeaseGrant(granted)), _) => {
                self.leases.granted.add(1);
                self.leases.ttls.add(granted.ttl.unsigned_abs());
            }
            (Ok(Response::LeaseRevoke(_)), _) => {
                self.leases.revoked.add(1);
                // Each key that is deleted with the lease counts as a deletion, as in etcd.
                let deleted = applied.events.iter().map(|revision| revision.events.len());
                self.kv.deletes.add(deleted.sum::<usize>() as u64);
            }
            _ => {}
        }
        let events = applied.events.iter().flat_map(|revision| &revision.events);
        let put_bytes: usize = events.map(ChangeEvent::put_bytes).sum();
        self.kv.put_bytes.add(put_bytes as u64);
    }

    /// Counts a range and its duration.
    pub fn count_range(&self, success: bool, took: Duration) {
        self.kv.ranges.add(1);
        self.kv.range_durations[usize::from(success)].record(took);
    }
}

impl Requests {
    /// Returns the durations of one kind of command.
    pub fn of(&self, op: &Op) -> &[Histogram; 2] {
        &self.proposals[index_of(op)]
    }
}

impl Watches {
    /// Counts a response with this number of events that the connection has taken.
    pub fn sent(&self, events: usize, took: Duration) {
        match u32::try_from(events) {
            Ok(0) | Err(_) => self.control.record(took),
            Ok(events) => {
                self.events.record(took);
                self.event.record(took / events);
            }
        }
    }
}

impl Kv {
    fn txn(&self, txn: &TxnResponse) {
        let (mut puts, mut deletes, mut ranges) = (0, 0, 0);
        count(txn, &mut puts, &mut deletes, &mut ranges);
        self.puts.add(puts);
        self.deletes.add(deletes);
        self.ranges.add(ranges);
        self.txns.add(u64::from(puts + deletes + ranges > 1));
    }
}

fn count(txn: &TxnResponse, puts: &mut u64, deletes: &mut u64, ranges: &mut u64) {
    use proto::etcdserverpb::response_op::Response as Op;
    for response in txn.responses.iter().filter_map(|op| op.response.as_ref()) {
        match response {
            Op::ResponsePut(_) => *puts += 1,
            Op::ResponseDeleteRange(_) => *deletes += 1,
            Op::ResponseRange(_) => *ranges += 1,
            Op::ResponseTxn(nested) => count(nested, puts, deletes, ranges),
        }
    }
}

/// Returns etcd's name of a command.
pub fn name_of(op: &Op) -> &'static str {
    APPLIED[index_of(op)]
}

/// Returns the index of a command in [`APPLIED`].
fn index_of(op: &Op) -> usize {
    match op {
        Op::Put(_) => 0,
        Op::DeleteRange(_) => 1,
        Op::Txn(_) => 2,
        Op::Compaction(_) => 3,
        Op::LeaseGrant(_) => 4,
        Op::LeaseRevoke(_) => 5,
        Op::LeaseCheckpoint(_) => 6,
        Op::MemberAttributes(_) => 7,
        Op::Alarm(_) => 8,
        Op::DowngradeInfo(_) => 9,
        Op::AuthEnable(_) => 10,
        Op::AuthDisable(_) => 11,
        Op::IssueToken(_) => 12,
        Op::UserAdd(_) => 13,
        Op::UserDelete(_) => 14,
        Op::UserChangePassword(_) => 15,
        Op::UserGrantRole(_) => 16,
        Op::UserRevokeRole(_) => 17,
        Op::RoleAdd(_) => 18,
        Op::RoleDelete(_) => 19,
        Op::RoleGrantPermission(_) => 20,
        Op::RoleRevokePermission(_) => 21,
        Op::MemberUpdate(_) | Op::SwapRecord(_) => APPLIED.len() - 1,
    }
}

impl Traffic {
    pub const fn new() -> Traffic {
        Traffic { received: Counter::new(), sent: Counter::new() }
    }
}

/// Records the start time of the process.
pub fn record_start_time() {
    LazyLock::force(&process::STARTED);
}

impl Raft {
    /// Returns the metrics of another member. Callers keep the reference, because this takes a lock.
    pub fn peer(&self, id: u64) -> &'static Peer {
        let mut peers = lock(&self.peers);
        if let Some((_, peer)) = peers.iter().find(|(known, _)| *known == id) {
            return peer;
        }
        // One for each member that ever existed: a few hundred bytes that are never freed.
        let peer: &'static Peer = Box::leak(Box::new(Peer {
            answered_at: Mutex::default(),
            traffic: Traffic::new(),
            send_failures: Counter::new(),
            round_trips: Histogram::new(Buckets::ROUND_TRIP),
            active: Counter::new(),
            disconnected: Counter::new(),
            failure: Mutex::new(None),
            lost_data: Counter::new(),
            diverged_revision: AtomicI64::new(0),
            match_index: AtomicU64::new(0),
            snapshots_sent: Transfers::new(),
            snapshots_received: Transfers::new(),
        }));
        peers.push((id, peer));
        peer
    }
}

impl Raft {
    /// Counts a learner that was not promoted.
    pub fn promotion_failed(&self, reason: &str) {
        *lock(&self.promotion_failures).entry(reason.to_owned()).or_default() += 1;
    }
}

impl Peer {
    /// Records if the member was reached.
    pub fn set_reachable(&self, reached: bool) {
        match (self.active.get(), reached) {
            (0, true) => self.active.add(1),
            (1.., false) => {
                self.active.subtract(1);
                self.disconnected.add(1);
            }
            _ => {}
        }
    }

    /// Records that the member has writes that this one has lost. A member of kvd 1.2 does not send its revision.
    pub fn set_diverged(&self, revision: Option<i64>) {
        self.set_lost_data(false);
        self.diverged_revision.store(revision.unwrap_or(-1), Relaxed);
    }

    /// Records if the member has responded that its disk has lost acknowledged writes.
    pub fn set_lost_data(&self, lost: bool) {
        self.diverged_revision.store(0, Relaxed);
        match (self.lost_data.get(), lost) {
            (0, true) => self.lost_data.add(1),
            (1.., false) => self.lost_data.subtract(1),
            _ => {}
        }
    }
}

impl Health {
    /// Counts a check of `/livez` or `/readyz`.
    pub fn checked(&self, page: &'static str, check: &'static str, ok: bool) {
        let mut checks = lock(&self.checks);
        let known = checks.iter().position(|known| (known.page, known.check) == (page, check));
        let at = known.unwrap_or_else(|| {
            checks.push(HealthCheckResult { page, check, ok, successes: 0, errors: 0 });
            checks.len() - 1
        });
        checks[at].ok = ok;
        match ok {
            true => checks[at].successes += 1,
            false => checks[at].errors += 1,
        }
    }
}
