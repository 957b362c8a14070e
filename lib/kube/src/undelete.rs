//! Plans which deleted objects come back, in which order, and with which manifests.
//!
//! # Invariants
//! - An object that exists is not written, except for a volume that has lost its claim, the record of an
//!   uninstalled release, and an empty account `default`.
//! - No manifest has the UID of a deleted object, so the garbage collector deletes nothing, and no volume is released.
//! - An object comes after those that it needs. So a StatefulSet finds its claims, and makes no new ones.

use std::collections::{BTreeMap, BTreeSet};

use base::suggest;
use serde_json::{Value, json};

use crate::Object;
use crate::findings::{Chosen, Deleted, Surroundings};
use crate::manifest::manifest;
use crate::object::remove;
use crate::order::{LAST, rank};
use crate::skips::{self, MADE_AGAIN};
use crate::volumes::Endangered;
use crate::{requests, volumes};

/// `kubectl apply` copies a manifest into an annotation, which has this limit.
const APPLY_BYTES_MAX: usize = 256 << 10;
/// Names that a note lists before it counts the rest.
const NAMES_MAX: usize = 5;
const NOT_PRESERVED: &str = "manifests cannot preserve owners, finalizers, field managers and the last applied \
    configuration: your next 'kubectl apply' may remove fields, and 'helm upgrade' may need --force-conflicts. \
    --apply preserves them";

#[derive(Default)]
pub struct Plan {
    /// Volumes that need the policy `Retain` before anything else, or their data goes with their claims.
    pub endangered: Vec<Endangered>,
    /// Objects that have to be gone before the rest can come back.
    pub terminating: Vec<Terminating>,
    /// For each deletion that can be called off, owners first: the arguments of `kvctl kube` that do it.
    pub pending: Vec<String>,
    /// Reason why nothing can come back yet.
    pub blocked: Option<String>,
    /// True if objects are left out that can come back later.
    pub is_partial: bool,
    pub items: Vec<Item>,
    /// For each object that is left out because it runs once: the arguments of `kvctl kube` that start it again.
    pub run_once: Vec<String>,
    /// For each object that was created again with other content: the arguments that show or restore the old.
    pub differing: Vec<String>,
    /// The lines that list what else was deleted at about that time.
    pub neighbours: Vec<String>,
    /// For the user: what is left out or changed, and what is lost.
    pub notes: Vec<String>,
    /// What holds only if the manifests are given to `kubectl apply`.
    pub notes_for_manifests: Vec<String>,
}

pub struct Terminating {
    /// The key without the prefix of the API server.
    pub path: String,
    pub object: Object,
}

pub struct Item {
    pub manifest: Value,
    pub original: Object,
    pub action: Action,
    pub incident: Option<i64>,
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
    let mut plan = Plan { endangered: volumes::endangered_by(&deleted, now), ..Plan::default() };
    if plan.block_on_subject(&deleted) {
        return plan;
    }
    plan.wait_for_orphaned_claims(&deleted, now);

    // Claims are decided before the workloads that need them.
    deleted.sort_by_key(|it| rank(it.object.kind()));
    let parents = skips::parents(&deleted, now);
    let is_left_to_controllers = skips::left_to_controllers(&deleted);
    let terminating = deleted.iter().flat_map(|it| &it.present).filter(|it| it.is_terminating());
    let terminating_uids: BTreeSet<&str> = terminating.map(|it| it.text("/metadata/uid")).collect();
    let mut left_out = BTreeMap::from([(MADE_AGAIN, routine)]);
    for one in &deleted {
        if one.was_called_off {
            left_out
                .entry("their deletion was called off")
                .or_default()
                .push(one.object.full_name());
            continue;
        }
        if is_left_to_controllers(one) {
            left_out.entry(MADE_AGAIN).or_default().push(one.object.full_name());
            continue;
        }
        if let Some(advice) = volumes::advice(one, &now.volumes) {
            plan.notes.push(advice);
            plan.is_partial = true;
        }
        if skips::is_left_finished(one, &deleted) {
            if one.present.as_ref().is_none_or(Object::is_terminating) {
                plan.run_once.push(format!("undelete {} {} --apply", one.words, one.origin));
            }
            continue;
        }

        let action = match &one.present {
            Some(present) => plan.decide_existing(one, present),
            None if one.chosen == Chosen::WithOthers
                && one.object.owner_uids().any(|uid| terminating_uids.contains(uid)) =>
            {
                Err("their owner is still being deleted; run this again later")
            }
            None => plan.decide_missing(one, &deleted, &parents, now),
        };
        match action {
            Ok(action) => plan.add(one, action, now),
            Err(reason) => left_out.entry(reason).or_default().push(one.object.full_name()),
        }
    }

    plan.items.sort_by_key(Item::stage);
    for (reason, names) in left_out.into_iter().filter(|(_, names)| !names.is_empty()) {
        plan.notes.push(format!("left out, because {reason}: {}", name_some(&names)));
    }
    plan.add_general_notes();
    plan
}

impl Plan {
    /// Returns true if the object with which all others come back is still terminating.
    fn block_on_subject(&mut self, deleted: &[Deleted]) -> bool {
        let subject = deleted.iter().find(|it| it.chosen == Chosen::AsSubject);
        let Some(Deleted { path, present: Some(present), .. }) = subject else { return false };
        if !present.is_terminating() {
            return false;
        }

        let reasons =
            Some(present.waits_for()).filter(|it| !it.is_empty()).map(|it| format!(" ({it})"));
        self.blocked = Some(format!(
            "{} is still being deleted{}, and would take new objects with it; run this again when it is gone",
            present.full_name(),
            reasons.unwrap_or_default()
        ));
        self.terminating.push(Terminating { path: path.clone(), object: present.clone() });
        true
    }

