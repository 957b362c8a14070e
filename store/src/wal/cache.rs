//! The newest entries of the log, in memory.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::LogId;

/// RAM of a cached entry beyond its payload.
const ENTRY_BYTES: usize = 112;

/// Entries for which a read makes room before it knows their size.
const RESERVED_ENTRIES_MAX: u64 = 1024;

/// The newest entries, in memory: all that are not durable yet, and as many older ones as fit,
/// until [`Wal::evict`](super::Wal::evict) frees them.
#[derive(Debug, Default)]
pub(super) struct Cache {
    /// Entries with consecutive indices.
    entries: VecDeque<(LogId, Bytes)>,
    bytes: usize,
    bytes_max: usize,
}

impl Cache {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, ..Self::default() }
    }

    pub(super) fn push(&mut self, id: LogId, payload: Bytes) {
        if let Some((last, _)) = self.entries.back() {
            assert_eq!(last.index + 1, id.index, "entries in the cache are consecutive");
        }
        self.bytes += payload.len() + ENTRY_BYTES;
        self.entries.push_back((id, payload));
    }

    /// Returns the first index in the cache.
    pub(super) fn first(&self) -> Option<u64> {
        self.entries.front().map(|(id, _)| id.index)
    }

    /// Returns entries from `first`, which must be in the cache, to before `end`: as many as fit
    /// into `bytes_max`, but at least one.
    pub(super) fn read(&self, first: u64, end: u64, bytes_max: usize) -> Vec<(LogId, Bytes)> {
        let begin = self.first().expect("a read from the cache finds its first entry in it");
        let mut bytes = 0;
        let mut entries = Vec::with_capacity((end - first).min(RESERVED_ENTRIES_MAX) as usize);
        for entry in self.entries.range((first - begin) as usize..) {
            bytes += entry.1.len();
            if entry.0.index >= end || (bytes > bytes_max && !entries.is_empty()) {
                break;
            }
            entries.push(entry.clone());
        }
        entries
    }

    /// Removes the oldest entries while the cache is above its limit, but none that is not durable.
    pub(super) fn evict(&mut self, flushed: u64) {
        while self.bytes > self.bytes_max && self.first().is_some_and(|index| index <= flushed) {
            self.pop_front();
        }
        self.shrink();
    }

    /// Releases memory after a burst of entries.
    fn shrink(&mut self) {
        if self.entries.capacity() > 4096 && self.entries.len() < self.entries.capacity() / 4 {
            self.entries.shrink_to(self.entries.len() * 2);
        }
    }

    pub(super) fn truncate_after(&mut self, index: u64) {
        while self.entries.back().is_some_and(|(id, _)| id.index > index) {
            let (_, payload) = self.entries.pop_back().expect("just seen");
            self.bytes -= payload.len() + ENTRY_BYTES;
        }
    }

    pub(super) fn purge(&mut self, index: u64) {
        while self.first().is_some_and(|first| first <= index) {
            self.pop_front();
        }
        self.shrink();
    }

    fn pop_front(&mut self) {
        if let Some((_, payload)) = self.entries.pop_front() {
            self.bytes -= payload.len() + ENTRY_BYTES;
        }
    }
}
