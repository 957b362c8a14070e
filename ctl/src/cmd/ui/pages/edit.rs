//! Creates, edits and deletes plain keys. Each write is guarded by the revision that the user has seen.

use base::suggest::kvctl;
use base::text::printable;
use maud::{Markup, html};
use proto::KeyValue;

use super::Reply;
use crate::cmd::ui::layout::{self, Page, key_words};
use crate::cmd::ui::query::{Link, Query};
use crate::cmd::ui::value::{self, TEXT_BYTES_MAX};
use crate::cmd::ui::visit::Visit;
use crate::failure::{Failure, Kind};
use crate::format::changes::as_text;
use crate::operations::edit::{check_json, write_if_unchanged};

/// The fields of the editor.
#[derive(Default)]
struct Form {
    /// The name of a new key. An existing one is named in the URL.
    name: String,
    text: String,
    /// The version that saving may overwrite, or 0 for none.
    revision: i64,
    asks_about_json: bool,
}

pub(super) async fn editor(visit: &mut Visit<'_>) -> Reply {
    let key = visit.query.bytes("key").to_vec();
    if key.is_empty() {
        let form = Form { name: visit.query.text("prefix").into_owned(), ..Form::default() };
        return editor_page(visit, None, Ok(form.render(visit))).into();
    }

    let stored = plain_key(visit, &key).await.map(Option::unwrap_or_default);
    let current = stored.and_then(|kv| {
        Ok(Form { text: editable(&kv)?.to_owned(), revision: kv.mod_revision, ..Form::default() })
    });
    let current = match current {
        Ok(current) => current,
        Err(failure) => return editor_page(visit, None, Err(failure)).into(),
    };

    // After Back, a browser loads the page again and restores the old draft into it. Only the URL still says which
    // version that draft was based on.
    match visit.query.number("revision") {
        Some(revision) => {
            editor_page(visit, None, Ok(Form { revision, ..current }.render(visit))).into()
        }
        None => Reply::Redirect(visit.own_link().with("revision", current.revision.to_string())),
    }
}

pub(super) async fn save(visit: &mut Visit<'_>, sent: &Query) -> Reply {
    let is_new = !visit.query.has("key");
    let key = if is_new { sent.bytes("key") } else { visit.query.bytes("key") }.to_vec();
    // Browsers send every line break as CR LF.
    let text = sent.text("value").replace("\r\n", "\n");
    let Err(failure) = write(visit, &key, sent, Some(text.clone().into_bytes())).await else {
        return Reply::Redirect(key_page(&key));
    };

    let mut form = Form {
        name: sent.text("key").into_owned(),
        text,
        revision: sent.number("revision").unwrap_or(0),
        asks_about_json: failure.kind == Kind::InvalidJson,
    };
    // The form moves on to a newer version only together with showing it.
    let mut newer = html! {};
    if failure.kind == Kind::Conflict
        && !is_new
        && let Ok(stored) = plain_key(visit, &key).await
    {
        form.revision = stored.as_ref().map_or(0, |kv| kv.mod_revision);
        newer = html! {
            @if let Some(kv) = &stored {
                h2 { "Stored value" }
                (value::show(visit, kv))
                p.note { "Saving again replaces this value with yours." }
            } @else {
                p.note { "Saving again creates the key without a lease, so it will never expire." }
            }
        };
    }
    let content = html! { (newer) (form.render(visit)) };
    Reply::Rejected(Box::new(editor_page(visit, Some(failure), Ok(content))))
}

fn editor_page(
    visit: &Visit<'_>,
    failure: Option<Failure>,
    content: Result<Markup, Failure>,
) -> Page {
    let (title, arguments) = match visit.query.bytes("key") {
        [] => ("New key".to_owned(), " <KEY>".to_owned()),
        key => (format!("Edit {}", printable(key)), key_words(key, false)),
    };
    Page {
        top: heading(&title, failure),
        title,
        content,
        command: kvctl(format!("edit{arguments}")),
    }
}

