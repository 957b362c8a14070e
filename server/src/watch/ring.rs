//! The newest revisions, kept in memory for the watchers that follow them.
//!
//! A watcher that was current [holds](Hold) the ring at the next revision that it needs. The ring then
//! grows beyond its usual size, so that a compaction of the store does not cancel that watcher.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};

use base::panics::lock;
use store::mvcc::{ChangeEvent, RevisionEvents};

/// Consecutive revisions that were applied together. Never empty.
pub(super) type Run = Arc<Vec<Arc<RevisionEvents>>>;

/// Overhead of a run in the ring, in bytes: pointers and allocations.
const RUN_BYTES: usize = 64;
const REVISION_BYTES: usize = 64;

/// Runs are kept as they were published, so that publishing and reading move one pointer for each
/// run however many revisions it has.
pub(super) struct Ring {
    runs: VecDeque<(usize, Run)>,
    bytes: usize,
    bytes_max: usize,
    /// Takes the place of `bytes_max` while the oldest run is held. The largest run does not count.
    held_bytes_max: usize,
    /// Size of the largest run since the ring was within `bytes_max`.
    largest_bytes: usize,
    /// Number of holds, by revision.
    holds: BTreeMap<i64, usize>,
    /// The newest published revision.
    last: i64,
}

impl Ring {
    pub(super) fn new(last: i64, bytes_max: usize, held_bytes_max: usize) -> Self {
        let (runs, bytes, largest_bytes, holds) = Default::default();
        Self { runs, bytes, bytes_max, held_bytes_max, largest_bytes, holds, last }
    }

    pub(super) fn last(&self) -> i64 {
        self.last
    }

    /// Adds the run after the last one. Returns the runs that it displaced, so that the caller can
    /// drop them without the lock.
    pub(super) fn push(&mut self, bytes: usize, run: Run) -> Vec<(usize, Run)> {
        let consecutive = run.windows(2).all(|pair| pair[1].main == pair[0].main + 1);
        assert!(consecutive && first(&run) == self.last + 1, "revisions are published in order");
        self.last = last(&run);
        self.runs.push_back((bytes, run));
        self.bytes += bytes;
        self.largest_bytes = self.largest_bytes.max(bytes);
        self.shrink()
    }

    /// Removes and returns the oldest runs, until the others are within the limit.
    fn shrink(&mut self) -> Vec<(usize, Run)> {
        let mut displaced = Vec::new();
        while self.bytes > self.bytes_max
            && let Some((bytes, oldest)) = self.runs.front()
        {
            let is_held = self.holds.range(first(oldest)..=last(oldest)).next().is_some();
            if is_held && self.bytes.saturating_sub(self.largest_bytes) <= self.held_bytes_max {
                return displaced;
            }
            self.bytes -= bytes;
            displaced.extend(self.runs.pop_front());
        }
        self.largest_bytes = 0;
        displaced
    }

    fn add_hold(&mut self, revision: i64) {
        *self.holds.entry(revision).or_default() += 1;
    }

    /// Returns the runs that no hold keeps any longer.
    fn remove_hold(&mut self, revision: i64) -> Vec<(usize, Run)> {
        let count = self.holds.get_mut(&revision).expect("each hold is counted");
        *count -= 1;
        if *count == 0 {
            self.holds.remove(&revision);
        }
        self.shrink()
    }

    /// Removes and returns all runs. History continues after `last`, and what is before it is in
    /// the store.
    pub(super) fn restart(&mut self, last: i64) -> VecDeque<(usize, Run)> {
        self.last = last;
        self.bytes = 0;
        std::mem::take(&mut self.runs)
    }

    /// Returns the runs from the one with `revision` on, at most `runs_max`. `None` if the ring
    /// does not reach back that far; empty if `revision` is later than the last one.
    pub(super) fn since(&self, revision: i64, runs_max: usize) -> Option<Vec<(usize, Run)>> {
        if revision > self.last {
            return Some(Vec::new());
        }
        let (_, oldest) = self.runs.front()?;
        if revision < first(oldest) {
            return None;
        }
        let at = self.runs.partition_point(|(_, run)| first(run) <= revision) - 1;
        Some(self.runs.iter().skip(at).take(runs_max).cloned().collect())
    }
}

/// Keeps the runs from a revision on in the ring, within its limit.
pub(super) struct Hold {
    ring: Arc<Mutex<Ring>>,
    revision: i64,
}

impl Hold {
    /// Holds the revision that will be published next.
    pub(super) fn at_end(ring: &Arc<Mutex<Ring>>) -> Self {
        let mut locked = lock(ring);
        let revision = locked.last + 1;
        locked.add_hold(revision);
        Self { ring: ring.clone(), revision }
    }

    pub(super) fn at(ring: &Arc<Mutex<Ring>>, revision: i64) -> Self {
        lock(ring).add_hold(revision);
        Self { ring: ring.clone(), revision }
    }

    pub(super) fn revision(&self) -> i64 {
        self.revision
    }

    pub(super) fn move_to(&mut self, revision: i64) {
        *self = Self::at(&self.ring, revision);
    }

