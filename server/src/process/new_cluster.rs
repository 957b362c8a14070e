//! `--force-new-cluster`: a member that has lost the other members continues alone.
//!
//! As in etcd, the member and the cluster keep their IDs, and the others are removed by an entry at
//! the end of the log. All entries before it stay and are committed, even those that had no quorum,
//! because the log does not show which of them were acknowledged.
//!
//! The option does not act at two starts in a row. Left in the settings, it would remove the members that
//! were added since, and the writes that only they have would be lost. So a start with the option leaves a
//! mark beside the data, and a start without it removes the mark.

use std::fs::{self, File};
use std::path::Path;
use std::sync::mpsc;

use anyhow::Context;
use base::text;
use prost::Message;
use proto::internal::{MemberNode, Membership, VoterSet};
use store::LogId;
use store::datadir::markers;
use store::entry::MEMBERSHIP;
use store::memberships::Memberships;
use store::mvcc::Store;
use store::wal::Wal;

use crate::config::{Config, Url};

/// Returns the warning about the option if the last start had it, too.
pub fn left_over_warning(config: &Config) -> Option<String> {
    let mark = std::path::absolute(markers::FORCED.path(&config.data_dir))
        .ok()
        .filter(|mark| mark.exists())?;
    Some(format!(
        "has no effect, because the last start had it, too; remove it from the settings. To force a new \
         cluster again, run `rm {}` and restart the member",
        text::shell_word(mark)
    ))
}

/// Carries out the option, if this start has it and the last one did not. `term` is the one of the
/// member's last vote. Returns true if the option has acted.
pub fn force_once(
    config: &Config,
    member_id: u64,
    term: u64,
    wal: &Wal,
    store: &Store,
) -> anyhow::Result<bool> {
    let mark = markers::FORCED.path(&config.data_dir);
    match (config.force_new_cluster, left_over_warning(config)) {
        (false, None) => {}
        (false, Some(_)) => {
            fs::remove_file(&mark).with_context(|| format!("cannot remove {}", mark.display()))?;
        }
        (true, Some(warning)) => tracing::warn!("--force-new-cluster {warning}"),
        (true, None) => {
            // The mark is last: after a crash before it, the next start finds no other member.
            remove_others(config, member_id, term, wal, store)?;
            create_durably(&mark).with_context(|| format!("cannot write {}", mark.display()))?;
            return Ok(true);
        }
    }
    Ok(false)
}

fn create_durably(file: &Path) -> std::io::Result<()> {
    File::create(file)?.sync_all()?;
    File::open(file.parent().expect("the file is in a folder"))?.sync_all()
}

/// Makes this member the only one of its cluster, unless it is that already.
fn remove_others(
    config: &Config,
    member_id: u64,
    term: u64,
    wal: &Wal,
    store: &Store,
) -> anyhow::Result<()> {
    let Some(last) = wal.last() else { return Ok(()) };
    let newest = Memberships::read(store, wal)?.newest();
    let mut others: Vec<u64> = newest.nodes.iter().map(|node| node.id).collect();
    others.retain(|id| *id != member_id);
    if others.is_empty() && !newest.nodes.is_empty() {
        tracing::warn!("--force-new-cluster has no effect: this is the only member; omit it");
        return Ok(());
    }
    let own = newest.nodes.into_iter().find(|node| node.id == member_id);
    let own = own.unwrap_or_else(|| MemberNode {
        id: member_id,
        name: config.name.clone(),
        peer_urls: config.initial_advertise_peer_urls.iter().map(Url::to_string).collect(),
        to_vote: false,
    });
    let membership = Membership {
        configs: vec![VoterSet { ids: vec![member_id] }],
        nodes: vec![MemberNode { to_vote: false, ..own }],
    };
    let payload = [&[MEMBERSHIP][..], &membership.encode_to_vec()].concat();
    let id = LogId { term: term.max(last.term), index: last.index + 1 };
    let (sender, written) = mpsc::channel();
    let completion = Box::new(move |result| {
        // The receiver waits for it.
        let _ = sender.send(result);
    });
    wal.append(vec![(id, payload.into())], completion);
    written.recv().context("the log has ended")?.context("cannot write the log")?;
    let removed: Vec<String> = others.iter().map(|id| format!("{id:x}")).collect();
    tracing::warn!(
        removed = removed.join(","),
        "this member continues alone, because of --force-new-cluster; remove it from the settings, \
         and never start the removed members with their data; writes that it had not received are \
         lost, so look for revoked certificates that are valid again in 'kvctl cert list'"
    );
    Ok(())
}
