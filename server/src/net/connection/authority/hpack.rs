//! The part of HPACK (RFC 7541) that is needed to find `:authority` in a header block.

use std::ops::Range;

use super::huffman;

/// Replacement for a URL or path: a valid host name that is not longer than any value it replaces.
pub(super) const REPLACEMENT: &[u8] = b"k";

/// Index of `:authority` in the static table.
const AUTHORITY: usize = 1;

/// Maximum length of a value that is replaced. No URL of a member is longer.
const URL_BYTES_MAX: usize = 512;

/// Minimum size of a client's header table. With a smaller one nothing is replaced, because the
/// longest URL might be too large for the table while [`REPLACEMENT`] would enter it. (A character takes
/// at least five bits, and an entry has an overhead of 32 bytes.)
const TABLE_BYTES_MIN: usize = 1024;
const _: () = assert!(URL_BYTES_MAX * 8 / 5 + ":authority".len() + 32 < TABLE_BYTES_MIN);

/// [`REPLACEMENT`] as a string literal. The first bit of the length is 0, which means that the string is
/// not Huffman-coded.
pub(super) fn replacement_literal() -> impl Iterator<Item = u8> {
    let length = u8::try_from(REPLACEMENT.len()).expect("a short name");
    std::iter::once(length).chain(REPLACEMENT.iter().copied())
}

/// Returns the places in a header block where the value of an authority is a URL, including the
/// length before each value. The block may be cut off or malformed: then the part before that
/// counts. None if nothing may be replaced in this block or any later one.
pub(super) fn find_urls(block: &[u8]) -> Option<Vec<Range<usize>>> {
    let mut found = Vec::new();
    let mut fields = HeaderFields { block, at: 0 };
    while let Some(field) = fields.next_field() {
        match field {
            HeaderField::Authority(value) if is_url(&block[value.clone()]) => found.push(value),
            HeaderField::TableSize(bytes) if bytes < TABLE_BYTES_MIN => return None,
            _ => {}
        }
    }
    Some(found)
}

/// True if a string literal is a URL, a path, or anything else that the library refuses as an
/// authority. An empty one cannot be replaced by a shorter one.
fn is_url(literal: &[u8]) -> bool {
    let mut string = HeaderFields { block: literal, at: 0 };
    let Some(1..=URL_BYTES_MAX) = string.integer(7) else { return false };
    let (encoded, mut value) = (&literal[string.at..], Vec::new());
    match literal[0] & 0x80 {
        0 => value.extend_from_slice(encoded),
        _ if huffman::decode(encoded, &mut value).is_err() => return false,
        _ => {}
    }
    http::uri::Authority::try_from(value).is_err()
}

/// One field representation of a header block.
enum HeaderField {
    /// An authority with this value.
    Authority(Range<usize>),
    /// New size of the client's header table in bytes.
    TableSize(usize),
    Other,
}

/// Reader of the field representations of a header block.
struct HeaderFields<'a> {
    block: &'a [u8],
    at: usize,
}

impl HeaderFields<'_> {
    /// Returns the next representation; None at the end, or if the next one is malformed.
    fn next_field(&mut self) -> Option<HeaderField> {
        let name_bits = match *self.block.get(self.at)? {
            0x80.. => {
                self.integer(7)?;
                return Some(HeaderField::Other);
            }
            0x40.. => 6,
            0x20.. => return Some(HeaderField::TableSize(self.integer(5)?)),
            _ => 4,
        };
        let name = self.integer(name_bits)?;
        if name == 0 {
            self.string()?;
        }
        let value = self.string()?;
        Some(if name == AUTHORITY { HeaderField::Authority(value) } else { HeaderField::Other })
    }

    /// Skips a string literal. Returns its range, including the length before it.
    fn string(&mut self) -> Option<Range<usize>> {
        let start = self.at;
        let length = self.integer(7)?;
        let end = self.at.checked_add(length).filter(|end| *end <= self.block.len())?;
        self.at = end;
        Some(start..end)
    }

    /// Reads an integer that starts in the last `bits` bits of a byte.
    fn integer(&mut self, bits: u32) -> Option<usize> {
        let prefix_max = (1 << bits) - 1;
        let mut value = usize::from(*self.block.get(self.at)?) & prefix_max;
        self.at += 1;
        if value < prefix_max {
            return Some(value);
        }
        // Three more bytes can express any length that fits into a frame.
        for shift in [0, 7, 14] {
            let byte = usize::from(*self.block.get(self.at)?);
            self.at += 1;
            value += (byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Some(value);
            }
        }
        None
    }
}
