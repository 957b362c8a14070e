//! Length of the engine's newest log at the last flush.
//!
//! sled cannot tell a log that has lost its end from one that was never longer. It would return to
//! an older map of leaves, whose places have been overwritten since. The result would be rows of
//! different times side by side, or an endless search. So each flush records the length of the log
//! in a file. That file is not synced: an older record has a smaller length, and the log is never
//! shorter than that. A log that has exactly the recorded length was not written since, so the
//! whole engine is durable.
//!
//! The first record is all zeroes. It is synced before sled opens the engine for the first time, and
//! replaced when all files of that opening are durable. An engine with this record has no rows.
//!
//! ```text
//! FLUSHED    log id u64 | bytes u64 | crc32    20 bytes
//! ```

use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::OpenError;
use super::file_errors::{damaged, io_error, read};

pub(super) const NAME: &str = "FLUSHED";
const BODY_BYTES: usize = 16;

/// Position in the logs. It may be the start of a log that does not exist yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FlushMark {
    pub(super) log: u64,
    pub(super) bytes: u64,
}

impl FlushMark {
    /// Overwrites the record in place, so that a power failure leaves the old one or the new one.
    pub(super) fn save(self, dir: &Path) -> Result<(), OpenError> {
        let path = dir.join(NAME);
        let mut record = [self.log.to_le_bytes(), self.bytes.to_le_bytes()].concat();
        record.extend(crc32fast::hash(&record).to_le_bytes());
        let file = OpenOptions::new().write(true).create(true).truncate(false).open(&path);
        file.and_then(|file| file.write_all_at(&record, 0)).map_err(io_error("write", &path))
    }

    pub(super) fn load(dir: &Path) -> Result<Self, OpenError> {
        let path = dir.join(NAME);
        let record = read(&path)?;
        let number = |at: usize| record.get(at..at + 8)?.try_into().ok().map(u64::from_le_bytes);
        let (Some(log), Some(bytes)) = (number(0), number(8)) else {
            return Err(damaged(&path, "is too short"));
        };
        if record[BODY_BYTES..] != crc32fast::hash(&record[..BODY_BYTES]).to_le_bytes() {
            return Err(damaged(&path, "fails its checksum"));
        }
        Ok(Self { log, bytes })
    }
}
