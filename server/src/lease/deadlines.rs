//! Deadlines of leases. Never reads the clock: callers pass the current time.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::{Duration, Instant};

use proto::etcdserverpb::LeaseCheckpoint;
use store::mvcc::Lease;

/// Interval at which the leader checks for expired leases, the most that one check returns, and the
/// most that are revoked concurrently, as in etcd: writes of clients are proposed between them.
pub const LEASE_CHECK_INTERVAL: Duration = Duration::from_millis(500);
pub const EXPIRED_LEASES_MAX: usize = 500;
pub const LEASE_REVOKES_MAX: usize = 16;
/// Time after which an expired lease that still exists is revoked again.
const LEASE_REVOKE_RETRY: Duration = Duration::from_secs(3);
/// Interval at which the remaining TTL of a long lease is checkpointed in the log, interval at
/// which the leader checks for such leases, and the most checkpoints in one proposal.
const LEASE_CHECKPOINT_INTERVAL: Duration = Duration::from_secs(300);
const LEASE_CHECKPOINT_CHECK_INTERVAL: Duration = Duration::from_secs(10);
pub const LEASE_CHECKPOINTS_MAX: usize = 1000;

/// Deadlines of all leases. Times are milliseconds since `began`; an `Instant` would need twice the
/// memory.
#[derive(Debug)]
pub struct Deadlines {
    began: Instant,
    leases: HashMap<i64, Deadline>,
    /// The leases, ordered by their deadlines.
    order: BTreeSet<(u64, i64)>,
    /// Expired leases, and when their revocation is to be tried again.
    revoking: BTreeMap<i64, u64>,
    /// Time from which `due_checkpoints` looks at the leases again.
    next_checkpoint_check: u64,
}

#[derive(Clone, Copy, Debug)]
struct Deadline {
    end: u64,
    /// Time of the last renewal or checkpoint, in seconds since `began`.
    since: u32,
    checkpoint: CheckpointState,
}

/// State of a lease's checkpoint in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CheckpointState {
    None,
    /// A checkpoint was proposed, and may still be applied.
    Proposed,
    Some,
}

/// Result of a request to renew a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Renewal {
    Renewed,
    /// The lease has a checkpoint in the log, which has to be cleared first.
    HasCheckpoint,
    /// The lease is being revoked, or its checkpoint is proposed. The result of that decides.
    Undecided,
    Unknown,
}

impl Deadlines {
    pub fn new(began: Instant) -> Self {
        let (leases, order, revoking) = Default::default();
        Self { began, leases, order, revoking, next_checkpoint_check: 0 }
    }

    /// Returns the deadlines of a leader that was just elected. It has no record of when the one
    /// before it renewed a lease. So each lease gets its full TTL again, or the remaining TTL of
    /// its checkpoint, and `grace`.
    pub fn after_election(leases: &[Lease], grace: Duration, now: Instant) -> Self {
        let mut deadlines = Self::new(now);
        deadlines.leases.reserve(leases.len());
        for lease in leases {
            let seconds = if lease.remaining > 0 { lease.remaining } else { lease.ttl };
            let duration = Duration::from_secs(seconds.max(0).unsigned_abs()) + grace;
            let checkpoint =
                if lease.remaining > 0 { CheckpointState::Some } else { CheckpointState::None };
            deadlines.leases.insert(lease.id, deadlines.deadline(duration, checkpoint, now));
        }
        // Faster than inserting them one by one. The raft thread sends no heartbeats meanwhile.
        deadlines.order = deadlines.leases.iter().map(|(id, it)| (it.end, *id)).collect();
        deadlines
    }

    /// Milliseconds since `began`, rounded down.
    fn elapsed_millis(&self, now: Instant) -> u64 {
        now.saturating_duration_since(self.began).as_millis() as u64
    }

    fn deadline(&self, duration: Duration, checkpoint: CheckpointState, now: Instant) -> Deadline {
        let since = seconds_of(self.elapsed_millis(now));
        // Rounded up: no lease may expire early.
        let end = self.elapsed_millis(now + duration) + 1;
        Deadline { end, since, checkpoint }
    }

    fn set(&mut self, id: i64, duration: Duration, checkpoint: CheckpointState, now: Instant) {
        self.remove(id);
        let deadline = self.deadline(duration, checkpoint, now);
        self.leases.insert(id, deadline);
        self.order.insert((deadline.end, id));
    }

    pub fn grant(&mut self, id: i64, ttl: i64, now: Instant) {
        self.set(id, seconds(ttl), CheckpointState::None, now);
    }

