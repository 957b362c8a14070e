//! Maintenance thread: compactions, checkpoints, snapshot files, log purges and free disk space.
//!
//! The thread `kvd-keeper` runs every half second, and when it is woken, for example once a
//! checkpoint is due. It writes only when enough rows or log bytes have gathered, so that an idle
//! member does not wear out its SD card.

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use store::Fatal;
use store::wal::Wal;
use tokio::sync::watch;

use crate::allocator::release_free_memory;
use crate::config::{LogGrowth, Retention};
use crate::history::History;
use crate::raft::proposals::admission::RECENT_PERCENT_OVERDUE;
use crate::replica::ReplicaContext;
use crate::storage::maintenance_waker::{MAINTENANCE_INTERVAL, MaintenanceSignals};
use crate::storage::snapshots::{SNAPSHOT_RETRY_INTERVAL, Snapshots};
use crate::storage::space::{DiskLevel, checkpoint_bytes, sufficient_bytes};
use crate::telemetry::metrics::METRICS;

/// Time without a checkpoint after which an engine that was kept open for the next one is closed.
const ENGINE_IDLE_TIMEOUT: Duration = Duration::from_secs(1);

pub struct MaintenanceThread {
    pub wal: Wal,
    pub shared: Arc<ReplicaContext>,
    pub snapshots: Arc<Snapshots>,
    pub history: Arc<History>,
    /// Returns the free bytes that only the log may use, for a disk of the given size.
    pub disk_reserve: Box<dyn Fn(u64) -> u64 + Send>,
    pub retention: Retention,
    /// Pause between two steps of a compaction.
    pub compaction_pause: Option<Duration>,
    /// Requests a snapshot from the raft thread.
    pub request_snapshot: watch::Sender<u64>,
    /// Index up to which the raft thread may purge the log.
    pub purge: watch::Sender<u64>,
    /// Revision of the last compaction whose rows are all removed.
    pub compacted: watch::Sender<i64>,
}

impl MaintenanceThread {
    pub fn spawn(self, signals: MaintenanceSignals) -> std::io::Result<JoinHandle<()>> {
        std::thread::Builder::new().name("kvd-keeper".into()).spawn(move || {
            if let Err(fatal) = self.run(&signals) {
                crate::stop::fatal(&fatal);
            }
        })
    }

    fn run(mut self, signals: &MaintenanceSignals) -> Result<(), Fatal> {
        let mut snapshots = SnapshotSchedule {
            wal_bytes_before_start: self.wal_bytes_before_start(),
            compacted: Some(self.store().compaction_finished()),
            ..Default::default()
        };
        let (mut pause, mut last_checkpoint) = (MAINTENANCE_INTERVAL, Instant::now());
        let (mut next_batch, mut last_release) = (Instant::now(), Instant::now());
        let mut auth = self.store().auth();
        self.check_disk_space();
        while signals.wait(pause) {
            self.mark_auth_changes(&mut auth);
            self.check_disk_space();
            if self.is_short_of_space() {
                self.snapshots.remove_extra_files(self.store().applied())?;
            }
            pause = self.compact(&mut next_batch)?.min(MAINTENANCE_INTERVAL);
            // Read once, so that the checkpoint covers what this round purges.
            let purgeable = self.purgeable_index();
            if self.is_checkpoint_due(purgeable) && self.checkpoint()? {
                last_checkpoint = Instant::now();
            } else {
                self.free_unused_space()?;
            }
            if last_checkpoint.elapsed() >= ENGINE_IDLE_TIMEOUT {
                self.store().finish_checkpoints()?;
            }
            self.shared.store_handle.on_maintenance_done();
            self.snapshot(&mut snapshots);
            self.purge(purgeable);
            release_free_memory(&mut last_release);
        }
        self.checkpoint()?;
        self.store().finish_checkpoints()
    }

    fn store(&self) -> Arc<store::mvcc::Store> {
        self.shared.store_handle.load()
    }

    /// Writes the commit mark after a change of authentication. A start without a quorum applies the
    /// log only up to the mark, and would serve reads with the permissions from before.
    fn mark_auth_changes(&self, known: &mut Arc<store::mvcc::Auth>) {
        let auth = self.store().auth();
        if (auth.enabled(), auth.revision()) != (known.enabled(), known.revision()) {
            self.wal.write_committed();
            *known = auth;
        }
    }

    fn is_short_of_space(&self) -> bool {
        self.shared.admission.disk.level() != DiskLevel::Sufficient
    }

    /// Also true before the log is purged beyond the engine, which a start would have to rebuild then,
    /// and after a compaction on a disk that is short of space.
    fn is_checkpoint_due(&self, purgeable: u64) -> bool {
        let store = self.store();
        let is_compacted = store.compaction_finished() == store.compacted();
        store.checkpoint_due()
            || store.checkpointed().index < purgeable
            || self.is_short_of_space() && is_compacted && store.has_dropped_rows()
    }

    /// Returns the log bytes that earlier runs have written since the newest snapshot file.
    fn wal_bytes_before_start(&self) -> u64 {
        self.wal.bytes_after(self.newest_snapshot_index())
    }

