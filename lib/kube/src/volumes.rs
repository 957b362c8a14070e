//! Finds the volumes whose data a deletion endangers, or has cut off from its claim.

use crate::Object;
use crate::manifest::POLICY;
use crate::undelete::{Deleted, Surroundings};

/// The merge patch that keeps the data of a volume when its claim goes.
pub const RETAIN: &str = r#"{"spec":{"persistentVolumeReclaimPolicy":"Retain"}}"#;

fn claim_of(volume: &Object) -> (&str, &str) {
    (volume.text("/spec/claimRef/namespace"), volume.text("/spec/claimRef/name"))
}

/// Returns the names of the volumes that would be deleted with a claim or a namespace that is still terminating.
pub(crate) fn endangered(deleted: &[Deleted], now: &Surroundings) -> Vec<String> {
    // Also those whose deletion has begun earlier than the user thinks.
    let terminating = || now.claims.iter().chain(&now.namespaces).filter(|it| it.is_terminating());
    let volumes = &now.volumes;
    let is_endangered = |volume: &&Object| {
        let (namespace, name) = claim_of(volume);
        volume.text(POLICY) != "Retain"
            && terminating().any(|it| {
                it.is("Namespace") && it.name() == namespace
                    || it.is("PersistentVolumeClaim")
                        && (it.namespace(), it.name()) == (namespace, name)
            })
    };
    let replaced = deleted
        .iter()
        .filter_map(|it| cut_off(it, volumes))
        .filter(|it| it.text(POLICY) != "Retain");
    volumes.iter().filter(is_endangered).chain(replaced).map(|it| it.name().to_owned()).collect()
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
         that: scale its workload to 0, run 'kubectl delete pvc {name} -n {namespace}' and then 'kvctl kube \
         undelete pvc {name} -n {namespace} {origin} --apply', and scale up again"
    ))
}
