//! Checks and prepares the directories that a member writes to: its data directory and `--wal-dir`. `kvd init`,
//! `join`, `restore` and `up` run as root, while the service of the package has a user of its own.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, ensure};
use base::{programs, text};
use rustix::fs::{Access, access};
use rustix::io::Errno;
use store::datadir::{member_folder, pki_folder};

use super::systemd::{self, run};

/// Read-only for a service with `ProtectSystem=full`.
const PROTECTED_DIRS: [&str; 4] = ["/usr", "/boot", "/efi", "/etc"];

pub(super) struct Directories<'a> {
    pub(super) data_dir: &'a Path,
    /// A relative path is below the service's working directory, which the unit itself prepares.
    pub(super) wal_dir: Option<&'a Path>,
    pub(super) is_service: bool,
}

impl Directories<'_> {
    fn all(&self) -> impl Iterator<Item = (&'static str, &Path)> {
        let wal_dir = self.wal_dir.filter(|dir| dir.is_absolute());
        [("--data-dir", self.data_dir)].into_iter().chain(wal_dir.map(|dir| ("--wal-dir", dir)))
    }

    /// The user of the service, as an argument of `chown`. `None` if the member runs as the caller.
    fn owner(&self) -> anyhow::Result<Option<String>> {
        let user = if self.is_service { systemd::property("User")? } else { String::new() };
        Ok((!["", "root"].contains(&&*user)).then(|| format!("{user}:")))
    }

    /// Fails if [`Self::prepare`] would fail, or if the member could not write there. Changes nothing.
    pub(super) fn check(&self) -> anyhow::Result<()> {
        let is_protected = self.is_service
            && systemd::property("ProtectSystem")? == "full"
            && systemd::property("ReadWritePaths")?.is_empty();
        for (option, dir) in self.all() {
            let existing = nearest_existing(dir);
            check_writable(option, existing)?;
            let real = existing.canonicalize()?;
            ensure!(
                !is_protected || !PROTECTED_DIRS.iter().any(|it| real.starts_with(it)),
                "kvd.service may not write to {}; give a {option} outside of /usr, /boot and /etc",
                dir.display()
            );
            if let Some(owner) = self.owner()? {
                try_chown(&owner, existing).with_context(|| {
                    let shown = existing.display();
                    format!("the service's user cannot own files in {shown}; give another {option}")
                })?;
            }
        }
        Ok(())
    }

    /// Creates the directories, and gives them and the member's files in them to the service's user. Other
    /// files keep their owners, because a directory may be the root of a disk.
    pub(super) fn prepare(&self) -> anyhow::Result<()> {
        let Some(owner) = self.owner()? else { return Ok(()) };
        let member = member_folder(self.data_dir);
        for (_, dir) in self.all() {
            // If the member has data, a directory is missing because its disk is not mounted.
            if !member.exists() {
                let created = DirBuilder::new().recursive(true).mode(0o700).create(dir);
                created.with_context(|| format!("cannot create {}", dir.display()))?;
            }
            if dir.exists() {
                run(programs::command("chown").arg(&owner).arg(dir.join(".")))?;
            }
        }
        // With `--wal-dir`, `member/wal` is a link.
        let own: [PathBuf; 3] = [pki_folder(self.data_dir), member.join("wal"), member];
        for path in own.iter().filter_map(|path| path.canonicalize().ok()) {
            run(programs::command("chown").args(["-R", &owner]).arg(path))?;
        }
        Ok(())
    }
}

pub(super) fn nearest_existing(dir: &Path) -> &Path {
    dir.ancestors().find(|dir| dir.exists()).expect("the path is absolute")
}

pub(super) fn check_writable(option: &str, dir: &Path) -> anyhow::Result<()> {
    // The dot fails for a file.
    access(dir.join("."), Access::WRITE_OK | Access::EXEC_OK).map_err(|error| {
        let why = text::without_errno(&error);
        let hint = match error {
            Errno::ROFS => "check the disk for errors with dmesg and mount it read-write, or ",
            _ => "",
        };
        anyhow!("cannot write to {}: {why}; {hint}give another {option}", dir.display())
    })
}

/// Fails on FAT, which has no owners, and on NFS with `root_squash`.
fn try_chown(owner: &str, dir: &Path) -> anyhow::Result<()> {
    let probe = dir.join(format!(".kvd-{:x}", rand::random::<u64>()));
    fs::File::create_new(&probe)?;
    let changed = run(programs::command("chown").arg(owner).arg(&probe));
    fs::remove_file(&probe)?;
    changed.map(drop)
}