    pub fn remove(&mut self, id: i64) {
        if let Some(deadline) = self.leases.remove(&id) {
            self.order.remove(&(deadline.end, id));
            self.revoking.remove(&id);
        }
    }

    pub fn renew(&mut self, id: i64, ttl: i64, now: Instant) -> Renewal {
        match self.leases.get(&id) {
            None => Renewal::Unknown,
            Some(deadline) if deadline.end <= self.elapsed_millis(now) => Renewal::Undecided,
            Some(Deadline { checkpoint: CheckpointState::Proposed, .. }) => Renewal::Undecided,
            Some(Deadline { checkpoint: CheckpointState::Some, .. }) => Renewal::HasCheckpoint,
            Some(Deadline { checkpoint: CheckpointState::None, .. }) => {
                self.set(id, seconds(ttl), CheckpointState::None, now);
                Renewal::Renewed
            }
        }
    }

    /// Gives a lease its full TTL again unless it has expired or has more time left, whatever the
    /// state of its checkpoint.
    pub fn extend(&mut self, id: i64, ttl: i64, now: Instant) {
        let (now_millis, end) = (self.elapsed_millis(now), self.elapsed_millis(now + seconds(ttl)));
        if let Some(deadline) =
            self.leases.get(&id).filter(|it| now_millis < it.end && it.end <= end)
        {
            self.set(id, seconds(ttl), deadline.checkpoint, now);
        }
    }

    /// Marks a lease as expired.
    pub fn expire(&mut self, id: i64, now: Instant) {
        let now_millis = self.elapsed_millis(now);
        if let Some(deadline) = self.leases.get_mut(&id) {
            self.order.remove(&(deadline.end, id));
            deadline.end = now_millis;
            self.order.insert((now_millis, id));
        }
    }

    /// Records that a checkpoint proposed by this leader may still be applied.
    pub fn expect_checkpoint(&mut self, id: i64) {
        if let Some(deadline) = self.leases.get_mut(&id) {
            deadline.checkpoint = CheckpointState::Proposed;
        }
    }

    /// Records that a proposed checkpoint was applied, or never will be. It counts as applied in
    /// both cases, so the next renewal clears it.
    pub fn settle_checkpoint(&mut self, id: i64) {
        if let Some(deadline) = self.leases.get_mut(&id) {
            deadline.checkpoint = CheckpointState::Some;
        }
    }

    /// Records that a checkpoint was cleared, unless a new one is proposed.
    pub fn clear_checkpoint(&mut self, id: i64) {
        if let Some(deadline) = self.leases.get_mut(&id)
            && deadline.checkpoint == CheckpointState::Some
        {
            deadline.checkpoint = CheckpointState::None;
        }
    }

    /// Records that a checkpoint of an earlier leader was applied.
    pub fn on_checkpoint_applied(&mut self, id: i64) {
        if let Some(deadline) = self.leases.get_mut(&id)
            && deadline.checkpoint == CheckpointState::None
        {
            deadline.checkpoint = CheckpointState::Some;
        }
    }

    /// Extends a lease whose checkpoint an earlier leader has cleared because of a renewal. It gets
    /// its full TTL again, and `grace`.
    pub fn on_checkpoint_cleared(&mut self, lease: &Lease, grace: Duration, now: Instant) {
        self.clear_checkpoint(lease.id);
        if let Some(Deadline { end, checkpoint, .. }) = self.leases.get(&lease.id).copied() {
            let new_end = self.elapsed_millis(now + seconds(lease.ttl) + grace) + 1;
            if new_end > end {
                self.set(lease.id, seconds(lease.ttl) + grace, checkpoint, now);
            }
        }
    }

    /// Remaining time of a lease. `None` if there is no such lease.
    pub fn remaining_time(&self, id: i64, now: Instant) -> Option<Duration> {
        let end = self.leases.get(&id)?.end;
        Some(Duration::from_millis(end.saturating_sub(self.elapsed_millis(now))))
    }

    /// Returns expired leases that are to be revoked at this time, at most `max`, oldest first.
    pub fn due(&mut self, max: usize, now: Instant) -> Vec<i64> {
        let now_millis = self.elapsed_millis(now);
        let ended = self.order.range(..=(now_millis, i64::MAX)).map(|(_, id)| *id);
        let waits = |id: &i64| self.revoking.get(id).is_some_and(|retry_at| *retry_at > now_millis);
        let due: Vec<i64> = ended.filter(|id| !waits(id)).take(max).collect();
        let retry_at = now_millis + LEASE_REVOKE_RETRY.as_millis() as u64;
        self.revoking.extend(due.iter().map(|id| (*id, retry_at)));
        due
    }

