//! Lists what else was deleted at about the time of an incident. Grouping deletions is a guess, and this shows the
//! user when it is wrong.

use std::collections::{BTreeMap, BTreeSet};

use base::suggest;
use base::text::{humanize_duration, printable};
use kube::incidents::{self, Deletion};

use super::findings::still_gone;
use crate::failure::Failure;
use crate::operations::kube::deletions::{Deletions, Entry, latest};
use crate::operations::kube::store::Source;

const LOOK_BACK_MS: i64 = 5 * 60_000;
const LISTED_MAX: usize = 10;

/// Returns the lines for the plan that restores `chosen`.
pub(super) async fn of(
    chosen: &[&Entry],
    all: &Deletions<'_>,
    source: &mut Source,
) -> Result<Vec<String>, Failure> {
    let own: Vec<&Deletion> = chosen.iter().map(|it| &it.deletion).collect();
    let Some(first) = own.iter().min_by_key(|it| it.revision) else { return Ok(Vec::new()) };
    let own_paths: BTreeSet<&str> = own.iter().map(|it| it.path.as_str()).collect();
    let own_incidents: BTreeSet<i64> = chosen.iter().filter_map(|it| it.cause.incident).collect();

    let others = all.entries.iter().filter(|Entry { deletion, cause, .. }| {
        let is_own = own_paths.contains(deletion.path.as_str())
            || cause.incident.is_some_and(|id| own_incidents.contains(&id));
        !is_own
            && (deletion.revision > first.revision
                || deletion.time_ms >= first.time_ms - LOOK_BACK_MS)
    });
    let mut others = still_gone(source, latest(others)).await?;
    others.sort_by_key(|it| it.deletion.revision);

    let mut by_incident: BTreeMap<Option<i64>, Vec<&Deletion>> = BTreeMap::new();
    for entry in others {
        by_incident.entry(entry.cause.incident).or_default().push(&entry.deletion);
    }
    let mut groups = Vec::from_iter(by_incident);
    groups.sort_by_key(|(_, group)| group[0].time_ms.abs_diff(first.time_ms));
    let unlisted = groups.split_off(groups.len().min(LISTED_MAX));
    groups.sort_by_key(|(_, group)| group[0].revision);

    let mut lines = Vec::new();
    for (incident, group) in groups {
        let name = incident.map_or_else(|| "no incident".to_owned(), |id| format!("incident {id}"));
        lines.push(format!(
            "{}, {name}: {}",
            distance(first, group[0]),
            printable(incidents::summary(&group))
        ));
        let command = match incident {
            Some(_) => command_for(&[&own[..], &group].concat()),
            // These may be days apart.
            None => suggest::kube(format!("deleted --since {}", group[0].revision)),
        };
        lines.push(format!("  {command}"));
    }
    if !unlisted.is_empty() {
        lines.push(format!("and {} more; see {}", unlisted.len(), suggest::kube("incidents")));
    }
    Ok(lines)
}

fn distance(from: &Deletion, to: &Deletion) -> String {
    let time = humanize_duration(from.time_ms.abs_diff(to.time_ms) / 1000);
    format!("{time} {}", if to.revision < from.revision { "earlier" } else { "later" })
}

/// One plan must have them all, so that a claim comes back before the workload that mounts it.
fn command_for(deletions: &[&Deletion]) -> String {
    let revisions = deletions.iter().map(|it| it.revision);
    let since = revisions.clone().min().unwrap_or_default();
    let until = revisions.max().unwrap_or_default();
    suggest::kube(format!("undelete --since {since} --until {until} -A --apply"))
}
