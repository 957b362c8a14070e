//! Chooses the cluster and the backup that `kvd restore` begins with, and prints what there is to choose from.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use anyhow::{Context, bail, ensure};
use base::text::{self, Period, Zone};
use store::snapshot::RESTORE_REVISION_BUMP;

use super::arguments::{Arguments, Goal};
use super::machine::Machine;
use super::outcome::in_both_zones;
use super::print_line;
use crate::config::Location;
use crate::ops::backup::catalog::{Backup, Catalog, Range, TOLERANCE};
use crate::ops::backup::listing::Listing;
use crate::replica::records::now;

pub(super) fn catalog(listing: &Listing, from: &Location, now: i64) -> anyhow::Result<Catalog> {
    ensure!(
        !listing.backups.is_empty(),
        "{from} has no backups of kvd; pass the full value of --backup-to, or a snapshot file"
    );
    Ok(Catalog::new(listing, now))
}

/// Returns the backup from which the goal can be reached, or approached most closely.
pub(super) fn choose(
    listing: &Listing,
    from: &Location,
    arguments: &Arguments,
) -> anyhow::Result<Backup> {
    // The clock of a machine that has just been set up may be behind.
    let is_ahead = matches!(arguments.goal, Goal::Time(it) if it.first_ms > text::now_ms());
    let mut catalog = catalog(listing, from, if is_ahead { i64::MAX } else { now() })?;
    let has_several = spans(&catalog).len() > 1;
    if let Some(id) = choose_cluster(&catalog, from, arguments)? {
        catalog.ranges.retain(|range| range.cluster_id() == id);
    }
    let chosen = match arguments.goal {
        Goal::Newest => Some(newest(&catalog)?),
        Goal::Time(period) => at_time(&catalog, period)?,
        Goal::Revision(revision) => at_revision(&catalog, revision),
    };
    let chosen = chosen.with_context(|| {
        let (option, table) = (arguments.goal.option(), table(&Catalog::new(listing, now())));
        format!("{option}: no backup is that old; {from} has these:\n{table}")
    })?;
    if has_several {
        let id = chosen.file.cluster_id;
        print_line(&format!(
            "{from} has backups of several clusters. The chosen backup belongs to {id:x}."
        ));
    }
    Ok(chosen)
}

fn newest(catalog: &Catalog) -> anyhow::Result<Backup> {
    let (chosen, range) = catalog.at_revision(i64::MAX).context("there is no backup")?;
    let highest = catalog.backups().max_by_key(|it| it.file.revision).unwrap_or(chosen);
    let furthest = catalog.ranges.iter().map(|it| it.revision).fold(range.revision, i64::max);
    ensure!(
        highest.file.revision <= range.revision,
        "the newest backup, {}, has a lower revision than {}: the cluster has gone back to older data or \
         was set up again, or a clock was wrong. Add --revision {furthest} for the data that reaches \
         furthest, or choose another moment with --time or --revision:\n{}",
        chosen.file.name(),
        highest.file.name(),
        table(catalog)
    );
    if furthest > range.revision && !range.goes_further {
        print_line(&format!(
            "Warning: the cluster has gone back to older data, so the newest backups lack writes that \
             earlier ones have; --revision {furthest} restores those instead."
        ));
    }
    Ok(*chosen)
}

fn at_revision(catalog: &Catalog, revision: i64) -> Option<Backup> {
    let (chosen, range) = catalog.at_revision(revision)?;
    let has_it_too = |other: &Range| {
        other.timeline() != range.timeline()
            && (other.first().file.revision..=other.revision).contains(&revision)
    };
    if catalog.ranges.iter().any(has_it_too) {
        print_line(&format!(
            "Several ranges in --list have revision {revision}, and their data may differ. This is the one \
             that ends at {}; --time can choose another.",
            text::format_time(range.until * 1000, Zone::Utc)
        ));
    }
    Some(*chosen)
}

fn at_time(catalog: &Catalog, period: Period) -> anyhow::Result<Option<Backup>> {
    let is_future = period.first_ms > text::now_ms()
        && catalog.ranges.iter().all(|range| range.until < period.first_ms / 1000);
    ensure!(
        !is_future,
        "--time: {} is in the future; it is now {}. A time without a zone is in UTC here, so add the zone \
         to a local time",
        text::format_time(period.first_ms, Zone::Utc),
        in_both_zones(text::now_ms())
    );
    let time = period.last_ms.div_euclid(1000);
    for backup in catalog.backups() {
        if backup.is_misdated() && backup.file.time <= time && !backup.is_before(time) {
            print_line(&format!(
                "Warning: {} is not used. A clock was wrong, and it may have later data than its name says; \
                 to restore it anyway, name the file.",
                backup.file.name()
            ));
        }
    }
    Ok(catalog.at_time(time).map(|(backup, _)| *backup))
}

