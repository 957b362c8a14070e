//! Converts errors to etcd's codes and texts. Clients compare the texts.

use proto::kvdpb::Gap;
use store::{ReadError, Refusal};
use tonic::{Code, Status};

use crate::auth::{Denied, PasswordError};
use crate::consensus::Unavailable;
use crate::history::query::Unanswered;
use crate::limits;
use crate::raft::ChangeError;
use crate::raft::proposals::requests::AdminError;

/// Returns an etcd error. Their texts all have this prefix.
fn etcd(code: Code, text: impl std::fmt::Display) -> Status {
    Status::new(code, format!("etcdserver: {text}"))
}

pub fn refused(refusal: Refusal) -> Status {
    let code = match refusal {
        Refusal::EmptyKey
        | Refusal::KeyNotFound
        | Refusal::ValueProvided
        | Refusal::LeaseProvided
        | Refusal::TooManyOps
        | Refusal::DuplicateKey
        | Refusal::InvalidSortOption
        | Refusal::UserEmpty
        | Refusal::RoleEmpty
        | Refusal::PermissionNotGiven
        | Refusal::AuthFailed
        | Refusal::InvalidAuthManagement
        | Refusal::OldAuthRevision => Code::InvalidArgument,
        Refusal::Compacted | Refusal::FutureRevision | Refusal::LeaseTtlTooLarge => {
            Code::OutOfRange
        }
        Refusal::NoSpace => Code::ResourceExhausted,
        Refusal::Corrupt => Code::DataLoss,
        Refusal::LeaseNotFound | Refusal::MemberNotFound => Code::NotFound,
        Refusal::PeerUrlExists
        | Refusal::LeaseExists
        | Refusal::RootUserMissing
        | Refusal::RootRoleMissing
        | Refusal::UserExists
        | Refusal::UserNotFound
        | Refusal::RoleExists
        | Refusal::RoleNotFound
        | Refusal::RoleNotGranted
        | Refusal::PermissionNotGranted
        | Refusal::AuthNotEnabled => Code::FailedPrecondition,
        Refusal::PermissionDenied => Code::PermissionDenied,
        Refusal::InvalidAuthToken => Code::Unauthenticated,
    };
    etcd(code, refusal)
}

impl From<Denied> for Status {
    fn from(Denied(why): Denied) -> Status {
        refused(why)
    }
}

pub fn revoked_certificate() -> Status {
    Status::permission_denied(
        "the client's certificate was revoked; kvctl cert issue makes a new one",
    )
}

pub fn unknown_certificate() -> Status {
    Status::permission_denied(
        "this member has no record of the client's certificate: it was replaced, the cluster was \
         restored, or the member is cut off; kvctl cert issue makes a new one",
    )
}

/// Text in the status of a member whose disk has only space for the log. etcd has no text for this;
/// `kvctl doctor` looks for it.
pub const DISK_FULL: &str = "disk is nearly full, writes are refused";

/// etcd has no text for this, because it sends its database file directly.
pub fn no_room_for_snapshot() -> Status {
    let why = "not enough disk space on this member to write a snapshot; use another member, or \
         free some space";
    etcd(Code::ResourceExhausted, why)
}

pub fn no_history() -> Status {
    Status::failed_precondition(
        "this member keeps no history; see --history-retention and --history-bytes",
    )
}

pub fn unanswered(why: Unanswered) -> Status {
    match why {
        Unanswered::Gap(gap) => {
            let Gap { first, last } = gap.revisions();
            Status::out_of_range(format!("the history lacks revisions {first} to {last}"))
        }
        Unanswered::Omitted => Status::out_of_range(
            "the history lacks changes of these keys: they are in --history-exclude, or were purged",
        ),
        Unanswered::FutureRevision => refused(Refusal::FutureRevision),
    }
}

pub fn diff_goes_back() -> Status {
    Status::invalid_argument("the first moment is after the second one; swap them")
}

pub fn too_many_purges() -> Status {
    Status::resource_exhausted(format!(
        "the cluster remembers {} purges for members that are away; one for a common prefix, or for all \
         keys before a later time, replaces them",
        limits::PURGES_MAX
    ))
}

/// etcd has no text for this.
pub fn name_too_long() -> Status {
    let max = limits::NAME_BYTES_MAX;
    etcd(Code::InvalidArgument, format!("the name is longer than {max} bytes"))
}

pub fn unavailable(why: Unavailable) -> Status {
    match why {
        // etcd's server loses this code, and its clients compare the text.
        Unavailable::TooManyRequests => etcd(Code::ResourceExhausted, "too many requests"),
        Unavailable::RequestTooLarge => etcd(Code::InvalidArgument, "request is too large"),
        Unavailable::NoSpace => refused(Refusal::NoSpace),
        Unavailable::NoLeader => etcd(Code::Unavailable, "no leader"),
        Unavailable::Stopped => etcd(Code::Unavailable, "server stopped"),
        Unavailable::NeverProposed => Status::deadline_exceeded("context deadline exceeded"),
        Unavailable::Timeout => etcd(Code::Unavailable, "request timed out"),
        Unavailable::AnswerTooLarge => etcd(
            Code::Unavailable,
            "the request was applied, but its response needs more memory than \
             --max-response-bytes; use smaller ranges or leave out prev_kv",
        ),
        Unavailable::LeaderFailed => {
            etcd(Code::Unavailable, "request timed out, possibly due to previous leader failure")
        }
    }
}

