//! Finds the files that takeovers, restores, repairs and joins have set aside.
//!
//! With `--wal-dir`, an old log stays on that disk, and the current one may be in a subfolder of it. So only
//! the segments of such a log count as old, and never its folder.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use base::text::shell_word;

use crate::disk::allocated_bytes;

// Names in the data directory. A number or an ID follows a final dash.
pub(super) const OF_ETCD: &str = "member.etcd-";
/// The user gives kvd's files this name when going back to etcd.
pub const OF_KVD: &str = "member.kvd-";
pub(super) const BEFORE_RESTORE: &str = "before-restore-";
pub(super) const BEFORE_RECOVER: &str = "before-recover-";
pub(super) const BEFORE_REPAIR: &str = "before-repair";
pub(super) const BEFORE_JOIN: &str = "before-join-";
pub const CA_BEFORE_JOIN: &str = "ca-before-join-";
pub(super) const REMOVED_MEMBER: &str = "removed-member-";

const NAMES: [&str; 8] = [
    OF_ETCD,
    OF_KVD,
    BEFORE_RESTORE,
    BEFORE_RECOVER,
    BEFORE_REPAIR,
    BEFORE_JOIN,
    CA_BEFORE_JOIN,
    REMOVED_MEMBER,
];
const NAMES_IN_MEMBER: [&str; 3] = ["wal.damaged-", "db.damaged-", "db.damaged"];
const NAMES_IN_PKI: [&str; 2] = ["ca.crt.damaged", "ca.key.damaged"];

/// Files that the member does not use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OldCopy {
    /// A folder or a link. `log` is the link, there or in it, that leads to an old log elsewhere.
    SetAside { path: PathBuf, log: Option<PathBuf> },
    /// A log directly in `--wal-dir` to which no link leads, such as etcd's.
    Log { folder: PathBuf, own_wal: PathBuf },
}

impl OldCopy {
    /// Lists the old copies of a member, without walking through them. Finds none unless the member's own
    /// files are in place.
    pub fn find(data_dir: &Path, wal_dir: Option<&Path>) -> Vec<Self> {
        let Ok(data_dir) = std::path::absolute(data_dir) else { return Vec::new() };
        let member = super::member_folder(&data_dir);
        let Ok(current_log) = member.join("wal").canonicalize() else { return Vec::new() };

        // The user may have put a copy back into service with a link.
        let in_use = ["member", "member/wal", "member/snap", "member/db"]
            .map(|part| data_dir.join(part).canonicalize());
        let is_in_use = |path: &Path| {
            path.canonicalize()
                .is_ok_and(|real| in_use.iter().flatten().any(|it| it.starts_with(&real)))
        };

        let mut known_logs = vec![current_log];
        let mut is_another_log = |folder: &Path| {
            let Ok(real) = folder.canonicalize() else { return false };
            let is_new = !known_logs.contains(&real)
                && segments(&real).any(|it| it.extension() == Some("wal".as_ref()));
            known_logs.push(real);
            is_new
        };

        let pki = super::pki_folder(&data_dir);
        let mut copies = Vec::new();
        for path in
            [named(&data_dir, &NAMES), named(&member, &NAMES_IN_MEMBER), named(&pki, &NAMES_IN_PKI)]
                .concat()
        {
            if path.is_symlink() {
                if is_another_log(&path) {
                    copies.push(Self::SetAside { log: Some(path.clone()), path });
                }
            } else if !is_in_use(&path) {
                let link = path.join("wal");
                let log = (link.is_symlink() && is_another_log(&link)).then_some(link);
                copies.push(Self::SetAside { path, log });
            }
        }

        // A subfolder to which no link leads may belong to another member.
        if let Some(folder) = wal_dir.and_then(|dir| std::path::absolute(dir).ok())
            && is_another_log(&folder)
        {
            copies.push(Self::Log { folder, own_wal: member.join("wal") });
        }
        copies
    }

    /// Returns its absolute path, or a pattern for the segments of a log.
    pub fn name(&self) -> PathBuf {
        match self {
            Self::SetAside { path, .. } => path.clone(),
            Self::Log { folder, .. } => folder.join("*.wal"),
        }
    }

    /// Walks through the copy, and returns the bytes that its removal frees.
    pub fn measure(&self) -> u64 {
        let log_bytes = |folder: &Path| -> u64 {
            segments(folder).flat_map(fs::metadata).map(|file| file.blocks() * 512).sum()
        };
        match self {
            Self::SetAside { path, .. } if path.is_symlink() => log_bytes(path),
            Self::SetAside { path, .. } if path.is_file() => {
                path.metadata().map_or(0, |file| file.len())
            }
            Self::SetAside { path, log } => {
                allocated_bytes(path) + log.as_deref().map_or(0, log_bytes)
            }
            Self::Log { folder, .. } => log_bytes(folder),
        }
    }

