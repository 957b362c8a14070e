//! The preview of an undo, and the undo itself. Both are those of `kvctl undo`. With the parameter `to`, the page
//! restores one key to the version that it had at that revision.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use base::suggest::{self, kvctl};
use base::text::{humanize_bytes, printable};
use maud::{Markup, html};

use super::ROWS_MAX;
use crate::arguments::moment::When;
use crate::arguments::revisions::{parse_revisions, revision_words};
use crate::cmd::ui::layout::{self, Page, count, key_words, word};
use crate::cmd::ui::query::{Link, Query};
use crate::cmd::ui::value;
use crate::cmd::ui::visit::Visit;
use crate::failure::Failure;
use crate::format::changes::Versions;
use crate::keys::Keys;
use crate::operations::kube;
use crate::operations::plan::{Action, Plan, Target};
use crate::operations::undo::{summary, targets_at, targets_before};

/// Number of writes for which the preview has a diff.
const DIFFS_MAX: usize = 10;

/// `form` is that of the preview, when the user has confirmed it.
pub(super) async fn page(visit: &mut Visit<'_>, form: Option<Query>) -> Page {
    let query = &visit.query;
    let (keys, words) = match (query.bytes("key"), query.bytes("prefix")) {
        ([], prefix) => (Keys::below(prefix), key_words(prefix, true)),
        (key, _) => (Keys { key: key.to_vec(), range_end: Vec::new() }, key_words(key, false)),
    };
    let (label, name) =
        if query.has("key") || query.has("to") { ("Key", "key") } else { ("Prefix", "prefix") };
    let (title, field, parameter, example) = if query.has("to") {
        ("Restore a version", "Revision", "to", "48930")
    } else {
        ("Undo", "Revisions", "revisions", "48930-48935,48940")
    };
    let top = html! {
        h1 { (title) }
        form.filters action="/undo" {
            label { (field) input name=(parameter) value=(query.text(parameter)) placeholder=(example); }
            label { (label) input name=(name) value=(query.text(name)) placeholder=[(!query.has("to")).then_some("all keys")]; }
            button { "Preview" }
        }
    };
    let to = if query.has("to") { " --to" } else { "" };
    let command = kvctl(format!("undo{to} {}{words}", word(query.bytes(parameter))));
    Page { title: title.to_owned(), top, content: content(visit, &keys, form).await, command }
}

async fn targets(visit: &mut Visit<'_>, keys: &Keys) -> Result<Vec<Target>, Failure> {
    let to = visit.query.number("to").filter(|revision| *revision > 0);
    let revisions = parse_revisions(&visit.query.text("revisions"));
    let mut history = visit.history().await?;
    let targets = match (to, revisions) {
        // An emptied field must not turn this into a reset of all keys.
        (Some(_), _) if !keys.range_end.is_empty() => {
            return Err(Failure::bad_arguments("enter the key to restore"));
        }
        (Some(to), _) => targets_at(&mut history, keys.clone(), When::Revision(to)).await?,
        (None, Some(revisions)) => targets_before(&mut history, keys, &revisions).await?,
        (None, None) => {
            return Err(Failure::bad_arguments(
                "enter revisions such as 48930, or 48930-48935,48940",
            ));
        }
    };
    visit.left_out = history.into_left_out();
    Ok(targets)
}

async fn content(
    visit: &mut Visit<'_>,
    keys: &Keys,
    form: Option<Query>,
) -> Result<Markup, Failure> {
    let targets = targets(visit, keys).await?;
    let session = visit.session().await?;
    let mut plan = Plan::new(session, targets, false).await?;
    plan.check_quota(session).await?;
    let Some(form) = form else { return Ok(preview(visit, &plan)) };
    // The form was sent twice, or the result was reloaded.
    if plan.steps().is_empty() {
        return Ok(html! { p.done role="status" { "These keys are already restored." } });
    }
    if form.text("plan") != fingerprint(&plan) {
        return Ok(html! {
            p.problem role="alert" { "Some keys have changed since the preview, so nothing was written. This is the new plan." }
            (preview(visit, &plan))
        });
    }
    let applied = plan.apply(session).await;
    let back = visit.own_link().without("to").with("revisions", revision_words(&plan.revisions));
    Ok(html! {
        @if !plan.revisions.is_empty() {
            p.done role="status" { "Wrote " (count(plan.written_keys, "key")) ". "
                a href=(Link::to("/changes").with("prefix", visit.query.bytes("prefix"))) { "See the changes" } " or "
                a href=(back) { "take this back" } "." }
        }
        @if let Err(failure) = applied { (layout::problem(failure)) p.note { "Preview the same revisions again to do the rest." } }
        @if !plan.targets.is_empty() { p.note { "These keys changed meanwhile, and were left alone." } (table(&plan)) }
    })
}

