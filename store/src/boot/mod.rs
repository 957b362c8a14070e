//! Opens the [`Store`] of a data directory. The engine is used if it can be trusted, and rebuilt
//! otherwise.
//!
//! The engine only caches the state that the newest snapshot file and the log after it lead to. So
//! any damage to the engine costs time, not data:
//!
//! 1. The engine is opened on a thread of its own, under a watchdog. Opening may find damage, hang,
//!    or panic, which ends the process in a release build. A file counts the attempts that did not
//!    finish, so that the third start rebuilds an engine that the two processes before it did not
//!    survive.
//! 2. The engine is used if the log continues it: no entry between the two is missing.
//! 3. Otherwise it is moved aside, and one such copy is kept. A new engine is built from the newest
//!    snapshot that is intact and that the log continues, or from the log alone if that begins at
//!    entry 1. The new engine gets its name only once it is complete.
//!
//! An engine that another version of kvd wrote is replaced in the same way, and not kept.
//!
//! The caller applies the entries of the log that are not in the engine.
//!
//! # CAVEATS
//! Rows are read in full only when they are needed. A member that finds a damaged row later must
//! stop; [`mark_for_rebuild`] makes its next start rebuild the engine.

mod adopt;
mod attempts;
mod init;
mod install;
mod read_only;
mod rebuild;
mod watchdog;

#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

pub use adopt::SnapshotAhead;
use attempts::OpenAttempts;
pub use init::{InitProgress, init_empty, init_from_source};
pub use install::Installation;
use rebuild::EngineContent;
pub use rebuild::needs_space_of_engine;
use watchdog::{WatchdogError, run_with_watchdog};

pub use read_only::{difference, open_engine_read_only, open_snapshot_read_only};

use crate::datadir::DataDir;
use crate::engine::{Engine, OpenError, SledEngine, SledOptions};
use crate::mvcc::{Store, StoreOptions};
use crate::{Fatal, LogId, snapshot};

/// Paths of a member's state.
#[derive(Clone, Debug)]
pub struct StatePaths {
    /// Directory of the engine. Directories next to it are used while the engine is rebuilt.
    pub db: PathBuf,
    /// Directory of the snapshot files.
    pub snap: PathBuf,
}

impl StatePaths {
    pub fn of(dir: &DataDir) -> Self {
        Self { db: dir.db(), snap: dir.snap() }
    }

    /// True if there is an engine. In a new data directory its directory is empty.
    fn has_engine(&self) -> bool {
        std::fs::read_dir(&self.db).is_ok_and(|mut entries| entries.next().is_some())
    }
}

#[derive(Clone, Debug)]
pub struct Options {
    pub store: StoreOptions,
    pub engine: SledOptions,
    /// Time without progress after which the engine counts as hung. Must be longer than the slowest
    /// disk takes to sync everything.
    pub stall: Duration,
}

/// Result of opening the engine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OpenReport {
    /// The existing engine was used.
    Opened,
    /// There was no engine, and nothing to build one from.
    Created,
    Rebuilt {
        reason: String,
        /// The snapshot file; `None` if the engine was built from the log alone.
        from: Option<PathBuf>,
    },
}

