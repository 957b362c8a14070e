//! Checks sled's files before sled opens them, for damage that sled cannot handle.
//!
//! Opening panics if the map of leaves is inconsistent, loses all data if the newest log is
//! missing, and silently returns to an older state if a log is damaged in the middle or has lost
//! its end. Reading a leaf that is not where the map says loops forever. The leaves themselves are
//! checked when they are read.
//!
//! ```text
//! durability_cookie                 version u16 | rows of a leaf u64 | 0.. | crc32 ^ 0xAF   64 bytes
//! metadata/snapshot_<id>, log_<id>  frames: bytes u48 | crc16 | zstd of changes | crc32 ^ 0xAF
//!   a change to the map             leaf u64 | tree u64 | place u64, 0: gone | bytes u64 | low key
//!   a place                         slab + 1 as the highest byte, slot below it
//! slabs/<slot bytes>                slots: zstd of a leaf | 0.. | bytes | crc32 ^ 0xAF
//! ```
//! A snapshot is one frame and includes all logs up to its ID. Only the end of the last log can be
//! torn, because every earlier frame was synced before the next was written.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use super::OpenError;
use super::file_errors::{damaged, io_error, read};
use super::flush_mark::{self, FlushMark};
use crate::disk::{Disk as _, RealDisk, remove_all};

const COOKIE: &str = "durability_cookie";
const COOKIE_BYTES: usize = 64;
const FRAME_HEADER_BYTES: usize = 8;
const CRC_BYTES: usize = 4;
const CRC_MASK: u32 = 0xAF;
const SLABS: usize = 78;
/// Tree with the names of the other trees. Opening reads it, and panics if it cannot.
pub(super) const NAMES_TREE: u64 = 0;

/// Creates the directory of an engine that sled has not opened yet. Removes what an interrupted
/// first opening may have left.
pub(super) fn create(dir: &Path) -> Result<(), OpenError> {
    remove_all(dir).map_err(io_error("remove", dir))?;
    // sled would create a directory that all users can read.
    RealDisk.create_dir(dir).map_err(io_error("create", dir))?;
    FlushMark::default().save(dir)
}

/// Returns the end of the newest log. Nothing may write to the logs meanwhile.
pub(super) fn end_of_logs(dir: &Path) -> Result<FlushMark, OpenError> {
    let metadata = Metadata::list(&dir.join("metadata"))?;
    let Some(log) = metadata.newest_log() else {
        return Err(damaged(dir, "has no log"));
    };
    let path = metadata.log_path(log);
    let bytes = std::fs::metadata(&path).map_err(io_error("inspect", &path))?.len();
    Ok(FlushMark { log, bytes })
}

/// Makes it durable that the engine was never opened. A power cut while sled opens it leaves only
/// some of sled's files.
pub(super) fn prepare_new(dir: &Path) -> Result<(), OpenError> {
    sync(&dir.join(flush_mark::NAME))
}

/// Makes the files durable that the first opening has created, and with them the record that it is
/// complete. To be called before any row is written.
pub(super) fn complete_first_opening(dir: &Path) -> Result<(), OpenError> {
    end_of_logs(dir)?.save(dir)?;
    sync_all(dir)
}

/// Prepares checked files for sled. sled assumes that all files it finds are durable, and
/// overwrites places that only older files refer to. But the last writes of a killed process may be
/// in memory only, so they are synced here.
pub(super) fn prepare(dir: &Path) -> Result<(), OpenError> {
    Metadata::list(&dir.join("metadata"))?.ensure_log()?;
    match FlushMark::load(dir)? == end_of_logs(dir)? {
        true => Ok(()),
        false => sync_all(dir),
    }
}

/// True if sled has never completed an opening of the engine.
pub(super) fn is_new(dir: &Path) -> Result<bool, OpenError> {
    Ok(is_unused(&Metadata::list(&dir.join("metadata"))?, &slabs(&dir.join("slabs"))?))
}

fn is_unused(metadata: &Metadata, slabs: &[Slab]) -> bool {
    let is_written = slabs.iter().any(|slab| slab.file_bytes > 0);
    metadata.snapshot.is_none() && metadata.logs.is_empty() && !is_written
}

/// Files of an engine that have passed the checks described above.
pub(super) struct EngineFiles {
    map: LeafMap,
    pub(super) slabs: Vec<Slab>,
}

impl EngineFiles {
    /// Changes nothing. Returns `None` for a directory that never held an opened engine, or one whose
    /// first opening was interrupted.
    pub(super) fn find(dir: &Path, leaf_rows: u64) -> Result<Option<Self>, OpenError> {
        let metadata = Metadata::list(&dir.join("metadata"))?;
        let slabs = slabs(&dir.join("slabs"))?;
        if is_unused(&metadata, &slabs) {
            return Ok(None);
        }
        let flushed = FlushMark::load(dir)?;
        if flushed == FlushMark::default() {
            return Ok(None);
        }
        check_cookie(&dir.join(COOKIE), leaf_rows)?;
        let map = metadata.read(flushed)?;
        map.check(&slabs)?;
        Ok(Some(Self { map, slabs }))
    }

