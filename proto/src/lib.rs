//! Messages of the network and of the log: etcd's v3 API with the additions of kvd, the protocol
//! between members, and log entries.
//!
//! The types that prost generates are used for requests, responses and events everywhere in kvd.
//! One message is not generated: a key-value pair is sent as [`EncodedKeyValue`]. It holds the
//! bytes that were encoded once when the pair was written, so that ranges, watches and snapshots
//! only copy them. The features `client` and `server` add the tonic stubs of that side.

#[cfg(any(feature = "client", feature = "server"))]
pub mod codec;
mod key_value;

pub use key_value::{EncodedKeyValue, KeyValue};

/// Encoded `FileDescriptorSet` of all `.proto` files, for programs that look up messages at run
/// time.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

/// Percentage of the leader's log that a learner must have for `MemberPromote`, as in etcd.
pub const LEARNER_READY_PERCENT: u64 = 90;

/// A method of a service that clients call.
#[derive(Clone, Copy, Debug)]
pub struct Method {
    /// Path in the request, such as `/etcdserverpb.KV/Range`.
    pub path: &'static str,
    pub kind: MethodKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MethodKind {
    Unary,
    ServerStream,
    BidiStream,
}

/// All methods in the order of the `.proto` files. Code that must cover every method iterates over
/// it.
pub const METHODS: &[Method] = include!(concat!(env!("OUT_DIR"), "/methods.rs"));

/// Includes the module that prost generated for a package.
macro_rules! package {
    ($name:literal) => {
        include!(concat!(env!("OUT_DIR"), "/", $name, ".rs"));
    };
}

// Generated code is not linted.
#[allow(clippy::all, clippy::too_many_lines, unreachable_pub, unused_qualifications)]
mod generated {
    pub mod authpb {
        package!("authpb");
    }
    pub mod mvccpb {
        package!("mvccpb");
    }
    pub mod etcdserverpb {
        package!("etcdserverpb");
    }
    pub mod v3lockpb {
        package!("v3lockpb");
    }
    pub mod v3electionpb {
        package!("v3electionpb");
    }
    pub mod healthpb {
        package!("grpc.health.v1");
    }
    pub mod kvdpb {
        package!("kvdpb");
    }
    pub mod kvd {
        pub mod internal {
            package!("kvd.internal");
        }
        pub mod peer {
            package!("kvd.peer");
        }
    }
}

pub use generated::kvd::{internal, peer};
pub use generated::{authpb, etcdserverpb, healthpb, kvdpb, mvccpb, v3electionpb, v3lockpb};

impl From<internal::command::Op> for internal::Command {
    fn from(op: internal::command::Op) -> Self {
        Self { op: Some(op), ..Self::default() }
    }
}
