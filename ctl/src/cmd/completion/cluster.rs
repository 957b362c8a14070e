//! Completion candidates from the cluster, as far as it returns them within 700 ms.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use proto::etcdserverpb as pb;

use crate::format::lease_id;
use crate::keys::prefix_end;
use crate::options::contexts::{Context, Contexts};
use crate::options::{GlobalArgs, Options};
use crate::session::{CallKind, Session};

/// Time limit of the cluster's answer: the user has pressed a key and waits.
const CLUSTER_TIMEOUT: Duration = Duration::from_millis(700);
/// Limits the keys and leases that are offered. More would scroll off the screen.
const CANDIDATES_MAX: usize = 200;
/// Maximum number of keys in one response.
const KEYS_PER_REQUEST: i64 = 100;

/// Kind of value that an argument takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ArgumentKind {
    Key,
    Member,
    Endpoint,
    Lease,
    User,
    Role,
    Permission,
    Context,
    Format,
    /// A value without candidates, because only the user can choose it.
    Other,
}

/// Returns the candidates of a kind that begin with `current`, each with a description. Members
/// match by name, too, since commands take their IDs.
pub(super) fn find_candidates(
    globals: &GlobalArgs,
    kind: ArgumentKind,
    current: &OsStr,
) -> Vec<(String, String)> {
    let mut found =
        local_candidates(kind).unwrap_or_else(|| cluster_candidates(globals, kind, current));
    let current = current.to_string_lossy();
    found.retain(|(value, help)| {
        let is_named =
            kind == ArgumentKind::Member && !current.is_empty() && help.starts_with(&*current);
        value.starts_with(&*current) || is_named
    });
    found
}

/// Candidates that do not need a request to a server.
fn local_candidates(kind: ArgumentKind) -> Option<Vec<(String, String)>> {
    let plain = |value: &str| (value.to_owned(), String::new());
    Some(match kind {
        ArgumentKind::Permission => ["read", "write", "readwrite"].map(plain).into(),
        ArgumentKind::Format => ["simple", "fields", "json", "protobuf", "table"].map(plain).into(),
        ArgumentKind::Context => {
            let contexts = Contexts::read().unwrap_or_default().contexts;
            let endpoints =
                |context: Context| context.get("endpoints").cloned().unwrap_or_default();
            contexts.into_iter().map(|(name, context)| (name, endpoints(context))).collect()
        }
        _ => return None,
    })
}

fn cluster_candidates(
    globals: &GlobalArgs,
    kind: ArgumentKind,
    current: &OsStr,
) -> Vec<(String, String)> {
    let mut found = Vec::new();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let (Ok(runtime), Ok(options)) = (runtime, globals.resolve()) else { return found };
    let collecting = collect(options, kind, current.as_bytes(), &mut found);
    // After a timeout, the candidates found until then are returned.
    let _ = runtime.block_on(async { tokio::time::timeout(CLUSTER_TIMEOUT, collecting).await });
    runtime.shutdown_background();
    found
}

async fn collect(
    options: Options,
    kind: ArgumentKind,
    current: &[u8],
    found: &mut Vec<(String, String)>,
) -> Option<()> {
    let plain = |value: String| (value, String::new());
    let mut session = Session::reach(options).await.ok()?;
    match kind {
        ArgumentKind::Key => keys(&session, current, found).await?,
        ArgumentKind::Member => {
            let list = session.members(false).await.ok()?.members;
            found.extend(list.into_iter().map(|member| (format!("{:x}", member.id), member.name)));
        }
        ArgumentKind::Endpoint => {
            let list = session.members(false).await.ok()?.members;
            found.extend(list.into_iter().flat_map(|member| {
                let name = member.name;
                member.client_ur_ls.into_iter().map(move |url| (url, name.clone()))
            }));
        }
        ArgumentKind::Lease => {
            let request = pb::LeaseLeasesRequest {};
            let list = session
                .call(CallKind::Read, |to| async move { to.lease().lease_leases(request).await });
            let leases = list.await.ok()?.leases.into_iter().take(CANDIDATES_MAX);
            found.extend(leases.map(|lease| plain(lease_id(lease.id))));
        }
        ArgumentKind::User => {
            let request = pb::AuthUserListRequest {};
            let list = session
                .call(CallKind::Read, |to| async move { to.auth().user_list(request).await });
            found.extend(list.await.ok()?.users.into_iter().map(plain));
        }
        ArgumentKind::Role => {
            let request = pb::AuthRoleListRequest {};
            let list = session
                .call(CallKind::Read, |to| async move { to.auth().role_list(request).await });
            found.extend(list.await.ok()?.roles.into_iter().map(plain));
        }
        ArgumentKind::Permission
        | ArgumentKind::Context
        | ArgumentKind::Format
        | ArgumentKind::Other => {}
    }
    Some(())
}

/// Finds the keys that begin with `begin`, and cuts each behind its next slash, as a shell shows
/// files. A new request skips all keys below a level that was found. Any member may answer from its
/// local data.
async fn keys(session: &Session, begin: &[u8], found: &mut Vec<(String, String)>) -> Option<()> {
    let end = if begin.is_empty() { b"\0".to_vec() } else { prefix_end(begin) };
    let mut from = if begin.is_empty() { b"\0".to_vec() } else { begin.to_vec() };
    let mut seen = BTreeSet::new();
    while found.len() < CANDIDATES_MAX {
        let request = pb::RangeRequest {
            key: from,
            range_end: end.clone(),
            limit: KEYS_PER_REQUEST,
            keys_only: true,
            serializable: true,
            ..pb::RangeRequest::default()
        };
        let answer = session.connection().kv().range(request).await.ok()?.into_inner();
        let mut last = Vec::new();
        for kv in &answer.kvs {
            last = level(&kv.parse().ok()?.key, begin.len()).to_vec();
            // A shell can only insert text without control characters.
            let text = String::from_utf8(last.clone()).ok();
            let text = text.filter(|text| !text.contains(char::is_control));
            if seen.insert(last.clone()) {
                found.extend(text.map(|text| (text, String::new())));
            }
        }
        if !answer.more || last.is_empty() {
            break;
        }
        from = match last.last() {
            Some(b'/') => prefix_end(&last),
            _ => [&last[..], b"\0"].concat(),
        };
    }
    Some(())
}

/// Cuts a key behind the first slash that follows the typed part. A slash at the very beginning is
/// no separator.
fn level(key: &[u8], typed: usize) -> &[u8] {
    let from = typed.max(1).min(key.len());
    match key[from..].iter().position(|byte| *byte == b'/') {
        Some(at) => &key[..=from + at],
        None => key,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn completed_keys_end_at_the_next_slash() {
        let cases: [(&[u8], usize, &[u8]); 7] = [
            (b"/registry/pods/a", 0, b"/registry/"),
            (b"/registry/pods/a", 1, b"/registry/"),
            (b"/registry/pods/a", 9, b"/registry/"),
            (b"/registry/pods/a", 10, b"/registry/pods/"),
            (b"/registry/pods/a", 15, b"/registry/pods/a"),
            (b"name", 2, b"name"),
            (b"", 0, b""),
        ];
        for (key, typed, expected) in cases {
            assert_eq!(level(key, typed), expected, "{key:?} {typed}");
        }
    }
}
