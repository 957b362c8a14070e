//! A number of bytes that calls share, and for which they wait in the order of their arrival.
//!
//! A budget has a pool for small reservations and one for large ones, so that the first do not wait behind
//! the second. A reservation stays in the pool of its first size until it is empty again.
//!
//! A reservation may grow while it holds memory, so all memory may belong to those that wait. The oldest
//! of them then gets what it needs, beyond the pool. For example, two ranges hold 4 MB each of a pool of
//! 10 MB, and each needs 8 MB. The first gets them, and the second when the first is sent. The same rule
//! admits a single reservation that is larger than its pool.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};

use base::panics::lock;

pub struct Budget(Mutex<Pools>);

struct Pools {
    /// Largest reservation that begins in the pool [`SMALL`].
    small_max: usize,
    pools: [Pool; 2],
    /// Number of reservations that have arrived.
    arrivals: u64,
}

const SMALL: usize = 0;
const LARGE: usize = 1;

struct Pool {
    bytes_max: usize,
    used: usize,
    /// The part of `used` that belongs to the reservations in `queue`.
    used_by_waiting: usize,
    /// By arrival.
    queue: BTreeMap<u64, Waiter>,
}

struct Waiter {
    missing_bytes: usize,
    waker: Waker,
}

/// Error: the budget has no room.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TooManyRequests;

/// Bytes of a budget. Clones share them, and they are returned when the last is dropped.
#[derive(Clone)]
pub struct Reservation(Arc<Mutex<Share>>);

struct Share {
    budget: &'static Budget,
    bytes: usize,
    /// `None` while it is empty and does not wait.
    place: Option<Place>,
    /// Bytes by which it may exceed the small size, and still count as small.
    allowance: usize,
}

#[derive(Clone, Copy)]
struct Place {
    pool: usize,
    arrival: u64,
}

impl Budget {
    /// Creates a budget without a limit.
    pub const fn new() -> Self {
        const UNLIMITED: Pool =
            Pool { bytes_max: usize::MAX, used: 0, used_by_waiting: 0, queue: BTreeMap::new() };
        Self(Mutex::new(Pools { small_max: 0, pools: [UNLIMITED; 2], arrivals: 0 }))
    }

    /// Sets the largest small reservation, and the totals of the small and of the large ones.
    pub fn set_sizes(&self, small_max: usize, small_total: usize, large_total: usize) {
        let mut pools = lock(&self.0);
        pools.small_max = small_max;
        (pools.pools[SMALL].bytes_max, pools.pools[LARGE].bytes_max) = (small_total, large_total);
    }

    /// Returns an empty reservation.
    pub fn reservation(&'static self) -> Reservation {
        self.reservation_with_allowance(0)
    }

    /// Returns an empty reservation that counts as small up to `allowance` bytes more than others.
    pub fn reservation_with_allowance(&'static self, allowance: usize) -> Reservation {
        Reservation(Arc::new(Mutex::new(Share { budget: self, bytes: 0, place: None, allowance })))
    }
}

impl Pools {
    fn arrive(&mut self, bytes: usize) -> Place {
        self.arrivals += 1;
        Place { pool: if bytes <= self.small_max { SMALL } else { LARGE }, arrival: self.arrivals }
    }
}

impl Pool {
    /// Returns the oldest waiter if it may have its bytes.
    fn next(&self) -> Option<(u64, &Waiter)> {
        let (arrival, waiter) = self.queue.first_key_value()?;
        let fits = self.used.saturating_add(waiter.missing_bytes) <= self.bytes_max;
        (fits || self.used == self.used_by_waiting).then_some((*arrival, waiter))
    }

    fn wake_next(&self) {
        if let Some((_, waiter)) = self.next() {
            waiter.waker.wake_by_ref();
        }
    }
}

impl Share {
    /// Takes the size, and leaves the queue.
    fn set(&mut self, pools: &mut Pools, bytes: usize) {
        let place =
            *self.place.get_or_insert_with(|| pools.arrive(bytes.saturating_sub(self.allowance)));
        let pool = &mut pools.pools[place.pool];
        if pool.queue.remove(&place.arrival).is_some() {
            pool.used_by_waiting -= self.bytes;
        }
        pool.used = pool.used - self.bytes + bytes;
        pool.wake_next();
        (self.bytes, self.place) = (bytes, (bytes > 0).then_some(place));
    }

    fn resize(&mut self, bytes: usize) {
        // Most reservations stay empty, and all threads share the lock.
        if bytes > 0 || self.place.is_some() {
            self.set(&mut lock(&self.budget.0), bytes);
        }
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.resize(0);
    }
}

