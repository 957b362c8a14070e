//! Encoding of rows: a `KeyValue` is encoded once for RAM, and split into rows for the engine.
//!
//! ```text
//! 0x01                          meta row, see `meta`; a long one continues in 0x01 number(4)
//! 0x02 number(4)                the list of dropped rows, see `backlog`
//! 0x03 id(8)                    a lease: granted TTL, remaining TTL; empty if the lease is gone
//! 0x04 number(4)                users and roles: a piece of a message
//! 0xE0 main(8) sub(8)           key row: versions without their values, see `key_row`
//! 0xE1 main(8) sub(8) chunk(2)  the rest of a long key
//! 0xF0 main(8) sub(8)           value row: the encoded `KeyValue`, after a zero if it is a tombstone
//! ```
//! Integers in a row's key are big endian, so rows are in order of revision; those in its body are
//! varints. A version is in a key row and has a value row. The index is rebuilt from the key rows alone,
//! and afterwards only value rows are read. Each other body ends with a CRC-32 of the row's key and
//! body, which detects a damaged or misplaced row; the engine adds that of value rows. No row but a
//! value row is longer than [`ROW_BYTES_MAX`]: longer data is split into pieces of 960 bytes.

use std::ops::{Bound, ControlFlow, Range};

use bytes::{Buf, BufMut, Bytes};
use prost::encoding::{decode_varint, encode_varint, encoded_len_varint};
use proto::EncodedKeyValue;

use crate::engine::{Blocking, ROW_BYTES_MAX, Reader, ValueRead, WriteBatch, value_key};
use crate::mvcc::index::slot::Generation;
use crate::{Fatal, Revision};

pub(crate) use crate::engine::VALUE_ROWS;

pub(crate) const META_ROW: &[u8] = &[0x01];
pub(crate) const LIST_ROWS: u8 = 0x02;
pub(crate) const LEASE_ROWS: u8 = 0x03;
pub(crate) const AUTH_ROWS: u8 = 0x04;
pub(crate) const KEY_ROWS: u8 = 0xE0;
pub(crate) const KEY_REST_ROWS: u8 = 0xE1;
/// All kinds of rows that belong to a revision.
pub(crate) const REVISION_ROWS: [u8; 3] = [KEY_ROWS, KEY_REST_ROWS, VALUE_ROWS];
/// Maximum bytes of a long key or of a message in one row.
pub(crate) const PIECE_BYTES: usize = 960;
const _: () = assert!(1 + 8 + 8 + 2 + PIECE_BYTES + 4 <= ROW_BYTES_MAX, "row key, piece, crc");
/// First byte of a tombstone's value row. No encoded message begins with it.
pub(super) const TOMBSTONE: u8 = 0;
/// Maximum length of a key, whose pieces are numbered with 16 bits, and of a value. Requests are
/// shorter.
pub(crate) const PIECES_BYTES_MAX: usize = (1 << 16) * PIECE_BYTES;

/// Encodes a version of a key into one allocation.
pub(crate) fn encode(
    key: &[u8],
    generation: Generation,
    main: i64,
    value: &[u8],
    lease: i64,
) -> EncodedKeyValue {
    let number = |n: i64| if n == 0 { 0 } else { 1 + encoded_len_varint(n as u64) };
    let bytes = |b: &[u8]| match b.len() {
        0 => 0,
        length => 1 + encoded_len_varint(length as u64) + length,
    };
    let length = bytes(key)
        + number(generation.created)
        + number(main)
        + number(generation.version)
        + bytes(value)
        + number(lease);
    let mut buffer = Vec::with_capacity(length);
    put_bytes(&mut buffer, 1, key);
    put_number(&mut buffer, 2, generation.created);
    put_number(&mut buffer, 3, main);
    put_number(&mut buffer, 4, generation.version);
    put_bytes(&mut buffer, 5, value);
    put_number(&mut buffer, 6, lease);
    debug_assert_eq!(buffer.len(), length);
    EncodedKeyValue::from_bytes(buffer.into())
}

