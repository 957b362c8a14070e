//! `kube undelete` and `kube rollback`. They print manifests, and change nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};

use base::text::shell_word;
use clap::Args;
use kube::resources::{DEFINITIONS, Resource};
use kube::undelete::{Deleted, Surroundings};
use kube::{Detail, Object, view};
use proto::KeyValue;
use proto::kvdpb::{ChangesRequest, Moment};
use serde_json::Value;

use super::failed;
use super::selection::{Selection, Target};
use super::store::{Decoder, Source, StorageArgs};
use crate::arguments::moment::{ABOUT_MOMENTS, When, after_revision};
use crate::failure::Failure;
use crate::format::changes::{Versions, time_of};
use crate::format::printable;
use crate::keys::Keys;
use crate::operations::history::{ChangePages, HistoryReader, note_gaps};
use crate::options::GlobalArgs;
use crate::print;

const DETAIL: Detail = Detail::WithoutManagedFields;

#[derive(Args, Debug)]
#[command(after_help = format!("A namespace comes back with its objects, a CustomResourceDefinition with its
resources, and any object with the Secrets and claims that it owned. Each is as
it was before the deletion began. What is left out or lost is named on stderr.

{ABOUT_MOMENTS}

Examples:
  kvctl kube undelete namespace shop | kubectl apply -f -
  kvctl kube undelete secret db -n shop --from-backup backup.db"))]
pub(super) struct Undelete {
    #[command(flatten)]
    selection: Selection,
    /// Take the objects of this moment [default: before the last deletion began]
    #[arg(long, value_name = "MOMENT", value_parser = When::parse_past)]
    to: Option<When>,
    /// Take the objects from a snapshot file of kvd or etcd
    #[arg(long, value_name = "FILE", conflicts_with = "to")]
    from_backup: Option<PathBuf>,
}

#[derive(Args, Debug)]
#[command(after_help = format!("The object keeps its owners, finalizers and bindings of volumes.

{ABOUT_MOMENTS}

Examples:
  kvctl kube rollback configmap settings -n shop --to 14:30 | kubectl apply -f -"))]
pub(super) struct Rollback {
    #[command(flatten)]
    selection: Selection,
    /// The moment
    #[arg(long, value_name = "MOMENT", value_parser = When::parse_past)]
    to: When,
}

/// An object that existed before the deletion, and has changed since.
struct Changed {
    before: KeyValue,
    now: Option<KeyValue>,
}

impl Undelete {
    pub(super) async fn run(
        self,
        storage: &StorageArgs,
        globals: &GlobalArgs,
    ) -> Result<(), Failure> {
        let (decoder, mut source) = (storage.decoder()?, Source::cluster(globals).await?);
        let target = self.selection.one(&mut source, &decoder).await?;
        let (named, changed, origin) = match (&self.from_backup, self.to) {
            (Some(path), _) => since_backup(path, &target, &mut source, &decoder).await?,
            (None, Some(to)) => since(to.at(), &target, &mut source, &decoder).await?,
            (None, None) => {
                let at = before_deletion(&target, &mut source, &decoder).await?;
                since(at, &target, &mut source, &decoder).await?
            }
        };
        let present = source.read(target.keys.clone(), None).await?.pop();
        let named = Changed { before: named, now: present }.decode(&decoder, true)?;
        let mut deleted = deleted_with(&named.object, &changed, &decoder, &origin)?;
        deleted.push(named);
        let surroundings = surroundings(&mut source, &decoder).await?;
        let plan = kube::undelete::plan(deleted, &surroundings).map_err(failed)?;
        print_manifests(&plan.manifests, &plan.notes)
    }
}

