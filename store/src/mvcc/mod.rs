//! The key-value store with its history: keys, their versions, and the commands that change them.
//!
//! Each command that changes keys gets the next main revision; each change in it a sub-revision. A
//! change writes a *row*, which is the encoded key-value pair of that version (for a deletion a
//! tombstone), and adds a *record* of it to the key's slot in the index.
//!
//! ```text
//!  apply ──► index (RAM)     key -> records: revision, kind, length of the value
//!        └─► recent (RAM)    rows since the last checkpoint, as events; watchers share them
//!                │ checkpoint: only rows that no compaction has dropped
//!                ▼
//!            engine (disk)   older rows
//! ```
//! # Invariants
//! - One thread applies commands. Until a command is complete, its changes are above the revision
//!   that readers use. So writers and readers hold the lock for one step at a time only.
//! - Rows never change. A row is in `recent`, in the frozen rows of a checkpoint, or in the engine.
//! - Applying a compaction raises a watermark. The rows are removed later, the oldest compaction
//!   first, and not while a revision below its watermark is pinned. A row is removed from the index
//!   first. From then on reads by key do not find it, even if the engine still has it. Only
//!   [`Store::row`], which reads by revision, may still return it.
//! - The result of a command depends on the state and the command alone.

mod chunks;
mod key_list;
mod leaf;
mod leaves;
mod slot;

mod index;
mod key_row;
mod recent;
mod rows;
mod span;

mod alarms;
mod auth;
mod leases;
mod members;
mod meta;
mod records;
mod state;
mod state_lock;

mod store;

mod apply;
mod blocking;
pub mod check;
mod compare;
mod txn;
mod write;

mod range;
mod read_txn;
mod response_size;
mod stream;

mod hash;
mod history;
mod scan;
mod usage;

mod backlog;
mod checkpoint;
mod compact;
mod open;
mod rebuild;

#[cfg(test)]
mod tests;

pub use alarms::Alarms;
pub use apply::{ApplyInput, ApplyResult, Response};
pub use auth::{Auth, Need, ROOT};
pub use hash::{CompactionHash, HashKv, HashKvRead, HashRead};
pub use history::{History, HistoryLimits};
pub use leases::Lease;
pub use meta::{Counters, Member, Meta, Tables};
pub use open::Loader;
pub(crate) use open::put_stored_row;
pub use range::RangeRead;
pub use read_txn::TxnRead;
pub use recent::{ChangeEvent, RevisionEvents};
pub(crate) use records::RECORDS;
pub(crate) use rows::{KEY_REST_ROWS, KEY_ROWS, VALUE_ROWS, VersionBatch};
pub use scan::{SnapshotSource, SnapshotSourceRows, StoredRow};
pub use slot::row_bytes;
pub use span::KeySpan;
pub use store::{RowRead, Sizes, Step, Store, StoreOptions};
pub use stream::RangeStream;
pub use usage::{UsageRead, level_end, prefix_range};

/// Converts the end of a range that is not a single key: `\0` means that there is no end.
fn span_end(range_end: &[u8]) -> Option<&[u8]> {
    (range_end != [0]).then_some(range_end)
}
