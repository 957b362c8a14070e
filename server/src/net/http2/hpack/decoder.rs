//! Decodes the header blocks of a connection.

use std::collections::VecDeque;

use super::static_table::{Field, FieldName, STATIC_TABLE};
use super::{ENTRY_OVERHEAD_BYTES, TABLE_BYTES, huffman};

/// A header block that cannot be decoded. The connection has to end, because the two sides may have
/// different tables after it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CompressionError;

pub struct Decoder {
    /// The dynamic table. The newest entry is the first.
    entries: VecDeque<Field>,
    /// Size of the entries, and its limit, which the client may lower.
    bytes: usize,
    bytes_max: usize,
    /// Buffer for decoded strings.
    text: Vec<u8>,
}

impl Default for Decoder {
    fn default() -> Self {
        let entries = VecDeque::new();
        Self { entries, bytes: 0, bytes_max: TABLE_BYTES, text: Vec::new() }
    }
}

impl Decoder {
    /// Passes the fields of a block to `add`. Returns true if the block has changed the table: its
    /// bytes then have another meaning the next time.
    pub fn decode(
        &mut self,
        block: &[u8],
        mut add: impl FnMut(&Field),
    ) -> Result<bool, CompressionError> {
        let mut block = Block(block);
        let mut has_changed = false;
        while let Some(&first) = block.0.first() {
            if first & 0x80 != 0 {
                add(self.entry(block.integer(7)?)?);
            } else if first & 0xc0 == 0x40 {
                let field = self.literal(&mut block, 6)?;
                add(&field);
                self.insert(field);
                has_changed = true;
            } else if first & 0xe0 == 0x20 {
                let size = block.integer(5)?;
                if size > TABLE_BYTES {
                    return Err(CompressionError);
                }
                self.bytes_max = size;
                self.evict(0);
                has_changed = true;
            } else {
                add(&self.literal(&mut block, 4)?);
            }
        }
        Ok(has_changed)
    }

    fn entry(&self, index: usize) -> Result<&Field, CompressionError> {
        let position = index.checked_sub(1).ok_or(CompressionError)?;
        let entry = match position.checked_sub(STATIC_TABLE.len()) {
            None => STATIC_TABLE.get(position),
            Some(position) => self.entries.get(position),
        };
        entry.ok_or(CompressionError)
    }

    /// Reads a field whose value, and perhaps name, is in the block.
    fn literal(&mut self, block: &mut Block<'_>, prefix: u32) -> Result<Field, CompressionError> {
        let index = block.integer(prefix)?;
        self.text.clear();
        let (name, name_bytes) = if index == 0 {
            block.string(&mut self.text)?;
            (FieldName::parse(&self.text), self.text.len())
        } else {
            let entry = self.entry(index)?;
            (entry.name.clone(), entry.name_bytes)
        };
        self.text.clear();
        block.string(&mut self.text)?;
        Ok(Field::with_name(name, &self.text, name_bytes + self.text.len()))
    }

    fn insert(&mut self, field: Field) {
        let size = field.bytes + ENTRY_OVERHEAD_BYTES;
        self.evict(size);
        if size <= self.bytes_max {
            self.bytes += size;
            self.entries.push_front(field);
        }
    }

    /// Removes the oldest entries until there is room for another one.
    fn evict(&mut self, size: usize) {
        while self.bytes + size > self.bytes_max {
            let Some(oldest) = self.entries.pop_back() else { return };
            self.bytes -= oldest.bytes + ENTRY_OVERHEAD_BYTES;
        }
    }
}

/// The rest of a header block.
struct Block<'a>(&'a [u8]);

impl<'a> Block<'a> {
    fn byte(&mut self) -> Result<u8, CompressionError> {
        let (first, rest) = self.0.split_first().ok_or(CompressionError)?;
        self.0 = rest;
        Ok(*first)
    }

