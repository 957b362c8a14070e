//! `kube undelete`: chooses the deleted objects that come back, by a name or by a time.

use std::collections::{BTreeMap, BTreeSet};
use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};

use base::text::shell_word;
use clap::Args;
use kube::resources::{DEFINITIONS, Resource};
use kube::selector::Selector;
use kube::undelete::{Action, Deleted, Plan, Surroundings, name_some};
use kube::{Detail, Object, view, volumes};
use proto::KeyValue;
use proto::kvdpb::{Change, ChangesRequest, Moment};
use serde_json::Value;

use super::apply::ApplyArgs;
use super::deletions::{Deletion, Deletions};
use super::failed;
use super::selection::{Namespaces, Selection, Target};
use super::store::{Decoder, Source, StorageArgs};
use crate::arguments::moment::{ABOUT_MOMENTS, When, after_revision};
use crate::failure::{Exit, Failure};
use crate::format::changes::{Versions, time_of};
use crate::format::printable;
use crate::keys::Keys;
use crate::operations::history::{ChangePages, HistoryReader, note_gaps};
use crate::operations::undo;
use crate::options::GlobalArgs;
use crate::print;

/// Time before the deletion of a namespace or a definition in which other deletions may be of the same mistake.
const EARLIER_MS: i64 = 5 * 60 * 1000;

#[derive(Args, Debug)]
#[command(after_help = format!("--since brings back everything that was deleted since then, except what
controllers recreate. With a name instead, a namespace comes back with its
objects, a CustomResourceDefinition with its resources, and any object with the
Secrets and claims that it owned. What is left out or lost is named on stderr.
Without --apply, manifests are printed, and nothing is changed.

{ABOUT_MOMENTS}

Examples:
  kvctl kube undelete --since 5m -A --apply
  kvctl kube undelete namespace shop --apply --kubectl 'k3s kubectl'
  kvctl kube undelete configmaps,secrets --since 14:30 -n shop --dry-run
  kvctl kube undelete secret db -n shop --from-backup backup.db --apply
  kvctl kube undelete namespace shop | kubectl apply -f -"))]
pub(super) struct Undelete {
    #[command(flatten)]
    selection: Selection,
    /// Bring back what was deleted from this moment on
    #[arg(long, value_name = "MOMENT", value_parser = When::parse_past, conflicts_with_all = ["to", "from_backup"])]
    since: Option<When>,
    /// With --since: only what was deleted up to this moment
    #[arg(long, value_name = "MOMENT", value_parser = When::parse, requires = "since")]
    until: Option<When>,
    /// With --since: all namespaces, and the objects that have none
    #[arg(short = 'A', long, conflicts_with = "namespace", requires = "since")]
    all_namespaces: bool,
    /// With --since: only objects with these labels, such as app=web,tier!=db
    #[arg(short = 'l', long, value_name = "LABELS", value_parser = Selector::parse, requires = "since")]
    selector: Option<Selector>,
    /// Take the objects of this moment [default: before the last deletion began]
    #[arg(long, value_name = "MOMENT", value_parser = When::parse_past)]
    to: Option<When>,
    /// Take the objects from a snapshot file of kvd or etcd
    #[arg(long, value_name = "FILE", conflicts_with = "to")]
    from_backup: Option<PathBuf>,
    #[command(flatten)]
    apply: ApplyArgs,
}

/// The deletions that the user has asked for.
#[derive(Default)]
struct Chosen {
    deletions: BTreeMap<Vec<u8>, Deletion>,
    named: Option<KeyValue>,
    /// The option that selects the same versions, if all are of one moment.
    origin: Option<String>,
    /// The time at which the mistake began, or empty.
    began: String,
    is_incomplete: bool,
    /// True if objects are missing that are excluded, purged, or encrypted with KMS.
    has_left_out: bool,
}

impl Undelete {
    pub(super) async fn run(
        self,
        storage: &StorageArgs,
        globals: &GlobalArgs,
    ) -> Result<(), Failure> {
        let (decoder, mut source) = (storage.decoder()?, Source::cluster(globals).await?);
        let mut chosen = match self.since {
            Some(since) => self.by_time(since, &mut source, &decoder).await?,
            None if self.selection.is_empty() => {
                return Err(Failure::bad_arguments(
                    "give --since 5m -A, or name one object, as in 'deployment web -n shop'",
                ));
            }
            None => self.by_name(&mut source, &decoder).await?,
        };
        let (deleted, routine) = chosen.decode(&mut source, &decoder).await?;
        let surroundings = surroundings(&mut source, &decoder).await?;
        let plan = kube::undelete::plan(deleted, routine, &surroundings);
        if self.apply.prints_manifests() {
            print_plan(&plan)?;
        } else {
            self.apply
                .undelete(&plan, &chosen.began, &surroundings.definitions, &mut source, &decoder)
                .await?;
        }
        // Scripts that print manifests have always got 0 for a part.
        let is_partial = (plan.is_partial || chosen.has_left_out) && !self.apply.prints_manifests();
        match plan.blocked {
            Some(why) => Err(failed(why)),
            None if chosen.is_incomplete || is_partial => {
                Err(Failure::already_reported(Exit::Error))
            }
            None => Ok(()),
        }
    }