/// Opens the state. `purged` is the last entry that was purged from the log.
///
/// # Errors
/// [`Fatal::Damaged`] if the log does not continue any state that is left, [`Fatal::Io`] if a file
/// cannot be accessed, [`Fatal::Engine`] if the engine hangs: the next start then rebuilds it.
pub fn open(
    paths: &StatePaths,
    purged: Option<LogId>,
    options: &Options,
) -> Result<(Arc<Store>, OpenReport), Fatal> {
    snapshot::remove_unfinished(&paths.snap)?;
    rebuild::remove_leftovers(paths)?;
    let attempts = OpenAttempts::of(&paths.db);
    let mut aside = rebuild::DAMAGED_EXTENSION;
    let reason = if !paths.has_engine() {
        None
    } else if attempts.exhausted()? {
        Some("it failed in an earlier run, or opening it failed repeatedly".to_owned())
    } else {
        match try_open(paths, options)? {
            Ok(store) if rebuild::is_continued_by_log(store.applied(), purged) => {
                return Ok((store, OpenReport::Opened));
            }
            Ok(store) => {
                store.abandon();
                Some(format!("it ends at entry {}, before the log begins", store.applied()))
            }
            Err(error) => {
                if matches!(error, OpenError::OtherFormat) {
                    aside = rebuild::REPLACED_EXTENSION;
                }
                Some(error.to_string())
            }
        }
    };
    let source = rebuild::choose_snapshot(paths, purged)?;
    let from = source.as_ref().map(|(_, path)| path.clone());
    if let (None, None) = (&reason, &from) {
        return Ok((try_new(paths, options)?, OpenReport::Created));
    }
    let reason = reason.unwrap_or_else(|| "it is missing".into());
    let described = from.as_ref().map_or("the log".into(), |path| path.display().to_string());
    tracing::warn!(reason, from = described, "rebuilding the engine");
    if let Some(from) = &from {
        rebuild::make_room(paths, from, aside)?;
    }
    let content = source.as_ref().map(|(snapshot, _)| EngineContent::Snapshot(snapshot));
    rebuild::replace(paths, content, options, aside)?;
    rebuild::remove_leftovers(paths)?;
    Ok((try_new(paths, options)?, OpenReport::Rebuilt { reason, from }))
}

/// Rewrites the engine without the space of removed rows. Returns `false` if there is no engine.
/// After an interruption the old or the new engine is in place, or the next start rebuilds it.
///
/// # Errors
/// If the engine is damaged, or there is no disk space for a second one. The engine is then
/// unchanged.
pub fn compact(paths: &StatePaths, options: &Options) -> Result<bool, Fatal> {
    rebuild::remove_leftovers(paths)?;
    let Some(store) = open_engine_read_only(&paths.db, options.store.clone())? else {
        return Ok(false);
    };
    let source = store.snapshot_source();
    let replaced = rebuild::replace(
        paths,
        Some(EngineContent::Store(&source)),
        options,
        rebuild::REPLACED_EXTENSION,
    );
    // Also removes the unfinished engine after a failure.
    rebuild::remove_leftovers(paths)?;
    replaced.map(|()| true)
}

/// Makes the next start rebuild the engine, because it held invalid data. To be called before the
/// process exits because of a [`Fatal::Engine`].
pub fn mark_for_rebuild(paths: &StatePaths) -> Result<(), Fatal> {
    OpenAttempts::of(&paths.db).exhaust()
}

/// Opens an engine that was just built.
fn try_new(paths: &StatePaths, options: &Options) -> Result<Arc<Store>, Fatal> {
    OpenAttempts::of(&paths.db).end()?;
    let unusable = |error| Fatal::Engine(format!("the new engine cannot be used: {error}"));
    try_open(paths, options)?.map_err(unusable)
}

/// Opens the engine and the store on it. `Ok(Err)` has the reason why the engine must be rebuilt.
fn try_open(paths: &StatePaths, options: &Options) -> Result<Result<Arc<Store>, OpenError>, Fatal> {
    let attempts = OpenAttempts::of(&paths.db);
    attempts.begin()?;
    let progress = options.engine.progress.clone();
    let (db, thread_options) = (paths.db.clone(), options.clone());
    let opened = run_with_watchdog(options.stall, &progress, move || {
        let engine = Arc::new(SledEngine::open(&db, thread_options.engine)?);
        Store::open(engine.clone(), thread_options.store).inspect_err(|_| engine.abandon())
    });
    let opened = match opened {
        Ok(Err(error @ OpenError::Io { .. })) => {
            attempts.end()?;
            return Err(error.into());
        }
        Ok(opened) => opened,
        Err(WatchdogError::Panicked) => Err(OpenError::Damaged("reading it panicked".into())),
        Err(WatchdogError::Hung) => {
            attempts.exhaust()?;
            let what = "reading the engine hangs; the next start rebuilds it";
            return Err(Fatal::Engine(what.into()));
        }
    };
    attempts.end()?;
    Ok(opened)
}
