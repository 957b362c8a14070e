//! Reads an engine's rows from its files while sled is closed. Nothing is created, repaired or
//! locked.
//!
//! ```text
//! leaf    low key | 0, or 1 and the key where it ends | prefix u64 (0) | rows u64
//!         | key and value of each row | size u64 | changes u64
//! ```
//! Each key and value is preceded by its length as a u64. One tree maps the names of the other
//! trees to their numbers.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::{Buf, Bytes};

use super::file_errors::damaged;
use super::integrity::{EngineFiles, NAMES_TREE, Slab, read_leaf};
use super::{OpenError, Reader, ScanStep, Visit, scan_in_steps};
use crate::Fatal;

/// Minimum size that counts for a leaf in the cache. It limits the number of leaves, because a
/// lookup compares each of them.
const CACHED_LEAF_BYTES_MIN: usize = 16 << 10;

/// Rows of an engine whose leaves stay at their places. Clones share the cache.
#[derive(Clone)]
pub(super) struct ClosedEngineRows {
    shared: Arc<Shared>,
}

struct Shared {
    dir: PathBuf,
    slabs: Vec<Slab>,
    /// Places of the leaves, by their low keys.
    leaves: BTreeMap<Vec<u8>, u64>,
    cache: Mutex<Cache>,
}

/// Leaves read most recently, by their places, the newest at the back.
struct Cache {
    leaves: VecDeque<(u64, Arc<Leaf>)>,
    bytes: usize,
    bytes_max: usize,
}

struct Leaf {
    rows: Vec<(Bytes, Bytes)>,
    /// Size in memory.
    bytes: usize,
}

impl ClosedEngineRows {
    /// Reads the places of the leaves. Returns `None` if there never was an engine.
    pub(super) fn open(
        dir: &Path,
        leaf_rows: u64,
        tree: &str,
        cache_bytes: usize,
    ) -> Result<Option<Self>, OpenError> {
        let Some(files) = EngineFiles::find(dir, leaf_rows)? else { return Ok(None) };
        let mut number = None;
        for (low_key, place) in files.leaves(NAMES_TREE) {
            let names = Leaf::read(dir, &files.slabs, &low_key, place)?;
            number = number.or_else(|| {
                let (_, number) = names.rows.iter().find(|(name, _)| name == tree)?;
                Some(u64::from_le_bytes(number[..].try_into().ok()?))
            });
        }
        let leaves = number.map(|number| files.leaves(number)).unwrap_or_default();
        Ok(Some(Self::new(dir, files.slabs, leaves, cache_bytes)))
    }

    /// Returns no rows, for an engine without files.
    pub(super) fn none(dir: &Path) -> Self {
        Self::new(dir, Vec::new(), BTreeMap::new(), 0)
    }

    fn new(
        dir: &Path,
        slabs: Vec<Slab>,
        leaves: BTreeMap<Vec<u8>, u64>,
        cache_bytes: usize,
    ) -> Self {
        let cache = Cache { leaves: VecDeque::new(), bytes: 0, bytes_max: cache_bytes };
        let (dir, cache) = (dir.to_owned(), Mutex::new(cache));
        Self { shared: Arc::new(Shared { dir, slabs, leaves, cache }) }
    }

    /// Returns the rows of one leaf from `start` to `end`.
    pub(super) fn scan_step(
        &self,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
    ) -> Result<ScanStep, Fatal> {
        let leaves = &self.shared.leaves;
        let at_start = match start {
            Bound::Included(start) | Bound::Excluded(start) => {
                // The range may begin within a leaf.
                let upto = (Bound::Unbounded, Bound::Included(start));
                leaves.range::<[u8], _>(upto).next_back()
            }
            Bound::Unbounded => leaves.first_key_value(),
        };
        let Some((low_key, place)) = at_start else { return Ok(ScanStep::default()) };
        let leaf = self.shared.leaf(low_key, *place)?;
        let is_before = |key: &[u8]| match start {
            Bound::Included(start) => key < start,
            Bound::Excluded(start) => key <= start,
            Bound::Unbounded => false,
        };
        let is_within = |key: &[u8]| match end {
            Bound::Included(end) => key <= end,
            Bound::Excluded(end) => key < end,
            Bound::Unbounded => true,
        };
        let first = leaf.rows.partition_point(|(key, _)| is_before(key));
        let last = leaf.rows.partition_point(|(key, _)| is_within(key));
        let rows = leaf.rows.get(first..last).unwrap_or_default().to_vec();
        let after = (Bound::Excluded(&low_key[..]), Bound::Unbounded);
        let next = leaves.range::<[u8], _>(after).next();
        let next = next.filter(|(low_key, _)| is_within(low_key));
        let next = next.map(|(low_key, _)| Bound::Included(Bytes::copy_from_slice(low_key)));
        Ok(ScanStep { rows, next })
    }
}

impl Shared {
    fn leaf(&self, low_key: &[u8], place: u64) -> Result<Arc<Leaf>, Fatal> {
        if let Some(leaf) = self.cache().get(place) {
            return Ok(leaf);
        }
        // Reads without the lock, so that other readers do not wait for the disk.
        let leaf = Arc::new(Leaf::read(&self.dir, &self.slabs, low_key, place)?);
        self.cache().insert(place, leaf.clone());
        Ok(leaf)
    }

