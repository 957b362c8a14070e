//! The kinds of error that commands react to, or that have a known remedy.

use base::suggest::kvctl;
use tonic::{Code, Status};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    NoLogin,
    WrongPassword,
    InvalidToken,
    PermissionDenied,
    UnknownUser,
    NoRootUser,
    NoRootRole,
    NoLeader,
    TimedOut,
    Learner,
    UnknownMember,
    UnknownLease,
    AlreadyExists,
    NoSpace,
    Compacted,
    /// A request has too many bytes or operations.
    TooLarge,
    /// A guarded write has found that its key was changed after it was read.
    Conflict,
    /// An edit would replace valid JSON with invalid.
    InvalidJson,
    /// A watch has both `--prefix` and a range end.
    PrefixWithRange,
    Other,
}

impl Kind {
    pub(crate) fn of_status(status: &Status) -> Self {
        let message = status.message();
        // gRPC's own limits, in the words of Go and of tonic.
        let is_too_large = message.contains("larger than max") || message.contains("too large");
        match status.code() {
            Code::ResourceExhausted | Code::OutOfRange if is_too_large => Self::TooLarge,
            Code::AlreadyExists => Self::AlreadyExists,
            Code::DeadlineExceeded if message == "context deadline exceeded" => Self::NoLeader,
            _ => Self::of_server_message(message),
        }
    }

    /// Many errors of etcd's API share a code, so their messages identify them, as in etcd's own clients.
    pub(super) fn of_server_message(message: &str) -> Self {
        match message.trim_start_matches("etcdserver: ") {
            "user name is empty" => Self::NoLogin,
            "authentication failed, invalid user ID or password" => Self::WrongPassword,
            "invalid auth token" => Self::InvalidToken,
            "permission denied" => Self::PermissionDenied,
            "user name not found" => Self::UnknownUser,
            "root user does not exist" => Self::NoRootUser,
            "root user does not have root role" => Self::NoRootRole,
            "no leader" => Self::NoLeader,
            "request timed out" => Self::TimedOut,
            "rpc not supported for learner" => Self::Learner,
            "member not found" | "bad leader transferee" => Self::UnknownMember,
            "requested lease not found" => Self::UnknownLease,
            "mvcc: database space exceeded" => Self::NoSpace,
            "mvcc: required revision has been compacted" => Self::Compacted,
            "too many operations in txn request" | "request is too large" => Self::TooLarge,
            _ => Self::Other,
        }
    }

    /// Returns what to do about an error of the server, whose messages only state the problem.
    pub(super) fn remedy(self) -> Option<String> {
        let doctor = kvctl("doctor");
        Some(match self {
            Self::NoLogin => "pass --user NAME[:PASSWORD]".to_owned(),
            Self::WrongPassword => "check --user".to_owned(),
            Self::InvalidToken => "log in with --user, or pass a new --auth-jwt-token".to_owned(),
            Self::PermissionDenied => {
                format!("'{}' shows the permissions of a user", kvctl("user get --detail <NAME>"))
            }
            Self::NoRootUser => format!("'{}' creates it", kvctl("user add root")),
            Self::NoRootRole => kvctl("user grant-role root root"),
            Self::NoLeader => format!("a quorum of members must run: see '{doctor}'"),
            Self::TimedOut => format!("see '{doctor}'"),
            Self::Learner => "pass a voting member in --endpoints".to_owned(),
            Self::UnknownMember => {
                format!("'{}' shows the IDs of all members", kvctl("member list"))
            }
            Self::UnknownLease => format!("'{}' shows the IDs of all leases", kvctl("lease list")),
            Self::NoSpace => format!(
                "'{}' removes old versions, which count too; '{doctor}' shows what is full",
                kvctl("compaction <REVISION>")
            ),
            Self::Compacted => "pass a newer revision".to_owned(),
            _ => return None,
        })
    }
}
