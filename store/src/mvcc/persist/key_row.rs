//! Key rows: versions of keys without their values, from which a start rebuilds the index.
//!
//! ```text
//! row      version | version | ... | crc
//! version  flags | main revision, after that of the version before | sub-revision
//!          | main - created | version | value length     unless TOMBSTONE
//!          | lease, if LEASED | bytes in other rows, if SPLIT
//!          | bytes in common with the key before | number of other bytes | these bytes
//! ```
//! The engine takes about the same time for a row of any length, so a row has as many consecutive
//! versions as fit, all of one checkpoint. Its key has the revision of the last version that it was
//! written with: a version is in the first row from its revision on. A row without some of its
//! versions is never longer than with them.
//!
//! A key of more than [`KEY_BYTES`] is split: its beginning is in the key row, the rest is in rows
//! of its own.

use std::borrow::Cow;
use std::ops::ControlFlow;

use bytes::Bytes;
use prost::encoding::{decode_varint, encode_varint};

use super::rows::{self, KEY_REST_ROWS, KEY_ROWS};
use crate::engine::{ROW_BYTES_MAX, Reader, WriteBatch};
use crate::mvcc::index::key_list::shared_prefix;
use crate::mvcc::index::slot::{Generation, Record};
use crate::{Fatal, Revision};

/// Bytes of a key in its key row.
const KEY_BYTES: usize = 900;
/// Flags, four numbers of 64 bits, three of 32 bits and two lengths.
const HEAD_BYTES_MAX: usize = 1 + 4 * 10 + 3 * 5 + 2 * 2;
/// A row without its key and its CRC.
const BODY_BYTES_MAX: usize = ROW_BYTES_MAX - (1 + 8 + 8) - 4;
const _: () = assert!(HEAD_BYTES_MAX + KEY_BYTES <= BODY_BYTES_MAX);
/// Rows that a removal reads in one scan of the engine.
const SCAN_ROWS: usize = 256;

const TOMBSTONE: u8 = 1;
const LEASED: u8 = 2;
const SPLIT: u8 = 4;

/// A version of a key without its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeyVersion<'k> {
    pub(crate) record: Record,
    pub(crate) generation: Generation,
    pub(crate) lease: i64,
    /// Up to [`KEY_BYTES`] of the key, and the number of its other bytes.
    key_start: &'k [u8],
    rest_bytes: usize,
}

impl<'k> KeyVersion<'k> {
    /// Returns the whole key. `None` if rows of it are missing: a removal deletes them first.
    pub(crate) fn key(&self, reader: &dyn Reader) -> Result<Option<Cow<'k, [u8]>>, Fatal> {
        if self.rest_bytes == 0 {
            return Ok(Some(self.key_start.into()));
        }
        let at = self.record.revision();
        let rest = rows::read_pieces(reader, KEY_REST_ROWS, at, self.rest_bytes)?;
        Ok(rest.map(|rest| [self.key_start, &rest].concat().into()))
    }
}

/// Encodes versions, in order of revision, as key rows.
#[derive(Default)]
pub(crate) struct KeyRowWriter {
    body: Vec<u8>,
    last: Revision,
    last_key: Vec<u8>,
}

impl KeyRowWriter {
    /// Adds a version. The batch gets the rows that are complete.
    pub(crate) fn put(
        &mut self,
        batch: &mut WriteBatch,
        key: &[u8],
        (record, generation, lease): (Record, Generation, i64),
    ) {
        let (key_start, rest) = key.split_at(key.len().min(KEY_BYTES));
        if self.body.len() + HEAD_BYTES_MAX + key_start.len() > BODY_BYTES_MAX {
            self.finish_row(batch);
        }
        self.encode(&KeyVersion { record, generation, lease, key_start, rest_bytes: rest.len() });
        rows::put_pieces(batch, KEY_REST_ROWS, record.revision(), rest);
    }

    /// Adds the row that is not full to the batch.
    pub(crate) fn finish_row(&mut self, batch: &mut WriteBatch) {
        let Self { body, last, .. } = std::mem::take(self);
        if !body.is_empty() {
            rows::put_with_crc(batch, rows::row_key(KEY_ROWS, last).into(), body);
        }
    }