    /// Returns the shell command that deletes it.
    pub fn removal_command(&self) -> String {
        // The user's shell cannot expand a pattern in a folder that only the member may read.
        let remove_log = |folder: &Path| {
            let folder = shell_word(folder.join(""));
            format!("sudo find {folder} -maxdepth 1 '(' -name '*.wal' -o -name '*.tmp' ')' -delete")
        };
        match self {
            Self::SetAside { path, log: None } => format!("sudo rm -r {}", shell_word(path)),
            // Through the link, so that a second run cannot hit a later log in the same folder.
            Self::SetAside { path, log: Some(link) } => {
                format!("{} && sudo rm -r {}", remove_log(link), shell_word(path))
            }
            // A later member may use the emptied folder, and the command may be run again.
            Self::Log { folder, own_wal } => format!(
                "sudo test ! {} -ef {} && {}",
                shell_word(folder),
                shell_word(own_wal),
                remove_log(folder)
            ),
        }
    }
}

fn entries(dir: &Path) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
}

/// Returns the segments of a log, including the spare ones.
fn segments(folder: &Path) -> impl Iterator<Item = PathBuf> {
    entries(folder).filter(|file| file.extension().is_some_and(|it| it == "wal" || it == "tmp"))
}

fn named(dir: &Path, patterns: &[&str]) -> Vec<PathBuf> {
    let is_match = |name: &str, pattern: &str| match name.strip_prefix(pattern) {
        Some(number) if pattern.ends_with('-') => u64::from_str_radix(number, 16).is_ok(),
        rest => rest == Some(""),
    };
    let has_name = |path: &PathBuf| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        patterns.iter().any(|pattern| is_match(&name, pattern))
    };
    let mut paths: Vec<PathBuf> = entries(dir).filter(has_name).collect();
    paths.sort();
    paths
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;
    use std::process::Command;

    use super::*;

    #[test]
    fn the_commands_delete_all_old_copies_and_nothing_else() {
        let root = tempfile::Builder::new().prefix("it's a disk").tempdir().unwrap();
        let at = |path: &str| root.path().join(path);
        let old = [
            "data/member.etcd-1/snap/db",
            "data/member.kvd-1/wal/1.wal",
            "data/before-restore-12/VERSION",
            "data/before-recover-1/VERSION",
            "data/before-repair/VERSION",
            "data/before-join-1/VERSION",
            "data/ca-before-join-1/ca.key",
            "data/pki/ca.key.damaged",
            "data/removed-member-8a3c/VERSION",
            "data/member/wal.damaged-3/1.wal",
            "data/member/db.damaged-1/heap",
            "ssd/1.wal",
            "ssd/new-2.tmp",
            "ssd/kvd-1/1.wal",
        ];
        let kept = [
            "data/member/VERSION",
            "data/before-repair.mine/notes",
            "data/before-restore-1-keep/notes",
            "data/before-restore-2/db/heap",
            "ssd/notes",
            "ssd/kvd-2/1.wal",
            "ssd/other/1.wal",
            "ssd/kvd-1/kvd-1/1.wal",
        ];
        for file in old.into_iter().chain(kept).map(at) {
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, [1; 4096]).unwrap();
        }
        for (link, target) in [
            ("data/member/wal", "ssd/kvd-1/kvd-1"),
            ("data/member/db", "data/before-restore-2/db"),
            ("data/member/wal.damaged-1", "ssd/kvd-1"),
            ("data/member/wal.damaged-2", "ssd/kvd-1/kvd-1"),
            ("data/before-repair/wal", "ssd"),
            ("data/before-restore-12/wal", "ssd"),
            ("data/before-join-1/wal", "ssd/kvd-1/kvd-1"),
            ("data/before-recover-1/wal", "unplugged"),
        ] {
            symlink(at(target), at(link)).unwrap();
        }

        let find = || OldCopy::find(&at("data"), Some(&at("ssd")));
        for copy in find() {
            let expected = allocated_bytes(root.path()) - copy.measure();
            let command = copy.removal_command().replace("sudo ", "");
            assert!(Command::new("sh").args(["-c", &command]).status().unwrap().success());
            // A link with a long target takes a block of its own.
            assert!(expected - allocated_bytes(root.path()) <= 4096, "{command}");
        }
        assert_eq!(find(), []);
        assert_eq!(old.iter().find(|file| at(file).exists()), None);
        assert_eq!(kept.iter().find(|file| !at(file).exists()), None);
    }
}
