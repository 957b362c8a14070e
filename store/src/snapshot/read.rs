//! Reads a snapshot file of kvd or of etcd.

use std::collections::BTreeMap;
use std::fs::File;
use std::ops::ControlFlow;
use std::path::Path;

use bytes::Bytes;

use super::buckets::{self, meta};
use super::{Change, Source, State};
use crate::mvcc::{Lease, Member, Tables};
use crate::{Fatal, LogId, Revision};
use bolt::{BoltImage, BucketRoot, Item, Rows};

/// Bytes that a row takes in addition to its value: for its key and its position.
const ROW_OVERHEAD_BYTES: u64 = 34;

/// Treatment of the SHA-256 at the end of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Checksum {
    Verify,
    /// For a file that may be a database of etcd, which has no checksum.
    VerifyIfThere,
    Skip,
}

/// Checks the file as the disk has stored it, not as the page cache remembers it. `pace` is called with the
/// size of each read, and may sleep.
pub fn scrub(path: &Path, pace: &mut dyn FnMut(u64)) -> Result<(), Fatal> {
    let failed = |error| Fatal::io("open", path, error);
    let file = File::open(path).map_err(failed)?;
    crate::disk::drop_cached_pages(&file).map_err(failed)?;
    Ok(BoltImage::from_file(file, path)?.verify_sha_in_steps(pace)?)
}

/// An open snapshot file, with its small tables in memory.
pub struct Snapshot {
    bolt: BoltImage,
    state: State,
    storage_version: String,
    key: Option<BucketRoot>,
}

impl Snapshot {
    /// Opens `path`. Reads the whole file once if the checksum has to be compared.
    ///
    /// # Errors
    /// [`Fatal::Damaged`] if the file is damaged or is no snapshot.
    pub fn open(path: &Path, checksum: Checksum) -> Result<Self, Fatal> {
        Self::from_image(BoltImage::open(path)?, checksum)
    }

    /// As [`Self::open`], for a file that a user has named, which may be packed or a pipe.
    pub fn open_given(path: &Path, checksum: Checksum) -> Result<Self, Fatal> {
        Self::from_file(bolt::open_given(path)?, path, checksum)
    }

    /// As [`Self::open`], for a file that is open and may have been removed. `path` is used only in
    /// errors. The file's offset does not change.
    pub fn from_file(file: File, path: &Path, checksum: Checksum) -> Result<Self, Fatal> {
        Self::from_image(BoltImage::from_file(file, path)?, checksum)
    }

    fn from_image(bolt: BoltImage, checksum: Checksum) -> Result<Self, Fatal> {
        if checksum == Checksum::Verify || checksum == Checksum::VerifyIfThere && bolt.has_sha() {
            bolt.verify_sha()?;
        }
        let mut roots = BTreeMap::new();
        let mut root = bolt.root()?;
        while let Some(item) = root.next()? {
            if let Item::Bucket { name, root } = item {
                let name = std::str::from_utf8(name)
                    .map_err(|_| bolt.damaged(0, "a bucket's name is not text".into()))?;
                roots.insert(name.to_owned(), root);
            }
        }
        let key = roots.remove(buckets::KEY);
        let meta = match roots.remove(buckets::META) {
            Some(root) => read_table(&bolt, root)?,
            None => BTreeMap::new(),
        };
        let mut state = state_of(&bolt, &meta)?;
        if let Some(root) = roots.remove(buckets::LEASE) {
            for (key, value) in read_table(&bolt, root)? {
                let lease = Lease::from_bucket(&key, &value);
                let damaged = || bolt.damaged(0, "a row of the bucket lease is malformed".into());
                state.leases.push(lease.ok_or_else(damaged)?);
            }
        }
        for (name, root) in roots {
            let table = read_table(&bolt, root)?;
            if !table.is_empty() {
                state.tables.insert(name, table);
            }
        }
        let storage_version = meta.get(meta::STORAGE_VERSION).map_or(&[][..], |value| &value[..]);
        let storage_version = String::from_utf8_lossy(storage_version).into_owned();
        Ok(Self { bolt, state, storage_version, key })
    }

    pub fn state(&self) -> &State {
        &self.state
    }

    pub(crate) fn damaged(&self, what: &str) -> Fatal {
        self.bolt.damaged(0, what.into()).into()
    }

    /// Returns the members of the cluster from which the file comes.
    pub fn members(&self) -> Vec<Member> {
        let table = self.state.tables.get(buckets::MEMBERS);
        table.and_then(buckets::decode_members).unwrap_or_default()
    }

    /// Returns the version of etcd's storage format; empty before 3.6.
    pub fn storage_version(&self) -> &str {
        &self.storage_version
    }

    /// Returns the newest revision.
    ///
    /// # Errors
    /// [`Fatal::Damaged`] if the last change cannot be read.
    pub fn revision(&self) -> Result<i64, Fatal> {
        let last = match &self.key {
            Some(root) => self.bolt.last_key(root.clone())?,
            None => None,
        };
        let last = match last {
            Some(key) => {
                buckets::decode_revision(&key)
                    .ok_or_else(|| self.damaged("its last change has no revision"))?
                    .0
                    .main
            }
            None => 1,
        };
        let marks = [self.state.compaction_scheduled, self.state.compaction_finished];
        Ok(marks.into_iter().flatten().fold(last.max(1), i64::max))
    }

