//! Tells the user what a recovery would keep, what it may lose, and where better data is.

use base::text;
use store::datadir::{DataDir, Identity};
use store::offline::NewestState;

use super::old_cluster::{Answer, OldCluster, Peer};
use crate::cli::setup::outcome::in_both_zones;
use crate::cli::setup::rebuild::Backups;
use crate::cli::setup::{print_line, quoted};

/// Prints the figures by which machines can be compared.
pub(super) fn print_data(identity: Identity, state: &NewestState, cluster: &OldCluster) {
    let store = &state.store;
    let last = store.applied();
    print_line(&format!(
        "  Cluster     {:x}\n  Revision    {}\n  Keys        {}\n  Last entry  {} of term {}",
        identity.cluster,
        store.revision(),
        store.sizes().keys,
        last.index,
        last.term
    ));
    for peer in cluster.peers.iter().filter(|peer| !peer.is_own) {
        let answer = match peer.answer {
            Answer::None => "does not respond".to_owned(),
            Answer::Unknown => "is running, but does not tell this command what it has".to_owned(),
            Answer::Member { revision, .. } => format!("is running, at revision {revision}"),
            Answer::OtherCluster { id, .. } => format!("belongs to another cluster, {id:x}"),
        };
        print_line(&format!("  Member      {} {answer}", peer.name));
    }
}

pub(super) fn print_losses(dir: &DataDir, state: &NewestState, cluster: &OldCluster) {
    if let Some(loss) = &state.loss {
        print_line(&format!("Warning: {loss}."));
        if let Ok(log) = dir.wal().read_link() {
            print_line(&format!(
                "The WAL belongs in {}; check that its disk is mounted.",
                quoted(&log)
            ));
        }
    } else if cluster.is_majority(|peer| peer.is_own || peer.is_running()) {
        print_line(
            "Warning: this data is intact, and the cluster would have a quorum if this member were running. \
             Try starting it first, which loses nothing.",
        );
    }
    if cluster.peers.iter().any(|peer| !peer.is_own) {
        print_line(
            "Any writes that had not reached this machine will be lost. If several machines are left, run \
             kvd recover --check on each, and use the one with the highest revision.",
        );
    }
    print_line("The history for kvctl undo starts again.");
}

pub(super) fn print_newer_data(
    identity: Identity,
    state: &NewestState,
    cluster: &OldCluster,
    backups: &[Backups],
) {
    let own_revision = state.store.revision();
    let own_index = state.store.applied().index;
    for Peer { name, answer, .. } in cluster.peers.iter().filter(|peer| !peer.is_own) {
        let revision = match *answer {
            Answer::Member { revision, last_index, .. } if last_index > own_index => revision,
            Answer::Member { revision, .. } | Answer::OtherCluster { revision, .. }
                if revision > own_revision =>
            {
                revision
            }
            _ => continue,
        };
        print_line(&format!(
            "Warning: {name} has newer data (revision {revision}). To keep it, run kvd recover there instead."
        ));
    }

    for Backups { location, catalog, .. } in backups {
        let newer = catalog.ranges.iter().filter(|range| range.revision > own_revision);
        let Some(range) = newer.max_by_key(|range| range.until) else { continue };
        let id = range.cluster_id();
        let whose = match id == identity.cluster {
            true => "newer data".to_owned(),
            false => format!("data of another cluster, {id:x}, which may be this one's successor"),
        };
        print_line(&format!(
            "Warning: the backups have {whose}: revision {}, as of {}. To use that instead, run:\n  \
             kvd restore {} --cluster {id:x}",
            range.revision,
            in_both_zones(range.until * 1000),
            text::shell_word(location.to_string())
        ));
    }
}