impl Rollback {
    pub(super) async fn run(
        self,
        storage: &StorageArgs,
        globals: &GlobalArgs,
    ) -> Result<(), Failure> {
        let (decoder, mut source) = (storage.decoder()?, Source::cluster(globals).await?);
        let target = self.selection.one(&mut source, &decoder).await?;
        let present = decoder.require(&target.require(&mut source, None).await?, DETAIL)?;
        let earlier =
            decoder.require(&target.require(&mut source, Some(self.to.at())).await?, DETAIL)?;
        let rolled_back = kube::rollback(&earlier, &present);
        let (manifest, notes) =
            rolled_back.map_err(|error| failed(format!("cannot roll {target} back: {error}")))?;
        print_manifests(&[manifest], &notes)
    }
}

impl Changed {
    fn decode(&self, decoder: &Decoder, is_named: bool) -> Result<Deleted, Failure> {
        let present =
            self.now.as_ref().map(|kv| decoder.require(kv, Detail::Metadata)).transpose()?;
        Ok(Deleted { object: decoder.require(&self.before, DETAIL)?, present, is_named })
    }
}

/// Returns the last moment at which the object existed, and its deletion had not begun.
async fn before_deletion(
    target: &Target,
    source: &mut Source,
    decoder: &Decoder,
) -> Result<Moment, Failure> {
    let key = target.keys.key.clone();
    let request =
        ChangesRequest { key, newest_first: true, with_values: true, ..ChangesRequest::default() };
    let (mut pages, mut reader) = (ChangePages::new(request), HistoryReader::new(source.session()));
    let is_alive = |kv: &Option<KeyValue>| {
        kv.as_ref().map_or(Ok(false), |kv| {
            decoder.require(kv, Detail::Metadata).map(|it| !it.is_terminating())
        })
    };
    while let Some(changes) = pages.next(&mut reader).await?.filter(|_| pages.gaps.is_empty()) {
        for change in changes {
            let Versions { before, after, .. } = Versions::of(&change)?;
            if is_alive(&before)? && !is_alive(&after)? {
                print::kvctl_note(&format!(
                    "the deletion of {target} began at {}",
                    time_of(&change)
                ));
                return Ok(after_revision(change.revision - 1));
            }
        }
    }
    note_gaps(&pages.gaps, false);
    Err(failed(format!(
        "the history has no deletion of {target}; 'kvctl kube deleted' lists those that it has, and \
         --from-backup FILE takes older ones from a backup"
    )))
}

/// The named object, the objects that have changed, and the option of `kvctl undo` for the same past.
type Past = (KeyValue, Vec<Changed>, String);

async fn since(
    at: Moment,
    target: &Target,
    source: &mut Source,
    decoder: &Decoder,
) -> Result<Past, Failure> {
    let diff = HistoryReader::new(source.session()).diff(decoder.below(""), at, None).await?;
    let mut changed = Vec::new();
    for key_diff in &diff.keys {
        let Versions { before, after: now, .. } = Versions::of_diff(key_diff)?;
        changed.extend(before.map(|before| Changed { before, now }));
    }
    Ok((
        target.require(source, Some(after_revision(diff.from))).await?,
        changed,
        format!("--to {}", diff.from),
    ))
}

async fn since_backup(
    path: &Path,
    target: &Target,
    source: &mut Source,
    decoder: &Decoder,
) -> Result<Past, Failure> {
    let mut backup = Source::backup(path, decoder)?;
    let named = backup.read(target.keys.clone(), None).await?.pop();
    let named =
        named.ok_or_else(|| failed(format!("{} does not have {target}", path.display())))?;
    let present = source.read(decoder.below(""), None).await?.into_iter();
    let mut present: BTreeMap<_, _> = present.map(|kv| (kv.key.clone(), kv)).collect();
    let all = backup.read(decoder.below(""), None).await?.into_iter();
    let all = all.map(|before| Changed { now: present.remove(&before.key), before });
    let changed = all.filter(|it| it.now.as_ref().is_none_or(|now| now.value != it.before.value));
    Ok((named, changed.collect(), format!("--from-backup {}", shell_word(path))))
}