/// The first and the last time and revision of a cluster's ranges.
#[derive(Clone, Copy)]
struct Span {
    id: u64,
    times: (i64, i64),
    revisions: (i64, i64),
}

impl Span {
    /// True if the cluster looks like a restore of the other: it begins later, at a bumped revision.
    fn succeeds(&self, other: &Span) -> bool {
        let bump = self.revisions.0.saturating_sub(other.revisions.1);
        self.times.0 + TOLERANCE >= other.times.1 && bump >= RESTORE_REVISION_BUMP as i64 / 2
    }
}

/// Returns the clusters, from the oldest to the newest.
fn spans(catalog: &Catalog) -> Vec<Span> {
    let mut spans = BTreeMap::<u64, Span>::new();
    for range in &catalog.ranges {
        let (id, first) = (range.cluster_id(), range.first().file);
        let (times, revisions) = ((first.time, range.until), (first.revision, range.revision));
        let span = spans.entry(id).or_insert(Span { id, times, revisions });
        let both = |a: (i64, i64), b: (i64, i64)| (a.0.min(b.0), a.1.max(b.1));
        (span.times, span.revisions) = (both(span.times, times), both(span.revisions, revisions));
    }
    let mut spans: Vec<Span> = spans.into_values().collect();
    spans.sort_by_key(|span| (span.times.0, span.revisions.0));
    spans
}

/// Returns `None` if all backups are of one cluster and its restores.
fn choose_cluster(
    catalog: &Catalog,
    from: &Location,
    arguments: &Arguments,
) -> anyhow::Result<Option<u64>> {
    let spans = spans(catalog);
    if let Some(id) = arguments.cluster_id {
        let is_known = spans.iter().any(|span| span.id == id);
        ensure!(
            is_known,
            "--cluster: {from} has no backup of {id:x}, but these:\n{}",
            table(catalog)
        );
        return Ok(Some(id));
    }
    if spans.windows(2).all(|pair| pair[1].succeeds(&pair[0])) {
        return Ok(None);
    }
    let identity = Machine::examine(arguments).ok().and_then(|machine| machine.data.identity());
    let own = spans.iter().find(|span| identity.is_some_and(|it| it.cluster_id == span.id));
    // After a loss, `kvd init` may have founded an empty cluster by mistake.
    let has_replaced = |own: &Span| {
        spans.iter().any(|it| it.times.1 < own.times.0 && it.revisions.1 > own.revisions.0)
    };
    match own.filter(|own| !has_replaced(own)) {
        Some(own) => Ok(Some(own.id)),
        None => bail!(
            "{from} has backups of different clusters; choose one with --cluster ID. Nothing was changed.\n{}",
            table(catalog)
        ),
    }
}

/// Returns a row for each range.
pub(super) fn table(catalog: &Catalog) -> String {
    let mut ranges: Vec<&Range> = catalog.ranges.iter().collect();
    ranges.sort_by_key(|range| (range.cluster_id(), range.until));
    let utc = |time: i64| text::format_time(time * 1000, Zone::Utc);
    let mut rows = vec![["CLUSTER", "FROM", "UNTIL", "REVISIONS", "RESTORABLE"].map(str::to_owned)];
    for range in ranges {
        let (first, more) = (range.first(), if range.goes_further { "+" } else { "" });
        rows.push([
            format!("{:x}", range.cluster_id()),
            first.latest.map_or("unknown".to_owned(), utc),
            format!("{}{more}", utc(range.until)),
            format!("{}-{}{more}", first.file.revision, range.revision),
            (if range.has_log() { "any second" } else { "one backup" }).to_owned(),
        ]);
    }
    let width = |column: usize| rows.iter().map(|row| row[column].len()).max().unwrap_or(0);
    let [a, b, c, d] = [0, 1, 2, 3].map(width);
    let mut table = String::new();
    for [id, from, until, revisions, kind] in &rows {
        let _ = writeln!(table, "{id:a$}  {from:b$}  {until:c$}  {revisions:d$}  {kind}");
    }
    table.trim_end().to_owned()
}
