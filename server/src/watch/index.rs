//! Index of watchers by the keys they want: a hash map for single keys, an interval tree for
//! ranges.

use std::cmp::Ordering;
use std::collections::{BTreeSet, HashMap};

use bytes::Bytes;
use store::mvcc::KeySpan;

/// The keys a watcher wants.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Span {
    Key(Bytes),
    Range(Bytes, End),
}

impl Span {
    /// Converts the key and the range end of a request. `None` if no key can be in the span.
    pub(super) fn new(key: Vec<u8>, range_end: Vec<u8>) -> Option<Self> {
        // An empty key means the smallest one.
        let key = Bytes::from(if key.is_empty() { vec![0] } else { key });
        match range_end.as_slice() {
            [] => Some(Self::Key(key)),
            [0] => Some(Self::Range(key, End::Never)),
            end if *end <= *key => None,
            _ => Some(Self::Range(key, End::At(range_end.into()))),
        }
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        self.keys().contains(key)
    }

    pub(super) fn keys(&self) -> KeySpan<'_> {
        match self {
            Span::Key(key) => KeySpan::Key(key),
            Span::Range(start, End::Never) => KeySpan::Range { start, end: None },
            Span::Range(start, End::At(end)) => KeySpan::Range { start, end: Some(end) },
        }
    }
}

/// Watchers by span. A watcher is a number here.
#[derive(Default)]
pub(super) struct Index {
    keys: HashMap<Bytes, BTreeSet<usize>>,
    ranges: IntervalTree,
    len: usize,
}

impl Index {
    /// Adds a watcher that is not in the index.
    pub(super) fn insert(&mut self, span: &Span, watcher: usize) {
        self.len += 1;
        match span {
            Span::Key(key) => {
                self.keys.entry(key.clone()).or_default().insert(watcher);
            }
            Span::Range(start, end) => self.ranges.insert(start.clone(), end.clone(), watcher),
        }
    }

    /// Removes a watcher that is in the index.
    pub(super) fn remove(&mut self, span: &Span, watcher: usize) {
        self.len -= 1;
        match span {
            Span::Key(key) => {
                let Some(watchers) = self.keys.get_mut(key) else { return };
                watchers.remove(&watcher);
                if watchers.is_empty() {
                    self.keys.remove(key);
                }
            }
            Span::Range(start, end) => self.ranges.remove(start, end, watcher),
        }
    }

    /// Calls `visit` once with each watcher that wants `key`.
    pub(super) fn for_each_watcher(&self, key: &[u8], mut visit: impl FnMut(usize)) {
        if let Some(watchers) = self.keys.get(key) {
            watchers.iter().copied().for_each(&mut visit);
        }
        self.ranges.containing(key, &mut visit);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(super) fn clear(&mut self) {
        self.keys.clear();
        self.ranges.clear();
        self.len = 0;
    }
}

/// End of a range. Ends are compared as `At(a) < At(b) < Never` for `a < b`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum End {
    /// The range ends before this key.
    At(Bytes),
    Never,
}

impl End {
    fn is_after(&self, key: &[u8]) -> bool {
        match self {
            End::At(end) => end.as_ref() > key,
            End::Never => true,
        }
    }
}

/// No node.
const NIL: usize = usize::MAX;

/// Finds the ranges that contain a key.
///
/// A treap ordered by (start, end) in which every node has the greatest end of its subtree. A
/// lookup costs O(log n) plus the ranges found; memory is linear however the ranges overlap.
/// Watchers of the same range share a node.
#[derive(Default)]
struct IntervalTree {
    nodes: slab::Slab<Node>,
    root: Root,
}

struct Root(usize);

impl Default for Root {
    fn default() -> Self {
        Self(NIL)
    }
}

struct Node {
    start: Bytes,
    end: End,
    watchers: BTreeSet<usize>,
    /// The greatest end in the subtree.
    max_end: End,
    /// Random, which keeps the tree flat. A parent's priority is at least its children's.
    priority: u32,
    left: usize,
    right: usize,
}

