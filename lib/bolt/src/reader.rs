//! Reads an image of any page size, page by page. Trusts nothing: damage is an error, not a panic.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use ring::digest::{Context, SHA256};

use super::{
    BRANCH, BUCKET_HEADER_BYTES, ELEMENT_BYTES, LEAF, META, META_BYTES, Meta, PAGE_HEADER_BYTES,
    PAGE_SIZES, SHA_BYTES, SUB_BUCKET, u16_at, u32_at, u64_at,
};
use crate::Error;

/// Maximum depth of a tree: one with 2^64 rows and two children per page is not deeper.
const DEPTH_MAX: usize = 64;
const HASH_STEP_BYTES: usize = 1 << 20;
const REMEDY: &str = "Use another snapshot";
/// The checksum may be wrong although the data is intact: `etcdutl hashkv` writes to the file of
/// which it prints the hash.
const CHECKSUM_REMEDY: &str = "Use another snapshot. If 'etcdutl hashkv' has read this one, which \
     changes the file, use 'kvutl snapshot restore --skip-hash-check'";

/// An open image.
pub struct BoltImage {
    file: File,
    path: PathBuf,
    /// Without the SHA-256 after it.
    image_bytes: u64,
    has_sha: bool,
    meta: Meta,
}

/// Position of a bucket.
#[derive(Clone, Debug)]
pub enum BucketRoot {
    Page(u64),
    /// The only page of the bucket.
    Inline(Vec<u8>),
}

/// An element of a bucket.
pub enum Item<'a> {
    Row { key: &'a [u8], value: &'a [u8] },
    Bucket { name: &'a [u8], root: BucketRoot },
}

impl BoltImage {
    /// Opens a file and reads only its metas.
    pub fn open(path: &Path) -> Result<Self, Error> {
        Self::from_file(File::open(path).map_err(|error| Error::io("open", path, error))?, path)
    }

    /// As [`Self::open`], for a file that is open. `path` is used only in errors.
    pub fn from_file(file: File, path: &Path) -> Result<Self, Error> {
        let io = |source| Error::io("open", path, source);
        let bytes = file.metadata().map_err(io)?.len();
        let has_sha = bytes % 512 == SHA_BYTES;
        let image_bytes = if has_sha { bytes - SHA_BYTES } else { bytes };
        let first = read_meta(&file, 0).map_err(io)?;
        // Only the first meta shows where the second is. Without it, try all page sizes.
        let second = match first {
            Some(first) => read_meta(&file, u64::from(first.page_bytes)).map_err(io)?,
            None => {
                let sizes = (9..).map(|shift| 1 << shift).take_while(|n| PAGE_SIZES.contains(n));
                let mut found = None;
                for bytes in sizes {
                    found = read_meta(&file, u64::from(bytes)).map_err(io)?;
                    if found.is_some_and(|found| found.page_bytes == bytes) {
                        break;
                    }
                    found = None;
                }
                found
            }
        };
        let meta = [first, second].into_iter().flatten().max_by_key(|meta| meta.transaction);
        let Some(meta) = meta else {
            return Err(damaged(
                path,
                0,
                "it is not a snapshot, or both of its meta pages are damaged".into(),
            ));
        };
        let pages_in_file = image_bytes / u64::from(meta.page_bytes);
        if meta.pages > pages_in_file {
            let what =
                format!("{} of {} pages are missing", meta.pages - pages_in_file, meta.pages);
            return Err(damaged(path, image_bytes, what));
        }
        Ok(Self { file, path: path.to_owned(), image_bytes, has_sha, meta })
    }

    pub fn has_sha(&self) -> bool {
        self.has_sha
    }

    /// Returns the number of the transaction that was the newest when the file was opened.
    pub fn transaction(&self) -> u64 {
        self.meta.transaction
    }

    pub fn image_bytes(&self) -> u64 {
        self.image_bytes
    }

    /// Returns the size of the pages in use. A database file may have more than these.
    pub fn used_bytes(&self) -> u64 {
        self.meta.pages * u64::from(self.meta.page_bytes)
    }

