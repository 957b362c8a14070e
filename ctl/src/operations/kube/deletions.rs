//! Reads the deletions of a period from the history, and groups them into incidents.
//!
//! Each deletion keeps the last living version of its object. Of routine objects, such as the Pods of a
//! Deployment, only the names and the owners are kept.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kube::incidents::{self, Cause, Deletion};
use kube::{Detail, Object};
use proto::KeyValue;
use proto::kvdpb::{Change, ChangesRequest, Gap, KeyRange, Moment};

use super::store::{Decoder, Source};
use crate::arguments::moment::after_revision;
use crate::failure::Failure;
use crate::format::changes::Versions;
use crate::keys::Keys;
use crate::operations::history::{ChangePages, HistoryReader};

/// The history excludes these by default, and none of their objects would come back.
const ROUTINE_FOLDERS: [&str; 3] = ["events/", "leases/", "masterleases/"];
/// Time before a period that is read too, to find the beginning of the incidents that reach into it.
const LOOK_BACK_MS: i64 = 3_600_000;

pub(crate) struct Deletions<'a> {
    decoder: &'a Decoder,
    pub(crate) entries: Vec<Entry>,
    /// The entry of each key whose deletion has begun, and not ended yet.
    terminating: BTreeMap<Vec<u8>, usize>,
    /// What the history lacks of the period.
    pub(crate) gaps: Vec<Gap>,
    pub(crate) left_out: Vec<KeyRange>,
}

pub(crate) struct Entry {
    pub(crate) deletion: Deletion,
    pub(crate) cause: Cause,
    /// `None` for a routine object that never comes back.
    pub(crate) version: Option<KeyValue>,
    /// False if it was read only to tell whether the period cuts an incident.
    pub(crate) is_in_period: bool,
    is_time_unreliable: bool,
}

pub(crate) struct Incident<'a> {
    /// The revision of its first deletion.
    pub(crate) id: i64,
    pub(crate) entries: Vec<&'a Entry>,
}

impl Entry {
    /// Returns a change with only the revision and the time at which the deletion began.
    pub(crate) fn change(&self) -> Change {
        let Deletion { revision, time_ms, .. } = self.deletion;
        Change {
            revision,
            time_ms,
            is_time_unreliable: self.is_time_unreliable,
            ..Change::default()
        }
    }
}

impl Incident<'_> {
    /// Returns the revisions at which its deletions began and ended.
    fn revisions(&self) -> impl Iterator<Item = i64> {
        self.entries
            .iter()
            .flat_map(|it| it.deletion.ended.into_iter().chain([it.deletion.revision]))
    }

    pub(crate) fn summary(&self) -> String {
        let deletions: Vec<_> = self.entries.iter().map(|it| &it.deletion).collect();
        incidents::summary(&deletions)
    }
}

/// Returns a reader that says nothing about the folders that the history excludes by default.
pub(crate) fn reader<'s>(source: &'s mut Source, decoder: &Decoder) -> HistoryReader<'s> {
    let routine = ROUTINE_FOLDERS.map(|it| decoder.below(it));
    HistoryReader::new(source.session()).without_notes_about(routine)
}

/// Returns the first change of these keys after a moment.
pub(crate) async fn first_change(
    reader: &mut HistoryReader<'_>,
    Keys { key, range_end }: Keys,
    after: Moment,
) -> Result<Option<Change>, Failure> {
    let request = ChangesRequest {
        key,
        range_end,
        after: Some(after),
        with_values: true,
        limit: 1,
        ..Default::default()
    };
    let mut pages = ChangePages::new(request);
    while let Some(changes) = pages.next(reader).await? {
        if let Some(first) = changes.into_iter().next() {
            return Ok(Some(first));
        }
        pages.limit_next_page(1);
    }
    Ok(None)
}

