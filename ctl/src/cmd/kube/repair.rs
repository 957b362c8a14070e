//! `kube edit` and `kube delete`: change one stored object, if it is still as the preview has shown it.

use base::text;
use clap::Args;
use kube::view::{self, Shown};
use kube::{Detail, Object};
use proto::KeyValue;
use serde_json::Value;

use super::findings::surroundings;
use super::selection::{Selection, Target};
use super::{call_off, dependents, failed, show};
use crate::failure::{Failure, Kind};
use crate::format::changes::line_diff;
use crate::operations::delete_confirmation::confirm;
use crate::operations::draft::Draft;
use crate::operations::edit::write_if_unchanged;
use crate::operations::kube::store::{Decoder, Source, StorageArgs};
use crate::operations::kube::words;
use crate::options::GlobalArgs;
use crate::print;

#[derive(Args, Debug)]
#[command(
    after_help = r#"Without --patch, it opens $KUBE_EDITOR or $EDITOR. An object whose deletion has
begun is removed with its last finalizer, as the API server would do.

Examples:
  kvctl kube edit validatingwebhookconfiguration policy
  kvctl kube edit secret db -n shop --patch '{"metadata":{"finalizers":null}}'"#
)]
pub(super) struct Edit {
    #[command(flatten)]
    repair: Repair,
    /// A merge patch in JSON or YAML, as for 'kubectl patch --type merge'
    #[arg(short, long, value_name = "PATCH")]
    patch: Option<String>,
}

#[derive(Args, Debug)]
#[command(
    after_help = "Only this object is removed. A running control plane then deletes the objects
that it owned, but not the contents of a deleted namespace or the resources of a
deleted CustomResourceDefinition.

Examples:
  kvctl kube delete validatingwebhookconfiguration policy"
)]
pub(super) struct Delete {
    #[command(flatten)]
    repair: Repair,
}

#[derive(Args, Debug)]
struct Repair {
    #[command(flatten)]
    selection: Selection,
    /// Do not ask
    #[arg(short, long)]
    yes: bool,
    /// Show the preview, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Show the values of a Secret in the preview
    #[arg(long)]
    show_secrets: bool,
}

impl Edit {
    pub(super) async fn run(
        self,
        storage: &StorageArgs,
        globals: &GlobalArgs,
    ) -> Result<(), Failure> {
        let (decoder, mut source) = (storage.decoder()?, Source::cluster(globals).await?);
        let target = self.repair.selection.one(&mut source, &decoder).await?;
        let kv = target.require(&mut source, None).await?;
        let object = decoder.require(&kv, Detail::All)?;
        object
            .warnings
            .iter()
            .for_each(|warning| print::kvctl_note(&format!("{target}: {warning}")));
        if let Some(patch) = &self.patch {
            let patch = kube::parse_yaml(patch)
                .map_err(|error| Failure::bad_arguments(format!("--patch: {error}")))?;
            let mut edited = object.json.clone();
            kube::merge_patch(&mut edited, &patch);
            return self.store(&target, (&kv, &object), edited, &mut source, &decoder).await;
        }
        let yaml = view::yaml(&decoder.require(&kv, Detail::WithoutManagedFields)?.json);
        let draft = Draft::new(yaml.as_bytes(), ".yaml")?;
        let stored = async {
            let saved = draft.edit(&["KUBE_EDITOR", "EDITOR"]).await?;
            let mut edited =
                kube::parse_yaml(&text::into_string(saved).map_err(failed)?).map_err(failed)?;
            let managed = object.json["metadata"].get("managedFields");
            if let Some((metadata, managed)) =
                edited.get_mut("metadata").and_then(Value::as_object_mut).zip(managed)
            {
                metadata.entry("managedFields").or_insert(managed.clone());
            }
            self.store(&target, (&kv, &object), edited, &mut source, &decoder).await
        };
        draft.interruptible(stored).await.inspect_err(|_| draft.keep())
    }

