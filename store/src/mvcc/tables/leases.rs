//! Leases: the TTL of each, and the keys that are attached to it.
//!
//! The store does not decide when a lease expires: the leader measures the time and proposes to
//! revoke the lease. A key's slot in the index has the handle of its lease. With it the key is
//! removed from the lease's list when it is deleted or attached to another lease. The lists are not
//! stored, because the rows of the keys name the lease.
//!
//! Each lease has a row in the engine. A checkpoint writes the rows that have changed, together
//! with the meta row. The row of a lease that is gone is first overwritten with an empty one, and
//! removed when that is durable.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Included, Unbounded};

use bytes::Bytes;
use prost::Message;
use prost::encoding::{decode_varint, encode_varint};

use crate::Fatal;
use crate::engine::WriteBatch;
use crate::mvcc::Store;
use crate::mvcc::index::slot::LeaseHandle;
use crate::mvcc::persist::rows;

/// Bytes that a lease counts towards the quota: the RAM that it was measured to cost on a leader,
/// with its deadline and one key. Leases without keys also count, because nothing else would limit
/// them.
const LEASE_BYTES: u64 = 300;

/// Approximate RAM of a changed lease until the next checkpoint.
const CHANGE_BYTES: usize = 16;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lease {
    pub id: i64,
    /// Granted TTL in seconds.
    pub ttl: i64,
    /// Remaining TTL in seconds at the last lease checkpoint; 0 if there was none since the last
    /// renewal.
    pub remaining: i64,
}

/// A lease as etcd stores it.
#[derive(Clone, PartialEq, Message)]
struct EtcdLease {
    #[prost(int64, tag = "1")]
    id: i64,
    #[prost(int64, tag = "2")]
    ttl: i64,
    #[prost(int64, tag = "3")]
    remaining: i64,
}

impl Lease {
    /// Encodes the lease as key and value of etcd's bucket.
    pub(crate) fn to_bucket(self) -> ([u8; 8], Vec<u8>) {
        let Self { id, ttl, remaining } = self;
        (id.to_be_bytes(), EtcdLease { id, ttl, remaining }.encode_to_vec())
    }

    /// Decodes a lease of etcd's bucket. `None` if it is malformed.
    pub(crate) fn from_bucket(key: &[u8], value: &[u8]) -> Option<Self> {
        let EtcdLease { id, ttl, remaining } = EtcdLease::decode(value).ok()?;
        (id != 0 && key == id.to_be_bytes()).then_some(Self { id, ttl, remaining })
    }
}

/// The keys of a lease. Most leases have none or one.
#[derive(Debug, Default)]
enum LeaseKeys {
    #[default]
    None,
    One(Box<[u8]>),
    Many(BTreeSet<Box<[u8]>>),
}

impl LeaseKeys {
    fn insert(&mut self, key: &[u8]) {
        match self {
            Self::None => *self = Self::One(key.into()),
            Self::One(known) if **known == *key => {}
            Self::One(known) => {
                let known = std::mem::take(known);
                *self = Self::Many([known, key.into()].into());
            }
            Self::Many(known) => drop(known.insert(key.into())),
        }
    }

    fn remove(&mut self, key: &[u8]) {
        match self {
            Self::One(known) if **known == *key => *self = Self::None,
            Self::Many(known) => {
                known.remove(key);
                if known.is_empty() {
                    *self = Self::None;
                }
            }
            Self::None | Self::One(_) => {}
        }
    }

    /// The keys from `start` on, in order.
    fn from<'k>(&'k self, start: &'k [u8]) -> impl Iterator<Item = &'k [u8]> {
        let (one, many) = match self {
            Self::None => (None, None),
            Self::One(key) => (Some(key).filter(|key| ***key >= *start), None),
            Self::Many(keys) => (None, Some(keys.range::<[u8], _>((Included(start), Unbounded)))),
        };
        one.into_iter().chain(many.into_iter().flatten()).map(|key| &**key)
    }
}

#[derive(Debug, Default)]
struct LeaseSlot {
    lease: Lease,
    keys: LeaseKeys,
    /// The engine has a row of this id, or a checkpoint is writing one.
    stored: bool,
}

