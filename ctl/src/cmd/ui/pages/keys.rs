//! The keys below a prefix: one level of the tree, or the results of a search.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use base::suggest::kvctl;
use base::text::{humanize_bytes, printable};
use maud::{Markup, html};
use proto::KeyValue;
use proto::kvdpb::{PrefixUsage, PrefixesRequest};

use super::ROWS_MAX;
use crate::cmd::ui::layout::{self, Page, count, grouped, key_words};
use crate::cmd::ui::query::Link;
use crate::cmd::ui::value;
use crate::cmd::ui::visit::{Need, Visit};
use crate::failure::Failure;
use crate::keys::{Keys, after, level_end};
use crate::operations::key_tree::{Entry, Tree, bytes_of};
use crate::operations::usage::request_sums;

/// Number of names that one page of a search reads.
const SEARCHED_KEYS_MAX: usize = 200_000;
/// Values up to this size appear in the list.
const SHORT_VALUE_BYTES: usize = 80;

#[derive(Default)]
struct Level {
    entries: Vec<Entry>,
    /// The key at which the next page begins.
    next: Option<Vec<u8>>,
    /// Of all keys with the prefix, if the server keeps sums.
    total: Option<PrefixUsage>,
    values: ShortValues,
}

#[derive(Default)]
struct ShortValues(BTreeMap<Vec<u8>, KeyValue>);

impl ShortValues {
    fn offer(&mut self, kv: KeyValue) {
        if kv.value.len() <= SHORT_VALUE_BYTES {
            self.0.insert(kv.key.to_vec(), kv);
        }
    }
}