    /// Returns checkpoints for long leases that were neither renewed nor checkpointed for
    /// `LEASE_CHECKPOINT_INTERVAL`, so that the next leader does not give them their full
    /// TTL again. Returns at most `max`.
    pub fn due_checkpoints(&mut self, max: usize, now: Instant) -> Vec<LeaseCheckpoint> {
        let now_millis = self.elapsed_millis(now);
        if now_millis < self.next_checkpoint_check {
            return Vec::new();
        }
        let interval = LEASE_CHECKPOINT_INTERVAL.as_secs();
        let due = |deadline: &Deadline| {
            let since = u64::from(deadline.since);
            deadline.checkpoint != CheckpointState::Proposed
                && deadline.end > now_millis
                && now_millis / 1000 - since >= interval
                && deadline.end / 1000 - since > interval
        };
        let mut checkpoints = Vec::new();
        for (id, deadline) in self.leases.iter_mut().filter(|(_, it)| due(it)).take(max) {
            (deadline.since, deadline.checkpoint) =
                (seconds_of(now_millis), CheckpointState::Proposed);
            let remaining_ttl = (deadline.end - now_millis).div_ceil(1000) as i64;
            checkpoints.push(LeaseCheckpoint { id: *id, remaining_ttl });
        }
        // After a full batch, the next call returns more.
        if checkpoints.len() < max {
            let pause = LEASE_CHECKPOINT_CHECK_INTERVAL;
            self.next_checkpoint_check = self.elapsed_millis(now + pause);
        }
        checkpoints
    }

    /// IDs of all leases; those that expire first come first.
    pub fn in_order(&self) -> Vec<i64> {
        self.order.iter().map(|(_, id)| *id).collect()
    }
}

/// Converts milliseconds to seconds, of which 32 bits are enough for a century.
fn seconds_of(millis: u64) -> u32 {
    u32::try_from(millis / 1000).unwrap_or(u32::MAX)
}

