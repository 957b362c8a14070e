//! Checks inside the members, at each step: a term has one leader, all members apply the same entry
//! at an index, and they have the same state after it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use base::panics::lock;
use server::observer::Observer;
use store::LogId;
use store::mvcc::{ApplyResult, Member, Store};

/// What the members have reported, and the fault that was found. All processes share it.
#[derive(Clone, Default)]
pub struct Ledger(Arc<Mutex<Records>>);

#[derive(Default)]
struct Records {
    /// Name of the leader's machine, by term.
    leaders: BTreeMap<u64, String>,
    /// The first report of each index, with the name of its machine.
    entries: BTreeMap<u64, (AppliedEntry, String)>,
    /// Last index that each machine has applied.
    applied: BTreeMap<String, u64>,
    fault: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct AppliedEntry {
    id: LogId,
    command_hash: u32,
    state: State,
}

/// The state after an entry. Each change of a key is an event, so members with the same events have
/// the same keys, unless they have lost some: then the sizes differ.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct State {
    revision: i64,
    compacted: i64,
    keys: u64,
    live_bytes: u64,
    events_hash: u32,
    leases_hash: u32,
    members_hash: u32,
    auth_revision: u64,
}

impl Records {
    fn add_leader(&mut self, name: &str, term: u64) -> Result<(), String> {
        let first = self.leaders.entry(term).or_insert_with(|| name.to_owned());
        if first == name {
            Ok(())
        } else {
            Err(format!("two leaders in term {term}: {first} and {name}"))
        }
    }

    fn add_entry(&mut self, name: &str, entry: AppliedEntry) -> Result<(), String> {
        let id = entry.id;
        self.applied.insert(name.to_owned(), id.index);
        let (first, by) = self.entries.entry(id.index).or_insert_with(|| (entry, name.to_owned()));
        if (first.id, first.command_hash) != (id, entry.command_hash) {
            return Err(format!(
                "committed entries differ: {by} applied {}, {name} another {id}",
                first.id
            ));
        }
        if first.state != entry.state {
            let (first, own) = (first.state, entry.state);
            return Err(format!(
                "states differ after {id}: {by} has {first:?}, {name} has {own:?}"
            ));
        }
        Ok(())
    }
}

impl Ledger {
    /// Records a fault, and ends the run.
    pub fn fail(&self, fault: String) -> ! {
        os::trace(&fault);
        lock(&self.0).fault = Some(fault);
        os::end_run()
    }

    pub fn fault(&self) -> Option<String> {
        lock(&self.0).fault.clone()
    }

    /// Returns the newest term that had a leader, and the name of that leader.
    pub fn leader(&self) -> Option<(u64, String)> {
        lock(&self.0).leaders.last_key_value().map(|(term, name)| (*term, name.clone()))
    }

    /// Returns the last entry that any member has applied.
    pub fn last_applied(&self) -> LogId {
        lock(&self.0).entries.values().next_back().map(|(entry, _)| entry.id).unwrap_or_default()
    }

    pub fn applied_by(&self, name: &str) -> u64 {
        lock(&self.0).applied.get(name).copied().unwrap_or(0)
    }

    /// Returns the observer for the process of a machine. If `is_verbose`, it traces each entry.
    pub fn observer(&self, name: &str, is_verbose: bool) -> impl Observer + use<> {
        MemberObserver { ledger: self.clone(), name: name.to_owned(), is_verbose }
    }

    fn check(&self, add: impl FnOnce(&mut Records) -> Result<(), String>) {
        let result = add(&mut lock(&self.0));
        result.unwrap_or_else(|fault| self.fail(fault));
    }
}

struct MemberObserver {
    ledger: Ledger,
    name: String,
    is_verbose: bool,
}

fn hash<T: AsRef<[u8]>>(parts: impl IntoIterator<Item = T>) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    parts.into_iter().for_each(|part| hasher.update(part.as_ref()));
    hasher.finalize()
}

/// The order of the table is not a part of the state.
fn members_hash(store: &Store) -> u32 {
    let hash_of = |member: &Member| {
        let numbers = [member.id, member.log, member.is_learner.into()].map(u64::to_le_bytes);
        let texts = member.peer_urls.iter().chain(&member.client_urls).chain([&member.name]);
        hash(numbers.iter().map(|number| &number[..]).chain(texts.map(String::as_bytes)))
    };
    store.members().iter().map(hash_of).fold(0, u32::wrapping_add)
}

impl Observer for MemberObserver {
    fn leads(&self, term: u64) {
        self.ledger.check(|records| records.add_leader(&self.name, term));
    }

    fn applied(&self, id: LogId, command: &[u8], result: &ApplyResult, store: &Store) {
        let events = result.events.iter().flat_map(|revision| &revision.events);
        let (sizes, leases) = (store.sizes(), store.leases());
        let state = State {
            revision: store.revision(),
            compacted: store.compacted(),
            keys: sizes.keys,
            live_bytes: sizes.live_bytes,
            events_hash: hash(events.map(|event| event.kv.as_bytes())),
            leases_hash: hash(
                leases.iter().flat_map(|it| [it.id, it.ttl, it.remaining]).map(i64::to_le_bytes),
            ),
            members_hash: members_hash(store),
            auth_revision: store.auth().revision(),
        };
        if self.is_verbose {
            os::trace(&format!("-- applied {id}, revision {}", state.revision));
        }
        let entry = AppliedEntry { id, command_hash: hash([command]), state };
        self.ledger.check(|records| records.add_entry(&self.name, entry));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ENTRY: AppliedEntry = AppliedEntry {
        id: LogId { term: 2, index: 7 },
        command_hash: 1,
        state: State {
            revision: 5,
            compacted: -1,
            keys: 3,
            live_bytes: 90,
            events_hash: 2,
            leases_hash: 3,
            members_hash: 4,
            auth_revision: 1,
        },
    };

    #[test]
    fn a_second_leader_of_a_term_is_a_fault() {
        let mut records = Records::default();
        for (name, term) in [("n1", 1), ("n2", 2), ("n1", 1)] {
            assert_eq!(records.add_leader(name, term), Ok(()));
        }
        assert_eq!(records.add_leader("n3", 2).unwrap_err(), "two leaders in term 2: n2 and n3");
    }

    #[test]
    fn another_entry_or_state_at_an_index_is_a_fault() {
        let mut records = Records::default();
        assert_eq!(["n1", "n2"].map(|name| records.add_entry(name, ENTRY)), [Ok(()), Ok(())]);
        for (other, fault) in [
            (AppliedEntry { id: LogId { term: 3, index: 7 }, ..ENTRY }, "committed entries differ"),
            (AppliedEntry { command_hash: 9, ..ENTRY }, "committed entries differ"),
            (AppliedEntry { state: State { keys: 2, ..ENTRY.state }, ..ENTRY }, "states differ"),
        ] {
            assert!(records.add_entry("n3", other).unwrap_err().starts_with(fault));
        }
    }
}
