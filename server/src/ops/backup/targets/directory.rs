//! Backups in a directory, such as one on a USB stick or an NFS mount.

use std::fs::{self, DirBuilder, File};
use std::io::{self, BufReader, Read, Write};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use base::text::humanize_bytes;
use rustix::fs::statvfs;
use store::disk::{SyncingWriter, drop_cached_pages, remove_in_steps};

use super::{Target, mounts};
use crate::ops::backup::content::Content;
use crate::ops::backup::files::{self, BackupFile};
use crate::storage::space::Space;
use crate::telemetry::metrics::METRICS;

const READ_BYTES: usize = 1 << 18;

pub struct Directory {
    path: PathBuf,
    /// Bytes of its disk that backups leave free.
    reserve: u64,
}

impl Directory {
    pub fn new(path: PathBuf) -> Directory {
        Directory { path, reserve: 0 }
    }

    /// The reserve applies only if the directory is on a disk of the member.
    #[must_use]
    pub fn with_reserve(self, own: &Space, reserve: u64) -> Directory {
        Directory { reserve: if own.shares_disk_with(&self.path) { reserve } else { 0 }, ..self }
    }

    #[must_use]
    pub fn leaving(self, bytes: u64) -> Directory {
        Directory { reserve: self.reserve.saturating_add(bytes), ..self }
    }

    /// Returns the mount point of its disk, which was `last_mount_point` at the last backup.
    ///
    /// # Errors
    /// If the disk is not mounted.
    pub fn mount_point(&self, last_mount_point: Option<&Path>) -> anyhow::Result<PathBuf> {
        mounts::check(&self.path, last_mount_point)
    }

    /// Removes what a crash has left, and checks that there is room for a backup of this size.
    pub fn prepare(&self, member_id: u64, bytes: u64) -> anyhow::Result<()> {
        let _ = remove_in_steps(&self.unfinished(member_id));
        self.check_room(bytes)
    }

    fn check_room(&self, bytes: u64) -> anyhow::Result<()> {
        let disk = statvfs(&self.path).context("cannot read the free space")?;
        let free = disk.f_bavail.saturating_mul(disk.f_frsize).saturating_sub(self.reserve);
        ensure!(
            free >= bytes,
            "its disk is full: {} are free for backups, and one has {}; free some space, keep fewer backups, or shorten --backup-window",
            humanize_bytes(free),
            humanize_bytes(bytes)
        );
        Ok(())
    }

    fn collect_paths(&self, folder: &str, start: &str, paths: &mut Vec<String>) -> io::Result<()> {
        use io::ErrorKind::{NotADirectory, NotFound};
        let entries = match fs::read_dir(self.path.join(folder)) {
            // Another member may have removed it meanwhile.
            Err(error) if matches!(error.kind(), NotFound | NotADirectory) => return Ok(()),
            entries => entries?,
        };
        for entry in entries {
            let entry = entry?;
            let path = format!("{folder}/{}", entry.file_name().to_string_lossy());
            if *path < *start && !start.starts_with(&path) {
                continue;
            }
            match entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                true => self.collect_paths(&path, start, paths)?,
                false => paths.push(path),
            }
        }
        Ok(())
    }

    /// Named by the member, because several may share the directory.
    fn unfinished(&self, member_id: u64) -> PathBuf {
        self.path.join(format!("kvd-{member_id:x}.unfinished"))
    }
}

impl Target for Directory {
    fn add(&self, name: &str, member_id: u64, content: &mut Content) -> anyhow::Result<u64> {
        self.prepare(member_id, content.bytes())?;
        let unfinished = self.unfinished(member_id);
        let mut finish = || {
            let bytes = write(content, &unfinished).context("cannot write the file")?;
            let mut copy = BufReader::with_capacity(READ_BYTES, File::open(&unfinished)?);
            content.check_copy(&mut copy).context("the disk does not return the backup")?;
            fs::rename(&unfinished, self.path.join(name)).context("cannot rename the file")?;
            let synced = File::open(&self.path).and_then(|directory| directory.sync_all());
            synced.context("cannot sync the directory").map(|()| bytes)
        };
        // Frees the space. An error here matters less than the first one.
        finish().inspect_err(|_| drop(remove_in_steps(&unfinished)))
    }

