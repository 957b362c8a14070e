//! The checker: decides if a history keeps the guarantees.
//!
//! The watches of a round contain every revision with its events. Each revision must be the effect
//! of exactly one write on the state before it, computed by [`State`]. In addition:
//!
//! - every acknowledged write is in the history, at the acknowledged revision;
//! - a write without an answer is in the history at most once, and, with a single member, not later
//!   than its round;
//! - the history contains nothing that no client has written;
//! - a watch of a range receives exactly the matching events from its start revision on;
//! - revisions have no gaps, never change, and never go back after a crash;
//! - every read and every write without effect matches the state at the revision in its answer;
//! - a call that starts after any client has received a revision returns no older one (a write: a
//!   newer one), and no member returns an older revision than before;
//! - an acknowledged compaction is kept, and only requested revisions are compacted;
//! - one order explains all answers about a key without their revisions ([`linearizability`]).
//!
//! The checker uses the answers of the server only, and nothing about its implementation.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::history::data::{MemberWatch, RangeWatch, Read, Revision, Round, Write};
use crate::history::linearizability;
use crate::history::model::State;

mod history_pass;
#[cfg(test)]
mod tests;

use history_pass::HistoryPass;

/// Time in which a call without an answer may still take effect. Its connection has ended long
/// before.
const OPEN_FOR: Duration = Duration::from_secs(600);

/// State of the checker after the rounds so far.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Checker {
    /// The keys at revision `base`. Older revisions are compacted.
    state: State,
    base: i64,
    /// The revisions from `base` to `upto`, both included.
    kept: Vec<Revision>,
    upto: i64,
    /// If true, calls without an answer may take effect in later rounds. The next two fields hold
    /// these calls.
    keeps_open_calls: bool,
    open: Vec<Write>,
    open_compactions: Vec<i64>,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Summary {
    pub acknowledged: u64,
    pub unknown: u64,
    pub unknown_found: u64,
    pub refused: u64,
    pub reads: u64,
    pub revisions: u64,
}

impl Summary {
    pub fn add(&mut self, other: &Self) {
        self.acknowledged += other.acknowledged;
        self.unknown += other.unknown;
        self.unknown_found += other.unknown_found;
        self.refused += other.refused;
        self.reads += other.reads;
        self.revisions += other.revisions;
    }
}

impl Checker {
    /// A checker for an empty store.
    pub fn new() -> Self {
        Self { base: 1, upto: 1, ..Self::default() }
    }

    /// A checker for several members. A request may be held in a partitioned network or by a paused
    /// process, and take effect after the fault has ended.
    pub fn for_cluster() -> Self {
        Self { keeps_open_calls: true, ..Self::new() }
    }

    /// Newest revision that was checked.
    pub fn upto(&self) -> i64 {
        self.upto
    }

    /// The keys at the newest revision that was checked.
    pub fn newest(&self) -> State {
        let mut state = self.state.clone();
        let later = self.kept.iter().filter(|revision| revision.number > self.base);
        later.for_each(|revision| state.apply(revision));
        state
    }

    /// Writes of earlier rounds that have no answer and may still take effect.
    pub fn open(&self) -> &[Write] {
        &self.open
    }

    /// Removes the serializable reads of revisions whose state the checker has compacted. Only a member
    /// that has not caught up may return these, such as a new one with an old snapshot.
    pub fn remove_reads_before_base(&self, round: &mut Round) {
        // Only a serializable read has no floor.
        round.reads.retain(|read| read.floor > 0 || read.revision >= self.base);
    }

