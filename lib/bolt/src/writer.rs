//! Writes an image from front to back, with rows in key order and memory for one node per tree
//! level.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;

use super::{
    BRANCH, BUCKET_HEADER_BYTES, ELEMENT_BYTES, LEAF, META, Meta, PAGE_HEADER_BYTES, SUB_BUCKET,
};

const PAGE_BYTES: usize = 4096;
/// Minimum number of elements of a branch page, as in bbolt. If they do not fit, the page gets
/// overflow pages.
const BRANCH_ELEMENTS_MIN: usize = 2;
/// A leaf gets overflow pages until this part of it, at most, is unused. That holds at 64 KiB at the latest.
const LEAF_UNUSED_DIVISOR: usize = 16;
const BUFFER_BYTES: usize = 256 * 1024;

/// Writes all pages of an image but the first two. Buckets must come in the order of their names.
pub struct Writer<'o> {
    out: Output<'o>,
    /// The root bucket, with the names of the finished buckets.
    root: Tree,
    last_name: Option<Vec<u8>>,
}

/// A bucket being written. Rows must come in ascending order.
pub struct Bucket<'a, 'o> {
    writer: &'a mut Writer<'o>,
    name: Vec<u8>,
    tree: Tree,
}

/// Size and checksum of a finished image.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Image {
    /// The first two pages, which depend on all others.
    pub metas: Vec<u8>,
    pub bytes: u64,
    /// CRC-32C of all bytes passed to the file, so that a reader can verify what was written.
    pub crc: u32,
}

impl<'o> Writer<'o> {
    pub fn new(pages: &'o mut dyn Write) -> Self {
        let out = Output {
            pages,
            buffer: Vec::with_capacity(BUFFER_BYTES + PAGE_BYTES),
            next_page: 2,
            written: (2 * PAGE_BYTES) as u64,
            crc: 0,
        };
        Self { out, root: Tree::new(), last_name: None }
    }

    pub fn bucket(&mut self, name: &[u8]) -> Bucket<'_, 'o> {
        assert!(self.last_name.as_deref().is_none_or(|last| last < name), "buckets out of order");
        self.last_name = Some(name.to_vec());
        Bucket { name: name.to_vec(), tree: Tree::new(), writer: self }
    }

    pub fn bytes_written(&self) -> u64 {
        self.out.written + self.out.buffer.len() as u64
    }

    /// Writes the last pages.
    pub fn finish(mut self) -> io::Result<Image> {
        let root = match self.root.finish(&mut self.out)? {
            0 => self.out.page(LEAF, 0, [&[], &[]])?,
            root => root,
        };
        let out = &mut self.out;
        out.drain()?;
        let mut metas = vec![0; 2 * PAGE_BYTES];
        for (id, page) in metas.chunks_exact_mut(PAGE_BYTES).enumerate() {
            let meta = Meta {
                page_bytes: PAGE_BYTES as u32,
                root,
                pages: out.next_page,
                // The meta in page 0 is used; the next writer replaces the one in page 1.
                transaction: 2 - id as u64,
            };
            page[..PAGE_HEADER_BYTES].copy_from_slice(&page_header(id as u64, META, 0, 0));
            let end = PAGE_HEADER_BYTES + super::META_BYTES;
            page[PAGE_HEADER_BYTES..end].copy_from_slice(&meta.encode());
        }
        let rest = out.written - metas.len() as u64;
        let crc = crc32c::crc32c_combine(crc32c::crc32c(&metas), out.crc, rest as usize);
        Ok(Image { metas, bytes: self.out.written, crc })
    }
}

impl Bucket<'_, '_> {
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        self.tree.put(&mut self.writer.out, 0, key, value)
    }

    pub fn bytes_written(&self) -> u64 {
        self.writer.bytes_written()
    }

    pub fn finish(mut self) -> io::Result<()> {
        let root = self.tree.finish(&mut self.writer.out)?;
        let mut value = Vec::with_capacity(BUCKET_HEADER_BYTES + PAGE_HEADER_BYTES);
        value.extend_from_slice(&root.to_le_bytes());
        value.extend_from_slice(&0_u64.to_le_bytes());
        if root == 0 {
            // An empty bucket needs no page of its own.
            value.extend_from_slice(&page_header(0, LEAF, 0, 0));
        }
        self.writer.root.put(&mut self.writer.out, SUB_BUCKET, &self.name, &value)
    }
}

