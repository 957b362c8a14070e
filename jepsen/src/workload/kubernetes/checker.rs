//! Checker of the Kubernetes workload: finds contradictions in its history.

use std::collections::{BTreeMap, HashMap};

use anyhow::{Result, bail, ensure};

use super::history::{Change, KubernetesHistory, Object, Objects, Observation, Watcher};

/// Returns a line for each violation.
pub(super) fn problems(history: &KubernetesHistory) -> Vec<String> {
    let (known, contradictions) = KnownChanges::gather(history);
    let watch_problems =
        history.watchers.iter().filter_map(|watcher| first_problem(watcher, &known));
    let counts = history.left.iter().filter_map(|object| wrong_update_count(history, *object));
    contradictions.into_iter().chain(watch_problems).chain(counts).collect()
}

/// Reports an object whose counter does not match the number of its updates.
fn wrong_update_count(history: &KubernetesHistory, object: Object) -> Option<String> {
    let Object { identity, updates, .. } = object;
    let (acknowledged, unanswered) = history.updated.get(&identity).copied()?;
    let is_right = (acknowledged..=acknowledged + unanswered).contains(&updates);
    (!is_right).then(|| {
        format!(
            "object {identity} was updated {acknowledged} times, perhaps {unanswered} more, and counts {updates}"
        )
    })
}

fn first_problem(watcher: &Watcher, known: &KnownChanges) -> Option<String> {
    let mut state = WatcherState { kind: &watcher.kind, ..WatcherState::default() };
    let finding = watcher
        .observations
        .iter()
        .find_map(|observation| state.check(observation, known).err())?;
    Some(format!("{} at member {}: {finding:#}", watcher.kind, watcher.member + 1))
}

/// All changes that were acknowledged in a round, or that a client received in an event or a list.
struct KnownChanges<'a> {
    history: &'a KubernetesHistory,
    changes: BTreeMap<i64, Change>,
}

impl<'a> KnownChanges<'a> {
    /// Collects the changes. Also returns contradictions: revisions that are different changes for
    /// different clients.
    fn gather(history: &'a KubernetesHistory) -> (Self, Vec<String>) {
        let observations = history.watchers.iter().flat_map(|watcher| &watcher.observations);
        let observed = observations.flat_map(|observation| match observation {
            Observation::Event { change, .. } => vec![change.clone()],
            Observation::List { objects, .. } | Observation::FinalList(objects) => {
                objects.iter().map(|(key, object)| Change::to(key.clone(), *object)).collect()
            }
            _ => vec![],
        });
        let (mut changes, mut contradictions) = (BTreeMap::new(), Vec::new());
        for change in history.acknowledged.iter().cloned().chain(observed) {
            let first = changes.entry(change.at).or_insert_with(|| change.clone());
            if *first != change {
                contradictions.push(format!("one revision is {first:?}, and {change:?}"));
            }
        }
        (Self { history, changes }, contradictions)
    }

    /// Returns the first change of this kind of objects between two revisions, both excluded.
    fn between(&self, kind: &str, from: i64, to: i64) -> Option<&Change> {
        let mut between = self.changes.range(from + 1..to.max(from + 1));
        between.find(|(_, change)| change.key.starts_with(kind)).map(|(_, change)| change)
    }

    /// Fails if a list as of a revision does not have the objects of that revision.
    fn expect_objects(&self, kind: &str, at: i64, objects: &Objects) -> Result<()> {
        let latest = self.changes.range(..=at).map(|(_, change)| (&change.key, change));
        let latest: HashMap<_, _> = latest.filter(|(key, _)| key.starts_with(kind)).collect();
        for (key, change) in latest {
            let found = objects.get(key);
            let is_possible = match (found, change.after) {
                (Some(found), _) if found.modified > change.at => true,
                (None, Some(object)) => {
                    // The deletion may have come after an update that no client received, so later
                    // revisions of the object count as well.
                    let since = (object.identity, change.at)..=(object.identity, i64::MAX);
                    self.history.unanswered_deletions.range(since).next().is_some()
                }
                (found, after) => found.copied() == after,
            };
            ensure!(is_possible, "a list as of {at} has {found:?} after {change:?}");
        }
        let early = objects.values().find(|object| object.modified > at);
        ensure!(early.is_none(), "a list as of {at} has {early:?}");
        Ok(())
    }
}

/// Objects that a watcher must have, by what it has received.
#[derive(Default)]
struct WatcherState<'a> {
    kind: &'a str,
    revision: i64,
    objects: Objects,
    /// Update counter of each object when it was last seen, by identity.
    updates: HashMap<u64, u64>,
}

