//! Finds the pending deletions that can be called off for good.
//!
//! An object whose namespace, definition or owner is beyond saving would be deleted again. The garbage collector
//! may do that only at its next restart, when the user has long stopped watching.

use base::text::shell_word;
use kube::findings::{Deleted, Surroundings};
use kube::resources::{Place, Resource};
use kube::{Detail, Object};
use serde_json::Value;

use crate::failure::Failure;
use crate::operations::kube::store::{Decoder, Source};

/// Returns the [`arguments`] for the objects of a plan, owners first.
pub(super) async fn for_plan(
    deleted: &[Deleted],
    now: &Surroundings,
    source: &mut Source,
    decoder: &Decoder,
) -> Result<Vec<String>, Failure> {
    let mut in_order: Vec<&Deleted> = deleted.iter().collect();
    in_order.sort_by_key(|it| it.revision);
    let mut commands = Vec::new();
    for Deleted { present, words, .. } in in_order {
        if let Some(present) = present {
            commands.extend(arguments(present, words, now, source, decoder).await?);
        }
    }
    Ok(commands)
}

/// Returns the arguments of `kvctl kube` that call off the deletion of the object which `words` name.
pub(super) async fn arguments(
    object: &Object,
    words: &str,
    now: &Surroundings,
    source: &mut Source,
    decoder: &Decoder,
) -> Result<Option<String>, Failure> {
    if !object.can_call_off_deletion() {
        return Ok(None);
    }
    let namespace = now.namespaces.iter().find(|it| it.name() == object.namespace());
    if namespace
        .into_iter()
        .chain(definition(now, object.group(), object.kind()))
        .any(Object::is_terminating)
    {
        return Ok(None);
    }

    for reference in object.list("/metadata/ownerReferences") {
        let Some(path) = owner_path(reference, object.namespace(), now) else { return Ok(None) };
        let stored = source.read(decoder.key(&path), None).await?.pop();
        let owner = stored.and_then(|kv| decoder.try_decode(&kv, Detail::Metadata).ok());
        let can_stay = |owner: Object| {
            owner.json["metadata"]["uid"] == reference["uid"]
                && (!owner.is_terminating() || owner.can_call_off_deletion())
        };
        if !owner.is_some_and(can_stay) {
            return Ok(None);
        }
    }
    Ok(Some(format!("edit {words} --patch {}", shell_word(object.call_off_patch().to_string()))))
}

fn definition<'a>(now: &'a Surroundings, group: &str, kind: &str) -> Option<&'a Object> {
    now.definitions
        .iter()
        .find(|it| (it.text("/spec/group"), it.text("/spec/names/kind")) == (group, kind))
}

fn owner_path(reference: &Value, namespace: &str, now: &Surroundings) -> Option<String> {
    let kind = reference["kind"].as_str()?;
    let group = reference["apiVersion"].as_str()?.split_once('/').map_or("", |(group, _)| group);
    let defined = definition(now, group, kind).map(Resource::defined_by);
    let resource = defined.or_else(|| Resource::built_in(&format!("{kind}.{group}")))?;
    let namespace = if resource.is_namespaced { namespace } else { "" };
    Some(Place { folder: &resource.folder, namespace, name: reference["name"].as_str()? }.path())
}
