//! Runs that are held back behind a deferred deletion, because watchers get revisions in order.

use std::collections::VecDeque;

use super::hub::Run;

/// Runs that are not in the ring yet, oldest first, each with its size in bytes.
#[derive(Default)]
pub(super) struct HeldRuns(VecDeque<Held>);

enum Held {
    /// A revision whose events do not exist yet.
    Reserved(i64),
    Ready((usize, Run)),
}

impl HeldRuns {
    pub(super) fn push(&mut self, run: (usize, Run)) {
        self.0.push_back(Held::Ready(run));
    }

    pub(super) fn reserve(&mut self, revision: i64) {
        self.0.push_back(Held::Reserved(revision));
    }

    /// Sets the run of a revision, if that is reserved.
    pub(super) fn fill(&mut self, revision: i64, run: (usize, Run)) {
        let is_reserved = |held: &&mut Held| matches!(held, Held::Reserved(it) if *it == revision);
        if let Some(entry) = self.0.iter_mut().find(is_reserved) {
            *entry = Held::Ready(run);
        }
    }

    /// Removes the oldest run, unless a reserved revision is before it.
    pub(super) fn pop_ready(&mut self) -> Option<(usize, Run)> {
        match self.0.pop_front_if(|held| matches!(held, Held::Ready(_)))? {
            Held::Ready(run) => Some(run),
            Held::Reserved(_) => unreachable!("only a ready run is removed"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The size stands for the revision.
    fn run(revision: usize) -> (usize, Run) {
        (revision, Run::default())
    }

    fn ready(held: &mut HeldRuns) -> Vec<usize> {
        std::iter::from_fn(|| held.pop_ready()).map(|(revision, _)| revision).collect()
    }

    #[test]
    fn runs_are_released_in_order_whichever_deletion_ends_first() {
        let mut held = HeldRuns::default();
        held.push(run(1));
        held.reserve(2);
        held.push(run(3));
        held.reserve(4);
        held.push(run(5));
        assert_eq!(ready(&mut held), [1]);
        held.fill(4, run(4));
        held.fill(9, run(9));
        assert!(ready(&mut held).is_empty());
        held.fill(2, run(2));
        assert_eq!(ready(&mut held), [2, 3, 4, 5]);
    }
}
