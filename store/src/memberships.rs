//! Finds the members of a cluster in a member's state and in the log that follows it, without applying
//! that log.

use proto::internal::Membership;

use crate::Fatal;
use crate::entry::{Entry, MEMBERSHIP};
use crate::mvcc::Store;
use crate::wal::{ReadableRecord, Wal};

/// Number of bytes of entries that are read at a time.
const READ_BYTES: usize = 4 << 20;

/// Memberships that may be in force, oldest first, each with the index of its entry.
pub struct Memberships(Vec<(u64, Membership)>);

impl Memberships {
    /// Reads the state and the entries after it.
    pub fn read(store: &Store, wal: &Wal) -> Result<Self, Fatal> {
        let mut memberships = Self::of(store);
        let end = wal.last().map_or(0, |last| last.index + 1);
        let purged = wal.purged().map_or(0, |purged| purged.index);
        let mut next = store.applied().index.max(purged) + 1;
        while next < end {
            for (id, payload) in wal.read(next, end, READ_BYTES)? {
                memberships.add_record(ReadableRecord::Entry(id, &payload));
                next = id.index + 1;
            }
        }
        Ok(memberships)
    }

    /// Begins with the state alone, for a log that has to be read record by record.
    pub(crate) fn of(store: &Store) -> Self {
        Self(store.membership().into_iter().map(|(at, members)| (at.index, members)).collect())
    }

    pub(crate) fn add_record(&mut self, record: ReadableRecord<'_>) {
        match record {
            ReadableRecord::Truncate(last) => self.0.retain(|(index, _)| *index <= last),
            ReadableRecord::Entry(id, payload) => {
                if payload.first() == Some(&MEMBERSHIP)
                    && let Ok(Entry::Membership(members)) = Entry::decode(payload)
                {
                    self.0.push((id.index, members));
                }
            }
        }
    }

    /// Returns the last membership, committed or not. It is empty before the first entry.
    pub fn newest(mut self) -> Membership {
        self.0.pop().map(|(_, members)| members).unwrap_or_default()
    }

    /// Returns the largest membership that may be in force: the last committed one, or any after
    /// it.
    pub(crate) fn largest(mut self, committed: u64) -> Option<Membership> {
        let first = self.0.iter().rposition(|(index, _)| *index <= committed).unwrap_or(0);
        let last = self.0.drain(first..).map(|(_, members)| members);
        last.max_by_key(|members| members.nodes.len())
    }
}
