//! Makes the log continue after a snapshot file that an earlier process received but did not
//! install.
//!
//! A file gets its name only once it is synced and verified, and it has only committed entries. So
//! from then on the member has that state, no matter when the process ended: the log continues
//! after it, and an older engine is rebuilt from it.
//!
//! A snapshot file that no leader can have sent proves that the log is older than the files beside it.

use std::path::PathBuf;

use prost::Message as _;
use proto::internal::Vote;

use super::StatePaths;
use crate::snapshot::{self, Checksum};
use crate::wal::{Recovered, Wal};
use crate::{Fatal, LogId};

/// The newest snapshot file, if it is intact and the log does not have its last entry.
pub struct SnapshotAhead {
    pub applied: LogId,
    path: PathBuf,
    log_end: LogId,
    log_term: u64,
    voters: Vec<u64>,
}

impl SnapshotAhead {
    /// A log without a vote is new, or was made after a loss: no file counts as ahead of it.
    ///
    /// # Errors
    /// If the directory or the file cannot be read. A damaged file is left to [`open`](super::open).
    pub fn find(
        paths: &StatePaths,
        wal: &Wal,
        recovered: &Recovered,
    ) -> Result<Option<Self>, Fatal> {
        let Some(vote) = &recovered.vote else { return Ok(None) };
        let Some((applied, path)) = snapshot::list(&paths.snap)?.into_iter().next() else {
            return Ok(None);
        };
        if log_contains(wal, applied)? {
            return Ok(None);
        }
        let file = match snapshot::open_listed(&path, applied, Checksum::Verify) {
            Err(Fatal::Damaged { .. }) => return Ok(None),
            opened => opened?,
        };

        let configs = file.state().membership.iter().flat_map(|(_, members)| &members.configs);
        Ok(Some(Self {
            applied,
            path,
            log_end: wal.last().unwrap_or_default(),
            log_term: Vote::decode(&vote[..]).unwrap_or_default().term,
            voters: configs.flat_map(|set| &set.ids).copied().collect(),
        }))
    }

    pub fn is_of_only_voter(&self, member_id: u64) -> bool {
        self.voters == [member_id]
    }

    /// Describes the contradiction if no leader can have sent the file. The only voter is its own leader,
    /// and any other member saves a leader's term before it accepts a file from that leader.
    pub fn contradiction(&self, member_id: u64) -> Option<String> {
        let is_impossible = self.is_of_only_voter(member_id) || self.applied.term > self.log_term;
        is_impossible.then(|| {
            format!(
                "the member's files are from two different moments: the log ends at entry {}, but {} has \
                 entry {}",
                self.log_end,
                self.path.display(),
                self.applied
            )
        })
    }

    /// Makes the log continue after the file. To be called before [`open`](super::open).
    pub fn adopt(self, wal: &Wal) {
        tracing::warn!(
            log = %self.log_end,
            snapshot = %self.applied,
            "the log ends before the newest snapshot file; continuing from that snapshot"
        );
        // Entries that are left there come from a leader that never committed them.
        wal.truncate_after(self.applied.index - 1);
        wal.purge(self.applied);
    }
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
