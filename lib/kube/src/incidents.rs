//! Groups deletions into incidents.
//!
//! A deletion belongs to the incident in which the deletion of its namespace, CRD, owner or Helm release was
//! requested. Any other joins the latest incident, or starts a new one after a pause of more than 10 seconds.
//!
//! Routine deletions and hooks neither start an incident nor keep one open. An object that is newer than an incident
//! does not keep it open either, or a trickle of temporary objects would join all incidents into one.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use base::routine_kinds::RoutineKind;

use crate::Object;
use crate::order::rank;
use crate::resources::{DEFINITIONS, Place, counted};

/// Twice the longest pause that was measured between the deletions of one command.
pub const PAUSE_MS: u64 = 10_000;
/// Kinds that a summary names before it counts the rest.
const KINDS_MAX: usize = 3;
/// The kinds whose loss matters most.
const NAMED_FIRST: [&str; 3] = ["Namespace", "PersistentVolumeClaim", "PersistentVolume"];

/// The beginning of one object's deletion.
#[derive(Clone, Debug, Default)]
pub struct Deletion {
    /// The key without the prefix of the API server.
    pub path: String,
    /// As kubectl prints it.
    pub name: String,
    pub kind: String,
    /// Empty if the object cannot be read.
    pub uid: String,
    pub owners: Vec<String>,
    /// `NAMESPACE/NAME` of the Helm release that the object is a part or a record of.
    pub release: Option<String>,
    pub is_release_record: bool,
    pub is_routine: bool,
    pub can_start_incident: bool,
    pub create_revision: i64,
    pub revision: i64,
    pub time_ms: i64,
    /// The revision at which the deletion ended. `None` while the object is terminating.
    pub ended: Option<i64>,
    /// True if the object was alive again at that revision.
    pub was_called_off: bool,
}

/// The request that has led to a deletion.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cause {
    /// An incident is known by the revision of its first deletion.
    pub incident: Option<i64>,
    /// The revision at which the object, or what took it along, was deleted.
    pub requested: i64,
}

/// Something whose deletion takes other objects along.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Parent<'a> {
    Owner(&'a str),
    Namespace(&'a str),
    /// The group and the plural.
    Definition(&'a str, &'a str),
    Release(&'a str),
}

/// Returns the cause of each deletion. They must be in the order of their revisions.
pub fn group<'a>(deletions: impl IntoIterator<Item = &'a Deletion>) -> Vec<Cause> {
    let mut causes = Vec::new();
    let mut parents: BTreeMap<Parent<'a>, (&Deletion, Cause)> = BTreeMap::new();
    // The latest incident, and the time of its last deletion.
    let mut latest: Option<(i64, i64)> = None;

    for deletion in deletions {
        let ongoing = latest
            .filter(|(_, last_ms)| deletion.time_ms.abs_diff(*last_ms) <= PAUSE_MS)
            .map(|(incident, _)| incident);
        let inherited = inherited_cause(deletion, &parents);
        let cause = inherited.unwrap_or(Cause {
            incident: ongoing.or(deletion.can_start_incident.then_some(deletion.revision)),
            requested: deletion.revision,
        });

        let is_newer = cause.incident.is_some_and(|incident| deletion.create_revision > incident);
        // The stragglers of a slow namespace do not reopen its incident for unrelated deletions.
        if deletion.can_start_incident
            && !is_newer
            && (inherited.is_none() || cause.incident == ongoing)
        {
            latest = cause.incident.map(|incident| (incident, deletion.time_ms)).or(latest);
        }

        parents.extend(deletion.as_parent().map(|parent| (parent, (deletion, cause))));
        causes.push(cause);
    }
    causes
}

fn inherited_cause<'a>(
    deletion: &'a Deletion,
    parents: &BTreeMap<Parent<'a>, (&Deletion, Cause)>,
) -> Option<Cause> {
    let causes = deletion.parents().filter_map(|name| {
        let (parent, cause) = parents.get(&name)?;
        // An owner goes before its dependents. The others go last, and their names can be used again.
        let is_in_effect = matches!(name, Parent::Owner(_)) && !parent.was_called_off
            || parent.ended.is_none_or(|ended| deletion.revision < ended);
        is_in_effect.then_some(*cause)
    });
    // The loss of a claim is an incident even if its owner's deletion was routine.
    let has_data = deletion.kind == "PersistentVolumeClaim";
    causes.filter(|it| it.incident.is_some() || !has_data).max_by_key(|it| it.requested)
}

