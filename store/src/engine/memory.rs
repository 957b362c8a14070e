//! Engines that keep their changes in memory.
//!
//! [`MemoryEngine`] has all rows in memory, for tests and simulation. It can return the state that
//! a crash would leave. [`LayeredEngine`] keeps its changes on top of rows that do not change. With
//! it, a store can be opened on files that must not be modified.

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use bytes::Bytes;

use super::{Engine, EngineStats, Reader, ValueCheck, Visit, WriteBatch, is_empty_range};
use crate::Fatal;

/// Rows copied out of the map per step of a scan, so that no visitor runs under the lock.
const SCAN_ROWS: usize = 256;

/// Engine with all rows in memory. Clones share the contents.
#[derive(Clone, Debug, Default)]
pub struct MemoryEngine {
    contents: Arc<RwLock<Contents>>,
}

#[derive(Debug, Default)]
struct Contents {
    rows: BTreeMap<Bytes, Bytes>,
    /// Rows to restore to undo each call since the last flush, oldest call first.
    undo: Vec<Vec<(Bytes, Option<Bytes>)>>,
    dirty_bytes: u64,
}

impl MemoryEngine {
    pub fn new() -> Self {
        Self::default()
    }

    /// Number of calls since the last flush, which a crash may lose.
    pub fn unflushed(&self) -> usize {
        self.read().undo.len()
    }

    /// Returns an engine with the state after a crash in which only the oldest `kept` of the
    /// [`Self::unflushed`] calls reached the disk.
    pub fn after_crash(&self, kept: usize) -> Self {
        let contents = self.read();
        let mut rows = contents.rows.clone();
        for call in contents.undo.iter().skip(kept).rev() {
            for (key, old) in call.iter().rev() {
                match old {
                    Some(value) => rows.insert(key.clone(), value.clone()),
                    None => rows.remove(key),
                };
            }
        }
        let contents = Contents { rows, ..Contents::default() };
        Self { contents: Arc::new(RwLock::new(contents)) }
    }

    fn read(&self) -> RwLockReadGuard<'_, Contents> {
        self.contents.read().expect("no code panics while it holds this lock")
    }

    fn write(&self) -> RwLockWriteGuard<'_, Contents> {
        self.contents.write().expect("no code panics while it holds this lock")
    }
}

impl Engine for MemoryEngine {
    fn reader(&self) -> Box<dyn Reader> {
        Box::new(self.clone())
    }

    fn apply(&self, batch: WriteBatch) -> Result<(), Fatal> {
        let mut contents = self.write();
        let mut undo = Vec::with_capacity(batch.len());
        for (key, value) in batch.into_rows() {
            contents.dirty_bytes += (key.len() + value.len()) as u64;
            let old = contents.rows.insert(key.clone(), value);
            undo.push((key, old));
        }
        contents.undo.push(undo);
        Ok(())
    }

    fn delete_many(&self, keys: &[Bytes]) -> Result<(), Fatal> {
        // Not atomic: a crash may keep some of the removals, so each counts as a call of its own.
        let mut contents = self.write();
        for key in keys {
            if let Some(old) = contents.rows.remove(key) {
                contents.dirty_bytes += key.len() as u64;
                contents.undo.push(vec![(key.clone(), Some(old))]);
            }
        }
        Ok(())
    }

    fn flush(&self) -> Result<(), Fatal> {
        let mut contents = self.write();
        contents.undo.clear();
        contents.dirty_bytes = 0;
        Ok(())
    }

    fn maintain(&self) -> Result<(), Fatal> {
        self.flush()
    }

    fn stats(&self) -> EngineStats {
        EngineStats { physical_bytes: 0, key_bytes: 0, dirty_bytes: self.read().dirty_bytes }
    }
}

impl Reader for MemoryEngine {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Fatal> {
        Ok(self.read().rows.get(key).cloned())
    }

    fn scan(&self, range: (Bound<&[u8]>, Bound<&[u8]>), visit: Visit<'_>) -> Result<(), Fatal> {
        if is_empty_range(range) {
            return Ok(());
        }
        let mut from = range.0.map(Bytes::copy_from_slice);
        loop {
            let rows: Vec<(Bytes, Bytes)> = self
                .read()
                .rows
                .range::<[u8], _>((from.as_ref().map(|key| key.as_ref()), range.1))
                .take(SCAN_ROWS)
                .map(|(key, value)| (key.clone(), value.clone()))
                .collect();
            for (key, value) in &rows {
                if visit(key, value).is_break() {
                    return Ok(());
                }
            }
            match rows.last() {
                Some((last, _)) if rows.len() == SCAN_ROWS => from = Bound::Excluded(last.clone()),
                _ => return Ok(()),
            }
            // The step may have ended on the last row of the range. A map panics for a range whose
            // two excluded ends are equal.
            if is_empty_range((from.as_ref().map(|key| key.as_ref()), range.1)) {
                return Ok(());
            }
        }
    }
}

/// Engine that keeps its changes on top of the rows of `base`. Clones share the contents.
#[derive(Clone)]
pub struct LayeredEngine {
    base: Arc<dyn Reader>,
    /// Rows that were written; `None` for removed ones.
    overlay: Arc<RwLock<BTreeMap<Bytes, Option<Bytes>>>>,
}

impl LayeredEngine {
    pub fn new(base: Arc<dyn Reader>) -> Self {
        Self { base, overlay: Arc::default() }
    }

