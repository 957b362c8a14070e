//! The hashes that members compare: equal histories have equal hashes, also between kvd and etcd.
//!
//! `HashKV` at a revision covers the rows up to it, without those that a compaction at the
//! watermark drops, whether or not they are removed yet. For the newest compactions, the hash is
//! taken before the rows are removed, and kept, because members compare these hashes.

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::{BufMut, Bytes};

use super::scan::Scan;
use crate::mvcc::Store;
use crate::mvcc::index::IndexVisitor;
use crate::mvcc::index::key_list::KeyParts;
use crate::mvcc::index::slot::Slot;
use crate::mvcc::persist::compactions::HashKv;
use crate::mvcc::persist::rows::StoredRow;
use crate::mvcc::pins::Pin;
use crate::mvcc::store::Step;
use crate::{Fatal, ReadError, Refusal, Revision, thresholds};

/// A hash in progress; see [`Store::hash_kv`].
pub struct HashKvRead {
    store: Arc<Store>,
    work: Result<HashWork, HashKv>,
    _pin: Option<Pin>,
}

/// A hash of everything in progress; see [`Store::hash`].
pub struct HashRead {
    store: Arc<Store>,
    scan: Scan,
    crc: u32,
    /// Bytes of the buckets that follow the rows, in order: for each its name, then keys and
    /// values.
    rest: Vec<Vec<u8>>,
    _pin: Pin,
}

impl Store {
    /// Begins the hash of the rows up to `revision`; 0 is the current one.
    pub fn hash_kv(self: &Arc<Self>, revision: i64) -> Result<HashKvRead, Refusal> {
        let state = self.state();
        let store = self.clone();
        if let Some(known) = state.hashes.iter().find(|hash| hash.hash_revision == revision) {
            return Ok(HashKvRead { store, work: Err(*known), _pin: None });
        }
        // The hash of a compaction is the same whether or not it is taken already.
        let previous = state.pending_compactions.hashed_from(revision);
        if revision > 0 && revision < state.compacted && previous.is_none() {
            return Err(Refusal::Compacted);
        }
        if revision > state.revision {
            return Err(Refusal::FutureRevision);
        }
        let (compacted, present_keys) = match previous {
            Some(previous) => (previous, PresentKeys::LiveOrJustDeleted),
            None => (state.compacted, PresentKeys::Live),
        };
        // As in etcd, the hash of a compaction at 0 comes before the current one.
        let revision = if revision == 0 && previous.is_none() { state.revision } else { revision };
        let work = Ok(HashWork::new(revision, compacted, present_keys));
        Ok(HashKvRead { store, work, _pin: Some(self.pin(compacted)) })
    }

    /// Returns the hashes of the newest compactions, the newest first.
    pub fn compaction_hashes(&self) -> Vec<HashKv> {
        self.state().hashes.iter().rev().copied().collect()
    }

    /// Begins the hash of all rows and tables, without the data in which members may differ. This
    /// encodes all leases and users.
    pub fn hash(self: &Arc<Self>) -> HashRead {
        let state = self.state();
        let mut meta = state.meta();
        let (pin, leases, auth) = (self.pin(state.compacted), state.leases.list(), self.auth());
        drop(state);
        let members = meta.members.iter().map(|member| {
            let id = format!("{:x}", member.id);
            (id.into(), format!("{member:?}").into())
        });
        meta.tables.insert("members".into(), members.collect());
        let leases = leases.into_iter().map(|lease| {
            let (key, value) = lease.to_bucket();
            (Bytes::copy_from_slice(&key), value.into())
        });
        meta.tables.insert("lease".into(), leases.collect());
        auth.put_tables(&mut meta.tables);
        let scheduled = row_key(Revision::new(meta.compacted, 0), false);
        let meta_table = [("scheduledCompactRev".into(), scheduled.into())];
        meta.tables.insert("meta".into(), meta_table.into());
        let mut crc = 0;
        let mut rest = Vec::new();
        for (bucket, table) in meta.tables {
            let pairs = table.into_iter().flat_map(|(key, value)| [key, value]);
            let bytes = pairs.fold(bucket.clone().into_bytes(), |mut bytes, part| {
                bytes.extend_from_slice(&part);
                bytes
            });
            match bucket.as_str() < "key" {
                true => crc = crc32c::crc32c_append(crc, &bytes),
                false => rest.push(bytes),
            }
        }
        let crc = crc32c::crc32c_append(crc, b"key");
        HashRead {
            store: self.clone(),
            scan: Scan::new(meta.revision, meta.compacted),
            crc,
            rest,
            _pin: pin,
        }
    }
}