    fn encode(&mut self, version: &KeyVersion<'_>) {
        let KeyVersion { record, generation, lease, key_start, rest_bytes } = *version;
        let at = record.revision();
        let flag = |is_set: bool, flag: u8| if is_set { flag } else { 0 };
        self.body.reserve(ROW_BYTES_MAX - self.body.len());
        self.body.push(
            flag(record.is_tombstone(), TOMBSTONE)
                | flag(lease != 0, LEASED)
                | flag(rest_bytes > 0, SPLIT),
        );
        let mut number = |number: i64| encode_varint(number as u64, &mut self.body);
        number(at.main - self.last.main);
        number(at.sub);
        if !record.is_tombstone() {
            number(at.main.wrapping_sub(generation.created));
            number(generation.version);
            number(record.value_bytes() as i64);
        }
        if lease != 0 {
            number(lease);
        }
        if rest_bytes > 0 {
            number(rest_bytes as i64);
        }
        let shared = shared_prefix(&self.last_key, key_start);
        number(shared as i64);
        number((key_start.len() - shared) as i64);
        self.body.extend_from_slice(&key_start[shared..]);
        self.last = at;
        key_start.clone_into(&mut self.last_key);
    }
}

/// Calls `visit` for each version in a row of the engine.
pub(crate) fn for_each_version(
    row_key: &[u8],
    row: &[u8],
    mut visit: impl FnMut(KeyVersion<'_>) -> Result<(), Fatal>,
) -> Result<(), Fatal> {
    let at = rows::revision_of(row_key)?;
    let malformed = || Fatal::Engine(format!("the key row of revision {at} is malformed"));
    let mut body = rows::check_crc(row_key, row)?;
    let (mut main, mut key) = (0, Vec::new());
    while !body.is_empty() {
        let version = decode(&mut body, main, &mut key).ok_or_else(malformed)?;
        main = version.record.main;
        visit(version)?;
    }
    Ok(())
}

/// Takes a version from `body`. `main` and `key` are those of the version before it.
fn decode<'k>(body: &mut &[u8], main: i64, key: &'k mut Vec<u8>) -> Option<KeyVersion<'k>> {
    let flags = *body.split_off_first()?;
    let mut number = || decode_varint(body).ok().map(|number| number as i64);
    let length = |number: i64| u32::try_from(number).ok().map(|length| length as usize);
    let at = Revision::new(main.checked_add(number()?)?, number()?);
    Record::can_be_at(at).then_some(())?;
    let (generation, record) = match flags & TOMBSTONE != 0 {
        true => (Generation::default(), Record::tombstone(at)),
        false => (
            Generation { created: at.main.wrapping_sub(number()?), version: number()? },
            Record::put(at, length(number()?)?, flags & LEASED != 0),
        ),
    };
    let lease = if flags & LEASED != 0 { number()? } else { 0 };
    let rest_bytes = if flags & SPLIT != 0 { length(number()?)? } else { 0 };
    let (shared, other) = (length(number()?)?, length(number()?)?);
    (shared <= key.len()).then_some(())?;
    key.truncate(shared);
    key.extend_from_slice(body.split_off(..other)?);
    Some(KeyVersion { record, generation, lease, key_start: key, rest_bytes })
}

/// Changes of the engine that remove versions from the key rows, to be made in the order of the fields.
#[derive(Default)]
pub(crate) struct KeyRowRemoval {
    pub(crate) rests_of_keys: Vec<Bytes>,
    pub(crate) shortened: WriteBatch,
    pub(crate) emptied: Vec<Bytes>,
}

impl KeyRowRemoval {
    /// Takes at least one record from the front of `records`, which are in order of revision, and
    /// returns the changes that remove them. Versions that no row has are ignored.
    pub(crate) fn of_first(reader: &dyn Reader, records: &mut &[Record]) -> Result<Self, Fatal> {
        let (mut removal, mut scanned) = (Self::default(), 0);
        let Some(first) = records.first() else { return Ok(removal) };
        let start = rows::row_key(KEY_ROWS, first.revision());
        rows::scan(reader, (&start, &[KEY_ROWS + 1]), |row_key, row| {
            let last = rows::revision_of(row_key)?;
            let count = records.iter().take_while(|record| record.revision() <= last).count();
            if count > 0 {
                removal.add_row(row_key, row, &records[..count])?;
                *records = &records[count..];
            }
            scanned += 1;
            match records.is_empty() || scanned == SCAN_ROWS {
                true => Ok(ControlFlow::Break(())),
                false => Ok(ControlFlow::Continue(())),
            }
        })?;
        if scanned < SCAN_ROWS {
            *records = &[];
        }
        Ok(removal)
    }