impl Deletion {
    /// `object` is its last living version, if that can be read. `is_under_way` is true if it outlasts `revision`.
    #[must_use]
    pub fn new(
        place: Place<'_>,
        object: Option<&Object>,
        revision: i64,
        is_under_way: bool,
    ) -> Self {
        let ended = (!is_under_way).then_some(revision);
        let of_key = Self { path: place.path(), revision, ended, ..Self::default() };
        let Some(object) = object else {
            let kind = if place.folder == "secrets" { "Secret" } else { "unreadable object" };
            return Self {
                name: place.to_string(),
                kind: kind.to_owned(),
                is_routine: RoutineKind::of(&of_key.path) == Some(RoutineKind::Bookkeeping),
                can_start_incident: RoutineKind::of(&of_key.path).is_none(),
                ..of_key
            };
        };
        Self {
            name: object.full_name(),
            kind: object.kind().to_owned(),
            uid: object.text("/metadata/uid").to_owned(),
            owners: object.owner_uids().map(str::to_owned).collect(),
            release: object.release(),
            is_release_record: object.release_status().is_some(),
            is_routine: object.is_routine(&of_key.path),
            can_start_incident: object.can_start_incident(&of_key.path, is_under_way),
            ..of_key
        }
    }

    #[must_use]
    pub fn place(&self) -> Place<'_> {
        Place::of(&self.path).unwrap_or(Place { folder: "", namespace: "", name: &self.path })
    }

    fn parents(&self) -> impl Iterator<Item = Parent<'_>> {
        let place = self.place();
        let definition = place.folder.split_once('/');
        let owners = self.owners.iter().map(|uid| Parent::Owner(uid));
        owners
            .chain([Parent::Namespace(place.namespace)])
            .chain(definition.map(|(group, plural)| Parent::Definition(group, plural)))
            .chain(self.release.as_deref().map(Parent::Release))
    }

    /// Returns the names by which other objects refer to this one.
    fn as_parent(&self) -> impl Iterator<Item = Parent<'_>> {
        let owner = (!self.uid.is_empty()).then_some(Parent::Owner(&self.uid));
        owner.into_iter().chain(self.as_container())
    }

    fn as_container(&self) -> Option<Parent<'_>> {
        let Place { folder, name, .. } = self.place();
        match folder {
            "namespaces" => Some(Parent::Namespace(name)),
            DEFINITIONS => {
                name.split_once('.').map(|(plural, group)| Parent::Definition(group, plural))
            }
            _ if self.is_release_record && self.can_start_incident => {
                self.release.as_deref().map(Parent::Release)
            }
            _ => None,
        }
    }

    fn title(&self) -> String {
        let Place { namespace, name, .. } = self.place();
        match self.as_container() {
            Some(Parent::Release(release)) => format!("Helm release {release}"),
            Some(Parent::Definition(..)) => format!("CRD {name}"),
            _ if namespace.is_empty() => format!("{} {name}", self.kind),
            _ => format!("{} {namespace}/{name}", self.kind),
        }
    }
}