/// A B+ tree under construction: the unfinished page of every level, leaves first.
struct Tree {
    levels: Vec<Page>,
    last_key: Option<Vec<u8>>,
}

impl Tree {
    fn new() -> Self {
        Self { levels: vec![Page::default()], last_key: None }
    }

    fn put(
        &mut self,
        out: &mut Output<'_>,
        flags: u32,
        key: &[u8],
        value: &[u8],
    ) -> io::Result<()> {
        assert!(self.last_key.as_deref().is_none_or(|last| last < key), "rows out of order");
        let last = self.last_key.get_or_insert_default();
        last.clear();
        last.extend_from_slice(key);

        if self.levels[0].is_complete_leaf(key.len() + value.len()) {
            self.close_page(out, 0)?;
        }
        self.levels[0].push(key, value, Slot::Leaf { flags, value_bytes: value.len() as u32 });
        Ok(())
    }

    /// Writes the unfinished page of a level, and adds it to the level above. Returns its number.
    fn close_page(&mut self, out: &mut Output<'_>, level: usize) -> io::Result<u64> {
        let mut page = std::mem::take(&mut self.levels[level]);
        let id = page.write(out, level > 0)?;
        if level + 1 == self.levels.len() {
            self.levels.push(Page::default());
        }
        let first = page.first_key();
        let above = &self.levels[level + 1];
        // Without the minimum, long keys would give every level as many pages as the one below, and
        // there would never be a root.
        if above.elements.len() >= BRANCH_ELEMENTS_MIN && !above.has_room(first.len()) {
            self.close_page(out, level + 1)?;
        }
        self.levels[level + 1].push(first, &[], Slot::Branch { child: id });
        // Its memory is used for the next page.
        page.elements.clear();
        page.data.clear();
        self.levels[level] = page;
        Ok(id)
    }

    /// Writes the unfinished pages and returns the page of the root; 0 if there are no rows.
    fn finish(&mut self, out: &mut Output<'_>) -> io::Result<u64> {
        let mut root = 0;
        let mut level = 0;
        while level < self.levels.len() {
            let page = &self.levels[level];
            // If the top level has a single child, that child is the root.
            if let (true, [Element { slot: Slot::Branch { child }, .. }]) =
                (level + 1 == self.levels.len(), &page.elements[..])
            {
                return Ok(*child);
            }
            if !page.elements.is_empty() {
                root = self.close_page(out, level)?;
            }
            level += 1;
        }
        Ok(root)
    }
}

/// A page under construction.
#[derive(Default)]
struct Page {
    elements: Vec<Element>,
    /// Keys and values, in order.
    data: Vec<u8>,
}

struct Element {
    /// Position of the key in the page's data.
    start: usize,
    key_bytes: u32,
    slot: Slot,
}

enum Slot {
    Leaf { flags: u32, value_bytes: u32 },
    Branch { child: u64 },
}

impl Page {
    fn bytes(&self) -> usize {
        PAGE_HEADER_BYTES + self.elements.len() * ELEMENT_BYTES + self.data.len()
    }

    /// True if an element with this much data fits without an overflow page.
    fn has_room(&self, data_bytes: usize) -> bool {
        self.bytes() + ELEMENT_BYTES + data_bytes <= PAGE_BYTES
    }

    /// True if the next row needs another page, and little of this leaf's pages would stay unused. With
    /// one page for each leaf, rows of 2 KiB would take twice their size.
    fn is_complete_leaf(&self, next_row_bytes: usize) -> bool {
        let size = self.bytes().next_multiple_of(PAGE_BYTES);
        let unused = size - self.bytes();
        ELEMENT_BYTES + next_row_bytes > unused && unused <= size / LEAF_UNUSED_DIVISOR
    }

    fn push(&mut self, key: &[u8], value: &[u8], slot: Slot) {
        let (start, key_bytes) = (self.data.len(), key.len() as u32);
        self.elements.push(Element { start, key_bytes, slot });
        self.data.extend_from_slice(key);
        self.data.extend_from_slice(value);
    }