impl Node {
    fn order(&self, start: &[u8], end: &End) -> Ordering {
        (start, end).cmp(&(self.start.as_ref(), &self.end))
    }
}

impl IntervalTree {
    fn insert(&mut self, start: Bytes, end: End, watcher: usize) {
        if let Some(found) = self.find(&start, &end) {
            self.nodes[found].watchers.insert(watcher);
            return;
        }
        let node = self.nodes.insert(Node {
            start,
            max_end: end.clone(),
            end,
            watchers: BTreeSet::from([watcher]),
            priority: rand::random(),
            left: NIL,
            right: NIL,
        });
        self.root = Root(self.insert_below(self.root.0, node));
    }

    fn remove(&mut self, start: &[u8], end: &End, watcher: usize) {
        let Some(found) = self.find(start, end) else { return };
        let watchers = &mut self.nodes[found].watchers;
        watchers.remove(&watcher);
        if watchers.is_empty() {
            self.root = Root(self.remove_below(self.root.0, start, end));
        }
    }

    /// Calls `visit` with every watcher of every range that contains `key`.
    fn containing(&self, key: &[u8], visit: &mut impl FnMut(usize)) {
        self.containing_below(self.root.0, key, visit);
    }

    fn clear(&mut self) {
        *self = Self::default();
    }

    fn containing_below(&self, at: usize, key: &[u8], visit: &mut impl FnMut(usize)) {
        let Some(node) = self.nodes.get(at) else { return };
        if !node.max_end.is_after(key) {
            return;
        }
        self.containing_below(node.left, key, visit);
        if node.start.as_ref() > key {
            return;
        }
        if node.end.is_after(key) {
            node.watchers.iter().copied().for_each(&mut *visit);
        }
        self.containing_below(node.right, key, visit);
    }

    fn find(&self, start: &[u8], end: &End) -> Option<usize> {
        let mut at = self.root.0;
        while let Some(node) = self.nodes.get(at) {
            match node.order(start, end) {
                Ordering::Less => at = node.left,
                Ordering::Greater => at = node.right,
                Ordering::Equal => return Some(at),
            }
        }
        None
    }

    /// Inserts a node that is not yet part of the tree below `at`. Returns the new root of that
    /// subtree.
    fn insert_below(&mut self, at: usize, new: usize) -> usize {
        if at == NIL {
            return new;
        }
        if self.nodes[new].priority > self.nodes[at].priority {
            let (left, right) = self.split(at, new);
            self.nodes[new].left = left;
            self.nodes[new].right = right;
            self.refresh(new);
            return new;
        }
        match self.compare(new, at) {
            Ordering::Less => {
                let left = self.nodes[at].left;
                self.nodes[at].left = self.insert_below(left, new);
            }
            _ => {
                let right = self.nodes[at].right;
                self.nodes[at].right = self.insert_below(right, new);
            }
        }
        self.refresh(at);
        at
    }

    fn remove_below(&mut self, at: usize, start: &[u8], end: &End) -> usize {
        if at == NIL {
            return NIL;
        }
        let (left, right) = (self.nodes[at].left, self.nodes[at].right);
        match self.nodes[at].order(start, end) {
            Ordering::Equal => {
                self.nodes.remove(at);
                return self.merge(left, right);
            }
            Ordering::Less => self.nodes[at].left = self.remove_below(left, start, end),
            Ordering::Greater => self.nodes[at].right = self.remove_below(right, start, end),
        }
        self.refresh(at);
        at
    }

    /// Splits the subtree `at` into the nodes ordered before node `pivot` and those ordered after
    /// it.
    fn split(&mut self, at: usize, pivot: usize) -> (usize, usize) {
        if at == NIL {
            return (NIL, NIL);
        }
        if self.compare(at, pivot) == Ordering::Less {
            let (left, right) = self.split(self.nodes[at].right, pivot);
            self.nodes[at].right = left;
            self.refresh(at);
            (at, right)
        } else {
            let (left, right) = self.split(self.nodes[at].left, pivot);
            self.nodes[at].left = right;
            self.refresh(at);
            (left, at)
        }
    }

