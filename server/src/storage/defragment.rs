//! Defragmentation: rewrites the engine's files while the member continues to read and write.

use std::sync::Arc;
use std::time::Instant;

use store::Fatal;
use store::mvcc::Store;
use store::wal::Wal;
use tokio::sync::watch;

use super::snapshots::Snapshots;
use super::space::{NoRoom, checkpoint_bytes};
use super::store_handle::StoreHandle;
use crate::stop;
use crate::telemetry::metrics::METRICS;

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
    is_running: watch::Sender<bool>,
}

impl Defragmenter {
    pub fn new(store_handle: Arc<StoreHandle>, snapshots: Arc<Snapshots>, wal: Wal) -> Self {
        Self { store_handle, snapshots, wal, is_running: watch::Sender::new(false) }
    }

    /// Returns a channel whose value is true during a defragmentation.
    pub fn is_running(&self) -> watch::Receiver<bool> {
        self.is_running.subscribe()
    }

    /// Rewrites the engine's files, so that they hold its rows only.
    pub async fn run(&self) -> Result<(), DefragmentError> {
        // The installation of a snapshot replaces the engine.
        let install_guard = self.snapshots.installing().await;
        let this = self.clone();
        let work = move || {
            let _install_guard = install_guard;
            this.rewrite_and_report(&this.store_handle.load())
        };
        tokio::task::spawn_blocking(work).await?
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

    fn rewrite_and_report(&self, store: &Store) -> Result<(), DefragmentError> {
        let (began, before) = (Instant::now(), store.engine_stats().physical_bytes);
        METRICS.disk.defragmenting.add(1);
        self.is_running.send_replace(true);
        let result = self.rewrite(store);
        self.is_running.send_replace(false);
        METRICS.disk.defragmenting.subtract(1);
        METRICS.disk.defragmentations.record(began.elapsed());
        let (after, took_ms) = (store.engine_stats().physical_bytes, began.elapsed().as_millis());
        match &result {
            Ok(()) => {
                tracing::info!(before, after, took_ms, "defragmented the data: sizes in bytes");
            }
            Err(error) => tracing::warn!(%error, "defragmentation failed; the data is unchanged"),
        }
        result
    }

    fn rewrite(&self, store: &Store) -> Result<(), DefragmentError> {
        // As in the maintenance thread, a failure of these two steps ends the process.
        while store.compact(usize::MAX).unwrap_or_else(|fatal| stop::fatal(&fatal)) {}
        self.snapshots.space().check(checkpoint_bytes(store))?;
        if let Err(fatal) = store.checkpoint_if(|applied| self.wal.wait_flushed(applied.index)) {
            stop::fatal(&fatal);
        }
        let sizes = store.sizes();
        // The files are larger than their rows, and the log grows during the copy.
        self.snapshots.space().check((sizes.live_bytes + sizes.history_bytes) * 3 / 2)?;
        Ok(store.defragment()?)
    }
}
