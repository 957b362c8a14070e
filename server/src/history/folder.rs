//! The files of the segments. Each is named by its first position, and is written whole.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use super::record::Position;
use super::segment::OpenSegment;

const UNFINISHED: &str = "unfinished";
/// The least that a file takes on a disk.
const BLOCK_BYTES: u64 = 4096;

pub struct Folder {
    path: PathBuf,
}

impl Folder {
    pub fn new(path: PathBuf) -> Self {
        Self { path }
    }

    /// Returns the files, oldest first. A folder that cannot be read has none, and so is a gap.
    pub fn list(&self) -> Vec<(Position, PathBuf)> {
        let start_of = |path: &Path| {
            let (revision, sub) = path.file_name()?.to_str()?.split_once('-')?;
            Some(Position { revision: revision.parse().ok()?, sub: sub.parse().ok()? })
        };
        let paths =
            fs::read_dir(&self.path).into_iter().flatten().flatten().map(|entry| entry.path());
        let mut files: Vec<_> = paths.filter_map(|path| Some((start_of(&path)?, path))).collect();
        files.sort();
        files
    }

    /// Writes a segment, in the place of one with the same start.
    pub fn save(&self, segment: OpenSegment) -> io::Result<()> {
        let (Position { revision, sub }, unfinished) =
            (segment.summary.start, self.path.join(UNFINISHED));
        let write = || {
            // Not its parents: `kubeadm reset` removes the data first, and stops the member afterwards.
            if !self.path.is_dir() {
                DirBuilder::new().mode(0o700).create(&self.path)?;
            }
            let mut file = File::options()
                .write(true)
                .create(true)
                .truncate(true)
                .mode(0o600)
                .open(&unfinished)?;
            file.write_all(&segment.encode())?;
            fs::rename(&unfinished, self.path.join(format!("{revision:012}-{sub}")))
        };
        // Frees the space. An error here matters less than the first one.
        write().inspect_err(|_| self.remove_unfinished())
    }

    /// Syncs the files from this position on. One that a power cut damages is a gap.
    pub fn sync_from(&self, first: Position) {
        let paths =
            self.list().into_iter().filter(|(start, _)| *start >= first).map(|(_, path)| path);
        for path in paths.chain([self.path.clone()]) {
            // It may have been removed for its space.
            let _ = File::open(path).and_then(|file| file.sync_all());
        }
    }

    pub fn remove_unfinished(&self) {
        remove(&self.path.join(UNFINISHED));
    }

    pub fn bytes(&self) -> u64 {
        self.list().iter().map(|(_, path)| disk_bytes(path)).sum()
    }

    /// Removes the oldest file as long as `should_go` is true for the bytes freed so far and for its
    /// path. Returns the freed bytes.
    pub fn remove_oldest(&self, should_go: impl Fn(u64, &Path) -> bool) -> u64 {
        let mut freed = 0;
        for (_, path) in self.list() {
            if !should_go(freed, &path) {
                break;
            }
            freed += disk_bytes(&path);
            remove(&path);
        }
        freed
    }
}

fn disk_bytes(path: &Path) -> u64 {
    path.metadata().map_or(0, |file| file.len().next_multiple_of(BLOCK_BYTES))
}

pub fn remove(path: &Path) {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            tracing::warn!(%error, file = %path.display(), "cannot remove a segment of the history");
        }
        _ => {}
    }
}
