//! Writes the records of standbys. The admitting member writes one before it adds the learner, so that a
//! standby never counts towards `--max-learners`. From then on, the record follows the learner's own
//! `--standby` at each of its starts.

use std::collections::BTreeSet;

use store::mvcc::Store;

use super::{RETRY_PAUSE, tokens};
use crate::consensus::Unavailable;
use crate::limits::STANDBYS_MAX;
use crate::replica::Replica;
use crate::replica::records::Record;
use crate::storage::standbys::{self, RECORD_PREFIX};

/// Returns the IDs of the members that are standbys now.
pub(super) fn current(store: &Store) -> BTreeSet<u64> {
    standbys::ids(store).into_iter().filter(|id| store.is_learner(*id)).collect()
}

/// Records whether a member is a standby. Writes nothing if the cluster already knows.
pub(super) async fn record(
    replica: &Replica,
    id: u64,
    is_standby: bool,
) -> Result<(), Unavailable> {
    if standbys::ids(&replica.store()).contains(&id) == is_standby {
        return Ok(());
    }
    remove_stale_records(replica).await?;
    write(replica, id, is_standby).await?;
    tracing::info!("member {id:x} is {} a standby", if is_standby { "now" } else { "no longer" });
    Ok(())
}

async fn write(replica: &Replica, id: u64, is_standby: bool) -> Result<(), Unavailable> {
    let stored: Record<bool> = Record::read(&replica.store(), format!("{RECORD_PREFIX}{id:x}"));
    // A record has two states, so a swap fails only if another request has made the same change.
    stored.swap(replica, is_standby.then_some(&true)).await.map(drop)
}

/// Keeps the records of learners, and of the IDs in tokens, whose joins may still be under way.
async fn remove_stale_records(replica: &Replica) -> Result<(), Unavailable> {
    let recorded = standbys::ids(&replica.store());
    let tokens = tokens::list(replica).await?;
    let mut needed = current(&replica.store());
    needed.extend(tokens.iter().flat_map(|token| &token.record.used_by).map(|it| it.member_id));

    for id in recorded.difference(&needed) {
        write(replica, *id, false).await?;
    }
    Ok(())
}

/// Makes this member's record agree with its `--standby`.
pub(super) async fn publish_own(replica: Replica, id: u64, is_standby: bool) {
    if !replica.store().is_learner(id) {
        if is_standby {
            tracing::warn!("--standby has no effect on a voter; remove it from the settings");
        }
        return;
    }

    let standbys = current(&replica.store());
    if is_standby && !standbys.contains(&id) && standbys.len() >= STANDBYS_MAX {
        tracing::warn!(
            "the cluster already has {STANDBYS_MAX} standbys, so this member counts as an ordinary \
             learner; remove one of them, and restart this member"
        );
        return;
    }

    while record(&replica, id, is_standby).await.is_err_and(|why| why != Unavailable::Stopped) {
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}
