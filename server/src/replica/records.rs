//! Replicated records of kvd itself, as JSON. They are outside of the key space, and each is changed by a
//! compare-and-swap.

use std::time::SystemTime;

use bytes::Bytes;
use proto::internal::{SwapRecord, command::Op};
use serde::Serialize;
use serde::de::DeserializeOwned;
use store::mvcc::{Response, Store};

use super::Replica;
use crate::consensus::Unavailable;

/// The time in records: Unix time in seconds.
pub fn now() -> i64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_secs() as i64)
}

/// A record as this member has applied it.
pub struct Record<T> {
    key: String,
    encoded: Bytes,
    /// None if there is no record.
    pub value: Option<T>,
}

impl<T: Serialize + DeserializeOwned> Record<T> {
    pub fn read(store: &Store, key: String) -> Self {
        let mut found = store.records(&key).into_iter().filter(|(rest, _)| rest.is_empty());
        let encoded = found.next().map(|(_, encoded)| encoded).unwrap_or_default();
        Self { key, value: serde_json::from_slice(&encoded).ok(), encoded }
    }

    /// Sets or removes the record. Returns false if it has changed since it was read.
    pub async fn swap(&self, replica: &Replica, value: Option<&T>) -> Result<bool, Unavailable> {
        let encoded =
            value.map(|value| serde_json::to_vec(value).expect("a record can be encoded"));
        let (key, expected) = (self.key.clone(), self.encoded.to_vec());
        let swap = SwapRecord { key, expected, value: encoded.unwrap_or_default() };
        Ok(replica.propose(Op::SwapRecord(swap)).await? == Ok(Response::Swapped(true)))
    }
}