    /// Returns the places of a tree's leaves, by their low keys.
    pub(super) fn leaves(&self, tree: u64) -> BTreeMap<Vec<u8>, u64> {
        let leaves = self.map.leaves.values().filter(|leaf| leaf.tree == tree);
        leaves.map(|leaf| (leaf.low_key.clone(), leaf.place)).collect()
    }
}

/// Returns the decompressed bytes of the leaf at a place that was checked.
pub(super) fn read_leaf(slabs: &[Slab], place: u64) -> Result<Vec<u8>, OpenError> {
    let (slab, slot) = locate(place, slabs).expect("places were checked");
    slab.decompress(&slab.read(slot)?)
}

/// Returns the slab and the slot that a place refers to, or `None` if there is no such slab.
fn locate(place: u64, slabs: &[Slab]) -> Option<(&Slab, u64)> {
    let slab = slabs.get((place >> 56).checked_sub(1)? as usize)?;
    Some((slab, place & ((1 << 56) - 1)))
}

/// Makes the whole engine durable: the files that opening created, of which sled syncs only some,
/// and the data that it wrote.
pub(super) fn sync_all(dir: &Path) -> Result<(), OpenError> {
    let metadata = Metadata::list(&dir.join("metadata"))?;
    let snapshot = metadata.snapshot.map(|id| metadata.snapshot_path(id));
    let logs = metadata.logs.iter().map(|id| metadata.log_path(*id));
    let written = slabs(&dir.join("slabs"))?.into_iter().filter(|slab| slab.file_bytes > 0);
    let files = snapshot.into_iter().chain(logs).chain(written.map(|slab| slab.path));
    files.into_iter().try_for_each(|path| sync(&path))?;
    for name in [COOKIE, flush_mark::NAME, "metadata", "slabs", "."] {
        sync(&dir.join(name))?;
    }
    Ok(())
}

fn sync(path: &Path) -> Result<(), OpenError> {
    let synced = File::open(path).and_then(|file| file.sync_all());
    synced.map_err(io_error("sync", path))
}

fn check_cookie(path: &Path, leaf_rows: u64) -> Result<(), OpenError> {
    let bytes = read(path)?;
    let Ok(bytes) = <[u8; COOKIE_BYTES]>::try_from(bytes) else {
        return Err(damaged(path, "has the wrong length"));
    };
    let (body, crc) = bytes.split_at(COOKIE_BYTES - CRC_BYTES);
    if crc != (crc32fast::hash(body) ^ CRC_MASK).to_le_bytes() {
        return Err(damaged(path, "fails its checksum"));
    }
    if body[..2] != 1_u16.to_le_bytes() || body[2..10] != leaf_rows.to_le_bytes() {
        return Err(damaged(path, "is of another format"));
    }
    Ok(())
}

/// Files in the directory `metadata`.
pub(super) struct Metadata {
    dir: PathBuf,
    snapshot: Option<u64>,
    /// Logs that the snapshot does not include.
    logs: BTreeSet<u64>,
}

impl Metadata {
    pub(super) fn list(dir: &Path) -> Result<Self, OpenError> {
        let mut snapshots = BTreeSet::new();
        let mut logs = BTreeSet::new();
        for name in names(dir)? {
            let (hex_id, ids) = match name.split_once('_') {
                Some(("snapshot", id)) => (id, &mut snapshots),
                Some(("log", id)) => (id, &mut logs),
                // Unfinished snapshots, which sled removes, and a warning for users.
                _ if name.ends_with(".tmp") || name.starts_with("DO_NOT") => continue,
                _ => return Err(damaged(&dir.join(name), "is not a file of the engine")),
            };
            if hex_id.ends_with(".tmp") {
                continue;
            }
            match u64::from_str_radix(hex_id, 16) {
                Ok(id) if hex_id.len() == 16 => ids.insert(id),
                _ => return Err(damaged(&dir.join(name), "is not a file of the engine")),
            };
        }
        let snapshot = snapshots.pop_last();
        logs.retain(|log| Some(*log) > snapshot);
        Ok(Self { dir: dir.to_owned(), snapshot, logs })
    }

