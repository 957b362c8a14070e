//! Compressed bytes with a checksum. Segments of the history and pieces of the log consist of these.
//!
//! ```text
//! crc32 of the rest u32 | compressed bytes u32 | plain bytes u32 | zstd       little endian
//! ```

use std::io;

use bytes::Bytes;

pub const HEAD_BYTES: usize = 12;
/// The fastest level that also shortens text without repetitions.
const ZSTD_LEVEL: i32 = 1;

pub fn encode(plain: &[u8]) -> Vec<u8> {
    let compressed = zstd::bulk::compress(plain, ZSTD_LEVEL).expect("zstd has enough memory");
    let length = |bytes: &[u8]| u32::try_from(bytes.len()).expect("it has a few requests at most");
    let lengths = [length(&compressed).to_le_bytes(), length(plain).to_le_bytes()];
    let mut frame = [&[0; 4], lengths.as_flattened(), &compressed].concat();
    let crc = crc32fast::hash(&frame[4..]);
    frame[..4].copy_from_slice(&crc.to_le_bytes());
    frame
}

/// Returns the length of the frame that begins with these bytes.
pub fn length(head: &[u8; HEAD_BYTES]) -> usize {
    HEAD_BYTES + field(head, 1) as usize
}

pub fn decode(frame: &[u8]) -> io::Result<Bytes> {
    let (head, compressed) = frame
        .split_first_chunk()
        .filter(|(head, _)| field(head, 0) == crc32fast::hash(&frame[4..]))
        .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "its checksum does not match"))?;
    zstd::bulk::decompress(compressed, field(head, 2) as usize).map(Bytes::from)
}

fn field(head: &[u8; HEAD_BYTES], number: usize) -> u32 {
    u32::from_le_bytes(head.as_chunks().0[number])
}
