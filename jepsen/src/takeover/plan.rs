//! Draws the past of a cluster and its switch. A plan depends only on the release and the seed.

use std::fmt;
use std::time::Duration;

use rand::Rng;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};

use super::Release;
use crate::common::round_rng;

/// Choices for the size up to which a cluster grows. Large ones cost much more CPU time.
const SIZE_LIMITS: [usize; 6] = [3, 3, 3, 3, 4, 5];

/// The name of a member: `n1`, `n2` and so on. A name is never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Name(pub(super) usize);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stop {
    Sigterm,
    Sigkill,
}

/// An event in the life of a cluster. All members run again when it is over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Writes,
    Leases,
    ExpiredLease,
    Compaction,
    UsersAndRoles,
    EnableAuth,
    DisableAuth,
    RefusedWrites,
    RefusedAuthRequests,
    RefusedMemberChanges,
    HealthProbes,
    /// NOSPACE or CORRUPT is raised and disarmed.
    PassingAlarm,
    /// NOSPACE is raised, and is still active at the switch.
    LastingAlarm,
    AddVoter(Name),
    AddLearner(Name),
    Promote(Name),
    /// The member gets new peer and client URLs.
    Move(Name),
    Remove(Name),
    Defragment(Name),
    /// The member is down for a while. It misses writes if the others have a quorum.
    Outage(Name, Stop),
    RestartAll(Stop),
    /// All members are restored from one snapshot file, as the voters of a new cluster.
    Restore,
    /// A rolling upgrade to the release of the plan.
    Upgrade,
}

/// Settings that decide how much of the past is in etcd's snapshots, its database and its log.
#[derive(Clone, Copy, Debug)]
pub(super) struct Storage {
    pub(super) snapshot_count: u32,
    /// If true, etcd commits its database only when it must, so a kill leaves much to replay.
    pub(super) commits_rarely: bool,
}

/// The switch of one member.
#[derive(Clone, Copy, Debug)]
pub(super) struct Turn {
    pub(super) member: Name,
    /// Time for which the clients run before etcd is stopped.
    pub(super) delay: Duration,
    pub(super) stop: Stop,
}

pub(super) struct Switch {
    pub(super) turns: Vec<Turn>,
    pub(super) has_writers: bool,
    /// A voter whose directory also goes through `kvutl migrate`.
    pub(super) migrated: Option<Name>,
}

pub(crate) struct Plan {
    /// The release at the time of the switch.
    pub(crate) release: Release,
    pub(crate) seed: u32,
    pub(super) first_release: Release,
    pub(super) founders: Vec<Name>,
    pub(super) storage: Storage,
    pub(super) past: Vec<Step>,
    pub(super) switch: Switch,
}

impl Plan {
    pub(crate) fn draw(release: Release, seed: u32) -> Self {
        let mut rng = round_rng(seed.into(), release as u64);
        let founders: Vec<Name> = (1..=pick(&mut rng, &[1, 1, 1, 2, 3])).map(Name).collect();
        let upgraded_from = release.previous().filter(|_| rng.random_bool(0.3));
        let storage = Storage {
            snapshot_count: pick(&mut rng, &[10, 30, 100, 10_000]),
            commits_rarely: rng.random(),
        };

        let mut draft = Draft {
            size_limit: pick(&mut rng, &SIZE_LIMITS),
            rng,
            past: vec![Step::Writes],
            voters: founders.clone(),
            learner: None,
            names_used: founders.len(),
        };
        draft.add_period();
        if release == Release::V3_6 && upgraded_from.is_some() {
            // 3.6 reads the URLs from the database, where 3.5.16 never updates them.
            draft.past.retain(|step| !matches!(step, Step::Move(_)));
        }
        draft.past.extend(upgraded_from.map(|_| Step::Upgrade));
        draft.add_period();
        draft.add_tail();
        if release == Release::V3_7 {
            draft.postpone_refused_member_changes();
        }

        let switch = draft.switch();
        let first_release = upgraded_from.unwrap_or(release);
        Self { release, seed, first_release, founders, storage, past: draft.past, switch }
    }

    pub(crate) fn title(&self) -> String {
        format!("etcd {}, seed {}", self.release, self.seed)
    }
}

/// A past that is being drawn, and the members at its end.
struct Draft {
    rng: StdRng,
    past: Vec<Step>,
    voters: Vec<Name>,
    /// By default, etcd allows only one.
    learner: Option<Name>,
    names_used: usize,
    size_limit: usize,
}

impl Draft {
    fn add_period(&mut self) {
        for _ in 0..self.rng.random_range(4..=10) {
            match self.rng.random_range(0..10) {
                0..5 => self.add_requests(),
                5..7 => self.add_growth(),
                _ => self.add_operation(),
            }
        }
    }

    /// Adds the requests that are at the end of the log when the switch begins.
    fn add_tail(&mut self) {
        for _ in 0..self.rng.random_range(0..=5) {
            self.add_requests();
        }
        if self.rng.random_bool(0.1) {
            self.past.push(Step::LastingAlarm);
        }
    }

