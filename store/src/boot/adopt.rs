//! Makes the log continue after a snapshot file that an earlier process received but did not
//! install.
//!
//! A file gets its name only once it is synced and verified, and it has only committed entries. So
//! from then on the member has that state, no matter when the process ended: the log continues
//! after it, and an older engine is rebuilt from it.

use std::path::Path;

use super::StatePaths;
use crate::snapshot::{self, Checksum};
use crate::wal::{Recovered, Wal};
use crate::{Fatal, LogId};

/// Makes the log continue after the newest snapshot file, if the log does not have the file's last
/// entry. To be called before [`open`](super::open). A log without a vote is new, or was made after
/// a loss: it adopts nothing.
///
/// # Errors
/// If the directory or the file cannot be read. A damaged file is left to [`open`](super::open).
pub fn adopt_snapshot(paths: &StatePaths, wal: &Wal, recovered: &Recovered) -> Result<(), Fatal> {
    if recovered.vote.is_none() {
        return Ok(());
    }
    let Some((applied, path)) = snapshot::list(&paths.snap)?.into_iter().next() else {
        return Ok(());
    };
    if log_contains(wal, applied)? || !is_intact(&path, applied)? {
        return Ok(());
    }
    let last = wal.last().unwrap_or_default();
    tracing::warn!(
        log = %last,
        snapshot = %applied,
        "the log ends before the newest snapshot file; continuing from that snapshot"
    );
    // Entries that are left there come from a leader that never committed them.
    wal.truncate_after(applied.index - 1);
    wal.purge(applied);
    Ok(())
}

/// True if the log has the entry, or had it before a purge.
fn log_contains(wal: &Wal, id: LogId) -> Result<bool, Fatal> {
    if wal.purged().is_some_and(|purged| purged.index >= id.index) {
        return Ok(true);
    }
    // A file never replaces committed entries. An entry that is not committed may have a newer term
    // than the one that replaces it (figure 8 of the Raft paper).
    Ok(wal
        .log_id(id.index)?
        .is_some_and(|logged| logged == id || id.index <= wal.committed_index()))
}

fn is_intact(path: &Path, applied: LogId) -> Result<bool, Fatal> {
    match snapshot::open_listed(path, applied, Checksum::Verify) {
        Ok(_) => Ok(true),
        Err(Fatal::Damaged { .. }) => Ok(false),
        Err(other) => Err(other),
    }
}