/// Says what an incident has deleted, as in `Namespace shop: 1 Deployment, 2 Secrets`.
#[must_use]
pub fn summary(deletions: &[&Deletion]) -> String {
    let listed = || deletions.iter().filter(|it| !it.is_routine);
    let Some(subject) = listed().min_by_key(|it| {
        (it.kind != "Namespace", it.as_container().is_none(), precedence(&it.kind))
    }) else {
        return String::new();
    };

    // Of the other kinds, workloads come first, because users know an application by them.
    let mut counts = BTreeMap::new();
    for other in listed().filter(|it| it.path != subject.path) {
        *counts
            .entry((precedence(&other.kind), Reverse(rank(&other.kind)), other.kind.as_str()))
            .or_insert(0) += 1;
    }
    if counts.is_empty() {
        return subject.title();
    }

    let named = counts.iter().take(KINDS_MAX).map(|((_, _, kind), count)| counted(*count, kind));
    let named = named.collect::<Vec<_>>().join(", ");
    let more = match counts.values().skip(KINDS_MAX).sum::<usize>() {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    let separator = if subject.as_container().is_some() { ":" } else { "," };
    format!("{}{separator} {named}{more}", subject.title())
}

fn precedence(kind: &str) -> usize {
    NAMED_FIRST.iter().position(|first| *first == kind).unwrap_or(NAMED_FIRST.len())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Each deletion has its second as its revision.
    fn deleted(second: i64, path: &str, kind: &str, mut metadata: Value) -> Deletion {
        let place = Place::of(path).unwrap();
        metadata["uid"] = place.name.into();
        metadata["name"] = place.name.into();
        metadata["namespace"] = place.namespace.into();
        let json = json!({ "apiVersion": "v1", "kind": kind, "metadata": metadata });
        let deletion =
            Deletion::new(place, Some(&Object { json, warnings: Vec::new() }), second, false);
        Deletion { time_ms: second * 1000, ..deletion }
    }

    fn secret(second: i64, namespace: &str) -> Deletion {
        deleted(second, &format!("secrets/{namespace}/s{second}"), "Secret", json!({}))
    }

    fn incidents(deletions: &[Deletion]) -> Vec<i64> {
        group(deletions).iter().map(|it| it.incident.unwrap_or(0)).collect()
    }

    #[test]
    fn a_pause_ends_an_incident() {
        let deletions = [1, 6, 16, 27, 28].map(|second| secret(second, "shop"));
        assert_eq!(incidents(&deletions), [1, 1, 1, 27, 27]);
        assert_eq!(summary(&[&deletions[0], &deletions[1]]), "Secret shop/s1, 1 Secret");
    }

    #[test]
    fn a_trickle_of_temporary_objects_does_not_join_incidents() {
        let temporary = |second| Deletion { create_revision: second - 2, ..secret(second, "ci") };
        let deletions = [
            secret(1, "shop"),
            temporary(8),
            temporary(16),
            secret(24, "shop"),
            secret(32, "shop"),
        ];
        assert_eq!(incidents(&deletions), [1, 1, 16, 16, 16]);
    }

    #[test]
    fn routine_deletions_and_hooks_neither_start_nor_prolong_an_incident() {
        let controlled = json!({ "ownerReferences": [{ "controller": true, "uid": "set" }] });
        let hook = json!({ "annotations": { "helm.sh/hook": "pre-upgrade" } });
        let pruned = json!({ "labels": { "owner": "helm", "name": "pg", "status": "failed" } });
        let deletions = [
            deleted(0, "secrets/shop/pg.v1", "Secret", pruned),
            deleted(1, "serviceaccounts/shop/migrate", "ServiceAccount", hook),
            secret(2, "shop"),
            deleted(10, "pods/shop/web", "Pod", controlled),
            secret(18, "shop"),
        ];
        assert_eq!(incidents(&deletions), [0, 0, 2, 2, 18]);
    }

    #[test]
    fn a_summary_begins_with_namespaces_and_claims() {
        let deletions = [
            ("cronjobs/data/dump", "CronJob"),
            ("secrets/data/key", "Secret"),
            ("persistentvolumeclaims/data/db", "PersistentVolumeClaim"),
            ("namespaces/data", "Namespace"),
            ("namespaces/shop", "Namespace"),
        ];
        let deletions = deletions.map(|(path, kind)| deleted(1, path, kind, json!({})));
        let all = deletions.each_ref();
        assert_eq!(
            summary(&all),
            "Namespace data: 1 Namespace, 1 PersistentVolumeClaim, 1 CronJob and 1 more"
        );
        assert_eq!(summary(&all[..3]), "PersistentVolumeClaim data/db, 1 CronJob, 1 Secret");
    }

    #[test]
    fn a_slow_namespace_keeps_its_contents_and_takes_nothing_else() {
        let namespace = deleted(1, "namespaces/shop", "Namespace", json!({}));
        let deletions = [
            Deletion { ended: Some(111), ..namespace },
            secret(50, "other"),
            secret(51, "shop"),
            secret(110, "shop"),
            secret(112, "other"),
            secret(200, "shop"),
        ];
        assert_eq!(incidents(&deletions), [1, 50, 1, 1, 112, 200]);
        assert_eq!(group(&deletions)[3].requested, 1);
    }

    #[test]
    fn an_owner_takes_nothing_along_after_its_deletion_is_called_off() {
        let owner = deleted(1, "example.org/widgets/shop/one", "Widget", json!({}));
        let owned = |second| {
            deleted(
                second,
                "secrets/shop/key",
                "Secret",
                json!({ "ownerReferences": [{ "uid": "one" }] }),
            )
        };
        let deletions =
            [Deletion { ended: Some(40), was_called_off: true, ..owner }, owned(30), owned(60)];
        assert_eq!(incidents(&deletions), [1, 1, 60]);
    }

    #[test]
    fn definitions_owners_and_releases_keep_their_objects() {
        let path = format!("{DEFINITIONS}/widgets.example.org");
        let definition = deleted(1, &path, "CustomResourceDefinition", json!({}));
        let owned = json!({ "ownerReferences": [{ "controller": true, "uid": "one" }] });
        let labels = json!({ "labels": { "owner": "helm", "name": "pg", "status": "deployed" } });
        let part = json!({ "annotations": {
            "meta.helm.sh/release-name": "pg", "meta.helm.sh/release-namespace": "shop",
        } });
        let deletions = [
            Deletion { ended: Some(31), ..definition },
            deleted(30, "example.org/widgets/shop/one", "Widget", json!({})),
            deleted(60, "secrets/shop/key", "Secret", owned),
            Deletion { ended: Some(150), ..deleted(100, "secrets/shop/pg.v1", "Secret", labels) },
            deleted(140, "statefulsets/shop/pg", "StatefulSet", part.clone()),
            deleted(300, "configmaps/shop/kept", "ConfigMap", part),
        ];
        assert_eq!(incidents(&deletions), [1, 1, 1, 100, 100, 300]);

        let all: Vec<_> = deletions.iter().collect();
        assert_eq!(summary(&all[..3]), "CRD widgets.example.org: 1 Widget, 1 Secret");
        assert_eq!(summary(&all[3..5]), "Helm release shop/pg: 1 StatefulSet");
    }
}
