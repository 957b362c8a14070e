//! The revisions of the rows in a value file.
//!
//! A revision is packed into one number: the distance of its main revision from the file's first one,
//! then the sub-revision.

/// Bits of a packed revision that have the sub-revision.
pub(super) const SUB_BITS: u32 = 30;

/// Ascending packed revisions.
pub(super) enum RevisionList {
    /// This many main revisions from the first one on, each with one row. That is the usual case
    /// while nothing is compacted, and needs no memory and no search.
    Consecutive(usize),
    Listed(Vec<u64>),
}

impl RevisionList {
    pub(super) fn new() -> Self {
        Self::Consecutive(0)
    }

    fn len(&self) -> usize {
        match self {
            Self::Consecutive(count) => *count,
            Self::Listed(list) => list.len(),
        }
    }

    pub(super) fn get(&self, position: usize) -> u64 {
        match self {
            Self::Consecutive(count) => {
                assert!(position < *count, "the list has this position");
                (position as u64) << SUB_BITS
            }
            Self::Listed(list) => list[position],
        }
    }

    /// True if `packed` is above all revisions in the list.
    pub(super) fn is_before(&self, packed: u64) -> bool {
        self.len().checked_sub(1).is_none_or(|last| self.get(last) < packed)
    }

    /// Position of the first revision that is not below `packed`.
    pub(super) fn position(&self, packed: u64) -> usize {
        match self {
            Self::Consecutive(count) => packed.div_ceil(1 << SUB_BITS).min(*count as u64) as usize,
            Self::Listed(list) => list.partition_point(|found| *found < packed),
        }
    }

    /// Position of exactly this revision.
    pub(super) fn find(&self, packed: u64) -> Option<usize> {
        let has_it = |position: &usize| *position < self.len() && self.get(*position) == packed;
        // A search reads memory in many places. It is not needed before the first gap or transaction.
        let guess = Some((packed >> SUB_BITS) as usize).filter(has_it);
        guess.or_else(|| Some(self.position(packed)).filter(has_it))
    }

    /// # Panics
    /// If the revision is not above all others.
    pub(super) fn push(&mut self, packed: u64) {
        assert!(self.is_before(packed), "revisions ascend");
        match self {
            Self::Consecutive(count) if packed == (*count as u64) << SUB_BITS => *count += 1,
            Self::Consecutive(count) => {
                let before = (0..*count as u64).map(|main| main << SUB_BITS);
                *self = Self::Listed(before.chain([packed]).collect());
            }
            Self::Listed(list) => list.push(packed),
        }
    }

    pub(super) fn truncate(&mut self, length: usize) {
        match self {
            Self::Consecutive(count) => *count = length.min(*count),
            Self::Listed(list) => list.truncate(length),
        }
    }

    pub(super) fn shrink_to_fit(&mut self) {
        if let Self::Listed(list) = self {
            // Copied: the allocator does not shrink a block by half or less.
            *list = list.to_vec();
        }
    }

    #[cfg(test)]
    pub(super) fn memory_bytes(&self) -> usize {
        match self {
            Self::Consecutive(_) => 0,
            Self::Listed(list) => list.capacity() * size_of::<u64>(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn packed((main, sub): (u64, u64)) -> u64 {
        main << SUB_BITS | sub
    }

    #[test]
    fn both_forms_behave_like_a_sorted_vector() {
        let cases: [&[(u64, u64)]; 5] = [
            &[],
            &[(0, 0), (1, 0), (2, 0)],
            &[(0, 0), (1, 0), (1, 1), (2, 0)],
            &[(0, 0), (1, 0), (3, 0)],
            &[(0, 2), (1, 0)],
        ];
        for case in cases {
            let mut model: Vec<u64> = case.iter().copied().map(packed).collect();
            let mut list = RevisionList::new();
            model.iter().for_each(|revision| list.push(*revision));
            for length in (0..=model.len() + 1).rev() {
                list.truncate(length);
                model.truncate(length);
                assert!((0..list.len()).map(|position| list.get(position)).eq(model.clone()));
                let near = (0..5).flat_map(|main| (0..3).map(move |sub| packed((main, sub))));
                for wanted in near.chain([u64::MAX]) {
                    let found = model.binary_search(&wanted);
                    assert_eq!(list.find(wanted), found.ok(), "{case:?}");
                    assert_eq!(list.position(wanted), found.unwrap_or_else(|at| at), "{case:?}");
                    assert_eq!(list.is_before(wanted), found == Err(model.len()), "{case:?}");
                }
            }
        }
    }
}
