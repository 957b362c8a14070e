//! The keys as a tree: slashes separate names, and a name with others below it is a directory.
//!
//! The keys are read in order, without values. Those in a directory at the last level are only
//! counted: if a page ends there, one request counts the whole directory, and the next page begins
//! behind it. Sizes are kvd's own sums, or are computed from the values; all keys are then read
//! with their values.

use std::collections::HashMap;

use proto::KeyValue;
use proto::kvdpb::PrefixesResponse;

use crate::failure::Failure;
use crate::format::parse;
use crate::keys::{Keys, level_end};
use crate::operations::pages::Pages;
use crate::session::Session;

/// Maximum number of levels. The rest of a key is one name, since a key may consist of slashes
/// only.
const DEPTH_MAX: usize = 64;
/// Bytes that a key counts in addition to its name and value, as in the server's sums and its
/// quota.
const KEY_BYTES: usize = 24;

/// A key, or a directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Entry {
    /// The whole key. That of a directory ends with a slash.
    pub(crate) key: Vec<u8>,
    pub(crate) is_directory: bool,
    /// Number of directories that contain the entry, the top one included.
    pub(crate) depth: usize,
    /// Number of keys in the directory, 1 for a key.
    pub(crate) keys: i64,
    /// Size of these keys, if it is known.
    pub(crate) bytes: Option<u64>,
}

/// Returns the size of a key with its value.
pub(crate) fn bytes_of(kv: &KeyValue) -> u64 {
    (kv.key.len() + kv.value.len() + KEY_BYTES) as u64
}

/// Returns the key of a directory: with a slash at its end, unless it is the root.
pub(crate) fn directory(name: &[u8]) -> Vec<u8> {
    match name {
        [] | [.., b'/'] => name.to_vec(),
        _ => [name, b"/"].concat(),
    }
}

/// Returns the part of a key that names an entry of `directory`, and whether the entry is a
/// directory.
fn entry_of<'a>(directory: &[u8], key: &'a [u8]) -> (&'a [u8], bool) {
    match level_end(key, directory.len()) {
        Some(end) => (&key[..end], true),
        None => (key, false),
    }
}

/// Entries of a directory, up to a number of levels.
pub(crate) struct Tree {
    levels: usize,
    has_values: bool,
    pages: Pages,
    /// Each directory before its entries. The first is the top directory.
    entries: Vec<Entry>,
    /// Positions in `entries` of the directories that contain the last key.
    open_directories: Vec<usize>,
    /// Number of `entries` that [`take_new`](Self::take_new) skips: those returned before, and the
    /// top directory.
    taken: usize,
}

impl Tree {
    pub(crate) fn new(directory: &[u8], levels: usize, has_values: bool) -> Self {
        let keys = Keys::below(directory);
        let pages = if has_values { Pages::with_values(keys) } else { Pages::of_names(keys) };
        let (key, bytes) = (directory.to_vec(), has_values.then_some(0));
        let top = Entry { key, is_directory: true, bytes, ..Entry::default() };
        let levels = levels.min(DEPTH_MAX);
        Self { levels, has_values, pages, entries: vec![top], open_directories: vec![0], taken: 1 }
    }

    /// Reads only the names from `first` on.
    pub(crate) fn starting_at(self, first: &[u8]) -> Self {
        let pages = Pages::of_names(Keys::below(&self.entries[0].key).starting_at(first));
        Self { pages, has_values: false, ..self }
    }

    /// Returns the top directory, and the entries found in it.
    pub(crate) fn entries(&self) -> &[Entry] {
        &self.entries
    }

    /// Number of keys that were not read yet.
    pub(crate) fn unread_keys(&self) -> u64 {
        self.pages.remaining
    }

    /// Reads a page. Returns false if there was none left.
    pub(crate) async fn read_page(&mut self, session: &mut Session) -> Result<bool, Failure> {
        let Some(page) = self.pages.next(session).await? else { return Ok(false) };
        for kv in &page.kvs {
            let kv = parse(kv)?;
            self.add(&kv.key, bytes_of(&kv));
        }
        if page.more && !self.has_values && self.open_directories.len() > self.levels {
            let closed = &self.entries[self.open_directories[self.levels]];
            let (keys, seen) = (Keys::below(&closed.key), closed.keys);
            let more = self.pages.count_and_skip(session, keys).await? - seen;
            self.open_directories.iter().for_each(|at| self.entries[*at].keys += more);
        }
        Ok(true)
    }

