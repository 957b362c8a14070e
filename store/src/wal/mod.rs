//! The Raft log: one ordered stream of records, and the only data that a member must write before
//! it acknowledges. Everything else on disk can be rebuilt from the log and a snapshot file.
//!
//! # Path of a record
//! [`Wal::append`] puts entries into the cache, where they can be read at once, and into the queue.
//! The thread `kvd-log` takes the whole queue, lays it out over sectors, writes it as a whole,
//! syncs once, and calls the completions, newest first. There is no timer: under load the queue
//! fills while the disk works. The first error ends the log: nothing is written or synced after a
//! failure. The thread `kvd-log-prep` makes the next segment once a sixteenth of the current one is
//! used, so that a full disk is noticed while writes can still be refused ([`Wal::remaining_space`]).
//!
//! # Bytes
//! All numbers are little-endian. A segment file `wal/<sequence, 8 hex digits>.wal` (named by
//! sequence and not by first index, because after a truncation two segments may begin at the same
//! index, and so that it can be made before its first index is known):
//! ```text
//! file     | header | sector 1 | sector 2 | ...                  512 bytes each, 16 MiB in all
//! header   magic 8 | format 4 | sequence 4 | salt 8 | file size 8 | zeroes | crc 4
//! sector   stream 496 | durable 4 | fill 2 | crc 4 | sequence 4 | check of salt and sequence 2
//! stream   | Start | record | record | ... | Seal                 records cross sector borders
//! record   crc 4 | body length 4 | kind 1 | body
//!   Start      chain 4 | committed 16 | purged 16 | last 16 | has vote 1 | vote
//!   Entry      term 8 | index 8 | payload          Vote       bytes
//!   Truncate   term 8 | index 8 (the new last)     Purge      term 8 | index 8 (inclusive)
//!   Committed  term 8 | index 8                    Seal       nothing: the segment is complete
//! ```
//! - `salt` identifies the log, `sequence` counts its segments. The crc of a sector is bound to
//!   salt, sequence and sector number, that of a record to salt, sequence and offset in the stream.
//!   So bytes left in a recycled file, or bytes of another log, are never accepted.
//! - `fill` counts the stream's bytes in a sector. Only the last sector is not full; the next group
//!   writes it again, with its old bytes unchanged.
//! - `durable` is the offset in the stream at which the group of this sector began. The writer
//!   syncs each group before it writes the next, so everything before this offset was durable.
//! - A group that does not fit continues in the next segment; a record never crosses segments. A
//!   record too large for an ordinary segment gets one of its own size.
//! - `chain` is the crc of the previous segment's Seal, so a segment of another history is not
//!   accepted as the next one. Start repeats the vote, the committed, purged and last entry, so
//!   earlier segments can be removed at any time.
//! - Rolling over: (1) the next file exists under its name, with its header, and file and directory
//!   are synced; (2) Seal is written and synced; (3) the first group goes to the next file. So a
//!   closed segment without a next one, or a used segment after one that is not closed, is damage.
//! - Purged files are renamed and the directory is synced before they get a new header.
//!
//! # Assumptions about the disk
//! 1. After a power cut, each 512-byte sector written since the last successful sync holds either
//!    its old or its new content, in any combination across sectors.
//! 2. Data covered by a successful `fdatasync` stays, also while neighbouring sectors are written,
//!    until the medium decays. A decayed sector can hold anything.
//! 3. Name changes become durable in order, at the latest with the sync of the directory.
//!
//! # Torn or damaged
//! Reading a segment stops at the first sector that is not [Current](sector::SectorState), or not full.
//! Let `end` be the end of the last whole record before it.
//! - *A torn group leaves only whole sectors, old or new* (assumption 1). Old ones are zero or
//!   carry the mark of an earlier sequence: they are Absent. A sector that is neither Current nor
//!   Absent is Bad: it was written and has decayed. If the stream reaches one, the member refuses
//!   to start. This distinguishes a flipped bit in the last acknowledged group from a torn write.
//! - *A Current sector whose `durable` is beyond `end`* proves that durable data is missing, and
//!   the member refuses to start. So damage is noticed wherever a later group was written, even if
//!   a whole sector is lost.
//! - Otherwise all Current sectors after `end` come from one group that began at or before `end`
//!   and lacks a sector. Its sync never succeeded and it was never acknowledged: it is torn. The
//!   whole records before the gap are kept, which is allowed although they were not acknowledged.
//!   The sectors after them are zeroed, so that no later group can appear to continue in them.
//! - Before the log is used, the last group is written again and synced: it may have been read from
//!   the page cache after a crash between write and sync, or after a failed sync. The repair itself
//!   can be interrupted anywhere: `durable` never moves forward, so the next start comes to the
//!   same result.
//!
//! In every segment but the last, any missing data is damage.
//!
//! # CAVEATS
//! - If the disk loses all groups at the end of the last segment after acknowledging their sync,
//!   it cannot be noticed here, only by comparison with the other members. The same holds for a last
//!   segment that was deleted together with the Seal before it.
//! - Records are not encrypted.

mod cache;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod index;
mod log;
mod lost_end;
mod read;
mod record;
mod recover;
mod repair;
mod replay;
mod salvage;
mod scan;
mod scrub;
mod sector;
mod segment;
mod segment_pool;
mod shared;
mod stats;
mod writer;

pub use self::shared::Completion;
pub use log::{Recovered, Wal, WalOptions};
pub use lost_end::bytes_after_entry;
pub use salvage::{NewLog, ReadableRecord, SalvageReport, read_damaged, read_fragments, salvage};
pub use stats::{FLUSH_BUCKETS_US, Histogram, RemainingSpace, WalStats};

use std::path::Path;

use crate::Fatal;

/// Number of files of purged segments that are kept for reuse.
const RECYCLED_MAX: usize = 2;

const REMEDY: &str = "Nothing was changed. In a cluster: remove this member, add it again and \
                      start it with its data directory moved aside. A single member: restore it from \
                      its last snapshot file or backup";

fn damaged(path: &Path, offset: u64, what: impl Into<String>) -> Fatal {
    Fatal::Damaged { path: path.to_owned(), offset, what: what.into(), remedy: REMEDY.into() }
}

#[cfg(test)]
mod tests;
