//! Checks linearizability of each key: one order must explain all answers, without using revisions.
//!
//! Each call took effect at one moment between its request and its answer; a call without an answer
//! took effect later or never. The search is that of Wing and Gong, with Lowe's cache of visited
//! states. Two rules keep it short: a read that matches the present value is taken at once, and a
//! write without an answer is considered only right before a call that may have observed it.

use std::collections::{BTreeMap, HashSet};
use std::fmt;

use crate::history::data::{Key, Moment, Operation, Outcome, Round, Value, Write, key_text};

#[cfg(test)]
mod tests;

/// Limits the steps of the search for one key. Histories of rounds take a few hundred.
const STEPS_MAX: usize = 500_000;

/// Effect of a call on one key, or the value that the call returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Put(Value),
    /// `found` is true if the key existed, and `None` if the answer does not show that.
    Delete {
        found: Option<bool>,
    },
    Read(Option<Value>),
}

#[derive(Clone, Copy, Debug)]
struct Call {
    sent: Moment,
    answered: Option<Moment>,
    step: Step,
}

/// Value of a key during the search.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum KeyState {
    /// The unknown value before the first of these calls.
    Initial,
    Known(Option<Value>),
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Put(value) => write!(f, "a put of {value}"),
            Self::Delete { .. } => f.write_str("a deletion"),
            Self::Read(Some(value)) => write!(f, "a read of {value}"),
            Self::Read(None) => f.write_str("a read of nothing"),
        }
    }
}

impl fmt::Display for KeyState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Initial => f.write_str("what it held before"),
            Self::Known(Some(value)) => write!(f, "{value}"),
            Self::Known(None) => f.write_str("nothing"),
        }
    }
}

/// Searches for an order for each key that was written in a round. `open` has the unanswered writes
/// of earlier rounds. Returns one line for each key without an order.
pub(super) fn check(round: &Round, open: &[Write]) -> Vec<String> {
    let all = calls(round, open);
    let checked = all.into_iter().map(|(key, calls)| (key, find_order(calls)));
    let failed = checked.filter_map(|(key, explained)| Some((key, explained.err()?)));
    failed.map(|(key, why)| format!("no order explains {}: {why}", key_text(key))).collect()
}

/// Returns the calls for each key that was written.
fn calls(round: &Round, open: &[Write]) -> BTreeMap<Key, Vec<Call>> {
    let mut all: BTreeMap<Key, Vec<Call>> = BTreeMap::new();
    for write in open.iter().chain(&round.writes) {
        for (key, step) in steps(write) {
            let answered = write.ended.filter(|_| write.outcome != Outcome::Unknown);
            all.entry(key).or_default().push(Call { sent: write.sent, answered, step });
        }
    }
    for read in round.reads.iter().filter(|read| read.is_linearizable) {
        for (key, calls) in all.range_mut(read.range.0..=read.range.1) {
            let found = read.found.iter().find(|(found, _)| found == key);
            let step = Step::Read(found.map(|(_, entry)| entry.value));
            calls.push(Call { sent: read.sent, answered: Some(read.answered), step });
        }
    }
    all
}

/// Returns the effect of a write on each key, as far as its answer shows it.
fn steps(write: &Write) -> BTreeMap<Key, Step> {
    let found = match write.outcome {
        Outcome::Refused => return BTreeMap::new(),
        // The guard did not hold, so the answer shows nothing about the operations' keys.
        Outcome::Nothing(_) if write.guard.is_some() => return BTreeMap::new(),
        Outcome::Nothing(_) => Some(false),
        Outcome::Applied(_) => match write.operations[..] {
            [Operation::Delete { first, last }] if first == last => Some(true),
            _ => None,
        },
        Outcome::Unknown => None,
    };
    let mut steps = BTreeMap::new();
    for operation in &write.operations {
        match *operation {
            Operation::Put { key, value } => drop(steps.insert(key, Step::Put(value))),
            Operation::Delete { first, last } => {
                steps.extend((first..=last).map(|key| (key, Step::Delete { found })));
            }
        }
    }
    steps
}

/// Searches for an order of these calls.
///
/// # Errors
/// If there is none, or none within [`STEPS_MAX`] steps. The message names the calls that fit
/// nowhere.
fn find_order(calls: Vec<Call>) -> Result<(), String> {
    let mut search = Search::new(calls);
    match search.run() {
        Some(true) => Ok(()),
        Some(false) => Err(search.describe_failure()),
        None => Err(format!("{STEPS_MAX} steps were not enough to find one")),
    }
}

struct Search {
    /// Answered calls, in the order in which they were sent.
    calls: Vec<(Moment, Moment, Step)>,
    /// Unanswered puts. The unanswered deletions follow, in the order in which they were sent.
    open_puts: Vec<(Moment, Value)>,
    open_deletes: Vec<Moment>,
    tried: HashSet<SearchState>,
    /// The longest partial order: its number of calls, the key's value, and the calls that could be
    /// next.
    furthest: (usize, KeyState, Vec<usize>),
}

/// State of the search after a partial order.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct SearchState {
    key_state: KeyState,
    /// One bit for each call of the partial order. Unanswered puts follow the answered calls.
    happened: Vec<u64>,
    count: usize,
    open_deletes: usize,
}

impl SearchState {
    fn has(&self, call: usize) -> bool {
        self.happened[call / 64] >> (call % 64) & 1 == 1
    }

    fn then(&self, call: usize, key_state: KeyState) -> Self {
        let mut next = Self { key_state, count: self.count + 1, ..self.clone() };
        next.happened[call / 64] |= 1 << (call % 64);
        next
    }
}

