//! Collects the deleted objects from a stream of changes, each in its version from before the mistake.
//!
//! The mistake begins with the first deletion that no controller has made. From then on, the version that the
//! first change of an object replaces is remembered, because a mistake also changes objects before it deletes
//! them. Of routine objects, such as the Pods of a Deployment, only the names and the owners are kept.

use std::collections::BTreeMap;

use bytes::Bytes;
use kube::{Detail, Object};
use proto::KeyValue;
use proto::kvdpb::{ChangesRequest, Gap, Moment};

use super::store::{Decoder, Source};
use crate::failure::Failure;
use crate::format::changes::{Versions, time_of};
use crate::keys::Keys;
use crate::operations::history::{ChangePages, HistoryReader};

/// The history excludes these by default, and none of their objects would come back.
const ROUTINE_FOLDERS: [&str; 3] = ["events/", "leases/", "masterleases/"];

pub(crate) struct Deletions<'a> {
    decoder: &'a Decoder,
    /// True for the keys whose deletion can begin the mistake.
    can_begin: &'a dyn Fn(&[u8]) -> bool,
    /// The time at which the mistake began; empty if that is not known.
    pub(super) began: Option<String>,
    /// The versions that changes have replaced since then. `None` for an object that is newer.
    replaced: BTreeMap<Vec<u8>, Option<KeyValue>>,
    pub(crate) found: BTreeMap<Vec<u8>, Deletion>,
    /// True if the history leaves out keys other than the [`ROUTINE_FOLDERS`].
    pub(super) has_left_out: bool,
}

pub(crate) struct Deletion {
    /// `None` for a routine object.
    pub(crate) version: Option<KeyValue>,
    /// As kubectl prints it.
    pub(super) name: String,
    pub(super) uid: String,
    pub(super) owners: Vec<String>,
    pub(super) create_revision: i64,
    /// True if it was changed before its deletion, or if a later object of its name was deleted, too.
    pub(super) has_later_version: bool,
    /// The revision at which its deletion began; 0 if that is not known.
    pub(crate) revision: i64,
}

/// Copies the bytes, because a part of a page would keep all of it in memory.
fn detached(kv: &KeyValue) -> KeyValue {
    let [key, value] = [&kv.key, &kv.value].map(|bytes| Bytes::copy_from_slice(bytes));
    KeyValue { key, value, ..kv.clone() }
}

impl<'a> Deletions<'a> {
    pub(crate) fn new(decoder: &'a Decoder, can_begin: &'a dyn Fn(&[u8]) -> bool) -> Self {
        Self {
            decoder,
            can_begin,
            began: None,
            replaced: BTreeMap::new(),
            found: BTreeMap::new(),
            has_left_out: false,
        }
    }

    /// For a mistake that is known to begin with the first change.
    pub(super) fn begun(decoder: &'a Decoder) -> Self {
        Self { began: Some(String::new()), ..Self::new(decoder, &|_| true) }
    }

    fn reader<'s>(&self, source: &'s mut Source) -> HistoryReader<'s> {
        let routine = ROUTINE_FOLDERS.map(|it| self.decoder.below(it));
        HistoryReader::new(source.session()).without_notes_about(routine)
    }

    /// Adds the changes in the history. Returns its gaps.
    pub(super) async fn read(
        &mut self,
        source: &mut Source,
        after: Moment,
        until: Option<Moment>,
    ) -> Result<Vec<Gap>, Failure> {
        let Keys { key, range_end } = self.decoder.below("");
        let (after, with_values) = (Some(after), true);
        let mut pages = ChangePages::new(ChangesRequest {
            key,
            range_end,
            after,
            until,
            with_values,
            ..Default::default()
        });
        let mut reader = self.reader(source);
        while let Some(changes) = pages.next(&mut reader).await? {
            for change in changes {
                self.add(&Versions::of(&change)?, change.revision, || time_of(&change));
            }
        }
        let routine = ROUTINE_FOLDERS.map(|it| self.decoder.below(it).key);
        self.has_left_out = pages.left_out.iter().any(|it| !routine.contains(&it.key));
        Ok(pages.gaps)
    }

    /// Adds the differences between two moments, which the store may have although the history has a gap.
    pub(super) async fn compare(
        &mut self,
        source: &mut Source,
        from: Moment,
        to: Option<Moment>,
    ) -> Result<(), Failure> {
        let diff = self.reader(source).diff(self.decoder.below(""), from, to).await?;
        for key_diff in &diff.keys {
            self.add(&Versions::of_diff(key_diff)?, diff.from + 1, String::new);
        }
        Ok(())
    }

    pub(crate) fn add(
        &mut self,
        versions: &Versions,
        revision: i64,
        time: impl FnOnce() -> String,
    ) {
        let Versions { key, before, after } = versions;
        if let Some(known) = self.found.get_mut(key) {
            let is_later =
                before.as_ref().is_some_and(|it| it.create_revision != known.create_revision);
            known.has_later_version |= is_later && after.is_none();
            return;
        }
        if self.decoder.place(key).is_none() {
            return;
        }
        let Some(before) = before else {
            if self.began.is_some() {
                self.replaced.entry(key.clone()).or_insert(None);
            }
            return;
        };
        // An encrypted object shows only that its key is gone.
        let old = self.decoder.try_decode(before, Detail::Metadata).ok();
        let is_routine = old.as_ref().is_some_and(Object::is_routine);
        if old.as_ref().is_some_and(|old| !old.is_alive()) {
            return;
        }
        if !self.has_ended(before, after.as_ref()) {
            if self.began.is_some() && !is_routine {
                self.replaced.entry(key.clone()).or_insert_with(|| Some(detached(before)));
            }
            return;
        }
        if self.began.is_none()
            && (self.can_begin)(key)
            && old.as_ref().is_some_and(Object::may_begin_mistake)
        {
            self.began = Some(time());
        }
        let earlier = self.replaced.remove(key).flatten();
        let text = |value: &serde_json::Value| value.as_str().unwrap_or_default().to_owned();
        let owners = old.iter().flat_map(|old| old.list("/metadata/ownerReferences"));
        let deletion = Deletion {
            has_later_version: earlier.is_some(),
            version: (!is_routine).then(|| earlier.unwrap_or_else(|| detached(before))),
            name: old.as_ref().map_or_else(|| self.decoder.name(key), Object::full_name),
            uid: old.as_ref().map(|old| text(&old.json["metadata"]["uid"])).unwrap_or_default(),
            owners: owners.map(|owner| text(&owner["uid"])).collect(),
            create_revision: before.create_revision,
            revision,
        };
        self.found.insert(key.clone(), deletion);
    }

    /// True if `after` is not the living object that `before` was.
    fn has_ended(&self, before: &KeyValue, after: Option<&KeyValue>) -> bool {
        after.is_none_or(|after| {
            after.create_revision != before.create_revision
                || self.decoder.try_decode(after, Detail::Metadata).is_ok_and(|it| !it.is_alive())
        })
    }
}