    fn first_key(&self) -> &[u8] {
        &self.data[..self.elements[0].key_bytes as usize]
    }

    fn write(&self, out: &mut Output<'_>, branch: bool) -> io::Result<u64> {
        let count = u16::try_from(self.elements.len()).expect("64 KiB hold fewer elements");
        let mut body = Vec::with_capacity(self.elements.len() * ELEMENT_BYTES);
        for (n, element) in self.elements.iter().enumerate() {
            let before_data = (self.elements.len() - n) * ELEMENT_BYTES;
            let offset = (before_data + element.start) as u32;
            match element.slot {
                Slot::Leaf { flags, value_bytes } => {
                    for field in [flags, offset, element.key_bytes, value_bytes] {
                        body.extend_from_slice(&field.to_le_bytes());
                    }
                }
                Slot::Branch { child } => {
                    body.extend_from_slice(&offset.to_le_bytes());
                    body.extend_from_slice(&element.key_bytes.to_le_bytes());
                    body.extend_from_slice(&child.to_le_bytes());
                }
            }
        }
        out.page(if branch { BRANCH } else { LEAF }, count, [&body, &self.data])
    }
}

fn page_header(id: u64, flags: u16, count: u16, overflow: u32) -> [u8; PAGE_HEADER_BYTES] {
    let mut bytes = [0; PAGE_HEADER_BYTES];
    bytes[..8].copy_from_slice(&id.to_le_bytes());
    bytes[8..10].copy_from_slice(&flags.to_le_bytes());
    bytes[10..12].copy_from_slice(&count.to_le_bytes());
    bytes[12..].copy_from_slice(&overflow.to_le_bytes());
    bytes
}

/// The receiver of the pages, with a buffer.
struct Output<'o> {
    pages: &'o mut dyn Write,
    buffer: Vec<u8>,
    next_page: u64,
    /// Position of the buffer in the file.
    written: u64,
    /// CRC-32C of everything from page 2 on.
    crc: u32,
}

impl Output<'_> {
    /// Appends a page, with as many overflow pages as the body needs, and returns its number.
    fn page(&mut self, flags: u16, count: u16, body: [&[u8]; 2]) -> io::Result<u64> {
        let id = self.next_page;
        let pages = (PAGE_HEADER_BYTES + body[0].len() + body[1].len()).div_ceil(PAGE_BYTES);
        let overflow = u32::try_from(pages - 1).map_err(io::Error::other)?;
        let start = self.buffer.len();
        self.buffer.extend_from_slice(&page_header(id, flags, count, overflow));
        body.iter().for_each(|part| self.buffer.extend_from_slice(part));
        self.buffer.resize(start + pages * PAGE_BYTES, 0);
        self.next_page += pages as u64;
        if self.buffer.len() >= BUFFER_BYTES {
            self.drain()?;
        }
        Ok(id)
    }

    fn drain(&mut self) -> io::Result<()> {
        self.crc = crc32c::crc32c_append(self.crc, &self.buffer);
        self.pages.write_all(&self.buffer)?;
        self.written += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }
}

/// An empty file that receives the pages of a [`Writer`].
pub struct ImageFile {
    file: File,
    position: u64,
    synced: u64,
    unsynced_bytes_max: u64,
}

impl ImageFile {
    pub fn new(file: File, unsynced_bytes_max: u64) -> Self {
        Self { file, position: (2 * PAGE_BYTES) as u64, synced: 0, unsynced_bytes_max }
    }

    /// Adds the first two pages. Returns the file, which is fully written but not fully synced.
    pub fn finish(self, image: &Image) -> io::Result<File> {
        self.file.write_all_at(&image.metas, 0).map(|()| self.file)
    }
}

impl Write for ImageFile {
    fn write(&mut self, pages: &[u8]) -> io::Result<usize> {
        self.file.write_all_at(pages, self.position)?;
        self.position += pages.len() as u64;
        if self.position - self.synced >= self.unsynced_bytes_max {
            self.flush()?;
        }
        Ok(pages.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.synced = self.position;
        self.file.sync_data()
    }
}