    /// Reads an integer that begins in the last `prefix` bits of the next byte.
    fn integer(&mut self, prefix: u32) -> Result<usize, CompressionError> {
        let max = (1 << prefix) - 1;
        let mut number = usize::from(self.byte()?) & max;
        if number < max {
            return Ok(number);
        }
        // No number in a block needs more than 28 further bits.
        for shift in [0, 7, 14, 21] {
            let byte = self.byte()?;
            number += usize::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Ok(number);
            }
        }
        Err(CompressionError)
    }

    /// Appends the next string to `out`.
    fn string(&mut self, out: &mut Vec<u8>) -> Result<(), CompressionError> {
        let is_compressed = self.0.first().is_some_and(|first| first & 0x80 != 0);
        let length = self.integer(7)?;
        let (text, rest) = self.0.split_at_checked(length).ok_or(CompressionError)?;
        self.0 = rest;
        if is_compressed {
            return huffman::decode(text, out).map_err(|()| CompressionError);
        }
        out.extend_from_slice(text);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fields(
        decoder: &mut Decoder,
        block: &[u8],
    ) -> Result<Vec<(String, String)>, CompressionError> {
        let mut fields = Vec::new();
        decoder.decode(block, |field| {
            let name = match &field.name {
                FieldName::Header(name) => name.to_string(),
                other => format!("{other:?}"),
            };
            fields.push((name, field.value.to_str().unwrap().to_owned()));
        })?;
        Ok(fields)
    }

    fn texts(fields: &[(&str, &str)]) -> Vec<(String, String)> {
        fields.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    /// The requests of RFC 7541, appendix C.4.
    #[test]
    fn the_requests_of_the_specification_are_decoded() {
        let mut decoder = Decoder::default();
        let first = b"\x82\x86\x84\x41\x8c\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff";
        let common = [
            ("Method", "GET"),
            ("Scheme", "http"),
            ("Path", "/"),
            ("Authority", "www.example.com"),
        ];
        assert_eq!(fields(&mut decoder, first), Ok(texts(&common)));
        let second = b"\x82\x86\x84\xbe\x58\x86\xa8\xeb\x10\x64\x9c\xbf";
        let with_cache = [&common[..], &[("cache-control", "no-cache")]].concat();
        assert_eq!(fields(&mut decoder, second), Ok(texts(&with_cache)));
        let third = b"\x82\x87\x85\xbf\x40\x88\x25\xa8\x49\xe9\x5b\xa9\x7d\x7f\x89\x25\xa8\x49\xe9\
            \x5b\xb8\xe8\xb4\xbf";
        let custom = [
            ("Method", "GET"),
            ("Scheme", "https"),
            ("Path", "/index.html"),
            ("Authority", "www.example.com"),
            ("custom-key", "custom-value"),
        ];
        assert_eq!(fields(&mut decoder, third), Ok(texts(&custom)));
        assert_eq!(decoder.bytes, 164);
    }

    #[test]
    fn the_oldest_entries_leave_the_table() {
        let mut decoder = Decoder::default();
        let field =
            |letter: u8| [&[0x40, 1, letter, 0x7f, 0xff - 0x7f, 14][..], &[letter; 1919]].concat();
        for letter in *b"abc" {
            assert!(fields(&mut decoder, &field(letter)).is_ok());
        }
        // Two of these fields have room.
        assert_eq!(fields(&mut decoder, b"\xbe").unwrap()[0].0, "c");
        assert_eq!(fields(&mut decoder, b"\xbf").unwrap()[0].0, "b");
        assert_eq!(fields(&mut decoder, b"\xc0"), Err(CompressionError));
        // The client lowers the limit.
        assert_eq!(fields(&mut decoder, b"\x20"), Ok(Vec::new()));
        assert_eq!((decoder.entries.len(), decoder.bytes), (0, 0));
    }

    #[test]
    fn invalid_blocks_are_refused() {
        let blocks: [&[u8]; 7] = [
            b"\x80",
            b"\xff\xff\xff\xff\xff\x01",
            b"\x40",
            b"\x40\x01",
            b"\x40\x01a\x05b",
            b"\x3f\xe2\x1f",
            b"\x00\x81\x18\x00",
        ];
        for block in blocks {
            let result = fields(&mut Decoder::default(), block);
            assert_eq!(result, Err(CompressionError), "{}", block.escape_ascii());
        }
    }

    #[test]
    fn invalid_names_and_values_do_not_change_the_size_of_the_table() {
        let mut decoder = Decoder::default();
        assert!(
            decoder
                .decode(b"\x40\x02Ab\x03\x00\x01\x02", |field| {
                    assert_eq!(field.name, FieldName::Invalid);
                })
                .unwrap()
        );
        assert_eq!(decoder.bytes, 5 + ENTRY_OVERHEAD_BYTES);
    }
}
