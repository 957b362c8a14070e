//! Steps that change users and roles, and turn authentication on and off.
//!
//! Names come from short lists, without regard to what exists, so etcd refuses some of the changes.

use anyhow::Result;
use proto::authpb::{Permission, UserAddOptions};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::kv_client::KvClient;
use rand::Rng;
use rand::rngs::StdRng;

use crate::takeover::plan::pick;
use crate::takeover::session::{AUTH_IS_OFF, ROOT, Session, login, put};

const USERS: [&str; 3] = ["app", "backup", "monitor"];
const ROLES: [&str; 2] = ["tenant", "auditor"];
/// A user without roles.
const GUEST: &str = "guest";
/// Every password that a user may have.
pub(in crate::takeover) const PASSWORDS: [&str; 3] = ["first", "second", ROOT];
const RANGES: [(&str, &str); 3] = [("key/0/", "key/00"), ("key/1/1", ""), ("key/3/", "\0")];

async fn add_user(session: &mut Session<'_>, name: &str, password: Option<&str>) -> Result<()> {
    let request = pb::AuthUserAddRequest {
        name: name.to_owned(),
        password: password.unwrap_or_default().to_owned(),
        options: Some(UserAddOptions { no_password: password.is_none() }),
        ..Default::default()
    };
    session.offer(async |it| it.auth.user_add(request.clone()).await).await
}

/// Creates a role, unless it exists, and grants it to a user.
async fn give_role(session: &mut Session<'_>, user: &str, role: &str) -> Result<()> {
    let add = pb::AuthRoleAddRequest { name: role.to_owned() };
    session.offer(async |it| it.auth.role_add(add.clone()).await).await?;

    let grant = pb::AuthUserGrantRoleRequest { user: user.to_owned(), role: role.to_owned() };
    session.offer(async |it| it.auth.user_grant_role(grant.clone()).await).await
}

pub(super) async fn change_users_and_roles(
    session: &mut Session<'_>,
    rng: &mut StdRng,
) -> Result<()> {
    for _ in 0..rng.random_range(4..10) {
        change_user(session, rng).await?;
        change_role(session, rng).await?;
    }
    Ok(())
}

async fn change_user(session: &mut Session<'_>, rng: &mut StdRng) -> Result<()> {
    let name = pick(rng, &USERS).to_owned();
    let role = pick(rng, &ROLES).to_owned();
    let password = pick(rng, &PASSWORDS).to_owned();
    match rng.random_range(0..8) {
        0 => {
            let request = pb::AuthUserDeleteRequest { name };
            session.offer(async |it| it.auth.user_delete(request.clone()).await).await
        }
        1 => {
            let request = pb::AuthUserRevokeRoleRequest { name, role };
            session.offer(async |it| it.auth.user_revoke_role(request.clone()).await).await
        }
        2 | 3 => {
            let request =
                pb::AuthUserChangePasswordRequest { name, password, ..Default::default() };
            session.offer(async |it| it.auth.user_change_password(request.clone()).await).await
        }
        _ => {
            add_user(session, &name, rng.random_bool(0.8).then_some(&password)).await?;
            give_role(session, &name, &role).await
        }
    }
}

async fn change_role(session: &mut Session<'_>, rng: &mut StdRng) -> Result<()> {
    let role = pick(rng, &ROLES).to_owned();
    let (start, end) = pick(rng, &RANGES);
    let key = Vec::from(start);
    let range_end = Vec::from(end);
    match rng.random_range(0..8) {
        0 => {
            let request = pb::AuthRoleDeleteRequest { role };
            session.offer(async |it| it.auth.role_delete(request.clone()).await).await
        }
        1 | 2 => {
            let request = pb::AuthRoleRevokePermissionRequest { role, key, range_end };
            session.offer(async |it| it.auth.role_revoke_permission(request.clone()).await).await
        }
        _ => {
            let perm = Some(Permission { perm_type: rng.random_range(0..3), key, range_end });
            let request = pb::AuthRoleGrantPermissionRequest { name: role, perm };
            session.offer(async |it| it.auth.role_grant_permission(request.clone()).await).await
        }
    }
}

pub(super) async fn enable(session: &mut Session<'_>) -> Result<()> {
    add_user(session, ROOT, Some(ROOT)).await?;
    give_role(session, ROOT, ROOT).await?;
    session.require(async |it| it.auth.auth_enable(pb::AuthEnableRequest {}).await).await?;
    Ok(())
}

pub(super) async fn disable(session: &mut Session<'_>) -> Result<()> {
    session.require(async |it| it.auth.auth_disable(pb::AuthDisableRequest {}).await).await?;
    Ok(())
}

/// Adds a user twice, and then sends requests that fail if authentication is on.
pub(super) async fn send_refused(session: &mut Session<'_>) -> Result<()> {
    let [password, wrong_password, _] = PASSWORDS;
    add_user(session, GUEST, Some(password)).await?;
    add_user(session, GUEST, Some(wrong_password)).await?;

    let wrong_login = login(GUEST, wrong_password);
    let logged_in =
        session.send(async |it| it.auth.authenticate(wrong_login.clone()).await).await?;
    if logged_in.is_err_and(|status| status.message() == AUTH_IS_OFF) {
        return Ok(());
    }

    let write = || put("forbidden", "");
    session.offer(async |it| KvClient::new(it.channel.clone()).put(write()).await).await?;
    session.offer(async |it| it.log_in(GUEST, password).await?.kv.put(write()).await).await?;

    let role = || pb::AuthRoleAddRequest { name: "forbidden".to_owned() };
    session.offer(async |it| it.log_in(GUEST, password).await?.auth.role_add(role()).await).await?;

    let root = || pb::AuthUserDeleteRequest { name: ROOT.to_owned() };
    session.offer(async |it| it.auth.user_delete(root()).await).await
}
