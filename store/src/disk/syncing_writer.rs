//! Writes large files without delaying the syncs of the log for long.

use std::fs::File;
use std::io::{self, Write};

/// Bytes after which a large file is synced. A sync of the log waits for all that the disk has in its
/// queue, and an SD card with 20 MB/s writes this much in 50 ms.
pub const UNSYNCED_BYTES_MAX: u64 = 1 << 20;

/// Syncs its file after each [`UNSYNCED_BYTES_MAX`]. The caller syncs the rest, if it has to be durable.
pub struct SyncingWriter {
    file: File,
    unsynced_bytes: u64,
}

impl SyncingWriter {
    pub fn new(file: File) -> Self {
        Self { file, unsynced_bytes: 0 }
    }

    pub fn file(&self) -> &File {
        &self.file
    }

    pub fn into_file(self) -> File {
        self.file
    }
}

impl Write for SyncingWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.unsynced_bytes == UNSYNCED_BYTES_MAX {
            self.file.sync_data()?;
            self.unsynced_bytes = 0;
        }
        let room = (UNSYNCED_BYTES_MAX - self.unsynced_bytes) as usize;
        let written = self.file.write(&bytes[..bytes.len().min(room)])?;
        self.unsynced_bytes += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