/// Reads the history backwards from the revision `horizon` until it finds an incident. Returns the revisions of
/// its first and its last deletion.
pub(crate) async fn last_incident(
    decoder: &Decoder,
    reader: &mut HistoryReader<'_>,
    horizon: i64,
) -> Result<Option<[i64; 2]>, Failure> {
    let Keys { key, range_end } = decoder.below("");
    let request = ChangesRequest {
        key,
        range_end,
        until: Some(after_revision(horizon)),
        newest_first: true,
        with_values: true,
        ..Default::default()
    };
    let mut pages = ChangePages::new(request);
    let mut searched_from = i64::MAX;
    while let Some(changes) = pages.next(reader).await? {
        for change in changes {
            let mut alone = Deletions::new(decoder);
            let entry = alone.add(&Versions::of(&change)?, change.revision);
            if change.revision >= searched_from
                || !entry.is_some_and(|it| it.deletion.can_start_incident)
            {
                continue;
            }

            // What precedes this deletion decides which incident it belongs to.
            let has_time = change.time_ms > LOOK_BACK_MS && !change.is_time_unreliable;
            let earlier =
                has_time.then_some(Moment { revision: 0, time_ms: change.time_ms - LOOK_BACK_MS });
            let mut all = Deletions::new(decoder);
            all.read_span(reader, [earlier, Some(after_revision(change.revision))], true).await?;
            all.find_causes();
            if let Some(incident) = all.incidents().first() {
                return Ok(incident
                    .entries
                    .last()
                    .map(|last| [incident.id, last.deletion.revision]));
            }
            searched_from = all.entries.first().map_or(change.revision, |it| it.deletion.revision);
        }
    }
    Ok(None)
}

/// Copies the bytes, because a part of a page would keep all of it in memory.
fn detached(kv: &KeyValue) -> KeyValue {
    let [key, value] = [&kv.key, &kv.value].map(|bytes| Bytes::copy_from_slice(bytes));
    KeyValue { key, value, ..kv.clone() }
}

impl<'a> Deletions<'a> {
    pub(crate) fn new(decoder: &'a Decoder) -> Self {
        Self {
            decoder,
            entries: Vec::new(),
            terminating: BTreeMap::new(),
            gaps: Vec::new(),
            left_out: Vec::new(),
        }
    }

    /// Without `after`, the period begins with the history.
    pub(crate) async fn read(
        decoder: &'a Decoder,
        reader: &mut HistoryReader<'_>,
        after: Option<Moment>,
        until: Option<Moment>,
    ) -> Result<Self, Failure> {
        let mut all = Self::new(decoder);
        if let Some(after) = after
            && let Some(first) = first_change(reader, decoder.below(""), after).await?
            && first.time_ms > LOOK_BACK_MS
            && !first.is_time_unreliable
        {
            let start_ms = if after.revision == 0 { after.time_ms } else { first.time_ms };
            let earlier = Moment { revision: 0, time_ms: start_ms - LOOK_BACK_MS };
            all.read_span(reader, [Some(earlier), Some(after)], false).await?;
        }

        let pages = all.read_span(reader, [after, until], true).await?;
        all.gaps = pages.gaps;
        all.left_out = pages.left_out;

        if until.is_some() {
            all.read_span(reader, [until, None], false).await?;
        }

        all.find_causes();
        Ok(all)
    }

    pub(crate) fn find_causes(&mut self) {
        let causes = incidents::group(self.entries.iter().map(|it| &it.deletion));
        self.entries.iter_mut().zip(causes).for_each(|(entry, cause)| entry.cause = cause);
    }

    async fn read_span(
        &mut self,
        reader: &mut HistoryReader<'_>,
        [after, until]: [Option<Moment>; 2],
        is_in_period: bool,
    ) -> Result<ChangePages, Failure> {
        let Keys { key, range_end } = self.decoder.below("");
        let request = ChangesRequest {
            key,
            range_end,
            after,
            until,
            with_values: true,
            ..Default::default()
        };
        let mut pages = ChangePages::new(request);
        while let Some(changes) = pages.next(reader).await? {
            for change in changes {
                if let Some(entry) = self.add(&Versions::of(&change)?, change.revision) {
                    entry.deletion.time_ms = change.time_ms;
                    entry.is_time_unreliable = change.is_time_unreliable;
                    entry.is_in_period = is_in_period;
                }
            }
        }
        Ok(pages)
    }

    /// Adds the deletions in the gaps of the history, which the store may still show as the differences between
    /// two moments. They have no time, and so belong to no incident.
    pub(crate) async fn fill_gaps(
        &mut self,
        reader: &mut HistoryReader<'_>,
        from: Moment,
        to: Option<Moment>,
    ) -> Result<(), Failure> {
        let diff = reader.diff(self.decoder.below(""), from, to).await?;
        let mut compared = Self::new(self.decoder);
        for key_diff in &diff.keys {
            compared.add(&Versions::of_diff(key_diff)?, diff.from + 1);
        }

        // The history has the more exact versions.
        let identity = |it: &Entry| (it.deletion.path.clone(), it.deletion.create_revision);
        let known: BTreeSet<_> = self.entries.iter().map(identity).collect();
        self.entries
            .extend(compared.entries.into_iter().filter(|it| !known.contains(&identity(it))));
        Ok(())
    }

