//! History of the lock workload, and its checker.

use std::collections::BTreeMap;

use harness::history::data::Moment;
use serde::{Deserialize, Serialize};

/// A lease, as seen by the client that holds it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Lease {
    pub(super) id: i64,
    /// Earliest time at which the lease may expire: its TTL after the last answered grant or
    /// keepalive was sent.
    pub(super) until: Moment,
    pub(super) renewals: u64,
    /// Time at which the client found that the lease had expired, and how.
    pub(super) ended: Option<(Moment, String)>,
}

/// Interval in which one client certainly held a lock.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct HeldInterval {
    pub(super) client: u64,
    pub(super) from: Moment,
    pub(super) until: Moment,
}

/// Counter under a lock: its value when the round began, acknowledged and unanswered increments,
/// and its value at the end.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct CounterHistory {
    pub(super) before: u64,
    pub(super) acknowledged: u64,
    pub(super) unanswered: u64,
    pub(super) after: u64,
}

/// Leaders of an election as one member reported them: create and mod revisions of their keys.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct ObservedElection {
    pub(super) member: usize,
    pub(super) election: u64,
    pub(super) leaders: Vec<(i64, i64)>,
}

/// History of all clients.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct LockHistory {
    pub(super) leases: Vec<Lease>,
    /// Intervals by lock.
    pub(super) intervals: BTreeMap<u64, Vec<HeldInterval>>,
    pub(super) counts: Vec<(u64, CounterHistory)>,
    pub(super) observed: Vec<ObservedElection>,
    /// Counters of the current round, by lock, which are not checked yet.
    #[serde(skip)]
    pub(super) counting: BTreeMap<u64, CounterHistory>,
}

/// Size of the history, for the result of the run.
pub(crate) struct HistorySize {
    pub(crate) leases: u64,
    pub(crate) renewals: u64,
    pub(crate) held: u64,
    pub(crate) elected: u64,
    pub(crate) counted: u64,
}

impl LockHistory {
    pub(crate) fn size(&self) -> HistorySize {
        HistorySize {
            leases: self.leases.len() as u64,
            renewals: self.leases.iter().map(|lease| lease.renewals).sum(),
            held: self.intervals.values().map(|intervals| intervals.len() as u64).sum(),
            elected: self.observed.iter().map(|observed| observed.leaders.len() as u64).sum(),
            counted: self.counts.iter().map(|(_, count)| count.acknowledged).sum(),
        }
    }

    /// Returns a line for each violation.
    pub(super) fn problems(&self) -> Vec<String> {
        let leases = self.leases.iter().filter_map(expired_early);
        let locks =
            self.intervals.iter().flat_map(|(lock, intervals)| held_twice(*lock, intervals));
        let counts = self.counts.iter().filter_map(|(lock, count)| miscounted(*lock, count));
        let elections = self.observed.iter().filter_map(repeated_leader);
        leases.chain(locks).chain(counts).chain(elections).collect()
    }
}

fn expired_early(lease: &Lease) -> Option<String> {
    let (at, how) = lease.ended.as_ref()?;
    let left = lease.until.since(*at);
    (!left.is_zero()).then(|| format!("lease {:x} has {left:?} left, and {how}", lease.id))
}

/// Finds intervals in which two clients held the same lock.
fn held_twice(lock: u64, intervals: &[HeldInterval]) -> Vec<String> {
    let mut intervals = intervals.to_vec();
    intervals.sort_by_key(|interval| interval.from);
    let pairs = intervals.windows(2).filter(|pair| pair[0].until > pair[1].from);
    pairs
        .map(|pair| {
            let (first, second, overlap) =
                (pair[0].client, pair[1].client, pair[0].until.since(pair[1].from));
            format!("lock {lock} was held by {first} and, for {overlap:?} of that, by {second}")
        })
        .collect()
}

fn miscounted(lock: u64, count: &CounterHistory) -> Option<String> {
    let least = count.before + count.acknowledged;
    let is_possible = (least..=least + count.unanswered).contains(&count.after);
    (!is_possible).then(|| format!("what was counted under lock {lock} is wrong: {count:?}"))
}

fn repeated_leader(observed: &ObservedElection) -> Option<String> {
    let pair = observed.leaders.windows(2).find(|pair| pair[1] < pair[0])?;
    let (member, election) = (observed.member + 1, observed.election);
    Some(format!(
        "member {member} reports leader {:?} of election {election} after {:?}",
        pair[1], pair[0]
    ))
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::time::Duration;

    use super::*;

    const DAMAGED_MIN: usize = 100;

    type Damage = fn(&mut LockHistory, usize) -> Option<()>;

    /// Errors that a broken server could cause.
    const DAMAGES: &[(&str, Damage)] = &[
        ("a lease expires too early", |history, n| {
            let lease = history.leases.get_mut(n)?;
            let before = Moment(lease.until.0 - 1_000_000);
            lease.ended = Some((before, "it is gone".to_owned()));
            Some(())
        }),
        ("a client gets a lock that another one still holds", |history, n| {
            let others = |intervals| {
                let intervals: &mut Vec<HeldInterval> = intervals;
                intervals.sort_by_key(|interval| interval.from);
                intervals.iter_mut().rev().skip(1)
            };
            let interval = history.intervals.values_mut().flat_map(others).nth(n)?;
            interval.until = interval.until.after(Duration::from_secs(3600));
            Some(())
        }),
        ("something that was counted is lost", |history, n| {
            let counts = history.counts.iter_mut().filter(|(_, count)| count.acknowledged > 0);
            let count = &mut counts.map(|(_, count)| count).nth(n)?;
            count.after = count.before + count.acknowledged - 1;
            Some(())
        }),
        ("something was counted twice", |history, n| {
            let count = &mut history.counts.get_mut(n)?.1;
            count.after = count.before + count.acknowledged + count.unanswered + 1;
            Some(())
        }),
        ("an observer receives an earlier leader", |history, n| {
            let per_observer = history.observed.iter_mut().map(|observed| &mut observed.leaders);
            let leaders = per_observer.filter(|leaders| leaders.first() < leaders.last()).nth(n)?;
            leaders.push(leaders[0]);
            Some(())
        }),
    ];

    /// `kvjepsen leases --target etcd --record tests/histories/leases.json` records it.
    fn recorded() -> LockHistory {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/histories/leases.json");
        serde_json::from_str(&std::fs::read_to_string(path).unwrap()).unwrap()
    }

    #[test]
    fn a_history_of_etcd_is_accepted() {
        let history = recorded();
        assert!(history.problems().is_empty(), "{:?}", history.problems());
        let HistorySize { leases, renewals, held, elected, counted } = history.size();
        assert!(leases.min(renewals).min(held).min(elected).min(counted) > 20);
    }

    #[test]
    fn every_damage_to_the_history_is_detected() {
        let mut damaged = 0;
        for (what, damage) in DAMAGES {
            let mut places = 0;
            for place in 0.. {
                let mut history = recorded();
                if damage(&mut history, place).is_none() {
                    break;
                }
                places += 1;
                assert!(!history.problems().is_empty(), "place {place}: {what}");
            }
            assert!(places > 0, "the history has no place for this: {what}");
            damaged += places;
        }
        assert!(
            damaged >= DAMAGED_MIN,
            "only {damaged} histories were damaged, too few for a result"
        );
    }
}
