//! Detects that this member, or the rest of the cluster, has lost acknowledged log entries.
//!
//! Raft relies on disks that keep what they have acknowledged. An SD card may drop synced writes,
//! and an old copy of a data directory brings an old log back. A follower detects both from the
//! leader's messages:
//!
//! - The leader names an entry that is committed and that the follower has acknowledged. The
//!   follower's log must have it.
//! - An entry that is committed at a follower has the same index in the log of every later leader.
//! - A term has one leader. Members whose disks have lost their votes may elect another one.
//!
//! openraft compares nothing at or below the committed index: it assumes that these entries are the
//! leader's.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use proto::internal;
use proto::peer::AppendRequest;
use store::LogId;
use store::mutants::{Bug, injected};
use store::mvcc::Member;

use crate::raft::log::Log;
use crate::storage::store_handle::StoreHandle;

/// Compares a leader's messages with this member's log.
#[derive(Clone)]
pub struct LogCheck {
    log: Log,
    store_handle: Arc<StoreHandle>,
}

/// Two facts that cannot both hold unless a disk has lost synced writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Contradiction {
    /// This member has acknowledged an entry that its log does not hold.
    LostEntry { acknowledged: LogId, last: LogId },
    /// The leader has another entry where this member has a committed one.
    OtherHistory { committed: LogId, leader_entry: LogId },
    /// Another member leads in the term in which this member has followed `followed`.
    SecondLeader { term: u64, followed: u64 },
}

/// Start of every explanation. The leader looks for it in the error that answers its message.
pub const LOST_DATA: &str = "the disk of a member has lost acknowledged writes: ";

/// Marks the explanations in which the disk that has lost writes is not that of the member that stops.
pub const OTHERS_LOST_DATA: &str = "Most members continued from an older state";
const BEFORE_REVISION: &str = ", which has revision ";

/// Returns the revision of the member that has sent an explanation with [`OTHERS_LOST_DATA`].
pub fn revision_in(explanation: &str) -> Option<i64> {
    let (_, rest) = explanation.split_once(BEFORE_REVISION)?;
    rest.split('.').next()?.parse().ok()
}

impl Contradiction {
    /// Returns the message for operators. It is logged here and at the leader.
    pub fn explain(&self, id: u64, leader: u64, members: &[Member], revision: i64) -> String {
        let own = members.iter().find(|member| member.id == id);
        let name = own.map_or("this member", |own| &own.name);
        let urls = own.map_or("URL".to_owned(), |own| own.peer_urls.join(","));
        let named = |id: u64| match members.iter().find(|member| member.id == id) {
            Some(member) => format!("{} ({id:x})", member.name),
            None => format!("{id:x}"),
        };
        let leader = named(leader);
        let steps = crate::remedy::replace(&format!("{id:x}"), name, &urls);
        let replace = format!("replace {name}: {steps}");
        let choice = format!(
            "{OTHERS_LOST_DATA} while {name} was down. Nothing was \
             changed at {name}{BEFORE_REVISION}{revision}. If the data of the other members is right, {replace}. If the \
             data of {name} is right, stop all members and run kvd recover on {name}, which \
             discards the later writes of the others"
        );
        match self {
            Contradiction::LostEntry { acknowledged, last } => format!(
                "{LOST_DATA}{name} ({id:x}) has acknowledged entry {acknowledged} to the leader {leader}, and \
                 its log ends at {last} or has another one there. Its disk dropped what it had synced, or an \
                 old copy of its data directory was put back; {replace}"
            ),
            Contradiction::OtherHistory { committed, leader_entry } => format!(
                "{LOST_DATA}{name} ({id:x}) has the committed entry {committed}, and the leader {leader} has \
                 {leader_entry} there. {choice}"
            ),
            Contradiction::SecondLeader { term, followed } => format!(
                "{LOST_DATA}{name} ({id:x}) has followed the leader {} in term {term}, and {leader} leads in the \
                 same term. {choice}",
                named(*followed)
            ),
        }
    }
}

impl LogCheck {
    pub fn new(log: Log, store_handle: Arc<StoreHandle>) -> LogCheck {
        LogCheck { log, store_handle }
    }

    pub fn log(&self) -> &Log {
        &self.log
    }

    /// True if this member has taken part in a cluster.
    pub fn has_entries(&self) -> bool {
        self.log.last().index > 0
    }