    /// The garbage collector may not have reached the claims of a deleted owner yet.
    fn wait_for_orphaned_claims(&mut self, deleted: &[Deleted], now: &Surroundings) {
        let living = now.claims.iter().filter(|it| !it.is_terminating());
        for claim in living.filter(|it| volumes::is_going(it, deleted)) {
            let path = format!("persistentvolumeclaims/{}/{}", claim.namespace(), claim.name());
            self.notes.push(format!("{} waits: {}", claim.full_name(), claim.waits_for()));
            self.terminating.push(Terminating { path, object: claim.clone() });
        }
    }

    /// Returns the action for an object whose name is in use, or the reason for none.
    fn decide_existing(&mut self, one: &Deleted, present: &Object) -> Result<Action, &'static str> {
        if present.is_terminating() {
            let reasons = present.waits_for();
            if !reasons.is_empty() {
                self.notes.push(format!("{} waits: {reasons}", present.full_name()));
            }
            self.terminating.push(Terminating { path: one.path.clone(), object: present.clone() });
            self.is_partial = true;
            return Err("they are still being deleted; run this again later");
        }
        if !present.is_alive() {
            return Ok(Action::Patch);
        }
        if requests::is_unfinished(present) {
            return Ok(Action::Finish);
        }
        if !skips::differs(&one.object, present) {
            return Err("they exist");
        }
        if skips::is_plain_default_account(present) {
            return Ok(Action::Create);
        }

        // A rollback cannot read a backup.
        self.differing.push(match one.origin.starts_with("--to") {
            true => format!("rollback {} {} --apply", one.words, one.origin),
            false => format!("get {} {} -o yaml", one.words, one.origin),
        });
        Err("they exist with different content")
    }

    fn decide_missing(
        &mut self,
        one: &Deleted,
        deleted: &[Deleted],
        parents: &[&Object],
        now: &Surroundings,
    ) -> Result<Action, &'static str> {
        if let Some(reason) = skips::missing_parent(&one.object, parents) {
            self.is_partial = true;
            return Err(reason);
        }
        if one.chosen != Chosen::AsSubject
            && let Some(reason) = skips::reason_to_skip(one, deleted, now)
        {
            return Err(reason);
        }
        if let Some(volume) = volumes::retained_and_terminating(&one.object, &now.volumes) {
            let path = format!("persistentvolumes/{}", volume.name());
            self.terminating.push(Terminating { path, object: volume.clone() });
            self.is_partial = true;
            return Err("their volumes are still being deleted; run this again later");
        }
        if let Some(claim) = self.missing_claim(&one.object, deleted, now) {
            self.notes.push(format!(
                "{} needs its claim first; when that is gone, run '{}'",
                one.object.full_name(),
                suggest::kube(format!(
                    "undelete pvc {claim} -n {} --apply",
                    one.object.namespace()
                ))
            ));
            self.is_partial = true;
            return Err("they would start without their data");
        }
        Ok(Action::Create)
    }

    /// Returns the name of a claim that the object needs, and that neither stays nor comes back with this plan.
    fn missing_claim<'a>(
        &'a self,
        object: &Object,
        deleted: &[Deleted],
        now: &'a Surroundings,
    ) -> Option<&'a str> {
        let mut awaited = self.terminating.iter().map(|it| &it.object);
        if let Some(claim) = awaited.find(|it| volumes::may_need(object, it)) {
            return Some(claim.name());
        }

        // A volume remembers its claim, even if that was deleted earlier or is not among the chosen objects.
        let is_available = |name: &str| {
            let is_it = |it: &Object| {
                it.is("PersistentVolumeClaim")
                    && (it.namespace(), it.name()) == (object.namespace(), name)
            };
            now.claims.iter().any(|it| is_it(it) && !volumes::is_going(it, deleted))
                || self.items.iter().any(|it| is_it(&it.original))
        };
        let mut claims = now.volumes.iter().map(volumes::claim_of);
        let missing =
            claims.find(|claim| volumes::mounts(object, *claim) && !is_available(claim.1));
        missing.map(|(_, name)| name)
    }

    fn add(&mut self, one: &Deleted, action: Action, now: &Surroundings) {
        let Deleted { ref object, incident, .. } = *one;
        let mut json = manifest(object);
        let name = object.full_name();
        if action != Action::Create {
            return self.items.push(Item {
                manifest: json,
                original: object.clone(),
                action,
                incident,
            });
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
            self.bind(one, &mut json, now);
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
        self.items.push(Item { manifest: json, original: object.clone(), action, incident });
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
    fn bind(&mut self, one: &Deleted, json: &mut Value, now: &Surroundings) {
        let Deleted { object: ref claim, incident, .. } = *one;
        let volume_name = claim.text("/spec/volumeName");
        let is_named = |volume: &&Object| volume.name() == volume_name;
        let is_free = |volume: &Object| {
            let reserved =
                (volume.text("/spec/claimRef/namespace"), volume.text("/spec/claimRef/name"));
            reserved == ("", "") || reserved == (claim.namespace(), claim.name())
        };
        let is_intact = |volume: &Object| !volumes::was_erased(volume) && is_free(volume);
        let found =
            match (now.volumes.iter().find(is_named), now.deleted_volumes.iter().find(is_named)) {
                (Some(volume), _) if volume.is_terminating() => Err("is being deleted"),
                (Some(volume), _) if !is_free(volume) => Err("belongs to another claim"),
                (Some(volume), _) => Ok((volume, true)),
                (None, Some(volume)) if is_intact(volume) => Ok((volume, false)),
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
        self.items.push(Item { manifest: reserved, original: volume.clone(), action, incident });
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
