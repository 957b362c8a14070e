//! Rows that compactions have dropped and that are still in the engine.
//!
//! Removing a row rewrites its neighbours, and the engine keeps what it has rewritten in memory
//! until it is maintained. So rows are removed in portions, in order of revision, which is their
//! order in the engine. The backlog counts the bytes per range of revisions, and so estimates how
//! much a portion rewrites. Each checkpoint continues where the last one stopped. A row waits for
//! one round through all revisions at most. The longer a round takes, the more of the rows are
//! neighbours.
//!
//! # The list
//! A key may be removed from the index while old versions of it are still in the engine, and its
//! tombstone may never have been written there: after a restart the key would be live again. So the
//! revisions of all rows of the backlog are written together with the meta row, and an open skips
//! these rows. Revisions are never reused, so the list may also name rows that are removed already.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use prost::encoding::{decode_varint, encode_varint};

use super::rows;
use crate::engine::{Reader, WriteBatch};
use crate::mvcc::index::slot::Record;
use crate::{Fatal, Revision};

/// Revisions whose bytes are counted together: those of about one leaf of the engine. The tests have few
/// revisions, and need several buckets as well.
const BUCKET_REVISIONS: i64 = if cfg!(test) { 64 } else { 1024 };
/// Approximate bytes of a version in a key row. The engine does not rewrite value rows when others change.
const ROW_BYTES: u64 = 48;
/// Approximate bytes that are rewritten together with a row: a leaf on either side of it.
const NEIGHBOURS_BYTES: u64 = 2 * BUCKET_REVISIONS as u64 * ROW_BYTES;
/// A portion rewrites the bytes of the engine divided by this number, but at least
/// `StoreOptions::rewrite_bytes` and at most `PORTION_FACTOR_MAX` times that. It grows with the
/// engine, because the cost of maintenance does.
const PORTIONS_OF_ENGINE: u64 = 64;
const PORTION_FACTOR_MAX: u64 = 4;
/// A row of the list is not longer than other rows.
const LIST_ROW_BYTES: usize = rows::PIECE_BYTES;
const REVISION_BYTES_MAX: usize = 20;

#[derive(Debug, Default)]
pub(crate) struct RemovalBacklog {
    /// In order of revision.
    records: Vec<Record>,
    /// The next portion begins at this revision.
    next: Revision,
    /// Bytes of the rows in the engine, by range of revisions. The rows of the backlog are
    /// included.
    stored_bytes_by_bucket: BTreeMap<i64, u64>,
    stored_bytes: u64,
    /// Number of rows that the list has in the engine.
    list_rows: u32,
}

/// Rows to remove in one go.
#[derive(Debug)]
pub(crate) struct RemovalPortion {
    pub(crate) records: Vec<Record>,
    /// Approximate bytes that removing them rewrites.
    pub(crate) bytes: u64,
}

impl RemovalBacklog {
    pub(crate) fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.records.len()
    }

    /// Size of the rows without their keys, whose lengths are not known here.
    pub(crate) fn row_bytes(&self) -> usize {
        self.records.iter().map(|record| record.bytes(0) as usize).sum()
    }

    /// Counts a row that is in the engine.
    pub(crate) fn add_stored_row(&mut self, record: Record) {
        *self.stored_bytes_by_bucket.entry(bucket(record)).or_default() += ROW_BYTES;
        self.stored_bytes += ROW_BYTES;
    }

    /// Adds rows that are to be removed.
    pub(crate) fn extend(&mut self, records: impl IntoIterator<Item = Record>) {
        self.records.extend(records);
        self.records.sort_unstable_by_key(Record::revision);
    }

    /// Returns how many bytes may be rewritten before the engine must be maintained: at least
    /// `bytes_min`.
    pub(crate) fn portion_bytes(&self, bytes_min: u64) -> u64 {
        (self.stored_bytes / PORTIONS_OF_ENGINE).clamp(bytes_min, bytes_min * PORTION_FACTOR_MAX)
    }

    /// Takes the next rows to remove from the backlog: as many as rewrite `bytes_max` bytes, at
    /// least one.
    pub(crate) fn portion(&mut self, bytes_max: u64) -> RemovalPortion {
        let start = match self.records.partition_point(|record| record.revision() < self.next) {
            past if past == self.records.len() => 0,
            start => start,
        };
        let (mut end, mut bytes) = (start, 0);
        while let Some(first) = self.records.get(end).filter(|_| bytes < bytes_max) {
            let current_bucket = bucket(*first);
            let in_bucket =
                self.records[end..].iter().take_while(|record| bucket(**record) == current_bucket);
            let count = in_bucket.count();
            let bytes_if_scattered = count as u64 * (ROW_BYTES + NEIGHBOURS_BYTES);
            bytes += self
                .stored_bytes_by_bucket
                .get(&current_bucket)
                .map_or(0, |stored| bytes_if_scattered.min(*stored));
            end += count;
        }
        self.next = self.records.get(end).map_or(Revision::default(), Record::revision);
        let records: Vec<Record> = self.records.drain(start..end).collect();
        self.records.shrink_to(2 * self.records.len());
        for record in &records {
            self.remove_stored_row(*record);
        }
        RemovalPortion { records, bytes }
    }

    fn remove_stored_row(&mut self, record: Record) {
        let key = bucket(record);
        let Some(stored) = self.stored_bytes_by_bucket.get_mut(&key) else { return };
        *stored = stored.saturating_sub(ROW_BYTES);
        if *stored == 0 {
            self.stored_bytes_by_bucket.remove(&key);
        }
        self.stored_bytes = self.stored_bytes.saturating_sub(ROW_BYTES);
    }

    /// Adds the list to the batch, which must also have the meta row: both must become durable
    /// together.
    pub(crate) fn put_list(&mut self, batch: &mut WriteBatch) {
        let (mut body, mut before, mut number) = (Vec::new(), 0, 0);
        for record in &self.records {
            let at = record.revision();
            encode_varint((at.main - before) as u64, &mut body);
            encode_varint(at.sub as u64, &mut body);
            before = at.main;
            if body.len() + REVISION_BYTES_MAX > LIST_ROW_BYTES {
                rows::put_with_crc(batch, list_row(number), std::mem::take(&mut body));
                (before, number) = (0, number + 1);
            }
        }
        if !body.is_empty() {
            rows::put_with_crc(batch, list_row(number), body);
            number += 1;
        }
        self.list_rows = self.list_rows.max(number);
    }

    /// Returns the engine keys of the list's rows, for deletion when all rows named in it are
    /// removed. The last row comes first, so that after a crash the number of rows left is still
    /// right.
    pub(crate) fn take_list(&mut self) -> Vec<Bytes> {
        (0..std::mem::take(&mut self.list_rows)).rev().map(list_row).collect()
    }

    /// Reads the list. Returns its revisions in ascending order.
    pub(crate) fn read_list(&mut self, reader: &dyn Reader) -> Result<Vec<Revision>, Fatal> {
        let mut listed = Vec::new();
        rows::scan(reader, (&[rows::LIST_ROWS], &[rows::LIST_ROWS + 1]), |key, row| {
            read_list_row(key, row, &mut listed)?;
            self.list_rows += 1;
            Ok(ControlFlow::Continue(()))
        })?;
        // Rows at the end may be left from a longer list.
        listed.sort_unstable();
        Ok(listed)
    }
}