    /// Returns the last entry in the newest snapshot file, or 0 if there is none.
    fn newest_snapshot_index(&self) -> u64 {
        self.snapshots.newest(self.store().applied()).map_or(0, |newest| newest.applied.index)
    }

    /// The history gives way before the disk is low, or lacks the room for a checkpoint.
    fn free_space_of_history(&self) {
        let space = self.snapshots.space();
        let Some(disk) = space.data_disk() else { return };
        let needed = space.needed_bytes(checkpoint_bytes(&self.store()));
        let wanted = needed.max(sufficient_bytes((self.disk_reserve)(disk.size)));
        self.history.free_disk_space(wanted.saturating_sub(disk.free));
    }

    /// Measures the free disk space. Writes that grow the data are refused while only the log's reserve is
    /// left.
    fn check_disk_space(&mut self) {
        self.free_space_of_history();
        let Some(disk) = self.snapshots.space().disk() else { return };
        let reserve = (self.disk_reserve)(disk.size);
        let (store, space) = (self.store(), self.snapshots.space());
        space.limit_merges(&store);
        let is_refused = self.wal.remaining_space().spare_failure.is_some()
            || store.checkpoint_due() && !space.has_room(checkpoint_bytes(&store));
        let (before, after) = self.shared.admission.disk.update(disk, reserve, is_refused);
        let (free_mib, reserve_mib) = (disk.free >> 20, reserve >> 20);
        match after {
            _ if after == before => {}
            DiskLevel::Full => tracing::warn!(
                free_mib,
                reserve_mib,
                "disk is nearly full: writes that grow the data are refused; free some space, \
                 delete keys or compact"
            ),
            DiskLevel::Low if before == DiskLevel::Sufficient => tracing::warn!(
                free_mib,
                reserve_mib,
                "free disk space is low: when only the reserve is left, writes that grow the data are \
                 refused; free some space, delete keys or compact"
            ),
            DiskLevel::Low => {
                tracing::info!(
                    free_mib,
                    reserve_mib,
                    "free disk space is low; accepting writes again"
                );
            }
            DiskLevel::Sufficient => {
                tracing::info!(free_mib, "free disk space is sufficient again; accepting writes");
            }
        }
        if after == DiskLevel::Full {
            self.wal.retry_spare();
        }
    }

    /// Removes compacted rows: one step if there are pauses between steps, or else until a compaction
    /// is complete or a checkpoint is overdue. Returns the time until there is more to do.
    fn compact(&self, next_batch: &mut Instant) -> Result<Duration, Fatal> {
        if let Some(remaining) = next_batch.checked_duration_since(Instant::now()) {
            return Ok(remaining);
        }
        let store = self.store();
        // Rows wait for a checkpoint in memory, and writes are refused when there are too many.
        let overdue = self.shared.options.recent_bytes_max * RECENT_PERCENT_OVERDUE / 100;
        let more = match self.compaction_pause {
            Some(_) => store.compact_step()?,
            None => store.compact(overdue)?,
        };
        let finished = store.compaction_finished();
        self.compacted.send_if_modified(|known| std::mem::replace(known, finished) != finished);
        if !more {
            return Ok(Duration::MAX);
        }
        let pause = self.compaction_pause.unwrap_or_default();
        *next_batch = Instant::now() + pause;
        Ok(pause)
    }

    /// Writes a checkpoint once the log is synced, because the engine must not hold entries that
    /// the log could still lose. On a full disk the rows stay in memory and in the log: a failed
    /// write of the engine would end the process. Returns false if there was no room.
    fn checkpoint(&self) -> Result<bool, Fatal> {
        if !self.snapshots.space().has_room(checkpoint_bytes(&self.store())) {
            return Ok(false);
        }
        let began = Instant::now();
        self.store().checkpoint_if(|applied| {
            self.history.save_soon(self.store().revision());
            self.wal.wait_flushed(applied.index)
        })?;
        METRICS.disk.checkpoints.record(began.elapsed());
        Ok(true)
    }

    /// Frees some of the disk space that removed rows take. The next round continues.
    fn free_unused_space(&self) -> Result<(), Fatal> {
        if self.snapshots.space().has_room(0) {
            self.store().free_unused_space()?;
        }
        Ok(())
    }

