//! The API server stores a CustomResourceDefinition in the version v1beta1, which it does not serve.

use serde_json::{Map, Value};

/// Fields that v1beta1 has once if they are the same for all versions, and their names in a version of v1.
const SHARED: [(&str, &str); 4] = [
    ("validation", "schema"),
    ("subresources", "subresources"),
    ("additionalPrinterColumns", "additionalPrinterColumns"),
    ("selectableFields", "selectableFields"),
];

/// Converts such a definition to v1, and leaves any other object alone.
pub(crate) fn convert_to_served_version(object: &mut Value) {
    if object["apiVersion"] != "apiextensions.k8s.io/v1beta1" || !object["spec"].is_object() {
        return;
    }
    object["apiVersion"] = "apiextensions.k8s.io/v1".into();
    let spec = object["spec"].as_object_mut().expect("it was checked");
    spec.retain(|name, value| {
        name != "version" && (name != "preserveUnknownFields" || *value == true)
    });
    let shared =
        SHARED.iter().filter_map(|(old, new)| Some(((*new).to_owned(), spec.remove(*old)?)));
    let shared: Map<String, Value> = shared.collect();
    for version in objects(spec.get_mut("versions")) {
        version.extend(shared.clone());
        for column in objects(version.get_mut("additionalPrinterColumns")) {
            let path = column.remove("JSONPath");
            column.extend(path.map(|path| ("jsonPath".to_owned(), path)));
        }
    }
    let Some(Value::Object(conversion)) = spec.get_mut("conversion") else { return };
    let moved = [
        ("webhookClientConfig", "clientConfig"),
        ("conversionReviewVersions", "conversionReviewVersions"),
    ];
    let webhook: Map<_, _> = moved
        .iter()
        .filter_map(|(old, new)| Some(((*new).to_owned(), conversion.remove(*old)?)))
        .collect();
    conversion.extend((!webhook.is_empty()).then(|| ("webhook".to_owned(), webhook.into())));
}

fn objects(list: Option<&mut Value>) -> impl Iterator<Item = &mut Map<String, Value>> {
    list.and_then(Value::as_array_mut).into_iter().flatten().filter_map(Value::as_object_mut)
}
