//! Finds a time among changes whose times come from the clocks of several members, of which some may be
//! wrong. The history and `kvd restore` use it; a place is a revision or the index of a log entry.
//!
//! A time is unreliable if it is before 2026 or in the future. Of the others, the most that never go back by
//! more than [`CLOCK_TOLERANCE`] are reliable: in 14:00, 14:01, 09:30, 14:02 that leaves out 09:30.

use std::collections::BTreeMap;

use crate::limits::CLOCK_TOLERANCE;

const TOLERANCE_MS: i64 = CLOCK_TOLERANCE.as_millis() as i64;
/// The start of 2026, before which no command had a time.
const EARLIEST_MS: i64 = 1_767_225_600_000;

/// Consecutive changes between which the time does not jump. Changes from before 2026 may be among them.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct Run {
    /// Places of the first and the last change.
    #[prost(int64, tag = "1")]
    pub first: i64,
    #[prost(int64, tag = "2")]
    pub last: i64,
    #[prost(uint64, tag = "3")]
    pub changes: u64,
    /// Time of the first change, and the latest time of any.
    #[prost(int64, tag = "4")]
    pub first_ms: i64,
    #[prost(int64, tag = "5")]
    pub latest_ms: i64,
}

/// Adds the next change.
pub fn extend(runs: &mut Vec<Run>, place: i64, time_ms: i64) {
    let continues = |run: &Run| match is_dated(time_ms) {
        true => run.latest_ms.abs_diff(time_ms) <= TOLERANCE_MS as u64,
        false => !is_dated(run.latest_ms),
    };
    // Otherwise a member without a clock would begin a run with each of its changes.
    if matches!(&runs[..], [.., before, last] if !is_dated(last.latest_ms) && continues(before)) {
        runs.pop();
    }
    match runs.last_mut().filter(|run| continues(run)) {
        Some(run) => {
            (run.last, run.latest_ms) = (place, run.latest_ms.max(time_ms));
            run.changes += 1;
        }
        None => runs.push(Run {
            first: place,
            last: place,
            changes: 1,
            first_ms: time_ms,
            latest_ms: time_ms,
        }),
    }
}

/// False if the clock was not set, or the command has no time.
pub fn is_dated(time_ms: i64) -> bool {
    time_ms >= EARLIEST_MS
}

/// False if the time is before 2026, or in the future of a clock that is not before 2026 itself.
pub fn is_possible(time_ms: i64, now_ms: i64) -> bool {
    is_dated(time_ms) && (!is_dated(now_ms) || time_ms - TOLERANCE_MS <= now_ms)
}

pub struct Timeline {
    /// Each with true if it is reliable.
    runs: Vec<(Run, bool)>,
}

/// The place of a time: before the first reliable change that is later.
#[derive(Debug, PartialEq)]
pub enum Found {
    /// The run has changes on both sides.
    Within(Run),
    /// Between two reliable changes, if there are any. `undated` is the number of changes between them.
    Between { earlier: Option<i64>, later: Option<i64>, undated: u64 },
}

impl Timeline {
    /// Finds the sequence of runs with the most changes in which the time does not go back. Of two that
    /// are equal, the one counts that reaches the newest run.
    pub fn new(runs: Vec<Run>, now_ms: i64) -> Self {
        // The best sequence that ends by each time: its changes, and its last run. Later ones are no worse.
        let mut best = BTreeMap::<i64, (u64, usize)>::new();
        let (mut before, mut longest) = (vec![None; runs.len()], None);
        for (at, run) in
            runs.iter().enumerate().filter(|(_, run)| is_possible(run.first_ms, now_ms))
        {
            let continued = best.range(..=run.first_ms.saturating_add(TOLERANCE_MS)).next_back();
            let end_ms = continued.map_or(run.latest_ms, |(end_ms, _)| run.latest_ms.max(*end_ms));
            let changes = continued.map_or(0, |(_, (changes, _))| *changes) + run.changes;
            before[at] = continued.map(|(_, (_, last))| *last);
            longest = longest.max(Some((changes, at)));
            if best.range(..=end_ms).next_back().is_none_or(|(_, known)| known.0 < changes) {
                while let Some((&worse, _)) =
                    best.range(end_ms..).next().filter(|(_, it)| it.0 < changes)
                {
                    best.remove(&worse);
                }
                best.insert(end_ms, (changes, at));
            }
        }
        let mut runs: Vec<_> = runs.into_iter().map(|run| (run, false)).collect();
        std::iter::successors(longest.map(|(_, at)| at), |at| before[*at])
            .for_each(|at| runs[at].1 = true);
        Self { runs }
    }

    pub fn is_reliable(&self, place: i64, time_ms: i64) -> bool {
        let at = self.runs.partition_point(|(run, _)| run.last < place);
        is_dated(time_ms) && self.runs.get(at).is_some_and(|(_, is_reliable)| *is_reliable)
    }

    pub fn find(&self, time_ms: i64) -> Found {
        let (mut earlier, mut undated) = (None, 0);
        for (run, is_reliable) in &self.runs {
            if !is_reliable {
                undated += run.changes;
            } else if run.latest_ms <= time_ms {
                (earlier, undated) = (Some(run.last), 0);
            } else if run.first_ms <= time_ms {
                return Found::Within(*run);
            } else {
                return Found::Between { earlier, later: Some(run.first), undated };
            }
        }
        Found::Between { earlier, later: None, undated }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3_600_000;
    /// Stands for a clock in 1970.
    const UNSET: i64 = -EARLIEST_MS / HOUR;

    /// The changes have the places 0, 1, ... and these hours. It is hour 100.
    fn timeline(hours: &[i64]) -> Timeline {
        let mut runs = Vec::new();
        (0..)
            .zip(hours)
            .for_each(|(place, hour)| extend(&mut runs, place, EARLIEST_MS + hour * HOUR));
        Timeline::new(runs, EARLIEST_MS + 100 * HOUR)
    }

    #[test]
    fn times_that_are_out_of_line_are_unreliable() {
        let cases: [(&[i64], &[i64]); 11] = [
            (&[1, 2, 50, 50, 99], &[]),
            (&[UNSET, UNSET, UNSET, 10, UNSET], &[0, 1, 2, 4]),
            (&[10, 999, 11, 999, 999], &[1, 3, 4]),
            (&[10, 3, 11], &[1]),
            (&[10, UNSET, 10, UNSET, 10], &[1, 3]),
            (&[10, 90, 11, 90, 12, 90, 13], &[1, 3, 5]),
            (&[10, 90, 11], &[1]),
            (&[90, 10, 11], &[0]),
            (&[10, 11, 3], &[2]),
            (&[10, 10, 10, 3, 4, 11], &[3, 4]),
            (&[10, 90, 91, 11, 11, 12], &[1, 2]),
        ];
        for (hours, expected) in cases {
            let timeline = timeline(hours);
            let places = 0..hours.len() as i64;
            let found: Vec<_> = places
                .filter(|place| {
                    !timeline.is_reliable(*place, EARLIEST_MS + hours[*place as usize] * HOUR)
                })
                .collect();
            assert_eq!(found, expected, "{hours:?}");
        }
    }

    #[test]
    fn a_search_passes_over_unreliable_times() {
        let timeline = timeline(&[10, 90, 11, UNSET, 13]);
        let between = |earlier, later, undated| Found::Between { earlier, later, undated };
        let find = |hour| timeline.find(EARLIEST_MS + hour * HOUR);
        assert_eq!(find(9), between(None, Some(0), 0));
        assert_eq!(find(12), between(Some(2), Some(4), 1));
        assert_eq!(find(13), between(Some(4), None, 0));
    }
}
