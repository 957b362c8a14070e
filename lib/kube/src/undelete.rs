//! Makes the manifests that bring deleted objects back.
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
/// `kubectl apply` copies a manifest into an annotation, which has this limit.
const APPLY_BYTES_MAX: usize = 256 << 10;
/// Names that a note lists before it counts the rest.
const NAMES_MAX: usize = 5;

/// An object in its last version before the deletion began.
pub struct Deleted {
    pub object: Object,
    /// The object of the same name that exists now.
    pub present: Option<Object>,
    /// True for the object that the user has named. It comes back even if a controller would make it.
    pub is_named: bool,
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
    pub manifests: Vec<Value>,
    /// For the user: what is left out or changed, and what is lost.
    pub notes: Vec<String>,
}

/// # Errors
/// A message for the user, if nothing can come back yet.
pub fn plan(mut deleted: Vec<Deleted>, now: &Surroundings) -> Result<Plan, String> {
    if let Some(named) = deleted
        .iter()
        .find(|it| it.is_named && it.present.as_ref().is_some_and(Object::is_terminating))
    {
        return Err(format!(
            "{} is still being deleted, and would take new objects with it; run this again when it is gone",
            named.object.full_name()
        ));
    }
    deleted.sort_by_key(|it| rank(it.object.kind()));
    let (mut plan, mut left_out) = (Plan::default(), BTreeMap::<&str, Vec<String>>::new());
    let is_missing = |object: &Object| missing_parent(object, &deleted, now);
    for Deleted { object, present, is_named } in &deleted {
        let reason = match present {
            Some(present) if present.is_terminating() => {
                Some("they are still being deleted; run this again later")
            }
            Some(_) => Some("they exist"),
            None => is_missing(object)
                .or_else(|| (!is_named).then(|| reason_to_skip(object, &deleted)).flatten()),
        };
        match reason {
            Some(reason) => left_out.entry(reason).or_default().push(object.full_name()),
            None => plan.add(object, now),
        }
    }
    plan.manifests.sort_by_key(|manifest| rank(manifest["kind"].as_str().unwrap_or_default()));
    for (reason, names) in left_out {
        let more =
            names.len().checked_sub(NAMES_MAX + 1).map(|more| format!(" and {} more", more + 1));
        let names = names[..names.len().min(NAMES_MAX)].join(", ") + &more.unwrap_or_default();
        plan.notes.push(format!("left out, because {reason}: {names}"));
    }
    plan.add_general_notes();
    Ok(plan)
}

fn rank(kind: &str) -> Option<usize> {
    let position = |kind| ORDER.iter().position(|listed| *listed == kind);
    position(kind).or_else(|| position(""))
}

/// Returns the reason why kubectl could not create the object.
fn missing_parent(
    object: &Object,
    deleted: &[Deleted],
    now: &Surroundings,
) -> Option<&'static str> {
    let returning = || deleted.iter().filter(|it| it.is_named).map(|it| &it.object);
    let is_its_namespace =
        |it: &Object| it.is("Namespace") && it.name() == object.namespace() && !it.is_terminating();
    let is_its_definition = |it: &Object| {
        (it.text("/spec/group"), it.text("/spec/names/kind")) == (object.group(), object.kind())
            && !it.is_terminating()
    };
    let is_built_in = crate::schema::find_kind(object.text("/apiVersion"), object.kind()).is_some();
    if !object.namespace().is_empty() && !returning().chain(&now.namespaces).any(is_its_namespace) {
        Some("their namespace is gone; undelete that first")
    } else if !is_built_in && !object.warnings.is_empty() {
        Some("this kvctl does not know their kind")
    } else if !is_built_in && !returning().chain(&now.definitions).any(is_its_definition) {
        Some("their CustomResourceDefinition is gone; undelete that first")
    } else {
        None
    }
}

/// Returns the reason why an object does not come back with its namespace, definition or owner.
fn reason_to_skip(object: &Object, deleted: &[Deleted]) -> Option<&'static str> {
    let controller = object.controller();
    // A controller would make these again without their data, or with other passwords.
    let has_data = object.is("Secret")
        || object.is("PersistentVolumeClaim") && controller.is_none_or(|it| it["kind"] != "Pod");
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
    let is_made_again = controller.is_some() && !has_data
        || object.is("ConfigMap") && object.name() == "kube-root-ca.crt"
        || object.is("ServiceAccount") && object.name() == "default" && !has_own_fields()
        || object.is("Endpoints") && deleted.iter().any(has_selector)
        || object.is("Event")
        || (object.group(), object.kind()) == ("coordination.k8s.io", "Lease");
    let has_ended =
        |it: &Value| it["status"] == "True" && (it["type"] == "Complete" || it["type"] == "Failed");
    let is_finished = object.is("Pod")
        && ["Succeeded", "Failed"].contains(&object.text("/status/phase"))
        || (object.group(), object.kind()) == ("batch", "Job")
            && object.list("/status/conditions").iter().any(has_ended);
    match () {
        () if is_made_again => Some("controllers make them again"),
        () if is_finished => Some("they had finished, and would run again"),
        () if object.is_terminating() => Some("they were being deleted before"),
        () => None,
    }
}

impl Plan {
    fn add(&mut self, object: &Object, now: &Surroundings) {
        let (mut json, name) = (manifest(object), object.full_name());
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
            self.notes.push(format!(
                "kubectl apply refuses {name} for its size; then run this again with 'kubectl create -f -'"
            ));
        }
        self.manifests.push(json);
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
        self.manifests.push(reserved);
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
        let has = |kind: &str| self.manifests.iter().any(|manifest| manifest["kind"] == kind);
        let notes = [
            (
                has("ServiceAccount") || has("Namespace"),
                "tokens of the old ServiceAccounts stay invalid; new Pods get new ones",
            ),
            (
                has("CustomResourceDefinition") && self.manifests.len() > 1,
                "run this twice: kubectl takes the resources only when their definition is established",
            ),
            (
                has("PersistentVolume"),
                "apply these manifests only once; for another attempt, run this command again",
            ),
        ];
        self.notes.extend(
            notes.into_iter().filter(|(applies, _)| *applies).map(|(_, note)| note.to_owned()),
        );
    }
}