    fn read(&self) -> RwLockReadGuard<'_, BTreeMap<Bytes, Option<Bytes>>> {
        self.overlay.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, BTreeMap<Bytes, Option<Bytes>>> {
        self.overlay.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the first change in a range. Each call looks it up again, so that no visitor runs
    /// under the lock.
    fn next_change(&self, range: (Bound<&[u8]>, Bound<&[u8]>)) -> Option<(Bytes, Option<Bytes>)> {
        if is_empty_range(range) {
            return None;
        }
        let overlay = self.read();
        overlay.range::<[u8], _>(range).next().map(|(key, change)| (key.clone(), change.clone()))
    }
}

impl Engine for LayeredEngine {
    fn reader(&self) -> Box<dyn Reader> {
        Box::new(self.clone())
    }

    fn apply(&self, batch: WriteBatch) -> Result<(), Fatal> {
        self.write().extend(batch.into_rows().map(|(key, value)| (key, Some(value))));
        Ok(())
    }

    fn delete_many(&self, keys: &[Bytes]) -> Result<(), Fatal> {
        self.write().extend(keys.iter().map(|key| (key.clone(), None)));
        Ok(())
    }

    fn flush(&self) -> Result<(), Fatal> {
        Ok(())
    }

    fn maintain(&self) -> Result<(), Fatal> {
        Ok(())
    }

    fn stats(&self) -> EngineStats {
        EngineStats::default()
    }
}

impl Reader for LayeredEngine {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Fatal> {
        let change = self.read().get(key).cloned();
        change.map_or_else(|| self.base.get(key), Ok)
    }

    fn check_values(&self) -> Option<ValueCheck> {
        self.base.check_values()
    }

    fn scan(&self, range: (Bound<&[u8]>, Bound<&[u8]>), visit: Visit<'_>) -> Result<(), Fatal> {
        let from = range.0.map(Bytes::copy_from_slice);
        let mut changes = OverlayCursor { engine: self, from, ended: false };
        self.base.scan(range, &mut |key, value| {
            let is_overridden = changes.visit(Bound::Included(key), visit);
            if !is_overridden && !changes.ended {
                changes.ended = visit(key, value).is_break();
            }
            match changes.ended {
                true => ControlFlow::Break(()),
                false => ControlFlow::Continue(()),
            }
        })?;
        changes.visit(range.1, visit);
        Ok(())
    }
}

/// Changes that a scan has not reached yet.
struct OverlayCursor<'a> {
    engine: &'a LayeredEngine,
    from: Bound<Bytes>,
    /// True once the visitor has ended the scan.
    ended: bool,
}

impl OverlayCursor<'_> {
    /// Visits the changes up to a key. Returns true if the last one was for that key itself.
    fn visit(&mut self, upto: Bound<&[u8]>, visit: Visit<'_>) -> bool {
        while !self.ended {
            let from = self.from.as_ref().map(|from| &from[..]);
            let Some((key, change)) = self.engine.next_change((from, upto)) else { break };
            let is_last = matches!(upto, Bound::Included(last) if key == last);
            self.ended = change.is_some_and(|value| visit(&key, &value).is_break());
            self.from = Bound::Excluded(key);
            if is_last {
                return true;
            }
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::conformance::{Model, rows};
    use super::*;

    fn key(n: u8) -> Bytes {
        Bytes::copy_from_slice(&[n])
    }

    proptest! {
        #[test]
        fn the_upper_layer_overrides_the_lower_one(
            base_rows in prop::collection::btree_map(0..30_u8, 0..9_u8, 0..20),
            changes in prop::collection::vec((0..30_u8, prop::option::of(10..19_u8)), 0..30),
            (first, last) in (0..30_u8, 0..30_u8),
        ) {
            let mut model: Model = base_rows.iter().map(|(k, v)| (key(*k), key(*v))).collect();
            let puts = model.clone();
            let base = MemoryEngine::new();
            base.apply(WriteBatch::from_iter(puts)).unwrap();
            let engine = LayeredEngine::new(base.reader().into());
            for (n, value) in changes {
                match value {
                    Some(value) => {
                        model.insert(key(n), key(value));
                        engine.apply(WriteBatch::from_iter([(key(n), key(value))])).unwrap();
                    }
                    None => {
                        model.remove(&key(n));
                        engine.delete_many(&[key(n)]).unwrap();
                    }
                }
            }
            let (first, last) = (&[first][..], &[last][..]);
            for start in [Bound::Included(first), Bound::Excluded(first), Bound::Unbounded] {
                for end in [Bound::Included(last), Bound::Excluded(last), Bound::Unbounded] {
                    let mut expected = model.clone();
                    expected.retain(|key, _| !is_empty_range((start, Bound::Included(key))));
                    expected.retain(|key, _| !is_empty_range((Bound::Included(key), end)));
                    prop_assert_eq!(rows(&engine, (start, end)), expected);
                }
            }
            for n in 0..30 {
                prop_assert_eq!(engine.get(&[n]).unwrap(), model.get(&key(n)).cloned());
            }
        }
    }

    #[test]
    fn a_visitor_can_end_the_scan_in_either_layer() {
        let base = MemoryEngine::new();
        base.apply(WriteBatch::from_iter([(key(1), key(1)), (key(3), key(3))])).unwrap();
        let engine = LayeredEngine::new(base.reader().into());
        engine.apply(WriteBatch::from_iter([(key(2), key(2)), (key(4), key(4))])).unwrap();
        for count in 1..=4 {
            let mut seen = 0;
            let visit = &mut |_: &[u8], _: &[u8]| {
                seen += 1;
                if seen == count { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            };
            engine.scan((Bound::Unbounded, Bound::Unbounded), visit).unwrap();
            assert_eq!(seen, count);
        }
    }
}