/// Returns the reason for refusing a watcher, as etcd writes it into the response.
pub fn watch_refused(refusal: Refusal) -> String {
    let reported = match refusal {
        Refusal::InvalidAuthToken | Refusal::OldAuthRevision | Refusal::UserEmpty => refusal,
        _ => Refusal::PermissionDenied,
    };
    let status = refused(reported);
    format!("rpc error: code = {:?} desc = {}", status.code(), status.message())
}

/// etcd's server sends this error, [`verify_only`] and that of a long password with the code
/// `Unknown` and a text from Go.
pub fn no_password_user() -> Status {
    let text = "auth: authentication failed, password was given for no password user";
    Status::unknown(text)
}

pub fn verify_only() -> Status {
    Status::unknown("auth: token signing attempted with verify-only key")
}

pub fn password(error: PasswordError) -> Status {
    match error {
        PasswordError::TooLong => Status::unknown("bcrypt: password length exceeds 72 bytes"),
        PasswordError::Busy => unavailable(Unavailable::TooManyRequests),
    }
}

pub fn bad_member_urls() -> Status {
    etcd(Code::InvalidArgument, "given member URLs are invalid")
}

pub fn no_cluster_version() -> Status {
    etcd(Code::FailedPrecondition, "cluster version not found during downgrade")
}

pub fn bad_downgrade_format() -> Status {
    etcd(Code::InvalidArgument, "wrong downgrade target version format")
}

pub fn bad_downgrade_target() -> Status {
    etcd(Code::InvalidArgument, "invalid downgrade target version")
}

pub fn downgrade_in_progress() -> Status {
    etcd(Code::FailedPrecondition, "cluster has a downgrade job in progress")
}

/// Error for calls that a learner does not answer.
pub fn not_for_learner() -> Status {
    etcd(Code::FailedPrecondition, "rpc not supported for learner")
}

/// Converts the error of a membership change or of a leadership transfer.
pub fn admin_failed(error: AdminError) -> Status {
    match error {
        AdminError::Unavailable(why) => unavailable(why),
        AdminError::NotLeader => etcd(Code::FailedPrecondition, "not leader"),
        AdminError::BadTransferee => etcd(Code::FailedPrecondition, "bad leader transferee"),
        // etcd's server sends this error with the code `Unknown`.
        AdminError::TransferTimeout => {
            etcd(Code::Unknown, "request timed out, leader transfer took too long")
        }
        AdminError::Refused(why) => change_failed(why),
    }
}

fn change_failed(why: ChangeError) -> Status {
    let failed = |text| etcd(Code::FailedPrecondition, text);
    match why {
        ChangeError::IdExists => failed("member ID already exist"),
        ChangeError::PeerUrlExists => failed("Peer URLs already exists"),
        ChangeError::NotFound => etcd(Code::NotFound, "member not found"),
        ChangeError::NotLearner => failed("can only promote a learner member"),
        ChangeError::LearnerNotReady => {
            failed("can only promote a learner member which is in sync with leader")
        }
        ChangeError::TooManyLearners => failed("too many learner members in cluster"),
        // etcd's server sends this error with the code `Unknown`.
        ChangeError::NotEnoughStarted => {
            etcd(Code::Unknown, "re-configuration failed due to not enough started members")
        }
        ChangeError::Unhealthy => etcd(Code::Unavailable, "unhealthy cluster"),
    }
}

/// Converts the error of a read. If the disk fails, the process ends and the client loses its connection.
pub fn read_failed(error: ReadError) -> Status {
    match error {
        ReadError::Refused(refusal) => refused(refusal),
        ReadError::Fatal(fatal) => crate::stop::fatal(&fatal),
    }
}

/// Returns the error for a path that no service has, with the text of grpc-go.
pub fn unknown_method(path: &str) -> Status {
    let Some((service, method)) = path.strip_prefix('/').unwrap_or(path).rsplit_once('/') else {
        return Status::unimplemented(format!("malformed method name: {path:?}"));
    };
    let paths = proto::METHODS.iter().map(|method| method.path);
    let mut services = paths.filter_map(|path| path.split('/').nth(1));
    Status::unimplemented(
        match service == "grpc.health.v1.Health" || services.any(|it| it == service) {
            true => format!("unknown method {method} for service {service}"),
            false => format!("unknown service {service}"),
        },
    )
}

pub fn not_post(method: &http::Method) -> Status {
    Status::internal(format!("a gRPC call needs the method POST, and this has {method}"))
}