/// All leases. Ordered by the bytes of their ids, as etcd's bucket is.
#[derive(Debug, Default)]
pub(crate) struct Leases {
    by_id: BTreeMap<u64, LeaseHandle>,
    slots: Vec<LeaseSlot>,
    /// Handles that are free for new leases.
    free: Vec<LeaseHandle>,
    /// Ids of the leases whose row in the engine is outdated.
    changed: BTreeSet<u64>,
}

/// The leases that a checkpoint writes; `None` for a lease that is gone.
pub(crate) type LeaseChanges = Vec<(i64, Option<Lease>)>;

impl Leases {
    pub(crate) fn len(&self) -> usize {
        self.by_id.len()
    }

    pub(crate) fn used_bytes(&self) -> u64 {
        self.len() as u64 * LEASE_BYTES
    }

    pub(crate) fn handle(&self, id: i64) -> Option<LeaseHandle> {
        self.by_id.get(&(id as u64)).copied()
    }

    pub(crate) fn get(&self, id: i64) -> Option<Lease> {
        self.handle(id).map(|handle| self.slots[handle.position()].lease)
    }

    pub(crate) fn list(&self) -> Vec<Lease> {
        self.by_id.values().map(|handle| self.slots[handle.position()].lease).collect()
    }

    /// Number of keys of a lease; 0 if there is no such lease.
    pub(crate) fn key_count(&self, id: i64) -> usize {
        match self.handle(id).map(|handle| &self.slots[handle.position()].keys) {
            None | Some(LeaseKeys::None) => 0,
            Some(LeaseKeys::One(_)) => 1,
            Some(LeaseKeys::Many(keys)) => keys.len(),
        }
    }

    /// The first `count` keys of a lease, in order.
    pub(crate) fn first_keys(&self, handle: LeaseHandle, count: usize) -> Vec<Vec<u8>> {
        self.slots[handle.position()].keys.from(&[]).take(count).map(<[u8]>::to_vec).collect()
    }

    /// Adds a lease whose id is not in use.
    pub(crate) fn grant(&mut self, lease: Lease) {
        // A row of an earlier lease with this id may be waiting for its removal.
        let stored = !self.changed.insert(lease.id as u64);
        self.add(LeaseSlot { lease, stored, ..LeaseSlot::default() });
    }

    /// Adds a lease that was read from the engine. `None` stands for an empty row, which the next
    /// checkpoint removes.
    pub(crate) fn restore(&mut self, id: i64, lease: Option<Lease>) {
        match lease {
            Some(lease) => self.add(LeaseSlot { lease, stored: true, ..LeaseSlot::default() }),
            None => drop(self.changed.insert(id as u64)),
        }
    }

    fn add(&mut self, slot: LeaseSlot) {
        let id = slot.lease.id as u64;
        let handle = match self.free.pop() {
            Some(handle) => {
                self.slots[handle.position()] = slot;
                handle
            }
            None => {
                if self.slots.len() == self.slots.capacity() {
                    // Doubling would leave half of a long list empty.
                    self.slots.reserve_exact(self.slots.len() / 8 + 64);
                }
                self.slots.push(slot);
                LeaseHandle::at(self.slots.len() - 1)
            }
        };
        let before = self.by_id.insert(id, handle);
        assert!(before.is_none(), "an id is granted once");
    }

    /// Records the remaining TTL of a lease, if the lease exists.
    pub(crate) fn checkpoint(&mut self, id: i64, remaining: i64) {
        let Some(handle) = self.handle(id) else { return };
        let lease = &mut self.slots[handle.position()].lease;
        if lease.remaining != remaining {
            lease.remaining = remaining;
            self.changed.insert(id as u64);
        }
    }

    /// Removes a lease that has no keys left.
    pub(crate) fn remove(&mut self, id: i64) {
        let Some(handle) = self.by_id.remove(&(id as u64)) else { return };
        let slot = std::mem::take(&mut self.slots[handle.position()]);
        assert!(matches!(slot.keys, LeaseKeys::None), "the keys of a lease go before it");
        match slot.stored {
            true => self.changed.insert(id as u64),
            false => self.changed.remove(&(id as u64)),
        };
        self.free.push(handle);
    }

    /// Moves a key from one lease to another.
    pub(crate) fn move_key(
        &mut self,
        key: &[u8],
        from: Option<LeaseHandle>,
        to: Option<LeaseHandle>,
    ) {
        if from == to {
            return;
        }
        if let Some(from) = from {
            self.slots[from.position()].keys.remove(key);
        }
        if let Some(to) = to {
            self.slots[to.position()].keys.insert(key);
        }
    }

