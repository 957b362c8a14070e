//! One pass over the revisions of a history. Finds the write of each revision, and checks each
//! answer.

use std::collections::HashMap;

use super::Summary;
use crate::history::data::{
    Entry, Key, Operation, Outcome, Read, Revision, Round, Write, key_text,
};
use crate::history::model::State;

pub(super) struct HistoryPass<'a> {
    round: &'a Round,
    /// Writes of earlier rounds without an answer.
    open: &'a [Write],
    by_id: HashMap<u64, &'a Write>,
    by_revision: HashMap<i64, &'a Write>,
    /// Reads, and below them writes without effect, by the revision whose state they must match.
    reads_at: HashMap<i64, Vec<&'a Read>>,
    no_effect_at: HashMap<i64, Vec<&'a Write>>,
    /// Revision of each write that was found in the history.
    found: HashMap<u64, i64>,
    checked_reads: u64,
    revisions: u64,
    problems: Vec<String>,
}

impl<'a> HistoryPass<'a> {
    pub(super) fn new(round: &'a Round, open: &'a [Write]) -> Self {
        let mut pass = Self {
            round,
            open,
            by_id: open.iter().chain(&round.writes).map(|write| (write.id, write)).collect(),
            by_revision: HashMap::new(),
            reads_at: HashMap::new(),
            no_effect_at: HashMap::new(),
            found: HashMap::new(),
            checked_reads: 0,
            revisions: 0,
            problems: Vec::new(),
        };
        for write in &round.writes {
            match write.outcome {
                Outcome::Applied(revision) => {
                    if let Some(other) = pass.by_revision.insert(revision, write) {
                        let (one, two) = (other.id, write.id);
                        let what = format!("writes {one} and {two} were both given {revision}");
                        pass.problems.push(what);
                    }
                }
                Outcome::Nothing(revision) => {
                    pass.no_effect_at.entry(revision).or_default().push(write);
                }
                Outcome::Refused | Outcome::Unknown => {}
            }
        }
        for read in &round.reads {
            pass.reads_at.entry(read.at.unwrap_or(read.revision)).or_default().push(read);
        }
        pass
    }

    /// Finds the write that explains a revision.
    pub(super) fn find_write(&mut self, before: &State, revision: &Revision) {
        self.revisions += 1;
        let number = revision.number;
        let Some(write) = self.write_of(before, revision) else {
            self.problems.push(format!("no client wrote {revision}"));
            return;
        };
        if let Some(first) = self.found.insert(write.id, number) {
            self.problems.push(format!("write {} was applied at {first} and {number}", write.id));
        }
        match write.outcome {
            Outcome::Applied(acknowledged) if acknowledged != number => {
                let id = write.id;
                self.problems
                    .push(format!("write {id} was acknowledged at {acknowledged}, is at {number}"));
            }
            Outcome::Nothing(_) | Outcome::Refused => {
                let (id, outcome) = (write.id, &write.outcome);
                self.problems.push(format!("write {id} has {outcome:?}, but is at {number}"));
            }
            Outcome::Applied(_) | Outcome::Unknown => {}
        }
        if number <= write.floor {
            let (id, floor) = (write.id, write.floor);
            self.problems.push(format!("write {id} began after {floor}, but is at {number}"));
        }
        let expected = before.effect(write, number);
        if expected != revision.events {
            let expected = Revision { number, events: expected };
            self.problems.push(format!("{revision} should be {expected}"));
        }
    }

