//! Builds a new engine from a snapshot file or from another store.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{Options, StatePaths};
use crate::disk::remove_all;
use crate::engine::{Engine, SledEngine};
use crate::mvcc::SnapshotSource;
use crate::snapshot::{self, Checksum, Snapshot, set_aside};
use crate::{Fatal, LogId};

/// Extension of the directory in which an engine is built.
const BUILDING_EXTENSION: &str = "building";
/// Extension of the directory that keeps an engine which cannot be trusted.
pub(super) const DAMAGED_EXTENSION: &str = "damaged-1";
/// Extension of the directory of an intact engine that was replaced, until it is removed.
pub(super) const REPLACED_EXTENSION: &str = "replaced";
/// The engine may be intact although opening it was interrupted, and `kvutl repair` can use it then.
const NO_SNAPSHOT_REMEDY: &str = "If it is the only member, run `kvutl repair` on its data \
    directory, or restore a backup. If the cluster has other members, replace this one";

/// Returns the newest intact snapshot that the log continues. `None` if the log alone is
/// sufficient.
pub(super) fn choose_snapshot(
    paths: &StatePaths,
    purged: Option<LogId>,
) -> Result<Option<(Snapshot, PathBuf)>, Fatal> {
    // These keep their names if nothing replaces them, because the disk may be able to read them again.
    let (mut unreadable, mut chosen) = (Vec::new(), None);
    for (applied, path) in snapshot::list(&paths.snap)? {
        if !is_continued_by_log(applied, purged) {
            break;
        }
        match snapshot::open_listed(&path, applied, Checksum::Verify) {
            Ok(snapshot) => {
                chosen = Some((snapshot, path));
                break;
            }
            Err(error @ Fatal::Damaged { .. }) => set_aside(&path, &error)?,
            Err(error) if error.is_media_error() => unreadable.push((path, error)),
            Err(other) => return Err(other),
        }
    }
    let Some(purged) = purged.filter(|_| chosen.is_none()) else {
        unreadable.iter().try_for_each(|(path, error)| set_aside(path, error))?;
        return Ok(chosen);
    };
    match unreadable.pop() {
        Some((_, error)) => Err(error),
        None => Err(Fatal::Damaged {
            path: paths.snap.clone(),
            offset: 0,
            what: format!("no intact snapshot reaches entry {purged}, where the log begins"),
            remedy: NO_SNAPSHOT_REMEDY.into(),
        }),
    }
}

/// True if a state at `applied` needs no entry that was purged from the log.
pub(super) fn is_continued_by_log(applied: LogId, purged: Option<LogId>) -> bool {
    purged.is_none_or(|purged| applied.index >= purged.index)
}

/// Content of a new engine.
pub(super) enum EngineContent<'a> {
    Snapshot(&'a Snapshot),
    Store(&'a SnapshotSource),
}

/// True if a rebuild from the file `snapshot` has too little room beside the old engine.
pub fn needs_space_of_engine(paths: &StatePaths, snapshot: &Path) -> bool {
    let (Ok(file), Ok(disk)) = (snapshot.metadata(), rustix::fs::statvfs(&paths.db)) else {
        return false;
    };
    disk.f_bavail.saturating_mul(disk.f_frsize) < 2 * file.len()
}

/// Removes an engine that cannot be used if there is no room for a new one beside it. The verified
/// file `snapshot` and the log have all of its data.
pub(super) fn make_room(paths: &StatePaths, snapshot: &Path, aside: &str) -> Result<(), Fatal> {
    if !needs_space_of_engine(paths, snapshot) {
        return Ok(());
    }
    tracing::warn!("the disk has no room to keep the old files of the engine; removing them");
    move_aside(paths, aside)?;
    sync_parent(&paths.db)?;
    remove(&paths.db.with_extension(aside))
}

/// Replaces the engine by one with `content`, or removes it if there is none. The old engine gets
/// the extension `aside`, and replaces an earlier one there.
pub(super) fn replace(
    paths: &StatePaths,
    content: Option<EngineContent<'_>>,
    options: &Options,
    aside: &str,
) -> Result<(), Fatal> {
    let db = &paths.db;
    if paths.has_engine() {
        // Its space may be needed.
        remove(&db.with_extension(aside))?;
    }
    let built = content.map(|content| build(paths, content, options)).transpose()?;
    move_aside(paths, aside)?;
    if let Some(built) = built {
        std::fs::rename(&built, db).map_err(|error| Fatal::io("rename", &built, error))?;
    }
    sync_parent(db)
}

/// Builds an engine next to the current one, and returns its path.
pub(super) fn build(
    paths: &StatePaths,
    content: EngineContent<'_>,
    options: &Options,
) -> Result<PathBuf, Fatal> {
    let building = paths.db.with_extension(BUILDING_EXTENSION);
    remove(&building)?;
    let engine: Arc<dyn Engine> = Arc::new(SledEngine::open(&building, options.engine.clone())?);
    match content {
        EngineContent::Snapshot(snapshot) => snapshot::load(snapshot, &engine)?,
        EngineContent::Store(source) => snapshot::copy(source, &engine)?,
    }
    Ok(building)
}

/// Removes the engine from its path. The old engine gets the extension `aside`, and replaces an
/// earlier one there.
pub(super) fn move_aside(paths: &StatePaths, aside: &str) -> Result<(), Fatal> {
    let db = &paths.db;
    if paths.has_engine() {
        let aside = db.with_extension(aside);
        remove(&aside)?;
        std::fs::rename(db, &aside).map_err(|source| Fatal::io("rename", db, source))?;
    }
    remove(db)
}

/// Makes name changes next to the engine durable.
pub(super) fn sync_parent(db: &Path) -> Result<(), Fatal> {
    let parent = db.parent().unwrap_or(Path::new("."));
    let synced = File::open(parent).and_then(|dir| dir.sync_all());
    synced.map_err(|source| Fatal::io("sync", parent, source))
}

/// Removes directories that are not needed: an intact engine that was replaced, and an unfinished
/// one.
pub(super) fn remove_leftovers(paths: &StatePaths) -> Result<(), Fatal> {
    remove(&paths.db.with_extension(REPLACED_EXTENSION))?;
    remove(&paths.db.with_extension(BUILDING_EXTENSION))
}

fn remove(dir: &Path) -> Result<(), Fatal> {
    remove_all(dir).map_err(|error| Fatal::io("remove", dir, error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_old_engine_is_removed_only_if_its_space_is_needed() {
        let dir = tempfile::tempdir().unwrap();
        let paths = StatePaths { db: dir.path().join("db"), snap: dir.path().join("snap") };
        std::fs::create_dir(&paths.db).unwrap();
        std::fs::write(paths.db.join("rows"), "damaged").unwrap();
        let snapshot = tempfile::NamedTempFile::new_in(&dir).unwrap();
        make_room(&paths, snapshot.path(), DAMAGED_EXTENSION).unwrap();
        assert!(paths.has_engine());

        // A sparse file takes no space.
        let disk = rustix::fs::statvfs(dir.path()).unwrap();
        snapshot.as_file().set_len(disk.f_bavail * disk.f_frsize).unwrap();
        make_room(&paths, snapshot.path(), DAMAGED_EXTENSION).unwrap();
        assert!(!paths.has_engine() && !paths.db.with_extension(DAMAGED_EXTENSION).exists());
    }
}
