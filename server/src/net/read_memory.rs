//! Memory for the response to a read. A read that gets none frees what it holds, waits, and begins again.
//!
//! A read that waits reserves its memory before it begins again, and new reads leave half of the budget to
//! those that wait. Otherwise clients that repeat their reads would take all memory that becomes free.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};
use tonic::Status;

use super::budget::{self, Budget, BudgetExhausted, BudgetShare};
use super::response_buffer;
use crate::limits;

pub static READS: ReadBudget =
    ReadBudget::new(&budget::RESPONSES, limits::RESPONSE_MEMORY_WAIT_MAX);

/// A budget for responses, and the number of reads that wait for it.
pub struct ReadBudget {
    budget: &'static Budget,
    waiting: AtomicUsize,
    /// Time after which a read makes its last attempt.
    wait_max: Duration,
}

/// The reservation of one read, over all its attempts.
pub struct ReadMemory {
    reads: &'static ReadBudget,
    share: BudgetShare,
    /// The last size that the read has requested.
    needed_bytes: usize,
    /// `None` during the first attempt.
    deadline: Option<Instant>,
    is_last_attempt: bool,
    pause: Duration,
}

/// Counts a waiting read until it is dropped.
struct WaitGuard(&'static AtomicUsize);

impl Drop for WaitGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

impl ReadBudget {
    const fn new(budget: &'static Budget, wait_max: Duration) -> Self {
        Self { budget, waiting: AtomicUsize::new(0), wait_max }
    }

    pub fn begin(&'static self) -> ReadMemory {
        let (share, pause) = (self.budget.claim(), limits::BUDGET_CHECK_INTERVAL);
        ReadMemory {
            reads: self,
            share,
            needed_bytes: 0,
            deadline: None,
            is_last_attempt: false,
            pause,
        }
    }

    fn begin_wait(&'static self) -> WaitGuard {
        self.waiting.fetch_add(1, Relaxed);
        WaitGuard(&self.waiting)
    }
}

impl ReadMemory {
    /// Reserves memory for all that the read holds.
    pub fn reserve(&mut self, bytes: usize) -> Result<(), Status> {
        self.needed_bytes = bytes;
        if bytes <= self.share.size().max(limits::RESPONSE_CHUNK_BYTES) {
            return Ok(());
        }
        let is_new = self.deadline.is_none() && self.share.size() == 0;
        // Before the check below, because this frees the memory of clients that do not read.
        response_buffer::reserve(&mut self.share, bytes)?;
        let ReadBudget { budget, waiting, .. } = self.reads;
        if is_new && waiting.load(Relaxed) > 0 && !self.share.has_room_for(budget.max() / 2) {
            return Err(BudgetExhausted.into());
        }
        Ok(())
    }

    /// Takes the error of an attempt. Waits for the next attempt if memory was short, and returns the error
    /// otherwise.
    pub async fn wait_for_retry(&mut self, error: Status) -> Result<(), Status> {
        if !BudgetExhausted::is_cause_of(&error) || self.is_last_attempt {
            return Err(error);
        }
        self.share.force_resize(0);
        let _waiting = self.reads.begin_wait();
        let deadline = *self.deadline.get_or_insert_with(|| Instant::now() + self.reads.wait_max);
        // Boxed, because few reads need its timers.
        self.is_last_attempt = Box::pin(timeout_at(deadline, self.wait_for_room())).await.is_err();
        // A very large response fails even with room, and each attempt reads much of it.
        self.pause *= 2;
        Ok(())
    }

    /// Reserves up to twice the size that was refused, because the response may not have been complete.
    async fn wait_for_room(&mut self) {
        let doubled_max = (self.reads.budget.max() / 2).min(response_buffer::bytes_max());
        let bytes = (2 * self.needed_bytes).min(doubled_max).max(self.needed_bytes);
        sleep(self.pause).await;
        while self.share.resize(bytes).is_err() {
            sleep(limits::BUDGET_CHECK_INTERVAL).await;
        }
    }

    /// Returns the reservation of the complete response.
    pub fn finish(mut self) -> BudgetShare {
        if self.share.size() > self.needed_bytes {
            self.share.resize(self.needed_bytes).expect("a share can always shrink");
        }
        self.share
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    const MIB: usize = 1 << 20;

    /// Returns a budget of 10 MiB, and a share of 9.
    fn nearly_full(wait_max: Duration) -> (&'static ReadBudget, BudgetShare) {
        let budget = Box::leak(Box::new(Budget::new(10 * MIB)));
        let reads = Box::leak(Box::new(ReadBudget::new(budget, wait_max)));
        let mut held = reads.budget.claim();
        held.force_resize(9 * MIB);
        (reads, held)
    }

    #[tokio::test]
    async fn a_waiting_read_gets_free_memory_before_a_new_one() {
        let (reads, mut held) = nearly_full(Duration::from_secs(3600));
        let mut read = reads.begin();
        let refused = read.reserve(2 * MIB).unwrap_err();
        let mut wait = Box::pin(read.wait_for_retry(refused));
        assert!(wait.as_mut().now_or_never().is_none());
        held.force_resize(6 * MIB);
        assert!(reads.begin().reserve(2 * MIB).is_err());
        assert!(reads.begin().reserve(limits::RESPONSE_CHUNK_BYTES).is_ok());
        wait.await.unwrap();
        assert!(reads.begin().reserve(MIB).is_err(), "the memory is reserved");
        read.reserve(MIB).and_then(|()| read.reserve(3 * MIB)).unwrap();
        assert_eq!(read.finish().size(), 3 * MIB);
        assert!(reads.begin().reserve(4 * MIB).is_ok(), "no read waits");
    }

    #[tokio::test]
    async fn a_read_that_fits_does_not_wait_for_a_larger_one() {
        let (reads, _held) = nearly_full(Duration::from_secs(3600));
        let (mut large, mut small) = (reads.begin(), reads.begin());
        let refused = large.reserve(8 * MIB).unwrap_err();
        let mut wait = Box::pin(large.wait_for_retry(refused));
        assert!(wait.as_mut().now_or_never().is_none());
        let refused = small.reserve(MIB / 2).unwrap_err();
        small.wait_for_retry(refused).await.unwrap();
        small.reserve(MIB / 2).unwrap();
        drop(wait);
        assert_eq!(reads.waiting.load(Relaxed), 0);
    }

    #[tokio::test]
    async fn a_read_has_a_last_attempt_at_its_deadline() {
        let (reads, _held) = nearly_full(Duration::ZERO);
        let mut read = reads.begin();
        assert!(read.wait_for_retry(Status::not_found("another error")).await.is_err());
        let refused = read.reserve(2 * MIB).unwrap_err();
        read.wait_for_retry(refused).await.unwrap();
        read.reserve(MIB).unwrap();
        let refused = read.reserve(2 * MIB).unwrap_err();
        assert!(read.wait_for_retry(refused).await.is_err());
    }
}
