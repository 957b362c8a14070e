//! The objects of Kubernetes by namespace and kind. Their keys are enough for that.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use base::suggest::{self, kvctl};
use base::text::{printable, shell_word};
use maud::{Markup, html};
use proto::KeyValue;

use super::ROWS_MAX;
use crate::cmd::ui::layout::{self, Page, flag, grouped};
use crate::cmd::ui::query::Link;
use crate::cmd::ui::visit::{Need, Visit};
use crate::failure::Failure;

/// Stands for the objects that have no namespace. No namespace can have this name.
const CLUSTER_WIDE: &str = "(cluster)";
/// Number of namespaces, and of kinds, that are listed.
const CHOICES_MAX: usize = 500;

#[derive(Default)]
struct Inventory {
    namespaces: BTreeMap<String, usize>,
    /// Of the chosen namespace.
    kinds: BTreeMap<String, usize>,
    rows: Vec<Markup>,
    next: Option<Vec<u8>>,
}

pub(super) fn tabs(visit: &Visit<'_>) -> Markup {
    let current = |path: &str| (visit.path == path).then_some("page");
    html! {
        div.filters {
            h1 { "Kubernetes" }
            @if !visit.is_backup() {
                nav.tabs.actions aria-label="Views" {
                    a href=(visit.link("/kubernetes")) aria-current=[current("/kubernetes")] { "Objects" }
                    a href="/deleted" aria-current=[current("/deleted")] { "Recently deleted" }
                }
            }
        }
    }
}

pub(super) async fn page(visit: &mut Visit<'_>) -> Page {
    let namespace = match &*visit.query.text("namespace") {
        "" | CLUSTER_WIDE => " -A".to_owned(),
        name => format!(" -n {}", shell_word(name)),
    };
    let command = match &*visit.query.text("kind") {
        _ if visit.is_backup() => String::new(),
        "" => kvctl(format!("du {}", layout::word(&visit.console.decoder.below("").key))),
        kind => suggest::kube(format!(
            "get {}{namespace}{}",
            shell_word(kind),
            flag(visit, "--at", "at")
        )),
    };
    let content = read(visit).await.map(|inventory| render(visit, &inventory));
    Page { title: "Kubernetes".to_owned(), top: tabs(visit), content, command }
}

async fn read(visit: &mut Visit<'_>) -> Result<Inventory, Failure> {
    let (decoder, query, key_page) =
        (&visit.console.decoder, visit.query.clone(), visit.link("/key"));
    let is_chosen =
        |name: &str, value: &str| !query.has(name) || query.bytes(name) == value.as_bytes();
    let mut inventory = Inventory::default();
    let add = |kv: KeyValue| {
        let Some(place) = decoder.place(&kv.key) else { return ControlFlow::Continue(()) };
        let (namespace, kind) = (
            if place.namespace.is_empty() { CLUSTER_WIDE } else { place.namespace },
            place.resource(),
        );
        *inventory.namespaces.entry(namespace.to_owned()).or_default() += 1;
        if !is_chosen("namespace", namespace) {
            return ControlFlow::Continue(());
        }
        if is_chosen("kind", &kind) && *kv.key >= *query.bytes("from") {
            if inventory.rows.len() < ROWS_MAX {
                inventory.rows.push(html! { tr {
                    td.name { a href=(key_page.clone().with("key", &kv.key)) { (printable(place.name)) } }
                    td { (printable(&kind)) }
                    td.wide { (printable(place.namespace)) }
                    td.number.wide { (kv.mod_revision) }
                } });
            } else {
                inventory.next.get_or_insert_with(|| kv.key.to_vec());
            }
        }
        *inventory.kinds.entry(kind).or_default() += 1;
        ControlFlow::Continue(())
    };
    visit.scan(decoder.below(""), Need::Name, add).await?;
    Ok(inventory)
}

fn render(visit: &Visit<'_>, inventory: &Inventory) -> Markup {
    let page = visit.own_link().without("from");
    html! {
        div.columns {
            aside {
                (choices(visit, "Namespace", "namespace", &inventory.namespaces, &page.clone().without("kind")))
                (choices(visit, "Kind", "kind", &inventory.kinds, &page))
            }
            div {
                @if inventory.rows.is_empty() { p.empty.card { "There are no such objects." } } @else {
                    table.card {
                        thead { tr { th { "Name" } th { "Kind" } th.wide { "Namespace" } th.number.wide { "Revision" } } }
                        tbody { @for row in &inventory.rows { (row) } }
                    }
                }
                (layout::next_page(inventory.next.as_ref().map(|key| page.clone().with("from", key)), "Next page"))
            }
        }
    }
}

fn choices(
    visit: &Visit<'_>,
    title: &str,
    parameter: &str,
    counts: &BTreeMap<String, usize>,
    page: &Link,
) -> Markup {
    let current =
        |value: &str| (visit.query.bytes(parameter) == value.as_bytes()).then_some("true");
    html! {
        h2 { (title) }
        nav.choices aria-label=(title) {
            a href=(page.clone().without(parameter)) aria-current=[current("")] { "All" span { (grouped(counts.values().sum())) } }
            @for (name, count) in counts.iter().take(CHOICES_MAX) {
                a href=(page.clone().with(parameter, name)) aria-current=[current(name)] { (printable(name)) span { (grouped(*count)) } }
            }
        }
        @if counts.len() > CHOICES_MAX { p.summary { "Only the first " (CHOICES_MAX) " are listed." } }
    }
}
