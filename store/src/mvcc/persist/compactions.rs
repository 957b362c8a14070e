//! The compactions whose rows are not all removed yet, and the hashes of the newest ones.

use std::collections::VecDeque;

use prost::Message;

pub(crate) const HASHES_KEPT: usize = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HashKv {
    /// CRC-32C.
    pub hash: u32,
    pub compact_revision: i64,
    pub hash_revision: i64,
    /// True for the hash of a compaction at `hash_revision`. It covers other rows than a plain
    /// `HashKV` if no key is live there.
    pub is_of_compaction: bool,
}

/// Hash of one of the newest compactions, as stored in the meta row and in snapshot files. It
/// cannot be taken again after a restart, because some of its rows may be removed.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct CompactionHash {
    /// The compaction watermark before this compaction.
    #[prost(int64, tag = "1")]
    pub previous: i64,
    #[prost(int64, tag = "2")]
    pub revision: i64,
    /// Absent until it is taken, which is before rows are removed.
    #[prost(uint32, optional, tag = "3")]
    pub hash: Option<u32>,
}

impl CompactionHash {
    pub(crate) fn taken(&self) -> Option<HashKv> {
        Some(HashKv {
            hash: self.hash?,
            compact_revision: self.previous,
            hash_revision: self.revision,
            is_of_compaction: true,
        })
    }
}

impl From<&HashKv> for CompactionHash {
    fn from(hash: &HashKv) -> Self {
        Self {
            previous: hash.compact_revision,
            revision: hash.hash_revision,
            hash: Some(hash.hash),
        }
    }
}

/// Compactions whose rows are not all removed yet, oldest first.
#[derive(Debug, Default)]
pub(crate) struct PendingCompactions(pub(super) VecDeque<CompactionJob>);

#[derive(Clone, Copy, Debug)]
pub(crate) struct CompactionJob {
    pub(crate) previous: i64,
    pub(crate) target: i64,
    /// The hash must be taken before the rows are removed.
    pub(crate) hashed: bool,
}

impl PendingCompactions {
    /// Returns the compactions that a restart interrupted.
    pub(crate) fn resumed(finished: i64, compacted: i64, known: &[CompactionHash]) -> Self {
        if finished >= compacted {
            return Self::default();
        }
        let unhashed = known.iter().filter(|it| it.hash.is_none());
        let job = |it: &CompactionHash| CompactionJob {
            previous: it.previous,
            target: it.revision,
            hashed: true,
        };
        let mut jobs: VecDeque<CompactionJob> = unhashed.map(job).collect();
        if jobs.is_empty() {
            // Some rows may be removed already, so the hash cannot be taken.
            jobs.push_back(CompactionJob { previous: finished, target: compacted, hashed: false });
        }
        Self(jobs)
    }

    /// Adds a compaction. It is not merged with pending ones, because members compare the hash of
    /// each.
    pub(crate) fn push(&mut self, previous: i64, target: i64) {
        self.0.push_back(CompactionJob { previous, target, hashed: true });
        if self.0.len() > HASHES_KEPT + 1 {
            // The second compaction has not begun, and its hash would be discarded before the last
            // one is taken. The next compaction removes its rows, too.
            self.0.remove(1);
        }
    }

    /// Returns the compactions whose hash is not taken yet.
    pub(crate) fn unhashed(
        &self,
        taken: &VecDeque<HashKv>,
    ) -> impl Iterator<Item = CompactionHash> {
        let is_taken =
            |job: &&CompactionJob| taken.iter().any(|hash| hash.hash_revision == job.target);
        let jobs = self.0.iter().filter(|job| job.hashed).filter(move |job| !is_taken(job));
        jobs.map(|job| CompactionHash { previous: job.previous, revision: job.target, hash: None })
    }

    /// Returns the watermark before the compaction at `target`, from which its hash is taken.
    /// `None` if that compaction is complete or has no hash.
    pub(crate) fn hashed_from(&self, target: i64) -> Option<i64> {
        let job = self.0.iter().find(|job| job.hashed && job.target == target)?;
        Some(job.previous)
    }
}