    async fn by_time(
        &self,
        since: When,
        source: &mut Source,
        decoder: &Decoder,
    ) -> Result<Chosen, Failure> {
        let (after, until) = (since.before(), self.until.map(When::end));
        let namespaces = if self.all_namespaces { Namespaces::All } else { Namespaces::Default };
        // The definition of a kind may be among the deleted objects.
        let targets = match self.selection.targets(source, decoder, None, namespaces).await {
            Err(failure) => self
                .selection
                .targets(source, decoder, Some(after), namespaces)
                .await
                .or(Err(failure))?,
            Ok(targets) => targets,
        };
        let is_selected = |key: &[u8]| {
            decoder.place(key).is_some_and(|place| {
                targets.iter().any(|it| it.keys.contains(key) && it.selects(place))
            })
        };
        let mut all = Deletions::new(decoder, &is_selected);
        let gaps = all.read(source, after, until).await?;
        let mut is_incomplete = false;
        if !gaps.is_empty() {
            let mut compared = Deletions::new(decoder, &is_selected);
            is_incomplete =
                compared.compare(source, after, until).await.is_err() && note_gaps(&gaps, true);
            // The history has the more exact versions.
            compared.found.append(&mut all.found);
            all.found = compared.found;
        }
        let has_labels = |deletion: &Deletion| {
            let object = || decoder.try_decode(deletion.version.as_ref()?, Detail::Metadata).ok();
            self.selector
                .as_ref()
                .is_none_or(|selector| object().is_some_and(|it| selector.selects(&it)))
        };
        let (deletions, others): (BTreeMap<_, _>, BTreeMap<_, _>) =
            all.found.into_iter().partition(|(key, it)| is_selected(key) && has_labels(it));
        if let Some(names) = names_of(others.values()) {
            print::kvctl_note(&format!(
                "also deleted, but not selected: {names}; -A without kinds and labels selects all"
            ));
        }
        note_versions(&deletions, since);
        let (began, has_left_out) = (all.began.unwrap_or_default(), all.has_left_out);
        Ok(Chosen { deletions, began, is_incomplete, has_left_out, ..Chosen::default() })
    }

    async fn by_name(&self, source: &mut Source, decoder: &Decoder) -> Result<Chosen, Failure> {
        let target = self.selection.one(source, decoder).await?;
        let (mut all, mut began) = (Deletions::begun(decoder), None);
        let (named, origin) = if let Some(path) = &self.from_backup {
            let named = compare_backup(path, &target, &mut all, source, decoder).await?;
            (named, format!("--from-backup {}", shell_word(path)))
        } else {
            let revision = match self.to {
                Some(to) => {
                    HistoryReader::new(source.session())
                        .resolve(&target.keys, Some(to.at()))
                        .await?
                }
                None => began.insert(last_deletion(&target, source, decoder).await?).revision - 1,
            };
            let at = after_revision(revision);
            if !all.read(source, at, None).await?.is_empty() {
                all = Deletions::begun(decoder);
                all.compare(source, at, None).await?;
            }
            all.found.retain(|_, deletion| deletion.create_revision <= revision);
            (target.require(source, Some(at)).await?, format!("--to {revision}"))
        };
        let object = decoder.require(&named, Detail::All)?;
        all.found.remove(&named.key[..]);
        let deletions = deleted_with(&object, all.found, decoder);
        if let Some(change) = began
            .as_ref()
            .filter(|_| object.is("Namespace") || object.kind() == "CustomResourceDefinition")
        {
            note_earlier_deletions(change, source, decoder).await?;
        }
        let began = began.as_ref().map(time_of).unwrap_or_default();
        let (named, origin, has_left_out) = (Some(named), Some(origin), all.has_left_out);
        Ok(Chosen { deletions, named, origin, began, is_incomplete: false, has_left_out })
    }
}

