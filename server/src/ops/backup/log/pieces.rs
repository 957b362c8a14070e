//! The files in which the log follows the backups. They are in the folder `kvd-log-TIMELINE`.
//!
//! ```text
//! 000000005120-t3-backup-1803880800    empty: the backup of this time ends with entry 5120, of term 3
//! 000000005188-t3-from-5121            a piece: the entries 5121 to 5188; with `.age` if it is encrypted
//! ```
//! Names sort by their last entry. A piece is one frame of `storage/frame.rs`.

use std::fmt;

use anyhow::ensure;
use bytes::Bytes;
use prost::Message;
use store::LogId;
use store::mvcc::RECORDS;
use store::snapshot::Snapshot;

use crate::ops::backup::files::ENCRYPTED_SUFFIX;
use crate::storage::frame;

/// The replicated record that has the [`Timeline`].
pub const TIMELINE_RECORD: &str = "backup/timeline";

/// Names one sequence of log entries. A cluster that is restored or forced has a new one, because it gives
/// other entries the same indexes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Deserialize, serde::Serialize)]
pub struct Timeline(pub u64);

impl Timeline {
    /// Returns the timeline that a backup belongs to.
    pub fn of(backup: &Snapshot) -> Option<Self> {
        let record = backup.state().tables.get(RECORDS)?.get(TIMELINE_RECORD.as_bytes())?;
        serde_json::from_slice(record).ok()
    }

    pub fn folder(self) -> String {
        format!("kvd-log-{:016x}", self.0)
    }

    pub fn path(self, file: &LogFile) -> String {
        format!("{}/{file}", self.folder())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogFile {
    pub last: LogId,
    pub kind: Kind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The mark of the backup with this Unix time in seconds.
    Backup {
        time: i64,
    },
    Piece {
        first: u64,
        is_encrypted: bool,
    },
}

impl LogFile {
    pub fn parse(name: &str) -> Option<Self> {
        let plain = name.strip_suffix(ENCRYPTED_SUFFIX).unwrap_or(name);
        let [index, term, kind, number] = plain.split('-').collect::<Vec<_>>()[..] else {
            return None;
        };
        let last =
            LogId { index: index.parse().ok()?, term: term.strip_prefix('t')?.parse().ok()? };
        let kind = match kind {
            "backup" => Kind::Backup { time: number.parse().ok()? },
            _ => Kind::Piece { first: number.parse().ok()?, is_encrypted: plain != name },
        };
        Some(Self { last, kind }).filter(|file| file.to_string() == name)
    }

    /// Returns a text that sorts before the names of all files that end with this entry or a later one.
    pub fn before(index: u64) -> String {
        format!("{index:012}")
    }

    /// True if this is a piece with the entry that follows `index`.
    pub fn continues(&self, index: u64) -> bool {
        matches!(self.kind, Kind::Piece { first, .. } if first <= index + 1 && index < self.last.index)
    }
}

impl fmt::Display for LogFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-t{}-", Self::before(self.last.index), self.last.term)?;
        match self.kind {
            Kind::Backup { time } => write!(f, "backup-{time}"),
            Kind::Piece { first, is_encrypted: false } => write!(f, "from-{first}"),
            Kind::Piece { first, is_encrypted: true } => {
                write!(f, "from-{first}{ENCRYPTED_SUFFIX}")
            }
        }
    }
}

#[derive(Message)]
struct Piece {
    #[prost(fixed64, tag = "1")]
    timeline: u64,
    #[prost(message, repeated, tag = "2")]
    entries: Vec<Entry>,
}

#[derive(Message)]
struct Entry {
    #[prost(uint64, tag = "1")]
    term: u64,
    #[prost(uint64, tag = "2")]
    index: u64,
    /// As in the log; see `store::entry`.
    #[prost(bytes = "bytes", tag = "3")]
    payload: Bytes,
}

pub fn encode(timeline: Timeline, entries: Vec<(LogId, Bytes)>) -> Vec<u8> {
    let entry = |(LogId { term, index }, payload)| Entry { term, index, payload };
    let piece = Piece { timeline: timeline.0, entries: entries.into_iter().map(entry).collect() };
    frame::encode(&piece.encode_to_vec())
}

/// Returns the entries of a piece, if they are those that its folder and its name promise.
pub fn decode(
    timeline: Timeline,
    file: &LogFile,
    content: &[u8],
) -> anyhow::Result<Vec<(LogId, Bytes)>> {
    let piece = Piece::decode(frame::decode(content)?)?;
    ensure!(piece.timeline == timeline.0, "it belongs to another folder");
    let entry = |Entry { term, index, payload }| (LogId { term, index }, payload);
    let entries: Vec<_> = piece.entries.into_iter().map(entry).collect();
    let indexes = entries.iter().map(|(id, _)| id.index);
    ensure!(
        matches!(file.kind, Kind::Piece { first, .. } if indexes.eq(first..=file.last.index))
            && entries.last().is_some_and(|(id, _)| *id == file.last),
        "it has other entries than its name says"
    );
    Ok(entries)
}
