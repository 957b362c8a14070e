//! Directories and paths. There are no symbolic links.

use std::collections::BTreeMap;

use super::{File, FileSystem, Inode, InodeId, ROOT};
use crate::ids::{CallResult, Errno};

#[derive(Clone, Default)]
pub struct Directory {
    pub visible: BTreeMap<String, InodeId>,
    pub durable: BTreeMap<String, InodeId>,
}

/// An entry of a directory, which may or may not exist.
#[derive(Clone, PartialEq, Eq)]
pub struct Name {
    directory: InodeId,
    entry: String,
}

/// Entries that are set or removed atomically.
#[derive(Clone)]
pub struct NameChange {
    sequence: u64,
    edits: Vec<(Name, Option<InodeId>)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Rename {
    Replace,
    NoReplace,
    Exchange,
}

fn edit(entries: &mut BTreeMap<String, InodeId>, entry: &str, inode: Option<InodeId>) {
    match inode {
        Some(inode) => entries.insert(entry.to_owned(), inode),
        None => entries.remove(entry),
    };
}

impl FileSystem {
    pub fn entries(&self, inode: InodeId) -> CallResult<&BTreeMap<String, InodeId>> {
        match &self.inodes[inode] {
            Inode::Directory(directory) => Ok(&directory.visible),
            Inode::File(_) => Err(Errno(libc::ENOTDIR)),
        }
    }

    /// Returns the file or directory of a path. A relative path begins at `start`.
    pub fn find(&self, start: InodeId, path: &str) -> CallResult<InodeId> {
        let start = if path.starts_with('/') { ROOT } else { start };
        let mut parts = path.split('/').filter(|part| !matches!(*part, "" | "."));
        parts.try_fold(start, |directory, part| {
            self.entries(directory)?.get(part).copied().ok_or(Errno(libc::ENOENT))
        })
    }

    /// Returns the last part of a path, in its directory.
    pub fn name(&self, start: InodeId, path: &str) -> CallResult<Name> {
        let path = path.trim_end_matches('/');
        let (parent, entry) = path.split_at(path.rfind('/').map_or(0, |slash| slash + 1));
        let directory = self.find(start, parent)?;
        self.entries(directory)?;
        Ok(Name { directory, entry: entry.to_owned() })
    }

    pub fn get(&self, name: &Name) -> CallResult<InodeId> {
        self.find(name.directory, &name.entry)
    }

    /// Returns the paths and inodes of all files below a directory.
    pub fn files_below(&self, path: &str) -> Vec<(String, InodeId)> {
        let Ok(inode) = self.find(ROOT, path) else { return Vec::new() };
        let Ok(entries) = self.entries(inode) else { return vec![(path.to_owned(), inode)] };
        entries.keys().flat_map(|entry| self.files_below(&format!("{path}/{entry}"))).collect()
    }

    pub fn create_file(&mut self, name: Name) -> CallResult<InodeId> {
        self.create(name, Inode::File(File::default()))
    }

    pub fn create_directory(&mut self, name: Name) -> CallResult<InodeId> {
        self.create(name, Inode::Directory(Directory::default()))
    }

    fn create(&mut self, name: Name, inode: Inode) -> CallResult<InodeId> {
        self.inodes.push(inode);
        self.link(name, self.inodes.len() - 1)
    }

    pub fn link(&mut self, name: Name, inode: InodeId) -> CallResult<InodeId> {
        if self.get(&name).is_ok() {
            return Err(Errno(libc::EEXIST));
        }
        self.change(vec![(name, Some(inode))]);
        Ok(inode)
    }

    pub fn remove(&mut self, name: Name, is_directory: bool) -> CallResult {
        self.check_removable(self.get(&name)?, is_directory)?;
        self.change(vec![(name, None)]);
        Ok(0)
    }

    fn check_removable(&self, inode: InodeId, is_directory: bool) -> CallResult<()> {
        match (self.entries(inode), is_directory) {
            (Ok(_), false) => Err(Errno(libc::EISDIR)),
            (Ok(entries), true) if !entries.is_empty() => Err(Errno(libc::ENOTEMPTY)),
            (Err(error), true) => Err(error),
            _ => Ok(()),
        }
    }

    pub fn rename(&mut self, from: Name, to: Name, mode: Rename) -> CallResult {
        let (moved, replaced) = (self.get(&from)?, self.get(&to));
        let left = match (mode, replaced) {
            (Rename::Exchange, _) => Some(replaced?),
            (_, Err(_)) => None,
            (Rename::NoReplace, Ok(_)) => return Err(Errno(libc::EEXIST)),
            (Rename::Replace, Ok(replaced)) if replaced == moved => return Ok(0),
            (Rename::Replace, Ok(replaced)) => {
                self.check_removable(replaced, self.length(moved).is_none())?;
                None
            }
        };
        self.change(vec![(from, left), (to, Some(moved))]);
        Ok(0)
    }

    fn change(&mut self, edits: Vec<(Name, Option<InodeId>)>) {
        for (name, inode) in &edits {
            edit(&mut self.directory(name).visible, &name.entry, *inode);
        }
        let sequence = self.next_sequence();
        self.journal.push_back(NameChange { sequence, edits });
    }

    /// Commits the journal up to the last change of this directory before the sync began.
    pub(super) fn sync_directory(&mut self, directory: InodeId, upto: u64) {
        let last = self.journal.iter().rposition(|NameChange { sequence, edits }| {
            *sequence <= upto && edits.iter().any(|(name, _)| name.directory == directory)
        });
        self.commit_journal(last.map_or(0, |last| last + 1));
    }

    /// Makes the oldest `count` changes durable.
    pub(super) fn commit_journal(&mut self, count: usize) {
        let changes: Vec<NameChange> = self.journal.drain(..count).collect();
        for (name, inode) in changes.into_iter().flat_map(|change| change.edits) {
            edit(&mut self.directory(&name).durable, &name.entry, inode);
        }
    }

    fn directory(&mut self, name: &Name) -> &mut Directory {
        match &mut self.inodes[name.directory] {
            Inode::Directory(directory) => directory,
            Inode::File(_) => unreachable!("a name is made for a directory only"),
        }
    }
}