    /// Checks a heartbeat or a message with entries.
    pub fn append(&self, request: &AppendRequest) -> Result<(), Contradiction> {
        if injected(Bug::IgnoresLostEntries) {
            return Ok(());
        }
        if let Some(acknowledged) = id(request.acknowledged) {
            self.check_acknowledged(acknowledged)?;
        }
        let entries = request.entries.iter().map(|it| LogId { term: it.term, index: it.index });
        let named = [id(request.committed), id(request.previous)];
        let (term, leader) =
            request.vote.as_ref().map_or((0, 0), |vote| (vote.term, vote.member_id));
        if let Some(followed) = self.log.leader()
            && term == self.log.term()
            && leader != followed
        {
            return Err(Contradiction::SecondLeader { term, followed });
        }
        self.check_committed(term, named.into_iter().flatten().chain(entries))
    }

    /// Checks the last entry that a snapshot covers. `term` is that of the leader that sends it.
    pub fn snapshot(
        &self,
        term: u64,
        applied: Option<internal::LogId>,
    ) -> Result<(), Contradiction> {
        self.check_committed(term, id(applied))
    }

    fn check_acknowledged(&self, acknowledged: LogId) -> Result<(), Contradiction> {
        let last = self.log.last();
        // An entry that was purged is covered by a snapshot file.
        let same = self.log.id_at(acknowledged.index).is_none_or(|stored| stored == acknowledged);
        match last.index >= acknowledged.index && same {
            true => Ok(()),
            false => Err(Contradiction::LostEntry { acknowledged, last }),
        }
    }

    /// Checks entries of a leader's log against the committed entries here. `term` is the leader's.
    fn check_committed(
        &self,
        term: u64,
        ids: impl IntoIterator<Item = LogId>,
    ) -> Result<(), Contradiction> {
        let committed = self.committed();
        let known = ids.into_iter().filter(|leader_entry| leader_entry.index <= committed.index);
        for leader_entry in known {
            let own = self.log.id_at(leader_entry.index);
            // Terms never decrease along the log. For an entry that was purged here, this is all
            // that can be checked.
            let same = own.map_or(leader_entry.term <= committed.term, |own| own == leader_entry);
            // A leader of an older term is deposed: its log may end with entries that were never
            // committed.
            if !same && term >= self.log.term() {
                let committed = own.unwrap_or(committed);
                return Err(Contradiction::OtherHistory { committed, leader_entry });
            }
        }
        Ok(())
    }

    /// The last entry that is known to be committed at this member.
    fn committed(&self) -> LogId {
        let applied = self.store_handle.load().applied();
        match self.log.committed_index() {
            index if index > applied.index => self.log.id_at(index).unwrap_or(applied),
            _ => applied,
        }
    }
}

/// The last entry that a follower has acknowledged to this member as the leader.
#[derive(Debug, Default)]
pub struct Acknowledged(Mutex<LastAcknowledged>);

#[derive(Clone, Copy, Debug, Default)]
struct LastAcknowledged {
    /// The leader's term. A follower may remove entries that it acknowledged to the leader of an
    /// older term.
    term: u64,
    entry: LogId,
}

impl Acknowledged {
    /// Records that the follower's log is the same as that of this term's leader up to `entry`.
    pub fn record(&self, term: u64, entry: LogId) {
        let mut last = self.lock();
        if (term, entry.index) > (last.term, last.entry.index) {
            *last = LastAcknowledged { term, entry };
        }
    }

    /// The last entry that is both acknowledged and committed. `committed` is the leader's last
    /// committed entry.
    pub fn committed(&self, term: u64, committed: LogId) -> Option<LogId> {
        let last = *self.lock();
        let entry = if last.entry.index <= committed.index { last.entry } else { committed };
        (last.term == term && entry.index > 0).then_some(entry)
    }

    fn lock(&self) -> MutexGuard<'_, LastAcknowledged> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn id(message: Option<internal::LogId>) -> Option<LogId> {
    let internal::LogId { term, index } = message?;
    (index > 0).then_some(LogId { term, index })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use proto::internal::Vote;
    use store::boot::{self, StatePaths};
    use store::datadir::DataDir;
    use store::disk::RealDisk;
    use store::mvcc::StoreOptions;
    use store::wal::{Wal, WalOptions};

    use super::*;
    use crate::raft::types::encode_payload;

    const fn entry(term: u64, index: u64) -> LogId {
        LogId { term, index }
    }

    fn message(LogId { term, index }: LogId) -> Option<internal::LogId> {
        Some(internal::LogId { term, index })
    }

