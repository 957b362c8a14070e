//! Turns a stored object into a manifest that `kubectl apply` takes.

use serde_json::{Map, Value, json};

use crate::object::remove;
use crate::protobuf::UNKNOWN_FIELD;
use crate::resources::Resource;
use crate::view::LAST_APPLIED;
use crate::{Error, Object, invalid, merge_patch};

/// The metadata that a user gives. The rest belongs to the old object: a reference to an owner that is gone
/// would make the garbage collector delete the new one.
const KEPT_METADATA: [&str; 4] = ["name", "namespace", "labels", "annotations"];

/// Fields of a kind that the API server or a controller has set, and that a new object must not have.
const SET_BY_CLUSTER: [(&str, &[&str]); 6] = [
    ("Namespace", &["/spec"]),
    ("Pod", &["/spec/nodeName", "/spec/ephemeralContainers"]),
    ("Deployment", &["/metadata/annotations/deployment.kubernetes.io~1revision"]),
    ("DaemonSet", &["/metadata/annotations/deprecated.daemonset.template.generation"]),
    // With the UID of a claim that is gone, the volume would be released.
    ("PersistentVolume", &["/spec/claimRef/uid", "/spec/claimRef/resourceVersion"]),
    (
        "PersistentVolumeClaim",
        &[
            "/metadata/annotations/pv.kubernetes.io~1bind-completed",
            "/metadata/annotations/pv.kubernetes.io~1bound-by-controller",
            "/metadata/annotations/volume.kubernetes.io~1selected-node",
        ],
    ),
];

/// Fields of a kind that stay as they are in a rollback, because another value would release a volume, or end
/// the ownership of a controller. `""` stands for all kinds.
const KEPT_IN_ROLLBACK: [(&str, &str); 6] = [
    ("", "/metadata/finalizers"),
    ("", "/metadata/ownerReferences"),
    ("PersistentVolume", "/spec/claimRef"),
    ("PersistentVolumeClaim", "/metadata/annotations/pv.kubernetes.io~1bind-completed"),
    ("PersistentVolumeClaim", "/metadata/annotations/pv.kubernetes.io~1bound-by-controller"),
    ("PersistentVolumeClaim", "/spec/volumeName"),
];
/// Fields that the API server refuses to change once they are set. An object that is created again gets new values.
const IMMUTABLE: [(&str, &str); 6] = [
    ("Node", "/spec/podCIDR"),
    ("Node", "/spec/podCIDRs"),
    ("Node", "/spec/providerID"),
    ("Service", "/spec/clusterIP"),
    ("Service", "/spec/clusterIPs"),
    ("Service", "/spec/healthCheckNodePort"),
];
pub(crate) const POLICY: &str = "/spec/persistentVolumeReclaimPolicy";

/// Returns the manifest of an object that is created again.
pub(crate) fn manifest(object: &Object) -> Value {
    let mut json = object.json.clone();
    let resource = Resource::built_in(&format!("{}.{}", object.kind(), object.group()));
    let is_built_in = resource.is_some();
    let mut removed = vec![LAST_APPLIED];
    // Without the subresource, the status of a custom resource is data. With it, the API server ignores it.
    if is_built_in {
        removed.push("/status");
        removed.extend(
            SET_BY_CLUSTER
                .iter()
                .filter(|(kind, _)| *kind == object.kind())
                .flat_map(|(_, it)| *it),
        );
    }
    if object.is("Secret") && object.text("/type") == "kubernetes.io/service-account-token" {
        removed.extend(["/data", "/metadata/annotations/kubernetes.io~1service-account.uid"]);
    }
    removed.into_iter().for_each(|pointer| drop(remove(&mut json, pointer)));
    if is_built_in && object.kind() == "Job" && json["spec"]["manualSelector"] != true {
        remove_job_selector(&mut json);
    }
    if let Value::Object(metadata) = &mut json["metadata"] {
        metadata.retain(|name, value| {
            KEPT_METADATA.contains(&name.as_str()) && *value != Value::Object(Map::new())
        });
    }
    if !object.warnings.is_empty() {
        remove_unknown_fields(&mut json);
    }
    json
}

