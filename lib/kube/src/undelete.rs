//! Plans which deleted objects come back, in which order, and with which manifests.
//!
//! # Invariants
//! - An object that exists is not printed, except for a volume that has lost its claim.
//! - No manifest has the UID of a deleted object, so the garbage collector deletes nothing, and no volume is released.
//! - An object comes after those that it needs. So a StatefulSet finds its claims, and makes no new ones.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use crate::Object;
use crate::manifest::{POLICY, manifest};
use crate::object::remove;
use crate::{requests, volumes};

/// `""` is the place of the kinds that are not named. The Secret with the token of a missing account is deleted,
/// and a quota refuses new objects until it is counted.
const ORDER: [&str; 24] = [
    "CustomResourceDefinition",
    "Namespace",
    "StorageClass",
    "PersistentVolume",
    "PersistentVolumeClaim",
    "LimitRange",
    "NetworkPolicy",
    "ClusterRole",
    "Role",
    "ServiceAccount",
    "Secret",
    "ConfigMap",
    "RoleBinding",
    "Service",
    "",
    "Pod",
    "ReplicationController",
    "ReplicaSet",
    "Deployment",
    "StatefulSet",
    "DaemonSet",
    "Job",
    "CronJob",
    "ResourceQuota",
];
/// These come after all others: while their servers do not run yet, they would block other requests.
const LAST: [&str; 5] = [
    "APIService",
    "MutatingAdmissionPolicyBinding",
    "ValidatingAdmissionPolicyBinding",
    "MutatingWebhookConfiguration",
    "ValidatingWebhookConfiguration",
];
/// `kubectl apply` copies a manifest into an annotation, which has this limit.
const APPLY_BYTES_MAX: usize = 256 << 10;
/// Names that a note lists before it counts the rest.
const NAMES_MAX: usize = 5;
const NOT_PRESERVED: &str = "manifests cannot preserve owners, finalizers, field managers and the last applied \
    configuration: your next 'kubectl apply' may remove fields, and 'helm upgrade' may need --force-conflicts. \
    --apply preserves them";
const MADE_AGAIN: &str = "controllers make them again";

/// An object in its last version before the deletion began.
pub struct Deleted {
    pub object: Object,
    /// The object of the same name that exists now.
    pub present: Option<Object>,
    /// True for the object that the user has named. It comes back even if a controller would make it.
    pub is_named: bool,
    /// The option of `undelete` that selects this version, such as `--to 4711`.
    pub origin: String,
}

/// What the cluster has now.
#[derive(Default)]
pub struct Surroundings {
    pub volumes: Vec<Object>,
    /// The last versions of deleted volumes, the newest first.
    pub deleted_volumes: Vec<Object>,
    pub claims: Vec<Object>,
    pub services: Vec<Object>,
    pub namespaces: Vec<Object>,
    pub definitions: Vec<Object>,
}

#[derive(Default)]
pub struct Plan {
    /// Volumes that need the policy `Retain` before anything else, or their data goes with their claims.
    pub endangered: Vec<String>,
    /// Reason why nothing can come back yet.
    pub blocked: Option<String>,
    /// True if objects are left out that can come back when their deletion has ended.
    pub is_partial: bool,
    pub items: Vec<Item>,
    /// For the user: what is left out or changed, and what is lost.
    pub notes: Vec<String>,
    /// What holds only if the manifests are given to `kubectl apply`.
    pub notes_for_manifests: Vec<String>,
}

pub struct Item {
    pub manifest: Value,
    pub original: Object,
    pub action: Action,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Create,
    /// It exists: a volume that is reserved for its claim again, or the record of an uninstalled release.
    Patch,
    /// An interrupted run has created it; see [`requests`].
    Finish,
}

impl Item {
    /// Items of one stage do not depend on each other.
    #[must_use]
    pub fn stage(&self) -> Option<usize> {
        rank(self.original.kind())
    }

    #[must_use]
    pub fn may_block_requests(&self) -> bool {
        LAST.contains(&self.original.kind())
    }
}

/// Returns the first names, and the number of the others.
#[must_use]
pub fn name_some(names: &[String]) -> String {
    let more = names.len().checked_sub(NAMES_MAX + 1).map(|more| format!(" and {} more", more + 1));
    names[..names.len().min(NAMES_MAX)].join(", ") + &more.unwrap_or_default()
}

