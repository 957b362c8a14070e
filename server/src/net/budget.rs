//! Budgets for the memory that clients make this member hold, one for each kind, over all
//! connections. A request beyond its budget is refused with etcd's "too many requests". A request
//! of any size is admitted while no other holds a part of the budget.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use tonic::Status;

use crate::limits;

/// Bytes of incomplete messages and of large request headers.
pub static INCOMPLETE_REQUESTS: Budget = Budget::new(limits::INCOMPLETE_REQUEST_BYTES_MAX);
/// Bytes of responses that wait to be sent.
pub static RESPONSES: Budget = Budget::new(limits::RESPONSE_BYTES_MAX);
/// Bytes of small responses to writes. They also use [`RESPONSES`] if this has no room.
pub static WRITE_RESPONSES: Budget = Budget::new(limits::WRITE_RESPONSES_BYTES_MAX);
/// Bytes of responses that connections hold and have not written yet.
pub static IN_FLIGHT_RESPONSES: Budget = Budget::new(limits::SENDING_BYTES_MAX);
/// Bytes of the buffers that streams read their messages into.
pub static READ_BUFFERS: Budget = Budget::new(limits::READ_BUFFERS_BYTES_MAX);
/// Bytes of watchers and their keys.
pub static WATCHERS: Budget = Budget::new(limits::WATCHER_BYTES_MAX);

/// Snapshots that clients are reading.
pub static SNAPSHOTS: Budget = Budget::new(limits::SNAPSHOT_READERS_MAX);

/// Divides the memory for clients between the budgets, in proportion to their defaults.
pub fn set_client_memory(bytes: usize) {
    for budget in [
        &INCOMPLETE_REQUESTS,
        &RESPONSES,
        &WRITE_RESPONSES,
        &IN_FLIGHT_RESPONSES,
        &READ_BUFFERS,
        &WATCHERS,
    ] {
        budget.max.store(limits::part_of_client_memory(budget.default, bytes), Relaxed);
    }
}

#[derive(Debug)]
pub struct Budget {
    used: AtomicUsize,
    max: AtomicUsize,
    default: usize,
}

/// Part of a budget. It is returned when this is dropped.
pub struct BudgetShare {
    budget: &'static Budget,
    size: usize,
}

const TOO_MANY_REQUESTS: &str = "etcdserver: too many requests";

/// Error: the budget has no room for the requested size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BudgetExhausted;

impl BudgetExhausted {
    pub fn is_cause_of(status: &Status) -> bool {
        status.message() == TOO_MANY_REQUESTS
    }
}

impl From<BudgetExhausted> for Status {
    fn from(BudgetExhausted: BudgetExhausted) -> Status {
        Status::resource_exhausted(TOO_MANY_REQUESTS)
    }
}

impl Budget {
    pub(super) const fn new(max: usize) -> Budget {
        Budget { used: AtomicUsize::new(0), max: AtomicUsize::new(max), default: max }
    }

    pub fn max(&self) -> usize {
        self.max.load(Relaxed)
    }

    /// Returns an empty part of the budget.
    pub fn claim(&'static self) -> BudgetShare {
        BudgetShare { budget: self, size: 0 }
    }
}

impl BudgetShare {
    pub fn size(&self) -> usize {
        self.size
    }

    /// Sets the size of this part. If the budget has no room for it, the size does not change. A
    /// failed attempt never occupies budget, not even for a moment, so it cannot make others fail.
    pub fn resize(&mut self, size: usize) -> Result<(), BudgetExhausted> {
        self.resize_within(size, self.budget.max())
    }

    /// Like `resize`, but a quarter beyond the budget. It is for small parts, which large ones then cannot
    /// keep out.
    pub fn resize_small(&mut self, size: usize) -> Result<(), BudgetExhausted> {
        let max = self.budget.max();
        self.resize_within(size, max.saturating_add(max / 4))
    }

    fn resize_within(&mut self, size: usize, max: usize) -> Result<(), BudgetExhausted> {
        let resized = self.budget.used.fetch_update(Relaxed, Relaxed, |all| {
            let others = all - self.size;
            let fits = size <= self.size || others == 0 || others.saturating_add(size) <= max;
            fits.then(|| others.saturating_add(size))
        });
        resized.map_err(|_| BudgetExhausted)?;
        self.size = size;
        Ok(())
    }

    /// True if the budget would not be exceeded if this part had the size.
    pub fn has_room_for(&self, size: usize) -> bool {
        let others = self.budget.used.load(Relaxed) - self.size;
        others + size <= self.budget.max.load(Relaxed)
    }

    /// Sets the size of this part, even beyond the budget.
    pub fn force_resize(&mut self, size: usize) {
        self.budget.used.fetch_add(size, Relaxed);
        self.budget.used.fetch_sub(self.size, Relaxed);
        self.size = size;
    }
}

impl Drop for BudgetShare {
    fn drop(&mut self) {
        // Most parts stay empty, and all threads share the counter.
        if self.size > 0 {
            self.budget.used.fetch_sub(self.size, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    static TEN: Budget = Budget::new(10);

    #[test]
    fn only_a_single_share_may_exceed_the_budget() {
        let (mut one, mut two) = (TEN.claim(), TEN.claim());
        assert_eq!(one.resize(4), Ok(()));
        assert_eq!(two.resize(6), Ok(()));
        assert_eq!(two.resize(7), Err(BudgetExhausted));
        assert_eq!((two.size(), one.resize(3)), (6, Ok(())));
        assert_eq!(two.resize(7), Ok(()));
        drop(one);
        assert_eq!(two.resize(100), Ok(()));
        let mut three = TEN.claim();
        assert_eq!(three.resize(1), Err(BudgetExhausted));
        drop(two);
        assert_eq!(three.resize(10), Ok(()));
        drop(three);
        assert_eq!(TEN.used.load(Relaxed), 0);
    }

    #[test]
    fn large_shares_leave_room_for_small_ones() {
        static HUNDRED: Budget = Budget::new(100);
        let (mut large, mut small) = (HUNDRED.claim(), HUNDRED.claim());
        assert_eq!((large.resize(100), small.resize(1)), (Ok(()), Err(BudgetExhausted)));
        assert_eq!(
            (small.resize_small(25), small.resize_small(26)),
            (Ok(()), Err(BudgetExhausted))
        );
    }
}
