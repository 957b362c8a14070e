//! The leaves of the index, by separator: the leaf of a separator has the keys from it up to the next
//! separator. The first separator is the empty key.
//!
//! Two levels are enough: 10 million keys need about 1300 branches.

use std::ops::{Index, IndexMut};

use super::key_list::{KeyList, KeyParts};
use super::leaf::Leaf;

/// The tests have few leaves, and need several branches as well.
const BRANCH_LEAVES_MAX: usize = if cfg!(test) { 4 } else { 128 };

#[derive(Debug)]
pub(crate) struct Leaves {
    /// The first separator of each branch.
    separators: KeyList,
    branches: Vec<Branch>,
    /// The last result of [`Leaves::leaf_mut`], or any other valid place.
    last_changed: LeafPlace,
}

/// Neighbouring leaves. Never empty.
#[derive(Debug, Default)]
struct Branch {
    separators: KeyList,
    leaves: Vec<Leaf>,
}

/// The place of a leaf, until a leaf is added, or one before it is removed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LeafPlace {
    branch: usize,
    leaf: usize,
}

impl LeafPlace {
    pub(crate) const FIRST: Self = Self { branch: 0, leaf: 0 };
}

impl Leaves {
    /// Creates one empty leaf.
    pub(crate) fn new() -> Self {
        let (mut separators, mut first) = (KeyList::default(), Branch::default());
        separators.insert(0, b"");
        first.separators.insert(0, b"");
        first.leaves.push(Leaf::default());
        Self { separators, branches: vec![first], last_changed: LeafPlace::FIRST }
    }

    /// Returns the place of the leaf that has a key, or would have it.
    pub(crate) fn place_of(&self, key: &[u8]) -> LeafPlace {
        let last_up_to = |list: &KeyList| list.find(key).unwrap_or_else(|after| after - 1);
        let branch = last_up_to(&self.separators);
        LeafPlace { branch, leaf: last_up_to(&self.branches[branch].separators) }
    }

    /// Returns the leaf of a key. Needs no search if keys are changed in their order.
    pub(crate) fn leaf_mut(&mut self, key: &[u8]) -> &mut Leaf {
        let begins_after = |place| self.separator(place).cmp(key).is_gt();
        let last = self.last_changed;
        let is_there = !begins_after(last) && self.next(last).is_none_or(begins_after);
        let place = if is_there { last } else { self.place_of(key) };
        self.last_changed = place;
        &mut self[place]
    }

    pub(crate) fn next(&self, LeafPlace { branch, leaf }: LeafPlace) -> Option<LeafPlace> {
        if leaf + 1 < self.branches[branch].leaves.len() {
            return Some(LeafPlace { branch, leaf: leaf + 1 });
        }
        (branch + 1 < self.branches.len()).then_some(LeafPlace { branch: branch + 1, leaf: 0 })
    }

    /// The leaves from a place on.
    pub(crate) fn from(&self, place: LeafPlace) -> impl Iterator<Item = &Leaf> {
        std::iter::successors(Some(place), |place| self.next(*place)).map(|place| &self[place])
    }

    pub(crate) fn separator(&self, place: LeafPlace) -> KeyParts<'_> {
        self.branches[place.branch].separators.get(place.leaf)
    }

    pub(crate) fn insert_after(&mut self, place: LeafPlace, separator: &[u8], leaf: Leaf) {
        let branch = &mut self.branches[place.branch];
        branch.separators.insert(place.leaf + 1, separator);
        branch.leaves.insert(place.leaf + 1, leaf);
        if branch.leaves.len() == BRANCH_LEAVES_MAX {
            self.last_changed = LeafPlace::FIRST;
            let separators = branch.separators.split_off(BRANCH_LEAVES_MAX / 2);
            let leaves = branch.leaves.split_off(BRANCH_LEAVES_MAX / 2);
            self.separators.insert(place.branch + 1, &separators.get(0).to_vec());
            self.branches.insert(place.branch + 1, Branch { separators, leaves });
        }
    }

    /// Removes any leaf but the first. The leaf before it gets its range of keys.
    pub(crate) fn remove(&mut self, place: LeafPlace) -> Leaf {
        assert_ne!(place, LeafPlace::FIRST, "every key has a leaf");
        self.last_changed = LeafPlace::FIRST;
        let branch = &mut self.branches[place.branch];
        branch.separators.remove(place.leaf);
        let removed = branch.leaves.remove(place.leaf);
        if place.leaf == 0 {
            self.separators.remove(place.branch);
            match branch.leaves.is_empty() {
                true => drop(self.branches.remove(place.branch)),
                false => self.separators.insert(place.branch, &branch.separators.get(0).to_vec()),
            }
        }
        removed
    }

    /// Bytes on the heap, without the overhead of the allocator.
    #[cfg(test)]
    pub(crate) fn heap_bytes(&self) -> usize {
        let of_branch = |branch: &Branch| {
            let leaves: usize = branch.leaves.iter().map(Leaf::heap_bytes).sum();
            leaves + branch.separators.heap_bytes() + branch.leaves.capacity() * size_of::<Leaf>()
        };
        self.separators.heap_bytes() + self.branches.iter().map(of_branch).sum::<usize>()
    }
}

impl Index<LeafPlace> for Leaves {
    type Output = Leaf;

    fn index(&self, place: LeafPlace) -> &Leaf {
        &self.branches[place.branch].leaves[place.leaf]
    }
}

impl IndexMut<LeafPlace> for Leaves {
    fn index_mut(&mut self, place: LeafPlace) -> &mut Leaf {
        &mut self.branches[place.branch].leaves[place.leaf]
    }
}