    /// Reads the whole image and computes its SHA-256 and CRC-32C.
    pub fn digest(&self) -> Result<([u8; 32], u32), Error> {
        self.digest_in_steps(&mut |_| {})
    }

    fn digest_in_steps(&self, after_step: &mut dyn FnMut(u64)) -> Result<([u8; 32], u32), Error> {
        let mut sha = Context::new(&SHA256);
        let mut crc = 0;
        let mut buffer = vec![0; HASH_STEP_BYTES];
        let mut at = 0;
        while at < self.image_bytes {
            let rest = usize::try_from(self.image_bytes - at).unwrap_or(usize::MAX);
            let step = &mut buffer[..rest.min(HASH_STEP_BYTES)];
            self.read_exact(step, at)?;
            sha.update(step);
            crc = crc32c::crc32c_append(crc, step);
            at += step.len() as u64;
            after_step(step.len() as u64);
        }
        Ok((sha.finish().as_ref().try_into().expect("a SHA-256 has 32 bytes"), crc))
    }

    /// Compares the image with the SHA-256 after it.
    pub fn verify_sha(&self) -> Result<(), Error> {
        self.verify_sha_in_steps(&mut |_| {})
    }

    /// As [`Self::verify_sha`]. `after_step` gets the number of bytes of each read.
    pub fn verify_sha_in_steps(&self, after_step: &mut dyn FnMut(u64)) -> Result<(), Error> {
        if !self.has_sha {
            return Err(self.damaged(self.image_bytes, "there is no checksum at its end".into()));
        }
        let mut expected = [0; 32];
        self.read_exact(&mut expected, self.image_bytes)?;
        if self.digest_in_steps(after_step)?.0 != expected {
            return Err(Error::Damaged {
                path: self.path.clone(),
                offset: self.image_bytes,
                what: "the checksum does not match".into(),
                remedy: CHECKSUM_REMEDY.into(),
            });
        }
        Ok(())
    }

    /// Returns the root bucket, which holds the others.
    pub fn root(&self) -> Result<Rows<'_>, Error> {
        self.rows(BucketRoot::Page(self.meta.root))
    }

    /// Returns the rows of a bucket.
    pub fn rows(&self, root: BucketRoot) -> Result<Rows<'_>, Error> {
        let mut rows = Rows {
            bolt: self,
            path: Vec::new(),
            pages_left: self.meta.pages,
            last_key: Vec::new(),
            started: false,
        };
        match root {
            BucketRoot::Page(id) => rows.descend(id)?,
            BucketRoot::Inline(bytes) => {
                let page = Page::parse(bytes, 0).map_err(|what| self.damaged(0, what))?;
                if page.branch {
                    return Err(self.damaged(0, "an inline bucket is a branch".into()));
                }
                rows.path.push((page, 0));
            }
        }
        Ok(rows)
    }

    /// Returns the rows of a bucket from `key` on.
    pub fn rows_from(&self, root: BucketRoot, key: &[u8]) -> Result<Rows<'_>, Error> {
        let mut rows = self.rows(root)?;
        loop {
            let (page, at) = rows.path.last_mut().expect("a bucket has a page");
            let damaged = || self.damaged(page.offset, BAD_ELEMENT.into());
            let before = page.elements_before(key).ok_or_else(damaged)?;
            if !page.branch {
                *at = before;
                return Ok(rows);
            }
            // The key may also be in the last child that begins before it.
            let child = match page.key(before) {
                Some(first) if before < page.count && first == key => before,
                _ => before.saturating_sub(1),
            };
            *at = child + 1;
            let child = page.child(child).ok_or_else(damaged)?;
            rows.descend(child)?;
        }
    }

    /// Returns the last key of a bucket, without reading the rest of it.
    pub fn last_key(&self, root: BucketRoot) -> Result<Option<Vec<u8>>, Error> {
        let mut page = match root {
            BucketRoot::Page(id) => self.page(id)?,
            BucketRoot::Inline(bytes) => {
                Page::parse(bytes, 0).map_err(|what| self.damaged(0, what))?
            }
        };
        for _ in 0..DEPTH_MAX {
            let Some(last) = page.count.checked_sub(1) else { return Ok(None) };
            let element = || self.damaged(page.offset, BAD_ELEMENT.into());
            if !page.branch {
                let (_, key, _) = page.row(last).ok_or_else(element)?;
                return Ok(Some(key.to_vec()));
            }
            page = self.page(page.child(last).ok_or_else(element)?)?;
        }
        Err(self.damaged(page.offset, "its pages form a cycle".into()))
    }

    fn page(&self, id: u64) -> Result<Page, Error> {
        let page_bytes = u64::from(self.meta.page_bytes);
        let offset = id.saturating_mul(page_bytes);
        if !(2..self.meta.pages).contains(&id) {
            return Err(self.damaged(offset, format!("page {id} of {}", self.meta.pages)));
        }
        let mut bytes = vec![0; self.meta.page_bytes as usize];
        self.read_exact(&mut bytes, offset)?;
        let overflow = u64::from(u32_at(&bytes, 12).unwrap_or(0));
        if overflow >= self.meta.pages - id {
            return Err(self.damaged(offset, format!("page {id} ends behind the last page")));
        }
        // Checked to be within the file, so the buffer is not larger than the file.
        bytes.resize(((overflow + 1) * page_bytes) as usize, 0);
        self.read_exact(&mut bytes[page_bytes as usize..], offset + page_bytes)?;
        let page = Page::parse(bytes, offset).map_err(|what| self.damaged(offset, what))?;
        if page.id != id {
            return Err(self.damaged(offset, format!("page {} in the place of {id}", page.id)));
        }
        Ok(page)
    }

    fn read_exact(&self, buffer: &mut [u8], offset: u64) -> Result<(), Error> {
        match self.file.read_exact_at(buffer, offset) {
            Ok(()) => Ok(()),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                Err(self.damaged(offset, "the file ends early".into()))
            }
            Err(source) => Err(Error::io("read", &self.path, source)),
        }
    }

    pub fn damaged(&self, offset: u64, what: String) -> Error {
        damaged(&self.path, offset, what)
    }
}