    /// Reads the map of leaves that sled will use. It must not be older than `flushed`.
    fn read(&self, flushed: FlushMark) -> Result<LeafMap, OpenError> {
        let Some(snapshot) = self.snapshot else {
            return Err(damaged(&self.dir, "has no snapshot"));
        };
        if !self.logs.iter().copied().eq(snapshot + 1..=snapshot + self.logs.len() as u64) {
            return Err(damaged(&self.dir, "lacks a log"));
        }
        if flushed > (FlushMark { log: snapshot + 1 + self.logs.len() as u64, bytes: 0 }) {
            return Err(damaged(&self.dir, "lacks its newest log"));
        }
        let mut map = LeafMap { dir: self.dir.clone(), leaves: BTreeMap::new() };
        let path = self.snapshot_path(snapshot);
        let bytes = read(&path)?;
        match frame(&bytes) {
            Some((changes, [])) => map.apply(changes)?,
            _ => return Err(damaged(&path, "fails its checksum")),
        }
        for log in &self.logs {
            let path = self.log_path(*log);
            let bytes = read(&path)?;
            let mut rest = &bytes[..];
            while let Some((changes, after)) = frame(rest) {
                map.apply(changes)?;
                rest = after;
            }
            let is_last = Some(log) == self.logs.last();
            if !rest.is_empty()
                && (!is_last || (1..rest.len()).any(|at| frame(&rest[at..]).is_some()))
            {
                return Err(damaged(&path, "is damaged in the middle"));
            }
            if *log == flushed.log && ((bytes.len() - rest.len()) as u64) < flushed.bytes {
                return Err(damaged(&path, "lost its end"));
            }
        }
        Ok(map)
    }

    /// Creates the newest log if it is missing, because opening without a log deletes the snapshot.
    /// Such a log was empty, and so new that a power failure could remove it.
    fn ensure_log(&self) -> Result<(), OpenError> {
        if let (Some(snapshot), true) = (self.snapshot, self.logs.is_empty()) {
            let path = self.log_path(snapshot + 1);
            let created = File::create(&path).and_then(|file| file.sync_all());
            created.map_err(io_error("create", &path))?;
            sync(&self.dir)?;
        }
        Ok(())
    }

    fn snapshot_path(&self, id: u64) -> PathBuf {
        self.dir.join(format!("snapshot_{id:016x}"))
    }

    pub(super) fn newest_log(&self) -> Option<u64> {
        self.logs.last().copied()
    }

    pub(super) fn log_path(&self, id: u64) -> PathBuf {
        self.dir.join(format!("log_{id:016x}"))
    }
}

/// Returns the compressed changes of the first frame, and the bytes after it. `None` if there is no
/// valid frame.
fn frame(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (header, rest) = bytes.split_first_chunk::<FRAME_HEADER_BYTES>()?;
    let (length, crc) = header.split_at(6);
    if (crc32fast::hash(length) as u16).to_le_bytes() != crc {
        return None;
    }
    let mut length_bytes = [0; 8];
    length_bytes[..6].copy_from_slice(length);
    let length = usize::try_from(u64::from_le_bytes(length_bytes)).ok()?;
    let (changes, rest) = rest.split_at_checked(length)?;
    let (crc, rest) = rest.split_first_chunk::<CRC_BYTES>()?;
    let checked = &bytes[..FRAME_HEADER_BYTES + length];
    let valid = u32::from_le_bytes(*crc) == crc32fast::hash(checked) ^ CRC_MASK;
    valid.then_some((changes, rest))
}

/// Place of each leaf.
struct LeafMap {
    dir: PathBuf,
    leaves: BTreeMap<u64, Leaf>,
}

struct Leaf {
    tree: u64,
    place: u64,
    low_key: Vec<u8>,
}

impl LeafMap {
    fn apply(&mut self, compressed: &[u8]) -> Result<(), OpenError> {
        let changes = zstd::decode_all(compressed)
            .map_err(|error| damaged(&self.dir, &format!("does not decompress: {error}")))?;
        let mut rest = &changes[..];
        while !rest.is_empty() {
            let Some((leaf, change)) = take_change(&mut rest) else {
                return Err(damaged(&self.dir, "has a change that is cut"));
            };
            match change.place {
                0 => self.leaves.remove(&leaf),
                _ => self.leaves.insert(leaf, change),
            };
        }
        Ok(())
    }

