//! Reads: ranges, transactions without writes, the history for watchers, hashes and scans.

pub(crate) mod hash;
pub(crate) mod history;
pub(crate) mod range;
pub(crate) mod read_txn;
pub(crate) mod response_size;
pub(crate) mod scan;
pub(crate) mod stream;
pub(crate) mod usage;