    /// Returns the leases whose rows in the engine are outdated. The caller must write them.
    pub(crate) fn take_changes(&mut self) -> LeaseChanges {
        let changed = std::mem::take(&mut self.changed);
        let change = |id: u64| {
            let handle = self.by_id.get(&id);
            let lease = handle.map(|handle| {
                let slot = &mut self.slots[handle.position()];
                slot.stored = true;
                slot.lease
            });
            (id as i64, lease)
        };
        changed.into_iter().map(change).collect()
    }

    /// RAM that a checkpoint would free.
    pub(crate) fn changed_bytes(&self) -> usize {
        self.changed.len() * CHANGE_BYTES
    }

    /// Bytes on the heap, without the overhead of the allocator.
    #[cfg(test)]
    pub(crate) fn heap_bytes(&self) -> usize {
        let keys = |keys: &LeaseKeys| match keys {
            LeaseKeys::None => 0,
            LeaseKeys::One(key) => key.len(),
            // A node of a tree is about two thirds full.
            LeaseKeys::Many(keys) => keys.iter().map(|key| key.len() + 24).sum(),
        };
        let slots: usize = self.slots.iter().map(|slot| keys(&slot.keys)).sum();
        slots
            + self.slots.capacity() * size_of::<LeaseSlot>()
            + self.free.capacity() * size_of::<LeaseHandle>()
            + self.by_id.len() * size_of::<(u64, LeaseHandle)>() * 3 / 2
            + self.changed.len() * size_of::<u64>() * 3 / 2
    }
}

fn row_key(id: i64) -> Bytes {
    let mut key = vec![rows::LEASE_ROWS];
    key.extend_from_slice(&id.to_be_bytes());
    key.into()
}

/// Adds the row of a lease, or an empty row if it is gone. Returns the approximate size.
pub(crate) fn put_row(batch: &mut WriteBatch, id: i64, lease: Option<Lease>) -> usize {
    let key = row_key(id);
    let mut body = Vec::new();
    if let Some(lease) = lease {
        encode_varint(lease.ttl as u64, &mut body);
        encode_varint(lease.remaining as u64, &mut body);
    }
    let bytes = key.len() + body.len();
    rows::put_with_crc(batch, key, body);
    bytes
}

/// Returns the engine keys of the rows of leases that are gone.
pub(crate) fn removed_lease_rows(changes: &LeaseChanges) -> impl Iterator<Item = Bytes> {
    changes.iter().filter(|(_, lease)| lease.is_none()).map(|(id, _)| row_key(*id))
}

/// Decodes a row of the engine: the id, and the lease, or `None` for an empty row, whose lease is
/// gone.
pub(crate) fn decode_row(key: &[u8], row: &[u8]) -> Result<(i64, Option<Lease>), Fatal> {
    let malformed = || Fatal::Engine(format!("the row of a lease is malformed ({key:02x?})"));
    let mut body = rows::check_crc(key, row)?;
    let id = key.get(1..).and_then(|id| id.try_into().ok()).ok_or_else(malformed)?;
    let id = i64::from_be_bytes(id);
    if body.is_empty() {
        return Ok((id, None));
    }
    let mut number = || decode_varint(&mut body).map_err(|_| malformed());
    let (ttl, remaining) = (number()? as i64, number()? as i64);
    Ok((id, Some(Lease { id, ttl, remaining })))
}

impl Store {
    pub fn lease(&self, id: i64) -> Option<Lease> {
        self.state().leases.get(id)
    }

    /// All leases, in the order of etcd's bucket.
    pub fn leases(&self) -> Vec<Lease> {
        self.state().leases.list()
    }

    /// The keys of a lease, in order; `None` if there is no such lease.
    #[cfg(test)]
    pub(crate) fn lease_keys(&self, id: i64) -> Option<Vec<Vec<u8>>> {
        self.lease_keys_from(id, &[], usize::MAX)
    }

    /// The first `count` keys of a lease that are not before `from`; `None` if there is no such lease.
    pub fn lease_keys_from(&self, id: i64, from: &[u8], count: usize) -> Option<Vec<Vec<u8>>> {
        let state = self.state();
        let keys = &state.leases.slots[state.leases.handle(id)?.position()].keys;
        Some(keys.from(from).take(count).map(<[u8]>::to_vec).collect())
    }
}
