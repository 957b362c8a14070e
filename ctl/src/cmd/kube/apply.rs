//! `--apply`: carries out the plan of `undelete`, or a rollback, through the API server.
//!
//! The objects are created in the order of the plan, and then get their owners and field managers back, as
//! [`kube::requests`] explains. Webhooks follow only after that, because they could block these requests.

use std::collections::BTreeMap;

use clap::Args;
use futures_util::StreamExt as _;
use futures_util::stream;
use kube::requests::{self, creation, field_managers};
use kube::resources::{Resource, plural};
use kube::undelete::{Action, Item, Plan};
use kube::{Object, volumes};
use serde_json::{Value, json};

use super::failed;
use super::kubectl::{Address, Kubectl};
use super::store::{Decoder, Source};
use crate::failure::Failure;
use crate::operations::delete_confirmation::confirm;
use crate::print::{self, Progress, Unit};

/// Processes of kubectl at the same time. Each takes some 50 MB.
const CONCURRENCY: usize = 4;

#[derive(Args, Debug)]
pub(super) struct ApplyArgs {
    /// Make the change through kubectl, after showing the plan and asking
    #[arg(long)]
    apply: bool,
    /// With --apply: do not ask
    #[arg(short, long)]
    yes: bool,
    /// Show the whole plan of --apply, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// The command that runs kubectl, such as 'k3s kubectl'
    #[arg(long, value_name = "COMMAND", default_value = "kubectl", value_parser = Kubectl::parse)]
    kubectl: Kubectl,
}

impl ApplyArgs {
    pub(super) fn prints_manifests(&self) -> bool {
        !self.apply && !self.dry_run
    }

    /// Returns false for a dry run.
    async fn agree(&self, source: &mut Source, decoder: &Decoder) -> Result<bool, Failure> {
        if self.dry_run {
            return Ok(false);
        }
        self.kubectl.check_cluster(source, decoder).await?;
        if !self.yes {
            confirm(source.session(), "Continue", "nothing was changed; answer y, or pass --yes")
                .await?;
        }
        Ok(true)
    }

    /// `as_of` is the time of the objects' versions, or empty.
    pub(super) async fn undelete(
        &self,
        plan: &Plan,
        as_of: &str,
        definitions: &[Object],
        source: &mut Source,
        decoder: &Decoder,
    ) -> Result<(), Failure> {
        self.print_plan(plan, as_of)?;
        if plan.items.is_empty() && plan.endangered.is_empty()
            || !self.agree(source, decoder).await?
        {
            return Ok(());
        }
        let retain = serde_json::from_str(volumes::RETAIN).expect("it is JSON");
        for name in &plan.endangered {
            let volume = Object {
                json: json!({ "apiVersion": "v1", "metadata": { "name": name } }),
                warnings: Vec::new(),
            };
            let patched = self
                .kubectl
                .patch(&Address::of(&volume, "persistentvolumes".to_owned()), &retain)
                .await;
            patched
                .map_err(|why| failed(format!("cannot set the volume {name} to Retain: {why}")))?;
            print::note(&format!(
                "The volume {name} now has the policy Retain, so its data stays."
            ));
        }
        let returning = plan.items.iter().map(|item| &item.original);
        let definitions = returning
            .chain(definitions)
            .filter(|it| it.kind() == "CustomResourceDefinition")
            .collect();
        Run::new(&self.kubectl, definitions, plan.items.len()).all(&plan.items).await
    }

