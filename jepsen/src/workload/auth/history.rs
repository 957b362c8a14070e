//! History of the authorization workload, and its checker.

use std::borrow::Cow;
use std::collections::BTreeMap;

use harness::history::data::Moment;
use serde::{Deserialize, Serialize};

/// Time interval.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Interval {
    pub(super) from: Moment,
    pub(super) until: Moment,
}

/// Request of the user, and whether it was allowed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Attempt {
    pub(super) what: Cow<'static, str>,
    pub(super) at: Interval,
    pub(super) is_allowed: bool,
    /// Revision of the store right after the request, if it may have written.
    pub(super) revision: Option<i64>,
}

/// History of one role, whose keys begin with its number.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct RoleHistory {
    /// Intervals in which the permission was certainly granted (`true`) or revoked.
    pub(super) permission_intervals: Vec<(Interval, bool)>,
    /// Pairs of revisions that root wrote while the permission was revoked: the first, and the
    /// last.
    pub(super) revoked_revisions: Vec<(i64, i64)>,
    pub(super) attempts: Vec<Attempt>,
}

impl RoleHistory {
    fn problems(&self, number: u64) -> impl Iterator<Item = String> {
        let late = self.attempts.iter().filter_map(move |attempt| {
            let at = attempt.revision?;
            let is_revoked = |(first, last): &&(i64, i64)| (*first..*last).contains(&at);
            let (since, _) = self.revoked_revisions.iter().find(is_revoked)?;
            let what = &attempt.what;
            Some(format!("{what} of role {number} has revision {at}: that was revoked at {since}"))
        });
        let mismatches = self.attempts.iter().filter_map(move |attempt| {
            let is_within =
                |span: &Interval| span.from < attempt.at.from && attempt.at.until < span.until;
            let (span, _) = self
                .permission_intervals
                .iter()
                .find(|(span, is_granted)| *is_granted != attempt.is_allowed && is_within(span))?;
            Some((attempt, attempt.at.from.since(span.from)))
        });
        let mismatches = mismatches.map(move |(attempt, after)| match attempt.is_allowed {
            true => format!(
                "{} of role {number} was allowed {after:?} after that was revoked",
                attempt.what
            ),
            false => format!(
                "{} of role {number} was denied {after:?} after it was granted",
                attempt.what
            ),
        });
        mismatches.chain(late)
    }
}

/// History of the workload.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct PermissionHistory {
    /// Roles of this round.
    pub(super) roles: BTreeMap<u64, RoleHistory>,
    /// Number above those of all roles of earlier rounds.
    pub(super) next_role: u64,
    pub(crate) changes: u64,
    pub(crate) allowed: u64,
    pub(crate) denied: u64,
}

impl PermissionHistory {
    /// Returns a line for each violation.
    pub(super) fn problems(&self) -> Vec<String> {
        self.roles.iter().flat_map(|(number, role)| role.problems(*number)).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    /// Distance between two damaged attempts.
    const STEP: usize = 10;
    const DAMAGED_MIN: usize = 100;

    type Damage = fn(&mut RoleHistory, usize) -> Option<()>;

    /// Errors that a broken server could cause.
    const DAMAGES: &[(&str, Damage)] = &[
        ("something is allowed after it was revoked", |role, n| {
            attempt_in_interval(role, false, n)?.is_allowed = true;
            Some(())
        }),
        ("something is denied after it was granted", |role, n| {
            attempt_in_interval(role, true, n)?.is_allowed = false;
            Some(())
        }),
        ("something that was under way is written after it was revoked", |role, n| {
            let (first, last) =
                *role.revoked_revisions.iter().find(|(first, last)| first < last)?;
            let mut attempts =
                role.attempts.iter_mut().filter(|attempt| attempt.revision.is_some());
            attempts.nth(n)?.revision = Some(first + (last - first) / 2);
            Some(())
        }),
    ];

    /// Returns the nth attempt at a time when the permission was certainly granted, or certainly
    /// revoked.
    fn attempt_in_interval(
        role: &mut RoleHistory,
        is_granted: bool,
        n: usize,
    ) -> Option<&mut Attempt> {
        let intervals: Vec<Interval> = role
            .permission_intervals
            .iter()
            .filter(|interval| interval.1 == is_granted)
            .map(|interval| interval.0)
            .collect();
        let is_within_interval = |attempt: &&mut Attempt| {
            intervals
                .iter()
                .any(|span| span.from < attempt.at.from && attempt.at.until < span.until)
        };
        role.attempts.iter_mut().filter(is_within_interval).nth(n)
    }

    /// `kvjepsen auth --target etcd --record tests/histories/auth.json` records it. This file has
    /// only every 25th attempt.
    fn recorded() -> PermissionHistory {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/histories/auth.json");
        serde_json::from_str(&std::fs::read_to_string(path).unwrap()).unwrap()
    }

    #[test]
    fn a_history_of_etcd_is_accepted() {
        let history = recorded();
        assert!(history.problems().is_empty(), "{:?}", history.problems());
        assert!(history.allowed > 100 && history.denied > 100);
    }

    #[test]
    fn every_damage_to_the_history_is_detected() {
        let mut damaged = 0;
        for (what, damage) in DAMAGES {
            let mut places = 0;
            for place in (0..).step_by(STEP) {
                let mut history = recorded();
                if history.roles.values_mut().find_map(|role| damage(role, place)).is_none() {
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

    #[test]
    fn any_result_is_valid_during_a_permission_change() {
        let span = |from, until| Interval { from: Moment(from), until: Moment(until) };
        let problems = |from, until, is_allowed| {
            let (what, at, revision) = ("a put".into(), span(from, until), None);
            let attempts = vec![Attempt { what, at, is_allowed, revision }];
            let intervals = vec![(span(10, 20), false), (span(30, 40), true)];
            RoleHistory { permission_intervals: intervals, attempts, revoked_revisions: Vec::new() }
                .problems(1)
                .count()
        };
        assert_eq!([problems(11, 19, true), problems(31, 39, false)], [1, 1]);
        for is_allowed in [true, false] {
            for (from, until) in [(9, 11), (11, 21), (22, 29)] {
                assert_eq!(problems(from, until, is_allowed), 0);
            }
        }
    }
}
