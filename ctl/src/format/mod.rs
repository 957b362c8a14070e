//! Output formats: they turn an [`Answer`] into the exact bytes that etcdctl 3.7 prints for it.
//!
//! Each format has its own file, and is a pure function of the answer; `print.rs` writes the bytes.
//! The unit tests check single answers. The `ctl` scripts in `tests/` compare the bytes of whole
//! sessions with etcdctl's.
//!
//! Not every format supports every answer: `table` supports endpoints and the list of members,
//! `protobuf` all but endpoints, and `fields` no changes of the cluster. etcdctl reports this after
//! the call, [`Style::check`] before it, so that a `put -w table` that fails has not written
//! anything. The exit codes are the same.

pub(crate) mod changes;
mod fields;
pub(crate) mod fit;
mod json;
pub(crate) mod key_file;
mod listing;
mod protobuf;
mod simple;
mod table;
pub(crate) mod usage;

use std::borrow::Cow;
use std::time::Duration;

pub(crate) use client::changes::lease_id;
use prost::Message;
use proto::authpb::Permission;
use proto::authpb::permission::Type;
use proto::etcdserverpb::{
    AlarmMember, AlarmResponse, AlarmType, DeleteRangeResponse, DowngradeResponse, HashKvResponse,
    LeaseGrantResponse, LeaseKeepAliveResponse, LeaseLeasesResponse, LeaseRevokeResponse,
    LeaseTimeToLiveResponse, Member, MemberAddResponse, MemberListResponse, MoveLeaderResponse,
    PutResponse, RangeResponse, ResponseHeader, StatusResponse, TxnResponse,
};
use proto::mvccpb::Event;
use proto::{KeyValue, etcdserverpb as pb};

use crate::failure::{Exit, Failure, header};
use crate::keys::prefix_end;

pub(crate) use base::text::printable;
pub(crate) use listing::{Cell, Listing, RowStyle, columns, key_in_json};

/// Receiver of the output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reader {
    Terminal,
    /// A pipe or a file.
    Program,
}

