//! The files in which the log follows the backups. They are in the folder `kvd-log-TIMELINE`.
//!
//! ```text
//! 000000005120-t3-backup-1803880800-8a3c41f07b22d9e5-r4825
//!     An empty file that marks the backup with this time, cluster and revision. That backup ends with
//!     entry 5120, of term 3.
//! w0000000/000000005188-t3-from-5121-1803880810-r4893
//!     A piece with the entries 5121 to 5188. Its latest command has this time, and it ends at revision
//!     4893. The name ends with `.age` if the piece is encrypted.
//! ```
//! Names sort by their last entry. A piece is one frame of `storage/frame.rs`.
//!
//! In the first format, names end after their fourth part, and the pieces are not in subfolders. A folder may
//! have files of both formats.

use std::fmt;

use anyhow::ensure;
use bytes::Bytes;
use prost::Message;
use store::LogId;
use store::mvcc::RECORDS;
pub use store::mvcc::TIMELINE_RECORD;
use store::snapshot::Snapshot;

use crate::ops::backup::files::{BackupFile, ENCRYPTED_SUFFIX};
use crate::storage::frame;

/// Start of the name of each timeline's folder.
pub const FOLDER_PREFIX: &str = "kvd-log-";

/// Bytes of the entries in a piece, which is in memory.
pub(super) const PIECE_BYTES: usize = 4 << 20;

/// Indexes whose pieces share a subfolder. A folder on FAT has room for about 10,900 names of this length.
const SUBFOLDER_INDEXES: u64 = 8192;

/// Names one sequence of log entries. A cluster that is restored, forced or repaired has a new one, because
/// it gives other entries the same indexes.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Deserialize, serde::Serialize,
)]
pub struct Timeline(pub u64);

impl Timeline {
    /// Returns the timeline that a backup belongs to.
    pub fn of(backup: &Snapshot) -> Option<Self> {
        let record = backup.state().tables.get(RECORDS)?.get(TIMELINE_RECORD.as_bytes())?;
        serde_json::from_slice(record).ok()
    }

    pub fn folder(self) -> String {
        format!("{FOLDER_PREFIX}{:016x}", self.0)
    }

    /// Returns the folder that has the file, relative to the target.
    pub fn folder_of(self, file: &LogFile) -> String {
        match file.piece_end() {
            Some(_) => format!("{}/w{:07}", self.folder(), file.last.index / SUBFOLDER_INDEXES),
            None => self.folder(),
        }
    }

    pub fn path(self, file: &LogFile) -> String {
        format!("{}/{file}", self.folder_of(file))
    }

    /// The inverse of [`Self::path`].
    pub fn parse_path(path: &str) -> Option<(Self, LogFile)> {
        let (number, rest) = path.strip_prefix(FOLDER_PREFIX)?.split_once('/')?;
        let timeline = Self(u64::from_str_radix(number, 16).ok()?);
        let file = LogFile::parse(rest.rsplit('/').next()?)?;
        (timeline.path(&file) == path).then_some((timeline, file))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogFile {
    pub last: LogId,
    pub kind: Kind,
}

/// Times are Unix times in seconds. The optional fields are `None` in the first format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Piece { first: u64, is_encrypted: bool, end: Option<PieceEnd> },
    Backup { time: i64, origin: Option<Origin> },
}

/// The time alone does not identify a backup: a machine without a clock may start with the same one twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Origin {
    cluster_id: u64,
    revision: i64,
}

/// Each field is 0 if the member that wrote the piece did not know it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PieceEnd {
    pub time: i64,
    pub revision: i64,
}

impl LogFile {
    fn parse(name: &str) -> Option<Self> {
        let plain = name.strip_suffix(ENCRYPTED_SUFFIX).unwrap_or(name);
        let parts: Vec<&str> = plain.split('-').collect();
        let [index, term, kind, number, more @ ..] = &parts[..] else { return None };
        let last =
            LogId { index: index.parse().ok()?, term: term.strip_prefix('t')?.parse().ok()? };
        let revision = || more.get(1)?.strip_prefix('r')?.parse().ok();
        let kind = if *kind == "backup" {
            let origin = || {
                Some(Origin {
                    revision: revision()?,
                    cluster_id: u64::from_str_radix(more[0], 16).ok()?,
                })
            };
            Kind::Backup { time: number.parse().ok()?, origin: origin() }
        } else {
            let end = || Some(PieceEnd { revision: revision()?, time: more[0].parse().ok()? });
            Kind::Piece { first: number.parse().ok()?, is_encrypted: plain != name, end: end() }
        };
        Some(Self { last, kind })
    }

