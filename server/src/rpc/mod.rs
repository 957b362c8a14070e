//! The policy of each RPC: who may call it, and in which state a member answers it. [`table`] has one row for
//! each method of the `.proto` files, and the build fails if a row or a property is missing.

mod table;

use serde::{Deserialize, Serialize};

pub use self::table::RPCS;

#[derive(Debug)]
pub struct Rpc {
    pub path: &'static str,
    pub access: Access,
    /// The level that the certificate of a device needs. `None`: no device may call it.
    pub device: Option<DeviceAccess>,
    pub ready: Ready,
    pub role: Role,
    pub content: Content,
    pub lifetime: Lifetime,
    /// Its paths at the JSON gateway, below `/v3/`.
    pub routes: &'static [&'static str],
}

/// Clients that may call an RPC while authentication is enabled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// All clients.
    Open,
    /// Authenticated users.
    User,
    /// Users with the role `root`, and no device.
    Root,
    /// Users with the role `root`. The call affects all keys, so a device must not be limited to a prefix.
    RootRole,
    /// The method checks permissions itself: they depend on its fields (see `store::mvcc::Need`) or
    /// on the user that it is about, or other methods call it as well.
    Fields,
}

/// Each level includes those before it. None includes administration.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum DeviceAccess {
    StatusOnly,
    ReadOnly,
    ReadWrite,
}

/// The stage of its start from which on a member answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ready {
    /// Even while it replays its log.
    Started,
    /// Before it knows the current users and roles. Writes are checked when they are applied, and the
    /// others only use the state that their permissions belong to.
    Replayed,
    CaughtUp,
}

/// The members that answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Voter,
    /// Learners, too.
    AnyRole,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Content {
    /// Keys or leases. A member refuses the call while its data differs from that of the others.
    Data,
    NoData,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lifetime {
    /// The call ends by itself.
    Finite,
    /// It may wait in a queue for ever, so it does not keep the memory of its request.
    Queued,
    /// A stream that lasts until its client leaves.
    Endless,
}

impl Rpc {
    /// Finds the RPC for a path of the JSON gateway, such as `/v3/kv/range`.
    pub fn of_route(path: &str) -> Option<&'static Rpc> {
        let route = path.strip_prefix("/v3/")?;
        RPCS.iter().find(|rpc| rpc.routes.contains(&route))
    }
}