    /// Checks a round and adds it to the state.
    ///
    /// # Errors
    /// One line for each problem.
    pub fn check_round(&mut self, round: &Round) -> Result<Summary, Vec<String>> {
        let mut problems = round.findings.clone();
        check_members(&round.reads, self.upto, &mut problems);
        self.check_compaction(round, &mut problems);
        let new = self.merge_watches(round, &mut problems);
        for watch in &round.range_watches {
            self.check_range_watch(watch, &new, round.fence, &mut problems);
        }
        let mut pass = HistoryPass::new(round, &self.open);
        let mut state = self.state.clone();
        let mut next_base = (round.compacted <= self.base).then(|| state.clone());
        pass.check_answers(&state, self.base);
        for (revision, is_new) in
            self.kept.iter().map(|r| (r, false)).chain(new.iter().map(|r| (r, true)))
        {
            if revision.number <= self.base {
                continue;
            }
            if is_new {
                pass.find_write(&state, revision);
            }
            state.apply(revision);
            pass.check_answers(&state, revision.number);
            if revision.number == round.compacted {
                next_base = Some(state.clone());
            }
        }
        let (summary, open) = pass.finish(self.upto, &mut problems);
        problems.extend(linearizability::check(round, &self.open));
        if !problems.is_empty() {
            return Err(problems);
        }
        if self.keeps_open_calls {
            let end = round.writes.iter().filter_map(|write| write.ended).max();
            self.open = open;
            self.open.retain(|write| {
                write.ended.zip(end).is_none_or(|(ended, end)| end.since(ended) < OPEN_FOR)
            });
            let unanswered = round.compactions.iter().filter(|compaction| !compaction.acknowledged);
            self.open_compactions.extend(unanswered.map(|compaction| compaction.revision));
        }
        self.state = next_base.expect("the compacted revision is one of the history");
        self.base = self.base.max(round.compacted);
        self.upto = round.fence;
        self.kept.extend(new);
        let base = self.base;
        self.kept.retain(|revision| revision.number >= base);
        Ok(summary)
    }

    fn kept_revision(&self, number: i64) -> Option<&Revision> {
        let index = number - self.kept.first()?.number;
        self.kept.get(usize::try_from(index).ok()?)
    }

    fn check_compaction(&self, round: &Round, problems: &mut Vec<String>) {
        let known = if self.base > 1 { self.base } else { 0 };
        let found = round.compacted;
        let requested = round.compactions.iter().map(|compaction| compaction.revision);
        if found != known && !requested.chain(self.open_compactions.clone()).any(|at| at == found) {
            problems.push(format!("compacted at {found}, which no client requested (was {known})"));
        }
        let acknowledged = round.compactions.iter().filter(|compaction| compaction.acknowledged);
        let newest =
            acknowledged.map(|compaction| compaction.revision).max().unwrap_or(0).max(known);
        if found < newest {
            problems.push(format!("compaction at {newest} is lost: the store says {found}"));
        }
        if found > round.fence {
            problems.push(format!("compacted at {found}, but the store ends at {}", round.fence));
        }
    }

    /// Returns the revisions after `upto`, merged from all watches. Reports a problem if the
    /// watches differ from each other or from earlier rounds.
    fn merge_watches(&self, round: &Round, problems: &mut Vec<String>) -> Vec<Revision> {
        check_consecutive("the watch during the round", &round.live, self.upto + 1, problems);
        let start = round.compacted.max(2);
        check_consecutive(
            "the watch from the compacted revision",
            &round.replayed,
            start,
            problems,
        );
        let mut new: BTreeMap<i64, &Revision> = BTreeMap::new();
        for watched in &round.watched {
            self.check_member_watch(watched, round, problems);
        }
        let watched = round.watched.iter().flat_map(|watched| &watched.revisions);
        for revision in round.live.iter().chain(watched).chain(&round.replayed) {
            let first = match revision.number {
                number if number > self.upto => *new.entry(number).or_insert(revision),
                number => match self.kept_revision(number) {
                    Some(known) => known,
                    None => continue,
                },
            };
            if first != revision {
                problems.push(format!("history has changed: {first} became {revision}"));
            }
        }
        for number in self.upto + 1..=round.fence {
            if !new.contains_key(&number) {
                problems.push(format!("revision {number} is missing"));
            }
        }
        if let Some((last, _)) = new.last_key_value().filter(|(last, _)| **last > round.fence) {
            problems
                .push(format!("revision went back: {last} was seen, now it is {}", round.fence));
        }
        new.into_values().filter(|revision| revision.number <= round.fence).cloned().collect()
    }
}

