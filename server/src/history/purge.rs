//! Purges. They are a replicated record, so each member applies them to its own history when it learns of
//! them, from the log or from a snapshot.

use std::io;
use std::path::PathBuf;

use base::panics::lock;
use serde::{Deserialize, Serialize};
use store::mvcc::Store;

use super::History;
use super::folder::{self, Folder};
use super::record::{Keys, Position, Record};
use super::segment::{OpenSegment, Segment};

/// Key of the record, which is a list of [`Purge`].
pub const RECORD: &str = "history/purges";

/// The changes of these keys up to this revision are removed.
#[derive(Clone, Deserialize, Serialize)]
pub struct Purge {
    pub keys: Keys,
    pub revision: i64,
}

impl Purge {
    pub fn covers(&self, other: &Self) -> bool {
        self.revision >= other.revision && self.keys.covers(&other.keys)
    }

    fn removes(&self, key: &[u8], revision: i64) -> bool {
        revision <= self.revision && self.keys.contains(key)
    }
}

/// Applies all purges, to one file at a time so that the recording goes on meanwhile.
pub(super) struct Purging {
    purges: Vec<Purge>,
    /// The files that are not examined yet.
    files: Vec<(Position, PathBuf)>,
    /// Start of the oldest file that was changed.
    changed_from: Option<Position>,
}

impl Purging {
    /// Purges the open segment. `None` if there are no purges.
    pub(super) fn begin(history: &History, store: &Store) -> Option<Self> {
        let purges: Vec<Purge> = serde_json::from_slice(&store.records(RECORD).pop()?.1).ok()?;
        let open = lock(&history.open).clone();
        let purged = Segment::in_memory(open.encode()).and_then(|open| without(&open, &purges));
        if let Some(purged) = purged.expect("it was encoded just now") {
            *lock(&history.open) = purged;
        }
        let (last, mut files) =
            (purges.iter().map(|purge| purge.revision).max()?, history.folder.list());
        files.retain(|(start, _)| start.revision <= last);
        Some(Self { purges, files, changed_from: None })
    }

    /// Returns `None` after the last file. A file that cannot be rewritten is removed.
    pub(super) fn step(mut self, folder: &Folder) -> Option<Self> {
        let Some((start, path)) = self.files.pop() else {
            folder.sync_from(self.changed_from?);
            return None;
        };
        let purged = Segment::open(&path).and_then(|segment| without(&segment, &self.purges));
        let Some(purged) = purged.transpose() else { return Some(self) };
        if let Err(error) = purged.and_then(|purged| folder.save(purged)) {
            tracing::warn!(%error, file = %path.display(), "cannot purge a segment of the history; removing it");
            folder::remove(&path);
        }
        self.changed_from = Some(start);
        Some(self)
    }
}

/// Returns the segment without the purged changes, or `None` if it has none of them.
fn without(segment: &Segment, purges: &[Purge]) -> io::Result<Option<OpenSegment>> {
    let purge_of = |key: &[u8], revision| purges.iter().find(|purge| purge.removes(key, revision));
    let blocks = segment.blocks()?;
    if !blocks.iter().any(|it| it.keys().any(|key| purge_of(key, it.span.start.revision).is_some()))
    {
        return Ok(None);
    }
    let mut has_changed = false;
    let rebuilt = segment.rebuilt(|rebuilt, record: &Record| {
        let revision = record.position.revision;
        match purge_of(record.key(), revision) {
            Some(purge) => {
                rebuilt.omit(&purge.keys, revision);
                has_changed = true;
            }
            None => rebuilt.push(record),
        }
    })?;
    Ok(has_changed.then_some(rebuilt))
}