/// The selector has the UID of the old Job.
fn remove_job_selector(job: &mut Value) {
    remove(job, "/spec/selector");
    for labels in ["/metadata/labels", "/spec/template/metadata/labels"] {
        remove(job, &format!("{labels}/controller-uid"));
        remove(job, &format!("{labels}/batch.kubernetes.io~1controller-uid"));
    }
}

fn remove_unknown_fields(json: &mut Value) {
    match json {
        Value::Object(fields) => {
            fields.retain(|name, _| !name.starts_with(UNKNOWN_FIELD));
            fields.values_mut().for_each(remove_unknown_fields);
        }
        Value::Array(items) => items.iter_mut().for_each(remove_unknown_fields),
        _ => {}
    }
}

/// Returns the manifest that makes `present` as `earlier` was, and notes about it.
pub fn rollback(earlier: &Object, present: &Object) -> Result<(Value, Vec<String>), Error> {
    if let Some(warning) = earlier.warnings.iter().chain(&present.warnings).next() {
        return Err(invalid(format!(
            "{warning}, and kubectl would remove what the manifest lacks"
        )));
    }
    let ([mut wanted, mut now], mut notes) = ([earlier, present].map(manifest), Vec::new());
    for pointer in kept_in_rollback(earlier, present) {
        remove(&mut wanted, pointer);
        remove(&mut now, pointer);
        let value = present.json.pointer(pointer);
        if value != earlier.json.pointer(pointer) {
            notes.push(format!(
                "{} stays as it is now",
                pointer.replace('/', ".").replace("~1", "/")
            ));
        }
        if let Some(value) = value {
            set(&mut wanted, pointer, value);
        }
    }
    if mark_removed(&mut wanted, &now) {
        notes.push(
            "a list has got entries since. kubectl apply removes only those that it has added itself; \
             --apply or 'kubectl replace -f -' removes all"
                .to_owned(),
        );
    }
    Ok((wanted, notes))
}

/// Returns the fields that a rollback leaves as they are.
pub(crate) fn kept_in_rollback(earlier: &Object, present: &Object) -> Vec<&'static str> {
    let kept = KEPT_IN_ROLLBACK.iter().filter(|(kind, _)| kind.is_empty() || present.is(kind));
    let would_delete = present.is("PersistentVolume") && earlier.text(POLICY) != "Retain";
    let immutable = IMMUTABLE
        .iter()
        .filter(|(kind, pointer)| present.is(kind) && present.json.pointer(pointer).is_some());
    kept.chain(immutable)
        .map(|(_, pointer)| *pointer)
        .chain(would_delete.then_some(POLICY))
        .collect()
}

/// Sets the field at a JSON pointer, and creates the objects around it.
pub(crate) fn set(json: &mut Value, pointer: &str, value: &Value) {
    let names = pointer[1..].rsplit('/').map(|name| name.replace("~1", "/"));
    merge_patch(json, &names.fold(value.clone(), |inner, name| json!({ name: inner })));
}

/// Sets the fields that only `now` has to null, which makes kubectl remove them. Returns true if a list whose
/// entries kubectl merges has more of them now.
fn mark_removed(wanted: &mut Value, now: &Value) -> bool {
    match (wanted, now) {
        (Value::Object(wanted), Value::Object(now)) => {
            now.iter().fold(false, |has_more, (name, value)| {
                // Null would also remove the annotations that the manifest never has.
                let absent =
                    if name == "annotations" { Value::Object(Map::new()) } else { Value::Null };
                mark_removed(wanted.entry(name).or_insert(absent), value) | has_more
            })
        }
        (Value::Array(wanted), Value::Array(now)) => now.iter().fold(false, |has_more, entry| {
            let merge_key = ["mountPath", "containerPort", "port", "name"]
                .into_iter()
                .find(|key| entry.get(key).is_some());
            let Some(key) = merge_key else { return has_more };
            let same = wanted.iter_mut().find(|other| other[key] == entry[key]);
            same.is_none_or(|same| mark_removed(same, entry)) | has_more
        }),
        _ => false,
    }
}