    fn list(&self) -> anyhow::Result<Vec<BackupFile>> {
        let mut sizes = Vec::new();
        for entry in fs::read_dir(&self.path)? {
            let entry = entry?;
            // Another member may have removed it meanwhile.
            let Ok(metadata) = entry.metadata() else { continue };
            sizes.push((entry.file_name().to_string_lossy().into_owned(), metadata.len()));
        }
        Ok(files::newest_first(sizes))
    }

    fn open(&self, name: &str) -> anyhow::Result<Box<dyn Read>> {
        Ok(Box::new(BufReader::with_capacity(READ_BYTES, File::open(self.path.join(name))?)))
    }

    fn remove(&self, name: &str) -> anyhow::Result<()> {
        // Not in steps: another machine may be reading it from a shared directory.
        match fs::remove_file(self.path.join(name)) {
            // Another member may share the directory.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            removed => removed?,
        }
        if let Some((subfolder, _)) = name.rsplit_once('/').filter(|(it, _)| it.contains('/')) {
            // This fails until the subfolder is empty.
            let _ = fs::remove_dir(self.path.join(subfolder));
        }
        Ok(())
    }

    fn create_folder(&self, folder: &str) -> anyhow::Result<()> {
        let path = self.path.join(folder);
        let sync_parent = |()| File::open(path.parent().unwrap_or(&path))?.sync_all();
        match DirBuilder::new().mode(0o700).create(&path).and_then(sync_parent) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            created => created.with_context(|| format!("cannot create the folder {folder}")),
        }
    }

    fn put(&self, path: &str, member_id: u64, content: &[u8]) -> anyhow::Result<()> {
        self.check_room(content.len() as u64)?;
        let path = self.path.join(path);
        let folder = path.parent().expect("it is below the directory");
        // A backup's mark may be written at the same time as a piece, and an empty file is always whole.
        let unfinished = if content.is_empty() {
            path.clone()
        } else {
            folder.join(format!("{member_id:x}.unfinished"))
        };
        let write = || {
            let mut options = File::options();
            let file =
                options.write(true).create(true).truncate(true).mode(0o600).open(&unfinished)?;
            let mut writer = CountingWriter(SyncingWriter::new(file));
            writer.write_all(content)?;
            writer.0.into_file().sync_data()?;
            if unfinished != path {
                fs::rename(&unfinished, &path)?;
            }
            File::open(folder)?.sync_all()
        };
        write().with_context(|| format!("cannot write to {}", folder.display()))
    }

    fn paths(&self, prefix: &str, start: &str) -> anyhow::Result<Vec<String>> {
        let (mut paths, mut denied) = (Vec::new(), None);
        for entry in fs::read_dir(&self.path)? {
            let Ok(name) = entry?.file_name().into_string() else { continue };
            if !name.starts_with(prefix) {
                continue;
            }
            let listed = self.collect_paths(&name, start, &mut paths);
            let is_denied =
                listed.as_ref().is_err_and(|it| it.kind() == io::ErrorKind::PermissionDenied);
            match listed.with_context(|| format!("cannot read the folder {name}")) {
                Err(error) if is_denied => denied = Some(error),
                listed => listed?,
            }
        }
        // Beside folders that can be read, that of another cluster may belong to another user.
        denied.filter(|_| paths.is_empty()).map_or(Ok(paths), Err)
    }
}

/// Returns the size of the new file.
fn write(content: &mut Content, path: &Path) -> io::Result<u64> {
    let file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
    let mut writer = CountingWriter(SyncingWriter::new(file));
    content.write_to(&mut writer)?;
    let file = writer.0.into_file();
    file.sync_data()?;
    drop_cached_pages(&file)?;
    Ok(file.metadata()?.len())
}

struct CountingWriter(SyncingWriter);

impl Write for CountingWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.0.write(bytes)?;
        METRICS.disk.backup_bytes.add(written as u64);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_leaves_the_reserve_free() {
        let temporary = tempfile::tempdir().unwrap();
        let directory = || Directory::new(temporary.path().to_owned());
        directory().prepare(1, 1).unwrap();
        let error =
            Directory { reserve: u64::MAX, ..directory() }.prepare(1, 1).unwrap_err().to_string();
        assert!(error.starts_with("its disk is full: 0 B are free for backups"), "{error}");
    }
}