/// The `kv` of a delete event: key and revision, nothing else.
pub(crate) fn encode_deleted(key: &[u8], main: i64) -> EncodedKeyValue {
    encode(key, Generation::default(), main, b"", 0)
}

fn put_bytes(buffer: &mut Vec<u8>, tag: u8, bytes: &[u8]) {
    if !bytes.is_empty() {
        buffer.push(tag << 3 | 2);
        encode_varint(bytes.len() as u64, buffer);
        buffer.put_slice(bytes);
    }
}

fn put_number(buffer: &mut Vec<u8>, tag: u8, number: i64) {
    if number != 0 {
        buffer.push(tag << 3);
        encode_varint(number as u64, buffer);
    }
}

/// The fields of an encoded `KeyValue`: positions of the bytes, values of the numbers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeyValueFields {
    pub(crate) key: Range<usize>,
    /// End of the key's field.
    pub(crate) key_end: usize,
    /// End of the last field before value and lease.
    pub(crate) head_end: usize,
    pub(crate) generation: Generation,
    pub(crate) main: i64,
    pub(crate) value: Range<usize>,
    /// The value's field with its tag.
    pub(crate) value_field: Range<usize>,
    pub(crate) lease: i64,
}

/// Reads the fields; `None` when the bytes are not a `KeyValue` with ascending fields.
pub(crate) fn fields(bytes: &[u8]) -> Option<KeyValueFields> {
    let mut fields = KeyValueFields::default();
    let (mut rest, mut last) = (bytes, 0);
    while let Some((&tag, after)) = rest.split_first() {
        if tag <= last {
            return None;
        }
        last = tag;
        let start = bytes.len() - rest.len();
        rest = after;
        let number = decode_varint(&mut rest).ok()?;
        let here = bytes.len() - rest.len();
        match tag {
            0x0a | 0x2a => {
                let length = usize::try_from(number).ok().filter(|n| *n <= rest.len())?;
                rest = &rest[length..];
                if tag == 0x0a {
                    (fields.key, fields.key_end) = (here..here + length, here + length);
                } else {
                    (fields.value, fields.value_field) =
                        (here..here + length, start..here + length);
                }
            }
            0x10 => fields.generation.created = number as i64,
            0x18 => fields.main = number as i64,
            0x20 => fields.generation.version = number as i64,
            0x30 => fields.lease = number as i64,
            _ => return None,
        }
        if tag <= 0x20 {
            fields.head_end = bytes.len() - rest.len();
        }
    }
    Some(fields)
}

/// Reads the fields of a row that this process has encoded or checked.
pub(crate) fn own_fields(kv: &EncodedKeyValue) -> KeyValueFields {
    fields(kv.as_bytes()).expect("rows are encoded here or checked when they are read")
}

/// The same version without its value and lease.
pub(crate) fn head(kv: EncodedKeyValue) -> EncodedKeyValue {
    let rest = own_fields(&kv).head_end..kv.as_bytes().len();
    without(kv, rest)
}

/// The lowest key after that of the version.
pub(crate) fn key_after(kv: &EncodedKeyValue) -> Vec<u8> {
    [&kv.as_bytes()[own_fields(kv).key], &[0]].concat()
}

/// The same version without its value.
pub(crate) fn without_value(kv: EncodedKeyValue) -> EncodedKeyValue {
    let field = own_fields(&kv).value_field;
    without(kv, field)
}

/// The other bytes are copied, because a slice would keep the value in memory.
fn without(kv: EncodedKeyValue, removed: Range<usize>) -> EncodedKeyValue {
    if removed.is_empty() {
        return kv;
    }
    let bytes = kv.as_bytes();
    EncodedKeyValue::from_bytes([&bytes[..removed.start], &bytes[removed.end..]].concat().into())
}

/// Returns the row that belongs to a delete event: the key alone.
pub(crate) fn tombstone_row(deleted: &EncodedKeyValue) -> EncodedKeyValue {
    let end = own_fields(deleted).key_end;
    EncodedKeyValue::from_bytes(deleted.as_bytes().slice(..end))
}

