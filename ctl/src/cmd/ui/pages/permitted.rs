//! Leads a user who may read only some keys from a refused page to those keys.

use std::collections::BTreeSet;

use base::text::printable;
use maud::html;
use proto::authpb::permission::Type;
use proto::etcdserverpb::{AuthRoleGetRequest, AuthUserGetRequest};

use super::Reply;
use crate::cmd::ui::layout::Page;
use crate::cmd::ui::visit::Visit;
use crate::failure::{Failure, Kind};
use crate::keys::prefix_end;
use crate::session::CallKind;

/// The pages that ask for all keys unless they are given a prefix.
const WITH_PREFIX: [&str; 4] = ["/", "/changes", "/revision", "/undo"];

#[derive(Default)]
struct Readable {
    prefixes: BTreeSet<Vec<u8>>,
    keys: BTreeSet<Vec<u8>>,
}

/// Returns the page unchanged unless it was refused for lack of a permission.
pub(super) async fn offer_own_keys(visit: &mut Visit<'_>, page: Page) -> Reply {
    let is_refused =
        matches!(&page.content, Err(failure) if failure.kind == Kind::PermissionDenied);
    if !is_refused || !WITH_PREFIX.contains(&visit.path) {
        return page.into();
    }
    let Readable { prefixes, keys } = readable(visit).await.unwrap_or_default();
    let narrowed = |prefix: &[u8]| visit.own_link().without("key").with("prefix", prefix);

    let has_asked_for_all = !visit.query.has("prefix") && !visit.query.has("key");
    match (prefixes.len() + keys.len(), prefixes.first()) {
        (0, _) => return page.into(),
        (1, Some(only)) if has_asked_for_all => return Reply::Redirect(narrowed(only)),
        _ => {}
    }

    let choices = html! {
        p.note { "You do not have permission to read all of these keys. Choose from those that you can read:" }
        table.card.keys { tbody {
            @for prefix in &prefixes { tr { td { a.directory href=(narrowed(prefix)) { (printable(prefix)) } } } }
            @for key in &keys { tr { td { a.leaf href=(visit.link("/key").with("key", key)) { (printable(key)) } } } }
        } }
    };
    Page { content: Ok(choices), command: String::new(), ..page }.into()
}

/// Users may read their own roles.
async fn readable(visit: &mut Visit<'_>) -> Result<Readable, Failure> {
    let mut readable = Readable::default();
    let Some(name) = visit.options()?.user_name() else { return Ok(readable) };
    let session = visit.session().await?;
    let user = session.call(CallKind::Read, |to| {
        let request = AuthUserGetRequest { name: name.clone() };
        async move { to.auth().user_get(request).await }
    });

    for role in user.await?.roles {
        let granted = session.call(CallKind::Read, |to| {
            let request = AuthRoleGetRequest { role: role.clone() };
            async move { to.auth().role_get(request).await }
        });
        for permission in granted.await?.perm.into_iter().filter(|it| it.perm_type() != Type::Write)
        {
            if permission.range_end.is_empty() {
                readable.keys.insert(permission.key);
            } else if permission.range_end == prefix_end(&permission.key) {
                readable.prefixes.insert(permission.key);
            }
        }
    }
    Ok(readable)
}
