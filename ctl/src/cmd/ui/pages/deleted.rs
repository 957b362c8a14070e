//! The objects of Kubernetes that were deleted lately, with the commands that bring them back.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use base::text::{Zone, format_time, printable};
use maud::{Markup, html};
use proto::kvdpb::ChangesRequest;

use super::ROWS_MAX;
use super::objects::{tabs, words};
use super::revision::gap_text;
use crate::arguments::moment::When;
use crate::cmd::kube::Deletions;
use crate::cmd::ui::layout::{self, Page, count, word};
use crate::cmd::ui::query::Link;
use crate::cmd::ui::visit::{Console, Visit};
use crate::failure::Failure;
use crate::format::changes::Versions;
use crate::keys::Keys;
use crate::operations::history::ChangePages;

const DEFAULT_SINCE: &str = "1h ago";

pub(super) async fn page(visit: &mut Visit<'_>) -> Page {
    let since = if visit.query.has("since") {
        visit.query.text("since").into_owned()
    } else {
        DEFAULT_SINCE.to_owned()
    };
    let top = html! {
        (tabs(visit))
        form.filters action="/deleted" {
            label { "Since" input #search name="since" value=(since); }
            button { "Filter" }
        }
    };
    let command = format!("{} deleted --since {}", visit.console.kube, word(since.as_bytes()));
    Page {
        title: "Recently deleted".to_owned(),
        top,
        content: content(visit, &since).await,
        command,
    }
}

async fn content(visit: &mut Visit<'_>, since: &str) -> Result<Markup, Failure> {
    let since = When::parse_past(since)
        .map_err(|why| Failure::bad_arguments(format!("cannot use {since:?}: {why}")))?;
    let Console { decoder, kube, .. } = visit.console;
    let Keys { key, range_end } = decoder.below("");
    let request = ChangesRequest {
        key,
        range_end,
        after: Some(since.before()),
        with_values: true,
        ..Default::default()
    };
    let (mut pages, mut history) = (ChangePages::new(request), visit.history().await?);
    // The list needs no versions from before the mistake, so no deletion begins one.
    let (mut deletions, mut times) = (Deletions::new(decoder, &|_| false), BTreeMap::new());
    while let Some(changes) = pages.next(&mut history).await? {
        for change in changes {
            let known = deletions.found.len();
            deletions.add(&Versions::of(&change)?, change.revision, String::new);
            times.extend(
                (deletions.found.len() > known).then(|| (change.revision, layout::time(&change))),
            );
        }
    }
    visit.left_out = pages.left_out;
    let mut listed: Vec<_> =
        deletions.found.iter().filter(|(_, it)| it.version.is_some()).collect();
    listed.sort_by_key(|(_, deletion)| Reverse(deletion.revision));
    let (routine, first) =
        (deletions.found.len() - listed.len(), visit.query.text("from").parse().unwrap_or(0));
    let rows = listed
        .iter()
        .skip(first)
        .take(ROWS_MAX)
        .filter_map(|(key, it)| Some((key, it, decoder.place(key)?)));
    let next = (listed.len().saturating_sub(first) > ROWS_MAX)
        .then(|| visit.own_link().with("from", (first + ROWS_MAX).to_string()));
    // A time such as "1h ago" would mean a later one when the command runs.
    let since = match since {
        When::Revision(revision) => revision.to_string(),
        When::Time(period) => format_time(period.first_ms, Zone::Local),
    };
    Ok(html! {
        @for gap in &pages.gaps { p.gap { (gap_text(*gap)) } }
        @if listed.is_empty() { p.empty.card { "No object was deleted in this time." } } @else {
            p.summary { "To bring back everything deleted since then (" (count(listed.len(), "object")) "), run:" }
            (layout::copyable(&format!("kvctl {kube} undelete --since {since} -A --apply")))
            table.card.deleted {
                thead { tr { th.wide { "Time" } th { "Object" } th { "To bring it back" } } }
                tbody { @for (key, deletion, place) in rows { tr {
                    td.wide { (times[&deletion.revision]) }
                    td.name { a href=(Link::to("/key").with("key", key)) { (printable(place.to_string())) } }
                    td { (layout::copyable(&format!("kvctl {kube} undelete {} --apply", words(place)))) }
                } } }
            }
        }
        @if routine > 0 { p.summary { "Not listed, because controllers recreate them: " (count(routine, "object")) "." } }
        (layout::next_page(next, "Older deletions"))
    })
}