/// Reads a value row.
pub(crate) fn decode_value_row(at: Revision, mut row: Bytes) -> StoredRow {
    let tombstone = row.first() == Some(&TOMBSTONE);
    row.advance(usize::from(tombstone));
    StoredRow { at, tombstone, kv: EncodedKeyValue::from_bytes(row) }
}

/// Adds rows that hold a long key's rest in pieces.
pub(crate) fn put_pieces(batch: &mut WriteBatch, kind: u8, at: Revision, bytes: &[u8]) {
    for (row_key, piece) in piece_keys(kind, at, bytes.len()).zip(bytes.chunks(PIECE_BYTES)) {
        put_with_crc(batch, row_key, piece.to_vec());
    }
}

/// Returns the keys of the rows that hold `bytes` bytes.
pub(crate) fn piece_keys(kind: u8, at: Revision, bytes: usize) -> impl Iterator<Item = Bytes> {
    (0..bytes.div_ceil(PIECE_BYTES)).map(move |number| {
        let mut key = row_key(kind, at);
        key.put_u16(u16::try_from(number).expect("longer keys and values are refused"));
        key.into()
    })
}

/// Reads `bytes` bytes that are stored in pieces; `None` if a row is missing.
pub(crate) fn read_pieces(
    reader: &dyn Reader,
    kind: u8,
    at: Revision,
    bytes: usize,
) -> Result<Option<Vec<u8>>, Fatal> {
    let mut read = Vec::with_capacity(bytes);
    for row_key in piece_keys(kind, at, bytes) {
        let Some(row) = reader.get(&row_key)? else { return Ok(None) };
        read.extend_from_slice(check_crc(&row_key, &row)?);
    }
    if read.len() != bytes {
        let what = format!("revision {at} has {} bytes where {bytes} are due", read.len());
        return Err(Fatal::Engine(what));
    }
    Ok(Some(read))
}

pub(crate) fn row_key(kind: u8, at: Revision) -> Vec<u8> {
    let mut key = Vec::with_capacity(19);
    key.push(kind);
    key.put_i64(at.main);
    key.put_i64(at.sub);
    key
}

/// The revision in the key of a key row or value row.
pub(crate) fn revision_of(row_key: &[u8]) -> Result<Revision, Fatal> {
    let mut numbers =
        row_key.get(1..17).ok_or_else(|| Fatal::Engine("a row has a foreign key".into()))?;
    Ok(Revision::new(numbers.get_i64(), numbers.get_i64()))
}

/// Calls `visit` for the rows from `start` up to `end`, until it breaks or fails.
pub(crate) fn scan(
    reader: &dyn Reader,
    (start, end): (&[u8], &[u8]),
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<ControlFlow<()>, Fatal>,
) -> Result<(), Fatal> {
    let mut failed = None;
    let range = (Bound::Included(start), Bound::Excluded(end));
    reader.scan(range, &mut |key, row| {
        visit(key, row).unwrap_or_else(|fatal| {
            failed = Some(fatal);
            ControlFlow::Break(())
        })
    })?;
    failed.map_or(Ok(()), Err)
}

/// Adds a row with its CRC.
pub(crate) fn put_with_crc(batch: &mut WriteBatch, row_key: Bytes, body: Vec<u8>) {
    let row = append_crc(&row_key, body);
    batch.put(row_key, row);
}

/// Appends the CRC to a row's body.
pub(crate) fn append_crc(row_key: &[u8], mut body: Vec<u8>) -> Bytes {
    let crc = crc_of(row_key, &body);
    body.put_u32_le(crc);
    body.into()
}

/// Checks a row's CRC and returns the body.
pub(crate) fn check_crc<'a>(row_key: &[u8], row: &'a [u8]) -> Result<&'a [u8], Fatal> {
    match row.split_last_chunk::<4>() {
        Some((body, crc)) if u32::from_le_bytes(*crc) == crc_of(row_key, body) => Ok(body),
        _ => Err(Fatal::Engine(format!("a row fails its checksum ({:02x?})", row_key))),
    }
}