/// A cursor over a bucket, in key order.
pub struct Rows<'a> {
    bolt: &'a BoltImage,
    /// The pages from the root down to the current leaf, each with its next element.
    path: Vec<(Page, usize)>,
    /// Number of pages that may still be read. It runs out when pages form a cycle.
    pages_left: u64,
    last_key: Vec<u8>,
    started: bool,
}

impl Rows<'_> {
    #[expect(clippy::should_implement_trait, reason = "the items borrow from the cursor")]
    pub fn next(&mut self) -> Result<Option<Item<'_>>, Error> {
        loop {
            let Some((page, at)) = self.path.last_mut() else { return Ok(None) };
            let index = *at;
            *at += 1;
            if index == page.count {
                self.path.pop();
                continue;
            }
            if !page.branch {
                break;
            }
            let (offset, child) = (page.offset, page.child(index));
            let child = child.ok_or_else(|| self.bolt.damaged(offset, BAD_ELEMENT.into()))?;
            self.descend(child)?;
        }
        let (page, at) = self.path.last().expect("the loop above ended on a leaf");
        let damaged = |what: &str| self.bolt.damaged(page.offset, what.into());
        let (flags, key, value) = page.row(at - 1).ok_or_else(|| damaged(BAD_ELEMENT))?;
        if self.started && *key <= self.last_key[..] {
            return Err(damaged("its keys are out of order"));
        }
        self.started = true;
        self.last_key.clear();
        self.last_key.extend_from_slice(key);
        if flags & SUB_BUCKET == 0 {
            return Ok(Some(Item::Row { key, value }));
        }
        let root = match u64_at(value, 0) {
            Some(0) => value.get(BUCKET_HEADER_BYTES..).map(|page| BucketRoot::Inline(page.into())),
            root => root.map(BucketRoot::Page),
        };
        let root = root.ok_or_else(|| damaged("a bucket's header is cut"))?;
        Ok(Some(Item::Bucket { name: key, root }))
    }

    fn descend(&mut self, id: u64) -> Result<(), Error> {
        let page = self.bolt.page(id)?;
        // Counts overflow pages too, as no page belongs to two others. So all that is read of a
        // bucket, and held at a time, is no larger than the file.
        let pages = page.bytes.len() as u64 / u64::from(self.bolt.meta.page_bytes);
        let left = self.pages_left.checked_sub(pages).filter(|_| self.path.len() < DEPTH_MAX);
        let Some(left) = left else {
            return Err(self.bolt.damaged(page.offset, "its pages form a cycle".into()));
        };
        self.pages_left = left;
        self.path.push((page, 0));
        Ok(())
    }
}

