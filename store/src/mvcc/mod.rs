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

mod apply;
mod auth;
mod blocking;
pub mod check;
mod chunks;
mod index;
mod persist;
mod pins;
mod read;
mod recent;
mod span;
mod state;
mod state_lock;
mod store;
mod tables;

use std::sync::{Arc, Mutex};

use proto::etcdserverpb::ResponseHeader;

use self::persist::checkpoint::CheckpointState;
use self::persist::compact::RunningCompaction;
use self::pins::Pins;
use self::state::ApplyPosition;
use self::state_lock::StateLock;
use crate::engine::{Engine, Reader};

#[cfg(test)]
mod tests;

pub use self::index::slot::row_bytes;
pub use self::persist::compactions::{CompactionHash, HashKv};
pub use self::persist::meta::{Counters, Member, Meta, Tables};
pub use self::persist::open::Loader;
pub(crate) use self::persist::open::put_stored_row;
pub use self::persist::rows::StoredRow;
pub(crate) use self::persist::rows::{KEY_REST_ROWS, KEY_ROWS, VALUE_ROWS};
pub(crate) use self::persist::version_batch::VersionBatch;
pub use self::pins::Pin;
pub use self::read::hash::{HashKvRead, HashRead};
pub use self::read::history::{History, HistoryLimits};
pub use self::read::range::RangeRead;
pub use self::read::read_txn::TxnRead;
pub use self::read::scan::{SnapshotSource, SnapshotSourceRows};
pub use self::read::stream::RangeStream;
pub use self::read::usage::{UsageRead, level_end, prefix_range};
pub use self::tables::alarm_table::Alarms;
pub use self::tables::leases::Lease;
pub use self::tables::records::{CUT_TIMELINE_PREFIX, RECORDS, TIMELINE_RECORD};
pub use apply::{ApplyInput, ApplyResult, Response};
pub use auth::{Auth, Need, ROOT};
pub use recent::{ChangeEvent, RevisionEvents};
pub use span::KeySpan;
pub use store::{RowRead, Sizes, Step, StoreOptions};

/// Converts the end of a range that is not a single key: `\0` means that there is no end.
fn span_end(range_end: &[u8]) -> Option<&[u8]> {
    (range_end != [0]).then_some(range_end)
}

pub(crate) fn header(revision: i64) -> ResponseHeader {
    ResponseHeader { revision, ..ResponseHeader::default() }
}

/// The data of the state machine. One thread applies commands, one does maintenance, and any number
/// of threads read.
///
/// Locks are taken in the order of the fields.
pub struct Store {
    pub(crate) options: StoreOptions,
    pub(crate) checkpointing: Mutex<CheckpointState>,
    /// Locked while a command is applied, so that a checkpoint never has a part of one.
    pub(crate) apply_position: Mutex<ApplyPosition>,
    pub(crate) compacting: Mutex<Option<RunningCompaction>>,
    pub(crate) state: StateLock,
    pub(crate) auth: auth::AuthCell,
    pub(crate) pins: Arc<Pins>,
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) reader: Box<dyn Reader>,
}