    fn check(&self, slabs: &[Slab]) -> Result<(), OpenError> {
        if !self.leaves.is_empty() && slabs.len() != SLABS {
            return Err(damaged(&self.dir, "refers to slabs, some of which are missing"));
        }
        let mut low_keys = BTreeSet::new();
        let mut trees = BTreeSet::new();
        for leaf in self.leaves.values() {
            if !low_keys.insert((leaf.tree, &leaf.low_key)) {
                return Err(damaged(&self.dir, "has two leaves with one low key"));
            }
            trees.insert(leaf.tree);
            let Some((slab, slot)) = locate(leaf.place, slabs) else {
                return Err(damaged(&self.dir, "refers to a slab that cannot be"));
            };
            let end = (slot + 1).checked_mul(slab.slot_bytes);
            if end.is_none_or(|end| end > slab.file_bytes) {
                return Err(damaged(&slab.path, "is too short"));
            }
            if leaf.tree == NAMES_TREE {
                slab.check_leaf(slot, &leaf.low_key)?;
            }
        }
        if let Some(tree) = trees.iter().find(|tree| !low_keys.contains(&(**tree, &Vec::new()))) {
            return Err(damaged(&self.dir, &format!("lacks the first leaf of tree {tree}")));
        }
        Ok(())
    }
}

fn take_change(bytes: &mut &[u8]) -> Option<(u64, Leaf)> {
    let mut number = || {
        let (number, rest) = bytes.split_first_chunk()?;
        *bytes = rest;
        Some(u64::from_le_bytes(*number))
    };
    let [leaf, tree, place, key_bytes] = [number()?, number()?, number()?, number()?];
    let (low_key, rest) = bytes.split_at_checked(usize::try_from(key_bytes).ok()?)?;
    *bytes = rest;
    Some((leaf, Leaf { tree, place, low_key: low_key.to_vec() }))
}

/// A file of slots of one size.
pub(super) struct Slab {
    path: PathBuf,
    slot_bytes: u64,
    file_bytes: u64,
    /// Open, so that it can be read after its directory was replaced; `None` if the file is empty.
    file: Option<File>,
}

impl Slab {
    /// Returns the content of a slot, without the checksum that it must match.
    fn read(&self, slot: u64) -> Result<Vec<u8>, OpenError> {
        let mut bytes = vec![0; self.slot_bytes as usize];
        let file = self.file.as_ref().ok_or_else(|| damaged(&self.path, "is empty"))?;
        let read = file.read_exact_at(&mut bytes, slot * self.slot_bytes);
        read.map_err(io_error("read", &self.path))?;
        self.check(bytes)
    }

    fn check(&self, mut bytes: Vec<u8>) -> Result<Vec<u8>, OpenError> {
        let crc = bytes.split_off(bytes.len() - CRC_BYTES);
        if crc != (crc32fast::hash(&bytes) ^ CRC_MASK).to_le_bytes() {
            return Err(damaged(&self.path, "has a slot that fails its checksum"));
        }
        Ok(bytes)
    }

    fn decompress(&self, body: &[u8]) -> Result<Vec<u8>, OpenError> {
        let mut leaf = Vec::new();
        let decoder = zstd::Decoder::new(body).map(zstd::Decoder::single_frame);
        decoder
            .and_then(|mut decoder| decoder.read_to_end(&mut leaf))
            .map_err(|error| damaged(&self.path, &format!("does not decompress: {error}")))?;
        leaf.shrink_to_fit();
        Ok(leaf)
    }

    /// Checks a slot and that it holds the leaf that begins at `low_key`.
    fn check_leaf(&self, slot: u64, low_key: &[u8]) -> Result<(), OpenError> {
        let body = self.read(slot)?;
        // A leaf begins with its low key. The decoder stops at the end of the frame, so the padding
        // after it does not matter.
        let mut start = vec![0; 8 + low_key.len()];
        let decoder = zstd::Decoder::new(&body[..]).map(zstd::Decoder::single_frame);
        let decoded = decoder.and_then(|mut decoder| decoder.read_exact(&mut start));
        let (length, key) = start.split_at(8);
        if decoded.is_err() || length != (low_key.len() as u64).to_le_bytes() || key != low_key {
            return Err(damaged(&self.path, "contains another leaf than expected"));
        }
        Ok(())
    }
}

/// Returns the slabs in the order of their slot sizes, which is how places number them.
fn slabs(dir: &Path) -> Result<Vec<Slab>, OpenError> {
    let mut slabs = Vec::new();
    for name in names(dir)? {
        let path = dir.join(&name);
        let Ok(slot_bytes) = name.parse() else { continue };
        let file_bytes = std::fs::metadata(&path).map_err(io_error("inspect", &path))?.len();
        let file = (file_bytes > 0).then(|| File::open(&path).map_err(io_error("open", &path)));
        slabs.push(Slab { path, slot_bytes, file_bytes, file: file.transpose()? });
    }
    slabs.sort_by_key(|slab| slab.slot_bytes);
    Ok(slabs)
}

/// Returns the names in a directory; none if it does not exist.
fn names(dir: &Path) -> Result<Vec<String>, OpenError> {
    let entries = match std::fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(io_error("list", dir))?,
    };
    entries
        .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
        .collect::<io::Result<_>>()
        .map_err(io_error("list", dir))
}
