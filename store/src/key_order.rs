//! Sorts many keys. Keys have long common prefixes and are in many places of the memory, so a sort
//! that compares them would spend its time on both. This one sorts numbers that have a few bytes of
//! each key, and reads further bytes only of keys that are equal up to there.

use std::ops::Range;

use prost::encoding::decode_varint;

/// Bytes of a key in a number. The last byte of the number is their count.
const DIGIT_BYTES: usize = 7;

/// Returns the key of an encoded `KeyValue`, which is its first field. Empty if there is none.
pub fn key_in(kv: &[u8]) -> &[u8] {
    let key = kv.strip_prefix(&[0x0a]).and_then(|mut field| {
        let length = decode_varint(&mut field).ok()?;
        field.get(..usize::try_from(length).ok()?)
    });
    key.unwrap_or_default()
}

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
            if equal.len() > 1 && may_continue(equal[0].0) {
                unsorted.push((start..start + equal.len(), depth + DIGIT_BYTES));
            }
            start += equal.len();
        }
    }
    order.into_iter().map(|(_, position)| position)
}

/// Returns a number with the first bytes of a key. Keys with different numbers are in their order.
#[inline]
pub(crate) fn digit(key: &[u8]) -> u64 {
    digit_in(key, 0..key.len())
}

/// The same for a key in a buffer. It is faster if other bytes follow a short key.
#[inline]
pub(crate) fn digit_in(buffer: &[u8], key: Range<usize>) -> u64 {
    let rest = &buffer[key.start..];
    let word = match rest.first_chunk() {
        Some(word) => u64::from_be_bytes(*word),
        None => rest.iter().rfold(0, |word, byte| word >> 8 | u64::from(*byte) << 56),
    };
    let count = key.len().min(DIGIT_BYTES);
    word & !(u64::MAX >> (8 * count)) | count as u64
}

/// True if keys that have this number can be different.
#[inline]
pub(crate) fn may_continue(digit: u64) -> bool {
    usize::from(digit as u8) == DIGIT_BYTES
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
