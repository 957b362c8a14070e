//! Replaces the state of a running member by that of a snapshot file, in two steps.
//!
//! [`Installation::prepare`] builds the new engine next to the one in use and opens it. The time
//! that it takes grows with the size of the data. The new store can then be used at once.
//! [`Installation::finish`] gives its engine the name of the old one. If the process ends at any
//! point, the engine is the old one, the new one or missing, and the next start builds what is
//! missing from the snapshot file, see [`SnapshotAhead`](super::SnapshotAhead).

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use super::watchdog::{WatchdogError, run_with_watchdog};
use super::{Options, StatePaths, rebuild};
use crate::Fatal;
use crate::engine::{OpenError, SledEngine};
use crate::mvcc::Store;
use crate::snapshot::Snapshot;

/// An open state whose engine is not at its final path yet.
pub struct Installation {
    paths: StatePaths,
    engine: Arc<SledEngine>,
    store: Arc<Store>,
}

impl Installation {
    /// Builds and opens the state of a snapshot file. There must be no other unfinished
    /// installation.
    ///
    /// # Errors
    /// If there is not enough disk space, or if the file is damaged. The state in use is unchanged.
    pub fn prepare(
        paths: &StatePaths,
        snapshot: &Snapshot,
        options: &Options,
    ) -> Result<Self, Fatal> {
        rebuild::remove_leftovers(paths)?;
        let built = rebuild::build(paths, rebuild::EngineContent::Snapshot(snapshot), options);
        match built.and_then(|dir| open_built(dir, options)) {
            Ok((engine, store)) => Ok(Self { paths: paths.clone(), engine, store }),
            // The next attempt needs the disk space.
            Err(fatal) => rebuild::remove_leftovers(paths).and(Err(fatal)),
        }
    }

    pub fn store(&self) -> &Arc<Store> {
        &self.store
    }

    /// Replaces the engine of `old_store` by the new one. `old_store` writes nothing from then on.
    /// Its files take no disk space once nothing reads them.
    pub fn finish(self, old_store: &Store) -> Result<(), Fatal> {
        old_store.retire()?;
        let Self { paths, engine, store } = self;
        store.without_checkpoint(|| {
            rebuild::move_aside(&paths, rebuild::REPLACED_EXTENSION)?;
            engine.move_to(&paths.db)?;
            rebuild::sync_parent(&paths.db)
        })?;
        rebuild::remove_leftovers(&paths)
    }

    /// Removes the new state instead of using it.
    pub fn discard(self) -> Result<(), Fatal> {
        self.store.abandon();
        rebuild::remove_leftovers(&self.paths)
    }
}

/// Opens an engine that was just built.
fn open_built(dir: PathBuf, options: &Options) -> Result<(Arc<SledEngine>, Arc<Store>), Fatal> {
    let unusable = |what: &str| Fatal::Engine(format!("the new engine cannot be used: {what}"));
    let progress: Arc<AtomicU64> = options.engine.progress.clone();
    let thread_options = options.clone();
    let opened = run_with_watchdog(options.stall, &progress, move || {
        let engine = Arc::new(SledEngine::open(&dir, thread_options.engine)?);
        let store = Store::open(engine.clone(), thread_options.store)?;
        Ok((engine, store))
    });
    match opened {
        Ok(opened) => opened.map_err(|error: OpenError| match error {
            error @ OpenError::Io { .. } => error.into(),
            error => unusable(&error.to_string()),
        }),
        Err(WatchdogError::Panicked) => Err(unusable("reading it panicked")),
        Err(WatchdogError::Hung) => Err(unusable("reading it hangs")),
    }
}
