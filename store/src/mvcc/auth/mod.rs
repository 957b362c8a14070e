//! Auth: users, the roles they have, and the keys that roles may read and write.
//!
//! A change makes a new [`Auth`]; readers keep the old one. Only the apply thread makes changes.
//! Each change except enabling auth raises the **auth revision**. A client's command has the auth
//! revision at which its user was identified ([`Caller`]). If it accesses keys, it is refused if
//! users or roles have changed since then, so that no command is applied with permissions that were
//! revoked.
//!
//! ```text
//!  permissions  the permissions that a request needs: the only list of all fields that access keys,
//!               and the keys that a user may access: the union of the permissions of its roles
//!  change       the commands that change users, roles and permissions
//!  rows         how users and roles are stored: rows of the engine, buckets of a snapshot file
//! ```
//! While auth is disabled, nothing is checked. Users with the role `root` may do everything.

mod change;
mod permissions;
mod rows;

#[cfg(test)]
mod tests;

pub use permissions::Need;

pub(crate) use rows::{StoredAuth, put_rows, restore, surplus_rows};

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use proto::authpb::{Role, User};
use proto::internal::Caller;

use super::Store;
use crate::Refusal;
use permissions::{KeyPermissions, Ranges};

/// Name of the administrator, and of the role that permits everything.
pub const ROOT: &str = "root";

/// Returns the first key of a lease that is not before the given key.
type NextLeaseKey<'f> = &'f dyn Fn(i64, &[u8]) -> Option<Vec<u8>>;

/// Users and roles at one moment.
#[derive(Debug)]
pub struct Auth {
    enabled: bool,
    revision: u64,
    users: BTreeMap<String, Arc<User>>,
    roles: BTreeMap<String, Arc<Role>>,
    /// The keys that each list of roles permits, computed when they are first needed.
    key_permissions: Mutex<BTreeMap<Vec<String>, Arc<KeyPermissions>>>,
}

impl Default for Auth {
    fn default() -> Self {
        let (users, roles, key_permissions) = Default::default();
        Self { enabled: false, revision: 1, users, roles, key_permissions }
    }
}

/// Copies the state in order to change it. The computed permissions are not copied.
impl Clone for Auth {
    fn clone(&self) -> Self {
        let Self { enabled, revision, users, roles, .. } = self;
        let (enabled, revision) = (*enabled, *revision);
        let (users, roles) = (users.clone(), roles.clone());
        Self { enabled, revision, users, roles, key_permissions: Mutex::default() }
    }
}

impl PartialEq for Auth {
    fn eq(&self, other: &Self) -> bool {
        (self.enabled, self.revision) == (other.enabled, other.revision)
            && (&self.users, &self.roles) == (&other.users, &other.roles)
    }
}

impl Auth {
    pub fn enabled(&self) -> bool {
        self.enabled
    }

    pub fn revision(&self) -> u64 {
        self.revision
    }

    pub fn user(&self, name: &str) -> Option<&User> {
        self.users.get(name).map(|user| &**user)
    }

    /// Names of all users, sorted.
    pub fn user_names(&self) -> impl Iterator<Item = &str> {
        self.users.keys().map(String::as_str)
    }

    pub fn role(&self, name: &str) -> Option<&Role> {
        self.roles.get(name).map(|role| &**role)
    }

    /// Names of all roles, sorted.
    pub fn role_names(&self) -> impl Iterator<Item = &str> {
        self.roles.keys().map(String::as_str)
    }

    pub fn has_role(&self, user: &str, role: &str) -> bool {
        self.user(user).is_some_and(|user| user.roles.iter().any(|name| name == role))
    }

    /// Checks that the caller may do everything.
    pub fn check_root(&self, caller: &Caller) -> Result<(), Refusal> {
        if !self.enabled {
            return Ok(());
        }
        if caller.user.is_empty() {
            return Err(Refusal::UserEmpty);
        }
        match self.user(&caller.user) {
            None => Err(Refusal::UserNotFound),
            Some(_) if self.has_role(&caller.user, ROOT) => Ok(()),
            Some(_) => Err(Refusal::PermissionDenied),
        }
    }

