//! Recognizes paths that lead into a data directory of etcd or kvd.
//!
//! A file in `member/snap` looks like a snapshot, but it lacks the newest writes, which are only in the log.

use std::path::{Path, PathBuf};

/// Number of links in a row that Linux follows.
const LINKS_MAX: usize = 40;

/// Returns the data directory if `path` is one, or its folder `member` or `snap`, or a file that the
/// member has written to `snap`. For a folder `member` that was renamed, returns that folder.
#[must_use]
pub fn dir_around(path: &Path) -> Option<PathBuf> {
    if is_member_folder(&path.join("member")) || is_member_folder(path) {
        return Some(path.to_owned());
    }
    // Link by link, because `snap` itself may be a link to another disk.
    let follow = |link: &PathBuf| Some(link.parent()?.join(link.read_link().ok()?));
    let paths = std::iter::successors(std::path::absolute(path).ok(), follow);
    let member = paths.take(LINKS_MAX).find_map(|path| {
        let snap =
            if path.is_dir() { &path } else { path.parent().filter(|_| has_member_name(&path))? };
        member_folder_of(snap).or_else(|| member_folder_of(&snap.canonicalize().ok()?))
    })?;
    Some(if member.ends_with("member") { member.parent()?.to_owned() } else { member })
}

/// True for `db` and for names that begin with an index or a term. A backup that was saved in the
/// folder has another name.
fn has_member_name(file: &Path) -> bool {
    let name = file.file_name().unwrap_or_default().as_encoded_bytes();
    let is_numbered = name.get(..16).is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit));
    // Instructions for etcd name `db`, which kvd does not have.
    name == b"db" || is_numbered && file.exists()
}

fn member_folder_of(snap: &Path) -> Option<PathBuf> {
    let member =
        snap.parent().filter(|member| snap.ends_with("snap") && is_member_folder(member))?;
    member.canonicalize().ok()
}

fn is_member_folder(folder: &Path) -> bool {
    let has = |name| folder.join(name).symlink_metadata().is_ok();
    // An etcd with `--wal-dir` has no log here.
    let is_named_member = || {
        let name = folder.canonicalize().ok().and_then(|it| Some(it.file_name()?.to_owned()));
        name.is_some_and(|name| name.as_encoded_bytes().starts_with(b"member"))
    };
    has("snap") && (has("wal") || has("VERSION") || has("snap/db") && is_named_member())
}
