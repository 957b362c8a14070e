//! Limits of the certificates that `kvctl cert issue` makes. They apply whether authentication is
//! enabled or not, and in addition to the permissions of a user.
//!
//! The cluster has a record for each name. A certificate is valid only while the record has its
//! fingerprint, so the loss of all records in a restore does not make a revoked one valid again.

use serde::{Deserialize, Serialize};
use store::mvcc::{Need, Store, prefix_range};

use crate::net::tls::Device;
use crate::net::tls::device::Fingerprint;

pub const RECORD_PREFIX: &str = "device/";

/// Each level includes those before it. None includes administration.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum DeviceAccess {
    StatusOnly,
    ReadOnly,
    ReadWrite,
}

use DeviceAccess::{ReadOnly, ReadWrite, StatusOnly};

/// The RPCs and pages for devices, each with the level that it needs. All others are refused. A path
/// that ends with a slash stands for all below it.
const PATHS: &[(&str, DeviceAccess)] = &[
    ("/status", StatusOnly),
    ("/metrics", StatusOnly),
    ("/version", StatusOnly),
    ("/health", StatusOnly),
    ("/livez", StatusOnly),
    ("/livez/", StatusOnly),
    ("/readyz", StatusOnly),
    ("/readyz/", StatusOnly),
    // The path of the RPC is checked when the gateway calls it.
    ("/v3/", StatusOnly),
    ("/grpc.health.v1.Health/", StatusOnly),
    ("/etcdserverpb.Maintenance/Status", StatusOnly),
    // Raising or disarming an alarm requires root, which no device is.
    ("/etcdserverpb.Maintenance/Alarm", StatusOnly),
    ("/etcdserverpb.Cluster/MemberList", StatusOnly),
    ("/etcdserverpb.Auth/AuthStatus", StatusOnly),
    ("/etcdserverpb.Auth/Authenticate", StatusOnly),
    ("/etcdserverpb.KV/Range", ReadOnly),
    ("/etcdserverpb.KV/RangeStream", ReadOnly),
    ("/etcdserverpb.KV/Txn", ReadOnly),
    ("/etcdserverpb.Watch/Watch", ReadOnly),
    ("/etcdserverpb.Lease/LeaseTimeToLive", ReadOnly),
    ("/etcdserverpb.Lease/LeaseLeases", ReadOnly),
    ("/v3electionpb.Election/Leader", ReadOnly),
    ("/v3electionpb.Election/Observe", ReadOnly),
    ("/kvdpb.Usage/Prefixes", ReadOnly),
    ("/kvdpb.History/Changes", ReadOnly),
    ("/kvdpb.History/Range", ReadOnly),
    ("/kvdpb.History/Diff", ReadOnly),
    ("/etcdserverpb.KV/Put", ReadWrite),
    ("/etcdserverpb.KV/DeleteRange", ReadWrite),
    (COMPACT, ReadWrite),
    ("/etcdserverpb.Lease/LeaseGrant", ReadWrite),
    ("/etcdserverpb.Lease/LeaseRevoke", ReadWrite),
    ("/etcdserverpb.Lease/LeaseKeepAlive", ReadWrite),
    ("/v3lockpb.Lock/Lock", ReadWrite),
    ("/v3lockpb.Lock/Unlock", ReadWrite),
    ("/v3electionpb.Election/Campaign", ReadWrite),
    ("/v3electionpb.Election/Proclaim", ReadWrite),
    ("/v3electionpb.Election/Resign", ReadWrite),
];

/// Removes the history of all keys, so a device with a prefix may not call it.
pub(super) const COMPACT: &str = "/etcdserverpb.KV/Compact";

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

impl DeviceRecord {
    /// Returns the record of this certificate, as far as this member has applied the log.
    pub fn find(store: &Store, device: &Device) -> Option<DeviceRecord> {
        let records = store.records(&format!("{RECORD_PREFIX}{}", device.name));
        let (_, encoded) = records.into_iter().find(|(rest, _)| rest.is_empty())?;
        let record: DeviceRecord = serde_json::from_slice(&encoded).ok()?;
        (record.fingerprint == device.fingerprint).then_some(record)
    }

    /// True if the device may call this RPC, or request this page.
    pub fn permits_path(&self, path: &str) -> bool {
        let covers =
            |listed: &str| listed == path || listed.ends_with('/') && path.starts_with(listed);
        PATHS.iter().any(|(listed, needed)| covers(listed) && self.access >= *needed)
            && (path != COMPACT || self.prefix.is_empty())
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