    fn print_plan(&self, plan: &Plan, as_of: &str) -> Result<(), Failure> {
        plan.notes.iter().for_each(|note| print::kvctl_note(note));
        if !plan.endangered.is_empty() {
            let names = plan.endangered.join(", ");
            print::note(&format!(
                "Would first set these volumes to Retain, to keep their data: {names}."
            ));
        }
        let mut counts = BTreeMap::new();
        for item @ Item { original, .. } in &plan.items {
            let kind = original.release_status().map_or(original.kind(), |_| "Helm release record");
            *counts.entry((item.stage(), kind)).or_insert(0) += 1;
            if self.dry_run {
                print::line(&name_of(original))?;
            }
        }
        let counts: Vec<_> =
            counts.into_iter().map(|((_, kind), count)| counted(count, kind)).collect();
        let as_of = if as_of.is_empty() {
            String::new()
        } else {
            format!(" as they were just before {as_of}")
        };
        match plan.items.len() {
            0 if plan.blocked.is_some() => {}
            0 => print::kvctl_note("there is nothing to bring back"),
            count => print::note(&format!(
                "Would restore {}{as_of}: {}.",
                counted(count, "object"),
                counts.join(", ")
            )),
        }
        Ok(())
    }

    /// `diff` shows the change.
    pub(super) async fn rollback(
        &self,
        [earlier, present]: [&Object; 2],
        plural: String,
        diff: &str,
        source: &mut Source,
        decoder: &Decoder,
    ) -> Result<(), Failure> {
        let (name, at) = (name_of(present), Address::of(present, plural));
        print::data(diff.as_bytes())?;
        print::note(&format!("Would roll back {name}."));
        if !self.agree(source, decoder).await? {
            return Ok(());
        }
        let replace = async {
            let live = self.kubectl.get(&at).await?;
            // A controller changes the status all the time, which leaves the generation as it is.
            let version = ["/metadata/generation", "/metadata/resourceVersion"]
                .into_iter()
                .find(|it| live.json.pointer(it).is_some());
            let is_same =
                |pointer: &str| live.json.pointer(pointer) == present.json.pointer(pointer);
            if !is_same("/metadata/uid") || !version.is_some_and(is_same) {
                return Err("it has changed since the plan was made".to_owned());
            }
            self.kubectl.replace(&at, &requests::replacement(earlier, &live)).await?;
            self.kubectl.patch(&at, &field_managers(earlier, &[])).await
        };
        replace.await.map_err(|why| {
            failed(format!("cannot roll back {name}: {why}; you can run this again"))
        })?;
        print::note(&format!("Rolled back {name}."));
        Ok(())
    }
}

fn name_of(object: &Object) -> String {
    let within = if object.namespace().is_empty() { "" } else { " in " };
    format!("{}{within}{}", object.full_name(), object.namespace())
}

fn counted(count: usize, kind: &str) -> String {
    format!("{count} {}", if count == 1 { kind.to_owned() } else { plural(kind) })
}

/// One attempt to restore the items of a plan.
struct Run<'a> {
    kubectl: &'a Kubectl,
    definitions: Vec<&'a Object>,
    /// The new UID for each old one; `None` if the object could not be created.
    uids: BTreeMap<&'a str, Option<String>>,
    failures: usize,
    progress: Progress,
    /// Each item has two steps.
    steps: [u64; 2],
}

impl<'a> Run<'a> {
    fn new(kubectl: &'a Kubectl, definitions: Vec<&'a Object>, items: usize) -> Self {
        let (progress, steps) = (Progress::new("restoring", Unit::Steps), [0, 2 * items as u64]);
        Self { kubectl, definitions, uids: BTreeMap::new(), failures: 0, progress, steps }
    }

    async fn all(mut self, items: &'a [Item]) -> Result<(), Failure> {
        for part in items.chunk_by(|a, b| a.may_block_requests() == b.may_block_requests()) {
            let mut created = Vec::new();
            for stage in part.chunk_by(|a, b| a.stage() == b.stage()) {
                for (item, uid) in self.each(stage.iter().collect(), Self::create).await {
                    created.extend(uid.is_some().then_some(item));
                    self.uids.insert(item.original.text("/metadata/uid"), uid);
                }
            }
            self.each(created, Self::finish).await;
        }
        drop(self.progress);
        let restored = counted(items.len() - self.failures, "object");
        if self.failures > 0 {
            let failures = self.failures;
            return Err(failed(format!(
                "restored {restored}, and {failures} have failed; run this again to do the rest"
            )));
        }
        if !items.is_empty() {
            print::note(&format!("Restored {restored}."));
        }
        Ok(())
    }