    /// Checks that the caller has all permissions that a request needs.
    fn check(
        &self,
        caller: &Caller,
        needs: &[Need<'_>],
        next_key: NextLeaseKey<'_>,
    ) -> Result<(), Refusal> {
        if !self.enabled {
            return Ok(());
        }
        let mut checked_leases = BTreeSet::new();
        for need in needs {
            match need {
                Need::Root => self.check_root(caller)?,
                Need::Read { key, end } => self.check_keys(caller, key, end, |it| &it.read)?,
                Need::Write { key, end } => self.check_keys(caller, key, end, |it| &it.write)?,
                Need::ReadKeysOf(lease) => {
                    self.check_leased(caller, next_key, *lease, |it| &it.read)?;
                }
                Need::WriteKeysOf(lease) if !checked_leases.insert(*lease) => {}
                Need::WriteKeysOf(lease) => {
                    self.check_leased(caller, next_key, *lease, |it| &it.write)?;
                }
            }
        }
        Ok(())
    }

    fn check_leased(
        &self,
        caller: &Caller,
        next_key: NextLeaseKey<'_>,
        lease: i64,
        permitted: fn(&KeyPermissions) -> &Ranges,
    ) -> Result<(), Refusal> {
        // As in etcd, the auth revision of root is not checked here.
        if self.check_root(caller).is_ok() {
            return Ok(());
        }
        // A lease may have millions of keys. One of them is checked for each permitted range.
        let mut next = next_key(lease, b"");
        while let Some(key) = next {
            self.check_keys(caller, &key, b"", permitted)?;
            let permissions = self.key_permissions_of(&caller.user);
            next = permitted(&permissions).end_after(&key).and_then(|end| next_key(lease, end));
        }
        Ok(())
    }

    fn check_keys(
        &self,
        caller: &Caller,
        key: &[u8],
        end: &[u8],
        permitted: fn(&KeyPermissions) -> &Ranges,
    ) -> Result<(), Refusal> {
        if caller.auth_revision == 0 {
            return Err(Refusal::UserEmpty);
        }
        if caller.auth_revision < self.revision {
            return Err(Refusal::OldAuthRevision);
        }
        if self.user(&caller.user).is_none() {
            return Err(Refusal::PermissionDenied);
        }
        let allowed = self.has_role(&caller.user, ROOT)
            || permitted(&self.key_permissions_of(&caller.user)).contains_range(key, end);
        allowed.then_some(()).ok_or(Refusal::PermissionDenied)
    }

    fn key_permissions_of(&self, name: &str) -> Arc<KeyPermissions> {
        let roles = self.user(name).map_or(&[][..], |user| &user.roles);
        let mut cache = self.key_permissions.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(key_permissions) = cache.get(roles) {
            return key_permissions.clone();
        }
        let granted =
            roles.iter().filter_map(|role| self.role(role)).flat_map(|role| &role.key_permission);
        let key_permissions = Arc::new(KeyPermissions::of(granted));
        cache.insert(roles.to_vec(), key_permissions.clone());
        key_permissions
    }
}

/// The current state. `enabled` can be read without a lock, because every command reads it.
#[derive(Debug)]
pub(crate) struct AuthCell {
    enabled: AtomicBool,
    auth: RwLock<Arc<Auth>>,
}

impl AuthCell {
    pub(crate) fn new(auth: Arc<Auth>) -> Self {
        Self { enabled: AtomicBool::new(auth.enabled), auth: RwLock::new(auth) }
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.enabled.load(Ordering::Acquire)
    }

    pub(crate) fn load(&self) -> Arc<Auth> {
        self.auth.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn replace(&self, auth: Auth) {
        let enabled = auth.enabled;
        *self.auth.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(auth);
        self.enabled.store(enabled, Ordering::Release);
    }
}

impl Store {
    pub fn auth_enabled(&self) -> bool {
        self.auth.is_enabled()
    }

    /// The current users and roles.
    pub fn auth(&self) -> Arc<Auth> {
        self.auth.load()
    }

    /// Checks that a caller has all permissions that a request needs, by the given state of auth.
    pub fn check_needs(
        &self,
        auth: &Auth,
        caller: &Caller,
        needs: &[Need<'_>],
    ) -> Result<(), Refusal> {
        auth.check(caller, needs, &|lease, from| self.lease_keys_from(lease, from, 1)?.pop())
    }
}
