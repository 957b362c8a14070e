//! Conversion between snapshot files and fuzz inputs. An input omits the zeros at the end of each
//! page, and checksums can be corrected.

use sha2::{Digest, Sha256};

use crate::pieces::{self, Pieces};

/// Page sizes are multiples of this number of bytes. The kind of a part, modulo [`PAGE_UNITS_MAX`],
/// plus one is the multiple.
const PAGE_UNIT: usize = 512;
const PAGE_UNITS_MAX: u8 = 16;
/// Page size of the snapshot files that kvd writes.
const PAGE_BYTES: usize = 4096;

/// Position of a meta in its page, after the page header.
const META_OFFSET: usize = 16;
const META_BYTES: usize = 64;
const CHECKSUM_OFFSET: usize = META_BYTES - 8;

/// Corrects the checksums of both metas. The page size in the first one gives the position of the
/// second.
pub fn reseal_metas(file: &mut [u8]) {
    let page_bytes = file.get(META_OFFSET + 8..).and_then(<[u8]>::first_chunk);
    let second = page_bytes.map(|bytes| u32::from_le_bytes(*bytes) as usize).unwrap_or_default();
    for page in [0, second] {
        let Some(meta) = page.checked_add(META_OFFSET).and_then(|offset| file.get_mut(offset..))
        else {
            return;
        };
        let Some(meta) = meta.get_mut(..META_BYTES) else { return };
        let checksum =
            meta[..CHECKSUM_OFFSET].iter().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
                (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
            });
        meta[CHECKSUM_OFFSET..].copy_from_slice(&checksum.to_le_bytes());
    }
}

/// Appends the SHA-256 of the file to the file.
pub fn append_sha(file: &mut Vec<u8>) {
    let checksum = Sha256::digest(&file[..]);
    file.extend_from_slice(&checksum);
}

/// Converts an input to a snapshot file.
pub fn of_pages(input: &[u8]) -> Vec<u8> {
    let mut file = Vec::new();
    for (kind, bytes) in Pieces::new(input) {
        let size = (usize::from(kind % PAGE_UNITS_MAX) + 1) * PAGE_UNIT;
        let end = file.len() + size;
        file.extend_from_slice(&bytes[..bytes.len().min(size)]);
        file.resize(end, 0);
    }
    file
}

/// Converts a snapshot file to an input, for seeds.
pub fn to_pages(file: &[u8]) -> Vec<u8> {
    let mut input = Vec::new();
    for page in file.chunks(PAGE_BYTES) {
        let used = page.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        let units = page.len().div_ceil(PAGE_UNIT).max(1) - 1;
        pieces::add(&mut input, units as u8, &page[..used]);
    }
    input
}
