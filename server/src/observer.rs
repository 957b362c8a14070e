//! Reports the steps of consensus to a checker in the same process. `kvsim` sets one in each
//! member; `kvd` has none.

use std::sync::OnceLock;

use store::LogId;
use store::mvcc::{ApplyResult, Store};

/// The raft thread calls these functions, and waits for them.
pub trait Observer: Send + Sync {
    /// This member acts as the leader of a term. It is reported repeatedly.
    fn leads(&self, term: u64);

    /// This member has applied an entry. `command` is empty unless the entry has a proposal.
    fn applied(&self, id: LogId, command: &[u8], result: &ApplyResult, store: &Store);
}

static OBSERVER: OnceLock<Box<dyn Observer>> = OnceLock::new();

/// Sets the observer of this process.
///
/// # Panics
/// If it has one.
pub fn observe(observer: impl Observer + 'static) {
    assert!(OBSERVER.set(Box::new(observer)).is_ok(), "a process has one observer");
}

pub(crate) fn get() -> Option<&'static dyn Observer> {
    OBSERVER.get().map(Box::as_ref)
}
