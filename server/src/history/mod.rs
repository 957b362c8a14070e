//! The history: each change of a key with its time, its author and the version that it replaced. It
//! outlives compactions and restarts.
//!
//! ```text
//!  state machine --> queue --> recorder --> open segment (memory) --> member/history/<position>
//!                                                  |                        |
//!                                                  +--------> view <--------+ --> query
//! ```
//! The present state is the only base: a key as it was at a revision is the version that its next change
//! replaced, or else the present one.
//!
//! # Invariants
//! - No request waits for the recorder. If the queue is full, revisions are left out.
//! - A segment has all changes of its span, except those of the keys that it names as omitted. What no
//!   readable segment spans is a gap, and a query that depends on a gap is refused.
//! - The open segment is written and synced when a checkpoint begins. So a start, which applies the log from the
//!   last checkpoint on, records again what a crash has lost.
//! - The history never goes beyond the store: a start cuts off what the log may not bring back.

mod folder;
pub mod mass_deletions;
mod object_metadata;
pub mod purge;
pub mod query;
mod queue;
mod record;
mod recorder;
mod segment;
#[cfg(test)]
mod tests;
pub mod timeline;
mod view;

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use base::panics::lock;
use proto::internal::{Command, command::Op};
use store::mvcc::{RevisionEvents, Store};
use tokio::sync::watch;

use self::folder::Folder;
use self::queue::Queue;
pub use self::record::Keys;
use self::record::Position;
pub use self::recorder::Recorder;
use self::segment::OpenSegment;
pub use self::view::View;
use crate::config::HistoryConfig;

pub struct History {
    /// `None`: this member keeps no history.
    config: Option<HistoryConfig>,
    folder: Folder,
    queue: Queue,
    /// Only the recorder changes it.
    open: Mutex<OpenSegment>,
    /// Number of the last request for a round that the recorder has completed.
    rounds: watch::Sender<u64>,
    is_disk_short: AtomicBool,
    reach: Mutex<Option<Reach>>,
}

/// How far back the history goes.
#[derive(Clone, Copy)]
pub struct Reach {
    pub oldest_ms: i64,
    /// True if its size limits it, and not its retention.
    pub is_full: bool,
}

impl History {
    /// `revision` is that of the store before it applies the log. Nothing is read or written yet.
    pub fn new(
        config: Option<HistoryConfig>,
        dir: PathBuf,
        revision: i64,
        queue_bytes_max: usize,
    ) -> Self {
        Self {
            config,
            folder: Folder::new(dir),
            queue: Queue::new(revision, queue_bytes_max),
            open: Mutex::new(OpenSegment::new(Position::after(revision))),
            rounds: watch::Sender::new(0),
            is_disk_short: AtomicBool::new(false),
            reach: Mutex::default(),
        }
    }

    pub fn is_on(&self) -> bool {
        self.config.is_some()
    }

    /// `None` without a history.
    pub fn reach(&self) -> Option<Reach> {
        *lock(&self.reach)
    }

    /// Called after each command, before the next one is applied.
    pub fn applied(
        &self,
        store: &Arc<Store>,
        command: Command,
        events: Option<&Arc<RevisionEvents>>,
    ) {
        match (events, &command.op) {
            _ if !self.is_on() => {}
            (Some(events), _) => self.queue.push(store, events.clone(), command),
            // The queue keeps the compaction from removing rows.
            (None, Some(Op::Compaction(_))) => self.queue.hurry(),
            (None, Some(Op::SwapRecord(swap))) if swap.key == purge::RECORD => self.purge_soon(),
            (None, _) => {}
        }
    }

    /// Called before a snapshot from the leader replaces the store.
    pub fn skip_to(&self, revision: i64) {
        self.queue.skip_to(revision);
    }

    /// Records that a repair raises the revision without changing any key, so that queries can cross the jump.
    /// The recorder must have ended.
    pub fn record_jump(&self, from: i64, to: i64) -> std::io::Result<()> {
        let mut span = OpenSegment::new(Position::after(from));
        span.summary.end = Position::after(to);
        self.folder.save(span)?;
        self.folder.sync_from(Position::after(from));
        Ok(())
    }

    /// Called when the store may have other purges.
    pub fn purge_soon(&self) {
        self.queue.purge();
    }

    /// Has the changes up to `revision` written soon, without waiting for that.
    pub fn save_soon(&self, revision: i64) {
        self.queue.save_through(revision);
    }

    /// Removes the oldest segments until `bytes` are free. While that is above 0, none is written.
    pub fn free_disk_space(&self, bytes: u64) {
        self.is_disk_short.store(bytes > 0, Relaxed);
        if bytes > 0 && self.folder.remove_oldest(|freed, _| freed < bytes) > 0 {
            tracing::warn!("free disk space is low: the oldest part of the history was removed");
        }
    }

    /// Returns when the recorder has done all that it was given before.
    pub async fn wait_recorded(&self) {
        let round = self.queue.request_round();
        // `self` has the sender.
        let _ = self.rounds.subscribe().wait_for(|completed| *completed >= round).await;
    }

    /// Waits while the queue is nearly full. Only a start does that, before it serves requests.
    pub async fn wait_for_room(&self) {
        if self.is_on() && self.queue.is_crowded() {
            self.wait_recorded().await;
        }
    }

    /// Returns the history up to `revision`, which has to be [recorded](Self::wait_recorded). Blocks.
    pub fn view(&self, revision: i64) -> View {
        self.view_with_cut_revisions(revision).without_cut_revisions()
    }

    fn view_with_cut_revisions(&self, revision: i64) -> View {
        // Before the files are listed, because the recorder writes it before it begins the next one.
        let open = lock(&self.open).clone();
        View::new(&self.folder, open, revision)
    }

    /// The recorder ends when it has written the open segment.
    pub fn stop(&self) {
        self.queue.stop();
    }
}