impl HashKvRead {
    /// Does a bounded step of work. Callers yield between two calls.
    pub fn step(&mut self) -> Result<Step<HashKv>, ReadError> {
        match &mut self.work {
            Ok(work) => Ok(work.step(&self.store)?),
            Err(known) => Ok(Step::Done(*known)),
        }
    }
}

impl HashRead {
    /// Does a bounded step of work. Callers yield between two calls.
    pub fn step(&mut self) -> Result<Step<u32>, ReadError> {
        if let Some(rows) = self.scan.step(&self.store, &|_, _, _| true)? {
            self.crc = rows.iter().fold(self.crc, append);
            return Ok(Step::More);
        }
        let rest = std::mem::take(&mut self.rest);
        self.crc = rest.iter().fold(self.crc, |crc, bytes| crc32c::crc32c_append(crc, bytes));
        Ok(Step::Done(self.crc))
    }
}

/// State of a `HashKV`, without the pin that keeps its rows.
pub(crate) struct HashWork {
    revision: i64,
    compacted: i64,
    present_keys: PresentKeys,
    crc: u32,
    stage: Stage,
}

/// The keys that count as present at the revision. If there is any, the hash leaves out superseded
/// rows up to the watermark. Otherwise it covers them, as long as the store has them.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum PresentKeys {
    Live,
    /// Also keys that were deleted by exactly that revision: for hashes of compactions, which keep
    /// such tombstones.
    LiveOrJustDeleted,
}

enum Stage {
    /// Searches for a key that is present at the revision, from this key on.
    Live(Vec<u8>),
    Rows {
        scan: Scan,
        any_live: bool,
    },
}

impl HashWork {
    pub(crate) fn new(revision: i64, compacted: i64, present_keys: PresentKeys) -> Self {
        let (crc, stage) = (crc32c::crc32c(b"key"), Stage::Live(Vec::new()));
        Self { revision, compacted, present_keys, crc, stage }
    }

    pub(crate) fn step(&mut self, store: &Store) -> Result<Step<HashKv>, Fatal> {
        let (revision, compacted) = (self.revision, self.compacted);
        match &mut self.stage {
            Stage::Live(from) => {
                let present_keys = self.present_keys;
                let mut live = PresentKeySearch {
                    revision,
                    present_keys,
                    found: false,
                    budget: thresholds().step_keys,
                };
                let next = store.state().index.walk(from, None, &mut live);
                match next {
                    Some(next) if !live.found => *from = next,
                    _ => {
                        let scan = Scan::new(revision, compacted);
                        self.stage = Stage::Rows { scan, any_live: live.found };
                    }
                }
            }
            Stage::Rows { scan, any_live } => {
                // Of the rows up to the watermark, the hash covers the versions that are live at
                // `revision`. If no key is present there, it covers all but tombstones.
                let select = |slot: &Slot, at: Revision, tombstone: bool| match tombstone {
                    true => false,
                    false if !*any_live => true,
                    false => slot.at(revision).is_some_and(|(record, _)| record.revision() == at),
                };
                match scan.step(store, &select)? {
                    Some(rows) => self.crc = rows.iter().fold(self.crc, append),
                    None => {
                        return Ok(Step::Done(HashKv {
                            hash: self.crc,
                            compact_revision: compacted,
                            hash_revision: revision,
                            is_of_compaction: self.present_keys == PresentKeys::LiveOrJustDeleted,
                        }));
                    }
                }
            }
        }
        Ok(Step::More)
    }
}

fn append(crc: u32, row: &StoredRow) -> u32 {
    let crc = crc32c::crc32c_append(crc, &row_key(row.at, row.tombstone));
    crc32c::crc32c_append(crc, row.kv.as_bytes())
}

/// Returns the key under which etcd stores a row.
fn row_key(at: Revision, tombstone: bool) -> Vec<u8> {
    let mut key = Vec::with_capacity(18);
    key.put_i64(at.main);
    key.put_u8(b'_');
    key.put_i64(at.sub);
    if tombstone {
        key.put_u8(b't');
    }
    key
}

struct PresentKeySearch {
    revision: i64,
    present_keys: PresentKeys,
    found: bool,
    budget: usize,
}

impl<'s> IndexVisitor<'s> for PresentKeySearch {
    fn slot(&mut self, _key: KeyParts<'s>, slot: &'s Slot) -> ControlFlow<()> {
        let just_deleted = self.present_keys == PresentKeys::LiveOrJustDeleted;
        self.found = slot.at(self.revision).is_some_and(|(record, _)| {
            !record.is_tombstone() || just_deleted && record.revision().main == self.revision
        });
        if self.found || self.budget == 0 {
            return ControlFlow::Break(());
        }
        self.budget -= 1;
        ControlFlow::Continue(())
    }
}