    async fn store(
        &self,
        target: &Target,
        (kv, object): (&KeyValue, &Object),
        edited: Value,
        source: &mut Source,
        decoder: &Decoder,
    ) -> Result<(), Failure> {
        let value = object.encode_edited(&kv.key, &kv.value, edited, &decoder.keyring);
        let value = value.map_err(|error| failed(format!("cannot change {target}: {error}")))?;
        // The preview shows what the API server will read.
        let new = KeyValue { value: value.into(), ..kv.clone() };
        let result = decoder.require(&new, Detail::All)?;
        if result.json == object.json {
            print::kvctl_note("nothing was changed");
            return Ok(());
        }
        self.repair.preview([Some(object), Some(&result)])?;
        if result.is_finalized() {
            print::kvctl_note("its deletion waits for nothing more, so it is removed");
        }
        let finalizers = |it: &Object| it.list("/metadata/finalizers").len();
        if result.is_finalized()
            || result.is_terminating() && finalizers(&result) < finalizers(object)
        {
            warn_of_removal(kv, object, source, decoder).await;
        }
        self.repair.write(target, kv, (!result.is_finalized()).then_some(new), source).await
    }
}

impl Delete {
    pub(super) async fn run(
        self,
        storage: &StorageArgs,
        globals: &GlobalArgs,
    ) -> Result<(), Failure> {
        let (decoder, mut source) = (storage.decoder()?, Source::cluster(globals).await?);
        let target = self.repair.selection.one(&mut source, &decoder).await?;
        let kv = target.require(&mut source, None).await?;
        // A value that the API server cannot read either is a reason to delete it.
        match decoder.require(&kv, Detail::WithoutManagedFields) {
            Ok(object) => {
                self.repair.preview([Some(&object), None])?;
                warn_of_removal(&kv, &object, &mut source, &decoder).await;
            }
            Err(failure) => print::kvctl_note(failure.text()),
        }
        self.repair.write(&target, &kv, None, &mut source).await
    }
}

async fn warn_of_removal(kv: &KeyValue, object: &Object, source: &mut Source, decoder: &Decoder) {
    // A user who may read only this object can still remove it.
    if let Err(failure) = dependents::warn(object, source, decoder).await {
        print::kvctl_note(&format!("cannot look for the objects that it owns: {}", failure.text()));
    }
    if object.can_call_off_deletion()
        && let Some(place) = decoder.place(&kv.key)
        && let Ok(now) = surroundings(source, decoder).await
        && let Ok(Some(arguments)) =
            call_off::arguments(object, &words(place), &now, source, decoder).await
    {
        show::call_off(&[arguments]);
    }
}

impl Repair {
    fn preview(&self, versions: [Option<&Object>; 2]) -> Result<(), Failure> {
        let shown = Shown { status: true, managed_fields: true, secrets: self.show_secrets };
        let [before, after] = view::comparable(versions, shown);
        if versions[0].is_some_and(|it| it.is("PersistentVolumeClaim"))
            && versions[1].is_none_or(Object::is_finalized)
        {
            print::kvctl_note(
                "warning: this releases its volume, whose data is then deleted unless its policy is Retain",
            );
        }
        print::data(line_diff(&before, &after).as_bytes())
    }

    /// Without a new version, it deletes the key.
    async fn write(
        &self,
        target: &Target,
        old: &KeyValue,
        new: Option<KeyValue>,
        source: &mut Source,
    ) -> Result<(), Failure> {
        let (verb, session) = (if new.is_some() { "Change" } else { "Delete" }, source.session());
        if self.dry_run {
            return Ok(());
        } else if !self.yes {
            confirm(
                session,
                &format!("{verb} {target}"),
                "nothing was changed; answer y, or pass --yes",
            )
            .await?;
        }
        let value = new.map(|kv| kv.value.to_vec());
        match write_if_unchanged(session, &old.key, old.mod_revision, value).await {
            Ok(revision) => print::line(&format!("{verb}d {target} in revision {revision}.")),
            Err(failure) if failure.kind == Kind::Conflict => Err(failed(format!(
                "{target} was changed meanwhile, and is left alone; run this again"
            ))),
            Err(failure) => Err(failure),
        }
    }
}