impl Reader {
    /// Returns a key, a name, or a line that has them. On a terminal it stays one line, so that it
    /// cannot pose as a further key or member.
    pub(crate) fn name(self, bytes: &[u8]) -> Cow<'_, [u8]> {
        match self {
            Self::Terminal => printable(bytes).into_bytes().into(),
            Self::Program => bytes.into(),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    Simple,
    Fields,
    Json,
    Protobuf,
    Table,
}

impl Format {
    pub(crate) fn parse(name: &str) -> Result<Self, Failure> {
        match name {
            "simple" => Ok(Self::Simple),
            "fields" => Ok(Self::Fields),
            "json" => Ok(Self::Json),
            "protobuf" => Ok(Self::Protobuf),
            "table" => Ok(Self::Table),
            _ => Err(Failure::new(
                Exit::BadFeature,
                format!(
                    "unsupported output format {name:?}; \
                     pass --write-out=simple, fields, json, protobuf or table"
                ),
            )
            .etcdctl("unsupported output format")),
        }
    }
}

/// A response to print.
#[derive(Debug)]
pub(crate) enum Answer<'a> {
    Get(&'a RangeResponse),
    Put(&'a PutResponse),
    Delete(&'a DeleteRangeResponse),
    Txn(&'a TxnResponse),
    Watch(&'a WatchBatch),
    LeaseGranted(&'a LeaseGrantResponse),
    LeaseRevoked(&'a LeaseRevoked),
    LeaseKept(&'a LeaseKeepAliveResponse),
    LeaseTime(&'a LeaseTime),
    Leases(&'a LeaseLeasesResponse),
    Health(&'a [Health]),
    Status(&'a [EndpointStatus]),
    HashKv(&'a [EndpointHash]),
    Members(&'a MemberListResponse),
    MemberAdded(&'a MemberAdded),
    MemberChanged(&'a MemberChanged),
    LeaderMoved(&'a LeaderMoved),
    Auth(&'a AuthAnswer),
    Alarms(&'a AlarmResponse),
    Downgraded(&'a Downgraded),
}

/// Response for one watcher. `events` is `None` only if the watch was rejected.
#[derive(Debug, Default)]
pub(crate) struct WatchBatch {
    pub(crate) header: ResponseHeader,
    pub(crate) events: Option<Vec<Event>>,
    pub(crate) compact_revision: i64,
    pub(crate) canceled: bool,
}

/// A revoked lease. The response does not contain its ID.
#[derive(Debug)]
pub(crate) struct LeaseRevoked {
    pub(crate) id: i64,
    pub(crate) response: LeaseRevokeResponse,
}

/// Remaining TTL of a lease. `keys` is true if its keys were requested.
#[derive(Debug)]
pub(crate) struct LeaseTime {
    pub(crate) response: LeaseTimeToLiveResponse,
    pub(crate) keys: bool,
}

/// Result of a health check of an endpoint. `error` is the reason if it is not healthy.
#[derive(Debug)]
pub(crate) struct Health {
    pub(crate) endpoint: String,
    pub(crate) healthy: bool,
    pub(crate) took: Duration,
    pub(crate) error: String,
}

#[derive(Debug)]
pub(crate) struct EndpointStatus {
    pub(crate) endpoint: String,
    pub(crate) header: ResponseHeader,
    pub(crate) status: StatusResponse,
}

#[derive(Debug)]
pub(crate) struct EndpointHash {
    pub(crate) endpoint: String,
    pub(crate) header: ResponseHeader,
    pub(crate) hash: HashKvResponse,
}

/// A new member, with its name and its peer URLs as they were passed to `member add`. The server
/// does not know the name yet.
#[derive(Debug)]
pub(crate) struct MemberAdded {
    pub(crate) name: String,
    pub(crate) peer_urls: String,
    pub(crate) response: MemberAddResponse,
}

/// A member that was removed, updated or promoted. All these responses consist of a header and the
/// members.
#[derive(Debug)]
pub(crate) struct MemberChanged {
    pub(crate) id: u64,
    /// The change as printed before the name of the cluster: "removed from".
    pub(crate) what: &'static str,
    pub(crate) members: MemberListResponse,
}

#[derive(Debug)]
pub(crate) struct LeaderMoved {
    pub(crate) from: u64,
    pub(crate) to: u64,
    pub(crate) response: MoveLeaderResponse,
}

/// A downgrade that was validated, enabled or canceled.
#[derive(Debug)]
pub(crate) struct Downgraded {
    pub(crate) what: &'static str,
    pub(crate) response: DowngradeResponse,
}

/// Kind of an answer, which determines the formats that support it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AnswerKind {
    Keys,
    Lease,
    LeaseRevoked,
    Endpoints,
    Members,
    /// Users, and the state of authentication.
    Users,
    /// A change of the cluster.
    Change,
}

/// Output options.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Style {
    pub(crate) format: Format,
    pub(crate) hex: bool,
    pub(crate) value_only: bool,
}

impl Style {
    /// Fails if the format does not support answers about `subject`.
    pub(crate) fn check(self, subject: AnswerKind) -> Result<(), Failure> {
        let (name, instead) = match (self.format, subject) {
            (Format::Table, AnswerKind::Keys) => ("table", "simple, fields, json or protobuf"),
            (Format::Table, AnswerKind::Lease) => ("table", "simple, fields, json or protobuf"),
            (Format::Table, AnswerKind::Users) => ("table", "simple, json or protobuf"),
            (Format::Fields, AnswerKind::Users) => ("fields", "simple, json or protobuf"),
            (Format::Table, AnswerKind::LeaseRevoked) => ("table", "simple, fields or json"),
            (Format::Protobuf, AnswerKind::LeaseRevoked) => ("protobuf", "simple, fields or json"),
            (Format::Table, AnswerKind::Change) => ("table", "simple, json or protobuf"),
            (Format::Fields, AnswerKind::Change) => ("fields", "simple, json or protobuf"),
            (Format::Protobuf, AnswerKind::Endpoints) => {
                ("protobuf", "simple, fields, json or table")
            }
            _ => return Ok(()),
        };
        Err(Failure::new(
            Exit::BadFeature,
            format!("{name} not supported as output format of this command; pass -w {instead}"),
        )
        .etcdctl(format!("{name} not supported as output format")))
    }

    /// Returns true for JSON and false for text, the two forms of answers that only kvctl has.
    /// Fails for formats that have no such form.
    pub(crate) fn is_json(self) -> Result<bool, Failure> {
        let name = match self.format {
            Format::Simple | Format::Table => return Ok(false),
            Format::Json => return Ok(true),
            Format::Fields => "fields",
            Format::Protobuf => "protobuf",
        };
        let why = "not supported as output format of this command; pass -w simple or json";
        Err(Failure::new(Exit::BadFeature, format!("{name} {why}")))
    }

    /// Returns the bytes for stdout. Those of `simple` do not contain health errors, which go to
    /// stderr.
    pub(crate) fn render(self, answer: &Answer<'_>, reader: Reader) -> Result<Vec<u8>, Failure> {
        match self.format {
            Format::Simple => simple::render(self, answer, reader),
            Format::Fields => fields::render(self.hex, answer),
            Format::Json => json::render(self.hex, answer),
            Format::Protobuf => protobuf::render(answer),
            Format::Table => table::render(answer, reader),
        }
    }
}

/// Decodes a key-value pair of a response.
pub(crate) fn parse(kv: &proto::EncodedKeyValue) -> Result<KeyValue, Failure> {
    kv.parse().map_err(|error| {
        Failure::new(Exit::Error, format!("the server sent an invalid key-value pair: {error}"))
    })
}

/// Returns an alarm's name, as in the text form of its message.
fn alarm_name(alarm: &AlarmMember) -> String {
    match AlarmType::try_from(alarm.alarm) {
        Ok(kind) => kind.as_str_name().to_owned(),
        Err(_) => alarm.alarm.to_string(),
    }
}

/// Cells of a status line, in etcdctl's order.
fn status_cells(of: &EndpointStatus) -> Vec<String> {
    let status = &of.status;
    let percent_unused = match status.db_size {
        0 => 0,
        size => 100 - status.db_size_in_use.saturating_mul(100) / size,
    };
    let downgrade = status.downgrade_info.clone().unwrap_or_default();
    let size = |bytes: i64| crate::go::humanize_bytes(bytes.cast_unsigned());
    vec![
        of.endpoint.clone(),
        format!("{:x}", of.header.member_id),
        status.version.clone(),
        status.storage_version.clone(),
        size(status.db_size),
        size(status.db_size_in_use),
        format!("{percent_unused}%"),
        size(status.db_size_quota),
        (status.leader == of.header.member_id).to_string(),
        status.is_learner.to_string(),
        status.raft_term.to_string(),
        status.raft_index.to_string(),
        status.raft_applied_index.to_string(),
        status.errors.join(", "),
        downgrade.target_version,
        downgrade.enabled.to_string(),
    ]
}

/// Cells of a member. It counts as started once it has published its name.
fn member_cells(of: &Member) -> Vec<String> {
    vec![
        format!("{:x}", of.id),
        if of.name.is_empty() { "unstarted" } else { "started" }.to_owned(),
        of.name.clone(),
        of.peer_ur_ls.join(","),
        of.client_ur_ls.join(","),
        of.is_learner.to_string(),
    ]
}

fn hash_cells(of: &EndpointHash) -> Vec<String> {
    vec![of.endpoint.clone(), of.hash.hash.to_string(), of.hash.hash_revision.to_string()]
}

/// Response about users and roles. Most responses are only a header, and are printed as a sentence.
#[derive(Debug)]
pub(crate) enum AuthAnswer {
    Done { what: String, header: Option<ResponseHeader> },
    Status(pb::AuthStatusResponse),
    User { name: String, response: pb::AuthUserGetResponse },
    Users(pb::AuthUserListResponse),
    Role { name: String, response: pb::AuthRoleGetResponse },
    Roles(pb::AuthRoleListResponse),
}

impl AuthAnswer {
    fn header(&self) -> Result<&ResponseHeader, Failure> {
        header(match self {
            Self::Done { header, .. } => header.as_ref(),
            Self::Status(of) => of.header.as_ref(),
            Self::User { response, .. } => response.header.as_ref(),
            Self::Users(of) => of.header.as_ref(),
            Self::Role { response, .. } => response.header.as_ref(),
            Self::Roles(of) => of.header.as_ref(),
        })
    }

    /// Returns the lines to print.
    fn lines(&self, reader: Reader) -> Vec<Vec<u8>> {
        let text = |text: &String| reader.name(text.as_bytes()).into_owned();
        match self {
            Self::Done { what, .. } => vec![text(what)],
            Self::Status(of) => vec![
                format!("Authentication Status: {}", of.enabled).into(),
                format!("AuthRevision: {}", of.auth_revision).into(),
            ],
            Self::User { name, response } => {
                let roles = response.roles.iter().map(|role| format!(" {role}"));
                let roles = format!("Roles:{}", roles.collect::<String>());
                vec![text(&format!("User: {name}")), text(&roles)]
            }
            Self::Users(of) => of.users.iter().map(text).collect(),
            Self::Role { name, response } => {
                let indented = |range: Vec<u8>| [b"\t", &*reader.name(&range)].concat();
                let mut lines = vec![text(&format!("Role {name}")), b"KV Read:".to_vec()];
                lines.extend(ranges(&response.perm, Type::Read).map(indented));
                lines.push(b"KV Write:".to_vec());
                lines.extend(ranges(&response.perm, Type::Write).map(indented));
                lines
            }
            Self::Roles(of) => of.roles.iter().map(text).collect(),
        }
    }

    fn message(&self) -> Vec<u8> {
        match self {
            // The responses to all changes have the same encoding.
            Self::Done { header, .. } => {
                pb::AuthUserAddResponse { header: *header }.encode_to_vec()
            }
            Self::Status(of) => of.encode_to_vec(),
            Self::User { response, .. } => response.encode_to_vec(),
            Self::Users(of) => of.encode_to_vec(),
            Self::Role { response, .. } => response.encode_to_vec(),
            Self::Roles(of) => of.encode_to_vec(),
        }
    }
}

/// Formats each range with permission to read, or to write.
fn ranges(permissions: &[Permission], kind: Type) -> impl Iterator<Item = Vec<u8>> {
    let of_kind = move |of: &&Permission| [kind, Type::Readwrite].contains(&of.perm_type());
    permissions.iter().filter(of_kind).map(|of| {
        let (key, end) = (of.key.as_slice(), of.range_end.as_slice());
        let mut line = match end {
            [] => return key.to_vec(),
            [0] => [b"[", key, b", <open ended>"].concat(),
            end => [b"[", key, b", ", end, b")"].concat(),
        };
        if !key.is_empty() && prefix_end(key) == end {
            line.extend([b" (prefix ", key, b")"].concat());
        }
        line
    })
}

#[cfg(test)]
mod tests;
