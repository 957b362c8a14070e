//! Finds the volumes whose data a deletion endangers or has cut off from its claim, and the workloads that need
//! a claim.

use base::suggest;

use crate::Object;
use crate::findings::{Deleted, Surroundings};
use crate::manifest::POLICY;

/// The merge patch that keeps the data of a volume when its claim goes.
pub const RETAIN: &str = r#"{"spec":{"persistentVolumeReclaimPolicy":"Retain"}}"#;

/// The places at which Pods, CronJobs and the other workloads list their volumes.
const POD_VOLUMES: [&str; 3] = [
    "/spec/volumes",
    "/spec/jobTemplate/spec/template/spec/volumes",
    "/spec/template/spec/volumes",
];

#[derive(Clone)]
pub struct Endangered {
    pub volume: String,
    /// `NAMESPACE/NAME`.
    pub claim: String,
}

/// Returns the namespace and the name.
pub(crate) fn claim_of(volume: &Object) -> (&str, &str) {
    (volume.text("/spec/claimRef/namespace"), volume.text("/spec/claimRef/name"))
}

/// True if a claim is terminating, or soon will be because all its owners were deleted.
pub(crate) fn is_going(claim: &Object, deleted: &[Deleted]) -> bool {
    let is_deleted = |uid: &str| {
        let has_uid = |object: &Object| object.text("/metadata/uid") == uid;
        // With --to or --from-backup, the user can name an object that was never deleted.
        deleted.iter().any(|it| {
            has_uid(&it.object)
                && it.present.as_ref().is_none_or(|now| !has_uid(now) || now.is_terminating())
        })
    };
    claim.is_terminating()
        || claim.owner_uids().next().is_some() && claim.owner_uids().all(is_deleted)
}

/// True if the volume's data is deleted together with its claim.
#[must_use]
pub fn is_unprotected(volume: &Object) -> bool {
    volume.text(POLICY) != "Retain" && !volume.text("/spec/claimRef/name").is_empty()
}

/// True if the policy of a deleted volume has taken effect. It does so only once the volume is released.
pub(crate) fn was_erased(last_version: &Object) -> bool {
    is_unprotected(last_version)
        && ["Released", "Failed"].contains(&last_version.text("/status/phase"))
}

fn is_claim_of(volume: &Object, claim: &Object) -> bool {
    claim.is("PersistentVolumeClaim") && claim_of(volume) == (claim.namespace(), claim.name())
}

/// Returns a test for the objects that are the volume's claim, or own or mount it. Whatever has deleted such an object
/// may delete the claim next, and by then no Pod holds it.
pub fn is_user_of(volume: &Object, claims: &[Object]) -> impl Fn(&Object) -> bool {
    let claim = claim_of(volume);
    let owners: Vec<&str> =
        claims.iter().filter(|it| is_claim_of(volume, it)).flat_map(Object::owner_uids).collect();
    move |object| {
        is_claim_of(volume, object)
            || mounts(object, claim)
            || owners.contains(&object.text("/metadata/uid"))
    }
}

/// Returns the unprotected volumes that have lost a user, and those that are terminating, or whose claim or namespace is.
pub fn endangered(now: &Surroundings, has_lost_user: impl Fn(&Object) -> bool) -> Vec<Endangered> {
    let mut endangered = Vec::new();
    for volume in now.volumes.iter().filter(|it| is_unprotected(it)) {
        let (namespace, name) = claim_of(volume);
        let is_terminating = volume.is_bound_volume() && volume.is_terminating()
            || now.claims.iter().any(|it| is_claim_of(volume, it) && it.is_terminating())
            || now.namespaces.iter().any(|it| it.name() == namespace && it.is_terminating());
        if is_terminating || has_lost_user(volume) {
            endangered.push(Endangered {
                volume: volume.name().to_owned(),
                claim: format!("{namespace}/{name}"),
            });
        }
    }
    endangered
}