    /// False if the ring has had to drop the revision.
    pub(super) fn is_in_ring(&self) -> bool {
        lock(&self.ring).since(self.revision, 0).is_some()
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        // Freed after the lock is released.
        let _displaced = lock(&self.ring).remove_hold(self.revision);
    }
}

/// Size of a run in the ring, in bytes.
pub(super) fn run_bytes(run: &[Arc<RevisionEvents>]) -> usize {
    let events = run.iter().flat_map(|revision| &revision.events);
    RUN_BYTES + run.len() * REVISION_BYTES + events.map(event_bytes).sum::<usize>()
}

/// Size of an event in memory, in bytes.
fn event_bytes(event: &ChangeEvent) -> usize {
    size_of::<ChangeEvent>() + event.kv.as_bytes().len()
}

fn first(run: &Run) -> i64 {
    run.first().expect("a run is never empty").main
}

fn last(run: &Run) -> i64 {
    run.last().expect("a run is never empty").main
}

#[cfg(test)]
mod tests {
    //! The ring holds the newest runs, whole, within its bytes.

    use super::*;

    fn run(revisions: std::ops::RangeInclusive<i64>) -> Run {
        let revision = |main| Arc::new(RevisionEvents { main, events: Default::default() });
        Arc::new(revisions.map(revision).collect())
    }

    fn push(ring: &mut Ring, run: Run) -> usize {
        ring.push(run_bytes(&run), run).len()
    }

    /// The revisions that the ring returns from `revision` on.
    fn from(ring: &Ring, revision: i64) -> Option<Vec<i64>> {
        let runs = ring.since(revision, usize::MAX)?;
        Some(runs.iter().flat_map(|(_, run)| run.iter()).map(|revision| revision.main).collect())
    }

    #[test]
    fn the_ring_returns_all_runs_since_a_revision() {
        let mut ring = Ring::new(4, usize::MAX, 0);
        assert_eq!(from(&ring, 5), Some(vec![]));
        assert_eq!(from(&ring, 4), None);
        push(&mut ring, run(5..=7));
        push(&mut ring, run(8..=8));
        push(&mut ring, run(9..=10));
        assert_eq!(ring.last(), 10);
        assert_eq!(from(&ring, 4), None);
        assert_eq!(from(&ring, 5), Some(vec![5, 6, 7, 8, 9, 10]));
        assert_eq!(from(&ring, 6), from(&ring, 5));
        assert_eq!(from(&ring, 8), Some(vec![8, 9, 10]));
        assert_eq!(from(&ring, 11), Some(vec![]));
        assert_eq!(ring.since(6, 2).unwrap().len(), 2);
    }

    #[test]
    fn the_ring_drops_its_oldest_runs() {
        let bytes = run_bytes(&run(2..=3));
        let mut ring = Ring::new(1, 2 * bytes, 0);
        assert_eq!(push(&mut ring, run(2..=3)), 0);
        assert_eq!(push(&mut ring, run(4..=5)), 0);
        assert_eq!(push(&mut ring, run(6..=7)), 1);
        assert_eq!(from(&ring, 3), None);
        assert_eq!(from(&ring, 4), Some(vec![4, 5, 6, 7]));
        // A run that is larger than the ring displaces all others and itself.
        assert_eq!(push(&mut ring, run(8..=20)), 3);
        assert_eq!((from(&ring, 20), from(&ring, 21)), (None, Some(vec![])));
    }

    #[test]
    fn a_hold_keeps_runs_beyond_the_usual_size_up_to_a_limit() {
        let bytes = run_bytes(&run(2..=2));
        let ring = Arc::new(Mutex::new(Ring::new(1, bytes, 2 * bytes)));
        let (mut first, second) = (Hold::at_end(&ring), Hold::at(&ring, 51));
        let displaced = |revisions| push(&mut lock(&ring), run(revisions));
        assert_eq!([2..=50, 51..=51, 52..=52].map(displaced), [0; 3]);
        first.move_to(40);
        assert!(first.is_in_ring());
        assert_eq!(displaced(53..=53), 1);
        assert!(!first.is_in_ring() && second.is_in_ring());
        drop(second);
        let ring = lock(&ring);
        assert_eq!((from(&ring, 52), from(&ring, 53)), (None, Some(vec![53])));
    }

    #[test]
    fn the_ring_restarts_after_a_jump_of_the_revision() {
        let mut ring = Ring::new(1, usize::MAX, 0);
        push(&mut ring, run(2..=3));
        assert_eq!(ring.restart(10).len(), 1);
        assert_eq!((from(&ring, 3), from(&ring, 10), from(&ring, 11)), (None, None, Some(vec![])));
        push(&mut ring, run(11..=11));
        assert_eq!(from(&ring, 11), Some(vec![11]));
    }

    #[test]
    #[should_panic(expected = "revisions are published in order")]
    fn a_gap_between_revisions_causes_a_panic() {
        push(&mut Ring::new(1, usize::MAX, 0), run(3..=3));
    }
}