    /// Starts writing a snapshot file if one is due, and requests a snapshot from the raft thread
    /// when it is written.
    fn snapshot(&self, schedule: &mut SnapshotSchedule) {
        if let Some(writer) = schedule.writer.take_if(|writer| writer.is_finished()) {
            // A panic ends the process, so there is always a result.
            if writer.join().unwrap_or(true) {
                schedule.not_before = None;
                self.request_snapshot.send_modify(|requests| *requests += 1);
            } else {
                if schedule.not_before.is_none() {
                    tracing::warn!(
                        "not enough disk space for a snapshot file: the log cannot be purged; free twice the \
                         size of the data, or delete keys and compact"
                    );
                }
                schedule.log_bytes = schedule.log_bytes_before;
                schedule.compacted = None;
                schedule.damaged_upto = None;
                schedule.not_before = Some(Instant::now() + SNAPSHOT_RETRY_INTERVAL);
            }
        }
        let written = schedule.wal_bytes_before_start + self.wal.bytes_written();
        let compacted = Some(self.store().compaction_finished());
        let sizes = self.store().sizes();
        let data_bytes = sizes.live_bytes + sizes.history_bytes;
        let growth = LogGrowth {
            entries: self.store().applied().index.saturating_sub(self.newest_snapshot_index()),
            bytes: written.saturating_sub(schedule.log_bytes),
            is_short_of_space: !self.snapshots.space().has_room(3 * data_bytes),
        };
        let applied = self.store().applied().index;
        let damaged_upto = self.wal.damaged_upto().filter(|upto| *upto <= applied);
        // On a full disk, a compaction frees space only once the log is purged, which takes a new
        // snapshot file.
        let due = self.retention.is_snapshot_due(growth, data_bytes)
            || self.snapshots.needs_replacement()
            || damaged_upto > schedule.damaged_upto
            || (self.shared.admission.disk.is_full() && compacted != schedule.compacted);
        let waits = schedule.not_before.is_some_and(|until| Instant::now() < until);
        if schedule.writer.is_some() || waits || !due {
            return;
        }
        let (store, snapshots) = (self.store(), self.snapshots.clone());
        let write = move || match snapshots.prepare(&store) {
            Ok(had_room) => had_room,
            Err(fatal) => crate::stop::fatal(&fatal),
        };
        match std::thread::Builder::new().name("kvd-snapshot".into()).spawn(write) {
            Ok(writer) => {
                schedule.writer = Some(writer);
                schedule.compacted = compacted;
                schedule.damaged_upto = damaged_upto;
                schedule.log_bytes_before = std::mem::replace(&mut schedule.log_bytes, written);
            }
            Err(error) => tracing::warn!(%error, "cannot start the thread that writes snapshots"),
        }
    }

    /// Returns the last entry that neither a member that lags nor the second newest snapshot file
    /// needs.
    fn last_unneeded_entry(&self) -> u64 {
        // After a start, the files may be ahead of the applied entries.
        let is_applied = |older: &store::LogId| older.index <= self.store().applied().index;
        let Some(older) = self.snapshots.purgeable().filter(is_applied) else { return 0 };
        let Retention { log_bytes, log_entries, log_files, .. } = self.retention;
        let closed_bytes = log_files.saturating_sub(1).saturating_mul(self.wal.segment_bytes());
        let by_bytes = self.wal.entry_before(older.index, log_bytes);
        if self.is_short_of_space() {
            return by_bytes;
        }
        let by_entries = self.newest_snapshot_index().saturating_sub(log_entries);
        let by_files = self.wal.entry_before(self.store().applied().index, closed_bytes);
        by_bytes.min(by_entries).min(by_files)
    }

    /// Returns the index up to which the log is purged: on a full disk, the newest snapshot file's. A
    /// damaged part goes as soon as that file covers it.
    fn purgeable_index(&self) -> u64 {
        let in_snapshot = self.newest_snapshot_index();
        if self.shared.admission.disk.is_full() {
            return in_snapshot;
        }
        let damaged_upto = self.wal.damaged_upto().filter(|upto| *upto <= in_snapshot);
        self.last_unneeded_entry().max(damaged_upto.unwrap_or(0))
    }

    /// Allows the raft thread to purge the log. If there was no room for a checkpoint, a purge beyond
    /// the engine leaves one copy of these entries, so it has to free a segment for the log.
    fn purge(&self, purgeable: u64) {
        let full = self.shared.admission.disk.is_full();
        let in_engine = self.store().checkpointed().index.min(purgeable);
        let gain = self.wal.bytes_after(in_engine).saturating_sub(self.wal.bytes_after(purgeable));
        let upto = if gain < self.wal.segment_bytes() { in_engine } else { purgeable };
        if upto == 0 {
            return;
        }
        self.purge.send_if_modified(|known| {
            let further = upto > *known;
            *known = upto.max(*known);
            // openraft may not have had the newest snapshot when the same index was sent before.
            further || full || self.wal.damaged_upto().is_some()
        });
    }
}

/// State for deciding when the next snapshot file is due.
#[derive(Default)]
struct SnapshotSchedule {
    /// Log bytes of earlier runs. Without them, a member that restarts often would never write a file.
    wal_bytes_before_start: u64,
    /// Log bytes when the last file was begun, and when the one before it was begun, earlier runs included.
    log_bytes: u64,
    log_bytes_before: u64,
    /// Last finished compaction when the last file was begun.
    compacted: Option<i64>,
    /// End of the damaged part of the log that the last file covers.
    damaged_upto: Option<u64>,
    /// The thread that writes a file. It returns false if there was not enough disk space.
    writer: Option<JoinHandle<bool>>,
    /// Time of the next attempt, if the last one had not enough disk space.
    not_before: Option<Instant>,
}
