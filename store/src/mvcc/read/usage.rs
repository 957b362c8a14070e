//! Usage by key prefix: keys, bytes, and recent writes.
//!
//! No counters are kept per prefix, so the names of keys cost no memory, whatever they are. The
//! leaves of the index have the sums of their keys, which each change updates. A walk adds them up
//! for the levels below any prefix. It reads single keys only where a leaf has keys of two levels,
//! and where a leaf has writes that are to be counted: their records are in the index, too.
//!
//! A name is divided into levels after each slash. A slash at the very beginning of a level does
//! not end it, so that `/registry/` is one level and not two.

use std::cmp::Reverse;
use std::ops::ControlFlow;
use std::sync::Arc;

use proto::etcdserverpb::ResponseHeader;
use proto::kvdpb::prefixes_request::Order;
use proto::kvdpb::{PrefixUsage, PrefixesRequest, PrefixesResponse};

use crate::mvcc::index::key_list::KeyParts;
use crate::mvcc::index::leaf::Leaf;
use crate::mvcc::index::slot::Slot;
use crate::mvcc::index::{IndexVisitor, LeafAction};
use crate::mvcc::pins::Pin;
use crate::mvcc::store::Step;
use crate::mvcc::{Store, span_end};
use crate::thresholds;

/// Maximum number of levels and keys in a response, and of the bytes that the name of each adds to
/// the prefix.
const PREFIXES_MAX: usize = 1000;
const NAME_BYTES_MAX: usize = 1024;
/// Maximum depth of levels.
const DEPTH_MAX: u32 = 16;
/// Maximum number of revisions whose writes are counted. They may all have changed one key, whose
/// records are read in one step.
const REVISIONS_MAX: i64 = 1 << 18;

/// Sums over prefixes in progress; see [`Store::usage`].
pub struct UsageRead {
    store: Arc<Store>,
    walk: UsageVisitor,
    next: Vec<u8>,
    end: Vec<u8>,
    _pin: Pin,
}

impl Store {
    /// Begins to add up what is below a prefix. A key that changes meanwhile may count as it was or
    /// as it is. Writes are counted up to the current revision.
    pub fn usage(self: &Arc<Self>, request: &PrefixesRequest) -> UsageRead {
        let state = self.state();
        let written_after = match request.written_after {
            ..=0 => state.revision,
            // All records above the watermark still exist, and the pin keeps them.
            after => after.max(state.compacted).max(state.revision - REVISIONS_MAX),
        };
        let walk = UsageVisitor::new(request, written_after, state.revision);
        let (next, end) = prefix_range(&request.prefix);
        UsageRead { store: self.clone(), walk, next, end, _pin: self.pin(state.compacted) }
    }
}

impl UsageRead {
    /// Does a bounded step of work. Callers yield between two calls.
    pub fn step(&mut self) -> Step<PrefixesResponse> {
        self.walk.budget = thresholds().step_keys;
        let end = span_end(&self.end);
        let next = self.store.state().index.walk(&self.next, end, &mut self.walk);
        match next {
            Some(next) => {
                self.next = next;
                Step::More
            }
            None => Step::Done(self.walk.finish()),
        }
    }
}

/// Returns the keys that begin with `prefix` as key and range end of a request.
pub fn prefix_range(prefix: &[u8]) -> (Vec<u8>, Vec<u8>) {
    let first = if prefix.is_empty() { &[0] } else { prefix };
    let end = match prefix.iter().rposition(|byte| *byte < 0xff) {
        Some(last) => [&prefix[..last], &[prefix[last] + 1]].concat(),
        None => vec![0],
    };
    (first.to_vec(), end)
}

/// Returns the end of the level that begins at `start` of a key; `None` if no slash ends it.
pub fn level_end(key: &[u8], start: usize) -> Option<usize> {
    let slash = key.get(start + 1..)?.iter().position(|byte| *byte == b'/')?;
    Some(start + 1 + slash + 1)
}

/// Adds up the usage during a walk, in order of keys.
struct UsageVisitor {
    prefix: Vec<u8>,
    depth: usize,
    limit: usize,
    order: Order,
    /// Writes are counted above this revision and up to `revision`.
    written_after: i64,
    revision: i64,
    /// The levels that contain the current key, each with the length of its name. The usage of a
    /// deeper open level is not included yet. The first level is the prefix itself, and stays open.
    open: Vec<(usize, PrefixUsage)>,
    /// Name of the last open level.
    name: Vec<u8>,
    found: Vec<PrefixUsage>,
    /// Levels and keys that do not rank higher than this are not among the largest.
    rank_min: Option<Rank>,
    omitted: u64,
    /// Number of keys, leaves and records that may still be read before the lock is released.
    budget: usize,
    /// The current key. Kept to reuse its memory.
    key: Vec<u8>,
}

/// Rank of a level or key. A level always ranks higher than its contents.
type Rank = (u64, u64, Reverse<u32>);

impl UsageVisitor {
    fn new(request: &PrefixesRequest, written_after: i64, revision: i64) -> Self {
        let prefix = request.prefix.clone();
        let limit = match request.limit as usize {
            0 => PREFIXES_MAX,
            limit => limit.min(PREFIXES_MAX),
        };
        Self {
            depth: request.depth.min(DEPTH_MAX) as usize,
            limit,
            order: request.order(),
            written_after,
            revision,
            open: vec![(prefix.len(), PrefixUsage::default())],
            name: prefix.clone(),
            prefix,
            found: Vec::new(),
            rank_min: None,
            omitted: 0,
            budget: 0,
            key: Vec::new(),
        }
    }