    fn write_of(&self, before: &State, revision: &Revision) -> Option<&'a Write> {
        // Every value contains the ID of its write.
        let named = revision.events.iter().find_map(|event| event.put);
        if let Some(entry) = named {
            return self.by_id.get(&entry.value.write).copied();
        }
        if let Some(write) = self.by_revision.get(&revision.number) {
            return Some(write);
        }
        // There are only deletions, and no write was acknowledged at this revision: take an
        // unanswered write with the same effect. The narrowest one explains the fewest other revisions.
        let same = |write: &&Write| {
            write.outcome == Outcome::Unknown
                && write.floor < revision.number
                && !self.found.contains_key(&write.id)
                && before.effect(write, revision.number) == revision.events
        };
        let width = |operation: &Operation| match *operation {
            Operation::Delete { first, last } => last.abs_diff(first),
            Operation::Put { .. } => 0,
        };
        let candidates = self.open.iter().chain(&self.round.writes).filter(same);
        candidates.min_by_key(|write| write.operations.iter().map(width).max())
    }

    /// Compares the answers at `revision` with the state.
    pub(super) fn check_answers(&mut self, state: &State, revision: i64) {
        for read in self.reads_at.remove(&revision).unwrap_or_default() {
            self.checked_reads += 1;
            let expected = state.range(read.range);
            if expected != read.found {
                let difference = difference(&expected, &read.found);
                let (first, last) = read.range;
                let what = format!("read of {first} to {last} at {revision}: {difference}");
                self.problems.push(what);
            }
            if read.revision < read.floor {
                let (floor, got) = (read.floor, read.revision);
                self.problems.push(format!("a read began after {floor} and was answered at {got}"));
            }
        }
        for write in self.no_effect_at.remove(&revision).unwrap_or_default() {
            let missed = state.effect(write, revision + 1);
            if !missed.is_empty() {
                let missed = Revision { number: revision + 1, events: missed };
                let what = format!("write {} did nothing at {revision}, due: {missed}", write.id);
                self.problems.push(what);
            }
            if revision < write.floor {
                let (id, floor) = (write.id, write.floor);
                self.problems.push(format!("write {id} began after {floor}, answered {revision}"));
            }
        }
    }

    /// Returns the counts, and the writes that may still take effect.
    pub(super) fn finish(mut self, upto: i64, problems: &mut Vec<String>) -> (Summary, Vec<Write>) {
        let fence = self.round.fence;
        for write in &self.round.writes {
            let Outcome::Applied(revision) = write.outcome else { continue };
            if !self.found.contains_key(&write.id) {
                let (id, what) = (write.id, &write.operations);
                let what = format!("write {id}, acknowledged at {revision}, is lost: {what:?}");
                self.problems.push(what);
            }
        }
        // The answers that are left have a revision outside of the history.
        let writes = self.no_effect_at.keys().map(|at| ("a write", at));
        for (call, at) in self.reads_at.keys().map(|at| ("a read", at)).chain(writes) {
            let what = format!("{call} was answered at {at}; the history is {upto} to {fence}");
            self.problems.push(what);
        }
        problems.append(&mut self.problems);
        let writes = self.open.iter().chain(&self.round.writes);
        let is_open = |write: &&Write| {
            write.outcome == Outcome::Unknown && !self.found.contains_key(&write.id)
        };
        (self.count(), writes.filter(is_open).cloned().collect())
    }

    fn count(&self) -> Summary {
        let mut summary =
            Summary { reads: self.checked_reads, revisions: self.revisions, ..Summary::default() };
        for write in &self.round.writes {
            match write.outcome {
                Outcome::Applied(_) | Outcome::Nothing(_) => summary.acknowledged += 1,
                Outcome::Refused => summary.refused += 1,
                Outcome::Unknown => {
                    summary.unknown += 1;
                    summary.unknown_found += u64::from(self.found.contains_key(&write.id));
                }
            }
        }
        summary
    }
}

/// Describes the first difference between two answers.
fn difference(expected: &[(Key, Entry)], found: &[(Key, Entry)]) -> String {
    let index = expected.iter().zip(found).take_while(|(one, two)| one == two).count();
    let show = |side: &[(Key, Entry)]| match side.get(index) {
        Some((key, entry)) => format!("{} {entry}", key_text(*key)),
        None => "nothing".to_owned(),
    };
    format!("{} instead of {}", show(found), show(expected))
}