    pub fn is_piece(&self) -> bool {
        matches!(self.kind, Kind::Piece { .. })
    }

    /// `None` for a mark, and for a piece of the first format.
    pub fn piece_end(&self) -> Option<PieceEnd> {
        if let Kind::Piece { end, .. } = self.kind { end } else { None }
    }

    /// Returns the time and the revision at its last entry, if its name has them.
    pub fn time_and_revision(&self) -> Option<(i64, i64)> {
        match self.kind {
            Kind::Piece { end: Some(end), .. } if end.revision != 0 => {
                Some((end.time, end.revision))
            }
            Kind::Backup { time, origin: Some(origin) } => Some((time, origin.revision)),
            _ => None,
        }
    }

    /// True if this is a piece with the entry that follows `index`.
    pub fn continues(&self, index: u64) -> bool {
        matches!(self.kind, Kind::Piece { first, .. } if first <= index + 1 && index < self.last.index)
    }

    /// Returns the mark of a backup that ends with the entry `last`.
    pub fn mark_of(backup: &BackupFile, last: LogId) -> Self {
        let origin = Some(Origin { cluster_id: backup.cluster_id, revision: backup.revision });
        Self { last, kind: Kind::Backup { time: backup.time, origin } }
    }

    pub fn is_mark_of(&self, backup: &BackupFile) -> bool {
        *self == Self::mark_of(backup, self.last)
            || self.kind == Kind::Backup { time: backup.time, origin: None }
    }
}

impl fmt::Display for LogFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:012}-t{}-", self.last.index, self.last.term)?;
        match self.kind {
            Kind::Backup { time, origin: None } => write!(f, "backup-{time}"),
            Kind::Backup { time, origin: Some(Origin { cluster_id, revision }) } => {
                write!(f, "backup-{time}-{cluster_id:x}-r{revision}")
            }
            Kind::Piece { first, is_encrypted, end } => {
                write!(f, "from-{first}")?;
                if let Some(PieceEnd { time, revision }) = end {
                    write!(f, "-{time}-r{revision}")?;
                }
                f.write_str(if is_encrypted { ENCRYPTED_SUFFIX } else { "" })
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_paths_of_both_formats_are_recognized_and_no_others() {
        for (path, is_known) in [
            ("000000005120-t3-backup-1803880800", true),
            ("000000005120-t3-backup-1803880800-8a3c-r4825", true),
            ("000000005188-t3-from-5121.age", true),
            ("w0000000/000000008191-t3-from-5121-1803880810-r4893", true),
            ("w0000001/000000008192-t3-from-5121-0-r0.age", true),
            ("w0000000/000000008192-t3-from-5121-1803880810-r4893", false),
            ("000000005188-t3-from-5121-1803880810-r4893", false),
            ("000000005188-t3-from-5121-copy", false),
            ("w0000000/8a3c.unfinished", false),
        ] {
            let parsed = Timeline::parse_path(&format!("{}/{path}", Timeline(7).folder()));
            assert_eq!(
                parsed.map(|(timeline, _)| timeline),
                is_known.then_some(Timeline(7)),
                "{path}"
            );
        }
    }

    /// A folder on FAT has 65,536 slots. A name takes one, and one more for each 13 characters.
    #[test]
    fn a_full_subfolder_fits_on_fat() {
        let end = Some(PieceEnd { time: 9_999_999_999, revision: 999_999_999_999 });
        let kind = Kind::Piece { first: 999_999_999_999, is_encrypted: true, end };
        let name = LogFile { last: LogId { term: 999_999, index: 999_999_999_999 }, kind };
        let slots = 1 + name.to_string().len().div_ceil(13) as u64;
        assert!(slots * SUBFOLDER_INDEXES < 65_536, "{slots}");
    }
}
