//! Records of kvd itself, such as join tokens. They are replicated like keys, but clients do not see
//! them, and they have no revisions.

use bytes::Bytes;
use proto::internal::SwapRecord;

use crate::mvcc::Store;
use crate::mvcc::state::State;

/// Name of the table, and of its bucket in a snapshot file.
pub const RECORDS: &str = "kvd_records";

/// The record that names the archive in which the log follows the backups.
pub const TIMELINE_RECORD: &str = "backup/timeline";

/// A repair that drops entries renames [`TIMELINE_RECORD`] to this prefix and the last revision that it keeps.
pub const CUT_TIMELINE_PREFIX: &str = "backup/cut/";

/// Sets a record if it has the expected value, and returns true if so. An empty value stands for a
/// record that does not exist.
pub(crate) fn apply_swap(state: &mut State, swap: &SwapRecord) -> bool {
    let key = Bytes::copy_from_slice(swap.key.as_bytes());
    let mut table = state.tables.remove(RECORDS).unwrap_or_default();
    let is_expected = table.get(&key).map_or(&[][..], |value| value) == swap.expected;
    if is_expected && swap.value.is_empty() {
        table.remove(&key);
    } else if is_expected {
        table.insert(key, Bytes::copy_from_slice(&swap.value));
    }
    if !table.is_empty() {
        state.tables.insert(RECORDS.into(), table);
    }
    is_expected
}

impl Store {
    /// Returns the records whose keys begin with `prefix`, without the prefix.
    pub fn records(&self, prefix: &str) -> Vec<(String, Bytes)> {
        let state = self.state();
        let all = state.tables.get(RECORDS).into_iter().flatten();
        let wanted = all.filter_map(|(key, value)| {
            Some((str::from_utf8(key).ok()?.strip_prefix(prefix)?.to_owned(), value.clone()))
        });
        wanted.collect()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use proto::internal::command::Op;

    use super::*;
    use crate::engine::MemoryEngine;
    use crate::mvcc::tests::apply_next;
    use crate::mvcc::{Response, StoreOptions};

    #[test]
    fn a_record_changes_only_from_the_expected_value() {
        let engine = MemoryEngine::new();
        let open = || Store::open(Arc::new(engine.clone()), StoreOptions::default()).unwrap();
        let swap = |store: &Store, expected: &str, value: &str| {
            let swap =
                SwapRecord { key: "a/b".into(), expected: expected.into(), value: value.into() };
            apply_next(store, &Op::SwapRecord(swap).into()).outcome == Ok(Response::Swapped(true))
        };
        let store = open();
        assert!(!swap(&store, "1", "2") && swap(&store, "", "1") && !swap(&store, "", "3"));
        assert_eq!((store.revision(), store.records("b")), (1, vec![]));
        store.checkpoint().unwrap();
        let store = open();
        assert_eq!(store.records("a/"), [("b".to_owned(), Bytes::from("1"))]);
        assert!(swap(&store, "1", ""));
        assert!(!store.state().tables.contains_key(RECORDS));
    }
}
