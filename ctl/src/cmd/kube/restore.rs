//! Writes the items of a plan through the API server.
//!
//! The objects are created in the order of the plan, and then get their owners and field managers back, as
//! [`kube::requests`] explains. Webhooks follow only after that, because they could block these requests.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use kube::requests::{creation, field_managers};
use kube::resources::{Resource, counted, plural};
use kube::undelete::{Action, Item};
use kube::{Object, volumes};
use serde_json::{Value, json};

use super::api::{Address, Api};
use super::failed;
use super::show::name_of;
use crate::failure::Failure;
use crate::print::{self, Progress, Unit};

const DEFINITION: &str = "CustomResourceDefinition";
const ESTABLISHED_TIMEOUT: Duration = Duration::from_secs(120);
const ESTABLISHED_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// `definitions` are those that the cluster has. One failure does not stop the other items.
pub(super) async fn restore(
    api: &mut Api<'_>,
    items: &[Item],
    definitions: &[Object],
) -> Result<(), Failure> {
    let returning = items.iter().map(|item| &item.original).filter(|it| it.kind() == DEFINITION);
    let mut run = Run {
        api,
        definitions: returning.chain(definitions).collect(),
        uids: BTreeMap::new(),
        failures: Vec::new(),
        progress: Progress::new("restoring", Unit::Steps),
        steps_done: 0,
        steps: 2 * items.len() as u64,
    };
    for part in items.chunk_by(|a, b| a.may_block_requests() == b.may_block_requests()) {
        run.restore(part).await;
    }

    let failures = run.failures.len();
    drop(run);
    let restored = counted(items.len() - failures, "object");
    if failures > 0 {
        return Err(failed(format!(
            "restored {restored}, and {failures} failed; run this again to do the rest"
        )));
    }
    print::note(&format!("Restored {restored}."));
    Ok(())
}

struct Run<'a, 'k> {
    api: &'a mut Api<'k>,
    definitions: Vec<&'a Object>,
    /// The new UID for each old one; `None` if the object could not be created.
    uids: BTreeMap<&'a str, Option<String>>,
    failures: Vec<&'a Object>,
    progress: Progress,
    steps_done: u64,
    /// Each item has two steps.
    steps: u64,
}

impl<'a> Run<'a, '_> {
    async fn restore(&mut self, items: &'a [Item]) {
        let mut created = Vec::new();
        for stage in items.chunk_by(|a, b| a.stage() == b.stage()) {
            for item in stage {
                let result = self.create(item).await;
                let uid = self.record(item, result);
                created.extend(uid.is_some().then_some(item));
                self.uids.insert(item.original.text("/metadata/uid"), uid);
            }
            if stage[0].original.kind() == DEFINITION {
                self.wait_established(&created).await;
            }
        }

        for item in created {
            let result = self.finish(item).await;
            self.record(item, result);
        }
    }

    /// Counts a step, and reports its failure.
    fn record<T>(&mut self, item: &'a Item, result: Result<T, String>) -> Option<T> {
        if let Err(why) = &result {
            print::kvctl_note(&format!("cannot restore {}: {why}", name_of(&item.original)));
            self.failures.push(&item.original);
        }
        self.steps_done += 1;
        self.progress.update(self.steps_done, self.steps);
        result.ok()
    }

    fn address(&self, api_version: &str, kind: &str, namespace: &str, name: &str) -> Address {
        let group = api_version.split_once('/').map_or("", |(group, _)| group);
        let is_its =
            |it: &&&Object| (it.text("/spec/group"), it.text("/spec/names/kind")) == (group, kind);
        let defined = self.definitions.iter().find(is_its).map(|it| Resource::defined_by(it));
        let resource = defined
            .or_else(|| Resource::built_in(&format!("{kind}.{group}")))
            .unwrap_or_else(|| Resource::guessed(&plural(&kind.to_lowercase()), true));
        let namespace = if resource.is_namespaced { namespace } else { "" };
        Address::new(api_version, &resource.plural, namespace, name)
    }

    fn address_of(&self, object: &Object) -> Address {
        self.address(object.text("/apiVersion"), object.kind(), object.namespace(), object.name())
    }

    /// Returns the UID that the object has now.
    async fn create(&mut self, item: &Item) -> Result<String, String> {
        let original = &item.original;
        if let Some(claim) = self.failures.iter().find(|it| volumes::may_need(original, it)) {
            return Err(format!("it would start without the claim {}", claim.name()));
        }

        let at = self.address_of(original);
        let body = creation(&item.manifest, original);
        let is_default_account = original.is("ServiceAccount") && original.name() == "default";
        let object = match item.action {
            Action::Create => match self.api.create(&at, &body).await {
                // A controller gives each new namespace this account.
                Err(why) if is_default_account && why.contains("already exists") => {
                    self.api.patch(&at, &body).await?
                }
                created => created?,
            },
            Action::Patch => self.api.patch(&at, &item.manifest).await?,
            Action::Finish => self.api.get(&at).await?,
        };
        Ok(object.text("/metadata/uid").to_owned())
    }

    /// Waits until the API server takes the resources of these definitions. If it never does, creating them fails.
    async fn wait_established(&mut self, definitions: &[&Item]) {
        let deadline = Instant::now() + ESTABLISHED_TIMEOUT;
        let is_established = |definition: Object| {
            let conditions = definition.list("/status/conditions");
            conditions.iter().any(|it| it["type"] == "Established" && it["status"] == "True")
        };
        for item in definitions {
            let at = self.address_of(&item.original);
            while !self.api.get(&at).await.is_ok_and(is_established) && Instant::now() < deadline {
                tokio::time::sleep(ESTABLISHED_POLL_INTERVAL).await;
            }
        }
    }

    /// Gives an object its owners, and then its field managers.
    async fn finish(&mut self, item: &Item) -> Result<(), String> {
        let original = &item.original;
        let mut references = Vec::new();
        let mut uids = Vec::new();
        for reference in original.list("/metadata/ownerReferences") {
            let Some(new) = self.owner_uid(reference, original).await? else { continue };
            let old = reference["uid"].as_str().unwrap_or_default();
            let mut reference = reference.clone();
            reference["uid"] = new.as_str().into();
            references.push(reference);
            uids.push((old.to_owned(), new));
        }

        let at = self.address_of(original);
        if !references.is_empty() {
            self.api.patch(&at, &json!({ "metadata": { "ownerReferences": references } })).await?;
        }
        self.api.patch(&at, &field_managers(original, &uids)).await.map(drop)
    }

    /// Returns the UID that an owner has now. `None` if it is gone or is being deleted: the garbage collector would
    /// delete an object that refers to it.
    async fn owner_uid(
        &mut self,
        reference: &Value,
        owned: &Object,
    ) -> Result<Option<String>, String> {
        let [old, api_version, kind, name] = ["uid", "apiVersion", "kind", "name"]
            .map(|it| reference[it].as_str().unwrap_or_default());
        if let Some(restored) = self.uids.get(old) {
            let failure = || format!("its owner, the {kind} {name}, could not be created");
            return restored.clone().ok_or_else(failure).map(Some);
        }

        let at = self.address(api_version, kind, owned.namespace(), name);
        let owner = self.api.find(&at).await?.filter(|it| !it.is_terminating());
        if owner.is_none() {
            print::kvctl_note(&format!(
                "{} comes back without its owner, the {kind} {name}, which is gone",
                name_of(owned)
            ));
        }
        Ok(owner.map(|it| it.text("/metadata/uid").to_owned()))
    }
}