    /// Like [`level_end`]. `None` if the name would be too long for the response.
    fn level_end(&self, name: &[u8], start: usize) -> Option<usize> {
        level_end(name, start).filter(|end| end - self.prefix.len() <= NAME_BYTES_MAX)
    }

    /// True if all keys that begin with `name` are in the same level of the requested depth.
    fn is_lowest(&self, name: &[u8]) -> bool {
        let mut end = Some(self.prefix.len());
        for _ in 0..self.depth {
            end = end.and_then(|start| self.level_end(name, start));
        }
        end.is_some()
    }

    /// Closes the levels that do not contain a key, and opens those that do. Returns false if the
    /// key has fewer levels than the requested depth.
    fn enter_levels_of(&mut self, key: &[u8]) -> bool {
        while self.open.len() > 1 && !key.starts_with(&self.name) {
            self.close_level();
        }
        while self.open.len() <= self.depth {
            let start = self.name.len();
            let Some(end) = self.level_end(key, start) else { return false };
            self.name.extend_from_slice(&key[start..end]);
            self.open.push((end, PrefixUsage::default()));
        }
        true
    }

    fn close_level(&mut self) {
        let Some((_, usage)) = self.open.pop() else { return };
        let name = std::mem::take(&mut self.name);
        self.add_usage(&usage);
        self.add_result(&name, usage);
        self.name = name;
        self.name.truncate(self.open.last().map_or(0, |(end, _)| *end));
    }

    /// Adds to the usage of the last open level.
    fn add_usage(&mut self, more: &PrefixUsage) {
        let (_, level) = self.open.last_mut().expect("the first is never left");
        level.keys += more.keys;
        level.live_bytes += more.live_bytes;
        level.history_bytes += more.history_bytes;
        level.writes += more.writes;
        level.written_bytes += more.written_bytes;
    }

    /// Adds a level or key inside the last open level to the result, if it is one of the largest so
    /// far.
    fn add_result(&mut self, name: &[u8], usage: PrefixUsage) {
        let name = &name[self.prefix.len()..];
        let usage = PrefixUsage { depth: self.open.len() as u32, ..usage };
        let is_small = self.rank_min.is_some_and(|least| self.rank(&usage) <= least);
        if is_small || name.len() > NAME_BYTES_MAX {
            self.omitted += 1;
            return;
        }
        self.found.push(PrefixUsage { name: name.to_vec(), ..usage });
        if self.found.len() >= 2 * self.limit {
            self.keep_largest();
        }
    }

    fn rank(&self, of: &PrefixUsage) -> Rank {
        let bytes = of.live_bytes + of.history_bytes;
        match self.order {
            Order::Bytes => (bytes, of.writes, Reverse(of.depth)),
            Order::Writes => (of.writes, bytes, Reverse(of.depth)),
        }
    }

    /// Drops all but the largest levels and keys from the result.
    fn keep_largest(&mut self) {
        let Some(omitted @ 1..) = self.found.len().checked_sub(self.limit) else { return };
        let mut found = std::mem::take(&mut self.found);
        let largest_first = |usage: &PrefixUsage| Reverse(self.rank(usage));
        let (_, least, _) = found.select_nth_unstable_by_key(self.limit - 1, largest_first);
        self.rank_min = Some(self.rank(least));
        found.truncate(self.limit);
        self.found = found;
        self.omitted += omitted as u64;
    }

    fn finish(&mut self) -> PrefixesResponse {
        while self.open.len() > 1 {
            self.close_level();
        }
        self.keep_largest();
        let mut prefixes = std::mem::take(&mut self.found);
        prefixes.sort_unstable_by(|one, other| one.name.cmp(&other.name));
        PrefixesResponse {
            header: Some(ResponseHeader { revision: self.revision, ..Default::default() }),
            written_after: self.written_after,
            total: self.open.pop().map(|(_, total)| total),
            prefixes,
            omitted: self.omitted,
        }
    }
}

impl<'s> IndexVisitor<'s> for UsageVisitor {
    fn leaf(&mut self, leaf: &Leaf) -> LeafAction {
        if leaf.newest() > self.written_after || !self.is_lowest(leaf.prefix()) {
            return LeafAction::Enter;
        }
        if self.budget == 0 {
            return LeafAction::Stop;
        }
        self.budget -= 1;
        self.enter_levels_of(leaf.prefix());
        self.add_usage(&PrefixUsage {
            keys: leaf.live().into(),
            live_bytes: leaf.live_bytes(),
            history_bytes: leaf.history_bytes(),
            ..PrefixUsage::default()
        });
        LeafAction::Skip
    }

    fn slot(&mut self, key: KeyParts<'s>, slot: &'s Slot) -> ControlFlow<()> {
        if self.budget == 0 {
            return ControlFlow::Break(());
        }
        let (live_bytes, history_bytes) = slot.bytes(key.len());
        let (writes, written_bytes) = slot.written(self.written_after, self.revision, key.len());
        self.budget = self.budget.saturating_sub(1 + writes as usize);
        let usage = PrefixUsage {
            keys: slot.is_live().into(),
            live_bytes,
            history_bytes,
            writes,
            written_bytes,
            ..PrefixUsage::default()
        };
        let mut name = std::mem::take(&mut self.key);
        key.copy_to(&mut name);
        let is_lowest = self.enter_levels_of(&name);
        self.add_usage(&usage);
        // A key whose name is that of its level is not listed separately.
        if !is_lowest && name.len() > self.name.len() {
            self.add_result(&name, usage);
        }
        self.key = name;
        ControlFlow::Continue(())
    }
}
