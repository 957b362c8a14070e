//! Reads the write-ahead log of a stopped etcd.
//!
//! ```text
//! <sequence>-<first index>.wal, 16 hexadecimal digits each, zeroes behind the last record
//! record  length 8, little endian | message, padded to 8 bytes
//!         length: the message's in the lower 56 bits; if the highest bit is set, the padding's above them
//! ```
//! A message has a kind, data, and the CRC-32C of all data in the log up to its end. Every file
//! begins with a record that repeats the checksum of the files before.

use std::fs;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use prost::Message;

use store::datadir::Identity;
use store::{Fatal, LogId};

use crate::Error;

/// Kinds of records that are used here.
const METADATA: i64 = 1;
const ENTRY: i64 = 2;
const HARD_STATE: i64 = 3;
const CRC: i64 = 4;
const SNAPSHOT: i64 = 5;
const LENGTH_FIELD_BYTES: usize = 8;
const SECTOR_BYTES: usize = 512;

#[derive(Clone, PartialEq, Message)]
struct Record {
    #[prost(int64, tag = "1")]
    kind: i64,
    #[prost(uint32, tag = "2")]
    crc: u32,
    #[prost(bytes = "bytes", tag = "3")]
    data: Bytes,
}

/// An entry of the Raft log.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Entry {
    /// 0: a request; otherwise a membership change.
    #[prost(int32, tag = "1")]
    pub(crate) kind: i32,
    #[prost(uint64, tag = "2")]
    pub(crate) term: u64,
    #[prost(uint64, tag = "3")]
    pub(crate) index: u64,
    #[prost(bytes = "bytes", tag = "4")]
    pub(crate) data: Bytes,
}

impl Entry {
    pub(crate) fn is_request(&self) -> bool {
        self.kind == 0
    }
}

/// The member that has written the log.
#[derive(Clone, PartialEq, Message)]
struct Metadata {
    #[prost(uint64, tag = "1")]
    member: u64,
    #[prost(uint64, tag = "2")]
    cluster: u64,
}

#[derive(Clone, PartialEq, Message)]
struct HardState {
    #[prost(uint64, tag = "1")]
    term: u64,
}

/// The last entry of a snapshot that the member has made or received.
#[derive(Clone, PartialEq, Message)]
struct SnapshotMark {
    #[prost(uint64, tag = "1")]
    index: u64,
    #[prost(uint64, tag = "2")]
    term: u64,
}

/// The entries of a log after a given index, and the state of the member that wrote them.
#[derive(Debug, Default)]
pub(crate) struct LogTail {
    pub(crate) entries: Vec<Entry>,
    pub(crate) identity: Option<Identity>,
    /// The member's current term.
    pub(crate) term: u64,
    /// The end of the whole log.
    pub(crate) last: LogId,
}

/// The entries whose data is kept. The others are returned without it, which spares their memory.
#[derive(Clone, Copy)]
pub(crate) enum Keep {
    All,
    Only(fn(&Entry) -> bool),
}

