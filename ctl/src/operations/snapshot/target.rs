//! Output file of `snapshot save`.
//!
//! The data is written to `FILE.part`, compared with the checksum at its end, synced, and renamed
//! to `FILE`. After an error the `.part` file is removed.
//!
//! A pipe, a terminal or a file that is open already (`/dev/stdout`) gets the data as it arrives.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Write as _};
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use ring::digest::{self, SHA256};
use tokio::sync::mpsc;

use crate::failure::{Exit, Failure, root_cause};

/// True if a path leads to a file that is open already (`/dev/stdout`), or keeps no data: a pipe, a
/// terminal.
pub(crate) fn is_stream(path: &Path) -> bool {
    let is_pipe_or_device = fs::metadata(path).is_ok_and(|found| {
        let kind = found.file_type();
        kind.is_fifo() || kind.is_char_device() || kind.is_socket()
    });
    is_pipe_or_device || is_open(path)
}

/// True if a path leads to a file descriptor of this process.
fn is_open(path: &Path) -> bool {
    /// Maximum number of symbolic links that Linux follows.
    const LINKS_MAX: usize = 40;
    let mut path = path.to_owned();
    for _ in 0..LINKS_MAX {
        if path.starts_with("/proc/self/fd") {
            return true;
        }
        let Ok(target) = fs::read_link(&path) else { return false };
        path = path.parent().unwrap_or(Path::new("/")).join(target);
    }
    false
}

/// Results of a failed snapshot for error messages: of a file, and of a stream.
const NOTHING: &str = "nothing was saved";
const INCOMPLETE: &str = "the output is an incomplete snapshot";

/// A file before it is renamed. Dropping this removes the file, even while a thread writes to it.
pub(super) struct PartFile {
    /// Path of the `.part` file. Empty for a stream, and after the file was renamed.
    path: PathBuf,
    target: PathBuf,
}

/// Writes the snapshot, and computes its checksum.
pub(super) struct Writer {
    pub(super) path: PathBuf,
    file: File,
    pub(super) size: u64,
    hash: digest::Context,
    /// The last bytes received. They are hashed only when others follow, since the checksum is at
    /// the end.
    tail: Vec<u8>,
    /// [`NOTHING`] or [`INCOMPLETE`].
    pub(super) failure_note: &'static str,
}

const HASH_LENGTH: usize = 32;
/// The data before the checksum consists of pages, which are whole sectors.
const SECTOR: u64 = 512;

impl PartFile {
    pub(super) fn create(target: &Path) -> Result<(Self, Writer), Failure> {
        let is_stream = is_stream(target);
        let path = if is_stream { target.to_owned() } else { part_path(target)? };
        let mut options = OpenOptions::new();
        match is_stream {
            // Earlier output in the file is kept.
            true => options.append(true),
            false => options.write(true).create(true).truncate(false).mode(0o600),
        };
        let take = |file| if is_stream { Ok(file) } else { lock_and_truncate(file, &path) };
        let file = options.open(&path).and_then(take).map_err(|error| {
            let (path, why) = (path.display(), root_cause(&error));
            Failure::new(Exit::Interrupted, format!("cannot create {path}: {why}; {NOTHING}"))
                .etcdctl(format!("could not open {path} (open {path}: {why})"))
        })?;
        let (size, hash, tail) = (0, digest::Context::new(&SHA256), Vec::new());
        let failure_note = if is_stream { INCOMPLETE } else { NOTHING };
        let writer = Writer { path: path.clone(), file, size, hash, tail, failure_note };
        let path = if is_stream { PathBuf::new() } else { path };
        Ok((Self { path, target: target.to_owned() }, writer))
    }

    /// Syncs the file, renames it, and syncs its directory, so that the name survives a power loss.
    pub(super) fn sync_and_rename(mut self, writer: &Writer) -> Result<(), Failure> {
        if self.path.as_os_str().is_empty() {
            return Ok(());
        }
        writer.file.sync_all().map_err(|error| writer.failed("sync", &error))?;
        fs::rename(&self.path, &self.target).map_err(|error| {
            let (path, target) = (self.path.display(), self.target.display());
            let words = format!("could not rename {path} to {target} (rename {path} {target}: ");
            writer.failed("rename", &error).etcdctl(words + &root_cause(&error) + ")")
        })?;
        self.path.clear();
        let dir = self.target.parent().filter(|dir| !dir.as_os_str().is_empty());
        let synced = File::open(dir.unwrap_or(Path::new("."))).and_then(|dir| dir.sync_all());
        synced.map_err(|error| {
            let (path, why) = (self.target.display(), root_cause(&error));
            let message = format!("cannot sync the directory of {path}: {why}; save it again");
            Failure::new(Exit::Interrupted, message)
        })
    }
}

/// Fails if another command saves under the same name. The checksum would not show that, because it is
/// computed from the received bytes.
fn lock_and_truncate(file: File, path: &Path) -> io::Result<File> {
    // Not all file systems have locks.
    let is_locked = matches!(file.try_lock(), Err(TryLockError::WouldBlock));
    // The other command may have just given the file its final name.
    if is_locked || fs::metadata(path)?.ino() != file.metadata()?.ino() {
        return Err(io::Error::other("another command is writing it"));
    }
    file.set_len(0)?;
    Ok(file)
}