/// Returns the objects of a namespace or of a definition, and the deleted objects that these or the named one
/// have owned.
fn deleted_with(
    named: &Object,
    changed: &[Changed],
    decoder: &Decoder,
    origin: &str,
) -> Result<Vec<Deleted>, Failure> {
    let folder =
        (named.kind() == "CustomResourceDefinition").then(|| Resource::defined_by(named).folder);
    let (mut found, mut others) = (Vec::new(), Vec::new());
    for object in changed {
        let Some(place) = decoder.place(&object.before.key) else { continue };
        let is_part = folder.as_deref() == Some(place.folder)
            || named.is("Namespace") && place.namespace == named.name();
        let may_be_owned = !named.is("Namespace")
            && ["", place.namespace].contains(&named.namespace())
            && object.now.is_none();
        if !is_part && !may_be_owned {
            continue;
        }
        if !matches!(decoder.try_decode(&object.before, Detail::Metadata), Err(kube::Error::Kms)) {
            if is_part { &mut found } else { &mut others }.push(object.decode(decoder, false)?);
        } else if object.now.is_none() {
            let key = shell_word(printable(&object.before.key));
            print::kvctl_note(&format!(
                "{place} is encrypted with KMS, and is left out; if it belongs to this, run afterwards: kvctl undo {key} {origin}"
            ));
        }
    }
    let uid = |object: &Object| object.text("/metadata/uid").to_owned();
    let mut owners: BTreeSet<String> =
        found.iter().map(|it| &it.object).chain([named]).map(uid).collect();
    while !owners.is_empty() {
        let is_owner =
            |reference: &Value| reference["uid"].as_str().is_some_and(|uid| owners.contains(uid));
        let is_owned =
            |it: &mut Deleted| it.object.list("/metadata/ownerReferences").iter().any(is_owner);
        let owned: Vec<Deleted> = others.extract_if(.., is_owned).collect();
        owners = owned.iter().map(|it| uid(&it.object)).collect();
        found.extend(owned);
    }
    Ok(found)
}

async fn surroundings(source: &mut Source, decoder: &Decoder) -> Result<Surroundings, Failure> {
    // Without a history, no deleted volume is known to be retained.
    let deleted_volumes = deleted_volumes(source, decoder).await.unwrap_or_default();
    let mut read = async |folder: &str| -> Result<Vec<Object>, Failure> {
        let kvs = source.read(decoder.below(&format!("{folder}/")), None).await?;
        kvs.iter().map(|kv| decoder.require(kv, DETAIL)).collect()
    };
    Ok(Surroundings {
        volumes: read("persistentvolumes").await?,
        deleted_volumes,
        claims: read("persistentvolumeclaims").await?,
        services: read("services/specs").await?,
        namespaces: read("namespaces").await?,
        definitions: read(DEFINITIONS).await?,
    })
}

/// Returns the last version of each deleted volume, the newest first. Its policy has decided about the data.
async fn deleted_volumes(source: &mut Source, decoder: &Decoder) -> Result<Vec<Object>, Failure> {
    let Keys { key, range_end } = decoder.below("persistentvolumes/");
    let request = ChangesRequest {
        key,
        range_end,
        newest_first: true,
        with_values: true,
        ..ChangesRequest::default()
    };
    let (mut pages, mut reader) = (ChangePages::new(request), HistoryReader::new(source.session()));
    let mut volumes = Vec::new();
    while let Some(changes) = pages.next(&mut reader).await? {
        for change in changes {
            if let Versions { before: Some(last), after: None, .. } = Versions::of(&change)? {
                volumes.push(decoder.require(&last, DETAIL)?);
            }
        }
    }
    Ok(volumes)
}

fn print_manifests(manifests: &[Value], notes: &[String]) -> Result<(), Failure> {
    let documents: Vec<String> = manifests.iter().map(view::yaml).collect();
    print::data(documents.join("---\n").as_bytes())?;
    notes.iter().for_each(|note| print::kvctl_note(note));
    if manifests.is_empty() {
        print::kvctl_note("there is nothing to bring back");
    } else if std::io::stdout().is_terminal() {
        print::kvctl_note("nothing is changed yet; add '| kubectl apply -f -' to this command");
    }
    Ok(())
}
