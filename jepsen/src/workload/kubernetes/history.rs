//! History of the Kubernetes workload.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result};
use proto::KeyValue;
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Object {
    /// Unique number of the object.
    pub(super) identity: u64,
    pub(super) updates: u64,
    /// Mod revision of its key.
    pub(super) modified: i64,
}

impl Object {
    pub(super) fn value(self) -> Vec<u8> {
        format!("{} {}", self.identity, self.updates).into()
    }

    pub(super) fn of(kv: &KeyValue) -> Result<Self> {
        let text = std::str::from_utf8(&kv.value)?;
        let (identity, updates) = text.split_once(' ').context("a value that no client wrote")?;
        let (identity, updates) = (identity.parse()?, updates.parse()?);
        Ok(Self { identity, updates, modified: kv.mod_revision })
    }
}

/// Objects by key.
pub(super) type Objects = BTreeMap<String, Object>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Change {
    /// Revision of the change.
    pub(super) at: i64,
    pub(super) key: String,
    /// Object after the change; `None` if it was deleted.
    pub(super) after: Option<Object>,
}

impl Change {
    /// Returns the last change of an existing object.
    pub(super) fn to(key: String, object: Object) -> Self {
        Self { at: object.modified, key, after: Some(object) }
    }
}

/// Outcome of an attempt to change an object.
#[derive(Clone, Copy, Debug)]
pub(super) enum ChangeOutcome {
    /// Applied at this revision.
    Applied(i64),
    /// Not applied: another client had changed the object first.
    Conflict,
    Unknown,
}

/// Part of what a watcher receives.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Observation {
    /// List as of revision `at`, with which the copy starts again. `min_revision` is the highest revision
    /// that any client had seen when the list was requested.
    List { at: i64, min_revision: i64, objects: Objects },
    /// Change, with the object before it. That may be missing if a compaction up to
    /// `requested_compaction` has removed it.
    Event { change: Change, before: Option<Object>, requested_compaction: i64 },
    /// Progress notification: all events up to this revision have been sent.
    Progress(i64),
    /// The watch was canceled, because its next revision is compacted; `at` is the compacted
    /// revision, and `requested_compaction` the highest one whose compaction was requested.
    Compacted { at: i64, requested_compaction: i64 },
    /// An answer that cannot be parsed.
    Unparsable(String),
    /// List at the end of the round, as of the revision that the copy has reached.
    FinalList(Objects),
}

impl Observation {
    /// Returns the revision that the copy has reached after this, from the one before. 0: it must
    /// list again.
    pub(super) fn revision_after(&self, revision: i64) -> i64 {
        match self {
            Self::List { at, .. } => *at,
            Self::Event { change: Change { at, .. }, .. } | Self::Progress(at) => revision.max(*at),
            Self::Compacted { .. } => 0,
            Self::Unparsable(_) | Self::FinalList(_) => revision,
        }
    }
}

/// Client that keeps a copy of all objects of a kind, with lists and watches at one member, and
/// what it received.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Watcher {
    pub(super) member: usize,
    /// Prefix of the objects' keys.
    pub(super) kind: String,
    pub(super) observations: Vec<Observation>,
}

impl Watcher {
    /// Returns the revision that the copy has reached.
    pub(super) fn revision(&self) -> i64 {
        self.observations
            .iter()
            .fold(0, |revision, observation| observation.revision_after(revision))
    }
}

/// History of the workload: changes, and what the watchers received.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct KubernetesHistory {
    identities: u64,
    /// Number of acknowledged and of unanswered updates, by identity, of the objects that existed
    /// when the round began or were created since.
    pub(super) updated: BTreeMap<u64, (u64, u64)>,
    /// Deletions without an answer: the identity, and the revision that the object was required to
    /// have.
    pub(super) unanswered_deletions: BTreeSet<(u64, i64)>,
    /// Changes that were acknowledged in this round.
    pub(super) acknowledged: Vec<Change>,
    /// Watchers of this round.
    pub(super) watchers: Vec<Watcher>,
    /// Objects that existed at the end of the last round.
    pub(super) left: Vec<Object>,
    /// Highest revision that any client has seen.
    #[serde(skip)]
    pub(super) latest: i64,
    /// Highest revision whose compaction was requested.
    #[serde(skip)]
    pub(super) requested_compaction: i64,
    pub(crate) changes: u64,
    /// Changes that were not applied, because another client was first.
    pub(crate) conflicts: u64,
    pub(crate) events: u64,
    pub(crate) lists: u64,
    pub(crate) compactions: u64,
}

impl KubernetesHistory {
    /// Removes the history of earlier rounds. For objects that still exist, it keeps the numbers of
    /// updates and the deletions without an answer.
    pub(super) fn begin_round(&mut self) {
        self.watchers.clear();
        self.acknowledged.clear();
        let left: BTreeSet<u64> = self.left.iter().map(|object| object.identity).collect();
        self.updated.retain(|identity, _| left.contains(identity));
        self.unanswered_deletions.retain(|(identity, _)| left.contains(identity));
    }

    pub(super) fn new_identity(&mut self) -> u64 {
        self.identities += 1;
        self.identities
    }

    /// Records the outcome of an attempt to write or delete an object.
    pub(super) fn record_change(
        &mut self,
        key: String,
        object: Object,
        deletes: bool,
        outcome: ChangeOutcome,
    ) {
        let Object { identity, updates, .. } = object;
        let is_update = updates > 0 && !deletes;
        match outcome {
            ChangeOutcome::Applied(at) => {
                let after = (!deletes).then_some(Object { modified: at, ..object });
                self.acknowledged.push(Change { at, key, after });
                self.changes += 1;
            }
            ChangeOutcome::Conflict => self.conflicts += 1,
            ChangeOutcome::Unknown if deletes => {
                self.unanswered_deletions.insert((identity, object.modified));
            }
            ChangeOutcome::Unknown => {}
        }
        if is_update {
            let (acknowledged, unanswered) = self.updated.entry(identity).or_default();
            *acknowledged += u64::from(matches!(outcome, ChangeOutcome::Applied(_)));
            *unanswered += u64::from(matches!(outcome, ChangeOutcome::Unknown));
        }
    }

    /// Records that a client has seen this revision.
    pub(super) fn record_revision(&mut self, revision: i64) {
        self.latest = self.latest.max(revision);
    }

    pub(super) fn record_compaction_request(&mut self, revision: i64) {
        self.requested_compaction = self.requested_compaction.max(revision);
    }

    /// Adds a watcher and returns its index.
    pub(super) fn add_watcher(&mut self, member: usize, kind: String) -> usize {
        self.watchers.push(Watcher { member, kind, observations: Vec::new() });
        self.watchers.len() - 1
    }

    pub(super) fn record_observation(&mut self, watcher: usize, observation: Observation) {
        self.record_revision(observation.revision_after(0));
        self.events += u64::from(matches!(observation, Observation::Event { .. }));
        self.lists += u64::from(matches!(observation, Observation::List { .. }));
        self.watchers[watcher].observations.push(observation);
    }
}