/// `routine` are the names of deleted objects that were left out before.
#[must_use]
pub fn plan(mut deleted: Vec<Deleted>, routine: Vec<String>, now: &Surroundings) -> Plan {
    let mut plan = Plan { endangered: volumes::endangered(&deleted, now), ..Plan::default() };
    let is_blocking =
        |it: &&Deleted| it.is_named && it.present.as_ref().is_some_and(Object::is_terminating);
    if let Some(Deleted { present: Some(named), .. }) = deleted.iter().find(is_blocking) {
        let reasons =
            Some(named.waits_for()).filter(|it| !it.is_empty()).map(|it| format!(" ({it})"));
        plan.blocked = Some(format!(
            "{} is still being deleted{}, and would take new objects with it; run this again when it is gone",
            named.full_name(),
            reasons.unwrap_or_default()
        ));
        return plan;
    }
    deleted.sort_by_key(|it| rank(it.object.kind()));
    let mut left_out = BTreeMap::from([(MADE_AGAIN, routine)]);
    let parents = parents(&deleted, now);
    for one @ Deleted { object, present, is_named, .. } in &deleted {
        plan.notes.extend(volumes::advice(one, &now.volumes));
        let action = match present {
            Some(present) if present.is_terminating() => {
                let (name, reasons) = (present.full_name(), present.waits_for());
                plan.notes
                    .extend((!reasons.is_empty()).then(|| format!("{name} waits: {reasons}")));
                plan.is_partial = true;
                Err("they are still being deleted; run this again later")
            }
            Some(present) if !present.is_alive() => Ok(Action::Patch),
            Some(present) if requests::is_unfinished(present) => Ok(Action::Finish),
            Some(_) => Err("they exist"),
            None => missing_parent(object, &parents)
                .or_else(|| (!is_named).then(|| reason_to_skip(object, &deleted, now)).flatten())
                .map_or(Ok(Action::Create), Err),
        };
        match action {
            Ok(action) => plan.add(object, action, now),
            Err(reason) => left_out.entry(reason).or_default().push(object.full_name()),
        }
    }
    plan.items.sort_by_key(Item::stage);
    for (reason, names) in left_out.into_iter().filter(|(_, names)| !names.is_empty()) {
        plan.notes.push(format!("left out, because {reason}: {}", name_some(&names)));
    }
    plan.add_general_notes();
    plan
}

fn rank(kind: &str) -> Option<usize> {
    let position = |kind| ORDER.iter().chain(&LAST).position(|listed| *listed == kind);
    position(kind).or_else(|| position(""))
}

/// Returns the namespaces and definitions that exist, or come back.
fn parents<'a>(deleted: &'a [Deleted], now: &'a Surroundings) -> Vec<&'a Object> {
    let returning = deleted.iter().filter(|it| it.present.is_none()).map(|it| &it.object);
    let returning =
        returning.filter(|it| it.is("Namespace") || it.kind() == "CustomResourceDefinition");
    returning.chain(&now.namespaces).chain(&now.definitions).collect()
}

/// Returns the reason why kubectl could not create the object.
fn missing_parent(object: &Object, parents: &[&Object]) -> Option<&'static str> {
    let is_its_namespace =
        |it: &Object| it.is("Namespace") && it.name() == object.namespace() && !it.is_terminating();
    let is_its_definition = |it: &Object| {
        (it.text("/spec/group"), it.text("/spec/names/kind")) == (object.group(), object.kind())
            && !it.is_terminating()
    };
    let is_built_in = crate::schema::find_kind(object.text("/apiVersion"), object.kind()).is_some();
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

