//! Tells the user what a member has, and where better data is, and asks whether to go ahead.

use std::collections::BTreeMap;
use std::path::PathBuf;

use base::text;
use client::health::Extent;

use super::backups::Backups;
use super::old_cluster::{Answer, OldCluster, Peer};
use super::trace::Trace;
use crate::cli::setup::arguments::Arguments;
use crate::cli::setup::outcome::in_both_zones;
use crate::cli::setup::{confirm, print_line};
use crate::config::S3Options;
use crate::ops::backup::catalog::Range;

/// Prints the figures by which machines can be compared.
pub(in crate::cli::setup) fn print_data(data: &Trace, cluster: &OldCluster) {
    print_line(&format!(
        "  Cluster     {}\n  Revision    {}\n  Keys        {}\n  Last entry  {} of term {}",
        data.cluster_id.map_or("unknown".to_owned(), |id| format!("{id:x}")),
        data.revision,
        data.keys,
        data.last.index,
        data.last.term
    ));
    for peer in cluster.peers.iter().filter(|peer| !peer.is_own) {
        let answer = match peer.answer {
            Answer::None => "does not respond".to_owned(),
            Answer::Unknown => "is running, but does not report what data it has".to_owned(),
            Answer::Damaged { revision, .. } => {
                format!("has damaged files, readable up to revision {revision}")
            }
            Answer::Member { revision, .. } => format!("is running, at revision {revision}"),
            Answer::OtherCluster { id, .. } => format!("belongs to another cluster, {id:x}"),
        };
        print_line(&format!("  Member      {} {answer}", peer.name));
    }
}

/// `data` is what the new cluster would get.
pub(in crate::cli::setup) fn print_newer_data(
    arguments: &Arguments,
    data: &Trace,
    cluster: &OldCluster,
    backups: &[Backups],
) {
    let cluster_id = data.cluster_id;
    let own_revision = data.revision;
    // Only the logs of a recovery are sure to belong to one cluster.
    let is_newer = |revision: i64, extent: Option<Extent>| match extent {
        Some(extent) if arguments.backup.is_none() => extent.rank() > data.extent().rank(),
        _ => revision > own_revision,
    };
    for Peer { name, answer, .. } in cluster.peers.iter().filter(|peer| !peer.is_own) {
        match *answer {
            Answer::Member { .. } if cluster.is_up() => {}
            Answer::Member { revision, extent, .. } | Answer::Damaged { revision, extent }
                if is_newer(revision, extent) =>
            {
                print_line(&format!(
                    "Warning: {name} has newer data (revision {revision}). Run kvd recover --check there \
                     before you go ahead."
                ));
            }
            // A rebuild raises the revision, so that says nothing about the data.
            Answer::OtherCluster { revision, .. } if revision > own_revision => print_line(
                &format!("Warning: the cluster on {name} may have writes that this machine lacks."),
            ),
            _ => {}
        }
    }

    // A deposed leader may have a higher revision, from entries that were never committed.
    let has_later_term = |range: &Range| {
        Some(range.cluster_id()) == cluster_id
            && range.end.is_some_and(|(_, last)| last.term > data.last.term)
    };
    let is_newer = |range: &&Range| range.revision > own_revision || has_later_term(range);
    for Backups { location, s3, catalog, .. } in backups {
        // Another cluster that ended before this one did was only a rehearsal.
        let own_ranges = catalog.ranges.iter().filter(|it| Some(it.cluster_id()) == cluster_id);
        let own_end = own_ranges.map(|range| range.until).max().unwrap_or(0);
        let is_current = |it: &&Range| Some(it.cluster_id()) == cluster_id || it.until >= own_end;
        let newer = catalog.ranges.iter().filter(is_newer).filter(is_current);
        let Some(range) = newer.max_by_key(|range| range.until) else { continue };
        let id = range.cluster_id();
        // Without a goal, a restore takes the cluster's latest range.
        let has_later =
            catalog.ranges.iter().any(|it| it.cluster_id() == id && it.until > range.until);
        let goal =
            if has_later { format!(" --revision {}", range.revision) } else { String::new() };
        let whose = match cluster_id.is_none_or(|own| own == id) {
            true => "newer data".to_owned(),
            false => format!("data of another cluster, {id:x}, which may be this one's successor"),
        };
        print_line(&format!(
            "Warning: the backups have {whose}: revision {}, as of {}. To use that instead, run:\n  \
             kvd restore {} --cluster {id:x}{goal}{}",
            range.revision,
            in_both_zones(range.until * 1000),
            text::shell_word(location.to_string()),
            restore_options(arguments, s3)
        ));
    }
}

/// Fails unless the user agrees. Returns false if there is no terminal to ask.
pub(in crate::cli::setup) fn ask(question: &str) -> anyhow::Result<bool> {
    let answer = confirm(question);
    anyhow::ensure!(answer != Some(false), "nothing was changed");
    Ok(answer.is_some())
}

/// Returns the options that make `kvd restore` read the same backups and replace the same member, each
/// after a space.
fn restore_options(arguments: &Arguments, s3: &S3Options) -> String {
    let path_text = |path: &PathBuf| path.display().to_string();
    let mut values: BTreeMap<&str, String> =
        arguments.settings.all_given().map(|(name, given)| (name, given.text.clone())).collect();
    let others = [
        ("address", arguments.address.as_ref().map(ToString::to_string)),
        ("ca-cert", arguments.ca_cert.as_ref().map(path_text)),
        ("ca-key", arguments.ca_key.as_ref().map(path_text)),
        ("identity", arguments.identity.as_ref().map(path_text)),
        ("backup-s3-endpoint", s3.endpoint.as_ref().map(ToString::to_string)),
        ("backup-s3-region", s3.region.clone()),
        ("backup-s3-credentials", s3.credentials_file.as_ref().map(path_text)),
    ];
    values.extend(others.into_iter().filter_map(|(name, value)| Some((name, value?))));

    let mut options = String::from(if arguments.foreground { " --foreground" } else { "" });
    for (name, value) in values {
        options += &format!(" --{name}={}", text::shell_word(value));
    }
    options
}