pub(super) async fn page(visit: &mut Visit<'_>) -> Page {
    let (prefix, search) =
        (visit.query.bytes("prefix").to_vec(), visit.query.bytes("search").to_vec());
    let rest = Keys::below(&prefix).starting_at(visit.query.bytes("from"));
    let level = match (search.is_empty(), visit.is_present()) {
        (false, _) => matches(visit, rest, &search).await,
        (true, true) => present_level(visit, &prefix, rest).await,
        (true, false) => scanned_level(visit, &prefix, rest).await,
    };
    let (at, keys) = (
        visit.moment_flag(),
        if prefix.is_empty() { " --prefix ''".to_owned() } else { key_words(&prefix, true) },
    );
    let command = match (&search[..], visit.is_present()) {
        _ if visit.is_backup() => String::new(),
        ([], true) => kvctl(format!("ls{}", key_words(&prefix, false))),
        ([], false) => kvctl(format!("get --keys-only{at}{keys}")),
        _ => kvctl(format!("get --keys-only{at}{keys} | grep -iF -e {}", layout::word(&search))),
    };
    let top = html! {
        (layout::breadcrumbs(visit, &prefix))
        form.filters action="/" role="search" {
            (visit.query.hidden_inputs(|name| name == "at"))
            label { "Prefix" input name="prefix" value=(visit.query.text("prefix")) placeholder="/app/"; }
            label { "Name contains" input #search type="search" name="search" value=(visit.query.text("search")) placeholder="press / to search"; }
            button { "Search" }
            span.actions {
                @if !visit.is_backup() { a.button href=(visit.link("/changes").with("prefix", &prefix)) { "Changes" } }
                @if visit.console.allows_writes && visit.is_present() { a.button href=(Link::to("/edit").with("prefix", &prefix)) { "New key" } }
            }
        }
    };
    let title = if prefix.is_empty() { "Keys".to_owned() } else { printable(&prefix) };
    Page { title, top, content: level.map(|level| table(visit, &prefix, &level)), command }
}

impl Level {
    /// `entries` are in order. One more than fits shows that there is another page.
    fn new(mut entries: Vec<Entry>, total: Option<PrefixUsage>) -> Self {
        let next = entries.get(ROWS_MAX).map(|entry| entry.key.clone());
        entries.truncate(ROWS_MAX);
        Self { entries, next, total, values: ShortValues::default() }
    }
}

/// Takes the server's sums if they have every entry, and otherwise reads the names, which skips directories.
async fn present_level(visit: &mut Visit<'_>, prefix: &[u8], rest: Keys) -> Result<Level, Failure> {
    let session = visit.session().await?;
    let request = PrefixesRequest { prefix: prefix.to_vec(), depth: 1, ..Default::default() };
    let sums = request_sums(session, &request).await?;
    let total = sums.as_ref().and_then(|sums| sums.total.clone());
    if let Some(sums) = sums.as_ref().filter(|sums| sums.omitted == 0) {
        let entry = |of: &PrefixUsage| Entry {
            key: [prefix, &of.name].concat(),
            is_directory: of.name.len() > 1 && of.name.ends_with(b"/"),
            depth: 1,
            keys: of.keys.cast_signed(),
            bytes: Some(of.live_bytes),
        };
        let existing = sums.prefixes.iter().filter(|of| of.keys > 0 && !of.name.is_empty());
        let mut entries: Vec<Entry> =
            existing.map(entry).filter(|it| rest.contains(&it.key)).collect();
        entries.sort_by(|one, other| one.key.cmp(&other.key));
        let level = read_values(visit, Level::new(entries, total)).await?;
        return with_own_key(visit, prefix, level).await;
    }
    let mut tree = Tree::new(prefix, 1, false).starting_at(&rest.key);
    while tree.entries().len() <= ROWS_MAX + 1 && tree.read_page(session).await? {}
    if let Some(sums) = &sums {
        tree.set_sizes(sums);
    }
    let level = read_values(visit, Level::new(tree.entries()[1..].to_vec(), total)).await?;
    with_own_key(visit, prefix, level).await
}

/// Reads the keys whose value is short, or whose size is unknown. Neighbours share a request.
async fn read_values(visit: &mut Visit<'_>, mut level: Level) -> Result<Level, Failure> {
    let is_wanted = |entry: &Entry| {
        let without_value =
            bytes_of(&KeyValue { key: entry.key.clone().into(), ..KeyValue::default() });
        !entry.is_directory
            && entry.bytes.is_none_or(|bytes| bytes <= without_value + SHORT_VALUE_BYTES as u64)
    };
    let runs = level.entries.chunk_by_mut(|one, other| is_wanted(one) && is_wanted(other));
    for run in runs.filter(|run| is_wanted(&run[0])) {
        let keys = Keys { key: run[0].key.clone(), range_end: after(&run[run.len() - 1].key) };
        let record = |kv: KeyValue| {
            if let Some(entry) = run.iter_mut().find(|entry| entry.key == kv.key) {
                entry.bytes = Some(bytes_of(&kv));
                level.values.offer(kv);
            }
            ControlFlow::Continue(())
        };
        visit.scan(keys, Need::Value, record).await?;
    }
    Ok(level)
}

async fn scanned_level(visit: &mut Visit<'_>, prefix: &[u8], rest: Keys) -> Result<Level, Failure> {
    let mut tree = Tree::new(prefix, 1, true);
    let mut values = ShortValues::default();
    let add = |kv: KeyValue| {
        tree.add(&kv.key, bytes_of(&kv));
        if level_end(&kv.key, prefix.len()).is_none() {
            values.offer(kv);
        }
        if tree.entries().len() > ROWS_MAX + 1 {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    };
    visit.scan(rest, Need::Value, add).await?;
    let level = Level { values, ..Level::new(tree.entries()[1..].to_vec(), None) };
    with_own_key(visit, prefix, level).await
}

/// The prefix itself may be a key. It is no entry of the tree.
async fn with_own_key(
    visit: &mut Visit<'_>,
    prefix: &[u8],
    mut level: Level,
) -> Result<Level, Failure> {
    if !prefix.is_empty()
        && !visit.query.has("from")
        && let Some(kv) = visit.get(prefix).await?
    {
        level.entries.insert(
            0,
            Entry { key: prefix.to_vec(), keys: 1, bytes: Some(bytes_of(&kv)), ..Entry::default() },
        );
        level.values.offer(kv);
    }
    Ok(level)
}

async fn matches(visit: &mut Visit<'_>, rest: Keys, search: &[u8]) -> Result<Level, Failure> {
    let (mut level, mut searched) = (Level::default(), 0);
    let add = |kv: KeyValue| {
        if level.entries.len() == ROWS_MAX || searched == SEARCHED_KEYS_MAX {
            level.next = Some(kv.key.to_vec());
            return ControlFlow::Break(());
        }
        searched += 1;
        if kv.key.windows(search.len()).any(|part| part.eq_ignore_ascii_case(search)) {
            level.entries.push(Entry { key: kv.key.to_vec(), keys: 1, ..Entry::default() });
        }
        ControlFlow::Continue(())
    };
    visit.scan(rest, Need::Name, add).await?;
    Ok(level)
}

fn table(visit: &Visit<'_>, prefix: &[u8], level: &Level) -> Markup {
    let name = |key: &[u8]| printable(if key == prefix { key } else { &key[prefix.len()..] });
    let largest = level.entries.iter().filter_map(|entry| entry.bytes).max();
    let value_of = |entry: &Entry| value::one_line(visit, level.values.0.get(&entry.key)?);
    let has_values = level.entries.iter().any(|entry| value_of(entry).is_some());
    let is_search = visit.query.has("search");
    html! {
        @if let Some(total) = level.total.as_ref().filter(|total| total.keys > 0) {
            p.summary { (count(total.keys as usize, "key")) " · " (humanize_bytes(total.live_bytes)) }
        }
        @if level.entries.is_empty() {
            p.empty.card {
                @if level.next.is_some() { "No match in these " (count(SEARCHED_KEYS_MAX, "key")) "." }
                @else if is_search { "No key matches." } @else { "There are no keys here." }
            }
        } @else {
            table.card.keys {
                thead { tr {
                    th { "Name" }
                    @if has_values { th.short { "Value" } }
                    @if !is_search { th.number { "Keys" } th.number title="Key, value and metadata, as the quota counts them" { "Space used" } th.wide {} }
                } }
                tbody { @for entry in &level.entries { tr {
                    @if entry.is_directory {
                        td { a.directory href=(visit.link("/").with("prefix", &entry.key)) { (name(&entry.key)) } }
                    } @else {
                        td { a.leaf href=(visit.link("/key").with("key", &entry.key)) { (name(&entry.key)) } }
                    }
                    @if has_values { td.short { (value_of(entry).unwrap_or_default()) } }
                    @if !is_search {
                        td.number { @if entry.is_directory { (grouped(entry.keys as usize)) } }
                        td.number { (entry.bytes.map_or_else(|| "–".to_owned(), humanize_bytes)) }
                        td.wide { @if let Some(bytes) = entry.bytes { progress value=(bytes) max=[largest] aria-hidden="true" {} } }
                    }
                } } }
            }
        }
        (layout::next_page(level.next.as_ref().map(|key| visit.own_link().with("from", key)), "Next page"))
    }
}