fn crc_of(row_key: &[u8], body: &[u8]) -> u32 {
    let mut crc = crc32fast::Hasher::new();
    crc.update(row_key);
    crc.update(body);
    crc.finalize()
}

/// Reads a version from the engine; `None` if its value row is missing.
pub(crate) fn read_version(reader: &dyn Reader, at: Revision) -> Result<Option<StoredRow>, Fatal> {
    Ok(reader.get(&value_key(at))?.map(|row| decode_value_row(at, row)))
}

/// Reads versions that the engine must have. `None` if that would wait for the disk and `blocking`
/// forbids it.
pub(crate) fn read_versions(
    reader: &dyn Reader,
    revisions: &[Revision],
    blocking: Blocking,
) -> Result<Option<impl Iterator<Item = StoredRow>>, Fatal> {
    match reader.get_values(revisions, blocking)? {
        ValueRead::Found(rows) => {
            Ok(Some(rows.into_iter().zip(revisions).map(|(row, at)| decode_value_row(*at, row))))
        }
        ValueRead::Missing(at) => Err(missing_row_error(at)),
        ValueRead::WouldBlock => Ok(None),
    }
}

/// A row as etcd stores it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredRow {
    pub at: Revision,
    pub tombstone: bool,
    pub kv: EncodedKeyValue,
}

impl StoredRow {
    pub(crate) fn key(&self) -> &[u8] {
        &self.kv.as_bytes()[own_fields(&self.kv).key]
    }
}

pub(crate) fn missing_row_error(at: Revision) -> Fatal {
    Fatal::Engine(format!("the row of revision {at} is missing"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::{Engine, MemoryEngine};
    use crate::mvcc::VersionBatch;
    use proto::KeyValue;

    #[test]
    fn rows_are_read_back_from_the_engine() {
        let engine = MemoryEngine::new();
        let at = Revision::new(77, 3);
        for (value_bytes, lease) in [(0, 0), (1, -5), (4096, 9), (4097, 0), (70_000, i64::MAX)] {
            let value = vec![7; value_bytes];
            let generation = Generation { created: 5, version: 300 };
            let kv = encode(b"key", generation, 77, &value, lease);
            let parsed = KeyValue {
                key: Bytes::from_static(b"key"),
                create_revision: 5,
                mod_revision: 77,
                version: 300,
                value: value.clone().into(),
                lease,
            };
            assert_eq!(kv, EncodedKeyValue::new(&parsed));
            assert_eq!(
                without_value(kv.clone()),
                EncodedKeyValue::new(&KeyValue { value: Bytes::new(), ..parsed.clone() })
            );
            let bare = KeyValue { value: Bytes::new(), lease: 0, ..parsed };
            assert_eq!(head(kv.clone()), EncodedKeyValue::new(&bare));
            let is_shared = head(kv.clone()).as_bytes().as_ptr() == kv.as_bytes().as_ptr();
            assert_eq!(is_shared, value_bytes == 0, "a head does not keep the value in memory");
            let mut batch = VersionBatch::default();
            batch.put(at, false, &kv);
            engine.apply(batch.take()).unwrap();
            let read = read_version(&*engine.reader(), at).unwrap();
            assert_eq!(read, Some(StoredRow { at, tombstone: false, kv }));
        }
    }

    #[test]
    fn the_checksum_detects_every_flipped_bit() {
        let row_key = row_key(KEY_ROWS, Revision::new(1, 0));
        let row = append_crc(&row_key, b"body".to_vec());
        assert_eq!(check_crc(&row_key, &row).unwrap(), b"body");
        assert!(check_crc(&super::row_key(KEY_ROWS, Revision::new(1, 1)), &row).is_err());
        for bit in 0..row.len() * 8 {
            let mut damaged = row.to_vec();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(check_crc(&row_key, &damaged).is_err());
        }
    }
}