    fn cache(&self) -> MutexGuard<'_, Cache> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Cache {
    fn get(&mut self, place: u64) -> Option<Arc<Leaf>> {
        let at = self.leaves.iter().rposition(|(cached, _)| *cached == place)?;
        let found = self.leaves.remove(at)?;
        self.leaves.push_back(found.clone());
        Some(found.1)
    }

    fn insert(&mut self, place: u64, leaf: Arc<Leaf>) {
        if self.get(place).is_some() {
            // Two readers have read the leaf at the same time.
            return;
        }
        self.bytes += leaf.bytes;
        self.leaves.push_back((place, leaf));
        while self.bytes > self.bytes_max {
            let Some((_, oldest)) = self.leaves.pop_front() else { break };
            self.bytes -= oldest.bytes;
        }
    }
}

impl Leaf {
    fn read(dir: &Path, slabs: &[Slab], low_key: &[u8], place: u64) -> Result<Self, OpenError> {
        let malformed = || damaged(dir, "has a leaf that is malformed or in the wrong place");
        Self::decode(read_leaf(slabs, place)?.into(), low_key).ok_or_else(malformed)
    }

    /// Returns `None` if the bytes are not the leaf that begins at `low_key`.
    fn decode(mut bytes: Bytes, low_key: &[u8]) -> Option<Self> {
        let encoded_bytes = bytes.len();
        let low = take_bytes(&mut bytes)?;
        let end = match bytes.try_get_u8().ok()? {
            0 => None,
            1 => Some(take_bytes(&mut bytes)?),
            _ => return None,
        };
        if low != low_key || bytes.try_get_u64_le().ok()? != 0 {
            return None;
        }
        let mut rows: Vec<(Bytes, Bytes)> = Vec::new();
        for _ in 0..bytes.try_get_u64_le().ok()? {
            let (key, value) = (take_bytes(&mut bytes)?, take_bytes(&mut bytes)?);
            let follows = rows.last().map_or(key >= low, |(last, _)| key > *last);
            if !follows || end.as_ref().is_some_and(|end| key >= *end) {
                return None;
            }
            rows.push((key, value));
        }
        let bytes = encoded_bytes + rows.len() * size_of::<(Bytes, Bytes)>();
        Some(Self { rows, bytes: bytes.max(CACHED_LEAF_BYTES_MIN) })
    }
}

fn take_bytes(bytes: &mut Bytes) -> Option<Bytes> {
    let length = usize::try_from(bytes.try_get_u64_le().ok()?).ok()?;
    (length <= bytes.len()).then(|| bytes.split_to(length))
}

impl Reader for ClosedEngineRows {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Fatal> {
        let upto = (Bound::Unbounded, Bound::Included(key));
        let Some((low_key, place)) = self.shared.leaves.range::<[u8], _>(upto).next_back() else {
            return Ok(None);
        };
        let leaf = self.shared.leaf(low_key, *place)?;
        let found = leaf.rows.binary_search_by(|(row, _)| row[..].cmp(key));
        Ok(found.ok().map(|at| leaf.rows[at].1.clone()))
    }

    fn scan(&self, range: (Bound<&[u8]>, Bound<&[u8]>), visit: Visit<'_>) -> Result<(), Fatal> {
        scan_in_steps(range, visit, |start, end| self.scan_step(start, end))
    }
}

#[cfg(test)]
mod tests {
    use super::super::conformance::rows;
    use super::super::{Engine, SledEngine, SledOptions};
    use super::*;

    fn key(n: u32) -> Bytes {
        Bytes::copy_from_slice(&n.to_be_bytes())
    }

    #[test]
    fn a_closed_engine_returns_the_same_rows_as_an_open_one() {
        use Bound::{Excluded, Included, Unbounded};
        let dir = tempfile::tempdir().unwrap();
        let db = dir.path().join("db");
        assert!(SledEngine::open_read_only(&db).unwrap().is_none());
        let engine = SledEngine::open(&db, SledOptions::default()).unwrap();
        let row = |n: u32| (key(n * 2), Bytes::from(vec![n as u8; n as usize % 900]));
        engine.apply((0..3000).map(row).collect()).unwrap();
        engine.delete_many(&(100..700).map(key).collect::<Vec<_>>()).unwrap();
        engine.flush().unwrap();
        let keys = [0, 1, 99, 100, 300, 698, 700, 1023, 4096, 5998, 5999, 9000].map(key);
        let mut ranges = vec![(Unbounded, Unbounded)];
        for low in &keys {
            for high in &keys {
                let (low, high) = (&low[..], &high[..]);
                ranges.extend([(Included(low), Excluded(high)), (Excluded(low), Included(high))]);
            }
            ranges.extend([(Included(&low[..]), Unbounded), (Unbounded, Excluded(&low[..]))]);
        }
        let reader = engine.reader();
        let expected: Vec<_> = ranges.iter().map(|range| rows(&*reader, *range)).collect();
        let found = keys.clone().map(|key| reader.get(&key).unwrap());
        drop((reader, engine));

        let closed = SledEngine::open_read_only(&db).unwrap().unwrap();
        for (range, expected) in ranges.iter().zip(expected) {
            assert!(rows(&closed, *range) == expected, "{range:?}");
        }
        assert_eq!(keys.map(|key| closed.get(&key).unwrap()), found);
    }
}
