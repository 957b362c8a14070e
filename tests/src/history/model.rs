//! The checker's model of the store: a map, and the effect of each write. With it, correct
//! histories are generated without a server.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use serde::{Deserialize, Serialize};

use crate::history::data::{
    Entry, Event, Guard, Key, Moment, Operation, Outcome, Read, Revision, Round, Write,
};
use crate::history::write_generator::{ClientOptions, WriteGenerator};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct State {
    keys: BTreeMap<Key, Entry>,
}

impl State {
    /// Returns the keys of a range, both ends included.
    pub fn range(&self, (first, last): (Key, Key)) -> Vec<(Key, Entry)> {
        self.keys.range(first..=last).map(|(key, entry)| (*key, *entry)).collect()
    }

    pub fn holds(&self, guard: Guard) -> bool {
        let modified = self.keys.get(&guard.key).map_or(0, |entry| entry.modified);
        modified == guard.modified
    }

    /// Returns the events that `write` causes if it is applied at the given revision.
    pub fn effect(&self, write: &Write, revision: i64) -> Vec<Event> {
        if write.guard.is_some_and(|guard| !self.holds(guard)) {
            return Vec::new();
        }
        let mut events = Vec::new();
        for operation in &write.operations {
            match *operation {
                Operation::Put { key, value } => {
                    let before = self.keys.get(&key);
                    let entry = Entry {
                        value,
                        create: before.map_or(revision, |entry| entry.create),
                        modified: revision,
                        version: before.map_or(1, |entry| entry.version + 1),
                    };
                    events.push(Event { key, put: Some(entry) });
                }
                Operation::Delete { first, last } => {
                    let deleted = self.keys.range(first..=last);
                    events.extend(deleted.map(|(key, _)| Event { key: *key, put: None }));
                }
            }
        }
        events
    }

    pub fn apply(&mut self, revision: &Revision) {
        for event in &revision.events {
            match event.put {
                Some(entry) => self.keys.insert(event.key, entry),
                None => self.keys.remove(&event.key),
            };
        }
    }
}

/// Number of concurrent clients of [`synthetic_history`], and the distance of their calls.
const CLIENTS: i64 = 8;
const CALL_NANOS: u64 = 1_000_000;
const KEYS: Key = 5000;

/// Generates a history in which concurrent clients send as many reads as writes.
pub fn synthetic_history(calls: u64, seed: u64) -> Round {
    let mut rng = StdRng::seed_from_u64(seed);
    let options = ClientOptions { keys: KEYS, ..ClientOptions::default() };
    let mut generator = WriteGenerator::new(options, StdRng::seed_from_u64(seed + 1));
    let mut server = ModelServer::new();
    for call in 0..calls {
        // The call was sent while others were in flight, so its floor is older than the newest
        // revision.
        let early = rng.random_range(0..CLIENTS);
        let floor = (server.revision - early).max(1);
        let now = (call + CLIENTS as u64) * CALL_NANOS;
        let (sent, ended) = (Moment(now - early as u64 * CALL_NANOS), Moment(now));
        if call % 2 == 0 {
            let first = rng.random_range(0..KEYS);
            server.read(first, first + rng.random_range(0..10));
            let read = server.round.reads.last_mut().expect("it was just made");
            (read.sent, read.answered, read.floor) = (sent, ended, floor);
        } else {
            let drawn = generator.write(server.next_id, floor);
            server.write(drawn.guard, drawn.operations);
            let write = server.round.writes.last_mut().expect("it was just made");
            (write.sent, write.ended, write.floor) = (sent, Some(ended), floor);
            if let Outcome::Applied(at) = write.outcome {
                generator.record_revision(write, at);
            }
        }
    }
    server.end_round()
}

/// A model of a correct store, with the history of its clients.
pub struct ModelServer {
    pub(super) state: State,
    pub(super) revision: i64,
    /// All revisions from the beginning.
    all: Vec<Revision>,
    pub(super) compacted: i64,
    pub(super) round: Round,
    pub(super) next_id: u64,
}

impl ModelServer {
    pub(super) fn new() -> Self {
        let (state, round) = (State::default(), Round::default());
        Self { state, revision: 1, all: Vec::new(), compacted: 0, round, next_id: 1 }
    }

    pub(super) fn write(&mut self, guard: Option<Guard>, operations: Vec<Operation>) -> u64 {
        let id = self.next_id;
        self.next_id += 1;
        let mut write = Write { guard, ..Write::new(id, operations, self.revision) };
        let events = self.state.effect(&write, self.revision + 1);
        write.end(match events.is_empty() {
            true => Outcome::Nothing(self.revision),
            false => {
                self.revision += 1;
                let revision = Revision { number: self.revision, events };
                self.state.apply(&revision);
                self.all.push(revision.clone());
                self.round.live.push(revision);
                Outcome::Applied(self.revision)
            }
        });
        self.round.writes.push(write);
        id
    }

    pub(super) fn read(&mut self, first: Key, last: Key) {
        self.round.reads.push(Read {
            member: Some(0),
            range: (first, last),
            at: None,
            is_linearizable: true,
            sent: Moment::now(),
            answered: Moment::now(),
            floor: self.revision,
            revision: self.revision,
            found: self.state.range((first, last)),
        });
    }

    /// Returns the round, with the data that a check reads at its end.
    pub(super) fn end_round(&mut self) -> Round {
        let mut round = std::mem::take(&mut self.round);
        let from = |revision: &&Revision| revision.number >= self.compacted.max(2);
        round.replayed = self.all.iter().filter(from).cloned().collect();
        (round.compacted, round.fence) = (self.compacted, self.revision);
        round
    }
}