impl Chosen {
    /// Returns the objects with their present versions, and the names of the routine ones.
    async fn decode(
        &mut self,
        source: &mut Source,
        decoder: &Decoder,
    ) -> Result<(Vec<Deleted>, Vec<String>), Failure> {
        let routine =
            self.deletions.values().filter(|it| it.version.is_none()).map(|it| it.name.clone());
        let versions =
            self.deletions.values().filter_map(|it| Some((it.version.as_ref()?, it.revision)));
        let versions: Vec<_> = versions.chain(self.named.iter().map(|kv| (kv, 0))).collect();
        let target = |(kv, _): &(&KeyValue, i64)| undo::Target {
            key: kv.key.to_vec(),
            wanted: Some((*kv).clone()),
            left: None,
            present: None,
        };
        let mut targets: Vec<_> = versions.iter().map(target).collect();
        undo::read_present(source.session(), &mut targets).await?;
        let mut deleted = Vec::new();
        for ((kv, revision), undo::Target { present, .. }) in versions.into_iter().zip(targets) {
            let origin = self.origin.clone().unwrap_or_else(|| format!("--to {}", revision - 1));
            let is_named = self.named.as_ref().is_some_and(|named| named.key == kv.key);
            if !matches!(decoder.try_decode(kv, Detail::Metadata), Err(kube::Error::Kms)) {
                let present = present.map(|kv| decoder.require(&kv, Detail::All)).transpose()?;
                deleted.push(Deleted {
                    object: decoder.require(kv, Detail::All)?,
                    present,
                    is_named,
                    origin,
                });
            } else if present.is_none() {
                self.has_left_out = true;
                let (name, key) = (decoder.name(&kv.key), shell_word(printable(&kv.key)));
                print::kvctl_note(&format!(
                    "{name} is encrypted with KMS, and is left out; if it belongs to this, run afterwards: kvctl undo {key} {origin}"
                ));
            }
        }
        Ok((deleted, routine.collect()))
    }
}

/// Names the objects that do not come back in their last version.
fn note_versions(deletions: &BTreeMap<Vec<u8>, Deletion>, since: When) {
    if let Some(names) = names_of(deletions.values().filter(|it| it.has_later_version)) {
        print::kvctl_note(&format!(
            "these were changed or created again after the mistake began, and come back as they were before it: \
             {names}; undelete one by its name for its last version"
        ));
    }
    let first = deletions.values().filter(|it| it.version.is_some()).map(|it| it.revision).min();
    if let (Some(first), When::Time(_)) = (first, since) {
        // At a second run, a time such as '5m' is another moment.
        print::kvctl_note(&format!("to repeat this later, write --since {first}"));
    }
}

/// Names those that are not routine. `None` if there are none.
fn names_of<'a>(deletions: impl Iterator<Item = &'a Deletion>) -> Option<String> {
    let names: Vec<_> =
        deletions.filter(|it| it.version.is_some()).map(|it| it.name.clone()).collect();
    (!names.is_empty()).then(|| name_some(&names))
}

/// Returns the change with which the last deletion of the object began.
async fn last_deletion(
    target: &Target,
    source: &mut Source,
    decoder: &Decoder,
) -> Result<Change, Failure> {
    let key = target.keys.key.clone();
    let request =
        ChangesRequest { key, newest_first: true, with_values: true, ..ChangesRequest::default() };
    let (mut pages, mut reader) = (ChangePages::new(request), HistoryReader::new(source.session()));
    let is_alive = |kv: &Option<KeyValue>| {
        kv.as_ref()
            .map_or(Ok(false), |kv| decoder.require(kv, Detail::Metadata).map(|it| it.is_alive()))
    };
    while let Some(changes) = pages.next(&mut reader).await?.filter(|_| pages.gaps.is_empty()) {
        for change in changes {
            let Versions { before, after, .. } = Versions::of(&change)?;
            if is_alive(&before)? && !is_alive(&after)? {
                print::kvctl_note(&format!(
                    "the deletion of {target} began at {}",
                    time_of(&change)
                ));
                return Ok(change);
            }
        }
    }
    note_gaps(&pages.gaps, false);
    let contents = match (target.plural().as_str(), &target.name) {
        ("namespaces", Some(name)) => format!(
            "for the objects that were deleted in it, run 'kvctl kube undelete --since 1h -n {name}'. "
        ),
        _ => String::new(),
    };
    Err(failed(format!(
        "the history has no deletion of {target}; {contents}'kvctl kube deleted' lists those that it has, and \
         --from-backup FILE takes older ones from a backup"
    )))
}

/// `kubectl delete -f` and `helm uninstall` delete many objects before their namespace or their definition.
async fn note_earlier_deletions(
    change: &Change,
    source: &mut Source,
    decoder: &Decoder,
) -> Result<(), Failure> {
    let mut earlier = Deletions::new(decoder, &|_| false);
    let after = Moment { revision: 0, time_ms: change.time_ms - EARLIER_MS };
    if change.time_ms != 0 {
        earlier.read(source, after, Some(after_revision(change.revision - 1))).await?;
    }
    let target =
        |key: &Vec<u8>| undo::Target { key: key.clone(), wanted: None, left: None, present: None };
    earlier.found.retain(|_, deletion| deletion.version.is_some());
    let mut targets: Vec<_> = earlier.found.keys().map(target).collect();
    undo::read_present(source.session(), &mut targets).await?;
    for back in targets.iter().filter(|it| it.present.is_some()) {
        earlier.found.remove(&back.key);
    }
    let first = earlier.found.values().map(|it| it.revision).min();
    if let Some((names, first)) = names_of(earlier.found.values()).zip(first) {
        print::kvctl_note(&format!(
            "left out, because they were deleted in the 5 minutes before it: {names}. To bring back all of that: \
             kvctl kube undelete --since {first} -A --apply"
        ));
    }
    Ok(())
}

