//! The store in use, and how far it has applied the log.

use std::sync::{Arc, PoisonError, RwLock};

use store::LogId;
use store::mvcc::Store;
use tokio::sync::watch;

/// The store in use. A snapshot installed from a peer replaces it as a whole.
pub struct StoreHandle {
    store: RwLock<Arc<Store>>,
    applied: watch::Sender<LogId>,
    /// Number of rounds that the maintenance thread has completed.
    maintenance_rounds: watch::Sender<u64>,
}

impl StoreHandle {
    pub fn new(store: Arc<Store>) -> Self {
        let applied = watch::Sender::new(store.applied());
        Self { store: RwLock::new(store), applied, maintenance_rounds: Default::default() }
    }

    pub fn load(&self) -> Arc<Store> {
        self.store.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Replaces the store and returns the old one. Dropping that may take as long as the disk does.
    #[must_use]
    pub fn replace(&self, store: Arc<Store>) -> Arc<Store> {
        let mut current = self.store.write().unwrap_or_else(PoisonError::into_inner);
        std::mem::replace(&mut *current, store)
    }

    /// Called when the maintenance thread has done everything that was due.
    pub fn on_maintenance_done(&self) {
        self.maintenance_rounds.send_modify(|rounds| *rounds += 1);
    }

    pub fn rounds(&self) -> watch::Receiver<u64> {
        self.maintenance_rounds.subscribe()
    }

    pub fn notify_applied(&self) {
        let newest = self.load().applied();
        self.applied.send_if_modified(|applied| std::mem::replace(applied, newest) != newest);
    }

    /// Returns once this member has applied `index`, also to what is outside of the store, such as
    /// tokens; false if it never will.
    pub async fn wait_applied(&self, index: u64) -> bool {
        self.applied.subscribe().wait_for(|applied| applied.index >= index).await.is_ok()
    }

    /// True if [`Self::wait_applied`] would return at once.
    pub fn has_applied(&self, index: u64) -> bool {
        self.applied.borrow().index >= index
    }

    /// Returns once a read may be served whose read index is `id`; false if it never will.
    pub async fn wait_read_index(&self, id: LogId) -> bool {
        if serves(self.load().applied(), id) {
            return true;
        }
        self.applied.subscribe().wait_for(|applied| serves(*applied, id)).await.is_ok()
    }
}

/// Returns true if a member that has applied `applied` may serve a read with this read index.
///
/// The entry of the read index may be the first one of a leader's term, which is not committed yet.
/// The next leader may not have it, and its log may be shorter. Whatever was committed when the
/// read began comes before any entry of a later term. `read_index.term` is 0 if the leader's
/// version does not send it.
pub fn serves(applied: LogId, read_index: LogId) -> bool {
    applied.index >= read_index.index || read_index.term != 0 && applied.term > read_index.term
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_of_a_later_term_satisfies_a_read_index() {
        let id = |term, index| LogId { term, index };
        for (applied, read_index, may) in [
            (id(2, 9), id(2, 9), true),
            (id(2, 8), id(2, 9), false),
            (id(3, 5), id(2, 9), true),
            (id(3, 5), id(3, 9), false),
            (id(3, 5), id(0, 9), false),
        ] {
            assert_eq!(serves(applied, read_index), may, "{applied} {read_index}");
        }
    }
}