    /// etcd 3.7.4 applies a refused membership change when it replays its log, and so breaks its own
    /// member list. At the end of the past, only kvd replays such a change.
    fn postpone_refused_member_changes(&mut self) {
        self.past.sort_by_key(|step| *step == Step::RefusedMemberChanges);
    }

    fn add_requests(&mut self) {
        let weights = [
            (Step::Writes, 4),
            (Step::Leases, 3),
            (Step::ExpiredLease, 1),
            (Step::Compaction, 3),
            (Step::UsersAndRoles, 3),
            (Step::EnableAuth, 2),
            (Step::DisableAuth, 1),
            (Step::RefusedWrites, 2),
            (Step::RefusedAuthRequests, 2),
            (Step::RefusedMemberChanges, 2),
            (Step::HealthProbes, 2),
            (Step::PassingAlarm, 2),
        ];
        let chosen = weights.choose_weighted(&mut self.rng, |(_, weight)| *weight);
        self.past.push(chosen.expect("the weights are positive").0);
    }

    /// Promotes the learner, or adds a member if there is room for one.
    fn add_growth(&mut self) {
        if let Some(learner) = self.learner.take() {
            self.voters.push(learner);
            self.past.push(Step::Promote(learner));
            return;
        }
        if self.voters.len() == self.size_limit {
            return;
        }

        self.names_used += 1;
        let name = Name(self.names_used);
        if self.rng.random_bool(0.25) {
            self.voters.push(name);
            self.past.push(Step::AddVoter(name));
            return;
        }

        self.learner = Some(name);
        self.past.push(Step::AddLearner(name));
        // kubeadm promotes a learner at once.
        if self.rng.random() {
            self.add_growth();
        }
    }

    fn add_operation(&mut self) {
        let members = self.members();
        let member = pick(&mut self.rng, &members);
        let step = match self.rng.random_range(0..12) {
            0..3 if self.voters != [member] => {
                self.voters.retain(|voter| *voter != member);
                self.learner.take_if(|learner| *learner == member);
                Step::Remove(member)
            }
            3..5 => Step::Move(member),
            5 => Step::Defragment(pick(&mut self.rng, &self.voters)),
            6 => {
                self.voters.extend(self.learner.take());
                Step::Restore
            }
            7..9 => Step::RestartAll(self.stop()),
            _ => Step::Outage(member, self.stop()),
        };
        self.past.push(step);
    }

    fn switch(&mut self) -> Switch {
        let mut members = self.members();
        members.shuffle(&mut self.rng);
        let turn = |member| {
            let delay = Duration::from_millis(pick(&mut self.rng, &[0, 100, 400, 1000]));
            Turn { member, delay, stop: self.stop() }
        };
        Switch {
            turns: members.into_iter().map(turn).collect(),
            has_writers: self.rng.random_bool(0.65) && !self.past.contains(&Step::LastingAlarm),
            migrated: self.rng.random_bool(0.5).then(|| pick(&mut self.rng, &self.voters)),
        }
    }

    fn members(&self) -> Vec<Name> {
        self.voters.iter().copied().chain(self.learner).collect()
    }

    fn stop(&mut self) -> Stop {
        pick(&mut self.rng, &[Stop::Sigterm, Stop::Sigkill])
    }
}

pub(super) fn pick<T: Copy>(rng: &mut StdRng, choices: &[T]) -> T {
    *choices.choose(rng).expect("there is a choice")
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{}", self.0)
    }
}

impl fmt::Debug for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { first_release, founders, storage, past, switch, .. } = self;
        writeln!(f, "  start: etcd {first_release} on {founders:?}, {storage:?}")?;
        writeln!(f, "  past: {past:?}")?;

        write!(f, "  switch: {} writers", if switch.has_writers { "with" } else { "without" })?;
        for Turn { member, delay, stop } in &switch.turns {
            write!(f, ", {stop:?} to {member} after {delay:?}")?;
        }
        switch.migrated.map_or(Ok(()), |member| write!(f, ", kvutl migrate of {member}"))
    }
}

/// A change to the generator gives each seed another plan. If these tests fail then, use `--plan` to
/// choose new seeds for them and for `.ci/run`.
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fixed_seed_switches_the_founder_before_two_promoted_learners() {
        let plan = Plan::draw(Release::V3_5, 110);
        assert_eq!(plan.first_release, Release::V3_5);
        assert!(plan.past.contains(&Step::Promote(Name(2))));
        assert!(plan.past.contains(&Step::Promote(Name(3))));
        assert!(!plan.past.contains(&Step::Restore));
        assert_eq!(plan.switch.turns[0].member, Name(1));
    }

    #[test]
    fn a_fixed_seed_has_health_probes_after_the_last_write() {
        let plan = Plan::draw(Release::V3_4, 1);
        assert!(plan.past.ends_with(&[Step::HealthProbes, Step::LastingAlarm]));
        assert!(!plan.switch.has_writers);
    }
}
