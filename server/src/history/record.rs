//! One change of a key as a segment stores it, its position, and ranges of keys.

use bytes::Bytes;
use proto::kvdpb::{self, Author};
use serde::{Deserialize, Serialize};
use store::key_order::key_in;

/// Place of a change: its revision, and its number in that revision.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, prost::Message)]
pub struct Position {
    #[prost(int64, tag = "1")]
    pub revision: i64,
    #[prost(int64, tag = "2")]
    pub sub: i64,
}

impl Position {
    /// Position of the first change that any cluster has.
    pub const FIRST: Self = Self::after(1);

    /// Returns the first position after all changes of a revision.
    pub const fn after(revision: i64) -> Self {
        Self { revision: revision.saturating_add(1), sub: 0 }
    }

    pub fn next(self) -> Self {
        Self { sub: self.sub + 1, ..self }
    }
}

impl From<kvdpb::Position> for Position {
    fn from(kvdpb::Position { revision, sub }: kvdpb::Position) -> Self {
        Self { revision, sub }
    }
}

impl From<Position> for kvdpb::Position {
    fn from(Position { revision, sub }: Position) -> Self {
        Self { revision, sub }
    }
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Record {
    #[prost(message, required, tag = "1")]
    pub position: Position,
    /// 0 if the command has no stamp.
    #[prost(int64, tag = "2")]
    pub time_ms: i64,
    #[prost(message, optional, tag = "3")]
    pub author: Option<Author>,
    #[prost(bool, tag = "4")]
    pub is_delete: bool,
    /// The encoded `KeyValue` of the event.
    #[prost(bytes = "bytes", tag = "5")]
    pub kv: Bytes,
    /// The encoded version that was live before the revision; empty if there was none.
    #[prost(bytes = "bytes", tag = "6")]
    pub previous: Bytes,
}

impl Record {
    pub fn key(&self) -> &[u8] {
        key_in(&self.kv)
    }
}

/// The keys from `start` to before `end`. An empty `end` means that there is no end.
#[derive(Clone, PartialEq, Eq, Deserialize, Serialize, prost::Message)]
pub struct Keys {
    #[prost(bytes = "vec", tag = "1")]
    pub start: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub end: Vec<u8>,
}

impl Keys {
    /// Converts the key and the range end of a request.
    pub fn of(key: &[u8], range_end: &[u8]) -> Self {
        let end = match range_end {
            [] => [key, &[0]].concat(),
            [0] => Vec::new(),
            end => end.to_vec(),
        };
        Self { start: key.to_vec(), end }
    }

    pub fn with_prefix(prefix: &[u8]) -> Self {
        let (key, range_end) = store::mvcc::prefix_range(prefix);
        Self::of(&key, &range_end)
    }

    pub fn to_message(&self) -> kvdpb::KeyRange {
        let range_end = if self.end.is_empty() { vec![0] } else { self.end.clone() };
        kvdpb::KeyRange { key: self.start.clone(), range_end }
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        *self.start <= *key && (self.end.is_empty() || *key < *self.end)
    }

    pub fn covers(&self, other: &Self) -> bool {
        let ends_later = self.end.is_empty() || !other.end.is_empty() && other.end <= self.end;
        self.start <= other.start && ends_later
    }

    pub fn overlaps(&self, other: &Self) -> bool {
        self.contains(&other.start) || other.contains(&self.start)
    }
}
