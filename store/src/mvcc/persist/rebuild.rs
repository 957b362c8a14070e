//! Rebuilds the index from the key rows of the engine. Values are not read.
//!
//! One thread decodes the rows, which are in order of revision, and sorts portions of them by key.
//! Another one adds these to the index: in that order, the processor's cache has the leaf of most
//! keys.

use std::ops::{ControlFlow, Range};
use std::sync::mpsc::{SyncSender, sync_channel};

use super::backlog::RemovalBacklog;
use super::key_row::{self, KeyVersion};
use super::rows::{self, missing_row_error};
use crate::engine::Reader;
use crate::key_order::sorted_positions;
use crate::mvcc::index::slot::{Generation, Record};
use crate::mvcc::state::State;
use crate::{Fatal, Revision};

/// RAM of a portion. There are three at a time. The tests have few keys, and need several as well.
const PORTION_BYTES: usize = if cfg!(test) { 1 << 10 } else { 8 << 20 };

/// Fills the index. Returns the dropped rows that no checkpoint has removed yet.
pub(crate) fn rebuild_index(
    state: &mut State,
    reader: &dyn Reader,
) -> Result<RemovalBacklog, Fatal> {
    let revision = state.revision;
    std::thread::scope(|scope| {
        let (sender, portions) = sync_channel(0);
        let decoder = scope.spawn(move || decode_rows(reader, revision, &sender));
        portions.into_iter().for_each(|portion: Portion| portion.add_to(state));
        decoder.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Sends the versions up to a revision, in sorted portions.
fn decode_rows(
    reader: &dyn Reader,
    revision: i64,
    portions: &SyncSender<Portion>,
) -> Result<RemovalBacklog, Fatal> {
    let mut values = reader.check_values();
    let mut backlog = RemovalBacklog::default();
    let listed = backlog.read_list(reader)?;
    let (mut dropped, mut portion) = (Vec::new(), Portion::default());
    // The receiver is dropped only by a panic.
    let send = |portion: &mut Portion| drop(portions.send(portion.take_sorted()));
    let mut add = |version: KeyVersion<'_>| {
        let KeyVersion { record, generation, lease, .. } = version;
        let at = record.revision();
        let has_value = values.as_mut().is_none_or(|values| values.has(at));
        backlog.add_stored_row(record);
        if listed.binary_search(&at).is_ok() {
            dropped.push(record);
            return Ok(());
        }
        let key = version.key(reader)?.filter(|_| has_value);
        portion.push(&key.ok_or_else(|| missing_row_error(at))?, (record, generation, lease));
        if portion.keys.len() + size_of_val(&portion.versions[..]) >= PORTION_BYTES {
            send(&mut portion);
        }
        Ok(())
    };
    let end = rows::row_key(rows::KEY_ROWS, Revision::new(revision + 1, 0));
    rows::scan(reader, (&[rows::KEY_ROWS], &end), |row_key, row| {
        key_row::for_each_version(row_key, row, &mut add).map(ControlFlow::Continue)
    })?;
    send(&mut portion);
    if let Some(values) = values {
        values.finish();
    }
    backlog.extend(dropped);
    Ok(backlog)
}

/// A version without its key. The number is the ID of its lease.
type Version = (Record, Generation, i64);

#[derive(Default)]
struct Portion {
    keys: Vec<u8>,
    /// Each with the place of its key.
    versions: Vec<(Range<u32>, Version)>,
}

impl Portion {
    fn push(&mut self, key: &[u8], version: Version) {
        let start = self.keys.len() as u32;
        self.keys.extend_from_slice(key);
        self.versions.push((start..self.keys.len() as u32, version));
    }

    fn key(&self, position: usize) -> &[u8] {
        let Range { start, end } = self.versions[position].0;
        &self.keys[start as usize..end as usize]
    }

    /// Removes all versions, and returns them sorted by key. Those of one key keep their order.
    fn take_sorted(&mut self) -> Self {
        let keys = Vec::with_capacity(self.keys.len());
        let mut sorted = Self { keys, versions: Vec::with_capacity(self.versions.len()) };
        for position in sorted_positions(self.versions.len(), |it| self.key(it)) {
            sorted.push(self.key(position), self.versions[position].1);
        }
        self.keys.clear();
        self.versions.clear();
        sorted
    }

    fn add_to(&self, state: &mut State) {
        for (position, &(_, (record, generation, lease))) in self.versions.iter().enumerate() {
            let key = self.key(position);
            // A snapshot made by etcd's tools may have keys whose lease does not exist.
            let lease = state.leases.handle(lease).filter(|_| !record.is_tombstone());
            let before = state.index.restore(key, record, generation, lease);
            state.count_version(key.len(), record, before.superseded);
            state.leases.move_key(key, before.detached, lease);
        }
    }
}
