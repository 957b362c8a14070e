//! The latest incidents and deleted objects of Kubernetes, with the commands that bring them back.

use std::cmp::Reverse;

use base::suggest;
use base::text::{Zone, format_time, printable};
use maud::{Markup, html};

use super::ROWS_MAX;
use super::objects::tabs;
use super::revision::gap_text;
use crate::arguments::moment::When;
use crate::cmd::ui::layout::{self, Page, count, word};
use crate::cmd::ui::query::Link;
use crate::cmd::ui::visit::Visit;
use crate::failure::Failure;
use crate::operations::kube::deletions::{Deletions, latest};
use crate::operations::kube::words;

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
    let command = suggest::kube(format!("deleted --since {}", word(since.as_bytes())));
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
    let decoder = &visit.console.decoder;
    let all =
        Deletions::read(decoder, &mut visit.history().await?, Some(since.before()), None).await?;
    visit.left_out.clone_from(&all.left_out);
    let incidents = all.incidents();

    let objects = latest(all.entries.iter().filter(|it| it.is_in_period));
    let (mut listed, routine): (Vec<_>, Vec<_>) =
        objects.into_iter().partition(|it| !it.deletion.is_routine);
    listed.sort_by_key(|it| Reverse(it.deletion.revision));
    let first = visit.query.text("from").parse().unwrap_or(0);
    let rows = listed
        .iter()
        .skip(first)
        .take(ROWS_MAX)
        .filter_map(|it| Some((it, &it.version.as_ref()?.key)));
    let next = (listed.len().saturating_sub(first) > ROWS_MAX)
        .then(|| visit.own_link().with("from", (first + ROWS_MAX).to_string()));
    // A time such as "1h ago" would mean a later one when the command runs.
    let since = match since {
        When::Revision(revision) => revision.to_string(),
        When::Time(period) => format_time(period.first_ms, Zone::Local),
    };
    Ok(html! {
        @for gap in &all.gaps { p.gap { (gap_text(*gap)) } }
        @if first == 0 && !incidents.is_empty() {
            table.card.deleted {
                thead { tr { th.wide { "Time" } th { "Incident" } th { "To bring it back" } } }
                tbody { @for incident in incidents.iter().take(ROWS_MAX) { tr {
                    td.wide { (layout::time(&incident.entries[0].change())) }
                    td.name { (printable(incident.summary())) }
                    td { (layout::copyable(&suggest::kube(format!("undelete --incident {} --apply", incident.id)))) }
                } } }
            }
        }
        @if listed.is_empty() { p.empty.card { "No object was deleted in this time." } } @else {
            p.summary { "This command shows which of these objects are still missing, and offers to bring them back:" }
            (layout::copyable(&suggest::kube(format!("undelete --since {since} -A --apply"))))
            table.card.deleted {
                thead { tr { th.wide { "Time" } th { "Object" } th { "To bring it back" } } }
                tbody { @for (entry, key) in rows { tr {
                    @let place = entry.deletion.place();
                    td.wide { (layout::time(&entry.change())) }
                    td.name { a href=(Link::to("/key").with("key", key)) { (printable(place.to_string())) } }
                    td { (layout::copyable(&suggest::kube(format!("undelete {} --apply", words(place))))) }
                } } }
            }
        }
        @if !routine.is_empty() { p.summary { "Not listed, because controllers recreate them: " (count(routine.len(), "object")) "." } }
        (layout::next_page(next, "Older deletions"))
    })
}
