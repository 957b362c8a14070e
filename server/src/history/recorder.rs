//! The thread `kvd-history`: turns applied revisions into segments, and removes the old ones.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use base::panics::lock;
use base::text::now_ms;
use bytes::Bytes;
use proto::mvccpb::event::EventType;
use store::engine::Blocking;
use store::mvcc::{ChangeEvent, RowRead, Store};
use store::thresholds;

use super::purge::Purging;
use super::queue::{AppliedRevision, Work};
use super::record::{Keys, Position, Record};
use super::segment::{OpenSegment, Segment};
use super::{History, Reach, folder, timeline};
use crate::config::HistoryConfig;
use crate::storage::maintenance_waker::MaintenanceWaker;
use crate::storage::store_handle::StoreHandle;

/// Interval at which the age of segments is checked, and the shortest one between two warnings.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// A segment has at most this fraction of the history's time and size, because it is removed whole.
const SEGMENTS_MIN: u32 = 8;

pub struct Recorder {
    history: Arc<History>,
    config: HistoryConfig,
    excluded: Vec<Keys>,
    store_handle: Arc<StoreHandle>,
    waker: MaintenanceWaker,
    /// Time since which the open segment has changes.
    filled_since: Option<Instant>,
    last_warning: Option<Instant>,
}

impl Recorder {
    /// If the history is off, the thread removes its files and ends.
    pub fn spawn(
        history: Arc<History>,
        store_handle: Arc<StoreHandle>,
        waker: MaintenanceWaker,
    ) -> io::Result<JoinHandle<()>> {
        std::thread::Builder::new().name("kvd-history".into()).spawn(move || {
            history.folder.remove_unfinished();
            let Some(config) = history.config.clone() else {
                history.folder.remove_oldest(|_, _| true);
                return;
            };
            let excluded =
                config.excluded.iter().map(|it| Keys::with_prefix(it.as_bytes())).collect();
            let (filled_since, last_warning) = (None, None);
            Self { history, config, excluded, store_handle, waker, filled_since, last_warning }
                .run();
        })
    }

    fn run(mut self) {
        self.cut_off_unapplied();
        let (history, segment_time) = (self.history.clone(), self.config.retention / SEGMENTS_MIN);
        let (check_interval, mut next_check) = (CHECK_INTERVAL.min(segment_time), Instant::now());
        let (mut unsynced, mut purging) = (lock(&history.open).summary.start, None);
        loop {
            let work = history.queue.take(check_interval);
            let (wanted, should_purge) = (work.wanted, work.should_purge);
            self.record_all(work);
            if should_purge {
                purging = Purging::begin(&history, &self.store_handle.load());
            }
            purging = purging.and_then(|it| it.step(&history.folder));
            let is_old = self.filled_since.is_some_and(|since| since.elapsed() >= segment_time);
            // The log entries before a checkpoint are not applied again.
            let should_sync = wanted.stops || unsynced.revision <= wanted.saved_revision;
            if should_sync || is_old {
                self.save_and_begin(Position::after(wanted.revision));
            }
            if should_sync && unsynced.revision <= wanted.revision {
                history
                    .folder
                    .sync_from(std::mem::replace(&mut unsynced, Position::after(wanted.revision)));
            }
            if Instant::now() >= next_check {
                self.remove_expired();
                next_check = Instant::now() + check_interval;
            }
            match purging {
                Some(_) => history.queue.hurry(),
                None => history.rounds.send_modify(|completed| *completed = wanted.round),
            }
            if wanted.stops {
                return;
            }
        }
    }

    /// Removes the changes after the store's revision. The log brings them back, unless it has lost them.
    fn cut_off_unapplied(&self) {
        let (folder, end) = (&self.history.folder, lock(&self.history.open).summary.start);
        let mut files = folder.list();
        while let Some((_, path)) = files.pop_if(|(start, _)| *start >= end) {
            folder::remove(&path);
        }
        let Some((_, path)) = files.pop() else { return };
        let cut = || {
            let segment = Segment::open(&path)?;
            if segment.summary.end <= end {
                return Ok(());
            }
            let mut kept = segment.rebuilt(|kept, record| {
                if record.position < end {
                    kept.push(record);
                }
            })?;
            kept.summary.end = end;
            let start = kept.summary.start;
            folder.save(kept).map(|()| folder.sync_from(start))
        };
        if let Err(error) = cut() {
            tracing::warn!(%error, file = %path.display(), "removing a damaged segment of the history");
            folder::remove(&path);
        }
    }

    fn record_all(&mut self, Work { revisions, source, wanted, .. }: Work) {
        if let Some((store, pin)) = source {
            for revision in revisions {
                self.continue_at(Position::after(revision.events.main - 1));
                self.record(&store, &revision);
            }
            drop(pin);
            if store.compaction_finished() < store.compacted() {
                self.waker.wake();
            }
        }
        self.continue_at(Position::after(wanted.revision));
    }

