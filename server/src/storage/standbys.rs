//! The records that mark learners as standbys, which are never meant to become voters.

use std::collections::BTreeSet;

use store::mvcc::Store;

/// The member's ID follows, in hexadecimal.
pub const RECORD_PREFIX: &str = "standby/";

/// Returns the IDs of the members that have a record. It has no meaning once its member is promoted or
/// removed.
pub fn ids(store: &Store) -> BTreeSet<u64> {
    let records = store.records(RECORD_PREFIX);
    records.iter().filter_map(|(id, _)| u64::from_str_radix(id, 16).ok()).collect()
}