    /// Does one step for each item, and names those for which it fails.
    async fn each<T>(
        &mut self,
        items: Vec<&'a Item>,
        step: impl AsyncFn(&Self, &'a Item) -> Result<T, String>,
    ) -> Vec<(&'a Item, Option<T>)> {
        let mut results = Vec::new();
        for some in items.chunks(4 * CONCURRENCY) {
            let steps = stream::iter(some).map(|item| step(self, item));
            let done: Vec<_> = steps.buffered(CONCURRENCY).collect().await;
            for (item, result) in some.iter().zip(done) {
                if let Err(why) = &result {
                    print::kvctl_note(&format!(
                        "cannot restore {}: {why}",
                        name_of(&item.original)
                    ));
                    self.failures += 1;
                }
                results.push((*item, result.ok()));
            }
            self.steps[0] += some.len() as u64;
            self.progress.update(self.steps[0], self.steps[1]);
        }
        results
    }

    fn address(&self, object: &Object) -> Address {
        let is_its = |it: &&&Object| {
            (it.text("/spec/group"), it.text("/spec/names/kind")) == (object.group(), object.kind())
        };
        let defined = self.definitions.iter().find(is_its).map(|it| Resource::defined_by(it));
        let resource = defined
            .or_else(|| Resource::built_in(&format!("{}.{}", object.kind(), object.group())));
        Address::of(object, resource.map_or_else(|| object.kind().to_lowercase(), |it| it.plural))
    }

    /// Returns the UID that the object has now.
    async fn create(&self, item: &'a Item) -> Result<String, String> {
        let (at, original) = (self.address(&item.original), &item.original);
        let body = creation(&item.manifest, original);
        let object = match item.action {
            Action::Create => match self.kubectl.create(&at, &body).await {
                // A controller gives each new namespace this account.
                Err(why)
                    if why.contains("already exists")
                        && original.is("ServiceAccount")
                        && original.name() == "default" =>
                {
                    self.kubectl.patch(&at, &body).await?;
                    self.kubectl.get(&at).await?
                }
                created => created?,
            },
            Action::Patch => {
                self.kubectl.patch(&at, &item.manifest).await?;
                self.kubectl.get(&at).await?
            }
            Action::Finish => self.kubectl.get(&at).await?,
        };
        if original.kind() == "CustomResourceDefinition" {
            self.kubectl.wait_established(original.name()).await?;
        }
        Ok(object.text("/metadata/uid").to_owned())
    }

    /// Gives an object its owners, and then its field managers.
    async fn finish(&self, item: &'a Item) -> Result<(), String> {
        let (at, original) = (self.address(&item.original), &item.original);
        let (mut references, mut uids) = (Vec::new(), Vec::new());
        for reference in original.list("/metadata/ownerReferences") {
            let [old, kind, name] =
                ["uid", "kind", "name"].map(|it| reference[it].as_str().unwrap_or_default());
            let new = match self.uids.get(old) {
                Some(None) => {
                    return Err(format!("its owner, the {kind} {name}, could not be created"));
                }
                Some(new) => new.clone(),
                None => self.kubectl.uid_of(reference, original.namespace()).await?,
            };
            // The garbage collector would delete an object whose owner is missing.
            let Some(new) = new else {
                print::kvctl_note(&format!(
                    "{} comes back without its owner, the {kind} {name}, which is gone",
                    name_of(original)
                ));
                continue;
            };
            let mut reference: Value = reference.clone();
            reference["uid"] = new.as_str().into();
            references.push(reference);
            uids.push((old.to_owned(), new));
        }
        if !references.is_empty() {
            self.kubectl
                .patch(&at, &json!({ "metadata": { "ownerReferences": references } }))
                .await?;
        }
        self.kubectl.patch(&at, &field_managers(original, &uids)).await
    }
}
