//! Finds what the garbage collector deletes once an object is gone.

use std::collections::BTreeSet;

use kube::findings::Deleted;
use kube::resources::counted;
use kube::undelete::{Terminating, name_some};
use kube::{Detail, Object};

use crate::failure::Failure;
use crate::operations::kube::store::{Decoder, Source};
use crate::print;

struct Dependent {
    name: String,
    uid: String,
    owners: Vec<String>,
    is_claim: bool,
}

pub(super) async fn warn(
    owner: &Object,
    source: &mut Source,
    decoder: &Decoder,
) -> Result<(), Failure> {
    let mut owned = Vec::new();
    let mut unreadable = 0;
    let visit = |kv: proto::KeyValue| {
        let is_in_reach = decoder
            .place(&kv.key)
            .is_some_and(|it| ["", it.namespace].contains(&owner.namespace()));
        if is_in_reach {
            match decoder.try_decode(&kv, Detail::Metadata) {
                Ok(object) => owned.extend(Dependent::of(&object)),
                Err(_) => unreadable += 1,
            }
        }
        Ok(())
    };
    source.each(decoder.below(""), None, visit).await?;

    let names = doomed(owner, owned);
    if !names.is_empty() {
        print::kvctl_note(&format!(
            "warning: once it is gone, the garbage collector deletes the {} that it owns: {}",
            counted(names.len(), "object"),
            name_some(&names)
        ));
    }
    if unreadable > 0 {
        print::kvctl_note(&format!(
            "it may also own objects that cannot be read ({unreadable}); see --encryption-config"
        ));
    }
    Ok(())
}

/// Returns the Secrets, ConfigMaps and Services of deleted custom resources that the garbage collector has
/// yet to reach. They can come back only after it has, because their owners return with new UIDs.
pub(super) async fn uncollected(
    deleted: &[Deleted],
    source: &mut Source,
    decoder: &Decoder,
) -> Result<Vec<Terminating>, Failure> {
    let owners = deleted.iter().filter(|it| it.present.is_none() && may_own_state(it));
    let gone: BTreeSet<&str> = owners.map(|it| it.object.text("/metadata/uid")).collect();
    let mut uncollected = Vec::new();
    if gone.is_empty() {
        return Ok(uncollected);
    }

    let mut visit = |kv: proto::KeyValue| {
        if let Some(place) = decoder.place(&kv.key)
            && let Ok(object) = decoder.try_decode(&kv, Detail::Metadata)
            && !object.is_terminating()
            && object.owner_uids().next().is_some()
            && object.owner_uids().all(|uid| gone.contains(uid))
        {
            uncollected.push(Terminating { path: place.path(), object });
        }
        Ok(())
    };
    for folder in ["secrets/", "configmaps/", "services/specs/"] {
        source.each(decoder.below(folder), None, &mut visit).await?;
    }
    Ok(uncollected)
}

/// True for a custom resource whose dependents come back with it.
pub(super) fn may_own_state(deleted: &Deleted) -> bool {
    !deleted.object.is_built_in() && !deleted.object.is_routine(&deleted.path)
}

impl Dependent {
    fn of(object: &Object) -> Option<Self> {
        let owners: Vec<String> = object.owner_uids().map(str::to_owned).collect();
        (!owners.is_empty()).then(|| Self {
            name: object.full_name(),
            uid: object.text("/metadata/uid").to_owned(),
            owners,
            is_claim: object.is("PersistentVolumeClaim"),
        })
    }
}

/// Returns the names of the objects that lose all their owners, directly or in turn. Claims come first.
fn doomed(owner: &Object, mut owned: Vec<Dependent>) -> Vec<String> {
    let mut gone = BTreeSet::from([owner.text("/metadata/uid").to_owned()]);
    let mut doomed = Vec::new();
    loop {
        let orphans: Vec<_> =
            owned.extract_if(.., |it| it.owners.iter().all(|uid| gone.contains(uid))).collect();
        if orphans.is_empty() {
            break;
        }
        gone.extend(orphans.iter().map(|it| it.uid.clone()));
        doomed.extend(orphans);
    }
    doomed.sort_by_key(|it| !it.is_claim);
    doomed.into_iter().map(|it| it.name).collect()
}
