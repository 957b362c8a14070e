//! The Huffman code of HPACK (RFC 7541, appendix B).
//!
//! The code is canonical: codes of the same length are consecutive numbers in the order of their
//! symbols, and follow those of the shorter lengths. So the lengths define it.

/// Bits of the code of each byte, and of the end of the string.
const LENGTHS: [u8; 257] = [
    13, 23, 28, 28, 28, 28, 28, 28, 28, 24, 30, 28, 28, 30, 28, 28, 28, 28, 28, 28, 28, 28, 30, 28,
    28, 28, 28, 28, 28, 28, 28, 28, 6, 10, 10, 12, 13, 6, 8, 11, 10, 10, 8, 11, 8, 6, 6, 6, 5, 5,
    5, 6, 6, 6, 6, 6, 6, 6, 7, 8, 15, 6, 12, 10, 13, 6, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7,
    7, 7, 7, 7, 7, 7, 7, 7, 8, 7, 8, 13, 19, 13, 14, 6, 15, 5, 6, 5, 6, 5, 6, 6, 6, 5, 7, 7, 6, 6,
    6, 5, 6, 7, 6, 5, 5, 6, 7, 7, 7, 7, 7, 15, 11, 14, 13, 28, 20, 22, 20, 20, 22, 22, 22, 23, 22,
    23, 23, 23, 23, 23, 24, 23, 24, 24, 22, 23, 24, 23, 23, 23, 23, 21, 22, 23, 22, 23, 23, 24, 22,
    21, 20, 22, 22, 23, 23, 21, 23, 22, 22, 24, 21, 22, 23, 23, 21, 21, 22, 21, 23, 22, 23, 23, 20,
    22, 22, 22, 23, 22, 22, 23, 26, 26, 20, 19, 22, 23, 22, 25, 26, 26, 26, 27, 27, 26, 24, 25, 19,
    21, 26, 27, 27, 26, 27, 24, 21, 21, 26, 26, 28, 27, 27, 27, 20, 24, 20, 21, 22, 21, 21, 23, 22,
    22, 25, 25, 24, 24, 26, 23, 26, 27, 26, 26, 27, 27, 27, 27, 27, 28, 27, 27, 27, 27, 27, 26, 30,
];
const LENGTH_MIN: usize = 5;
const LENGTH_MAX: usize = 30;
const END: u16 = 256;

/// The codes in ascending order, aligned to the left of 32 bits.
struct Code {
    /// For each length: the first value that belongs to a longer code.
    ends: [u64; LENGTH_MAX + 1],
    /// For each length: its first code, and the position of that code's symbol.
    firsts: [(u32, usize); LENGTH_MAX + 1],
    symbols: [u16; LENGTHS.len()],
}

static CODE: Code = code();

const fn code() -> Code {
    let (mut ends, mut firsts) = ([0; LENGTH_MAX + 1], [(0, 0); LENGTH_MAX + 1]);
    let mut symbols = [0; LENGTHS.len()];
    let (mut next, mut count, mut length) = (0_u64, 0, 0);
    while length <= LENGTH_MAX {
        firsts[length] = (next as u32, count);
        let mut symbol = 0;
        while symbol < LENGTHS.len() {
            if LENGTHS[symbol] as usize == length {
                symbols[count] = symbol as u16;
                count += 1;
                next += 1 << (32 - length);
            }
            symbol += 1;
        }
        ends[length] = next;
        length += 1;
    }
    Code { ends, firsts, symbols }
}

/// Appends the decoded string to `out`.
///
/// # Errors
/// If the string contains the end symbol, or is padded with anything but its first bits.
pub fn decode(encoded: &[u8], out: &mut Vec<u8>) -> Result<(), ()> {
    let (mut bits, mut available) = (0_u64, 0);
    let mut rest = encoded.iter();
    loop {
        while available <= 56 {
            let Some(byte) = rest.next() else { break };
            bits |= u64::from(*byte) << (56 - available);
            available += 8;
        }
        // Bits that do not exist count as ones, which are the first bits of the end symbol.
        let ones = if available < 64 { u64::MAX >> available } else { 0 };
        let window = ((bits | ones) >> 32) as u32;
        let length = length_of(window);
        if length > available {
            let is_padding = available < 8 && bits | ones == u64::MAX;
            return if is_padding { Ok(()) } else { Err(()) };
        }
        let (first, position) = CODE.firsts[length];
        let symbol = CODE.symbols[position + ((window - first) >> (32 - length)) as usize];
        if symbol == END {
            return Err(());
        }
        out.push(symbol as u8);
        bits <<= length;
        available -= length;
    }
}

/// Returns the length of the code that these bits begin with.
fn length_of(window: u32) -> usize {
    let mut length = LENGTH_MIN;
    while length < LENGTH_MAX && u64::from(window) >= CODE.ends[length] {
        length += 1;
    }
    length
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decoded(encoded: &[u8]) -> Result<String, ()> {
        let mut out = Vec::new();
        decode(encoded, &mut out).map(|()| String::from_utf8(out).unwrap())
    }

    /// Examples of RFC 7541, appendix C.4 and C.6.
    #[test]
    fn the_examples_of_the_specification_are_decoded() {
        let examples: [(&[u8], &str); 4] = [
            (b"\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff", "www.example.com"),
            (b"\xa8\xeb\x10\x64\x9c\xbf", "no-cache"),
            (b"\x25\xa8\x49\xe9\x5b\xb8\xe8\xb4\xbf", "custom-value"),
            (
                b"\xd0\x7a\xbe\x94\x10\x54\xd4\x44\xa8\x20\x05\x95\x04\x0b\x81\x66\xe0\x82\xa6\x2d\x1b\xff",
                "Mon, 21 Oct 2013 20:13:21 GMT",
            ),
        ];
        for (encoded, text) in examples {
            assert_eq!(decoded(encoded).as_deref(), Ok(text));
        }
        assert_eq!(decoded(b"").as_deref(), Ok(""));
    }

    #[test]
    fn invalid_padding_is_refused() {
        // The end symbol, eight bits of padding, and padding with a zero.
        for encoded in [&b"\xff\xff\xff\xff"[..], b"\xff", b"\x1f\xff", b"\x18"] {
            assert_eq!(decoded(encoded), Err(()), "{}", encoded.escape_ascii());
        }
        assert_eq!(decoded(b"\x1f").as_deref(), Ok("a"));
    }

    #[test]
    fn every_byte_is_decoded() {
        for symbol in 0..=255_u8 {
            let length = usize::from(LENGTHS[usize::from(symbol)]);
            let position = CODE.symbols.iter().position(|it| *it == u16::from(symbol)).unwrap();
            let (first, start) = CODE.firsts[length];
            let code = first + ((position - start) as u32) * (1 << (32 - length));
            let bytes = length.div_ceil(8);
            let padded = code | u32::MAX >> length;
            let mut out = Vec::new();
            assert_eq!(decode(&padded.to_be_bytes()[..bytes], &mut out), Ok(()));
            assert_eq!(out, [symbol]);
        }
    }
}
