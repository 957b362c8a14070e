//! Commands that change users, roles and permissions, by etcd's rules.

use std::sync::Arc;

use proto::authpb::{Permission, Role, User, UserAddOptions};
use proto::etcdserverpb as pb;
use proto::internal::{IssueToken, NewPassword, NewUser, command::Op};

use super::{Auth, AuthCell, ROOT};
use crate::Refusal;

type AuthResult = Result<(), Refusal>;

impl AuthCell {
    /// Applies a command about users or roles; `None` if it is about something else.
    pub(crate) fn apply(&self, op: &Op) -> Option<AuthResult> {
        if let Op::IssueToken(request) = op {
            return Some(self.load().check_token_user(request));
        }
        let mut next = Auth::clone(&self.load());
        let result = match op {
            Op::AuthEnable(_) => next.enable(),
            Op::AuthDisable(_) => next.disable(),
            Op::UserAdd(request) => next.add_user(request),
            Op::UserDelete(request) => next.delete_user(request),
            Op::UserChangePassword(request) => next.change_password(request),
            Op::UserGrantRole(request) => next.grant_role(request),
            Op::UserRevokeRole(request) => next.revoke_role(request),
            Op::RoleAdd(request) => next.add_role(request),
            Op::RoleDelete(request) => next.delete_role(request),
            Op::RoleGrantPermission(request) => next.grant_permission(request),
            Op::RoleRevokePermission(request) => next.revoke_permission(request),
            _ => return None,
        };
        if result.is_ok() {
            self.replace(next);
        }
        Some(result)
    }
}

impl Auth {
    /// Raises the auth revision, so that commands are refused whose user was identified before the
    /// change.
    fn raise_revision(&mut self) -> AuthResult {
        self.revision += 1;
        Ok(())
    }

    fn enable(&mut self) -> AuthResult {
        if self.enabled {
            return Ok(());
        }
        self.user(ROOT).ok_or(Refusal::RootUserMissing)?;
        if !self.has_role(ROOT, ROOT) {
            return Err(Refusal::RootRoleMissing);
        }
        self.enabled = true;
        Ok(())
    }

    fn disable(&mut self) -> AuthResult {
        if !self.enabled {
            return Ok(());
        }
        self.enabled = false;
        self.raise_revision()
    }

    fn check_token_user(&self, request: &IssueToken) -> AuthResult {
        if !self.enabled {
            return Err(Refusal::AuthNotEnabled);
        }
        match self.user(&request.user) {
            Some(user) if !has_no_password(user) => Ok(()),
            _ => Err(Refusal::AuthFailed),
        }
    }

    fn known_user(&self, name: &str) -> Result<User, Refusal> {
        self.user(name).cloned().ok_or(Refusal::UserNotFound)
    }

    fn known_role(&self, name: &str) -> Result<Role, Refusal> {
        self.role(name).cloned().ok_or(Refusal::RoleNotFound)
    }

    fn put_user(&mut self, name: &str, user: User) -> AuthResult {
        self.users.insert(name.to_owned(), Arc::new(user));
        self.raise_revision()
    }

    fn put_role(&mut self, name: &str, role: Role) -> AuthResult {
        self.roles.insert(name.to_owned(), Arc::new(role));
        self.raise_revision()
    }

    fn add_user(&mut self, request: &NewUser) -> AuthResult {
        if request.name.is_empty() {
            return Err(Refusal::UserEmpty);
        }
        if self.user(&request.name).is_some() {
            return Err(Refusal::UserExists);
        }
        let user = User {
            name: request.name.clone().into(),
            password: request.password_hash.clone(),
            roles: Vec::new(),
            options: Some(UserAddOptions { no_password: request.no_password }),
        };
        self.put_user(&request.name, user)
    }

    fn delete_user(&mut self, request: &pb::AuthUserDeleteRequest) -> AuthResult {
        if self.enabled && request.name == ROOT {
            return Err(Refusal::InvalidAuthManagement);
        }
        self.users.remove(&request.name).ok_or(Refusal::UserNotFound)?;
        self.raise_revision()
    }