    /// Joins two subtrees of which `left` is ordered before `right`.
    fn merge(&mut self, left: usize, right: usize) -> usize {
        if left == NIL {
            return right;
        }
        if right == NIL {
            return left;
        }
        if self.nodes[left].priority >= self.nodes[right].priority {
            self.nodes[left].right = self.merge(self.nodes[left].right, right);
            self.refresh(left);
            left
        } else {
            self.nodes[right].left = self.merge(left, self.nodes[right].left);
            self.refresh(right);
            right
        }
    }

    fn compare(&self, a: usize, b: usize) -> Ordering {
        self.nodes[b].order(&self.nodes[a].start, &self.nodes[a].end)
    }

    /// Recomputes `max_end` from the node and its children.
    fn refresh(&mut self, at: usize) {
        let node = &self.nodes[at];
        let below = [node.left, node.right].into_iter().filter_map(|child| self.nodes.get(child));
        let max_end = below.map(|child| &child.max_end).fold(&node.end, std::cmp::max).clone();
        self.nodes[at].max_end = max_end;
    }
}

#[cfg(test)]
mod tests {
    //! The index against a list of spans that is searched from end to end.

    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn span(key: &str, range_end: &str) -> Option<Span> {
        Span::new(key.into(), range_end.into())
    }

    #[test]
    fn spans_contain_the_keys_of_their_range() {
        let contains = |key, end, wanted: &[&str]| {
            let span = span(key, end).unwrap();
            let all = ["\0", "a", "aa", "b", "c", "\u{7f}"];
            let found =
                all.into_iter().filter(|key| span.contains(key.as_bytes())).collect::<Vec<_>>();
            assert_eq!(found, wanted, "{span:?}");
        };
        contains("a", "", &["a"]);
        contains("", "", &["\0"]);
        contains("a", "b", &["a", "aa"]);
        contains("aa", "\0", &["aa", "b", "c", "\u{7f}"]);
        contains("", "\0", &["\0", "a", "aa", "b", "c", "\u{7f}"]);
        contains("", "b", &["\0", "a", "aa"]);
        assert_eq!(span("b", "b"), None);
        assert_eq!(span("b", "a"), None);
        assert_eq!(span("\0\0", "\0"), Some(Span::new(vec![0, 0], vec![0]).unwrap()));
    }

    /// Few letters, so that spans overlap, nest and repeat.
    fn key() -> impl Strategy<Value = String> {
        "[abc]{1,3}"
    }

    fn any_span() -> impl Strategy<Value = Span> {
        let end = prop_oneof![Just(String::new()), Just("\0".into()), key()];
        (key(), end).prop_filter_map("empty", |(key, end)| span(&key, &end))
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..Default::default() })]
        #[test]
        fn the_index_finds_the_same_watchers_as_a_linear_search(
            steps in prop::collection::vec((any_span(), any::<prop::sample::Index>(), any::<bool>()), 1..120),
            keys in prop::collection::vec(key(), 1..20),
        ) {
            let mut index = Index::default();
            let mut model = BTreeMap::new();
            for (number, (span, victim, remove)) in steps.into_iter().enumerate() {
                if remove && !model.is_empty() {
                    let victim = *model.keys().nth(victim.index(model.len())).unwrap();
                    index.remove(&model.remove(&victim).unwrap(), victim);
                } else {
                    index.insert(&span, number);
                    model.insert(number, span);
                }
                prop_assert_eq!(index.is_empty(), model.is_empty());
            }
            for key in keys {
                let mut found = Vec::new();
                index.for_each_watcher(key.as_bytes(), |watcher| found.push(watcher));
                found.sort_unstable();
                let wanted = model.iter().filter(|(_, span)| span.contains(key.as_bytes()));
                prop_assert_eq!(found, wanted.map(|(watcher, _)| *watcher).collect::<Vec<_>>());
            }
            index.clear();
            index.for_each_watcher(b"a", |_| panic!("nothing is left"));
        }
    }
}