    /// Leaves a gap, unless the open segment ends at this position.
    fn continue_at(&mut self, position: Position) {
        let end = lock(&self.history.open).summary.end;
        if end < position {
            let (first, last) = (end.revision, position.revision - 1);
            tracing::debug!(first, last, "the history lacks these revisions");
            self.save_and_begin(position);
        }
    }

    /// Ends early if the store cannot return a replaced version.
    fn record(&mut self, store: &Store, revision: &AppliedRevision) {
        let main = revision.events.main;
        let bytes_max = (self.config.bytes / u64::from(SEGMENTS_MIN)) as usize;
        let mut record =
            Record { time_ms: revision.time_ms(), author: revision.author(), ..Record::default() };
        for (sub, event) in (0..).zip(&revision.events.events) {
            let position = Position { revision: main, sub };
            let is_last = sub as usize + 1 == revision.events.events.len();
            let end = if is_last { Position::after(main) } else { position.next() };
            let excluded = self.excluded.iter().find(|keys| keys.contains(event.key()));
            if excluded.is_none() {
                let Some(previous) = previous_version(store, event) else { return };
                (record.position, record.is_delete) = (position, event.kind == EventType::Delete);
                (record.kv, record.previous) = (event.kv.as_bytes().clone(), previous);
            }
            let mut open = lock(&self.history.open);
            match excluded {
                Some(keys) => open.omit(keys, main),
                None => open.push(&record),
            }
            open.summary.end = end;
            let is_full = open.bytes() >= thresholds().history_segment_bytes.min(bytes_max);
            drop(open);
            self.filled_since.get_or_insert_with(Instant::now);
            if is_full {
                self.save_and_begin(end);
            }
        }
    }

    /// Writes the open segment, and begins the next one. A segment that cannot be written is a gap.
    fn save_and_begin(&mut self, start: Position) {
        let full = lock(&self.history.open).clone();
        let has_room = !self.history.is_disk_short.load(Relaxed);
        if !full.is_empty() && has_room {
            if let Err(error) = self.history.folder.save(full) {
                self.warn(&error);
            }
            let excess = self.history.folder.bytes().saturating_sub(self.config.bytes);
            self.history.folder.remove_oldest(|freed, _| freed < excess);
            self.measure_reach();
        }
        *lock(&self.history.open) = OpenSegment::new(start);
        self.filled_since = None;
    }

    fn remove_expired(&self) {
        let oldest_ms = now_ms().saturating_sub(self.config.retention.as_millis() as i64);
        let is_expired = |path: &Path| match Segment::open(path) {
            Ok(segment) => newest_ms(&segment) < oldest_ms,
            // A damaged file has no time, and is the oldest. An error of the system may pass.
            Err(error) => error.raw_os_error().is_none(),
        };
        self.history.folder.remove_oldest(|_, path| is_expired(path));
        self.measure_reach();
    }

    fn measure_reach(&self) {
        let folder = &self.history.folder;
        let oldest = folder.list().into_iter().find_map(|(_, path)| Segment::open(&path).ok());
        let summary =
            oldest.map_or_else(|| lock(&self.history.open).summary.clone(), |it| it.summary);
        // After a start, the changes that the log brings back are older than their segment.
        let times =
            summary.runs.iter().map(|run| run.first_ms).filter(|it| timeline::is_dated(*it));
        let oldest_ms = times.take(1).fold(summary.opened_ms, i64::min);
        // Segments are removed whole, so a full history has up to two of them less than its limit.
        let slack = self.config.bytes / u64::from(SEGMENTS_MIN) * 2;
        let is_full =
            folder.bytes() >= self.config.bytes - slack && summary.start > Position::FIRST;
        *lock(&self.history.reach) = Some(Reach { oldest_ms, is_full });
    }

    fn warn(&mut self, error: &io::Error) {
        if self.last_warning.is_none_or(|last| last.elapsed() >= CHECK_INTERVAL) {
            tracing::warn!(%error, "cannot write to the folder member/history; the history has a gap");
            self.last_warning = Some(Instant::now());
        }
    }
}

/// Returns the version that an event has replaced, which is empty for a new key.
fn previous_version(store: &Store, event: &ChangeEvent) -> Option<Bytes> {
    let Some(at) = event.previous else { return Some(Bytes::new()) };
    match store.row(at, Blocking::Allowed) {
        Ok(RowRead::Found(row)) => Some(row.into_bytes()),
        // A request that needs the row ends the process; the history does not.
        _ => None,
    }
}

/// Returns the time of a segment's newest change, or else that of its opening.
fn newest_ms(segment: &Segment) -> i64 {
    let times = segment.summary.runs.iter().map(|run| run.latest_ms);
    let newest = times.filter(|time_ms| timeline::is_possible(*time_ms, now_ms())).max();
    newest.unwrap_or(segment.summary.opened_ms)
}