/// Returns all entries after `applied`, also those that the log has not recorded as committed:
/// clients may have been answered before that.
pub(crate) fn read_after(dir: &Path, applied: u64, keep: Keep) -> Result<LogTail, Error> {
    let files = files(dir)?;
    // All later files are read, too: an entry that replaced another one may be in a later file than
    // its index suggests.
    let begins_by = |index: u64| files.iter().rposition(|(_, first, _)| *first <= index);
    // The entry `applied` itself is read if possible, because the log may end there.
    let Some(first) = begins_by(applied).or_else(|| begins_by(applied + 1)) else {
        let reason = match files.first() {
            Some((_, first, _)) => {
                format!("begins with entry {first}, and the files in snap end before that")
            }
            None => "has no .wal file".to_owned(),
        };
        let message = format!(
            "the log {} {reason}; if that etcd was started with --wal-dir, pass the same here",
            dir.display()
        );
        return Err(Error::Unusable(message));
    };
    let mut reader = EntryReader {
        after: applied,
        keep,
        tail: LogTail::default(),
        snapshot: LogId::default(),
        crc: None,
    };
    for (position, (_, _, path)) in files.iter().enumerate().skip(first) {
        let bytes = fs::read(path).map_err(|error| Fatal::io("read", path, error))?;
        let result = reader.read(Bytes::from(bytes), position + 1 == files.len());
        result.map_err(|(offset, reason)| {
            let message = format!(
                "{} is damaged at offset {offset}: {reason}; use the data directory of another \
                 member, or a snapshot",
                path.display()
            );
            Error::Unusable(message)
        })?;
    }
    let EntryReader { mut tail, snapshot, .. } = reader;
    // A snapshot from the leader supersedes the entries of earlier terms that follow it.
    tail.entries.retain(|entry| entry.index <= snapshot.index || entry.term >= snapshot.term);
    if (snapshot.term, snapshot.index) > (tail.last.term, tail.last.index) {
        tail.last = snapshot;
    }
    Ok(tail)
}

/// Returns the sequence number, first index and path of each file, in order.
fn files(dir: &Path) -> Result<Vec<(u64, u64, PathBuf)>, Error> {
    let io_error = |error| Fatal::io("read", dir, error);
    let mut files = Vec::new();
    // An etcd with `--wal-dir` has no such folder in its data directory.
    if !dir.try_exists().map_err(io_error)? {
        return Ok(files);
    }
    for entry in fs::read_dir(dir).map_err(io_error)? {
        let entry = entry.map_err(io_error)?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let numbers = name.strip_suffix(".wal").and_then(|name| name.split_once('-'));
        let parse = |digits| u64::from_str_radix(digits, 16).ok();
        if let Some((Some(sequence), Some(first))) = numbers.map(|(a, b)| (parse(a), parse(b))) {
            files.push((sequence, first, entry.path()));
        }
    }
    files.sort();
    Ok(files)
}

struct EntryReader {
    after: u64,
    keep: Keep,
    tail: LogTail,
    snapshot: LogId,
    /// Checksum of all data so far; `None` before the first record.
    crc: Option<u32>,
}

impl EntryReader {
    /// Reads the records of a file. The last file may end with a torn write.
    fn read(&mut self, file: Bytes, is_last: bool) -> Result<(), (usize, String)> {
        let mut offset = 0;
        while let Some(length_field) =
            file.get(offset..).and_then(|rest| rest.first_chunk::<LENGTH_FIELD_BYTES>())
        {
            let length_field = u64::from_le_bytes(*length_field);
            if length_field == 0 {
                break;
            }
            let length = (length_field & (u64::MAX >> 8)) as usize;
            let padding =
                if length_field >> 63 == 1 { ((length_field >> 56) & 0x7) as usize } else { 0 };
            let start = offset + LENGTH_FIELD_BYTES;
            let body = start.checked_add(length + padding).filter(|end| *end <= file.len());
            let Some(end) = body else {
                return if is_last {
                    Ok(())
                } else {
                    Err((offset, "a record is truncated".into()))
                };
            };
            let record = Record::decode(file.slice(start..start + length)).ok();
            match record.map(|record| self.add_record(record)) {
                Some(Ok(())) => offset = end,
                _ if is_last && is_torn(&file[start..end], start) => return Ok(()),
                Some(Err(reason)) => return Err((offset, reason)),
                None => return Err((offset, "a record is malformed".into())),
            }
        }
        Ok(())
    }

