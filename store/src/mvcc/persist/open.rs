//! Opens a store on an engine, and fills an empty engine.

use std::ops::{Bound, ControlFlow};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use proto::EncodedKeyValue;

use super::checkpoint::CheckpointState;
use super::meta::{Meta, unreadable};
use super::rebuild::rebuild_index;
use super::rows;
use super::version_batch::VersionBatch;
use crate::engine::{Engine, OpenError, Reader, WriteBatch};
use crate::mutants::{Bug, injected};
use crate::mvcc::Store;
use crate::mvcc::auth::{self, Auth};
use crate::mvcc::index::slot::Record;
use crate::mvcc::pins::Pins;
use crate::mvcc::state::{ApplyPosition, State};
use crate::mvcc::state_lock::StateLock;
use crate::mvcc::store::StoreOptions;
use crate::mvcc::tables::leases::{self, Lease};
use crate::{Fatal, Revision};

/// Records trimmed in one call. Large, because no other thread waits for the store yet.
const TRIM_RECORDS: usize = 1 << 16;
/// Bytes of leases, users and roles in one batch.
const BATCH_BYTES: usize = 1 << 20;
/// Bytes without values after which the engine is maintained, which frees the memory that it keeps
/// for them.
const MAINTAIN_BYTES: usize = 64 << 20;

impl Store {
    /// Opens the state that is in the engine. With an empty engine, the store is empty.
    ///
    /// # Errors
    /// [`OpenError::Damaged`] when rows fail their checks or do not match the counters of the meta
    /// row. The engine can be rebuilt then.
    pub fn open(engine: Arc<dyn Engine>, options: StoreOptions) -> Result<Arc<Self>, OpenError> {
        let reader = engine.reader();
        let mut meta = Meta::read(&*reader)?.unwrap_or_default();
        if injected(Bug::AppliesTwiceAfterRestart) {
            meta.applied.index = meta.applied.index.saturating_sub(1);
        }
        let counters = meta.counters;
        let auth = restore_auth(&mut meta, &*reader)?;
        let is_interrupted = has_rows_above(&*reader, meta.revision).map_err(unreadable)?;
        let mut state = State::new(meta);
        restore_leases(&mut state, &*reader).map_err(unreadable)?;
        let backlog = rebuild_index(&mut state, &*reader).map_err(unreadable)?;
        prune(&mut state);
        // A crash has interrupted their removal. The next checkpoint continues it.
        state.dropped_row_bytes += backlog.row_bytes();
        let found = state.counters();
        if counters.is_some_and(|counters| counters != found) {
            let message = format!("the rows add up to {found:?}, the meta row says {counters:?}");
            return Err(OpenError::Damaged(message));
        }
        let (applied, revision) = (state.applied, state.revision);
        Ok(Arc::new(Self {
            checkpointing: Mutex::new(CheckpointState::new(
                applied,
                backlog,
                &auth,
                is_interrupted,
            )),
            apply_position: Mutex::new(ApplyPosition { applied, revision }),
            compacting: Mutex::new(None),
            state: StateLock::new(state),
            auth: auth::AuthCell::new(auth.auth),
            pins: Arc::new(Pins::default()),
            reader,
            engine,
            options,
        }))
    }
}

/// True if there are rows above the revision of the meta row: a checkpoint was interrupted before
/// it wrote the meta row. These rows are not read, and the next checkpoint removes them.
fn has_rows_above(reader: &dyn Reader, revision: i64) -> Result<bool, Fatal> {
    let mut found = false;
    for kind in rows::REVISION_ROWS {
        let start = rows::row_key(kind, Revision::new(revision + 1, 0));
        let range = (Bound::Included(&start[..]), Bound::Excluded(&[kind + 1][..]));
        reader.scan(range, &mut |_, _| {
            found = true;
            ControlFlow::Break(())
        })?;
    }
    Ok(found)
}

/// Reads users and roles. If the engine has no rows of them, they may still be in the tables that
/// came with a snapshot file.
fn restore_auth(meta: &mut Meta, reader: &dyn Reader) -> Result<auth::StoredAuth, OpenError> {
    let from_tables = Auth::take_tables(&mut meta.tables);
    let malformed = || OpenError::Damaged("the tables of users and roles are malformed".into());
    let mut restored = auth::restore(reader).map_err(unreadable)?;
    if restored.rows == 0 {
        restored.auth = Arc::new(from_tables.ok_or_else(malformed)?);
    }
    Ok(restored)
}

