//! Decodes files as editors and shells save them: in UTF-8 or UTF-16, with or without a byte order
//! mark.

use std::fmt;
use std::io::{self, BufRead, Cursor, ErrorKind};
use std::path::Path;

const UTF_8: &[u8] = b"\xef\xbb\xbf";
const UTF_16_LITTLE_ENDIAN: &[u8] = b"\xff\xfe";
const UTF_16_BIG_ENDIAN: &[u8] = b"\xfe\xff";

/// Error for bytes that begin with the byte order mark of UTF-16 and are not UTF-16.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InvalidUtf16;

impl fmt::Display for InvalidUtf16 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(
            "it begins with a UTF-16 byte order mark but is not valid UTF-16; save it as UTF-8",
        )
    }
}

impl std::error::Error for InvalidUtf16 {}

impl From<InvalidUtf16> for io::Error {
    fn from(error: InvalidUtf16) -> Self {
        Self::new(ErrorKind::InvalidData, error)
    }
}

/// Reads a text file.
///
/// # Errors
/// If the file cannot be read, or [`ErrorKind::InvalidData`] if it is not text.
pub fn read(path: &Path) -> io::Result<String> {
    into_string(std::fs::read(path)?)
}

/// Decodes bytes that must be text.
///
/// # Errors
/// [`ErrorKind::InvalidData`] with the line that is not text.
pub fn into_string(bytes: Vec<u8>) -> io::Result<String> {
    String::from_utf8(decode(bytes)?).map_err(|error| {
        let (before, _) = error.as_bytes().split_at(error.utf8_error().valid_up_to());
        let line = 1 + before.iter().filter(|byte| **byte == b'\n').count();
        io::Error::new(
            ErrorKind::InvalidData,
            format!("line {line} is not UTF-8; save it as UTF-8"),
        )
    })
}

/// Removes a byte order mark, and converts UTF-16 to UTF-8. Bytes without a mark are not changed,
/// because keys, values and comments of PEM files need not be text.
///
/// # Errors
/// If the bytes are not in the encoding that their mark names.
pub fn decode(bytes: Vec<u8>) -> Result<Vec<u8>, InvalidUtf16> {
    if bytes.starts_with(UTF_16_LITTLE_ENDIAN) || bytes.starts_with(UTF_16_BIG_ENDIAN) {
        return read_utf_16(&bytes[..]).map(String::into_bytes).map_err(|_| InvalidUtf16);
    }
    Ok(bytes.strip_prefix(UTF_8).map(<[u8]>::to_vec).unwrap_or(bytes))
}

/// Like [`decode`], for an input. UTF-16 is read completely at once, other input only as the caller
/// reads it.
///
/// # Errors
/// If the input cannot be read, or is not in the encoding that its mark names.
pub fn reader<'a>(mut input: impl BufRead + 'a) -> io::Result<Box<dyn BufRead + 'a>> {
    let begin = input.fill_buf()?;
    if begin.starts_with(UTF_8) {
        input.consume(UTF_8.len());
    } else if begin.starts_with(UTF_16_LITTLE_ENDIAN) || begin.starts_with(UTF_16_BIG_ENDIAN) {
        return Ok(Box::new(Cursor::new(read_utf_16(input)?)));
    }
    Ok(Box::new(input))
}

/// Converts while it reads, so that a large input is not in memory in both encodings.
fn read_utf_16(mut input: impl BufRead) -> io::Result<String> {
    let mut pair = [0; 2];
    input.read_exact(&mut pair)?;
    let number = if pair == UTF_16_BIG_ENDIAN { u16::from_be_bytes } else { u16::from_le_bytes };
    let mut next_unit = || -> io::Result<Option<u16>> {
        if input.fill_buf()?.is_empty() {
            return Ok(None);
        }
        input.read_exact(&mut pair).map(|()| Some(number(pair)))
    };

    let mut read_error = None;
    let units =
        std::iter::from_fn(|| next_unit().map_err(|error| read_error = Some(error)).ok()?);
    let text: Result<String, _> = char::decode_utf16(units).collect();
    match (text, read_error) {
        (Ok(text), None) => Ok(text),
        (_, Some(error)) if error.kind() != ErrorKind::UnexpectedEof => Err(error),
        _ => Err(InvalidUtf16.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn in_utf_16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn the_byte_order_mark_determines_the_encoding() {
        let text = "put größe \u{1f600}\r\n";
        let marked = format!("\u{feff}{text}");
        for saved in [
            text.as_bytes().to_vec(),
            marked.clone().into_bytes(),
            in_utf_16(&marked, u16::to_le_bytes),
            in_utf_16(&marked, u16::to_be_bytes),
        ] {
            assert_eq!(decode(saved.clone()).unwrap(), text.as_bytes(), "{saved:?}");
            let mut read = Vec::new();
            reader(saved.as_slice()).unwrap().read_to_end(&mut read).unwrap();
            assert_eq!(read, text.as_bytes(), "{saved:?}");
        }
        let latin_1 = b"gr\xf6\xdfe".to_vec();
        assert_eq!(decode(latin_1.clone()).unwrap(), latin_1);
    }

    #[test]
    fn encoding_errors_contain_the_line_number() {
        assert_eq!(into_string(b"\xef\xbb\xbfname: x\r\n".to_vec()).unwrap(), "name: x\r\n");
        let latin_1 = into_string(b"name: x\n# K\xfcche\n".to_vec()).unwrap_err();
        assert_eq!(latin_1.to_string(), "line 2 is not UTF-8; save it as UTF-8");
    }

    #[test]
    fn invalid_utf_16_after_a_byte_order_mark_is_an_error() {
        for bytes in [&b"\xff\xfea"[..], b"\xff\xfe\x00\xd8"] {
            assert_eq!(decode(bytes.to_vec()), Err(InvalidUtf16));
            assert!(reader(bytes).is_err());
        }
    }
}