impl Form {
    fn render(&self, visit: &Visit<'_>) -> Markup {
        let key = visit.query.bytes("key");
        let back = match key {
            [] => Link::to("/").with("prefix", visit.query.bytes("prefix")),
            _ => key_page(key),
        };
        html! {
            form.editor method="post" action=(visit.own_link()) {
                input type="hidden" name="revision" value=(self.revision);
                @if key.is_empty() { label { "Key" input name="key" value=(self.name) required autofocus; } }
                // HTML drops a line break at the very beginning of the element.
                label { "Value" textarea name="value" rows="16" spellcheck="false" autofocus[!key.is_empty()] { "\n" (self.text) } }
                @if self.asks_about_json { label.choice { input type="checkbox" name="invalid-json"; "Save it even if it is not valid JSON" } }
                (buttons(visit, html! { button.primary { "Save" } }, &back))
            }
        }
    }
}

pub(super) async fn confirmation(visit: &mut Visit<'_>, failure: Option<Failure>) -> Page {
    let key = visit.query.bytes("key").to_vec();
    let content = plain_key(visit, &key).await.map(|stored| {
        let Some(kv) = stored else { return html! { p.empty.card { "This key does not exist." } } };
        html! {
            (value::show(visit, &kv))
            form.editor method="post" action=(visit.own_link()) {
                input type="hidden" name="revision" value=(kv.mod_revision);
                (buttons(visit, html! { button.primary.danger { "Delete this key" } }, &key_page(&key)))
            }
        }
    });
    let title = format!("Delete {}", printable(&key));
    // What the page refuses to do, its command must not offer.
    let command = if content.is_ok() {
        kvctl(format!("del{}", key_words(&key, false)))
    } else {
        String::new()
    };
    Page { top: heading(&title, failure), title, content, command }
}

pub(super) async fn delete(visit: &mut Visit<'_>, sent: &Query) -> Reply {
    let key = visit.query.bytes("key").to_vec();
    match write(visit, &key, sent, None).await {
        Ok(()) => Reply::Redirect(key_page(&key)),
        Err(failure) => Reply::Rejected(Box::new(confirmation(visit, Some(failure)).await)),
    }
}

fn heading(title: &str, failure: Option<Failure>) -> Markup {
    html! { h1 { (title) } @if let Some(failure) = failure { (layout::problem(failure)) } }
}

fn buttons(visit: &Visit<'_>, submit: Markup, back: &Link) -> Markup {
    html! { @if visit.console.allows_writes { p { (submit) " " a.button href=(back) { "Cancel" } } } @else { (layout::read_only_note()) } }
}

/// Without a value, it deletes the key.
async fn write(
    visit: &mut Visit<'_>,
    key: &[u8],
    sent: &Query,
    value: Option<Vec<u8>>,
) -> Result<(), Failure> {
    let stored = plain_key(visit, key).await?;
    let revision = sent
        .number("revision")
        .ok_or_else(|| Failure::bad_arguments("the form has no revision"))?;

    let replaced = stored.filter(|kv| kv.mod_revision == revision);
    if let Some((old, new)) = replaced.zip(value.as_ref())
        && !sent.has("invalid-json")
    {
        check_json(&old.value, new)?;
    }
    write_if_unchanged(visit.session().await?, key, revision, value).await?;
    Ok(())
}

async fn plain_key(visit: &mut Visit<'_>, key: &[u8]) -> Result<Option<KeyValue>, Failure> {
    let stored = visit.get(key).await?;
    match value::is_plain(visit, key, stored.as_ref()) {
        true => Ok(stored),
        false => Err(Failure::bad_arguments(
            "this key belongs to Kubernetes; change it with kubectl, or with 'kvctl kube edit'",
        )),
    }
}

/// A browser would change any other value just by showing it in a form.
fn editable(kv: &KeyValue) -> Result<&str, Failure> {
    let text =
        as_text(&kv.value).filter(|text| !text.contains('\r') && text.len() <= TEXT_BYTES_MAX);
    text.ok_or_else(|| Failure::bad_arguments("only text of up to 256 KiB without carriage returns can be edited here; use 'kvctl put'"))
}

fn key_page(key: &[u8]) -> Link {
    Link::to("/key").with("key", key)
}