/// Returns a number that changes if the plan writes other keys, or overwrites other versions.
fn fingerprint(plan: &Plan) -> String {
    let mut hasher = DefaultHasher::new();
    for target in plan.writes() {
        (&target.key, target.present.as_ref().map(|kv| kv.mod_revision)).hash(&mut hasher);
    }
    hasher.finish().to_string()
}

fn preview(visit: &Visit<'_>, plan: &Plan) -> Markup {
    let steps = plan.steps();
    let writes = steps.iter().any(|(action, _)| action.writes());
    let first_object = steps.iter().find(|(_, it)| {
        !value::is_plain(visit, &it.key, it.wanted.as_ref().or(it.present.as_ref()))
    });
    html! {
        div.filters {
            p.plan { (summary(&steps)) }
            @if writes && visit.console.allows_writes {
                form.actions method="post" action=(visit.own_link()) {
                    input type="hidden" name="plan" value=(fingerprint(plan));
                    button.primary { @if visit.query.has("to") { "Restore now" } @else { "Undo now" } }
                }
            }
        }
        @for (key, change) in plan.writes().filter_map(|it| Some((&it.key, it.lease_change()?))).take(DIFFS_MAX) {
            p.note { "The key " code { (printable(key)) } " " (change) "." }
        }
        @if writes && !visit.console.allows_writes { (layout::read_only_note()) }
        @if let Some((_, object)) = first_object {
            p.note { "This writes Kubernetes objects behind the API server's back. For deleted objects, "
                a href="/deleted" { "undelete" } " is safer, because it also repairs owners and finalizers."
                @if let Some(command) = rollback(visit, object) { " To roll back a changed one, run " code { (command) } }
            }
        } @else if steps.iter().any(|(action, _)| *action == Action::ChangedSince) {
            p.note { "Keys that have changed since are left alone. To overwrite them, run the command below with " code { "--force" } "." }
        }
        @if !steps.is_empty() { (table(plan)) }
        @if writes { (diffs(visit, plan)) }
    }
}

/// Returns the command that does the same through the API server, for an object that still exists.
fn rollback(visit: &Visit<'_>, target: &Target) -> Option<String> {
    let place = visit.console.decoder.place(&target.present.as_ref()?.key)?;
    let revision = target.wanted.as_ref()?.mod_revision;
    Some(suggest::kube(format!("rollback {} --to {revision} --apply", kube::words(place))))
}

fn diffs(visit: &Visit<'_>, plan: &Plan) -> Markup {
    let mut overwrites_first: Vec<&Target> = plan.writes().collect();
    overwrites_first.sort_by_key(|target| target.present.is_none());
    html! {
        h2 { "What will change" @if plan.writes().count() > DIFFS_MAX { " in the first " (count(DIFFS_MAX, "key")) } }
        @for Target { key, present, wanted, .. } in overwrites_first.into_iter().take(DIFFS_MAX).cloned() {
            section.card.change {
                div.card-head { span.name { (printable(&key)) } }
                (value::diff(visit, &Versions { key, before: present, after: wanted }))
            }
        }
    }
}

/// Lists the first writes, and the first keys that are left alone.
fn table(plan: &Plan) -> Markup {
    let steps = plan.steps();
    let first = |writes: bool| {
        steps.iter().filter(move |(action, _)| action.writes() == writes).take(ROWS_MAX)
    };
    let rows: Vec<_> = first(true).chain(first(false)).collect();
    html! {
        table.card {
            thead { tr { th { "Action" } th { "Key" } th.number { "Size" } } }
            tbody { @for (action, target) in &rows { tr {
                td { span.badge.created[*action == Action::Put].deleted[*action == Action::Delete] { (action.name()) } }
                td.name { a href=(Link::to("/key").with("key", &target.key)) { (printable(&target.key)) } }
                td.number { @if let Some(kv) = &target.wanted { (humanize_bytes(kv.value.len() as u64)) } }
            } } }
        }
        @if steps.len() > rows.len() {
            p.summary { (count(steps.len() - rows.len(), "more key")) "; the command below lists all with " code { "--dry-run" } "." }
        }
    }
}