fn seconds(ttl: i64) -> Duration {
    Duration::from_secs(ttl.max(0).unsigned_abs())
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn lease(id: i64, ttl: i64, remaining: i64) -> Lease {
        Lease { id, ttl, remaining }
    }

    #[test]
    fn a_lease_expires_after_its_ttl_and_not_before() {
        let start = Instant::now();
        let mut deadlines = Deadlines::new(start);
        let granted = start + Duration::from_micros(1_999);
        deadlines.grant(7, 2, granted);
        assert!(deadlines.due(9, granted + 2 * SECOND - Duration::from_nanos(1)).is_empty());
        let ended = granted + 2 * SECOND + Duration::from_millis(2);
        assert_eq!(deadlines.renew(7, 2, ended), Renewal::Undecided);
        assert_eq!(deadlines.due(9, ended), [7]);
        // Returned once, and again if the revocation had no effect.
        assert!(deadlines.due(9, ended + 2 * SECOND).is_empty());
        assert_eq!(deadlines.due(9, ended + 3 * SECOND), [7]);
        deadlines.remove(7);
        assert_eq!(deadlines.renew(7, 2, ended), Renewal::Unknown);
        assert!(deadlines.due(9, ended + 9 * SECOND).is_empty());
    }

    #[test]
    fn renewing_a_lease_restarts_its_ttl() {
        let start = Instant::now();
        let mut deadlines = Deadlines::new(start);
        deadlines.grant(7, 10, start);
        assert_eq!(deadlines.renew(7, 10, start + 9 * SECOND), Renewal::Renewed);
        assert_eq!(deadlines.remaining_time(7, start + 10 * SECOND).unwrap().as_secs(), 9);
        assert!(deadlines.due(9, start + 18 * SECOND).is_empty());
        assert_eq!(deadlines.due(9, start + 20 * SECOND), [7]);
    }

    #[test]
    fn leases_expire_in_order_and_in_limited_batches() {
        let start = Instant::now();
        let mut deadlines = Deadlines::new(start);
        for id in 1..=9 {
            deadlines.grant(id, 10 - id, start);
        }
        assert_eq!(deadlines.in_order(), [9, 8, 7, 6, 5, 4, 3, 2, 1]);
        assert_eq!(deadlines.due(2, start + 20 * SECOND), [9, 8]);
        assert_eq!(deadlines.due(2, start + 20 * SECOND), [7, 6]);
    }

    #[test]
    fn a_new_leader_grants_the_full_or_the_checkpointed_ttl() {
        let start = Instant::now();
        let leases = [lease(1, 60, 0), lease(2, 600, 30)];
        let mut deadlines = Deadlines::after_election(&leases, SECOND, start);
        assert_eq!(deadlines.remaining_time(1, start).unwrap().as_secs(), 61);
        assert_eq!(deadlines.remaining_time(2, start).unwrap().as_secs(), 31);
        // A checkpoint is valid until it is cleared.
        assert_eq!(deadlines.renew(2, 600, start), Renewal::HasCheckpoint);
        deadlines.clear_checkpoint(2);
        assert_eq!(deadlines.renew(2, 600, start), Renewal::Renewed);
        assert_eq!(deadlines.remaining_time(2, start).unwrap().as_secs(), 600);
    }

    #[test]
    fn long_leases_are_checkpointed_periodically() {
        let start = Instant::now();
        let mut deadlines = Deadlines::new(start);
        deadlines.grant(1, 300, start);
        deadlines.grant(2, 1000, start);
        assert!(deadlines.due_checkpoints(9, start + 290 * SECOND).is_empty());
        let checkpoints = deadlines.due_checkpoints(9, start + 300 * SECOND);
        assert_eq!(checkpoints, [LeaseCheckpoint { id: 2, remaining_ttl: 701 }]);
        assert!(deadlines.due_checkpoints(9, start + 310 * SECOND).is_empty());
        assert_eq!(deadlines.renew(2, 1000, start + 400 * SECOND), Renewal::Undecided);
        deadlines.settle_checkpoint(2);
        assert_eq!(deadlines.renew(2, 1000, start + 400 * SECOND), Renewal::HasCheckpoint);
        assert_eq!(deadlines.due_checkpoints(9, start + 600 * SECOND).len(), 1);
        deadlines.settle_checkpoint(2);
        // The remaining TTL is then too short for another checkpoint.
        let rest = deadlines.due_checkpoints(9, start + 900 * SECOND);
        assert_eq!(rest, [LeaseCheckpoint { id: 2, remaining_ttl: 101 }]);
        assert!(deadlines.due_checkpoints(9, start + 999 * SECOND).is_empty());
    }

    #[test]
    fn all_of_many_long_leases_get_a_checkpoint_within_an_interval() {
        let start = Instant::now();
        let leases: Vec<Lease> = (1..=500).map(|id| lease(id, 86_400, 0)).collect();
        let mut deadlines = Deadlines::after_election(&leases, SECOND, start);
        let (mut now, mut ids) = (start, BTreeSet::new());
        while now < start + 2 * LEASE_CHECKPOINT_INTERVAL {
            ids.extend(deadlines.due_checkpoints(5, now).iter().map(|checkpoint| checkpoint.id));
            now += LEASE_CHECK_INTERVAL;
        }
        assert_eq!(ids.len(), leases.len());
    }

    #[test]
    fn a_lease_with_a_checkpoint_is_extended_unless_it_has_expired() {
        let start = Instant::now();
        let leases = [lease(7, 600, 5), lease(8, 600, 2)];
        let mut deadlines = Deadlines::after_election(&leases, Duration::ZERO, start);
        [7, 8].into_iter().for_each(|id| deadlines.extend(id, 600, start + 4 * SECOND));
        assert_eq!(deadlines.due(9, start + 6 * SECOND), [8]);
        assert_eq!(deadlines.renew(7, 600, start + 6 * SECOND), Renewal::HasCheckpoint);
    }

    #[test]
    fn extending_a_lease_keeps_the_time_that_an_election_has_added() {
        let start = Instant::now();
        let mut deadlines = Deadlines::after_election(&[lease(7, 10, 0)], 2 * SECOND, start);
        deadlines.extend(7, 10, start);
        assert!(deadlines.due(9, start + 11 * SECOND).is_empty());
    }

    #[test]
    fn clearing_a_checkpoint_keeps_a_newer_pending_one() {
        let start = Instant::now();
        let leases = [lease(7, 1000, 900)];
        let mut deadlines = Deadlines::after_election(&leases, SECOND, start);
        // Its client renews it, and a new checkpoint is proposed before the old one is cleared.
        let now = start + 300 * SECOND;
        assert_eq!(deadlines.renew(7, 1000, now), Renewal::HasCheckpoint);
        assert_eq!(deadlines.due_checkpoints(9, now).len(), 1);
        deadlines.clear_checkpoint(7);
        assert_eq!(deadlines.renew(7, 1000, now), Renewal::Undecided);
        deadlines.settle_checkpoint(7);
        assert_eq!(deadlines.renew(7, 1000, now), Renewal::HasCheckpoint);
        deadlines.clear_checkpoint(7);
        assert_eq!(deadlines.renew(7, 1000, now), Renewal::Renewed);
    }
}