/// Returns the path of the `.part` file.
fn part_path(target: &Path) -> Result<PathBuf, Failure> {
    let mut path = target.as_os_str().to_owned();
    path.push(".part");
    let path = PathBuf::from(path);
    let shown = target.display();
    match fs::metadata(target).map(|found| found.file_type()) {
        Ok(kind) if kind.is_dir() => {
            let what = format!("{shown} is a directory; name a file in it");
            let words = format!(
                "could not rename {} to {shown} (rename {0} {shown}: file exists)",
                path.display()
            );
            Err(Failure::new(Exit::Interrupted, what).etcdctl(words))
        }
        Ok(kind) if kind.is_block_device() => {
            let what = format!("{shown} is a disk; mount it, and name a file on it");
            Err(Failure::new(Exit::Interrupted, what))
        }
        _ => Ok(path),
    }
}

impl Writer {
    pub(super) fn write_all(mut self, mut blobs: mpsc::Receiver<Vec<u8>>) -> Result<Self, Failure> {
        while let Some(blob) = blobs.blocking_recv() {
            self.file.write_all(&blob).map_err(|error| self.failed("write", &error))?;
            self.size += blob.len() as u64;
            self.tail.extend_from_slice(&blob);
            let older = self.tail.len().saturating_sub(HASH_LENGTH);
            self.hash.update(&self.tail[..older]);
            self.tail.drain(..older);
        }
        Ok(self)
    }

    /// Checks that the snapshot is complete, and that its checksum is right.
    pub(super) fn check(&self, endpoint: &str) -> Result<(), Failure> {
        if self.size % SECTOR != HASH_LENGTH as u64 {
            let size = self.size;
            let message = format!(
                "{endpoint} sent an incomplete snapshot ({size} bytes, without a checksum); {}, \
                 try again",
                self.failure_note
            );
            let words = format!("sha256 checksum not found [bytes: {size}]");
            return Err(Failure::new(Exit::Interrupted, message).etcdctl(words));
        }
        if self.hash.clone().finish().as_ref() != self.tail {
            let message = format!(
                "the snapshot from {endpoint} does not match its checksum: it was corrupted in \
                 transit; {}, try again",
                self.failure_note
            );
            return Err(Failure::new(Exit::Interrupted, message));
        }
        Ok(())
    }

    fn failed(&self, what: &str, error: &io::Error) -> Failure {
        let (path, why) = (self.path.display(), root_cause(error));
        let message = format!("cannot {what} {path}: {why}; {}", self.failure_note);
        let tried = if what == "sync" { "fsync" } else { what };
        let words = format!("could not {tried} snapshot: {what} {path}: {why}");
        Failure::new(Exit::Interrupted, message).etcdctl(words)
    }
}

impl Drop for PartFile {
    fn drop(&mut self) {
        if !self.path.as_os_str().is_empty() {
            // If this fails, the suffix `.part` shows that the file is not a snapshot.
            let _ = fs::remove_file(&self.path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_command_does_not_write_to_the_same_part_file() {
        let dir = tempfile::tempdir().unwrap();
        let target = dir.path().join("backup.db");
        let (_first, mut writer) = PartFile::create(&target).unwrap();
        writer.file.write_all(b"first").unwrap();
        let Err(failure) = PartFile::create(&target) else { panic!("both commands write") };
        assert!(failure.line.contains("another command is writing it"), "{failure:?}");
        assert_eq!(fs::read(&writer.path).unwrap(), b"first");
    }

    /// Saves these blobs, and returns the error.
    fn failure_of(blobs: &[&[u8]]) -> Option<String> {
        let dir = tempfile::tempdir().unwrap();
        let (sender, incoming) = mpsc::channel(8);
        blobs.iter().for_each(|blob| sender.try_send(blob.to_vec()).unwrap());
        drop(sender);
        let target = dir.path().join("file");
        let (part, writer) = PartFile::create(&target).unwrap();
        let writer = writer.write_all(incoming).unwrap();
        let saved = writer.check("pi:2379").and_then(|()| part.sync_and_rename(&writer));
        assert!(!dir.path().join("file.part").exists());
        assert_eq!(fs::read(&target).ok(), saved.is_ok().then(|| blobs.concat()));
        saved.err().map(|failure| failure.line)
    }

    #[test]
    fn a_snapshot_damaged_in_transit_is_refused() {
        let data = [7; 1024];
        let hash = digest::digest(&SHA256, &data).as_ref().to_vec();
        assert_eq!(failure_of(&[&data, &hash]), None);
        assert_eq!(failure_of(&[&data[..1000], &data[1000..], &hash[..5], &hash[5..]]), None);
        let mut flipped = data;
        flipped[100] ^= 1;
        let damaged = failure_of(&[&flipped, &hash]).unwrap();
        assert!(damaged.contains("corrupted in transit"), "{damaged}");
        for cut_off in [&[][..], &[&data[..]], &[&data[..], &hash[..31]], &[&data[..1000]]] {
            let missing = failure_of(cut_off).unwrap();
            assert!(missing.contains("an incomplete snapshot"), "{missing}");
        }
    }

    #[test]
    fn streams_and_devices_are_not_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let link = dir.path().join("stdout");
        // Like a redirected stdout. After su, the real one belongs to another user, and cannot be opened.
        let output = tempfile::NamedTempFile::new().unwrap();
        let descriptor = std::os::fd::AsRawFd::as_raw_fd(&output);
        std::os::unix::fs::symlink(format!("/proc/self/fd/{descriptor}"), &link).unwrap();
        for stream in [Path::new("/dev/null"), &link] {
            assert!(is_stream(stream), "{stream:?}");
            let (part, writer) = PartFile::create(stream).unwrap();
            part.sync_and_rename(&writer).unwrap();
        }
        assert!(link.is_symlink());
        let target = dir.path().join("file");
        fs::write(&target, "old").unwrap();
        assert!(!is_stream(&target) && !is_stream(&dir.path().join("none")));
    }
}