    fn add_record(&mut self, record: Record) -> Result<(), String> {
        let crc = match (record.kind, self.crc) {
            (CRC, None) => record.crc,
            (CRC, Some(previous)) => previous,
            (_, Some(previous)) => crc32c::crc32c_append(previous, &record.data),
            (_, None) => return Err("it does not begin with a checksum".into()),
        };
        if crc != record.crc {
            return Err("the checksum does not match".into());
        }
        self.crc = Some(crc);
        let malformed = |_| "a record is malformed".to_owned();
        match record.kind {
            METADATA => {
                let Metadata { member, cluster } =
                    Metadata::decode(record.data).map_err(malformed)?;
                self.tail.identity = Some(Identity { cluster_id: cluster, member_id: member });
            }
            HARD_STATE => self.tail.term = HardState::decode(record.data).map_err(malformed)?.term,
            SNAPSHOT => {
                let SnapshotMark { index, term } =
                    SnapshotMark::decode(record.data).map_err(malformed)?;
                if index > self.snapshot.index {
                    self.snapshot = LogId { term, index };
                }
            }
            ENTRY => self.add_entry(Entry::decode(record.data).map_err(malformed)?)?,
            _ => {}
        }
        Ok(())
    }

    /// An entry replaces the one with the same index, and all after it.
    fn add_entry(&mut self, mut entry: Entry) -> Result<(), String> {
        self.tail.last = LogId { term: entry.term, index: entry.index };
        let entries = &mut self.tail.entries;
        let Some(position) = entry.index.checked_sub(self.after + 1) else {
            entries.clear();
            return Ok(());
        };
        entries.truncate(usize::try_from(position).unwrap_or(usize::MAX));
        if entries.len() as u64 != position {
            return Err(format!("entry {} follows a gap", entry.index));
        }
        if let Keep::Only(is_wanted) = self.keep {
            // The data is a slice of the whole file, and would keep that in memory.
            entry.data = Bytes::copy_from_slice(if is_wanted(&entry) { &entry.data } else { &[] });
        }
        entries.push(entry);
        Ok(())
    }
}