/// Returns the reason why an object does not come back with its namespace, definition or owner.
fn reason_to_skip(
    object: &Object,
    deleted: &[Deleted],
    now: &Surroundings,
) -> Option<&'static str> {
    let has_selector = |it: &Deleted| {
        it.object.is("Service")
            && it.object.name() == object.name()
            && it.object.json["spec"]["selector"].is_object()
    };
    let has_own_fields = || {
        let json = manifest(object);
        json.as_object().map(|it| it.len()) > Some(3)
            || json["metadata"].as_object().map(|it| it.len()) > Some(2)
    };
    let is_made_again = object.is_routine()
        || object.is("ServiceAccount") && object.name() == "default" && !has_own_fields()
        || object.is("Endpoints") && deleted.iter().any(has_selector);
    let last_version =
        || now.deleted_volumes.iter().find(|it| it.name() == object.name()).unwrap_or(object);
    let is_erased = object.is("PersistentVolume")
        && last_version().text(POLICY) != "Retain"
        && !object.text("/spec/claimRef/name").is_empty();
    let has_ended =
        |it: &Value| it["status"] == "True" && (it["type"] == "Complete" || it["type"] == "Failed");
    let is_finished = object.is("Pod")
        && ["Succeeded", "Failed"].contains(&object.text("/status/phase"))
        || (object.group(), object.kind()) == ("batch", "Job")
            && object.list("/status/conditions").iter().any(has_ended);
    match () {
        () if is_made_again => Some(MADE_AGAIN),
        () if object.is("Node") => Some("their machines may be gone; undelete a Node by its name"),
        () if is_installed_again(object, deleted) => Some("their Helm release was installed again"),
        () if is_erased => Some("their policy has deleted their data"),
        () if is_finished => Some("they had finished, and would run again"),
        () if object.is_terminating() => Some("they were being deleted before"),
        () => None,
    }
}

/// True for a record of Helm if another installation has taken the name of one of its release's records. Helm
/// would take the old record with the highest number for the current one.
fn is_installed_again(record: &Object, deleted: &[Deleted]) -> bool {
    let release =
        |it: &'_ Object| [it.namespace(), it.text("/metadata/labels/name")].map(str::to_owned);
    let is_replaced = |Deleted { object, present, .. }: &Deleted| {
        present.as_ref().is_some_and(|it| it.is_alive() && it.json["data"] != object.json["data"])
            && object.release_status().is_some()
            && release(object) == release(record)
    };
    record.release_status().is_some() && deleted.iter().any(is_replaced)
}

impl Plan {
    fn add(&mut self, object: &Object, action: Action, now: &Surroundings) {
        let (mut json, name) = (manifest(object), object.full_name());
        if action != Action::Create {
            return self.items.push(Item { manifest: json, original: object.clone(), action });
        }
        for warning in &object.warnings {
            self.notes.push(format!(
                "{name} is incomplete, because {warning}; a newer kvctl has all of it"
            ));
        }
        let version = object.text("/apiVersion");
        if version.contains("beta") && crate::schema::find_kind(version, object.kind()).is_some() {
            self.notes.push(format!("{name} is stored as {version}; if kubectl does not know that, remove its beta suffix"));
        }
        if object.is("Service") {
            self.free_addresses(&name, &mut json, &now.services);
            for ingress in object.list("/status/loadBalancer/ingress") {
                let Some(address) = ingress["ip"].as_str().or(ingress["hostname"].as_str()) else {
                    continue;
                };
                self.notes.push(format!(
                    "{name} had the address {address}; its load balancer may choose another, unless the Service \
                     requests that one"
                ));
            }
        } else if object.is("PersistentVolumeClaim") && !object.text("/spec/volumeName").is_empty()
        {
            self.bind(object, &mut json, now);
        } else if object.is("PersistentVolume") {
            // A claim that has outlasted its volume is bound again only by its UID.
            let uid = object.text("/spec/claimRef/uid");
            if now.claims.iter().any(|claim| claim.text("/metadata/uid") == uid) {
                json["spec"]["claimRef"]["uid"] = uid.into();
            }
            self.retain(&mut json, "its data is gone if it was released before");
        }
        if json.to_string().len() >= APPLY_BYTES_MAX {
            self.notes_for_manifests.push(format!(
                "kubectl apply refuses {name} for its size; then run this again with 'kubectl create -f -'"
            ));
        }
        self.items.push(Item { manifest: json, original: object.clone(), action });
    }