    fn change_password(&mut self, request: &NewPassword) -> AuthResult {
        let mut user = self.known_user(&request.name)?;
        user.password = match has_no_password(&user) {
            true => Vec::new(),
            false => request.password_hash.clone(),
        };
        self.put_user(&request.name, user)
    }

    /// The role `root` can be granted even if it does not exist.
    fn grant_role(&mut self, request: &pb::AuthUserGrantRoleRequest) -> AuthResult {
        let mut user = self.known_user(&request.user)?;
        if request.role != ROOT {
            self.known_role(&request.role)?;
        }
        if user.roles.contains(&request.role) {
            return Ok(());
        }
        user.roles.push(request.role.clone());
        user.roles.sort();
        self.put_user(&request.user, user)
    }

    fn revoke_role(&mut self, request: &pb::AuthUserRevokeRoleRequest) -> AuthResult {
        if self.enabled && request.name == ROOT && request.role == ROOT {
            return Err(Refusal::InvalidAuthManagement);
        }
        let mut user = self.known_user(&request.name)?;
        if !user.roles.contains(&request.role) {
            return Err(Refusal::RoleNotGranted);
        }
        user.roles.retain(|role| *role != request.role);
        self.put_user(&request.name, user)
    }

    fn add_role(&mut self, request: &pb::AuthRoleAddRequest) -> AuthResult {
        if request.name.is_empty() {
            return Err(Refusal::RoleEmpty);
        }
        if self.role(&request.name).is_some() {
            return Err(Refusal::RoleExists);
        }
        let name = request.name.clone().into();
        self.put_role(&request.name, Role { name, key_permission: Vec::new() })
    }

    fn delete_role(&mut self, request: &pb::AuthRoleDeleteRequest) -> AuthResult {
        if self.enabled && request.role == ROOT {
            return Err(Refusal::InvalidAuthManagement);
        }
        self.roles.remove(&request.role).ok_or(Refusal::RoleNotFound)?;
        for user in self.users.values_mut().filter(|user| user.roles.contains(&request.role)) {
            Arc::make_mut(user).roles.retain(|role| *role != request.role);
        }
        self.raise_revision()
    }

    /// Replaces a permission for the same keys, so that permissions can also be reduced.
    fn grant_permission(&mut self, request: &pb::AuthRoleGrantPermissionRequest) -> AuthResult {
        let granted = request.perm.as_ref().ok_or(Refusal::PermissionNotGiven)?;
        if !is_range(granted) {
            return Err(Refusal::InvalidAuthManagement);
        }
        let mut role = self.known_role(&request.name)?;
        let permissions = &mut role.key_permission;
        let same_keys = |permission: &&mut Permission| {
            permission.key == granted.key && permission.range_end == granted.range_end
        };
        match permissions.iter_mut().find(same_keys) {
            Some(permission) => permission.perm_type = granted.perm_type,
            None => {
                let at = permissions.partition_point(|permission| permission.key <= granted.key);
                permissions.insert(at, granted.clone());
            }
        }
        self.put_role(&request.name, role)
    }

    fn revoke_permission(&mut self, request: &pb::AuthRoleRevokePermissionRequest) -> AuthResult {
        let mut role = self.known_role(&request.role)?;
        let before = role.key_permission.len();
        role.key_permission.retain(|permission| {
            permission.key != request.key || permission.range_end != request.range_end
        });
        if role.key_permission.len() == before {
            return Err(Refusal::PermissionNotGranted);
        }
        self.put_role(&request.role, role)
    }
}

fn has_no_password(user: &User) -> bool {
    user.options.as_ref().is_some_and(|options| options.no_password)
}

/// True if the permission is for one key, for a range that has keys, or for all keys from one on.
fn is_range(permission: &Permission) -> bool {
    let (key, end) = (&permission.key, &permission.range_end);
    !key.is_empty() && (end.is_empty() || *end == [0] || key < end)
}
