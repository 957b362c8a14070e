//! One key: its value, its revisions, its lease and its history.

use base::suggest::{self, kvctl};
use base::text::printable;
use maud::{Markup, html};
use proto::KeyValue;
use proto::kvdpb::ChangesRequest;

use super::revision::{change_card, list_changes};
use crate::arguments::moment::When;
use crate::cmd::ui::layout::{self, Page, key_words};
use crate::cmd::ui::query::Link;
use crate::cmd::ui::value;
use crate::cmd::ui::visit::Visit;
use crate::failure::Failure;
use crate::format::lease_id;
use crate::operations::kube::words;

const CHANGES_MAX: usize = 10;

pub(super) async fn page(visit: &mut Visit<'_>) -> Page {
    let key = visit.query.bytes("key").to_vec();
    let content = content(visit, &key).await;
    let at = layout::flag(visit, "--at", "at");
    let command = match visit.console.decoder.place(&key) {
        _ if visit.is_backup() => String::new(),
        Some(place) => suggest::kube(format!("get {} -o yaml{at}", words(place))),
        None => kvctl(format!("get{}{}", visit.moment_flag(), key_words(&key, false))),
    };
    Page { title: printable(&key), top: layout::breadcrumbs(visit, &key), content, command }
}

async fn content(visit: &mut Visit<'_>, key: &[u8]) -> Result<Markup, Failure> {
    let found = visit.get(key).await?;
    let history = match visit.is_backup() {
        true => None,
        // An etcd has none, and the value is worth showing without it.
        false => Some(
            history(visit, key)
                .await
                .unwrap_or_else(|it| html! { p.note { (layout::sentence(it)) } }),
        ),
    };
    Ok(html! {
        @if let Some(kv) = &found { (facts(visit, kv)) (value::show(visit, kv)) }
        @else { p.empty.card { "This key does not exist" @if visit.query.has("at") { " at that moment" } "." } }
        @if let Some(history) = history { h2 { "History" } (history) }
    })
}

fn facts(visit: &Visit<'_>, kv: &KeyValue) -> Markup {
    let revision = |number: i64| {
        let link = Link::to("/revision").with("number", number.to_string());
        html! { @if visit.is_backup() { (number) } @else { a href=(link) { (number) } } }
    };
    let lease = lease_id(kv.lease);
    let may_write = visit.console.allows_writes
        && visit.is_present()
        && value::is_plain(visit, &kv.key, Some(kv));
    html! {
        div.filters {
            dl.facts {
                div { dt { "Changed in revision" } dd { (revision(kv.mod_revision)) } }
                div { dt { "Created in revision" } dd { (revision(kv.create_revision)) } }
                div { dt { "Version" } dd { (kv.version) } }
                div { dt { "Lease" } dd {
                    @if kv.lease == 0 { "none" } @else if visit.is_backup() { (lease) }
                    @else { a href=(Link::to("/cluster").with("lease", &lease)) { (lease) } }
                } }
            }
            @if may_write {
                span.actions {
                    a.button href=(Link::to("/edit").with("key", &kv.key)) { "Edit" }
                    a.button.danger href=(Link::to("/delete").with("key", &kv.key)) { "Delete" }
                }
            }
        }
    }
}

async fn history(visit: &mut Visit<'_>, key: &[u8]) -> Result<Markup, Failure> {
    let until = visit.moment("at")?.map(When::at);
    let request =
        ChangesRequest { key: key.to_vec(), until, newest_first: true, ..Default::default() };
    let render = |visit: &Visit<'_>, change: &_| change_card(visit, change, false);
    list_changes(visit, request, CHANGES_MAX, "Older changes", render).await
}
