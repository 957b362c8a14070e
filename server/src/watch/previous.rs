//! The values that changes have replaced, for watchers with `prev_kv`.

use std::collections::BTreeMap;

use proto::EncodedKeyValue;
use store::engine::Blocking;
use store::mvcc::{ChangeEvent, RowRead};
use store::{Fatal, Revision};

use super::hub::HistorySource;

/// Returns the row that a read at the revision before a change would find. There is none if that
/// revision is compacted, even while the row still exists.
pub(super) fn previous_row(change: &ChangeEvent, main: i64, compacted: i64) -> Option<Revision> {
    change.previous.filter(|_| !change.create && main > compacted)
}

/// Rows that were read for the watchers of a lane, which share them. A compaction may have removed one.
#[derive(Default)]
pub(super) struct PreviousRows(BTreeMap<Revision, Option<EncodedKeyValue>>);

impl PreviousRows {
    /// Reads the rows that are not here yet. Returns those for which it would have to wait.
    pub(super) fn read(
        &mut self,
        source: &dyn HistorySource,
        rows: Vec<Revision>,
        blocking: Blocking,
    ) -> Result<Vec<Revision>, Fatal> {
        let mut on_disk = Vec::new();
        for at in rows {
            if self.0.contains_key(&at) {
                continue;
            }
            match source.row(at, blocking)? {
                RowRead::Found(row) => drop(self.0.insert(at, Some(row))),
                RowRead::Absent => drop(self.0.insert(at, None)),
                RowRead::WouldBlock => on_disk.push(at),
            }
        }
        Ok(on_disk)
    }

    pub(super) fn append(&mut self, mut other: Self) {
        self.0.append(&mut other.0);
    }

    /// Returns a row that was read.
    pub(super) fn get(&self, at: Revision) -> Option<EncodedKeyValue> {
        self.0.get(&at).expect("rows are read before their run is matched").clone()
    }
}
