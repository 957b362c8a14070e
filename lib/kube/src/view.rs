//! Objects as text: YAML, and the form in which two versions are compared.

use serde_json::Value;

use crate::Object;
use crate::object::remove;

pub(crate) const LAST_APPLIED: &str =
    "/metadata/annotations/kubectl.kubernetes.io~1last-applied-configuration";

/// The parts of an object that a diff has only on request.
#[derive(Clone, Copy, Debug, Default)]
pub struct Shown {
    pub status: bool,
    pub managed_fields: bool,
    pub secrets: bool,
}

#[must_use]
pub fn yaml(json: &Value) -> String {
    let options = serde_saphyr::ser_options! { folded_wrap_chars: usize::MAX };
    serde_saphyr::to_string_with_options(json, options).expect("any JSON has a form in YAML")
}

/// Returns two versions as YAML for a diff. That of a missing version is empty.
#[must_use]
pub fn comparable(versions: [Option<&Object>; 2], shown: Shown) -> [String; 2] {
    let text = |object: &Object, earlier: Option<&Object>| {
        let mut json = object.json.clone();
        // These change with each write, or repeat the rest.
        let mut hidden = vec!["/metadata/resourceVersion", "/metadata/generation", LAST_APPLIED];
        hidden.extend((!shown.status).then_some("/status"));
        hidden.extend((!shown.managed_fields).then_some("/metadata/managedFields"));
        hidden.into_iter().for_each(|pointer| drop(remove(&mut json, pointer)));
        if json["metadata"]["annotations"].as_object().is_some_and(|all| all.is_empty()) {
            remove(&mut json, "/metadata/annotations");
        }
        if object.is("Secret") && !shown.secrets {
            hide_values(&mut json, earlier);
        }
        yaml(&json)
    };
    let [before, after] = versions;
    [before.map(|it| text(it, None)), after.map(|it| text(it, before))]
        .map(Option::unwrap_or_default)
}

fn hide_values(secret: &mut Value, earlier: Option<&Object>) {
    // Deployment tools keep copies of what they have applied in annotations.
    for field in ["/data", "/stringData", "/metadata/annotations"] {
        for (name, value) in
            secret.pointer_mut(field).and_then(Value::as_object_mut).into_iter().flatten()
        {
            let is_changed = earlier
                .and_then(|it| it.json.pointer(field)?.get(name))
                .is_some_and(|old| old != value);
            *value = if is_changed { "(hidden, changed)" } else { "(hidden)" }.into();
        }
    }
}

/// Returns the programs that the new version names as the writers of this change. One that has only removed
/// fields is not among them.
#[must_use]
pub fn field_managers(before: Option<&Object>, after: &Object) -> Vec<String> {
    let earlier = before.map_or(&[][..], |it| it.list("/metadata/managedFields"));
    let entries =
        after.list("/metadata/managedFields").iter().filter(|entry| !earlier.contains(entry));
    // An entry also changes when another manager takes one of its fields, but its time does not.
    let time = |entry: &&Value| entry["time"].as_str().map(str::to_owned);
    let newest = entries.clone().map(|entry| time(&entry)).max();
    let managers = entries
        .filter(|entry| Some(time(entry)) == newest)
        .filter_map(|entry| entry["manager"].as_str());
    let mut managers: Vec<String> = managers.map(str::to_owned).collect();
    managers.dedup();
    managers
}