    /// Adds a key. Keys must be added in order.
    pub(crate) fn add(&mut self, key: &[u8], bytes: u64) {
        while self.open_directories.len() > 1
            && !key.starts_with(&self.entries[self.innermost()].key)
        {
            self.open_directories.pop();
        }
        for at in &self.open_directories {
            let entry = &mut self.entries[*at];
            entry.keys += 1;
            entry.bytes = entry.bytes.map(|sum| sum + bytes);
        }
        let bytes = self.has_values.then_some(bytes);
        while self.open_directories.len() <= self.levels {
            let (depth, parent) =
                (self.open_directories.len(), &self.entries[self.innermost()].key);
            if key == parent {
                // The key of the directory itself, which `mkdir` puts.
                return;
            }
            let (name, is_directory) =
                if depth == DEPTH_MAX { (key, false) } else { entry_of(parent, key) };
            let key = name.to_vec();
            self.entries.push(Entry { key, is_directory, depth, keys: 1, bytes });
            if !is_directory {
                return;
            }
            self.open_directories.push(self.entries.len() - 1);
        }
    }

    fn innermost(&self) -> usize {
        self.open_directories[self.open_directories.len() - 1]
    }

    /// Returns the entries found since the last call. Only directories that may have further
    /// entries are kept.
    pub(crate) fn take_new(&mut self) -> Vec<Entry> {
        let new = self.entries[self.taken..].to_vec();
        self.entries = self.open_directories.iter().map(|at| self.entries[*at].clone()).collect();
        self.open_directories = (0..self.entries.len()).collect();
        self.taken = self.entries.len();
        new
    }

    /// Sets the sizes from the server's sums for the top directory.
    pub(crate) fn set_sizes(&mut self, sums: &PrefixesResponse) {
        let top = self.entries[0].key.clone();
        let all = sums.total.iter().chain(&sums.prefixes);
        let sizes: HashMap<&[u8], u64> =
            all.map(|of| (of.name.as_slice(), of.live_bytes)).collect();
        for entry in &mut self.entries {
            entry.bytes = sizes.get(&entry.key[top.len()..]).copied();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(directory: &str, key: &str, entry: &str, is_directory: bool) {
        let found = entry_of(directory.as_bytes(), key.as_bytes());
        assert_eq!(found, (entry.as_bytes(), is_directory), "{key} in {directory:?}");
    }

    #[test]
    fn keys_are_split_into_entries_at_slashes() {
        check("", "name", "name", false);
        check("", "pods/a", "pods/", true);
        check("", "/app/name", "/app/", true);
        check("", "/name", "/name", false);
        check("", "/", "/", false);
        check("/", "/app/name", "/app/", true);
        check("/app/", "/app/name", "/app/name", false);
        check("/app/", "/app//name", "/app//name", false);
    }

    fn tree(levels: usize, keys: &[&str]) -> Vec<(String, usize, i64)> {
        let mut tree = Tree::new(b"/app/", levels, false);
        keys.iter().for_each(|key| tree.add(key.as_bytes(), 0));
        let text = |key: &[u8]| String::from_utf8(key.to_vec()).unwrap();
        tree.entries().iter().map(|entry| (text(&entry.key), entry.depth, entry.keys)).collect()
    }

    #[test]
    fn sorted_keys_are_grouped_into_a_tree() {
        let keys = ["/app/", "/app/a", "/app/a-b", "/app/a/x", "/app/a/y/z", "/app/b/"];
        let row = |key: &str, depth, keys| (key.to_owned(), depth, keys);
        let level = [
            row("/app/", 0, 6),
            row("/app/a", 1, 1),
            row("/app/a-b", 1, 1),
            row("/app/a/", 1, 2),
            row("/app/b/", 1, 1),
        ];
        assert_eq!(tree(1, &keys), level);
        let mut all = level.to_vec();
        let deeper = [row("/app/a/x", 2, 1), row("/app/a/y/", 2, 1), row("/app/a/y/z", 3, 1)];
        all.splice(4..4, deeper);
        assert_eq!(tree(usize::MAX, &keys), all);
    }

    #[test]
    fn the_depth_of_the_tree_is_limited() {
        let slashes = format!("/app/{}", "/".repeat(10_000));
        let tree = tree(usize::MAX, &[&slashes]);
        assert_eq!(tree.len(), DEPTH_MAX + 1);
        assert_eq!(tree[DEPTH_MAX], (slashes, DEPTH_MAX, 1));
    }
}
