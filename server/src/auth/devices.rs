//! Limits of the certificates that `kvctl cert issue` makes. They apply whether authentication is
//! enabled or not, and in addition to the permissions of a user.
//!
//! The cluster has a record for each name. A certificate is valid only while the record has its
//! fingerprint, so the loss of all records in a migration does not make a revoked one valid again.

use serde::{Deserialize, Serialize};
use store::mvcc::{Need, Store, prefix_range};

use crate::net::tls::Device;
use crate::net::tls::device::Fingerprint;
use crate::rpc::DeviceAccess::{self, ReadOnly, ReadWrite};
use crate::rpc::{Access, Rpc};

pub const RECORD_PREFIX: &str = "device/";
pub const ISSUANCE_PREFIX: &str = "device-issuance/";

/// Follows the list of valid certificates whenever the last writes may be lost.
pub const CHECK_REVOCATIONS: &str = "A last-minute revocation may be missing, so check the list, and run kvctl cert revoke NAME again if necessary";

/// The pages that every device may request. A path that ends with a slash stands for all below it. The gateway
/// checks the RPC that it calls.
const PAGES: [&str; 9] = [
    "/status", "/metrics", "/version", "/health", "/livez", "/livez/", "/readyz", "/readyz/",
    "/v3/",
];

/// An unknown field may be a limit of a later release. The certificate is refused then.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct DeviceRecord {
    pub fingerprint: Fingerprint,
    pub access: DeviceAccess,
    /// Empty for all keys.
    pub prefix: String,
    /// Unix time in seconds. The handshake checks it.
    pub expires: i64,
    pub is_revoked: bool,
}

/// When and by which CA the certificate of a name was issued. A restore needs both to decide which
/// certificates stay valid. It is a separate record because earlier releases refuse unknown fields.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub struct Issuance {
    pub certificate: Fingerprint,
    /// The fingerprint of the CA's public key, which a renewal does not change.
    pub authority: Fingerprint,
    /// Unix time in seconds. It is later than that of the previous certificate, even if a clock is wrong.
    pub time: i64,
}

impl DeviceRecord {
    /// Returns the record of this certificate, as far as this member has applied the log.
    pub fn find(store: &Store, device: &Device) -> Option<DeviceRecord> {
        let records = store.records(&format!("{RECORD_PREFIX}{}", device.name));
        let (_, encoded) = records.into_iter().find(|(rest, _)| rest.is_empty())?;
        let record: DeviceRecord = serde_json::from_slice(&encoded).ok()?;
        (record.fingerprint == device.fingerprint).then_some(record)
    }

    /// Returns the certificates that are not revoked.
    pub fn all_valid(store: &Store) -> Vec<Fingerprint> {
        let records = store.records(RECORD_PREFIX).into_iter();
        let decoded = records.filter_map(|(_, json)| serde_json::from_slice::<Self>(&json).ok());
        decoded.filter(|record| !record.is_revoked).map(|record| record.fingerprint).collect()
    }

    pub fn permits_rpc(&self, rpc: &Rpc) -> bool {
        rpc.device.is_some_and(|needed| self.access >= needed)
            && (rpc.access != Access::RootRole || self.prefix.is_empty())
    }

    pub fn permits_page(path: &str) -> bool {
        PAGES.iter().any(|page| *page == path || page.ends_with('/') && path.starts_with(page))
    }

    /// True if the device has a permission that a request needs.
    pub fn permits(&self, store: &Store, need: &Need<'_>) -> bool {
        match *need {
            Need::Root => false,
            Need::Read { key, end } => self.access >= ReadOnly && self.has_range(key, end),
            Need::Write { key, end } => self.access >= ReadWrite && self.has_range(key, end),
            Need::ReadKeysOf(id) => self.access >= ReadOnly && self.has_keys_of(store, id),
            Need::WriteKeysOf(id) => self.access >= ReadWrite && self.has_keys_of(store, id),
        }
    }

    /// A prefix is UTF-8, which has no byte 0xff. So its range has an end unless it is empty.
    fn has_range(&self, key: &[u8], end: &[u8]) -> bool {
        let prefix = self.prefix.as_bytes();
        // An end of one zero byte stands for no end.
        prefix.is_empty()
            || key.starts_with(prefix) && end != [0] && *end <= *prefix_range(prefix).1
    }

    fn has_keys_of(&self, store: &Store, lease: i64) -> bool {
        let prefix = self.prefix.as_bytes();
        let first_from = |from: &[u8]| store.lease_keys_from(lease, from, 1)?.pop();
        prefix.is_empty()
            || first_from(b"").is_none_or(|first| first.starts_with(prefix))
                && first_from(&prefix_range(prefix).1).is_none()
    }
}
