//! Finds the objects of Kubernetes and their deletions, for `kvctl kube` and the console.

pub(crate) mod deletions;
pub(crate) mod store;

use base::text::shell_word;
use kube::resources::Place;

/// Returns the arguments of `kvctl kube` that name an object.
pub(crate) fn words(place: Place<'_>) -> String {
    let namespace = if place.namespace.is_empty() {
        String::new()
    } else {
        format!(" -n {}", shell_word(place.namespace))
    };
    format!("{} {}{namespace}", shell_word(place.resource()), shell_word(place.name))
}