fn bucket(record: Record) -> i64 {
    record.main / BUCKET_REVISIONS
}

fn list_row(number: u32) -> Bytes {
    [&[rows::LIST_ROWS][..], &number.to_be_bytes()].concat().into()
}

fn read_list_row(row_key: &[u8], row: &[u8], listed: &mut Vec<Revision>) -> Result<(), Fatal> {
    let malformed = |_| Fatal::Engine("the list of dropped rows is malformed".into());
    let mut body = rows::check_crc(row_key, row)?;
    let mut main = 0;
    while !body.is_empty() {
        main += decode_varint(&mut body).map_err(malformed)? as i64;
        let sub = decode_varint(&mut body).map_err(malformed)? as i64;
        listed.push(Revision::new(main, sub));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::{Engine, MemoryEngine};

    fn backlog(dropped: &[i64]) -> RemovalBacklog {
        let record = |main| Record::put(Revision::new(main, 0), 900, false);
        let mut backlog = RemovalBacklog::default();
        (1..=6400).for_each(|main| backlog.add_stored_row(record(main)));
        backlog.extend(dropped.iter().rev().map(|main| record(*main)));
        backlog
    }

    fn main_revisions(portion: &RemovalPortion) -> Vec<i64> {
        portion.records.iter().map(|record| record.main).collect()
    }

    #[test]
    fn adjacent_rows_are_removed_together() {
        let mut backlog = backlog(&[1, 2, 3, 700, 701, 3000, 6000]);
        let leaf = BUCKET_REVISIONS as u64 * ROW_BYTES;
        let portion = backlog.portion(leaf / 2);
        assert_eq!(main_revisions(&portion), [1, 2, 3]);
        assert!(portion.bytes > leaf * 9 / 10 && portion.bytes <= leaf);
        assert_eq!(main_revisions(&backlog.portion(leaf * 3 / 2)), [700, 701, 3000]);
        // Rows that were added meanwhile wait for the next round.
        backlog.extend([Record::tombstone(Revision::new(5, 0))]);
        assert_eq!(main_revisions(&backlog.portion(1)), [6000]);
        assert_eq!(main_revisions(&backlog.portion(1)), [5]);
        assert!(backlog.is_empty());
    }

    #[test]
    fn taking_all_portions_resets_the_byte_counts() {
        let all: Vec<i64> = (1..=6400).collect();
        let mut backlog = backlog(&all);
        let mut portions = 0;
        while !backlog.is_empty() {
            let portion = backlog.portion(256 * ROW_BYTES);
            assert!(portion.bytes < 512 * ROW_BYTES);
            portions += 1;
        }
        assert!((20..30).contains(&portions));
        assert!(backlog.stored_bytes_by_bucket.is_empty() && backlog.stored_bytes == 0);
    }

    #[test]
    fn the_stored_backlog_is_read_back_and_verified() {
        let engine = MemoryEngine::new();
        let all: Vec<i64> = (1..=6400).map(|main| main * 3).collect();
        let mut written = backlog(&all);
        let mut batch = WriteBatch::default();
        written.put_list(&mut batch);
        let rows: Vec<_> = batch.into_rows().collect();
        assert!(rows.len() > 1);
        let (first, row) = rows[0].clone();
        engine.apply(rows.into_iter().collect()).unwrap();
        let mut read = RemovalBacklog::default();
        let listed = read.read_list(&*engine.reader()).unwrap();
        assert_eq!(listed.iter().map(|at| at.main).collect::<Vec<_>>(), all);
        engine.delete_many(&read.take_list()).unwrap();
        assert!(RemovalBacklog::default().read_list(&*engine.reader()).unwrap().is_empty());

        let mut damaged = row.to_vec();
        damaged[0] ^= 1;
        let mut batch = WriteBatch::default();
        batch.put(first, damaged);
        engine.apply(batch).unwrap();
        assert!(RemovalBacklog::default().read_list(&*engine.reader()).is_err());
    }
}
