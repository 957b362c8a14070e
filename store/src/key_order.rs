//! Sorts many keys. Keys have long common prefixes and are in many places of the memory, so a sort
//! that compares them would spend its time on both. This one sorts numbers that have a few bytes of
//! each key, and reads further bytes only of keys that are equal up to there.

/// Bytes of a key in a number. The last byte of the number is their count.
const DIGIT_BYTES: usize = 7;

/// Returns the positions `0..count` in the order of their keys. Equal keys keep their order.
pub(crate) fn sorted_positions<'k>(
    count: usize,
    key: impl Fn(usize) -> &'k [u8],
) -> impl Iterator<Item = usize> {
    let mut order: Vec<(u64, usize)> = (0..count).map(|position| (0, position)).collect();
    // Parts of `order`, each with the number of bytes in which its keys are equal.
    let mut unsorted = vec![(0..count, 0)];
    while let Some((part, depth)) = unsorted.pop() {
        let mut start = part.start;
        let part = &mut order[part];
        for (number, position) in part.iter_mut() {
            *number = digit(&key(*position)[depth..]);
        }
        part.sort_by_key(|(number, _)| *number);
        for equal in part.chunk_by(|a, b| a.0 == b.0) {
            let may_continue = usize::from(equal[0].0 as u8) == DIGIT_BYTES;
            if equal.len() > 1 && may_continue {
                unsorted.push((start..start + equal.len(), depth + DIGIT_BYTES));
            }
            start += equal.len();
        }
    }
    order.into_iter().map(|(_, position)| position)
}

fn digit(rest: &[u8]) -> u64 {
    let mut bytes = rest.first_chunk().copied().unwrap_or_else(|| {
        let mut padded = [0; DIGIT_BYTES + 1];
        padded[..rest.len()].copy_from_slice(rest);
        padded
    });
    bytes[DIGIT_BYTES] = rest.len().min(DIGIT_BYTES) as u8;
    u64::from_be_bytes(bytes)
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// Mostly zeroes: keys have common prefixes, and differ from the padding by their length only.
        #[test]
        fn the_order_is_that_of_a_stable_sort(
            keys in vec(vec(prop_oneof![9 => Just(0_u8), 1 => any::<u8>()], 0..24), 0..60),
        ) {
            let mut expected: Vec<usize> = (0..keys.len()).collect();
            expected.sort_by_key(|position| &keys[*position]);
            let sorted = sorted_positions(keys.len(), |position| &keys[position]);
            prop_assert_eq!(sorted.collect::<Vec<_>>(), expected);
        }
    }
}
