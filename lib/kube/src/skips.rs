//! The reasons for which a deleted object does not come back.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::findings::{Chosen, Deleted, Surroundings};
use crate::manifest::{kept_in_rollback, manifest};
use crate::object::remove;
use crate::{Object, volumes};

pub(crate) const MADE_AGAIN: &str = "controllers make them again";

/// The words with which operators say, in a phase or a condition, that a resource has done its work.
const FINISHED: [&str; 6] =
    ["Complete", "Completed", "Succeeded", "Finished", "Failed", "PartiallyFailed"];

/// Returns the namespaces and definitions that exist, or come back.
pub(crate) fn parents<'a>(deleted: &'a [Deleted], now: &'a Surroundings) -> Vec<&'a Object> {
    let returning = deleted.iter().filter(|it| it.present.is_none()).map(|it| &it.object);
    let returning =
        returning.filter(|it| it.is("Namespace") || it.kind() == "CustomResourceDefinition");
    returning.chain(&now.namespaces).chain(&now.definitions).collect()
}

/// Returns the reason why kubectl could not create the object.
pub(crate) fn missing_parent(object: &Object, parents: &[&Object]) -> Option<&'static str> {
    let is_its_namespace =
        |it: &Object| it.is("Namespace") && it.name() == object.namespace() && !it.is_terminating();
    let is_its_definition = |it: &Object| defines(it, object) && !it.is_terminating();
    let is_built_in = object.is_built_in();
    if !object.namespace().is_empty() && !parents.iter().copied().any(is_its_namespace) {
        Some("their namespace is gone; undelete that first")
    } else if !is_built_in && !object.warnings.is_empty() {
        Some("this kvctl does not know their kind")
    } else if !is_built_in && !parents.iter().copied().any(is_its_definition) {
        Some("their CustomResourceDefinition is gone; undelete that first")
    } else {
        None
    }
}

fn defines(definition: &Object, object: &Object) -> bool {
    (definition.text("/spec/group"), definition.text("/spec/names/kind"))
        == (object.group(), object.kind())
}

/// Returns a test for routine objects. It excepts those that [may hold the state](Object::may_hold_state) of an owner
/// or a definition which has taken them along, and comes back.
pub(crate) fn left_to_controllers(deleted: &[Deleted]) -> impl Fn(&Deleted) -> bool {
    let by_uid: BTreeMap<&str, &Deleted> =
        deleted.iter().map(|it| (it.object.text("/metadata/uid"), it)).collect();
    let definitions: Vec<&Deleted> =
        deleted.iter().filter(|it| it.object.kind() == "CustomResourceDefinition").collect();
    move |one| {
        if one.chosen == Chosen::AsSubject || !one.object.is_routine(&one.path) {
            return false;
        }
        let parent = match one.object.controller() {
            Some(owner) => by_uid.get(owner["uid"].as_str().unwrap_or_default()),
            None => definitions.iter().find(|it| defines(&it.object, &one.object)),
        };
        // A namespace may delete a dependent before its owner. A definition always goes first.
        let went_with = |parent: &Deleted| {
            parent.revision <= one.revision
                || one.object.controller().is_some() && parent.incident == one.incident
        };
        let parent_returns =
            parent.is_some_and(|it| went_with(it) && !is_left_finished(it, deleted));
        !(one.object.may_hold_state() && parent_returns)
    }
}

/// True for an object that runs once, and that the user has not named.
pub(crate) fn is_left_finished(one: &Deleted, deleted: &[Deleted]) -> bool {
    one.chosen == Chosen::WithOthers && runs_once(&one.object, deleted)
}

/// Returns the reason why an object does not come back unless it is named.
pub(crate) fn reason_to_skip(
    one: &Deleted,
    deleted: &[Deleted],
    now: &Surroundings,
) -> Option<&'static str> {
    let object = &one.object;
    let has_selector = |it: &Deleted| {
        it.object.is("Service")
            && it.object.name() == object.name()
            && it.object.json["spec"]["selector"].is_object()
    };
    let is_made_again = is_plain_default_account(object)
        || object.is("Endpoints") && deleted.iter().any(has_selector);
    let last_version =
        || now.deleted_volumes.iter().find(|it| it.name() == object.name()).unwrap_or(object);
    let is_erased = object.is("PersistentVolume") && volumes::was_erased(last_version());
    match () {
        () if is_made_again => Some(MADE_AGAIN),
        () if object.is("Node") => Some("their machines may be gone; undelete a Node by its name"),
        () if is_outdated_record(one, deleted) => {
            Some("their Helm release was upgraded or installed again")
        }
        () if is_erased => Some("their policy has deleted their data"),
        () if object.is_terminating() => Some("they were being deleted before"),
        () => None,
    }
}

