//! The changes below a prefix, newest first, with a chart over a longer time than the table.

use base::suggest::kvctl;
use client::changes::{Summary, author_of};
use maud::{Markup, html};
use proto::kvdpb::{Change, ChangesRequest};

use super::ROWS_MAX;
use super::revision::gap_text;
use crate::arguments::moment::{When, after_revision};
use crate::cmd::ui::chart::{Chart, Tally};
use crate::cmd::ui::layout::{self, Page, count, flag, key_words};
use crate::cmd::ui::query::Link;
use crate::cmd::ui::visit::Visit;
use crate::failure::Failure;
use crate::format::changes::Versions;
use crate::keys::Keys;
use crate::operations::history::ChangePages;

/// Number of changes after which a page stops reading, at the end of a revision.
const CHART_CHANGES_MAX: usize = 20_000;
/// A revision with this many deletions is highlighted.
const MASS_DELETION: usize = 10;

/// The changes of one revision.
struct Revision {
    first: Change,
    summary: Summary,
    tally: Tally,
}

#[derive(Default)]
struct Timeline {
    prefix: Vec<u8>,
    has_deletions_only: bool,
    chart: Chart,
    rows: Vec<Markup>,
    /// The number of changes that match the filters, and the oldest revision that the table covers.
    changes: usize,
    covered: i64,
    /// True if the table does not cover all.
    has_more: bool,
}

pub(super) async fn page(visit: &mut Visit<'_>) -> Page {
    let query = &visit.query;
    let field = |label: &str, name: &str, example: &str| {
        html! { label { (label) input id=[(name == "prefix").then_some("search")] name=(name) value=(query.text(name)) placeholder=(example); } }
    };
    let top = html! {
        h1 { "Changes" }
        form.filters action="/changes" {
            (query.hidden_inputs(|name| name == "at"))
            (field("Prefix", "prefix", "/app/")) (field("Author", "by", "user or address"))
            (field("Since", "since", "2h ago")) (field("Until", "until", "now"))
            label.switch { input type="checkbox" name="deletions" checked[query.has("deletions")]; "Deletions only" }
            label.switch { input type="checkbox" name="live" checked[query.has("live")]; "Live" }
            button { "Filter" }
        }
    };
    let until = flag(visit, "--until", if query.has("until") { "until" } else { "at" });
    let follow = if query.has("live") && until.is_empty() { " --follow" } else { "" };
    let (by, since) = (flag(visit, "--by", "by"), flag(visit, "--since", "since"));
    let command =
        format!("history{by}{since}{until}{follow}{}", key_words(query.bytes("prefix"), true));
    Page {
        title: "Changes".to_owned(),
        top,
        content: content(visit).await,
        command: kvctl(command),
    }
}

fn request(visit: &Visit<'_>) -> Result<ChangesRequest, Failure> {
    let Keys { key, range_end } = Keys::below(visit.query.bytes("prefix"));
    let until = match (visit.query.number("before"), visit.moment("until")?) {
        (Some(revision), _) => Some(after_revision((revision - 1).max(1))),
        (None, Some(until)) => Some(until.end()),
        (None, None) => visit.moment("at")?.map(When::at),
    };
    let (after, by) =
        (visit.moment("since")?.map(When::before), visit.query.text("by").into_owned());
    Ok(ChangesRequest {
        key,
        range_end,
        after,
        until,
        by,
        newest_first: true,
        ..Default::default()
    })
}

async fn content(visit: &mut Visit<'_>) -> Result<Markup, Failure> {
    let mut pages = ChangePages::new(request(visit)?);
    let prefix = visit.query.bytes("prefix").to_vec();
    let mut timeline = Timeline {
        prefix,
        has_deletions_only: visit.query.has("deletions"),
        ..Timeline::default()
    };
    let (mut history, mut open) = (visit.history().await?, None::<Revision>);
    'pages: while let Some(changes) = pages.next(&mut history).await? {
        for gap in pages.gaps.drain(..) {
            timeline.add(open.take());
            if gap.first > 2 {
                timeline.chart.add_gap();
            }
            if !timeline.has_more {
                timeline.rows.push(html! { tr.gap { td colspan="4" { (gap_text(gap)) } } });
            }
        }
        for change in changes {
            if open.as_ref().is_some_and(|it| it.first.revision != change.revision) {
                timeline.add(open.take());
                if timeline.changes >= CHART_CHANGES_MAX {
                    timeline.has_more = true;
                    break 'pages;
                }
            }
            let versions = Versions::of(&change)?;
            let tally = Tally { time_ms: change.time_ms, ..Tally::default() };
            let put_bytes = versions.after.map(|_| change.value_bytes);
            let revision = open.get_or_insert_with(|| Revision {
                first: change,
                summary: Summary::default(),
                tally,
            });
            revision.summary.add(&versions.key, put_bytes);
            *(if put_bytes.is_some() {
                &mut revision.tally.puts
            } else {
                &mut revision.tally.deletions
            }) += 1;
        }
    }
    timeline.add(open);
    visit.left_out = pages.left_out;
    Ok(timeline.render(visit))
}

impl Timeline {
    fn add(&mut self, revision: Option<Revision>) {
        let Some(Revision { first, summary, tally }) = revision else { return };
        if self.has_deletions_only && tally.deletions == 0 {
            return;
        }
        self.changes += tally.puts + tally.deletions;
        if first.time_ms != 0 && !first.is_time_unreliable {
            self.chart.add(tally);
        }
        self.has_more |= self.rows.len() >= ROWS_MAX;
        if self.has_more {
            return;
        }
        self.covered = first.revision;
        let link = Link::to("/revision")
            .with("number", first.revision.to_string())
            .with("prefix", &self.prefix);
        self.rows.push(html! {
            tr.deletion[tally.deletions > 0].mass[tally.deletions >= MASS_DELETION] {
                td.number.wide { (first.revision) }
                td { (layout::time(&first)) }
                td.name { a href=(link) { (summary.to_string()) } }
                td.wide { (author_of(&first)) }
            }
        });
    }

    fn render(&self, visit: &Visit<'_>) -> Markup {
        let page = visit.own_link().without("before").without("live");
        let older = self.has_more.then(|| page.clone().with("before", self.covered.to_string()));
        html! {
            (self.chart.render(&page))
            @if self.changes >= CHART_CHANGES_MAX {
                p.summary { "The chart covers the newest " (count(self.changes, "change")) ". Set “Until” to look further back." }
            }
            @if self.rows.is_empty() { p.empty.card { "No changes match." } } @else {
                table.card.timeline {
                    thead { tr { th.number.wide { "Revision" } th { "Time" } th { "Change" } th.wide { "Author" } } }
                    tbody { @for row in &self.rows { (row) } }
                }
            }
            (layout::next_page(older, "Older changes"))
        }
    }
}
