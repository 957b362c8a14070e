//! Defragmentation: rewrites the engine's files while the member continues to read and write.
//!
//! Each value file with removed rows is one step, and sled's files are the last. Checkpoints are written
//! between the steps, so the memory for rows has to last for one step only.

use std::sync::Arc;
use std::time::{Duration, Instant};

use store::mvcc::Store;
use store::wal::Wal;
use store::{Fatal, LogId};
use tokio::sync::watch;

use super::maintenance_waker::{MAINTENANCE_INTERVAL, MaintenanceWaker};
use super::snapshots::Snapshots;
use super::space::{NoRoom, checkpoint_bytes};
use super::store_handle::StoreHandle;
use crate::telemetry::metrics::METRICS;
use crate::{limits, stop};

#[derive(Debug, thiserror::Error)]
pub enum DefragmentError {
    #[error(transparent)]
    NoRoom(#[from] NoRoom),
    #[error(transparent)]
    Fatal(#[from] Fatal),
    #[error(transparent)]
    Stopped(#[from] tokio::task::JoinError),
}

/// Runs the defragmentations of a member, one at a time. Clones share their state.
#[derive(Clone)]
pub struct Defragmenter {
    store_handle: Arc<StoreHandle>,
    snapshots: Arc<Snapshots>,
    wal: Wal,
    waker: MaintenanceWaker,
    is_running: watch::Sender<bool>,
}

impl Defragmenter {
    pub fn new(
        store_handle: Arc<StoreHandle>,
        snapshots: Arc<Snapshots>,
        wal: Wal,
        waker: MaintenanceWaker,
    ) -> Self {
        Self { store_handle, snapshots, wal, waker, is_running: watch::Sender::new(false) }
    }

    /// Returns a channel whose value is true while a defragmentation rewrites files.
    pub fn is_running(&self) -> watch::Receiver<bool> {
        self.is_running.subscribe()
    }

    /// Rewrites the engine's files, so that they hold its rows only.
    pub async fn run(&self) -> Result<(), DefragmentError> {
        // The installation of a snapshot replaces the engine.
        let install_guard = self.snapshots.installing().await;
        let this = self.clone();
        // A task of its own, which continues if the client stops waiting.
        let work = async move {
            let _install_guard = install_guard;
            this.rewrite_and_report(&this.store_handle.load()).await
        };
        tokio::spawn(work).await?
    }

    /// Defragments if the engine's files have at least this many unused bytes.
    pub async fn run_if_unused(self, bytes: u64) {
        let store = self.store_handle.load();
        let unused = store.engine_stats().physical_bytes.saturating_sub(store.used_bytes());
        drop(store);
        if unused < bytes {
            tracing::info!(unused, threshold = bytes, "the data needs no defragmentation");
            return;
        }
        // A failure is logged, and leaves the data unchanged.
        let _ = self.run().await;
    }

    async fn rewrite_and_report(&self, store: &Store) -> Result<(), DefragmentError> {
        let (began, before) = (Instant::now(), store.engine_stats().physical_bytes);
        METRICS.disk.defragmenting.add(1);
        let result = self.rewrite().await;
        self.is_running.send_replace(false);
        METRICS.disk.defragmenting.subtract(1);
        METRICS.disk.defragmentations.record(began.elapsed());
        let (after, took_ms) = (store.engine_stats().physical_bytes, began.elapsed().as_millis());
        match &result {
            Ok(()) => {
                tracing::info!(before, after, took_ms, "defragmented the data: sizes in bytes");
            }
            Err(error) => tracing::warn!(%error, "defragmentation failed"),
        }
        result
    }

    async fn rewrite(&self) -> Result<(), DefragmentError> {
        self.finish_compactions().await?;
        self.is_running.send_replace(true);
        let wal = self.wal.clone();
        let is_durable = move |applied: LogId| wal.wait_flushed(applied.index);
        self.step(0, |store| Ok(or_stop(store.checkpoint_if(is_durable)))).await?;

        while self.step(0, Store::remove_dropped_rows).await? {}
        let store = self.store_handle.load();
        for file in store.fragmented_files() {
            self.step(file.live_bytes, move |store| store.defragment_file(file)).await?;
        }
        self.step(store.engine_stats().key_bytes, Store::defragment_keys).await
    }

    /// Completes the compactions that are applied. A reader may delay them, and the installation of a
    /// snapshot waits meanwhile, so there is a time limit for that.
    async fn finish_compactions(&self) -> Result<(), DefragmentError> {
        let store = self.store_handle.load();
        let (revision, mut waited) = (store.compacted(), Duration::ZERO);
        while store.compaction_finished() < revision {
            let work = move |store: &Store| Ok(or_stop(continue_compactions(store, revision)));
            if self.step(0, work).await? {
                continue;
            }
            if waited >= limits::DEFRAGMENT_WAIT_MAX {
                tracing::warn!(revision, "a compaction is not complete; defragment again after it");
                break;
            }
            if waited.is_zero() {
                tracing::info!(revision, "the defragmentation waits for a compaction");
            }
            tokio::time::sleep(MAINTENANCE_INTERVAL).await;
            waited += MAINTENANCE_INTERVAL;
        }
        Ok(())
    }

    /// Does a step that needs `bytes` of disk space beside those of a checkpoint.
    async fn step<T: Send + 'static>(
        &self,
        bytes: u64,
        step: impl FnOnce(&Store) -> Result<T, Fatal> + Send + 'static,
    ) -> Result<T, DefragmentError> {
        let (store, space) = (self.store_handle.load(), self.snapshots.space().clone());
        self.wait_for_maintenance().await;
        // The round may have begun before the last step.
        if store.checkpoint_due() {
            self.wait_for_maintenance().await;
        }
        let work = move || {
            space.check(bytes + checkpoint_bytes(&store))?;
            Ok(step(&store)?)
        };
        tokio::task::spawn_blocking(work).await?
    }

    /// Lets the maintenance thread finish a round. It needs the same lock as a step, which is not fair.
    async fn wait_for_maintenance(&self) {
        let mut rounds = self.store_handle.rounds();
        self.waker.wake();
        rounds.changed().await.expect("the store handle has the sender");
    }
}

/// Continues the compactions up to a revision, or until a checkpoint is due. Returns false if they must wait.
fn continue_compactions(store: &Store, revision: i64) -> Result<bool, Fatal> {
    loop {
        let may_continue = store.compact_step()?;
        let is_complete = store.compaction_finished() >= revision;
        if is_complete || !may_continue || store.checkpoint_due() {
            return Ok(is_complete || may_continue);
        }
    }
}

/// As in the maintenance thread, a failure of a compaction or a checkpoint ends the process.
fn or_stop<T>(result: Result<T, Fatal>) -> T {
    result.unwrap_or_else(|fatal| stop::fatal(&fatal))
}
