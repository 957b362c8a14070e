//! Storage of users and roles: in the engine as one message split into rows, in a snapshot file as
//! etcd's buckets.
//!
//! The message is small and changes rarely, so a checkpoint writes all of it if anything has
//! changed. Rows that a shorter message does not need have the highest numbers, and are removed
//! when the others are durable.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use prost::encoding::{decode_varint, encode_varint};
use proto::authpb::{Role, User};
use proto::internal::AuthState;

use super::Auth;
use crate::Fatal;
use crate::engine::{Reader, WriteBatch};
use crate::mvcc::persist::meta::Tables;
use crate::mvcc::persist::rows;

/// Maximum bytes of the message in one row. The row also has its key, a number and the checksum.
const ROW_BYTES: usize = 940;

const FLAGS: &str = "auth";
const USERS: &str = "authUsers";
const ROLES: &str = "authRoles";
const ENABLED: &[u8] = b"authEnabled";
const REVISION: &[u8] = b"authRevision";

fn row_key(number: u32) -> Bytes {
    let mut key = vec![rows::AUTH_ROWS];
    key.extend_from_slice(&number.to_be_bytes());
    key.into()
}

/// Adds all rows. Returns their number and approximate size.
pub(crate) fn put_rows(batch: &mut WriteBatch, auth: &Auth) -> (u32, usize) {
    let state = AuthState {
        enabled: auth.enabled,
        revision: auth.revision,
        users: auth.users.values().map(|user| User::clone(user)).collect(),
        roles: auth.roles.values().map(|role| Role::clone(role)).collect(),
    };
    let message = state.encode_to_vec();
    let pieces = message.chunks(ROW_BYTES);
    let count = pieces.len() as u32;
    for (number, piece) in (0..).zip(pieces) {
        let mut body = Vec::new();
        if number == 0 {
            encode_varint(count.into(), &mut body);
        }
        body.extend_from_slice(piece);
        rows::put_with_crc(batch, row_key(number), body);
    }
    (count, message.len())
}

/// Returns the keys of the rows that only an earlier state needed.
pub(crate) fn surplus_rows(numbers: Range<u32>) -> impl Iterator<Item = Bytes> {
    numbers.map(row_key)
}

/// Users and roles from the engine, and the number of rows that they have there.
pub(crate) struct StoredAuth {
    pub(crate) auth: Arc<Auth>,
    pub(crate) rows: u32,
}

pub(crate) fn restore(reader: &dyn Reader) -> Result<StoredAuth, Fatal> {
    let mut pieces = Vec::new();
    rows::scan(reader, (&[rows::AUTH_ROWS], &[rows::AUTH_ROWS + 1]), |key, row| {
        pieces.push(rows::check_crc(key, row)?.to_vec());
        Ok(ControlFlow::Continue(()))
    })?;
    let malformed = || Fatal::Engine("the rows of users and roles are malformed".into());
    let auth = match pieces.is_empty() {
        true => Auth::default(),
        false => decode_pieces(&pieces).ok_or_else(malformed)?,
    };
    Ok(StoredAuth { auth: Arc::new(auth), rows: pieces.len() as u32 })
}

fn decode_pieces(pieces: &[Vec<u8>]) -> Option<Auth> {
    let mut first = pieces.first()?.as_slice();
    let count = usize::try_from(decode_varint(&mut first).ok()?).ok()?;
    let rest = pieces.get(1..count)?;
    let message =
        [&[first], &rest.iter().map(Vec::as_slice).collect::<Vec<_>>()[..]].concat().concat();
    let AuthState { enabled, revision, users, roles } = AuthState::decode(&*message).ok()?;
    Some(Auth::of(enabled, revision, users, roles))
}

fn name(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

impl Auth {
    pub(crate) fn of(enabled: bool, revision: u64, users: Vec<User>, roles: Vec<Role>) -> Self {
        Self {
            enabled,
            // A member of etcd that finds no revision also uses 1.
            revision: revision.max(1),
            users: users.into_iter().map(|user| (name(&user.name), Arc::new(user))).collect(),
            roles: roles.into_iter().map(|role| (name(&role.name), Arc::new(role))).collect(),
            key_permissions: Default::default(),
        }
    }

    /// Adds etcd's buckets, unless auth was never used.
    pub(crate) fn put_tables(&self, tables: &mut Tables) {
        if *self == Self::default() {
            return;
        }
        let flags = [
            (Bytes::from_static(ENABLED), Bytes::copy_from_slice(&[u8::from(self.enabled)])),
            (Bytes::from_static(REVISION), Bytes::copy_from_slice(&self.revision.to_be_bytes())),
        ];
        tables.insert(FLAGS.into(), flags.into());
        let users = self.users.iter();
        let users = users.map(|(name, user)| (name.clone().into(), user.encode_to_vec().into()));
        tables.insert(USERS.into(), users.collect());
        let roles = self.roles.iter();
        let roles = roles.map(|(name, role)| (name.clone().into(), role.encode_to_vec().into()));
        tables.insert(ROLES.into(), roles.collect());
    }

    /// Removes etcd's buckets from the tables and decodes them. `None` if they are malformed.
    pub(crate) fn take_tables(tables: &mut Tables) -> Option<Self> {
        let flags = tables.remove(FLAGS).unwrap_or_default();
        let enabled = flags.get(ENABLED).is_some_and(|flag| **flag == [1]);
        let revision = match flags.get(REVISION) {
            Some(revision) => u64::from_be_bytes(revision[..].try_into().ok()?),
            None => 0,
        };
        let users = messages(tables.remove(USERS))?;
        let roles = messages(tables.remove(ROLES))?;
        Some(Self::of(enabled, revision, users, roles))
    }
}

fn messages<M: Message + Default>(table: Option<BTreeMap<Bytes, Bytes>>) -> Option<Vec<M>> {
    let messages = table.unwrap_or_default().into_values();
    messages.map(|message| M::decode(message).ok()).collect()
}