impl Search {
    fn new(all: Vec<Call>) -> Self {
        let (mut calls, mut open_puts, mut open_deletes) = (Vec::new(), Vec::new(), Vec::new());
        for Call { sent, answered, step } in all {
            match (answered, step) {
                (Some(answered), step) => calls.push((sent, answered, step)),
                (None, Step::Put(value)) => open_puts.push((sent, value)),
                (None, Step::Delete { .. }) => open_deletes.push(sent),
                (None, Step::Read(_)) => {}
            }
        }
        calls.sort_by_key(|(sent, ..)| *sent);
        open_deletes.sort_unstable();
        let furthest = (0, KeyState::Initial, Vec::new());
        Self { calls, open_puts, open_deletes, tried: HashSet::new(), furthest }
    }

    /// Returns true if there is an order, and `None` if [`STEPS_MAX`] steps were not enough.
    fn run(&mut self) -> Option<bool> {
        let words = (self.calls.len() + self.open_puts.len()).div_ceil(64).max(1);
        let start = SearchState {
            key_state: KeyState::Initial,
            happened: vec![0; words],
            count: 0,
            open_deletes: 0,
        };
        let mut stack = vec![start];
        for _ in 0..STEPS_MAX {
            let Some(state) = stack.pop() else { return Some(false) };
            let (next, until) = self.next(&state);
            if next.is_empty() {
                return Some(true);
            }
            if state.count >= self.furthest.0 {
                self.furthest = (state.count, state.key_state, next.clone());
            }
            // A read that matches the present value can come next without excluding any order.
            let is_matching = |call: &&usize| match (self.calls[**call].2, state.key_state) {
                (Step::Read(seen), KeyState::Known(value)) => seen == value,
                _ => false,
            };
            let next = next.iter().find(is_matching).map_or(next.as_slice(), std::slice::from_ref);
            for call in next {
                for (before, key_state) in self.placements(&state, self.calls[*call].2, until) {
                    let after = before.then(*call, key_state);
                    if self.tried.insert(after.clone()) {
                        stack.push(after);
                    }
                }
            }
        }
        None
    }

    /// Returns the calls that may be next, and the time by which one of them must have taken
    /// effect.
    fn next(&self, state: &SearchState) -> (Vec<usize>, Option<Moment>) {
        let (mut next, mut until) = (Vec::new(), None);
        let done = 64 * state.happened.iter().take_while(|word| **word == u64::MAX).count();
        for (call, (sent, answered, _)) in self.calls.iter().enumerate().skip(done) {
            if state.has(call) {
                continue;
            }
            if until.is_some_and(|until| *sent > until) {
                break;
            }
            next.push(call);
            until = Some(until.map_or(*answered, |until: Moment| until.min(*answered)));
        }
        (next, until)
    }

    /// Returns the options to take a step next: the state before it, perhaps with an
    /// unanswered write added, and the key's value after it.
    fn placements(
        &self,
        state: &SearchState,
        step: Step,
        until: Option<Moment>,
    ) -> Vec<(SearchState, KeyState)> {
        let mut options = Vec::new();
        let mut after = |state: SearchState| {
            options.extend(self.after(state.key_state, step).map(|key_state| (state, key_state)))
        };
        if !matches!(step, Step::Put(_) | Step::Delete { found: None }) {
            let is_sent = |sent: &Moment| until.is_none_or(|until| *sent <= until);
            for (number, (sent, value)) in self.open_puts.iter().enumerate() {
                let call = self.calls.len() + number;
                if is_sent(sent) && !state.has(call) {
                    let key_state = KeyState::Known(Some(*value));
                    after(SearchState { count: state.count, ..state.then(call, key_state) });
                }
            }
            if self.open_deletes.get(state.open_deletes).is_some_and(is_sent) {
                let open_deletes = state.open_deletes + 1;
                after(SearchState {
                    key_state: KeyState::Known(None),
                    open_deletes,
                    ..state.clone()
                });
            }
        }
        // The last option is tried first: the one without an unanswered write.
        after(state.clone());
        options
    }

    /// Returns the key's value after a step, or `None` if the step is impossible.
    fn after(&self, key_state: KeyState, step: Step) -> Option<KeyState> {
        let is_possible = match (step, key_state) {
            (Step::Put(_) | Step::Delete { found: None }, _) => true,
            (Step::Delete { found: Some(found) }, KeyState::Known(value)) => {
                found == value.is_some()
            }
            (Step::Delete { found: Some(_) }, KeyState::Initial) => true,
            (Step::Read(seen), KeyState::Known(value)) => seen == value,
            (Step::Read(seen), KeyState::Initial) => {
                seen.is_none_or(|value| !self.is_written(value))
            }
        };
        is_possible.then_some(match step {
            Step::Put(value) => KeyState::Known(Some(value)),
            Step::Delete { .. } => KeyState::Known(None),
            Step::Read(seen) => KeyState::Known(seen),
        })
    }

    /// Returns true if one of these calls writes the value.
    fn is_written(&self, value: Value) -> bool {
        self.calls.iter().any(|(.., step)| *step == Step::Put(value))
            || self.open_puts.iter().any(|(_, put)| *put == value)
    }

    fn describe_failure(&self) -> String {
        let (count, key_state, next) = &self.furthest;
        let next: Vec<String> = next.iter().map(|call| self.calls[*call].2.to_string()).collect();
        let all = self.calls.len();
        format!(
            "after {count} of {all} calls it holds {key_state}, and next is {}",
            next.join(" or ")
        )
    }
}