/// Adds the objects of a backup that are gone now. Returns the named object as the backup has it.
async fn compare_backup(
    path: &Path,
    target: &Target,
    all: &mut Deletions<'_>,
    source: &mut Source,
    decoder: &Decoder,
) -> Result<KeyValue, Failure> {
    let mut backup = Source::backup(path, decoder)?;
    let named = backup.read(target.keys.clone(), None).await?.pop();
    let named =
        named.ok_or_else(|| failed(format!("{} does not have {target}", path.display())))?;
    let present = source.read(decoder.below(""), None).await?.into_iter();
    let mut present: BTreeMap<_, _> = present.map(|kv| (kv.key.clone(), kv)).collect();
    for before in backup.read(decoder.below(""), None).await? {
        let (key, after) = (before.key.to_vec(), present.remove(&before.key));
        all.add(&Versions { key, before: Some(before), after }, 0, String::new);
    }
    Ok(named)
}

/// Returns the objects of a namespace or of a definition, and the deleted objects that these or the named one
/// have owned.
fn deleted_with(
    named: &Object,
    mut others: BTreeMap<Vec<u8>, Deletion>,
    decoder: &Decoder,
) -> BTreeMap<Vec<u8>, Deletion> {
    let folder =
        (named.kind() == "CustomResourceDefinition").then(|| Resource::defined_by(named).folder);
    let is_part = |key: &[u8], deletion: &Deletion| {
        decoder.place(key).is_some_and(|place| {
            // The owners of an encrypted object are not known.
            let may_be_owned = deletion.uid.is_empty()
                && !named.is("Namespace")
                && ["", place.namespace].contains(&named.namespace());
            folder.as_deref() == Some(place.folder)
                || named.is("Namespace") && place.namespace == named.name()
                || may_be_owned
        })
    };
    let mut found: BTreeMap<_, _> =
        others.extract_if(.., |key, deletion| is_part(key, deletion)).collect();
    let mut owners: BTreeSet<String> = found.values().map(|it| it.uid.clone()).collect();
    owners.insert(named.text("/metadata/uid").to_owned());
    while !owners.is_empty() && !named.is("Namespace") {
        let is_owned =
            |_: &Vec<u8>, it: &mut Deletion| it.owners.iter().any(|uid| owners.contains(uid));
        let mut owned: BTreeMap<_, _> = others.extract_if(.., is_owned).collect();
        owners = owned.values().map(|it| it.uid.clone()).collect();
        found.append(&mut owned);
    }
    found
}

async fn surroundings(source: &mut Source, decoder: &Decoder) -> Result<Surroundings, Failure> {
    // Without a history, no deleted volume is known to be retained.
    let deleted_volumes = deleted_volumes(source, decoder).await.unwrap_or_default();
    let mut read = async |folder: &str| -> Result<Vec<Object>, Failure> {
        let kvs = source.read(decoder.below(&format!("{folder}/")), None).await?;
        kvs.iter().map(|kv| decoder.require(kv, Detail::All)).collect()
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
                volumes.push(decoder.require(&last, Detail::All)?);
            }
        }
    }
    Ok(volumes)
}

fn print_plan(plan: &Plan) -> Result<(), Failure> {
    for name in &plan.endangered {
        print::kvctl_note(&format!(
            "do this FIRST, or the data of the volume {name} is deleted: kubectl patch pv {name} -p '{}'",
            volumes::RETAIN
        ));
    }
    let manifests: Vec<_> =
        plan.items.iter().filter(|it| it.action != Action::Finish).map(|it| &it.manifest).collect();
    let notes = [&plan.notes[..], &plan.notes_for_manifests].concat();
    if plan.blocked.is_some() { Ok(()) } else { print_manifests(&manifests, &notes) }
}

pub(super) fn print_manifests(manifests: &[&Value], notes: &[String]) -> Result<(), Failure> {
    let documents: Vec<String> = manifests.iter().copied().map(view::yaml).collect();
    print::data(documents.join("---\n").as_bytes())?;
    if manifests.is_empty() {
        print::kvctl_note("there is nothing to bring back");
    }
    notes.iter().for_each(|note| print::kvctl_note(note));
    if !manifests.is_empty() && std::io::stdout().is_terminal() {
        print::kvctl_note("nothing is changed yet; add --apply to this command");
    }
    Ok(())
}
