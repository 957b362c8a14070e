//! `--dry-run`: finds out with reads what a command would do. If the server would reject the
//! command, the error has the same words.

use base::text;
use proto::etcdserverpb as pb;

use crate::failure::{Exit, Failure};
use crate::format::lease_id;
use crate::operations::delete_confirmation::DeletePreview;
use crate::print;
use crate::session::{CallKind, Session};

fn server_rejection(why: &str) -> Failure {
    Failure::server_error(Exit::Error, format!("etcdserver: {why}"))
}

pub(crate) async fn lease_revoke(session: &mut Session, id: i64) -> Result<(), Failure> {
    let request = pb::LeaseTimeToLiveRequest { id, keys: true };
    let call = session
        .call(CallKind::Read, |to| async move { to.lease().lease_time_to_live(request).await });
    let lease = call.await?;
    if lease.ttl < 0 {
        return Err(server_rejection("requested lease not found"));
    }
    let id = lease_id(id);
    print::line(&match lease.keys.as_slice() {
        [] => format!("would revoke lease {id}, which has no keys"),
        keys => DeletePreview::new(keys).describe(&format!("would revoke lease {id}, and delete")),
    })
}

pub(crate) async fn compaction(session: &mut Session, revision: i64) -> Result<(), Failure> {
    if revision < 0 {
        return Err(server_rejection("mvcc: required revision has been compacted"));
    }
    // A compaction must be after the last one, and a read may be at it, so a read one revision
    // earlier has the same lower limit. The minimum is 1, because a read at 0 is at the newest
    // revision.
    let request = pb::RangeRequest {
        key: vec![0],
        revision: revision.saturating_sub(1).max(1),
        count_only: true,
        ..pb::RangeRequest::default()
    };
    let newest = session.range(request).await?.header.map_or(0, |header| header.revision);
    if revision > newest {
        return Err(server_rejection("mvcc: required revision is a future revision"));
    }
    print::line(&format!("would compact all revisions before {revision}; the newest is {newest}"))
}

pub(crate) async fn member_remove(session: &mut Session, id: u64) -> Result<(), Failure> {
    let members = session.members(true).await?.members;
    let Some(member) = members.iter().find(|member| member.id == id) else {
        return Err(server_rejection("member not found"));
    };
    let name = if member.name.is_empty() { "never started" } else { &member.name };
    let what = format!("would remove member {id:x} ({name}, {})", member.peer_ur_ls.join(","));
    let what = text::printable(what);
    let left = members.iter().filter(|of| of.id != id && !of.is_learner).count();
    print::line(&match (member.is_learner, left) {
        (true, _) => format!("{what}, a learner, which does not change the quorum"),
        (false, 0) => format!("{what}, the last voting member"),
        (false, left) => {
            format!("{what}; of the remaining {left} voting members, {} must run", left / 2 + 1)
        }
    })
}

async fn is_auth_enabled(session: &mut Session) -> Result<bool, Failure> {
    let request = pb::AuthStatusRequest {};
    let call =
        session.call(CallKind::Read, |to| async move { to.auth().auth_status(request).await });
    Ok(call.await?.enabled)
}

async fn users(session: &mut Session) -> Result<Vec<String>, Failure> {
    let request = pb::AuthUserListRequest {};
    let call = session.call(CallKind::Read, |to| async move { to.auth().user_list(request).await });
    Ok(call.await?.users)
}

async fn roles_of(session: &mut Session, name: &str) -> Result<Vec<String>, Failure> {
    let make = || pb::AuthUserGetRequest { name: name.to_owned() };
    let call = session.call(CallKind::Read, |to| async move { to.auth().user_get(make()).await });
    Ok(call.await?.roles)
}

fn list(names: &[String]) -> String {
    if names.is_empty() { "none".to_owned() } else { text::printable(names.join(", ")) }
}

pub(crate) async fn user_delete(session: &mut Session, name: &str) -> Result<(), Failure> {
    if name == "root" && is_auth_enabled(session).await? {
        return Err(server_rejection("invalid auth management"));
    }
    let roles = roles_of(session, name).await?;
    let name = text::printable(name);
    print::line(&format!("would delete user {name}; roles of that user: {}", list(&roles)))
}

pub(crate) async fn role_delete(session: &mut Session, role: &str) -> Result<(), Failure> {
    if role == "root" && is_auth_enabled(session).await? {
        return Err(server_rejection("invalid auth management"));
    }
    let make = || pb::AuthRoleGetRequest { role: role.to_owned() };
    session.call(CallKind::Read, |to| async move { to.auth().role_get(make()).await }).await?;
    let mut holders = Vec::new();
    for user in users(session).await? {
        if roles_of(session, &user).await?.iter().any(|of| of == role) {
            holders.push(user);
        }
    }
    let role = text::printable(role);
    print::line(&format!("would delete role {role}; users who have it: {}", list(&holders)))
}

pub(crate) async fn auth_enable(session: &mut Session) -> Result<(), Failure> {
    let users = users(session).await?;
    if !users.iter().any(|user| user == "root") {
        return Err(server_rejection("root user does not exist"));
    }
    print::line(&format!("would enable authentication for these users: {}", list(&users)))
}

pub(crate) async fn auth_disable(session: &mut Session) -> Result<(), Failure> {
    print::line(match is_auth_enabled(session).await? {
        true => "would disable authentication: all clients get full access",
        false => "would change nothing: authentication is disabled already",
    })
}
