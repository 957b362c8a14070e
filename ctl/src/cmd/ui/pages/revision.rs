//! One revision, with a diff for each of its keys. The history of a key shows changes in the same way.

use std::cell::Cell;

use base::suggest::{self, kvctl};
use base::text::printable;
use client::changes::author_of;
use maud::{Markup, html};
use proto::kvdpb::{Change, ChangesRequest, Gap, Position};

use crate::arguments::moment::after_revision;
use crate::cmd::ui::layout::{self, Page, key_words};
use crate::cmd::ui::query::Link;
use crate::cmd::ui::value;
use crate::cmd::ui::visit::Visit;
use crate::failure::Failure;
use crate::format::changes::Versions;
use crate::keys::Keys;
use crate::operations::history::ChangePages;

const CHANGES_MAX: usize = 30;

pub(super) async fn page(visit: &mut Visit<'_>) -> Page {
    let (number, prefix) =
        (visit.query.number("number").unwrap_or(0), visit.query.bytes("prefix").to_vec());
    let undo = Link::to("/undo").with("revisions", number.to_string()).with("prefix", &prefix);
    let top = html! {
        div.filters {
            h1 { "Revision " (number) }
            span.actions {
                a.button href=(Link::to("/").with("prefix", &prefix).with("at", (number - 1).to_string())) { "Keys before it" }
                a.button.primary href=(undo) { "Undo…" }
            }
        }
    };

    let are_all_objects = Cell::new(None);
    let render = |visit: &Visit<'_>, change: &Change| {
        let is_object = visit.console.decoder.place(&Versions::of(change)?.key).is_some();
        are_all_objects.set(Some(is_object && are_all_objects.get().unwrap_or(true)));
        change_card(visit, change, true)
    };
    let content = match request(number, &prefix) {
        Ok(request) => list_changes(visit, request, CHANGES_MAX, "More keys", render).await,
        Err(failure) => Err(failure),
    };

    let diff = format!("diff --from {} --to {number}", number - 1);
    let command = if are_all_objects.get() == Some(true) {
        suggest::kube(diff)
    } else {
        kvctl(diff + &key_words(&prefix, true))
    };
    Page { title: format!("Revision {number}"), top, content, command }
}

fn request(number: i64, prefix: &[u8]) -> Result<ChangesRequest, Failure> {
    if number < 2 {
        return Err(Failure::bad_arguments("the first change has revision 2"));
    }
    let Keys { key, range_end } = Keys::below(prefix);
    Ok(ChangesRequest {
        key,
        range_end,
        after: Some(after_revision(number - 1)),
        until: Some(after_revision(number)),
        ..Default::default()
    })
}

/// Renders up to `limit` changes, the gaps between them, and a link to the next ones. Their values are not kept.
pub(super) async fn list_changes(
    visit: &mut Visit<'_>,
    request: ChangesRequest,
    limit: usize,
    more: &str,
    render: impl Fn(&Visit<'_>, &Change) -> Result<Markup, Failure>,
) -> Result<Markup, Failure> {
    let position = |(revision, sub): (&str, &str)| {
        Some(Position { revision: revision.parse().ok()?, sub: sub.parse().ok()? })
    };
    let from = visit.query.text("from").split_once('.').and_then(position);
    let mut pages = ChangePages::new(ChangesRequest { with_values: true, from, ..request });
    let (mut parts, mut shown) = (Vec::new(), 0);
    while shown < limit {
        pages.limit_next_page((limit - shown) as u64);
        let Some(changes) = pages.next(&mut visit.history().await?).await? else { break };
        parts.extend(pages.gaps.drain(..).map(|gap| html! { p.gap { (gap_text(gap)) } }));
        shown += changes.len();
        for change in &changes {
            parts.push(render(visit, change)?);
        }
    }
    let next = pages
        .position()
        .map(|it| visit.own_link().with("from", format!("{}.{}", it.revision, it.sub)));
    visit.left_out.append(&mut pages.left_out);
    Ok(html! {
        @for part in parts { (part) }
        @if shown == 0 { p.empty.card { "The history has no such changes." } }
        (layout::next_page(next, more))
    })
}

pub(super) fn gap_text(Gap { first, last }: Gap) -> String {
    match first {
        2 => format!("The history begins after revision {last}."),
        _ => format!("Gap: no member that responds has revisions {first} to {last}."),
    }
}

pub(super) fn change_card(
    visit: &Visit<'_>,
    change: &Change,
    has_key: bool,
) -> Result<Markup, Failure> {
    let versions = Versions::of(change)?;
    let verb = match (&versions.before, &versions.after) {
        (_, None) => "deleted",
        (None, _) => "created",
        _ => "changed",
    };
    let number = change.revision.to_string();
    let undo = Link::to("/undo").with("revisions", &number).with("key", &versions.key);
    let restore = Link::to("/undo").with("to", &number).with("key", &versions.key);
    Ok(html! {
        section.card.change {
            div.card-head {
                span {
                    span class={ "badge " (verb) } { (verb) } " "
                    @if has_key { a.name href=(Link::to("/key").with("key", &versions.key)) { (printable(&versions.key)) } }
                    @else { a href=(Link::to("/revision").with("number", &number)) { "revision " (number) } }
                }
                span {
                    (layout::time(change)) " · " (author_of(change)) " · " a href=(undo) { "Undo…" }
                    @if !has_key && versions.after.is_some() { " · " a href=(restore) { "Restore this version…" } }
                }
            }
            (value::diff(visit, &versions))
        }
    })
}