impl Reservation {
    pub fn bytes(&self) -> usize {
        lock(&self.0).bytes
    }

    /// Takes this size at once, even beyond the budget, and stops waiting for another.
    pub fn resize(&self, bytes: usize) {
        lock(&self.0).resize(bytes);
    }

    /// Waits until it has at least this size. If the future is dropped, the place in the queue stays
    /// until [`Self::resize`], or until the reservation is dropped.
    pub async fn grow(&self, bytes: usize) {
        poll_fn(|cx| self.poll_grow(cx, bytes)).await;
    }

    pub fn poll_grow(&self, cx: &mut Context<'_>, bytes: usize) -> Poll<()> {
        let share = &mut *lock(&self.0);
        if bytes <= share.bytes {
            return Poll::Ready(());
        }
        let pools = &mut *lock(&share.budget.0);
        let place =
            *share.place.get_or_insert_with(|| pools.arrive(bytes.saturating_sub(share.allowance)));
        let pool = &mut pools.pools[place.pool];
        let waiter = Waiter { missing_bytes: bytes - share.bytes, waker: cx.waker().clone() };
        if pool.queue.insert(place.arrival, waiter).is_none() {
            pool.used_by_waiting += share.bytes;
        }
        if pool.next().is_some_and(|(arrival, _)| arrival == place.arrival) {
            share.set(pools, bytes);
            return Poll::Ready(());
        }
        // All memory may belong to waiters now.
        pool.wake_next();
        Poll::Pending
    }

    /// Like [`Self::grow`], but does not wait.
    pub fn try_grow(&self, bytes: usize) -> Result<(), TooManyRequests> {
        if self.poll_grow(&mut Context::from_waker(Waker::noop()), bytes).is_ready() {
            return Ok(());
        }
        self.resize(self.bytes());
        Err(TooManyRequests)
    }

    /// True if another reservation waits for the memory of this one, or behind it.
    pub fn delays_others(&self) -> bool {
        let share = lock(&self.0);
        let Some(Place { pool, arrival }) = share.place else { return false };
        lock(&share.budget.0).pools[pool].queue.keys().any(|other| *other != arrival)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
    use std::task::Wake;

    use super::*;

    /// A reservation, and whether its task was woken.
    struct Call(Reservation, Arc<Woken>);

    #[derive(Default)]
    struct Woken(AtomicBool);

    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Relaxed);
        }
    }

    impl Call {
        fn gets(&self, bytes: usize) -> bool {
            let waker = Waker::from(self.1.clone());
            self.0.poll_grow(&mut Context::from_waker(&waker), bytes).is_ready()
        }

        fn was_woken(&self) -> bool {
            self.1.0.swap(false, Relaxed)
        }
    }

    /// Calls of a budget with 100 bytes for large reservations, and 20 for those of up to 10.
    fn calls<const N: usize>() -> [Call; N] {
        let budget = Box::leak(Box::new(Budget::new()));
        budget.set_sizes(10, 20, 100);
        let budget: &Budget = budget;
        std::array::from_fn(|_| Call(budget.reservation(), Arc::default()))
    }

    #[test]
    fn calls_get_memory_in_the_order_of_their_arrival() {
        let [first, second, third] = calls();
        assert!(first.gets(60) && !first.0.delays_others());
        assert!(!second.gets(60));
        assert!(!third.gets(20), "it fits, but came later");
        assert!(first.0.delays_others());
        drop(first);
        assert!(second.was_woken() && !third.was_woken());
        assert!(second.gets(60) && third.was_woken() && third.gets(20));
    }

    #[test]
    fn small_calls_do_not_wait_behind_large_ones() {
        let [oversized, waiting, small, other, last] = calls();
        assert!(oversized.gets(1000) && !waiting.gets(11));
        assert!(small.gets(10) && other.gets(10) && !small.0.delays_others());
        assert!(!last.gets(1));
    }

    #[test]
    fn the_oldest_call_goes_on_if_all_memory_belongs_to_calls_that_wait() {
        let [first, second] = calls();
        assert!(first.gets(40) && second.gets(40));
        assert!(!first.gets(80) && !second.gets(80));
        assert!(first.was_woken() && first.gets(80) && first.gets(200));
        assert!(!second.gets(80));
        first.0.resize(0);
        assert!(second.was_woken() && second.gets(80));
    }

    #[test]
    fn a_call_that_gives_up_leaves_the_queue() {
        let [first, canceled, refused, last] = calls();
        assert!(first.gets(60) && !canceled.gets(60));
        assert_eq!(refused.0.try_grow(20), Err(TooManyRequests));
        assert!(!last.gets(40));
        drop(canceled);
        assert!(last.was_woken() && last.gets(40));
    }
}
