//! Reads what a plan needs to know: the chosen objects as they were and as they are, and their surroundings.

use std::collections::BTreeMap;

use base::suggest::kvctl;
use base::text::shell_word;
use kube::findings::{Chosen, Deleted, Surroundings};
use kube::resources::DEFINITIONS;
use kube::undelete::name_some;
use kube::{Detail, Object};
use proto::KeyValue;
use proto::kvdpb::ChangesRequest;

use crate::arguments::moment::after_revision;
use crate::failure::Failure;
use crate::format::changes::Versions;
use crate::format::printable;
use crate::keys::Keys;
use crate::operations::history::{ChangePages, HistoryReader};
use crate::operations::kube::deletions::{self, Entry, first_change};
use crate::operations::kube::store::{Decoder, Source};
use crate::operations::kube::words;
use crate::operations::plan;

/// The version of an object that is to come back.
pub(super) struct Wanted {
    pub(super) version: KeyValue,
    pub(super) chosen: Chosen,
    pub(super) incident: Option<i64>,
    /// The revision at which its deletion began; 0 if that is not known.
    pub(super) revision: i64,
    /// True if the history had not seen the end of its deletion.
    pub(super) was_terminating: bool,
    pub(super) was_called_off: bool,
    /// The option that selects this version.
    pub(super) origin: String,
}

#[derive(Default)]
pub(super) struct Findings {
    pub(super) wanted: Vec<Wanted>,
    /// The names of the chosen objects that controllers make again.
    pub(super) routine: Vec<String>,
    pub(super) notes: Vec<String>,
    /// The lines that list what else was deleted at about that time.
    pub(super) neighbours: Vec<String>,
    /// True if the history has a gap that may hide deletions, or an object cannot be read.
    pub(super) is_incomplete: bool,
    /// True if objects are missing that are excluded, purged, or encrypted with KMS.
    pub(super) has_left_out: bool,
    /// True if a deletion has ended since the history was read. It may have taken more objects along.
    pub(super) is_outdated: bool,
}

impl Findings {
    /// Adds a deleted object as it was at the revision `as_of`, or as it was deleted if it is newer than that.
    pub(super) async fn add(
        &mut self,
        entry: &Entry,
        as_of: i64,
        chosen: Chosen,
        source: &mut Source,
        decoder: &Decoder,
    ) -> Result<(), Failure> {
        let Some(mut version) = entry.version.clone() else {
            self.routine.push(entry.deletion.name.clone());
            return Ok(());
        };

        // Controllers change the objects of a terminating namespace or owner before those are deleted.
        if (version.create_revision..version.mod_revision).contains(&as_of) {
            let mut reader = deletions::reader(source, decoder);
            let key = decoder.key(&entry.deletion.path);
            if let Some(change) = first_change(&mut reader, key, after_revision(as_of)).await? {
                version = Versions::of(&change)?.before.unwrap_or(version);
            }
        }

        let origin = format!("--to {}", as_of.max(version.mod_revision));
        let incident = entry.cause.incident;
        self.wanted.push(Wanted {
            version,
            chosen,
            incident,
            revision: entry.deletion.revision,
            was_terminating: entry.deletion.ended.is_none(),
            was_called_off: entry.deletion.was_called_off,
            origin,
        });
        Ok(())
    }

    /// Returns the wanted objects, each with the one that has its name now.
    pub(super) async fn decode(
        &mut self,
        source: &mut Source,
        decoder: &Decoder,
    ) -> Result<Vec<Deleted>, Failure> {
        let wanted = std::mem::take(&mut self.wanted);
        let present = read_present(source, wanted.iter().map(|it| it.version.clone())).await?;

        let mut deleted = Vec::new();
        let mut unreadable: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for (one, present) in wanted.into_iter().zip(present) {
            let Wanted {
                version,
                chosen,
                incident,
                revision,
                was_terminating,
                was_called_off,
                origin,
            } = one;
            self.is_outdated |= was_terminating && present.is_none();

            let Some(place) = decoder.place(&version.key) else { continue };
            let decode = |kv: &KeyValue| decoder.try_decode(kv, Detail::All);
            match (decode(&version), present.as_ref().map(decode).transpose()) {
                (Ok(object), Ok(present)) => deleted.push(Deleted {
                    object,
                    present,
                    path: place.path(),
                    was_called_off,
                    chosen,
                    incident,
                    revision,
                    words: words(place),
                    origin,
                }),
                (Err(kube::Error::Kms), _) if present.is_some() => {}
                (Err(kube::Error::Kms), _) => {
                    self.has_left_out = true;
                    let key = shell_word(printable(&version.key));
                    self.notes.push(format!(
                        "{place} is encrypted with KMS, and is left out; if it belongs to this, run afterwards: {}",
                        kvctl(format!("undo {key} {origin}"))
                    ));
                }
                (Err(why), _) | (_, Err(why)) => {
                    unreadable.entry(why.to_string()).or_default().push(place.to_string())
                }
            }
        }

        for (why, names) in unreadable {
            self.is_incomplete = true;
            self.notes.push(format!(
                "LEFT OUT: cannot read {}: {why}. An operator that comes back first may generate new content",
                name_some(&names)
            ));
        }
        Ok(deleted)
    }
}

/// Returns the deletions that are not routine, and whose objects have not been created again.
pub(super) async fn still_gone<'e>(
    source: &mut Source,
    mut entries: Vec<&'e Entry>,
) -> Result<Vec<&'e Entry>, Failure> {
    entries.retain(|it| !it.deletion.is_routine && !it.deletion.was_called_off);
    let present = read_present(source, entries.iter().filter_map(|it| it.version.clone())).await?;
    let gone = entries.into_iter().zip(present).filter(|(entry, present)| {
        present.as_ref().is_none_or(|kv| kv.create_revision == entry.deletion.create_revision)
    });
    Ok(gone.map(|(entry, _)| entry).collect())
}

/// Returns what the keys of these versions hold now. The sizes of the versions limit the size of each request.
pub(super) async fn read_present(
    source: &mut Source,
    versions: impl Iterator<Item = KeyValue>,
) -> Result<Vec<Option<KeyValue>>, Failure> {
    let target = |kv: KeyValue| plan::Target {
        key: kv.key.to_vec(),
        wanted: Some(kv),
        left: None,
        present: None,
    };
    let mut targets: Vec<_> = versions.map(target).collect();
    plan::read_present(source.session(), &mut targets).await?;
    Ok(targets.into_iter().map(|it| it.present).collect())
}

pub(super) async fn surroundings(
    source: &mut Source,
    decoder: &Decoder,
) -> Result<Surroundings, Failure> {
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
    let mut pages = ChangePages::new(request);
    let mut reader = HistoryReader::new(source.session());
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