/// True if a sector of the record was never written. `offset` is where the record begins in its
/// file.
fn is_torn(mut record: &[u8], mut offset: usize) -> bool {
    while !record.is_empty() {
        let (sector, rest) =
            record.split_at(record.len().min(SECTOR_BYTES - offset % SECTOR_BYTES));
        if sector.iter().all(|byte| *byte == 0) {
            return true;
        }
        (record, offset) = (rest, offset + sector.len());
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns what etcd would write for these entries, and the checksum at the end.
    fn file(crc: u32, entries: &[(u64, u64)]) -> (Vec<u8>, u32) {
        let mut bytes = Vec::new();
        let mut put = |record: Record| {
            let message = record.encode_to_vec();
            let padding = message.len().next_multiple_of(8) - message.len();
            let mark = if padding > 0 { (0x80 | padding as u64) << 56 } else { 0 };
            bytes.extend_from_slice(&(message.len() as u64 | mark).to_le_bytes());
            bytes.extend_from_slice(&message);
            bytes.resize(bytes.len() + padding, 0);
        };
        put(Record { kind: CRC, crc, data: Bytes::new() });
        let metadata = Bytes::from(Metadata { member: 0x3e, cluster: 0xc1 }.encode_to_vec());
        let mut crc = crc32c::crc32c_append(crc, &metadata);
        put(Record { kind: METADATA, crc, data: metadata });
        for (term, index) in entries {
            let data = vec![b'x'; 700];
            let entry = Entry { kind: 0, term: *term, index: *index, data: data.into() };
            let data = Bytes::from(entry.encode_to_vec());
            crc = crc32c::crc32c_append(crc, &data);
            put(Record { kind: ENTRY, crc, data });
        }
        (bytes, crc)
    }

    fn read(dir: &Path, applied: u64) -> Result<Vec<(u64, u64)>, String> {
        let tail = read_after(dir, applied, Keep::All).map_err(|error| error.to_string())?;
        assert_eq!(tail.identity, Some(Identity { cluster_id: 0xc1, member_id: 0x3e }));
        Ok(tail.entries.iter().map(|entry| (entry.term, entry.index)).collect())
    }

    #[test]
    fn the_log_ends_with_its_last_entry_or_with_a_newer_snapshot() {
        let end = |snapshot: LogId, applied: u64| {
            let (mut bytes, crc) = file(0, &[(1, 1), (2, 2), (2, 3), (2, 4)]);
            let data = SnapshotMark { index: snapshot.index, term: snapshot.term }.encode_to_vec();
            let crc = crc32c::crc32c_append(crc, &data);
            let record = Record { kind: SNAPSHOT, crc, data: data.into() }.encode_to_vec();
            bytes.extend((record.len() as u64).to_le_bytes().into_iter().chain(record));
            let dir = tempfile::tempdir().unwrap();
            fs::write(dir.path().join("0000000000000000-0000000000000000.wal"), bytes).unwrap();
            let tail = read_after(dir.path(), applied, Keep::All).unwrap();
            (tail.last.term, tail.last.index, tail.entries.len())
        };
        assert_eq!(end(LogId { term: 2, index: 2 }, 2), (2, 4, 2), "its own snapshot");
        assert_eq!(end(LogId { term: 2, index: 2 }, 4), (2, 4, 0), "everything is applied");
        assert_eq!(end(LogId { term: 2, index: 9 }, 9), (2, 9, 0), "it had fallen behind");
        assert_eq!(end(LogId { term: 3, index: 3 }, 3), (3, 3, 0), "it was a deposed leader");
    }

    #[test]
    fn entries_are_read_and_replaced_across_files() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        let (first, crc) = file(0, &[(1, 1), (1, 2), (1, 3), (1, 4)]);
        let (second, _) = file(crc, &[(2, 4), (2, 5)]);
        fs::write(path("0000000000000000-0000000000000000.wal"), &first).unwrap();
        let last = path("0000000000000001-0000000000000005.wal");
        let zeroes = vec![0; 4096];
        fs::write(&last, [&second[..], &zeroes].concat()).unwrap();
        assert_eq!(read(dir.path(), 2).unwrap(), [(1, 3), (2, 4), (2, 5)]);
        assert_eq!(read(dir.path(), 5).unwrap(), []);
        // A new leader replaced the entries from an applied one on: those that followed are gone,
        // too.
        let (longer, crc) = file(0, &[(1, 1), (1, 2), (1, 3), (1, 4)]);
        let (shorter, _) = file(crc, &[(2, 2)]);
        fs::write(path("0000000000000000-0000000000000000.wal"), longer).unwrap();
        fs::write(path("0000000000000001-0000000000000005.wal"), shorter).unwrap();
        assert_eq!(read(dir.path(), 2).unwrap(), []);
        assert_eq!(read(dir.path(), 1).unwrap(), [(2, 2)]);

        // A write that ends with an unwritten sector, and one that ends within a sector, are torn.
        let mut torn = [&second[..], &zeroes].concat();
        torn[1024..].fill(0);
        fs::write(&last, &torn).unwrap();
        assert_eq!(read(dir.path(), 2).unwrap(), [(1, 3), (2, 4)]);
        fs::write(&last, &second[..second.len() - 9]).unwrap();
        assert_eq!(read(dir.path(), 2).unwrap(), [(1, 3), (2, 4)]);
        let mut flipped = second.clone();
        flipped[1000] ^= 1;
        fs::write(&last, &flipped).unwrap();
        let error_text = read(dir.path(), 2).unwrap_err();
        assert!(
            error_text.contains("damaged at offset ") && error_text.contains("checksum"),
            "{error_text}"
        );

        fs::remove_file(path("0000000000000000-0000000000000000.wal")).unwrap();
        assert!(read(dir.path(), 2).unwrap_err().contains("begins with entry 5"));
        fs::remove_file(last).unwrap();
        assert!(read(dir.path(), 2).unwrap_err().contains("has no .wal file"));
    }
}
