//! Carries the history for undo across the repair of a single member.
//!
//! A start records the changes since the last checkpoint again as it applies the log. The repaired log may begin
//! after them, so they are recorded here instead.

use std::sync::Arc;

use anyhow::anyhow;
use store::entry::Entry;
use store::mvcc::Store;
use store::offline::repair::DamagedLog;
use store::offline::salvage;
use store::snapshot::RESTORE_REVISION_BUMP;

use super::Patient;
use crate::history::{History, Recorder};
use crate::http::client_runtime::runtime;
use crate::process::member;
use crate::storage::maintenance_waker::MaintenanceWaker;
use crate::storage::store_handle::StoreHandle;

impl Patient<'_> {
    /// If the end of the log is dropped, this also applies the kept entries to the state in `log`.
    pub(super) fn keep_history(&self, log: &DamagedLog) -> anyhow::Result<()> {
        // The repair continues from a snapshot file if that is newer than the checkpoint.
        if !log.base.is_engine
            && let Some(checkpoint) = salvage::continued_checkpoint(&self.dir)
            && let Err(error) = self.replay_into_history(&checkpoint)
        {
            tracing::warn!(
                "cannot read the changes since the last checkpoint, so the history has a gap: {error:#}"
            );
        }
        if log.report.damage.is_none() {
            return Ok(());
        }

        let history = self.replay_into_history(&log.base.store)?;
        let kept = log.base.store.revision();
        if history.is_on()
            && let Err(error) =
                history.record_jump(kept, kept.saturating_add_unsigned(RESTORE_REVISION_BUMP))
        {
            tracing::warn!(%error, "cannot write to the folder member/history; the history has a gap");
        }
        Ok(())
    }

    fn replay_into_history(&self, store: &Arc<Store>) -> anyhow::Result<Arc<History>> {
        let runtime = runtime()?;
        let history = Arc::new(member::history(self.config, &self.dir, store));
        let handle = Arc::new(StoreHandle::new(store.clone()));
        let recorder = Recorder::spawn(history.clone(), handle, MaintenanceWaker::new().0)?;

        let replayed = salvage::replay_observed(&self.dir, store, &mut |entry, events| {
            if let Entry::Command(command) = entry {
                history.applied(store, *command, events);
                runtime.block_on(history.wait_for_room());
            }
        });
        history.stop();
        recorder.join().map_err(|_| anyhow!("the recorder of the history has failed"))?;
        replayed?;
        Ok(history)
    }
}
