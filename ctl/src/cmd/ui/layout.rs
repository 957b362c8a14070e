//! The frame of every page, and the elements that several pages share.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;

use base::suggest::kvctl;
use base::text::{self, printable};
use maud::{DOCTYPE, Markup, html};
use proto::kvdpb::Change;

use super::query::Link;
use super::visit::{Source, Visit};
use crate::failure::Failure;
use crate::format::changes::time_of;
use crate::keys::level_end;
use crate::operations::history::describe;

/// Each entry of the menu, and the pages that belong to it. The first one is its link.
const MENU: [(&str, &[&str]); 4] = [
    ("Keys", &["/", "/key", "/edit", "/delete"]),
    ("Changes", &["/changes", "/revision", "/undo"]),
    ("Kubernetes", &["/kubernetes", "/deleted"]),
    ("Cluster", &["/cluster"]),
];
/// The pages that can show an earlier moment.
const WITH_TIME: [&str; 4] = ["/", "/key", "/changes", "/kubernetes"];

pub(super) struct Page {
    pub(super) title: String,
    /// The heading and the filters. They are shown after a failure, too, so that the user can correct them.
    pub(super) top: Markup,
    pub(super) content: Result<Markup, Failure>,
    /// The command that does the same. Empty if there is none.
    pub(super) command: String,
}

pub(super) fn frame(visit: &Visit<'_>, page: Page) -> Markup {
    let Page { title, top, content, command } = page;
    let has_time = WITH_TIME.contains(&visit.path) && !visit.is_backup();
    let body = html! {
        a.skip href="#content" { "Skip to content" }
        header {
            a.brand href="/" { img src="/icon.svg" alt="" width="22" height="22"; "kvd" }
            (menu(visit))
            @if has_time { (time_field(visit)) }
        }
        @if has_time && visit.query.has("at") {
            p.past { "You are looking at the past: " strong { (printable(visit.query.bytes("at"))) } ". "
                a href=(visit.own_link().without("at")) { "Back to now" } }
        }
        main #content {
            (top)
            div #live { (content.unwrap_or_else(problem)) (left_out_note(visit)) }
        }
        footer {
            @if !command.is_empty() { (copyable(&command)) }
            p { (origin(visit)) }
        }
    };
    document(&title, &body)
}

fn document(title: &str, body: &Markup) -> Markup {
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (title) " · kvd" }
                link rel="icon" href="/icon.svg";
                link rel="stylesheet" href="/style.css";
                script src="/script.js" defer {}
            }
            body { (body) }
        }
    }
}

pub(super) fn refusal(why: &str) -> Markup {
    document("No access", &html! { main { p.problem role="alert" { (why) } } })
}

pub(super) fn forward(to: &Link) -> Markup {
    html! { (DOCTYPE) meta http-equiv="refresh" content={ "0; url=" (to) }; a href=(to) { "Open the console" } }
}

fn menu(visit: &Visit<'_>) -> Markup {
    let is_shown = |(name, paths): &(&str, &[&str])| match *name {
        "Kubernetes" => visit.console.has_objects.get() || paths.contains(&visit.path),
        "Keys" => true,
        _ => !visit.is_backup(),
    };
    html! {
        nav aria-label="Sections" {
            @for (name, paths) in MENU.into_iter().filter(is_shown) {
                a href=(visit.link(paths[0])) aria-current=[paths.contains(&visit.path).then_some("page")] { (name) }
            }
        }
    }
}

fn time_field(visit: &Visit<'_>) -> Markup {
    html! {
        form.time action=(visit.path) {
            (visit.query.hidden_inputs(|name| !["at", "from", "before"].contains(&name)))
            label { "As of " input name="at" value=(visit.query.text("at")) placeholder="14:30, 2h ago, or a revision"; }
        }
    }
}

fn left_out_note(visit: &Visit<'_>) -> Markup {
    let names: BTreeSet<String> = visit.left_out.iter().map(describe).collect();
    html! {
        @if !names.is_empty() {
            p.summary { "Left out, because the history excludes them or they were purged: " (Vec::from_iter(names).join(", ")) }
        }
    }
}

fn origin(visit: &Visit<'_>) -> String {
    match &visit.console.source {
        Source::Backup { path, .. } => {
            format!("Snapshot file {}", printable(path.as_os_str().as_bytes()))
        }
        Source::Cluster { options, .. } => {
            let mode = if visit.console.allows_writes { "writes allowed" } else { "read-only" };
            format!("{} · {mode}", printable(options.endpoints.join(", ")))
        }
    }
}

pub(super) fn problem(failure: Failure) -> Markup {
    html! { p.problem role="alert" { (sentence(failure)) } }
}

pub(super) fn sentence(failure: Failure) -> String {
    let mut text = printable(failure.with_remedy().text().trim_start_matches("etcdserver: "));
    if let Some(first) = text.get_mut(..1) {
        first.make_ascii_uppercase();
    }
    text + "."
}

pub(super) fn copyable(command: &str) -> Markup {
    html! { div.command { code { (command) } button.copy type="button" hidden { "Copy" } } }
}

pub(super) fn read_only_note() -> Markup {
    html! { p.note { "The console is read-only. Start it with " code { (kvctl("ui --allow-writes")) } ", or run the command below." } }
}

pub(super) fn next_page(link: Option<Link>, label: &str) -> Markup {
    html! { @if let Some(link) = link { p.more { a.button rel="next" href=(link) { (label) } } } }
}

/// Returns a heading in which each level of a key leads to its directory.
pub(super) fn breadcrumbs(visit: &Visit<'_>, key: &[u8]) -> Markup {
    let ends = std::iter::successors(Some(0), |start| level_end(key, *start));
    let ends: Vec<usize> = ends.filter(|end| *end < key.len()).collect();
    html! {
        h1.path {
            @if key.is_empty() { "All keys" } @else { a.root href=(visit.link("/")) { "All keys" } }
            @for level in ends.windows(2) {
                a href=(visit.link("/").with("prefix", &key[..level[1]])) { (printable(&key[level[0]..level[1]])) }
            }
            (printable(&key[ends.last().copied().unwrap_or(0)..]))
        }
    }
}

/// Returns the local time of a change. The exact one, with its zone, is the tooltip.
pub(super) fn time(change: &Change) -> Markup {
    let exact = time_of(change);
    let mark = if change.is_time_unreliable { " (?)" } else { "" };
    html! { time title=(exact) { (exact.get(..19).unwrap_or(&exact).replace('T', " ")) (mark) } }
}

/// Formats a count with its noun, as in `1 key` and `12,000 keys`.
pub(super) fn count(number: usize, noun: &str) -> String {
    format!("{} {noun}{}", grouped(number), if number == 1 { "" } else { "s" })
}

pub(super) fn grouped(number: usize) -> String {
    match number {
        ..1000 => number.to_string(),
        _ => format!("{},{:03}", grouped(number / 1000), number % 1000),
    }
}

pub(super) fn word(bytes: &[u8]) -> String {
    text::shell_word(OsStr::from_bytes(bytes))
}

/// Returns a flag with the value of a parameter, or nothing if the parameter is missing.
pub(super) fn flag(visit: &Visit<'_>, flag: &str, parameter: &str) -> String {
    match visit.query.bytes(parameter) {
        [] => String::new(),
        value => format!(" {flag} {}", word(value)),
    }
}

/// Returns the last arguments of a command that name a key or a prefix. No key means all.
pub(super) fn key_words(key: &[u8], is_prefix: bool) -> String {
    match key {
        [] => String::new(),
        _ => format!(" {}", crate::keys::key_words(OsStr::from_bytes(key), is_prefix)),
    }
}
