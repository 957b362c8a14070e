//! Applies log entries to the store. This is the only way to change it, and a pure function of the
//! state and the entry, so that all members reach the same state.

pub(crate) mod compare;
pub(crate) mod txn;
pub(crate) mod write;

use std::sync::Arc;

use proto::etcdserverpb::{
    AlarmResponse, AuthenticateResponse, CompactionResponse, DeleteRangeResponse,
    LeaseGrantRequest, LeaseGrantResponse, LeaseRevokeResponse, PutRequest, PutResponse,
    ResponseHeader, ResponseOp, TxnResponse, response_op,
};
use proto::internal;
use proto::internal::command::Op;

use self::write::{CommandWriter, row_bytes};
use super::auth::Need;
use super::recent::RevisionEvents;
use super::state::ApplyPosition;
use super::tables::leases::Lease;
use super::tables::{alarms, members, records};
use super::{Store, check, header};
use crate::{Fatal, LogId, Refusal};

/// Contents of a log entry.
#[derive(Clone, Copy, Debug)]
pub enum ApplyInput<'a> {
    /// A new leader's first entry.
    Blank,
    Command(&'a internal::Command),
    Membership(&'a internal::Membership),
}

/// Result of applying an entry.
#[derive(Debug)]
pub struct ApplyResult {
    pub outcome: Result<Response, Refusal>,
    /// False if the response may lack rows; see [`Store::apply_within`].
    pub has_all_rows: bool,
    /// `None` when no key changed.
    pub events: Option<Arc<RevisionEvents>>,
}

/// Response to a command, without the parts that differ between members: headers have the revision
/// only.
#[derive(Clone, Debug, PartialEq)]
pub enum Response {
    None,
    Put(PutResponse),
    DeleteRange(DeleteRangeResponse),
    Txn(TxnResponse),
    Compaction(CompactionResponse),
    LeaseGrant(LeaseGrantResponse),
    LeaseRevoke(LeaseRevokeResponse),
    /// Response to any command about users or roles: only a header.
    Auth(ResponseHeader),
    Token(AuthenticateResponse),
    Alarm(AlarmResponse),
    /// True if the record had the expected value.
    Swapped(bool),
}

impl Response {
    /// Bytes of the rows in the response.
    pub fn held_bytes(&self) -> usize {
        match self {
            Self::Put(put) => row_bytes(put.prev_kv.as_slice()),
            Self::DeleteRange(deleted) => row_bytes(&deleted.prev_kvs),
            Self::Txn(txn) => txn_bytes(txn),
            _ => 0,
        }
    }
}

fn txn_bytes(txn: &TxnResponse) -> usize {
    use response_op::Response;
    let op_bytes = |op: &ResponseOp| match &op.response {
        Some(Response::ResponseRange(range)) => row_bytes(&range.kvs),
        Some(Response::ResponsePut(put)) => row_bytes(put.prev_kv.as_slice()),
        Some(Response::ResponseDeleteRange(deleted)) => row_bytes(&deleted.prev_kvs),
        Some(Response::ResponseTxn(nested)) => txn_bytes(nested),
        None => 0,
    };
    txn.responses.iter().map(op_bytes).sum()
}

impl Store {
    /// Applies the entry that follows the last one applied. Called by one thread.
    ///
    /// # Errors
    /// When the engine fails. The entry may be partly applied then, and the process must stop.
    pub fn apply(&self, id: LogId, input: ApplyInput<'_>) -> Result<ApplyResult, Fatal> {
        self.apply_within(id, input, Some(usize::MAX))
    }

    /// Like [`Store::apply`], but reads no more rows for the response once they exceed
    /// `response_bytes_max`, and none if that is `None`. The effect on the state is the same.
    pub fn apply_within(
        &self,
        id: LogId,
        input: ApplyInput<'_>,
        response_bytes_max: Option<usize>,
    ) -> Result<ApplyResult, Fatal> {
        let mut position =
            self.apply_position.lock().expect("a panic while applying ends the process");
        assert!(id > position.applied, "entries are applied in order, each once");
        let mut write = CommandWriter::begin(self, position.revision, response_bytes_max);
        let outcome = match input {
            ApplyInput::Blank => Ok(Response::None),
            ApplyInput::Membership(membership) => {
                members::apply_membership(write.state(), id, membership);
                Ok(Response::None)
            }
            // Skipped: the command depends on the clock of a leader whose term has ended.
            ApplyInput::Command(command) if ![0, id.term].contains(&command.only_in_term) => {
                Ok(Response::None)
            }
            ApplyInput::Command(command) => match check_permitted(&mut write, command) {
                Ok(()) => run(&mut write, id, command)?,
                Err(refusal) => Err(refusal),
            },
        };
        let (revision, has_all_rows) = (write.revision(), write.response_room.is_some());
        let events = write.finish(id);
        *position = ApplyPosition { applied: id, revision };
        Ok(ApplyResult { outcome, has_all_rows, events })
    }
}

type Outcome = Result<Response, Refusal>;

/// Checks a command against the alarms, and the permissions of its caller against the current users
/// and roles.
fn check_permitted(
    write: &mut CommandWriter<'_>,
    command: &internal::Command,
) -> Result<(), Refusal> {
    let Some(op) = &command.op else { return Ok(()) };
    if let Some(refusal) = alarms::refusal(write.state(), op) {
        return Err(refusal);
    }
    let store = write.store;
    // Commands that the leader issues itself need no permission.
    if !store.auth_enabled() || command.only_in_term != 0 {
        return Ok(());
    }
    write.release();
    let anonymous = internal::Caller::default();
    let caller = command.caller.as_ref().unwrap_or(&anonymous);
    store.check_needs(&store.auth(), caller, &Need::of_command(op))
}

fn run(
    write: &mut CommandWriter<'_>,
    id: LogId,
    command: &internal::Command,
) -> Result<Outcome, Fatal> {
    Ok(match &command.op {
        Some(Op::Put(request)) => put(write, request)?,
        Some(Op::DeleteRange(request)) => Ok(Response::DeleteRange(write.delete_request(request)?)),
        Some(Op::Txn(request)) => write.txn(request)?.map(Response::Txn),
        Some(Op::Compaction(request)) => compact(write, request.revision),
        Some(Op::LeaseGrant(request)) => grant(write, request),
        Some(Op::LeaseRevoke(request)) => revoke(write, request.id),
        Some(Op::LeaseCheckpoint(request)) => {
            for checkpoint in &request.checkpoints {
                write.state().leases.checkpoint(checkpoint.id, checkpoint.remaining_ttl);
            }
            Ok(Response::None)
        }
        Some(Op::Alarm(request)) => {
            let revision = write.revision();
            Ok(Response::Alarm(alarms::apply(write.state(), revision, request)))
        }
        Some(Op::MemberAttributes(attributes)) => {
            members::apply_attributes(write.state(), attributes);
            Ok(Response::None)
        }
        Some(Op::MemberUpdate(update)) => {
            members::apply_peer_urls(write.state(), update).map(|()| Response::None)
        }
        Some(Op::DowngradeInfo(info)) => {
            members::apply_downgrade(write.state(), info);
            Ok(Response::None)
        }
        Some(Op::SwapRecord(swap)) => {
            Ok(Response::Swapped(records::apply_swap(write.state(), swap)))
        }
        Some(op) => change_auth(write, id, op),
        None => Ok(Response::None),
    })
}

fn change_auth(write: &mut CommandWriter<'_>, id: LogId, op: &Op) -> Outcome {
    let header = header(write.revision());
    let result = write.store.auth.apply(op).expect("all other commands were handled above");
    result.map(|()| match op {
        Op::IssueToken(request) => {
            let token = format!("{}.{}", request.letters, id.index);
            Response::Token(AuthenticateResponse { header: Some(header), token })
        }
        _ => Response::Auth(header),
    })
}

fn put(write: &mut CommandWriter<'_>, request: &PutRequest) -> Result<Outcome, Fatal> {
    if request.lease != 0 && write.state().leases.handle(request.lease).is_none() {
        return Ok(Err(Refusal::LeaseNotFound));
    }
    Ok(write.put_request(request)?.map(Response::Put))
}

fn grant(write: &mut CommandWriter<'_>, request: &LeaseGrantRequest) -> Outcome {
    let LeaseGrantRequest { ttl, id } = *request;
    let header = Some(header(write.revision()));
    let leases = &mut write.state().leases;
    if id == 0 {
        return Err(Refusal::LeaseNotFound);
    }
    // Checked after the alarms, whose error takes precedence.
    check::lease_grant(request)?;
    if leases.handle(id).is_some() {
        return Err(Refusal::LeaseExists);
    }
    leases.grant(Lease { id, ttl, remaining: 0 });
    Ok(Response::LeaseGrant(LeaseGrantResponse { header, id, ttl, error: String::new() }))
}

fn revoke(write: &mut CommandWriter<'_>, id: i64) -> Outcome {
    let Some(handle) = write.state().leases.handle(id) else {
        return Err(Refusal::LeaseNotFound);
    };
    write.delete_attached(handle);
    write.state().leases.remove(id);
    let header = Some(header(write.revision()));
    Ok(Response::LeaseRevoke(LeaseRevokeResponse { header }))
}

/// Raises the watermark: from then on, reads below it are refused. The rows are removed in the
/// background.
fn compact(write: &mut CommandWriter<'_>, revision: i64) -> Outcome {
    let state = write.state();
    if revision <= state.compacted {
        return Err(Refusal::Compacted);
    }
    if revision > state.revision {
        return Err(Refusal::FutureRevision);
    }
    let previous = std::mem::replace(&mut state.compacted, revision);
    state.pending_compactions.push(previous, revision);
    Ok(Response::Compaction(CompactionResponse { header: Some(header(state.revision)) }))
}
