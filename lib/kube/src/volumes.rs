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

/// Returns the volumes whose policy deletes their data, and whose claim is gone or about to go.
pub(crate) fn endangered(deleted: &[Deleted], now: &Surroundings) -> Vec<Endangered> {
    let is_endangered = |volume: &&Object| {
        let (namespace, name) = claim_of(volume);
        let is_its_claim = |it: &Object| {
            it.is("PersistentVolumeClaim") && (it.namespace(), it.name()) == (namespace, name)
        };
        let has_left = |it: &Deleted| {
            is_its_claim(&it.object)
                && it.object.text("/spec/volumeName") == volume.name()
                && it
                    .present
                    .as_ref()
                    .is_none_or(|new| new.text("/spec/volumeName") != volume.name())
        };
        // Also those whose deletion has begun earlier than the user thinks.
        now.namespaces.iter().any(|it| it.name() == namespace && it.is_terminating())
            || now.claims.iter().any(|it| is_its_claim(it) && is_going(it, deleted))
            || deleted.iter().any(has_left)
    };
    let describe = |volume: &Object| {
        let (namespace, name) = claim_of(volume);
        Endangered { volume: volume.name().to_owned(), claim: format!("{namespace}/{name}") }
    };
    let unretained = now.volumes.iter().filter(|it| it.text(POLICY) != "Retain");
    unretained.filter(is_endangered).map(describe).collect()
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

/// Returns the way to bind such a volume again.
pub(crate) fn advice(claim: &Deleted, volumes: &[Object]) -> Option<String> {
    let volume = cut_off(claim, volumes)?.name();
    let (name, namespace, origin) = (claim.object.name(), claim.object.namespace(), &claim.origin);
    Some(format!(
        "the claim {name} was created again without its data, which is on the released volume {volume}. To bind \
         that: scale its workload to 0, run 'kubectl delete pvc {name} -n {namespace}' and then '{}', and \
         scale up again",
        suggest::kube(format!("undelete pvc {name} -n {namespace} {origin} --apply"))
    ))
}