    fn add_row(&mut self, row_key: &[u8], row: &[u8], removed: &[Record]) -> Result<(), Fatal> {
        let mut kept = KeyRowWriter::default();
        for_each_version(row_key, row, |version| {
            let at = version.record.revision();
            if removed.binary_search_by_key(&at, Record::revision).is_ok() {
                self.rests_of_keys.extend(rows::piece_keys(KEY_REST_ROWS, at, version.rest_bytes));
            } else {
                kept.encode(&version);
            }
            Ok(())
        })?;
        let row_key = Bytes::copy_from_slice(row_key);
        match kept.body.is_empty() {
            true => self.emptied.push(row_key),
            false => rows::put_with_crc(&mut self.shortened, row_key, kept.body),
        }
        Ok(())
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use rand::rngs::StdRng;
    use rand::{Rng, SeedableRng};

    use super::*;
    use crate::engine::{Engine, MemoryEngine};

    type Version = (Vec<u8>, (Record, Generation, i64));

    /// Returns the versions in all key rows.
    pub(crate) fn versions_in(reader: &dyn Reader) -> Vec<Version> {
        let mut found = Vec::new();
        let add_row = |row_key: &[u8], row: &[u8]| {
            for_each_version(row_key, row, |it| {
                found.push((it.key(reader)?.unwrap().into(), (it.record, it.generation, it.lease)));
                Ok(())
            })
            .map(ControlFlow::Continue)
        };
        rows::scan(reader, (&[KEY_ROWS], &[KEY_ROWS + 1]), add_row).unwrap();
        found
    }

    fn random_version(random: &mut StdRng, at: Revision) -> Version {
        let lengths = [0, 1, 20, 20, 20, 20, 130, KEY_BYTES - 1, KEY_BYTES, 3000];
        let mut key = vec![b'k'; lengths[random.random_range(0..lengths.len())]];
        key.push(random.random());
        if random.random_ratio(1, 4) {
            return (key, (Record::tombstone(at), Generation::default(), 0));
        }
        let lease = if random.random() { random.random() } else { 0 };
        let generation = Generation { created: random.random(), version: random.random() };
        (key, (Record::put(at, random.random_range(0..1 << 30), lease != 0), generation, lease))
    }

    #[test]
    fn removals_leave_exactly_the_other_versions() {
        let mut random = StdRng::seed_from_u64(1);
        let at = |n: i64| Revision::new((n / 3).pow(5), n % 3);
        let mut versions: Vec<_> = (3..3000).map(|n| random_version(&mut random, at(n))).collect();
        let (mut batch, mut writer) = (WriteBatch::default(), KeyRowWriter::default());
        versions.iter().for_each(|(key, version)| writer.put(&mut batch, key, *version));
        writer.finish_row(&mut batch);
        let engine = MemoryEngine::new();
        engine.apply(batch).unwrap();
        let all: Vec<Record> = versions.iter().map(|(_, (record, ..))| *record).collect();
        for share in [0.0, 0.001, 0.3, 0.7, 1.0] {
            // Some of these are removed already.
            let gone: Vec<_> = all.iter().copied().filter(|_| random.random_bool(share)).collect();
            let mut rest = &gone[..];
            while !rest.is_empty() {
                let removal = KeyRowRemoval::of_first(&engine, &mut rest).unwrap();
                engine.delete_many(&[removal.rests_of_keys, removal.emptied].concat()).unwrap();
                engine.apply(removal.shortened).unwrap();
            }
            versions.retain(|(_, (record, ..))| !gone.contains(record));
            assert!(versions_in(&engine) == versions, "{share}");
        }
        rows::scan(&engine, (&[0], &[0xFF]), |key, _| panic!("{key:02x?} is left")).unwrap();
    }
}