    /// Runs a test with a follower in term 3. It has the entries 2-1, 2-2, 3-3, 3-4 and 3-5. The
    /// first one is purged, and the first four are committed.
    fn with_follower(test: impl FnOnce(&LogCheck)) {
        let folder = tempfile::tempdir().expect("a folder");
        let data_dir = DataDir::open(folder.path().join("data")).expect("a data directory");
        let options = WalOptions::new(|fatal| panic!("{fatal}"));
        let (wal, _) = Wal::open(Arc::new(RealDisk), &data_dir.wal(), options).expect("a log");
        let payload = encode_payload(&openraft::EntryPayload::Blank);
        let ids = [entry(2, 1), entry(2, 2), entry(3, 3), entry(3, 4), entry(3, 5)];
        wal.append(ids.map(|id| (id, payload.clone())).into(), Box::new(|_| {}));
        wal.save_committed(entry(3, 4));
        wal.purge(entry(2, 1));
        let options = boot::Options {
            store: StoreOptions::default(),
            engine: Default::default(),
            stall: crate::storage::ENGINE_STALL_TIMEOUT,
        };
        let (store, _) = boot::open(&StatePaths::of(&data_dir), None, &options).expect("a store");
        let log = Log::new(wal.clone(), Some(openraft::vote::Vote::new_committed(3, 8)), None);
        test(&LogCheck::new(log, Arc::new(StoreHandle::new(store))));
        wal.close();
    }

    fn request(term: u64) -> AppendRequest {
        let vote = Some(Vote { term, member_id: 8, committed: true });
        AppendRequest { vote, ..AppendRequest::default() }
    }

    #[test]
    fn a_missing_acknowledged_entry_is_detected() {
        with_follower(|check| {
            for (acknowledged, is_stored) in [
                (entry(2, 1), true),
                (entry(2, 2), true),
                (entry(3, 5), true),
                (entry(3, 6), false),
                (entry(3, 2), false),
            ] {
                let request = AppendRequest { acknowledged: message(acknowledged), ..request(3) };
                let lost = Contradiction::LostEntry { acknowledged, last: entry(3, 5) };
                assert_eq!(check.append(&request), if is_stored { Ok(()) } else { Err(lost) });
            }
        });
    }

    #[test]
    fn a_second_leader_in_a_term_is_detected() {
        with_follower(|check| {
            let from = |term, member_id| {
                let vote = Some(Vote { term, member_id, committed: true });
                check.append(&AppendRequest { vote, ..AppendRequest::default() })
            };
            assert_eq!([from(3, 8), from(2, 7), from(4, 7)], [Ok(()); 3]);
            assert_eq!(from(3, 7), Err(Contradiction::SecondLeader { term: 3, followed: 8 }));
        });
    }

    #[test]
    fn a_leader_without_committed_entries_is_detected() {
        with_follower(|check| {
            for (term, leader_entry, committed) in [
                (4, entry(2, 2), None),
                (4, entry(3, 4), None),
                // The follower removes its entry 3-5, which was never committed.
                (4, entry(4, 5), None),
                (4, entry(4, 4), Some(entry(3, 4))),
                (4, entry(4, 3), Some(entry(3, 3))),
                (3, entry(2, 3), Some(entry(3, 3))),
                // Deposed, with entries that were never committed.
                (2, entry(2, 3), None),
            ] {
                let other = committed
                    .map(|own| Contradiction::OtherHistory { committed: own, leader_entry });
                let expected = other.map_or(Ok(()), Err);
                let previous = AppendRequest { previous: message(leader_entry), ..request(term) };
                assert_eq!(check.append(&previous), expected, "{term} {leader_entry}");
                let committed = AppendRequest { committed: message(leader_entry), ..request(term) };
                assert_eq!(check.append(&committed), expected, "{term} {leader_entry}");
                assert_eq!(
                    check.snapshot(term, message(leader_entry)),
                    expected,
                    "{term} {leader_entry}"
                );
                let LogId { term: entry_term, index } = leader_entry;
                let entries =
                    vec![proto::peer::Entry { term: entry_term, index, ..Default::default() }];
                let entries = AppendRequest { entries, ..request(term) };
                assert_eq!(check.append(&entries), expected, "{term} {leader_entry}");
            }
        });
    }

    #[test]
    fn only_entries_acknowledged_in_the_current_term_are_checked() {
        let acknowledged = Acknowledged::default();
        assert_eq!(acknowledged.committed(3, entry(3, 9)), None);
        acknowledged.record(3, entry(3, 5));
        acknowledged.record(3, entry(3, 4));
        assert_eq!(acknowledged.committed(3, entry(3, 9)), Some(entry(3, 5)));
        assert_eq!(acknowledged.committed(3, entry(2, 2)), Some(entry(2, 2)));
        assert_eq!(acknowledged.committed(3, entry(0, 0)), None);
        assert_eq!(acknowledged.committed(4, entry(4, 9)), None, "it may have been removed since");
        acknowledged.record(4, entry(3, 3));
        assert_eq!(acknowledged.committed(4, entry(4, 9)), Some(entry(3, 3)));
        acknowledged.record(3, entry(3, 8));
        assert_eq!(acknowledged.committed(4, entry(4, 9)), Some(entry(3, 3)));
    }
}
