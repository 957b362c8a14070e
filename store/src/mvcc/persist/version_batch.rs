//! Collects versions of keys into the batches that the engine gets.

use proto::EncodedKeyValue;

use super::key_row::KeyRowWriter;
use super::rows::{KeyValueFields, TOMBSTONE, own_fields};
use crate::Revision;
use crate::engine::WriteBatch;
use crate::mvcc::index::slot::Record;

/// RAM of a full batch, and of a version in it beyond its bytes. The engine sorts the values of a batch
/// by key, so a range needs the fewer reads the larger batches are. The tests need several batches.
const BATCH_BYTES: usize = if cfg!(test) { 1 << 20 } else { 20 << 20 };

const BATCH_ROW_BYTES: usize = 200;

/// Versions, in order of revision, as rows for the engine.
#[derive(Default)]
pub(crate) struct VersionBatch {
    pub(crate) rows: WriteBatch,
    key_rows: KeyRowWriter,
    /// Approximate RAM of the versions.
    bytes: usize,
}

impl VersionBatch {
    /// Adds a version. `kv` is the encoded key-value pair. Returns its record.
    pub(crate) fn put(&mut self, at: Revision, tombstone: bool, kv: &EncodedKeyValue) -> Record {
        let KeyValueFields { key, generation, value, lease, .. } = own_fields(kv);
        let bytes = kv.as_bytes();
        let (record, value_row) = match tombstone {
            true => (Record::tombstone(at), [&[TOMBSTONE][..], bytes].concat().into()),
            false => (Record::put(at, value.len(), lease != 0), bytes.clone()),
        };
        // The key counts again for its key row.
        self.bytes += bytes.len() + key.len() + BATCH_ROW_BYTES;
        self.key_rows.put(&mut self.rows, &bytes[key], (record, generation, lease));
        self.rows.put_value(at, value_row);
        record
    }

    pub(crate) fn is_full(&self) -> bool {
        self.bytes >= BATCH_BYTES
    }

    /// Returns all rows, and begins another batch.
    pub(crate) fn take(&mut self) -> WriteBatch {
        self.key_rows.finish_row(&mut self.rows);
        std::mem::take(self).rows
    }
}