    /// Returns the new entry if a deletion begins with this change.
    pub(crate) fn add(&mut self, versions: &Versions, revision: i64) -> Option<&mut Entry> {
        let Versions { key, before, after } = versions;
        let place = self.decoder.place(key)?;
        let before = before.as_ref()?;
        // Whether a volume is bound is in its status.
        let detail = if place.folder == "persistentvolumes" {
            Detail::WithoutManagedFields
        } else {
            Detail::Metadata
        };
        // An encrypted object shows only that its key is gone.
        let decode = |kv: &KeyValue| self.decoder.try_decode(kv, detail).ok();
        let remaining = after.as_ref().filter(|it| it.create_revision == before.create_revision);
        let new = remaining.and_then(decode);
        let is_alive = remaining.is_some() && new.as_ref().is_none_or(Object::is_alive);
        // With --keep-history, Helm leaves the record of an uninstalled release.
        let is_under_way =
            new.is_some_and(|it| !it.is_alive() && it.release_status() != Some("uninstalled"));

        if !is_under_way && let Some(index) = self.terminating.remove(key) {
            self.entries[index].deletion.ended = Some(revision);
            self.entries[index].deletion.was_called_off = is_alive;
        }
        if is_alive {
            return None;
        }
        let old = decode(before);
        if old.as_ref().is_some_and(|it| !it.is_alive()) {
            return None;
        }

        if is_under_way {
            self.terminating.insert(key.clone(), self.entries.len());
        }
        let deletion = Deletion::new(place, old.as_ref(), revision, is_under_way);
        let may_come_back =
            !deletion.is_routine || old.as_ref().is_some_and(Object::may_hold_state);
        self.entries.push(Entry {
            version: may_come_back.then(|| detached(before)),
            deletion: Deletion { create_revision: before.create_revision, ..deletion },
            cause: Cause { incident: None, requested: revision },
            is_in_period: true,
            is_time_unreliable: false,
        });
        self.entries.last_mut()
    }

    /// Returns the incidents that reach into the period, the newest first.
    pub(crate) fn incidents(&self) -> Vec<Incident<'_>> {
        let mut incidents = self.all_incidents();
        incidents.retain(|it| it.entries.iter().any(|entry| entry.is_in_period));
        incidents
    }

    /// Returns the incident with a deletion that began or ended at this revision, or else the newest that spans it.
    pub(crate) fn incident_at(&self, revision: i64) -> Option<Incident<'_>> {
        let mut spanning = self.all_incidents();
        spanning.retain(|it| it.id <= revision && it.revisions().any(|own| own >= revision));
        let exact = spanning.iter().position(|it| it.revisions().any(|own| own == revision));
        spanning.into_iter().nth(exact.unwrap_or(0)).or_else(|| self.incident_right_after(revision))
    }

    /// A deletion that starts an incident while it is encrypted may turn out to be routine once it can be read.
    fn incident_right_after(&self, revision: i64) -> Option<Incident<'_>> {
        let named = self
            .entries
            .iter()
            .find(|it| it.deletion.revision == revision && it.version.is_some())?;
        let next = self.all_incidents().into_iter().rfind(|it| it.id > revision)?;
        let pause_ms = next.entries[0].deletion.time_ms.abs_diff(named.deletion.time_ms);
        (pause_ms <= incidents::PAUSE_MS).then_some(next)
    }

    fn all_incidents(&self) -> Vec<Incident<'_>> {
        let mut by_id: BTreeMap<i64, Vec<&Entry>> = BTreeMap::new();
        for entry in &self.entries {
            if let Some(id) = entry.cause.incident {
                by_id.entry(id).or_default().push(entry);
            }
        }
        by_id.into_iter().rev().map(|(id, entries)| Incident { id, entries }).collect()
    }

    /// True if the history leaves out keys other than the [`ROUTINE_FOLDERS`].
    pub(crate) fn has_left_out(&self) -> bool {
        let routine = ROUTINE_FOLDERS.map(|it| self.decoder.below(it).key);
        self.left_out.iter().any(|it| !routine.contains(&it.key))
    }
}

/// Returns the latest deletion of each object, in the order of their keys.
pub(crate) fn latest<'e>(entries: impl IntoIterator<Item = &'e Entry>) -> Vec<&'e Entry> {
    let mut by_path: BTreeMap<&str, &Entry> = BTreeMap::new();
    for entry in entries {
        let known = by_path.entry(&entry.deletion.path).or_insert(entry);
        if known.deletion.revision < entry.deletion.revision {
            *known = entry;
        }
    }
    by_path.into_values().collect()
}
