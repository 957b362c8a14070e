//! Generators for keys and values. They use little CPU time, and the values cannot be compressed
//! unless this is requested.

use rand::rngs::SmallRng;
use rand::{Rng, RngCore, SeedableRng};

/// Number of digits after the prefix, enough for a hundred million keys.
const DIGITS: usize = 8;

/// Seed of the random values. It is fixed, so that both servers of a comparison store the same
/// bytes.
const SEED: u64 = 20_261_121;

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Order {
    Random,
    Sequential,
    /// Every key once, in an order that keeps neighbours far apart
    Scattered,
}

/// Distance between two scattered keys. It is prime, so that the steps reach every key.
const SCATTER_STEP: u64 = 15_485_863;

/// Space of `size` keys, from `<prefix>00000000` upwards. `order` determines the next one.
#[derive(Clone)]
pub(crate) struct KeySpace {
    size: u32,
    order: Order,
    next: u32,
    rng: SmallRng,
    key: Vec<u8>,
    prefix_bytes: usize,
}

impl KeySpace {
    pub(crate) fn new(prefix: &str, size: u32, order: Order) -> Self {
        assert!(size > 0, "a key space has keys");
        let mut key = prefix.as_bytes().to_vec();
        key.extend_from_slice(&[b'0'; DIGITS]);
        let rng = SmallRng::seed_from_u64(SEED);
        Self { size, order, next: 0, rng, key, prefix_bytes: prefix.len() }
    }

    /// Returns the number of the next key.
    pub(crate) fn draw(&mut self) -> u32 {
        match self.order {
            Order::Random => self.rng.random_range(0..self.size),
            Order::Sequential => {
                let number = self.next;
                self.next = (number + 1) % self.size;
                number
            }
            Order::Scattered => {
                let number = self.next;
                let next = (u64::from(number) + SCATTER_STEP) % u64::from(self.size);
                self.next = u32::try_from(next).expect("below the size");
                number
            }
        }
    }

    /// Replaces the contents of `out` by key `number`.
    pub(crate) fn write(&mut self, number: u32, out: &mut Vec<u8>) {
        let mut rest = number;
        for digit in self.key[self.prefix_bytes..].iter_mut().rev() {
            *digit = b'0' + u8::try_from(rest % 10).expect("a digit");
            rest /= 10;
        }
        out.clear();
        out.extend_from_slice(&self.key);
    }
}

/// Generator for values of one size.
#[derive(Clone)]
pub(crate) struct Values {
    bytes: usize,
    compressible: bool,
    rng: SmallRng,
}

impl Values {
    pub(crate) fn new(bytes: usize, compressible: bool) -> Self {
        Self { bytes, compressible, rng: SmallRng::seed_from_u64(SEED) }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Replaces the contents of `out` by the next value.
    pub(crate) fn write(&mut self, out: &mut Vec<u8>) {
        if self.compressible {
            out.clear();
        }
        out.resize(self.bytes, b'v');
        if !self.compressible {
            self.rng.fill_bytes(out);
        }
    }
}

/// Returns the end of the range of all keys that start with `prefix`.
pub(super) fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < u8::MAX {
            end.push(last + 1);
            return end;
        }
    }
    vec![0]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sequential_keys_wrap_around() {
        let mut keys = KeySpace::new("/a/", 3, Order::Sequential);
        let mut key = Vec::new();
        let seen: Vec<_> = (0..4)
            .map(|_| {
                let number = keys.draw();
                keys.write(number, &mut key);
                String::from_utf8(key.clone()).unwrap()
            })
            .collect();
        assert_eq!(seen, ["/a/00000000", "/a/00000001", "/a/00000002", "/a/00000000"]);
    }

    #[test]
    fn scattered_order_draws_every_key_once() {
        let mut keys = KeySpace::new("k", 100_000, Order::Scattered);
        let seen: std::collections::BTreeSet<u32> = (0..100_000).map(|_| keys.draw()).collect();
        assert_eq!(seen.len(), 100_000);
    }

    #[test]
    fn random_keys_stay_within_the_key_space() {
        let mut keys = KeySpace::new("k", 7, Order::Random);
        assert!((0..1000).all(|_| keys.draw() < 7));
        let mut key = Vec::new();
        keys.write(12_345_678, &mut key);
        assert_eq!(key, b"k12345678");
    }

    #[test]
    fn random_values_differ_and_constant_values_repeat() {
        let (mut first, mut second) = (Vec::new(), Vec::new());
        let mut values = Values::new(256, false);
        values.write(&mut first);
        values.write(&mut second);
        assert_eq!((first.len(), second.len()), (256, 256));
        assert_ne!(first, second);
        Values::new(4, true).write(&mut first);
        assert_eq!(first, b"vvvv");
    }

    #[test]
    fn prefix_ends_are_computed() {
        assert_eq!(prefix_end(b"/a"), b"/b");
        assert_eq!(prefix_end(b"a\xff"), b"b");
        assert_eq!(prefix_end(b"\xff"), [0]);
    }
}
