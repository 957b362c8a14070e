//! Makes the next segment before it is needed, on a thread of its own, so that a full disk is
//! noticed while the current segment still has space. Also keeps files of purged segments for
//! reuse.
//!
//! The next segment is made only once a part of the current one is used. So a start does not wait
//! for its syncs, and a log that is rarely written does not take twice the space.

use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};

use crate::disk::Disk;

use super::RECYCLED_MAX;
use super::segment::{Fill, Header, Segment, prepare, recycled_name};

pub(super) struct SegmentPool {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    salt: u64,
    segment_bytes: u64,
    state: Mutex<State>,
    changed: Condvar,
}

struct State {
    spare: Option<Arc<Segment>>,
    /// True if enough of the current segment is used to make the next one.
    due: bool,
    /// Sequence of the next segment.
    sequence: u32,
    /// For the next new file.
    fill: Fill,
    recycled: Vec<PathBuf>,
    /// Segments without any record that is still needed.
    retired: VecDeque<Arc<Segment>>,
    /// Error of the last attempt to make a segment. There is no new attempt until
    /// [`SegmentPool::retry`], a purge or a new segment clears it.
    failure: Option<String>,
    /// True if the writer thread has taken the next segment and has not yet closed the current one.
    /// At most one unused segment may follow a segment that is not closed.
    is_rolling_over: bool,
    /// True while a thread makes a segment without holding the lock.
    busy: bool,
    /// True while the file of a retired segment is renamed or removed.
    is_recycling: bool,
    stop: bool,
}

impl State {
    /// True if a spare segment is to be made and the last attempt has not failed.
    fn lacks_spare(&self) -> bool {
        self.due && self.spare.is_none() && self.failure.is_none()
    }
}

impl SegmentPool {
    pub(super) fn new(
        disk: Arc<dyn Disk>,
        dir: PathBuf,
        salt: u64,
        segment_bytes: u64,
        sequence: u32,
        spare: Option<Arc<Segment>>,
        recycled: Vec<PathBuf>,
    ) -> Self {
        let state = State {
            spare,
            due: false,
            sequence,
            fill: Fill::InSteps,
            recycled,
            retired: VecDeque::new(),
            failure: None,
            is_rolling_over: false,
            busy: false,
            is_recycling: false,
            stop: false,
        };
        Self { disk, dir, salt, segment_bytes, state: Mutex::new(state), changed: Condvar::new() }
    }

    pub(super) fn disk(&self) -> &dyn Disk {
        &*self.disk
    }

    pub(super) fn salt(&self) -> u64 {
        self.salt
    }

    pub(super) fn ready(&self) -> bool {
        self.lock().spare.is_some()
    }

    pub(super) fn failure(&self) -> Option<String> {
        self.lock().failure.clone()
    }

    /// Allows a new attempt after a failure.
    pub(super) fn retry(&self) {
        if self.lock().failure.take().is_some() {
            self.changed.notify_all();
        }
    }

    /// Starts making the next segment in the background, if there is none yet.
    pub(super) fn prepare(&self) {
        if !std::mem::replace(&mut self.lock().due, true) {
            self.changed.notify_all();
        }
    }

    /// Takes segments that are not needed; their files are recycled or removed in the background.
    pub(super) fn retire(&self, segments: impl IntoIterator<Item = Arc<Segment>>) {
        self.lock().retired.extend(segments);
        self.changed.notify_all();
    }

    pub(super) fn stop(&self) {
        self.lock().stop = true;
        self.changed.notify_all();
    }

    /// Blocks until there is nothing to do, or the last attempt has failed.
    pub(super) fn wait_idle(&self) {
        let has_work = |state: &mut State| {
            let has_retired = state.is_recycling || !state.retired.is_empty();
            !state.stop && (state.busy || state.lacks_spare() || has_retired)
        };
        drop(
            self.changed
                .wait_while(self.lock(), has_work)
                .expect("the reserve never panics locked"),
        );
    }

    /// Returns the next segment, of at least `bytes_min`. Waits for it if it is being made, and
    /// makes it if there is none.
    pub(super) fn take(&self, bytes_min: u64) -> io::Result<Arc<Segment>> {
        // On a full disk, a file that is being recycled is the only space for a segment.
        let mut state = self.claim_unless(|state| {
            state.is_recycling && state.spare.is_none() && state.recycled.is_empty()
        });
        let sequence = state.sequence;
        state.is_rolling_over = true;
        let spare = state.spare.take();
        let recycled = state.recycled.pop();
        drop(state);
        let (result, recycled) = match spare {
            Some(spare) if spare.bytes >= bytes_min => (Ok(spare), recycled),
            None if bytes_min <= self.segment_bytes => {
                (self.make(sequence, self.segment_bytes, recycled.as_ref()).map(Arc::new), None)
            }
            // A record too large for an ordinary segment gets one of its own. Its file replaces the
            // spare of the same name, if there is one.
            _ => (self.make(sequence, bytes_min, None).map(Arc::new), recycled),
        };
        let mut state = self.lock();
        state.busy = false;
        state.recycled.extend(recycled);
        self.changed.notify_all();
        result
    }