fn restore_leases(state: &mut State, reader: &dyn Reader) -> Result<(), Fatal> {
    rows::scan(reader, (&[rows::LEASE_ROWS], &[rows::LEASE_ROWS + 1]), |key, row| {
        let (id, lease) = leases::decode_row(key, row)?;
        state.leases.restore(id, lease);
        Ok(ControlFlow::Continue(()))
    })
}

/// Removes from the index what completed compactions have dropped: the engine still has rows whose
/// removal was interrupted.
fn prune(state: &mut State) {
    let finished = state.compaction_finished;
    let mut from = Some(Vec::new());
    while let Some(key) = from {
        let mut dropped = Vec::new();
        from = state.index.trim(&key, finished, TRIM_RECORDS, |key_bytes, record| {
            dropped.push((key_bytes, record));
        });
        for (key_bytes, record) in dropped {
            state.drop_row(key_bytes, record);
        }
    }
}

/// Adds a version to the batch. `value` is the encoded key-value pair as etcd
/// stores it.
///
/// # Errors
/// [`Fatal::Engine`] when the value is not what etcd would have written.
pub(crate) fn put_stored_row(
    batch: &mut VersionBatch,
    at: Revision,
    tombstone: bool,
    value: Bytes,
) -> Result<(), Fatal> {
    let refused = |reason| Err(Fatal::Engine(format!("the row of revision {at} {reason}")));
    let fields = rows::fields(&value).filter(|fields| {
        let has_only_key =
            fields.main == 0 && fields.generation.version == 0 && fields.value.is_empty();
        let has_its_revision = fields.main == at.main;
        // `etcdutl snapshot restore --bump-revision` adds an empty row.
        value.is_empty() || if tombstone { has_only_key } else { has_its_revision }
    });
    let Some(fields) = fields.filter(|_| Record::can_be_at(at)) else {
        return refused("is not a key-value pair etcd would write");
    };
    if fields.key.len().max(fields.value.len()) > rows::PIECES_BYTES_MAX {
        return refused("has a key or a value of more than 60 MiB, which kvd cannot hold");
    }
    batch.put(at, tombstone, &EncodedKeyValue::from_bytes(value));
    Ok(())
}

/// Fills an empty engine with the rows of a snapshot. Versions must come in order of revision.
pub struct Loader {
    engine: Arc<dyn Engine>,
    batch: VersionBatch,
    /// Bytes of the other rows in the batch.
    bytes: usize,
    /// Bytes without values that were written since the engine was maintained.
    unmaintained: usize,
}

impl Loader {
    pub fn new(engine: Arc<dyn Engine>) -> Self {
        Self { engine, batch: VersionBatch::default(), bytes: 0, unmaintained: 0 }
    }

    /// Adds a row. `value` is the encoded key-value pair as etcd stores it.
    ///
    /// # Errors
    /// [`Fatal::Engine`] also when the value is not what etcd would have written.
    pub fn row(&mut self, at: Revision, tombstone: bool, value: Bytes) -> Result<(), Fatal> {
        put_stored_row(&mut self.batch, at, tombstone, value)?;
        self.write()
    }

    pub fn lease(&mut self, lease: Lease) -> Result<(), Fatal> {
        self.bytes += leases::put_row(&mut self.batch.rows, lease.id, Some(lease));
        self.write()
    }

    pub fn auth(&mut self, auth: &Auth) -> Result<(), Fatal> {
        let (_, bytes) = auth::put_rows(&mut self.batch.rows, auth);
        self.bytes += bytes;
        self.write()
    }

    fn write(&mut self) -> Result<(), Fatal> {
        if self.bytes >= BATCH_BYTES || self.batch.is_full() {
            let batch = self.batch.take();
            self.bytes = 0;
            self.unmaintained += batch.bytes_without_values();
            self.engine.apply(batch)?;
        }
        if self.unmaintained >= MAINTAIN_BYTES {
            self.unmaintained = 0;
            self.engine.maintain()?;
        }
        Ok(())
    }

    /// Makes the engine complete and durable: writes the meta row after all other rows.
    pub fn finish(mut self, meta: &Meta) -> Result<(), Fatal> {
        self.engine.apply(self.batch.take())?;
        let mut last = WriteBatch::default();
        meta.put_rows(&mut last);
        self.engine.apply(last)?;
        self.engine.maintain()
    }
}
