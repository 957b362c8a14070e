//! The pages of the console, by their paths.

mod cluster;
mod deleted;
mod edit;
mod key;
mod keys;
mod objects;
mod permitted;
mod revision;
mod timeline;
mod undo;

use super::layout::Page;
use super::query::{Link, Query};
use super::visit::Visit;

pub(super) const PATHS: [&str; 10] = [
    "/",
    "/key",
    "/edit",
    "/delete",
    "/changes",
    "/revision",
    "/undo",
    "/kubernetes",
    "/deleted",
    "/cluster",
];

/// Number of rows on a page.
const ROWS_MAX: usize = 100;

pub(super) enum Reply {
    Page(Box<Page>),
    /// The page of a form that was not written.
    Rejected(Box<Page>),
    Redirect(Link),
}

impl From<Page> for Reply {
    fn from(page: Page) -> Self {
        Self::Page(Box::new(page))
    }
}

/// `form` is the body of a POST. The server passes one only if writes are allowed.
pub(super) async fn route(visit: &mut Visit<'_>, form: Option<Query>) -> Reply {
    let is_read = form.is_none();
    match dispatch(visit, form).await {
        Reply::Page(page) if is_read => permitted::offer_own_keys(visit, *page).await,
        reply => reply,
    }
}

async fn dispatch(visit: &mut Visit<'_>, form: Option<Query>) -> Reply {
    match (visit.path, form) {
        ("/edit", Some(form)) => edit::save(visit, &form).await,
        ("/delete", Some(form)) => edit::delete(visit, &form).await,
        ("/edit", None) => edit::editor(visit).await,
        ("/delete", None) => edit::confirmation(visit, None).await.into(),
        ("/undo", form) => undo::page(visit, form).await.into(),
        ("/key", _) => key::page(visit).await.into(),
        ("/changes", _) => timeline::page(visit).await.into(),
        ("/revision", _) => revision::page(visit).await.into(),
        ("/kubernetes", _) => objects::page(visit).await.into(),
        ("/deleted", _) => deleted::page(visit).await.into(),
        ("/cluster", _) => cluster::page(visit).await.into(),
        _ => keys::page(visit).await.into(),
    }
}