    /// True if the file ends in a checksum.
    pub fn has_checksum(&self) -> bool {
        self.bolt.has_sha()
    }

    /// Returns approximately how many bytes the changes take in a packed file. The file itself may
    /// be far larger: etcd's database keeps the space of deleted data.
    pub fn packed_bytes(&self) -> Result<u64, Fatal> {
        let (mut bytes, mut changes) = (0, self.changes()?);
        while let Some(change) = changes.next()? {
            bytes += change.value.len() as u64 + ROW_OVERHEAD_BYTES;
        }
        Ok(bytes)
    }

    /// Returns the history of all keys, oldest change first.
    pub fn changes(&self) -> Result<Changes<'_>, Fatal> {
        let rows = self.key.clone().map(|root| self.bolt.rows(root)).transpose()?;
        Ok(Changes { bolt: &self.bolt, rows, last: None })
    }

    /// Like [`Self::changes`], without the changes before `from`.
    pub(super) fn changes_from(&self, from: Revision) -> Result<Changes<'_>, Fatal> {
        let (key, length) = buckets::encode_revision(from, false);
        let root = self.key.clone();
        let rows = root.map(|root| self.bolt.rows_from(root, &key[..length])).transpose()?;
        Ok(Changes { bolt: &self.bolt, rows, last: None })
    }
}

impl Source for Snapshot {
    fn state(&self) -> State {
        self.state.clone()
    }

    fn changes(&self, visit: &mut dyn FnMut(Change<'_>) -> ControlFlow<()>) -> Result<(), Fatal> {
        let mut changes = Snapshot::changes(self)?;
        while let Some(change) = changes.next()? {
            if visit(change).is_break() {
                break;
            }
        }
        Ok(())
    }
}

/// A cursor over the bucket `key`.
pub struct Changes<'a> {
    bolt: &'a BoltImage,
    rows: Option<Rows<'a>>,
    last: Option<Revision>,
}

impl Changes<'_> {
    // The result borrows from the cursor, so this cannot be an `Iterator`.
    #[allow(clippy::should_implement_trait)]
    pub fn next(&mut self) -> Result<Option<Change<'_>>, Fatal> {
        let Some(rows) = &mut self.rows else { return Ok(None) };
        match rows.next()? {
            None => Ok(None),
            Some(Item::Row { key, value }) => {
                let (revision, tombstone) = buckets::decode_revision(key)
                    .filter(|(revision, _)| self.last.is_none_or(|last| last < *revision))
                    .ok_or_else(|| {
                        self.bolt
                            .damaged(0, format!("{key:02x?} is not a revision, or occurs twice"))
                    })?;
                self.last = Some(revision);
                Ok(Some(Change { revision, tombstone, value }))
            }
            Some(Item::Bucket { .. }) => {
                Err(self.bolt.damaged(0, "the bucket key contains another bucket".into()).into())
            }
        }
    }
}

fn read_table(bolt: &BoltImage, root: BucketRoot) -> Result<BTreeMap<Bytes, Bytes>, Fatal> {
    let mut table = BTreeMap::new();
    let mut rows = bolt.rows(root)?;
    while let Some(item) = rows.next()? {
        // etcd's buckets are flat. Nested ones do not come from etcd and are skipped.
        if let Item::Row { key, value } = item {
            table.insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
        }
    }
    Ok(table)
}

fn state_of(bolt: &BoltImage, rows: &BTreeMap<Bytes, Bytes>) -> Result<State, Fatal> {
    let damaged = |key: &[u8]| {
        let key = String::from_utf8_lossy(key);
        Fatal::from(bolt.damaged(0, format!("the value of {key} is malformed")))
    };
    let number = |key: &'static [u8]| -> Result<u64, Fatal> {
        match rows.get(key) {
            None => Ok(0),
            Some(value) => {
                let bytes = value[..].try_into().map_err(|_| damaged(key))?;
                Ok(u64::from_be_bytes(bytes))
            }
        }
    };
    let mark = |key: &'static [u8]| -> Result<Option<i64>, Fatal> {
        match rows.get(key) {
            None => Ok(None),
            Some(value) => match buckets::decode_revision(value) {
                Some((revision, false)) => Ok(Some(revision.main)),
                _ => Err(damaged(key)),
            },
        }
    };
    let membership = match rows.get(meta::MEMBERSHIP) {
        None => None,
        Some(value) => {
            let membership = buckets::decode_membership(value);
            Some(membership.ok_or_else(|| damaged(meta::MEMBERSHIP))?)
        }
    };
    let compaction_hashes = match rows.get(meta::COMPACTION_HASHES) {
        None => Vec::new(),
        Some(value) => {
            buckets::decode_hashes(value).ok_or_else(|| damaged(meta::COMPACTION_HASHES))?
        }
    };
    Ok(State {
        applied: LogId { term: number(meta::APPLIED_TERM)?, index: number(meta::APPLIED_INDEX)? },
        membership,
        compaction_scheduled: mark(meta::COMPACTION_SCHEDULED)?,
        compaction_finished: mark(meta::COMPACTION_FINISHED)?,
        compaction_hashes,
        leases: Vec::new(),
        tables: Tables::new(),
    })
}