/// Like [`endangered`], for the objects of a plan.
pub(crate) fn endangered_by(deleted: &[Deleted], now: &Surroundings) -> Vec<Endangered> {
    let is_gone = |one: &&Deleted| one.present.as_ref().is_none_or(Object::is_terminating);
    endangered(now, |volume| {
        let is_user = is_user_of(volume, &now.claims);
        deleted.iter().filter(is_gone).any(|it| is_user(&it.object))
            || deleted.iter().any(|it| cut_off(it, std::slice::from_ref(volume)).is_some())
            || now.claims.iter().any(|it| is_claim_of(volume, it) && is_going(it, deleted))
    })
}

/// Returns the volume of a claim if only its object is being deleted. Once that is gone, the volume can come back
/// with its data.
pub(crate) fn retained_and_terminating<'a>(
    claim: &Object,
    volumes: &'a [Object],
) -> Option<&'a Object> {
    if !claim.is("PersistentVolumeClaim") {
        return None;
    }
    let volume = volumes.iter().find(|it| it.name() == claim.text("/spec/volumeName"))?;
    (volume.is_terminating() && volume.text(POLICY) == "Retain").then_some(volume)
}

/// True if `claim` is a claim without which `object` must not start. There is no telling what the operator of a
/// custom resource mounts, so such a resource needs all claims of its namespace.
#[must_use]
pub fn may_need(object: &Object, claim: &Object) -> bool {
    claim.is("PersistentVolumeClaim")
        && object.namespace() == claim.namespace()
        && (!object.is_built_in() || mounts(object, (claim.namespace(), claim.name())))
}

/// True if the Pods of a workload mount this claim.
pub(crate) fn mounts(workload: &Object, (namespace, claim): (&str, &str)) -> bool {
    if workload.namespace() != namespace {
        return false;
    }
    let mut volumes = POD_VOLUMES.iter().flat_map(|pointer| workload.list(pointer));
    if volumes.any(|it| it["persistentVolumeClaim"]["claimName"] == claim) {
        return true;
    }

    // A StatefulSet names its claims TEMPLATE-SET-ORDINAL.
    let first = workload.json["spec"]["ordinals"]["start"].as_i64().unwrap_or(0);
    let replicas = workload.json["spec"]["replicas"].as_i64().unwrap_or(1);
    workload.list("/spec/volumeClaimTemplates").iter().any(|template| {
        let template = template["metadata"]["name"].as_str().unwrap_or_default();
        let ordinal = claim.strip_prefix(&format!("{template}-{}-", workload.name()));
        let ordinal = ordinal.and_then(|it| it.parse::<i64>().ok());
        ordinal.is_some_and(|it| (first..first.saturating_add(replicas)).contains(&it))
    })
}

/// Returns the volume of a deleted claim whose name another claim has now, as a StatefulSet makes one.
fn cut_off<'a>(claim: &Deleted, volumes: &'a [Object]) -> Option<&'a Object> {
    let (old, new) = (&claim.object, claim.present.as_ref()?);
    let name = old.text("/spec/volumeName");
    let is_replaced = old.is("PersistentVolumeClaim") && new.text("/spec/volumeName") != name;
    let is_left = |it: &&Object| it.name() == name && claim_of(it) == (old.namespace(), old.name());
    volumes.iter().find(is_left).filter(|_| is_replaced)
}

/// Returns the way to bind such a volume again, or says that it is gone.
pub(crate) fn advice(claim: &Deleted, volumes: &[Object]) -> Option<String> {
    let volume = claim.object.text("/spec/volumeName");
    if cut_off(claim, volumes).is_none() {
        let is_replaced = claim.object.is("PersistentVolumeClaim")
            && !["", claim.present.as_ref()?.text("/spec/volumeName")].contains(&volume);
        let name = claim.object.name();
        return is_replaced.then(|| format!("LOST: the claim {name} was created again, and its old volume {volume} is gone or taken"));
    }
    let (name, namespace, origin) = (claim.object.name(), claim.object.namespace(), &claim.origin);
    Some(format!(
        "the claim {name} was created again without its data, which is on the released volume {volume}. To bind \
         that: scale its workload to 0, run 'kubectl delete pvc {name} -n {namespace}' and then '{}', and \
         scale up again",
        suggest::kube(format!("undelete pvc {name} -n {namespace} {origin} --apply"))
    ))
}
