//! Creates, edits and deletes plain keys. Each write is guarded by the revision that its page has shown.

use base::suggest::kvctl;
use base::text::printable;
use maud::{Markup, html};
use proto::KeyValue;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};

use super::Reply;
use crate::cmd::ui::layout::{self, Page, key_words, word};
use crate::cmd::ui::query::{Link, Query};
use crate::cmd::ui::value::{self, TEXT_BYTES_MAX};
use crate::cmd::ui::visit::Visit;
use crate::failure::Failure;
use crate::format::changes::as_text;
use crate::operations::plan::unchanged_since;
use crate::session::CallKind;

/// `rejected` is a form that could not be saved, with the reason. The editor keeps its text.
pub(super) async fn editor(visit: &mut Visit<'_>, rejected: Option<(&Query, Failure)>) -> Page {
    let key = visit.query.bytes("key").to_vec();
    let (form, failure) = rejected.unzip();
    let content = async {
        let stored = if key.is_empty() { Ok(None) } else { plain_key(visit, &key).await };
        let (stored, text, revision) = match (stored, form) {
            (Err(_), Some(form)) => {
                (None, form.text("value").into_owned(), form.number("revision"))
            }
            (stored, _) => {
                let stored = stored?;
                let text = match form {
                    Some(form) => form.text("value").into_owned(),
                    None => {
                        stored.as_ref().map(editable).transpose()?.unwrap_or_default().to_owned()
                    }
                };
                let revision = stored.as_ref().map(|kv| kv.mod_revision);
                (stored, text, revision)
            }
        };
        let name = form.map_or(visit.query.text("prefix"), |form| form.text("key"));
        let back = if key.is_empty() {
            Link::to("/").with("prefix", visit.query.bytes("prefix"))
        } else {
            key_page(&key)
        };
        Ok(html! {
            @if let Some(kv) = stored.as_ref().filter(|_| form.is_some()) { h2 { "Stored value" } (value::show(visit, kv)) }
            form.editor method="post" action=(visit.own_link()) {
                input type="hidden" name="revision" value=(revision.unwrap_or(0));
                @if key.is_empty() { label { "Key" input name="key" value=(name) required autofocus; } }
                // HTML drops a line break at the very beginning of the element.
                label { "Value" textarea name="value" rows="16" spellcheck="false" autofocus[!key.is_empty()] { "\n" (text) } }
                (buttons(visit, html! { button.primary { "Save" } }, &back))
            }
        })
    };
    let content = content.await;
    let title =
        if key.is_empty() { "New key".to_owned() } else { format!("Edit {}", printable(&key)) };
    let top =
        html! { h1 { (title) } @if let Some(failure) = failure { (layout::problem(failure)) } };
    let command = kvctl(format!(
        "put -- {} <VALUE>",
        if key.is_empty() { "<KEY>".to_owned() } else { word(&key) }
    ));
    Page { title, top, content, command }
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
    let top =
        html! { h1 { (title) } @if let Some(failure) = failure { (layout::problem(failure)) } };
    Page { title, top, content, command: kvctl(format!("del{}", key_words(&key, false))) }
}

fn buttons(visit: &Visit<'_>, submit: Markup, back: &Link) -> Markup {
    html! { @if visit.console.allows_writes { p { (submit) " " a.button href=(back) { "Cancel" } } } @else { (layout::read_only_note()) } }
}

pub(super) async fn save(visit: &mut Visit<'_>, form: &Query) -> Reply {
    let key =
        if visit.query.has("key") { visit.query.bytes("key") } else { form.bytes("key") }.to_vec();
    // Browsers send every line break as CR LF.
    let value = form.text("value").replace("\r\n", "\n").into_bytes();
    let ignore_lease = form.number("revision").is_some_and(|revision| revision > 0);
    let put = PutRequest { key: key.clone(), value, ignore_lease, ..Default::default() };
    match write(visit, &key, form, Request::RequestPut(put)).await {
        Ok(()) => Reply::Redirect(key_page(&key)),
        Err(failure) => Reply::Rejected(Box::new(editor(visit, Some((form, failure))).await)),
    }
}

pub(super) async fn delete(visit: &mut Visit<'_>, form: &Query) -> Reply {
    let key = visit.query.bytes("key").to_vec();
    let deletion = DeleteRangeRequest { key: key.clone(), ..Default::default() };
    match write(visit, &key, form, Request::RequestDeleteRange(deletion)).await {
        Ok(()) => Reply::Redirect(key_page(&key)),
        Err(failure) => Reply::Rejected(Box::new(confirmation(visit, Some(failure)).await)),
    }
}

async fn write(
    visit: &mut Visit<'_>,
    key: &[u8],
    form: &Query,
    request: Request,
) -> Result<(), Failure> {
    plain_key(visit, key).await?;
    let revision = form
        .number("revision")
        .ok_or_else(|| Failure::bad_arguments("the form has no revision"))?;
    let success = vec![RequestOp { request: Some(request) }];
    let txn =
        TxnRequest { compare: vec![unchanged_since(key, revision)], success, failure: Vec::new() };
    let call = visit.session().await?.call(CallKind::Write, |to| {
        let txn = txn.clone();
        async move { to.kv().txn(txn).await }
    });
    match (call.await?.succeeded, revision) {
        (true, _) => Ok(()),
        (false, 0) => {
            Err(Failure::bad_arguments("this key exists already, so nothing was written"))
        }
        (false, _) => Err(Failure::bad_arguments(
            "the key has changed since you opened it, so nothing was written; check it, and submit again",
        )),
    }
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
