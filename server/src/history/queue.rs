//! The work that waits for the recorder. No call waits for the recorder.

use std::net::IpAddr;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use base::panics::lock;
use proto::internal::{Caller, Command, Stamp, command::Op};
use proto::kvdpb::Author;
use store::mvcc::{Pin, RevisionEvents, Store};

/// Time for which revisions gather, so that the recorder is not woken for each.
const GATHER_TIME: Duration = Duration::from_millis(200);
/// Memory of a change beyond its key and value.
const CHANGE_BYTES: usize = 256;

pub struct Queue {
    work: Mutex<Work>,
    changed: Condvar,
    bytes_max: usize,
}

#[derive(Default)]
pub struct Work {
    /// Ascending. Revisions are missing where the queue was full.
    pub revisions: Vec<AppliedRevision>,
    /// The store of these revisions, which keeps the versions that they replaced.
    pub source: Option<(Arc<Store>, Pin)>,
    bytes: usize,
    is_urgent: bool,
    pub should_purge: bool,
    pub wanted: Wanted,
}

/// The part of the work that is not reset when the recorder takes it.
#[derive(Clone, Copy, Default)]
pub struct Wanted {
    /// The last revision that was applied.
    pub revision: i64,
    /// The revision up to which the history should be in files.
    pub saved_revision: i64,
    pub round: u64,
    pub stops: bool,
}

pub struct AppliedRevision {
    pub events: Arc<RevisionEvents>,
    stamp: Option<Stamp>,
    caller: Option<Caller>,
    expired_lease: i64,
}

impl Queue {
    pub fn new(revision: i64, bytes_max: usize) -> Self {
        let wanted = Wanted { revision, ..Wanted::default() };
        // A purge may have been interrupted.
        let work = Work { should_purge: true, is_urgent: true, wanted, ..Work::default() };
        Self { work: Mutex::new(work), changed: Condvar::new(), bytes_max }
    }

    pub fn push(&self, store: &Arc<Store>, events: Arc<RevisionEvents>, command: Command) {
        let expired_lease = match command.op {
            Some(Op::LeaseRevoke(revoke)) if command.only_in_term != 0 => revoke.id,
            _ => 0,
        };
        // One large revision, such as the deletion of all keys, leaves room for those after it.
        let half = self.bytes_max / 2;
        let bytes: usize = events.events.iter().map(|it| it.put_bytes() + CHANGE_BYTES).sum();
        let mut work = lock(&self.work);
        work.wanted.revision = events.main;
        if work.bytes >= self.bytes_max {
            return;
        }
        let was_waiting = (work.revisions.is_empty(), work.is_urgent);
        work.source.get_or_insert_with(|| (store.clone(), store.pin(events.main - 1)));
        let Command { stamp, caller, .. } = command;
        work.revisions.push(AppliedRevision { events, stamp, caller, expired_lease });
        work.bytes += bytes.min(half);
        work.is_urgent |= work.bytes >= self.bytes_max / 16;
        if was_waiting != (false, work.is_urgent) {
            self.changed.notify_one();
        }
    }

    /// Drops the revisions, which belong to a store that was replaced.
    pub fn skip_to(&self, revision: i64) {
        let mut work = self.urgent();
        *work = Work { wanted: Wanted { revision, ..work.wanted }, ..Work::default() };
    }

    pub fn is_crowded(&self) -> bool {
        lock(&self.work).bytes >= self.bytes_max / 2
    }

    pub fn hurry(&self) {
        drop(self.urgent());
    }

    pub fn purge(&self) {
        self.urgent().should_purge = true;
    }

    pub fn save_through(&self, revision: i64) {
        self.urgent().wanted.saved_revision = revision;
    }

    /// Returns the number of the round that does all the work which waits.
    pub fn request_round(&self) -> u64 {
        let mut work = self.urgent();
        work.wanted.round += 1;
        work.wanted.round
    }

    pub fn stop(&self) {
        self.urgent().wanted.stops = true;
    }

    fn urgent(&self) -> MutexGuard<'_, Work> {
        let mut work = lock(&self.work);
        work.is_urgent = true;
        self.changed.notify_one();
        work
    }

    /// Waits for work, but not longer than `timeout`.
    pub fn take(&self, timeout: Duration) -> Work {
        let wait = |work, time, waits: fn(&mut Work) -> bool| {
            let waited = self.changed.wait_timeout_while(work, time, waits);
            waited.unwrap_or_else(PoisonError::into_inner).0
        };
        let work = wait(lock(&self.work), timeout, |it| it.revisions.is_empty() && !it.is_urgent);
        let mut work = wait(work, GATHER_TIME, |it| !it.revisions.is_empty() && !it.is_urgent);
        let next = Work { wanted: work.wanted, ..Work::default() };
        std::mem::replace(&mut work, next)
    }
}

impl AppliedRevision {
    pub fn time_ms(&self) -> i64 {
        self.stamp.as_ref().map_or(0, |stamp| stamp.time_ms)
    }

    /// `None` if a member of an earlier release has proposed the command.
    pub fn author(&self) -> Option<Author> {
        let Stamp { certificate_name, address, .. } = self.stamp.as_ref()?;
        let v4 = <[u8; 4]>::try_from(&address[..]).map(IpAddr::from);
        let address = v4.or_else(|_| <[u8; 16]>::try_from(&address[..]).map(IpAddr::from));
        Some(Author {
            user: self.caller.as_ref().map_or(certificate_name, |caller| &caller.user).clone(),
            address: address.map(|address| address.to_string()).unwrap_or_default(),
            expired_lease: self.expired_lease,
        })
    }
}
