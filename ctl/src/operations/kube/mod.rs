//! Finds the objects of Kubernetes and their deletions, for `kvctl kube` and the console.

pub(crate) mod deletions;
pub(crate) mod store;

use base::text::shell_word;
use kube::resources::Place;
use serde_json::Value;

use super::plan::looks_like_object;

/// Returns the arguments of `kvctl kube` that name an object.
pub(crate) fn words(place: Place<'_>) -> String {
    let namespace = if place.namespace.is_empty() {
        String::new()
    } else {
        format!(" -n {}", shell_word(place.namespace))
    };
    format!("{} {}{namespace}", shell_word(place.resource()), shell_word(place.name))
}

/// True for a value that an API server has stored. A program's own JSON may also have a kind, but it has no UID.
pub(crate) fn is_stored_object(value: &[u8]) -> bool {
    let has_identity =
        |json: Value| json["apiVersion"].is_string() && json["metadata"]["uid"].is_string();
    kube::is_object(value)
        || looks_like_object(value) && serde_json::from_slice(value).is_ok_and(has_identity)
}
