//! Rewrites the rows in sled, so that its files take only the space that the rows need.
//!
//! sled frees no disk space: a file keeps the size that it had with the most rows. Leaves that have
//! lost most of their rows are not merged either. So the rows are copied to a second engine, which
//! has hard links to the value files, and which then takes the place of the first.

use std::io;
use std::ops::Bound;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use rustix::fs::{AtFlags, CWD, RenameFlags, linkat, renameat_with};
use rustix::io::Errno;

use super::value_files::VALUES_DIR;
use super::{Engine, ScanStep, WriteBatch};
use crate::Fatal;
use crate::disk::{Disk, RealDisk, remove_all};

/// Bytes written to sled before the new engine is closed and opened again. sled keeps them in memory
/// until then.
const MAINTAIN_BYTES: usize = 32 << 20;
/// Bytes written to sled before it is flushed. A sync of the log may wait for all of them.
const FLUSH_BYTES: u64 = 4 << 20;
/// Extension of the directory of the copy. A start removes it.
const COPY_EXTENSION: &str = "building";

/// Returns the next rows of the engine that is copied.
type ReadStep<'a> = &'a dyn Fn(Bound<&[u8]>) -> Result<ScanStep, Fatal>;

/// Creates the engine of the copy in a directory.
type OpenEngine<'a> = &'a dyn Fn(&Path) -> Result<Box<dyn Engine>, Fatal>;

/// A durable copy beside the directory of an engine.
pub(super) struct EngineCopy {
    original: PathBuf,
    dir: PathBuf,
}

impl EngineCopy {
    /// Copies the engine in `original`, which has these rows. Nothing is left of a copy that fails.
    pub(super) fn write(
        original: &Path,
        rows: ReadStep<'_>,
        open: OpenEngine<'_>,
    ) -> Result<Self, Fatal> {
        let copy = Self { original: original.into(), dir: original.with_extension(COPY_EXTENSION) };
        // The copy would otherwise recreate a data directory that was removed under the member.
        RealDisk.list(original).map_err(|error| Fatal::io("read", original, error))?;
        copy.remove()?;
        match copy.fill(rows, open) {
            Ok(()) => Ok(copy),
            Err(error) => copy.remove().and(Err(error)),
        }
    }

    fn fill(&self, rows: ReadStep<'_>, open: OpenEngine<'_>) -> Result<(), Fatal> {
        let engine = open(&self.dir)?;
        copy_rows(rows, &*engine).inspect_err(|_| engine.abandon())?;
        self.link_values().map_err(|error| Fatal::io("link the value files to", &self.dir, error))
    }

    /// On a file system without hard links, the copy gets no directory of value files.
    fn link_values(&self) -> io::Result<()> {
        let (from, to) = (self.original.join(VALUES_DIR), self.dir.join(VALUES_DIR));
        if !from.try_exists()? {
            return Ok(());
        }
        RealDisk.create_dir(&to)?;
        for name in RealDisk.list(&from)? {
            match linkat(CWD, from.join(&name), CWD, to.join(&name), AtFlags::empty()) {
                Err(Errno::PERM | Errno::OPNOTSUPP | Errno::NOSYS) => return remove_all(&to),
                linked => linked?,
            }
        }
        RealDisk.sync_dir(&to)?;
        RealDisk.sync_dir(&self.dir)
    }

    /// Swaps the two engines. [`Self::finish_swap`] must follow.
    pub(super) fn swap(&self) -> Result<(), Fatal> {
        swap_directories(&self.original, &self.dir)
            .map_err(|error| Fatal::io("rename", &self.original, error))
    }

    /// Makes the swap durable, and moves the value files if they are not linked. A start before that
    /// move rebuilds the engine.
    pub(super) fn finish_swap(&self) -> io::Result<()> {
        let (from, to) = (self.dir.join(VALUES_DIR), self.original.join(VALUES_DIR));
        if from.try_exists()? && !to.try_exists()? {
            RealDisk.rename(&from, &to)?;
            RealDisk.sync_dir(&self.original)?;
        }
        self.dir.parent().map_or(Ok(()), |parent| RealDisk.sync_dir(parent))
    }

    /// Removes the copy, or after the swap the old engine.
    pub(super) fn remove(&self) -> Result<(), Fatal> {
        remove_all(&self.dir).map_err(|error| Fatal::io("remove", &self.dir, error))
    }
}

/// Copies the rows in order, so that the leaves are full. The copy is durable on return.
fn copy_rows(from: ReadStep<'_>, to: &dyn Engine) -> Result<(), Fatal> {
    let (mut next, mut bytes) = (Some(Bound::<Bytes>::Unbounded), 0);
    while let Some(start) = next {
        let step = from(start.as_ref().map(|key| &key[..]))?;
        let batch = WriteBatch::from_iter(step.rows);
        bytes += batch.bytes_without_values();
        to.apply(batch)?;
        if bytes >= MAINTAIN_BYTES {
            bytes = 0;
            to.maintain()?;
        } else if to.stats().dirty_bytes >= FLUSH_BYTES {
            to.flush()?;
        }
        next = step.next;
    }
    to.maintain()
}

/// Swaps the names of two directories. If the file system cannot do so atomically, there is no
/// directory `one` for a moment: a start at that moment builds the engine from the newest snapshot
/// file and the log.
fn swap_directories(one: &Path, other: &Path) -> io::Result<()> {
    match renameat_with(CWD, one, CWD, other, RenameFlags::EXCHANGE) {
        Err(Errno::INVAL | Errno::NOSYS) => {
            let aside = one.with_extension("replaced");
            std::fs::rename(one, &aside)?;
            std::fs::rename(other, one)?;
            std::fs::rename(&aside, other)
        }
        exchanged => Ok(exchanged?),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Revision;
    use crate::engine::value_key;
    use crate::engine::{SledEngine, SledOptions};

    #[test]
    fn the_copy_has_the_values_with_and_without_hard_links() {
        for has_links in [true, false] {
            let (parent, options) = (tempfile::tempdir().unwrap(), SledOptions::default());
            let dir = parent.path().join("db");
            let keys = [b"key".to_vec(), value_key(Revision::new(2, 0)).to_vec()].map(Bytes::from);
            let engine = SledEngine::open(&dir, options.clone()).unwrap();
            engine.apply(keys.iter().map(|key| (key.clone(), "row".into())).collect()).unwrap();
            engine.maintain().unwrap();

            let copy = engine.write_copy().unwrap();
            if !has_links {
                remove_all(&copy.dir.join(VALUES_DIR)).unwrap();
            }
            copy.swap().unwrap();
            assert_eq!(SledEngine::open_read_only(&dir).is_ok(), has_links, "after a crash here");
            copy.finish_swap().unwrap();
            copy.remove().unwrap();
            let reader = SledEngine::open(&dir, options).unwrap().reader();
            assert!(keys.iter().all(|key| reader.get(key).unwrap().unwrap() == "row"));
        }
    }
}
