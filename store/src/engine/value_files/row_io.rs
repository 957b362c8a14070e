//! Writes rows to a value file in the order of their keys, and reads neighbours with one call.

use std::io;
use std::sync::Arc;

use bytes::{BufMut, Bytes};

use crate::Revision;
use crate::disk::{DiskFile, UNSYNCED_BYTES_MAX, read_full_at, write_all_at};
use crate::engine::Blocking;
use crate::key_order::{key_in, sorted_positions};

/// Length of the CRC-32 at the end of each row.
pub(super) const CRC_BYTES: usize = 4;
/// Rows with up to this many bytes between them are read together. Copying that much takes about as
/// long as another system call.
const GAP_BYTES_MAX: u32 = 4096;
/// Bytes of a read or write after which no further row is added. They fit into a processor's cache.
const CALL_BYTES: u32 = 256 << 10;

/// The place of a row with its CRC. The row can be read even if its file is removed meanwhile.
pub(super) struct RowPlace {
    pub(super) at: Revision,
    pub(super) file: Arc<dyn DiskFile>,
    pub(super) file_number: u32,
    pub(super) start: u32,
    pub(super) end: u32,
}

/// Writes rows from `start` on, each with its CRC. Returns where each of them begins.
pub(super) fn write_rows(
    file: &dyn DiskFile,
    mut start: u32,
    bodies: &[(Revision, Bytes)],
) -> io::Result<Vec<u32>> {
    // The row of a tombstone has no key at its beginning. No range reads it.
    let keys: Vec<&[u8]> = bodies.iter().map(|(_, body)| key_in(body)).collect();
    let order = sorted_positions(keys.len(), |position| keys[position]);
    let (mut starts, mut buffer) = (vec![0; bodies.len()], Vec::new());
    for position in order {
        if buffer.len() >= CALL_BYTES as usize {
            start = write(file, &buffer, start)?;
            buffer.clear();
        }
        let (at, body) = &bodies[position];
        starts[position] = start + buffer.len() as u32;
        buffer.put_slice(body);
        buffer.put_u32_le(crc_of(*at, body));
    }
    write(file, &buffer, start)?;
    Ok(starts)
}

/// Returns the end of the bytes in the file.
fn write(file: &dyn DiskFile, bytes: &[u8], start: u32) -> io::Result<u32> {
    write_all_at(file, bytes, start.into())?;
    let end = start + bytes.len() as u32;
    if u64::from(end) / UNSYNCED_BYTES_MAX > u64::from(start) / UNSYNCED_BYTES_MAX {
        file.sync()?;
    }
    Ok(end)
}

/// Returns the body of one row. `None` if that would wait for the disk and `blocking` forbids it.
pub(super) fn read_row(place: &RowPlace, blocking: Blocking) -> io::Result<Option<Bytes>> {
    let mut row = vec![0; (place.end - place.start) as usize];
    if !fill(&mut row, place, blocking)? {
        return Ok(None);
    }
    row.truncate(checked_body(place.at, &row)?.len());
    Ok(Some(row.into()))
}

/// Returns the bodies of rows, in the order of `places`. `None` as in [`read_row`].
pub(super) fn read_rows(places: &[RowPlace], blocking: Blocking) -> io::Result<Option<Vec<Bytes>>> {
    if let [place] = places {
        return Ok(read_row(place, blocking)?.map(|body| vec![body]));
    }
    let address = |place: &RowPlace| u64::from(place.file_number) << 32 | u64::from(place.start);
    let mut order: Vec<(u64, usize)> = places.iter().map(address).zip(0..).collect();
    order.sort_unstable_by_key(|(address, _)| *address);
    let (mut bodies, mut buffer) = (vec![Bytes::new(); places.len()], Vec::new());
    let mut rest = &order[..];
    while let Some(first) = rest.first().map(|(_, position)| &places[*position]) {
        let (mut count, mut end) = (1, first.end);
        while let Some(next) = rest.get(count).map(|(_, position)| &places[*position])
            && next.file_number == first.file_number
            && next.start <= end + GAP_BYTES_MAX
            && end - first.start < CALL_BYTES
        {
            (count, end) = (count + 1, end.max(next.end));
        }
        let bytes = (end - first.start) as usize;
        buffer.resize(bytes.max(buffer.len()), 0);
        if !fill(&mut buffer[..bytes], first, blocking)? {
            return Ok(None);
        }
        for (_, position) in &rest[..count] {
            let RowPlace { at, start, end, .. } = places[*position];
            let row = &buffer[(start - first.start) as usize..(end - first.start) as usize];
            // Copied, because a part of the buffer would keep all of it in memory.
            bodies[*position] = Bytes::copy_from_slice(checked_body(at, row)?);
        }
        rest = &rest[count..];
    }
    Ok(Some(bodies))
}

/// Returns the rows with their revisions. May wait for the disk.
pub(super) fn read_with_revisions(places: &[RowPlace]) -> io::Result<Vec<(Revision, Bytes)>> {
    let bodies = read_rows(places, Blocking::Allowed)?.expect("it may wait for the disk");
    Ok(places.iter().map(|place| place.at).zip(bodies).collect())
}

/// Reads from the start of a row on. Returns false if that would wait for the disk and must not.
fn fill(buffer: &mut [u8], from: &RowPlace, blocking: Blocking) -> io::Result<bool> {
    if blocking == Blocking::Forbidden {
        return Ok(from.file.read_from_memory_at(buffer, from.start.into()));
    }
    match read_full_at(&*from.file, buffer, from.start.into())? {
        count if count < buffer.len() => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(true),
    }
}

/// Returns a row without its CRC.
pub(super) fn checked_body(at: Revision, row: &[u8]) -> io::Result<&[u8]> {
    match row.split_last_chunk::<CRC_BYTES>() {
        Some((body, crc)) if u32::from_le_bytes(*crc) == crc_of(at, body) => Ok(body),
        _ => {
            let message = format!("the value of revision {at} fails its checksum");
            Err(io::Error::new(io::ErrorKind::InvalidData, message))
        }
    }
}

/// The CRC begins with a hash of the revision, so that a row at the place of another one is detected.
fn crc_of(at: Revision, body: &[u8]) -> u32 {
    let revision = (at.main as u64) ^ (at.sub as u64).rotate_right(30);
    let initial = (revision.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 32) as u32;
    let mut crc = crc32fast::Hasher::new_with_initial(initial);
    crc.update(body);
    crc.finalize()
}