    /// Reports that the segment returned by [`Self::take`] is in use. The next one may be made.
    pub(super) fn finish_roll_over(&self, fill: Fill) {
        let mut state = self.lock();
        state.fill = fill;
        (state.is_rolling_over, state.due) = (false, false);
        state.sequence += 1;
        state.failure = None;
        self.changed.notify_all();
    }

    /// Body of the thread `kvd-log-prep`.
    pub(super) fn run(&self) {
        loop {
            let state = self.claim();
            if state.stop {
                self.release(state, |_| {});
                return;
            }
            // A purge may retire gigabytes. The next segment waits only for a file to reuse.
            let may_refill = state.retired.is_empty() || !state.recycled.is_empty();
            if state.lacks_spare() && !state.is_rolling_over && may_refill {
                self.refill(state);
            } else if !state.retired.is_empty() {
                self.recycle(state);
            } else {
                let mut state = state;
                state.busy = false;
                self.changed.notify_all();
                let idle = |state: &mut State| {
                    let needs_no_spare = !state.lacks_spare() || state.is_rolling_over;
                    !state.stop && state.retired.is_empty() && needs_no_spare
                };
                drop(
                    self.changed.wait_while(state, idle).expect("the reserve never panics locked"),
                );
            }
        }
    }

    fn refill(&self, mut state: MutexGuard<'_, State>) {
        let sequence = state.sequence;
        let recycled = state.recycled.pop();
        drop(state);
        let result = self.make(sequence, self.segment_bytes, recycled.as_ref());
        self.release(self.lock(), |state| match result {
            Ok(segment) => state.spare = Some(Arc::new(segment)),
            Err(error) => {
                tracing::warn!(%error, "cannot prepare the next log segment");
                state.failure = Some(error.to_string());
            }
        });
    }

    /// Recycles or removes the file of the oldest retired segment, so that the remaining sequences are
    /// always consecutive. A file that a reader still holds is removed: it must not be overwritten under
    /// the reader. The writer thread can take the next segment meanwhile.
    fn recycle(&self, mut state: MutexGuard<'_, State>) {
        let segment = state.retired.pop_front().expect("the caller has checked that there is one");
        // In a reused file, a decayed sector at the end of the stream would look like a lost write.
        let is_reusable = segment.bytes == self.segment_bytes && !segment.is_damaged();
        let is_needed = state.recycled.len() < RECYCLED_MAX && is_reusable;
        self.release(state, |state| state.is_recycling = true);
        let (path, to) = (segment.path.clone(), self.dir.join(recycled_name(segment.sequence())));
        let recycled = match Arc::into_inner(segment).is_some() && is_needed {
            true => self.disk.rename(&path, &to).map(|()| Some(to)),
            false => self.disk.remove(&path).map(|()| None),
        };
        // The name must be durable before the file gets a new header.
        let recycled = recycled.and_then(|path| self.disk.sync_dir(&self.dir).map(|()| path));
        let mut state = self.lock();
        state.is_recycling = false;
        match recycled {
            Ok(path) => {
                state.recycled.extend(path);
                // There may be free space after the removal.
                state.failure = None;
            }
            Err(error) => {
                // The files stay until the next start. The log itself is not affected.
                state.retired.clear();
                tracing::warn!(%error, "cannot remove old log segments");
            }
        }
        self.changed.notify_all();
    }

    fn make(&self, sequence: u32, bytes: u64, recycled: Option<&PathBuf>) -> io::Result<Segment> {
        let header = Header { salt: self.salt, sequence, bytes };
        let fill = self.lock().fill;
        prepare(&*self.disk, &self.dir, &header, recycled.map(PathBuf::as_path), fill)
    }

    /// Waits until no other thread is busy, and sets `busy`.
    fn claim(&self) -> MutexGuard<'_, State> {
        self.claim_unless(|_| false)
    }

    /// The same, and also waits while `must_wait` is true.
    fn claim_unless(&self, must_wait: impl Fn(&State) -> bool) -> MutexGuard<'_, State> {
        let busy = |state: &mut State| state.busy || must_wait(state);
        let state = self.changed.wait_while(self.lock(), busy);
        let mut state = state.expect("the reserve never panics locked");
        state.busy = true;
        state
    }

    fn release(&self, mut state: MutexGuard<'_, State>, change: impl FnOnce(&mut State)) {
        change(&mut state);
        state.busy = false;
        drop(state);
        self.changed.notify_all();
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("the reserve never panics locked")
    }
}
