//! The bodies of the requests with which `--apply` makes an object exactly as it was.
//!
//! An object is created with its annotations and finalizers, but without owners, whose new UIDs are not known
//! yet. The API server gives all its fields to the manager of that request, so the old `managedFields` are
//! patched back last. Until then, [`FIELD_MANAGER`] marks the object as unfinished.

use serde_json::{Value, json};

use crate::Object;
use crate::manifest::{kept_in_rollback, set};
use crate::object::remove;
use crate::view::LAST_APPLIED;

pub const FIELD_MANAGER: &str = "kvctl-undelete";

/// True if an interrupted run has left the object without its owners or its field managers.
#[must_use]
pub fn is_unfinished(object: &Object) -> bool {
    object.list("/metadata/managedFields").iter().any(|entry| entry["manager"] == FIELD_MANAGER)
}

/// Adds to a manifest what `kubectl apply` could not preserve.
#[must_use]
pub fn creation(manifest: &Value, original: &Object) -> Value {
    let mut body = manifest.clone();
    for pointer in [LAST_APPLIED, "/metadata/finalizers"] {
        if let Some(value) = original.json.pointer(pointer) {
            set(&mut body, pointer, value);
        }
    }
    body
}

/// Returns the merge patch with the field managers of `original`. `uids` are the old and the new UID of each owner.
#[must_use]
pub fn field_managers(original: &Object, uids: &[(String, String)]) -> Value {
    let mut entries = original.list("/metadata/managedFields").to_vec();
    for entry in &mut entries {
        let Some(Value::Object(owners)) =
            entry.pointer_mut("/fieldsV1/f:metadata/f:ownerReferences")
        else {
            continue;
        };
        for (old, new) in uids {
            let key = |uid: &str| format!("k:{}", json!({ "uid": uid }));
            if let Some(fields) = owners.remove(&key(old)) {
                owners.insert(key(new), fields);
            }
        }
    }
    // An empty list would change nothing; one empty entry removes all.
    if entries.is_empty() {
        entries.push(json!({}));
    }
    json!({ "metadata": { "managedFields": entries } })
}

/// Returns the body that replaces `present` by its earlier version.
#[must_use]
pub fn replacement(earlier: &Object, present: &Object) -> Value {
    let mut body = earlier.json.clone();
    let of_cluster = [
        "/metadata/uid",
        "/metadata/resourceVersion",
        "/metadata/generation",
        "/metadata/creationTimestamp",
        "/metadata/deletionTimestamp",
        "/metadata/deletionGracePeriodSeconds",
        "/metadata/managedFields",
        "/metadata/annotations/deployment.kubernetes.io~1revision",
    ];
    for pointer in of_cluster.into_iter().chain(kept_in_rollback(earlier, present)) {
        remove(&mut body, pointer);
        if let Some(value) = present.json.pointer(pointer) {
            set(&mut body, pointer, value);
        }
    }
    body
}