/// True for the account that a controller gives each namespace, if nobody has added anything to it.
pub(crate) fn is_plain_default_account(object: &Object) -> bool {
    let has_own_fields = || {
        let json = manifest(object);
        json.as_object().map(|it| it.len()) > Some(3)
            || json["metadata"].as_object().map(|it| it.len()) > Some(2)
    };
    object.is("ServiceAccount") && object.name() == "default" && !has_own_fields()
}

/// True for a record of Helm whose release has gone on without it: an upgrade has pruned it, or the release was
/// installed again. In that case, Helm would take the old record with the highest number for the current one.
fn is_outdated_record(record: &Deleted, deleted: &[Deleted]) -> bool {
    if record.object.release_status().is_none() {
        return false;
    }
    let is_newer = |Deleted { object, present, .. }: &Deleted| {
        let written = object.text("/metadata/resourceVersion").parse().unwrap_or(0);
        let is_replaced = present
            .as_ref()
            .is_some_and(|it| it.is_alive() && it.json["data"] != object.json["data"]);
        is_replaced || record.revision != 0 && record.revision < written
    };
    let records = deleted.iter().filter(|it| it.object.release_status().is_some());
    let records: Vec<_> =
        records.filter(|it| it.object.release() == record.object.release()).collect();
    let is_pruned = records.iter().all(|it| it.object.release_status() == Some("superseded"));
    is_pruned || records.into_iter().any(is_newer)
}

/// True if creating the object would repeat something that was meant to happen once.
fn runs_once(object: &Object, deleted: &[Deleted]) -> bool {
    if (object.group(), object.kind()) == ("batch", "Job") {
        return true;
    }
    if object.is("Pod") {
        let ends = ["Never", "OnFailure"].contains(&object.text("/spec/restartPolicy"));
        return ends || object.is_hook() || has_finished(object);
    }
    if !object.is_built_in() {
        return object.is_hook() || has_finished(object);
    }

    // Charts also use hooks to create Secrets and accounts that stay. Their namespace is incomplete without them.
    let is_its_namespace =
        |it: &Deleted| it.object.is("Namespace") && it.object.name() == object.namespace();
    object.is_hook() && (object.is_temporary_hook() || !deleted.iter().any(is_its_namespace))
}

fn has_finished(object: &Object) -> bool {
    // A resource that serves uses the same words for its last update.
    let is_serving = |condition: &Value| {
        (condition["type"] == "Available" || condition["type"] == "Healthy")
            && condition["status"] == "True"
    };
    if object.list("/status/conditions").iter().any(is_serving) {
        return false;
    }

    let status = &object.json["status"];
    let says_so = |word: &Value| {
        FINISHED.iter().any(|it| word.as_str().is_some_and(|word| word.eq_ignore_ascii_case(it)))
    };
    let is_final = |condition: &Value| says_so(&condition["type"]) && condition["status"] == "True";

    says_so(&status["phase"])
        || says_so(&status["state"])
        || object.list("/status/conditions").iter().any(is_final)
        || ["completionTime", "completionTimestamp"].iter().any(|it| status[it].is_string())
}

/// True if an object was created again with other content, which a rollback can bring back.
pub(crate) fn differs(old: &Object, new: &Object) -> bool {
    let content = |object: &Object| {
        let mut json = manifest(object);
        for pointer in kept_in_rollback(old, new) {
            remove(&mut json, pointer);
        }
        json
    };
    let can_roll_back = !old.is("PersistentVolume")
        && !old.is("PersistentVolumeClaim")
        && old.release_status().is_none();
    can_roll_back && content(old) != content(new)
}