    /// Lets the API server choose the addresses and ports that another Service has got meanwhile.
    fn free_addresses(&mut self, name: &str, service: &mut Value, others: &[Object]) {
        let addresses =
            others.iter().flat_map(|it| it.list("/spec/clusterIPs")).filter_map(Value::as_str);
        let taken: BTreeSet<&str> = addresses.filter(|address| *address != "None").collect();
        let own = service["spec"]["clusterIPs"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(Value::as_str);
        if let Some(address) = own.into_iter().find(|address| taken.contains(address)) {
            self.notes
                .push(format!("{name} gets a new address, because another Service has {address}"));
            remove(service, "/spec/clusterIP");
            remove(service, "/spec/clusterIPs");
        }
        let ports =
            others.iter().flat_map(|it| it.list("/spec/ports")).map(|port| &port["nodePort"]);
        let checks = others.iter().map(|it| &it.json["spec"]["healthCheckNodePort"]);
        let taken: BTreeSet<i64> = ports.chain(checks).filter_map(Value::as_i64).collect();
        let count = service["spec"]["ports"].as_array().map_or(0, Vec::len);
        let pointers = (0..count).map(|at| format!("/spec/ports/{at}/nodePort"));
        for pointer in pointers.chain(["/spec/healthCheckNodePort".to_owned()]) {
            if let Some(port) = service
                .pointer(&pointer)
                .and_then(Value::as_i64)
                .filter(|port| taken.contains(port))
            {
                self.notes.push(format!(
                    "{name} gets a new node port, because another Service has {port}"
                ));
                remove(service, &pointer);
            }
        }
    }

    /// Adds the manifest that reserves a claim's volume for it, or makes the claim ask for a new volume.
    fn bind(&mut self, claim: &Object, json: &mut Value, now: &Surroundings) {
        let volume_name = claim.text("/spec/volumeName");
        let is_named = |volume: &&Object| volume.name() == volume_name;
        let is_free = |volume: &Object| {
            let reserved =
                (volume.text("/spec/claimRef/namespace"), volume.text("/spec/claimRef/name"));
            reserved == ("", "") || reserved == (claim.namespace(), claim.name())
        };
        let is_retained = |volume: &Object| volume.text(POLICY) == "Retain" && is_free(volume);
        let found =
            match (now.volumes.iter().find(is_named), now.deleted_volumes.iter().find(is_named)) {
                (Some(volume), _) if volume.is_terminating() => Err("is being deleted"),
                (Some(volume), _) if !is_free(volume) => Err("belongs to another claim"),
                (Some(volume), _) => Ok((volume, true)),
                (None, Some(volume)) if is_retained(volume) => Ok((volume, false)),
                (None, _) => Err("was deleted, and is not known to have been retained"),
            };
        let (volume, exists) = match found {
            Ok(found) => found,
            Err(why) => {
                remove(json, "/spec/volumeName");
                let name = claim.full_name();
                return self.notes.push(format!(
                    "LOST: {name} gets a new, empty volume, because {volume_name} {why}"
                ));
            }
        };
        let mut reserved = manifest(volume);
        let reference = &mut reserved["spec"]["claimRef"];
        *reference = json!({
            "apiVersion": "v1", "kind": "PersistentVolumeClaim", "namespace": claim.namespace(), "name": claim.name(),
        });
        if exists {
            // Null makes kubectl remove what the volume has of the old claim.
            (reference["uid"], reference["resourceVersion"]) = (Value::Null, Value::Null);
        }
        self.retain(&mut reserved, "its deletion may have begun");
        let action = if exists { Action::Patch } else { Action::Create };
        // A volume that was deleted with the claim is in the plan already.
        self.items
            .retain(|it| !it.original.is("PersistentVolume") || it.original.name() != volume_name);
        self.items.push(Item { manifest: reserved, original: volume.clone(), action });
    }

    fn retain(&mut self, volume: &mut Value, risk: &str) {
        let policy = std::mem::replace(
            &mut volume["spec"]["persistentVolumeReclaimPolicy"],
            "Retain".into(),
        );
        if let Some(policy) = policy.as_str().filter(|policy| *policy != "Retain") {
            let name = volume["metadata"]["name"].as_str().unwrap_or_default();
            self.notes.push(format!(
                "the volume {name} gets the policy Retain in the place of {policy}; {risk}"
            ));
        }
    }

    fn add_general_notes(&mut self) {
        let has = |kind: &str| self.items.iter().any(|item| item.original.kind() == kind);
        if has("ServiceAccount") || has("Namespace") {
            self.notes.push(
                "tokens of the old ServiceAccounts stay invalid; new Pods get new ones".to_owned(),
            );
        }
        let notes = [
            (
                has("CustomResourceDefinition") && self.items.len() > 1,
                "run this twice: kubectl takes the resources only when their definition is established",
            ),
            (
                has("PersistentVolume"),
                "apply these manifests only once; for another attempt, run this command again",
            ),
            (!self.items.is_empty(), NOT_PRESERVED),
        ];
        self.notes_for_manifests.extend(
            notes.into_iter().filter(|(applies, _)| *applies).map(|(_, note)| note.to_owned()),
        );
    }
}
