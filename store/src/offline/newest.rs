//! The newest state that the files of a member lead to, whether they are intact or not.

use std::sync::Arc;

use prost::Message as _;
use proto::internal::Vote;

use super::log::{self, Log};
use super::salvage::{self, BaseState};
use crate::Fatal;
use crate::datadir::DataDir;
use crate::mvcc::Store;

/// It includes the entries that are not recorded as committed, because they may have been acknowledged.
pub struct NewestState {
    pub store: Arc<Store>,
    /// The highest term that the member is known to have reached.
    pub term: u64,
    /// Describes the entries of the log that cannot be read, if there are any.
    pub loss: Option<String>,
    /// False if the log is damaged or ends before the state, even if that loses nothing.
    pub is_intact: bool,
}

impl NewestState {
    /// Returns `None` if neither the log, nor the engine, nor a snapshot file is readable.
    pub fn read(dir: &DataDir) -> Result<Option<Self>, Fatal> {
        match Self::read_intact(dir) {
            Ok(Some(state)) => Ok(Some(state)),
            // An error other than damage fails the salvage too.
            Ok(None) | Err(_) => Self::salvage(dir),
        }
    }

    /// Returns the ID of the member in `dir`. Without `VERSION`, the member table tells whose log this is.
    pub fn member_id(&self, dir: &DataDir) -> Option<u64> {
        if let Some(identity) = dir.identity() {
            return Some(identity.member_id);
        }
        let members = self.store.members();
        if let [only] = &members[..] {
            return Some(only.id);
        }
        let log_id = salvage::read_log(dir, self.store.applied(), &mut |_| {}).ok()?.id?;
        members.iter().map(|member| member.id).find(|id| self.store.log_id_of(*id) == log_id)
    }

    fn read_intact(dir: &DataDir) -> Result<Option<Self>, Fatal> {
        let Some(log) = Log::open(dir)? else { return Ok(None) };
        let store = log::state(dir, &log)?;
        log.replay(&store, u64::MAX)?;

        // A follower may have ended before it installed a snapshot from the leader.
        let received = log::newest_snapshot(dir, store.applied().index + 1..=u64::MAX)?;
        let store = received.unwrap_or(store);
        log::read_all_rows(&store)?;

        let vote = log.recovered.vote.as_deref().and_then(|vote| Vote::decode(vote).ok());
        let term = vote.map_or(0, |vote| vote.term).max(store.applied().term);
        let is_intact = store.applied().index <= log.last().index;
        Ok(Some(Self { store, term, loss: None, is_intact }))
    }

    fn salvage(dir: &DataDir) -> Result<Option<Self>, Fatal> {
        let store = BaseState::read(dir, false)?.store;
        let damage = salvage::replay_readable(dir, &store)?;
        let last = store.applied();
        if last.index == 0 {
            return Ok(None);
        }
        let loss = damage.map(|damage| {
            format!(
                "the data is readable up to entry {} of the log, at revision {}; all later entries \
                 are lost ({damage})",
                last.index,
                store.revision()
            )
        });
        Ok(Some(Self { store, term: last.term, loss, is_intact: false }))
    }
}