impl Checker {
    /// Checks that a watch of a range has received all matching events, and no others.
    fn check_range_watch(
        &self,
        watch: &RangeWatch,
        new: &[Revision],
        fence: i64,
        problems: &mut Vec<String>,
    ) {
        let RangeWatch { name, from, upto, seen, .. } = watch;
        let is_within =
            |revision: &&Revision| (*from..=*upto.min(&fence)).contains(&revision.number);
        let expected = self.kept.iter().chain(new).filter(is_within).filter_map(|revision| {
            let events = revision.events.iter().filter(|event| watch.wants(event));
            let events: Vec<_> = events.copied().collect();
            (!events.is_empty()).then_some(Revision { number: revision.number, events })
        });
        // Revisions after the fence are checked in the next round.
        let seen = seen.iter().take_while(|revision| revision.number <= fence);
        if let Some((seen, expected)) = first_difference(seen, expected) {
            let show = |it: Option<Revision>| it.map_or("nothing".to_owned(), |it| it.to_string());
            let (seen, expected) = (show(seen), show(expected));
            problems.push(format!("{name} from {from} to {upto} shows {seen}, due: {expected}"));
        }
    }

    /// Checks that the watch of a member has received every revision once and in order, from the
    /// last check to the fence, except those that were compacted before it got there.
    fn check_member_watch(&self, watched: &MemberWatch, round: &Round, problems: &mut Vec<String>) {
        let MemberWatch { name, from, revisions, is_cut_short } = watched;
        check_consecutive(name, revisions, *from, problems);
        if *from > self.upto + 1 && *from > round.compacted {
            problems.push(format!("{name} begins at {from}, due {}", self.upto + 1));
        }
        let end = revisions.last().map_or(*from - 1, |revision| revision.number);
        if end < round.fence && !is_cut_short {
            problems.push(format!("{name} ends at {end}, the history at {}", round.fence));
        }
    }
}

/// Checks that no member goes back: a read must not return an older revision than any read that the
/// member answered before this one was sent. At the last check all members had reached `upto`.
fn check_members(reads: &[Read], upto: i64, problems: &mut Vec<String>) {
    let mut members: BTreeMap<usize, Vec<&Read>> = BTreeMap::new();
    for read in reads {
        members.entry(read.member.unwrap_or(usize::MAX)).or_default().push(read);
    }
    members.remove(&usize::MAX);
    for (member, mut reads) in members {
        let mut before = reads.clone();
        before.sort_by_key(|read| read.answered);
        reads.sort_by_key(|read| read.sent);
        let (mut before, mut newest) = (before.into_iter().peekable(), upto);
        for read in reads {
            while let Some(earlier) = before.next_if(|earlier| earlier.answered < read.sent) {
                newest = newest.max(earlier.revision);
            }
            if read.revision < newest {
                let (number, got) = (member + 1, read.revision);
                problems.push(format!("member {number} went back from {newest} to {got}"));
            }
        }
    }
}

/// Returns the first items in which two sequences differ.
fn first_difference<'a>(
    seen: impl Iterator<Item = &'a Revision>,
    expected: impl Iterator<Item = Revision>,
) -> Option<(Option<Revision>, Option<Revision>)> {
    let (mut seen, mut expected) = (seen.cloned(), expected);
    loop {
        match (seen.next(), expected.next()) {
            (None, None) => return None,
            (seen, expected) if seen != expected => return Some((seen, expected)),
            _ => {}
        }
    }
}

fn check_consecutive(watch_name: &str, seen: &[Revision], start: i64, problems: &mut Vec<String>) {
    for (revision, expected) in seen.iter().zip(start..) {
        if revision.number != expected {
            problems
                .push(format!("{watch_name} shows {} where {expected} is due", revision.number));
            return;
        }
    }
}
