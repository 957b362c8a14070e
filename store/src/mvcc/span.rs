//! The keys of a request, and the revisions that changed one of them.

use std::ops::{ControlFlow, Range};

use super::index::key_list::KeyParts;
use super::index::leaf::Leaf;
use super::index::slot::{Record, Slot};
use super::index::{Index, IndexVisitor, LeafAction};
use super::span_end;
use crate::thresholds;

/// One key, or a range of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeySpan<'a> {
    Key(&'a [u8]),
    Range {
        start: &'a [u8],
        /// The first key after the range; `None` if it has no end.
        end: Option<&'a [u8]>,
    },
}

impl<'a> KeySpan<'a> {
    /// Returns the span of a request's key and range end.
    pub(crate) fn of(key: &'a [u8], range_end: &'a [u8]) -> Self {
        match range_end {
            [] => KeySpan::Key(key),
            end => KeySpan::Range { start: key, end: span_end(end) },
        }
    }

    #[must_use]
    pub fn contains(&self, key: &[u8]) -> bool {
        match *self {
            KeySpan::Key(wanted) => wanted == key,
            KeySpan::Range { start, end } => start <= key && end.is_none_or(|end| key < end),
        }
    }

    /// Returns the first revision from `from` on that changed a key of the span, and `i64::MAX` if
    /// there is none. `None` if the span has too many keys to examine.
    pub(crate) fn next_change(&self, index: &Index, from: i64) -> Option<i64> {
        let mut next = i64::MAX;
        self.visit_changed(index, from, thresholds().indexed_keys_for_one, |_, slot| {
            next = slot.records_from(from).next().map_or(next, |record| next.min(record.main));
        })?;
        Some(next)
    }

    /// Returns the first changes of the span in a range of main revisions: `count` of them, and the
    /// others of the last one's revision. `None` if the span has too many keys to examine.
    pub(crate) fn changes(
        &self,
        index: &Index,
        range: Range<i64>,
        count: usize,
    ) -> Option<Changes> {
        let mut changes = Changes { records: Vec::new(), end: range.end, longest_key: 0 };
        let mut kept = count;
        self.visit_changed(
            index,
            range.start,
            thresholds().indexed_keys_for_many,
            |key_bytes, slot| {
                for record in slot.records_from(range.start) {
                    if record.main >= changes.end {
                        break;
                    }
                    changes.records.push(*record);
                    changes.longest_key = changes.longest_key.max(key_bytes);
                    if changes.records.len() / 2 > kept {
                        changes.keep_first(count);
                        kept = changes.records.len();
                    }
                }
            },
        )?;
        changes.keep_first(count);
        changes.records.sort_unstable_by_key(Record::revision);
        Some(changes)
    }

    /// True if the index has more than `keys` keys of the span, live or not.
    pub(crate) fn has_more_keys_than(&self, index: &Index, keys: usize) -> bool {
        let KeySpan::Range { start, end } = *self else { return false };
        index.walk(start, end, &mut KeyCounter { from: 0, left: keys }).is_some()
    }

    /// Visits length and slot of the keys that may have changed from a revision on. `None` if these
    /// are too many.
    fn visit_changed(
        &self,
        index: &Index,
        from: i64,
        keys_max: usize,
        mut visit: impl FnMut(usize, &Slot),
    ) -> Option<()> {
        match *self {
            KeySpan::Key(key) => {
                index.find(key).into_iter().for_each(|slot| visit(key.len(), slot))
            }
            KeySpan::Range { start, end } => {
                if index.walk(start, end, &mut KeyCounter { from, left: keys_max }).is_some() {
                    return None;
                }
                index.walk(start, end, &mut ChangedKeys { from, visit });
            }
        }
        Some(())
    }
}

/// All changes of a span up to a main revision.
pub(crate) struct Changes {
    pub(crate) records: Vec<Record>,
    /// The first revision that is not included.
    pub(crate) end: i64,
    longest_key: usize,
}

impl Changes {
    /// Keeps the revisions of the `count` oldest records, and one revision at least.
    fn keep_first(&mut self, count: usize) {
        if self.records.len() > count {
            let last = self.records.select_nth_unstable_by_key(count.max(1) - 1, |it| it.main).1;
            self.end = last.main + 1;
            self.records.retain(|record| record.main < self.end);
        }
    }

    /// Ends the changes with the revision in which their rows may reach `bytes_max`.
    pub(crate) fn keep_bytes(&mut self, bytes_max: usize) {
        let mut bytes = 0;
        let last = self.records.iter().find(|record| {
            bytes += self.longest_key + record.value_bytes();
            bytes >= bytes_max
        });
        self.end = last.map_or(self.end, |last| last.main + 1);
        self.records.retain(|record| record.main < self.end);
    }
}

/// Ends a walk after a number of keys. A leaf without a change from `from` on counts as one.
struct KeyCounter {
    from: i64,
    left: usize,
}

impl KeyCounter {
    fn count(&mut self, keys: usize) -> bool {
        self.left.checked_sub(keys).map(|left| self.left = left).is_some()
    }
}

impl IndexVisitor<'_> for KeyCounter {
    fn leaf(&mut self, leaf: &Leaf) -> LeafAction {
        let keys = if leaf.newest() < self.from { 1 } else { leaf.len() };
        if self.count(keys) { LeafAction::Skip } else { LeafAction::Stop }
    }

    fn slot(&mut self, _: KeyParts<'_>, _: &Slot) -> ControlFlow<()> {
        if self.count(1) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    }
}

/// Visits the keys of the leaves with a change from `from` on.
struct ChangedKeys<F> {
    from: i64,
    visit: F,
}

impl<F: FnMut(usize, &Slot)> IndexVisitor<'_> for ChangedKeys<F> {
    fn leaf(&mut self, leaf: &Leaf) -> LeafAction {
        if leaf.newest() < self.from { LeafAction::Skip } else { LeafAction::Enter }
    }

    fn slot(&mut self, key: KeyParts<'_>, slot: &Slot) -> ControlFlow<()> {
        (self.visit)(key.len(), slot);
        ControlFlow::Continue(())
    }
}