impl WatcherState<'_> {
    fn check(&mut self, observation: &Observation, known: &KnownChanges) -> Result<()> {
        match observation {
            Observation::List { at, min_revision, objects } => {
                ensure!(
                    at >= min_revision,
                    "a list is as of {at}, but {min_revision} was reported before"
                );
                known.expect_objects(self.kind, *at, objects)?;
                self.replace(objects)?;
            }
            Observation::Event { change, before, requested_compaction } => {
                self.expect_complete(change.at, known)?;
                self.change(change, *before, *requested_compaction)?;
            }
            Observation::Progress(at) => {
                ensure!(*at >= self.revision, "progress to {at} comes after {}", self.revision);
                self.expect_complete(at + 1, known)?;
            }
            Observation::Compacted { at, requested_compaction } => {
                ensure!(
                    at <= requested_compaction,
                    "it reports a compaction at {at}, but {requested_compaction} was requested"
                );
                let next = self.revision + 1;
                ensure!(
                    *at > next,
                    "it reports a compaction at {at}, but {next} is the next revision"
                );
            }
            Observation::Unparsable(what) => bail!("{what}"),
            Observation::FinalList(objects) => {
                let (at, cached) = (self.revision, &self.objects);
                known.expect_objects(self.kind, at, objects)?;
                ensure!(objects == cached, "at {at} it has {cached:?}, and a list {objects:?}");
            }
        }
        self.revision = observation.revision_after(self.revision);
        Ok(())
    }

    /// Fails if the watcher receives something at this revision, and lacks an earlier change.
    fn expect_complete(&self, at: i64, known: &KnownChanges) -> Result<()> {
        let missed = known.between(self.kind, self.revision, at);
        ensure!(missed.is_none(), "before {at} it did not receive {missed:?}");
        Ok(())
    }

    fn replace(&mut self, objects: &Objects) -> Result<()> {
        for Object { identity, updates, .. } in objects.values() {
            let seen = self.updates.insert(*identity, *updates).unwrap_or(0);
            ensure!(*updates >= seen, "a list has object {identity} at {updates} after {seen}");
        }
        self.objects.clone_from(objects);
        Ok(())
    }

    fn change(
        &mut self,
        change: &Change,
        reported_before: Option<Object>,
        requested_compaction: i64,
    ) -> Result<()> {
        let Change { at, key, after } = change;
        ensure!(*at > self.revision, "revision {at} comes after {}", self.revision);
        let before = self.objects.get(key).copied();
        if reported_before != before && !(reported_before.is_none() && *at <= requested_compaction)
        {
            bail!(
                "before revision {at} there was {before:?}, but the event has {reported_before:?}"
            );
        }
        let Some(object) = *after else {
            ensure!(before.is_some(), "revision {at} deletes what is not there");
            self.objects.remove(key);
            return Ok(());
        };
        let is_next = match before {
            Some(Object { identity, updates, .. }) => {
                (identity, updates + 1) == (object.identity, object.updates)
            }
            None => object.updates == 0 && !self.updates.contains_key(&object.identity),
        };
        ensure!(is_next, "revision {at} makes {object:?} of {before:?}");
        self.updates.insert(object.identity, object.updates);
        self.objects.insert(key.clone(), object);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::super::KINDS;
    use super::*;

    const DAMAGED_MIN: usize = 300;
    /// Distance between two damaged events, which limits the duration of the test.
    const STEP: usize = 5;
    const OTHER: Object = Object { identity: u64::MAX, updates: 1, modified: 1 };

    /// Changes what a watcher received at the position of an event. Returns false if that is not
    /// possible there.
    type Damage = fn(&mut Vec<Observation>, usize) -> bool;

    const DAMAGES: &[(&str, Damage)] = &[
        ("an event is missing", |observations, place| {
            observations.remove(place);
            // The last event before a watch ends may be missing in a valid history, too.
            matches!(observations[place], Observation::Event { .. })
        }),
        ("an event comes twice", |observations, place| {
            observations.insert(place, observations[place].clone());
            true
        }),
        ("an event comes before the one before it", |observations, place| {
            observations.swap(place - 1, place);
            matches!(observations[place], Observation::Event { .. })
        }),
        ("what was there before is something else", |observations, place| {
            let Observation::Event { before, requested_compaction, .. } = &mut observations[place]
            else {
                return false;
            };
            (*before, *requested_compaction) = (before.is_none().then_some(OTHER), 0);
            true
        }),
        ("an object is another", |observations, place| {
            let Observation::Event { change, .. } = &mut observations[place] else { return false };
            change.after = Some(OTHER);
            true
        }),
        ("an event follows the progress notification that covers it", |observations, place| {
            observations
                .insert(place, Observation::Progress(observations[place].revision_after(0)));
            true
        }),
        ("a progress notification goes back", |observations, place| {
            let earlier = observations[place].revision_after(0) - 1;
            observations.insert(place + 1, Observation::Progress(earlier));
            true
        }),
        ("a compaction that no client requested", |observations, place| {
            let at = observations[place].revision_after(0) + 1;
            observations.insert(place, Observation::Compacted { at, requested_compaction: at - 1 });
            true
        }),
        ("a watch is canceled, although no event is missing", |observations, place| {
            let at = observations[place].revision_after(0) + 1;
            observations.insert(place + 1, Observation::Compacted { at, requested_compaction: at });
            true
        }),
    ];

    /// `kvjepsen kubernetes --target etcd --record tests/histories/kubernetes.json` records it.
    fn recorded() -> KubernetesHistory {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/histories/kubernetes.json");
        serde_json::from_str(&std::fs::read_to_string(path).unwrap()).unwrap()
    }

    fn places(
        history: &KubernetesHistory,
        is_match: fn(&Observation) -> bool,
    ) -> Vec<(usize, usize)> {
        let per_watcher =
            history.watchers.iter().map(|watcher| watcher.observations.iter().enumerate());
        let places = per_watcher.enumerate().flat_map(|(watcher, observations)| {
            observations
                .filter(move |(_, observation)| is_match(observation))
                .map(move |(place, _)| (watcher, place))
        });
        places.collect()
    }

    fn is_event(observation: &Observation) -> bool {
        matches!(observation, Observation::Event { .. })
    }

    #[test]
    fn a_history_of_etcd_is_accepted() {
        let history = recorded();
        assert!(problems(&history).is_empty(), "{:?}", problems(&history));
        let count = |is_match| places(&history, is_match).len();
        assert!(history.acknowledged.len() > 100 && count(is_event) > 300);
        assert!(count(|observation| matches!(observation, Observation::Progress(_))) > 20);
        assert!(count(|observation| matches!(observation, Observation::Compacted { .. })) > 0);
        assert_eq!(
            count(|observation| matches!(observation, Observation::FinalList(_))),
            history.watchers.len()
        );
    }

    #[test]
    #[ignore = "slow"]
    fn every_damaged_event_is_detected() {
        let history = recorded();
        let mut damaged = 0;
        for (watcher, place) in places(&history, is_event).into_iter().step_by(STEP) {
            for (what, damage) in DAMAGES {
                let mut history = history.clone();
                if damage(&mut history.watchers[watcher].observations, place) {
                    assert!(!problems(&history).is_empty(), "watcher {watcher}, {place}: {what}");
                    damaged += 1;
                }
            }
        }
        assert!(
            damaged >= DAMAGED_MIN,
            "only {damaged} histories were damaged, too few for a result"
        );
    }

    #[test]
    fn compacted_previous_versions_may_be_missing() {
        let mut history = recorded();
        let observations =
            history.watchers.iter_mut().flat_map(|watcher| &mut watcher.observations);
        for observation in observations {
            if let Observation::Event { change, before, requested_compaction } = observation {
                (*before, *requested_compaction) = (None, change.at);
            }
        }
        assert!(problems(&history).is_empty());
    }

    #[test]
    fn lost_acknowledged_changes_are_detected() {
        let history = recorded();
        // The last changes are the fences.
        let last = history.acknowledged.len() - KINDS.len();
        for lost in history.acknowledged[..last].iter().step_by(STEP) {
            let mut history = history.clone();
            for watcher in &mut history.watchers {
                let is_lost = |observation: &Observation| matches!(observation, Observation::Event { change, .. } if change == lost);
                watcher.observations.retain(|observation| !is_lost(observation));
            }
            assert!(!problems(&history).is_empty(), "{lost:?} is lost");
        }
    }

    #[test]
    fn damaged_lists_are_detected() {
        let history = recorded();
        for (watcher, place) in
            places(&history, |observation| matches!(observation, Observation::List { .. }))
        {
            let mut history = history.clone();
            let Observation::List { at, min_revision, .. } =
                &mut history.watchers[watcher].observations[place]
            else {
                unreachable!()
            };
            *min_revision = *at + 1;
            assert!(!problems(&history).is_empty(), "watcher {watcher}: list {place} is old");
        }
        for (watcher, place) in
            places(&history, |observation| matches!(observation, Observation::FinalList(_)))
        {
            let Observation::FinalList(objects) = &history.watchers[watcher].observations[place]
            else {
                unreachable!()
            };
            assert!(!objects.is_empty());
            for key in objects.keys() {
                let mut history = history.clone();
                let mut objects = objects.clone();
                objects.remove(key);
                history.watchers[watcher].observations[place] = Observation::FinalList(objects);
                assert!(!problems(&history).is_empty(), "a list without {key}");
            }
        }
    }

    #[test]
    fn objects_missing_after_all_watchers_relist_are_detected() {
        for is_lost in [false, true] {
            let mut history = recorded();
            history.acknowledged.clear();
            for watcher in &mut history.watchers {
                watcher.observations.truncate(1);
                let [Observation::List { at, objects, .. }] = &watcher.observations[..] else {
                    panic!("a list")
                };
                let (at, mut objects) = (at + 2, objects.clone());
                if is_lost {
                    objects.pop_first().unwrap();
                }
                let list = Observation::List { at, min_revision: at, objects: objects.clone() };
                watcher.observations.extend([
                    Observation::Compacted { at, requested_compaction: at },
                    list,
                    Observation::FinalList(objects),
                ]);
            }
            assert_eq!(problems(&history).len(), if is_lost { history.watchers.len() } else { 0 });
        }
    }

    #[test]
    fn lost_updates_are_detected() {
        let KubernetesHistory { left, .. } = recorded();
        assert!(!left.is_empty());
        for Object { identity, updates, .. } in left {
            let mut history = recorded();
            history.updated.insert(identity, (updates + 1, 0));
            assert!(!problems(&history).is_empty(), "object {identity} lacks an update");
        }
    }
}
