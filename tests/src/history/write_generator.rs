//! Generates random writes: puts, guarded puts, deletions and transactions. No value is written
//! twice.

use std::collections::BTreeMap;
use std::time::Duration;

use rand::Rng;
use rand::rngs::StdRng;

use crate::history::data::{Guard, Key, Operation, Value, Write};

/// Number of clients, and their calls.
#[derive(Clone, Copy, Debug)]
pub struct ClientOptions {
    pub writers: u64,
    pub readers: u64,
    /// Index of a member, and number of additional readers that always use this member, even if it
    /// does not answer.
    pub bound_readers: (usize, u64),
    pub keys: Key,
    pub compact: bool,
    /// Percentage of writes that only delete. With 0, transactions delete nothing either.
    pub deletions: u32,
    /// Pause of a client between two calls.
    pub pause: Duration,
    /// True if there is only one member. Its failures are recorded until the first fault is
    /// announced.
    pub is_single_member: bool,
}

impl Default for ClientOptions {
    fn default() -> Self {
        Self {
            writers: 6,
            readers: 2,
            bound_readers: (0, 0),
            keys: 300,
            compact: true,
            deletions: 10,
            pause: Duration::ZERO,
            is_single_member: false,
        }
    }
}

/// Generates the writes of one client.
pub struct WriteGenerator {
    rng: StdRng,
    options: ClientOptions,
    /// Revision of the last write of each key, as far as this client has written it. Used in
    /// guards.
    modified: BTreeMap<Key, i64>,
}

impl WriteGenerator {
    pub fn new(options: ClientOptions, rng: StdRng) -> Self {
        Self { rng, options, modified: BTreeMap::new() }
    }

    /// Returns the next write, which the caller has to send.
    pub fn write(&mut self, id: u64, floor: i64) -> Write {
        let (guard, operations) = self.draw(id);
        Write { guard, ..Write::new(id, operations, floor) }
    }

    fn draw(&mut self, id: u64) -> (Option<Guard>, Vec<Operation>) {
        let first = self.rng.random_range(0..self.options.keys);
        if self.rng.random_range(0..100) < self.options.deletions {
            let more = if self.rng.random_bool(0.3) { self.rng.random_range(1..8) } else { 0 };
            return (None, vec![Operation::Delete { first, last: first + more }]);
        }
        match self.rng.random_range(0..100) {
            0..60 => (None, vec![self.put(id, 0, first)]),
            60..75 => {
                let modified = self.modified.get(&first).copied().unwrap_or(0);
                (Some(Guard { key: first, modified }), vec![self.put(id, 0, first)])
            }
            _ => {
                let keys = self.options.keys;
                let count = self.rng.random_range(2..7);
                let mut operations = vec![self.put(id, 0, first)];
                for index in 1..count {
                    let key = (first + u32::from(index) * 7) % keys;
                    operations.push(
                        match self.options.deletions > 0 && self.rng.random_bool(0.25) {
                            true => Operation::Delete { first: key, last: key },
                            false => self.put(id, index, key),
                        },
                    );
                }
                (None, operations)
            }
        }
    }

    fn put(&mut self, write: u64, operation: u16, key: Key) -> Operation {
        let bytes = match self.rng.random_range(0..100) {
            0..70 => self.rng.random_range(20..300),
            70..92 => self.rng.random_range(300..3000),
            _ => self.rng.random_range(3000..20_000),
        };
        Operation::Put { key, value: Value { write, operation, bytes } }
    }

    /// Records the revision at which a write of this client was answered.
    pub fn record_revision(&mut self, write: &Write, at: i64) {
        for operation in &write.operations {
            match operation {
                Operation::Put { key, .. } => self.modified.insert(*key, at),
                Operation::Delete { first, .. } => self.modified.remove(first),
            };
        }
    }
}