const BAD_ELEMENT: &str = "an element lies outside its page";

struct Page {
    bytes: Vec<u8>,
    /// Position in the file.
    offset: u64,
    id: u64,
    branch: bool,
    count: usize,
}

impl Page {
    fn parse(bytes: Vec<u8>, offset: u64) -> Result<Self, String> {
        let header = (u64_at(&bytes, 0), u16_at(&bytes, 8), u16_at(&bytes, 10));
        let (Some(id), Some(flags), Some(count)) = header else {
            return Err("a page's header is cut".into());
        };
        let branch = match flags {
            BRANCH => true,
            LEAF => false,
            _ => return Err(format!("page {id} has type {flags:#x}")),
        };
        let count = usize::from(count);
        if PAGE_HEADER_BYTES + count * ELEMENT_BYTES > bytes.len() || (branch && count == 0) {
            return Err(format!("page {id} cannot have {count} elements"));
        }
        Ok(Self { bytes, offset, id, branch, count })
    }

    fn child(&self, index: usize) -> Option<u64> {
        u64_at(&self.bytes, PAGE_HEADER_BYTES + index * ELEMENT_BYTES + 8)
    }

    /// Returns the key of an element. In a branch it is the first key of the child.
    fn key(&self, index: usize) -> Option<&[u8]> {
        let at = PAGE_HEADER_BYTES + index * ELEMENT_BYTES;
        // A leaf's element has flags before the same two fields.
        let fields = if self.branch { at } else { at + 4 };
        let (offset, length) = (u32_at(&self.bytes, fields)?, u32_at(&self.bytes, fields + 4)?);
        self.bytes.get(at.checked_add(offset as usize)?..)?.get(..length as usize)
    }

    /// Returns the number of elements with smaller keys; `None` if a compared element is invalid.
    fn elements_before(&self, key: &[u8]) -> Option<usize> {
        let (mut low, mut high) = (0, self.count);
        while low < high {
            let middle = low.midpoint(high);
            match self.key(middle)? < key {
                true => low = middle + 1,
                false => high = middle,
            }
        }
        Some(low)
    }

    /// Returns flags, key and value of a leaf's element.
    fn row(&self, index: usize) -> Option<(u32, &[u8], &[u8])> {
        let at = PAGE_HEADER_BYTES + index * ELEMENT_BYTES;
        let field = |n: usize| u32_at(&self.bytes, at + 4 * n).map(|field| field as usize);
        let flags = u32_at(&self.bytes, at)?;
        let rest = self.bytes.get(at.checked_add(field(1)?)?..)?;
        let (key, rest) = rest.split_at_checked(field(2)?)?;
        Some((flags, key, rest.get(..field(3)?)?))
    }
}

/// Returns the meta in the page at `offset`; `None` if it is not valid.
fn read_meta(file: &File, offset: u64) -> io::Result<Option<Meta>> {
    let mut bytes = [0; PAGE_HEADER_BYTES + META_BYTES];
    match file.read_exact_at(&mut bytes, offset) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        read => read?,
    }
    let is_meta = u16_at(&bytes, 8) == Some(META);
    Ok(bytes.last_chunk().filter(|_| is_meta).and_then(Meta::decode))
}

fn damaged(path: &Path, offset: u64, what: String) -> Error {
    Error::Damaged { path: path.to_owned(), offset, what, remedy: REMEDY.into() }
}
