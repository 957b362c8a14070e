//! Alarms of the members. While any member has an alarm, all members refuse the requests that it
//! forbids.
//!
//! | alarm | refused |
//! |---|---|
//! | `NOSPACE` | a new key, a longer value, a lease |
//! | `CORRUPT` | every change of keys and leases, and compaction |
//!
//! These rules are for commands in the log. They are the same in all versions of kvd, so that
//! members of two versions apply a command alike. With `NOSPACE`, a member refuses more requests
//! before it proposes them, such as puts of shorter values (`server/src/replica/quota.rs`).

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{AlarmMember, AlarmRequest, AlarmResponse, AlarmType, PutRequest};
use proto::internal::command::Op;

use super::alarm_table::{Alarms, BUCKET, members};
use crate::Refusal;
use crate::mvcc::persist::meta::Tables;
use crate::mvcc::state::State;
use crate::mvcc::{Store, header};

/// Activates, deactivates or lists alarms.
pub(crate) fn apply(state: &mut State, revision: i64, request: &AlarmRequest) -> AlarmResponse {
    let alarm = AlarmMember { member_id: request.member_id, alarm: request.alarm };
    let key = Bytes::from(alarm.encode_to_vec());
    let has_type = request.alarm != AlarmType::None as i32;
    let alarms = match request.action() {
        AlarmAction::Get => list(&state.tables, request.alarm),
        AlarmAction::Activate if has_type => {
            state.tables.entry(BUCKET.into()).or_default().insert(key, Bytes::new());
            vec![alarm]
        }
        AlarmAction::Deactivate => {
            let table = state.tables.get_mut(BUCKET);
            let removed = table.is_some_and(|table| table.remove(&key).is_some());
            if state.tables.get(BUCKET).is_some_and(BTreeMap::is_empty) {
                state.tables.remove(BUCKET);
            }
            removed.then_some(alarm).into_iter().collect()
        }
        AlarmAction::Activate => Vec::new(),
    };
    state.alarms = Alarms::of(&state.tables);
    AlarmResponse { header: Some(header(revision)), alarms }
}

/// Deactivates the `NOSPACE` alarm of a member that was removed: its disk does not matter after
/// that.
pub(crate) fn clear_no_space(state: &mut State, member_id: u64) {
    let (action, alarm) = (AlarmAction::Deactivate.into(), AlarmType::Nospace.into());
    apply(state, 0, &AlarmRequest { action, member_id, alarm });
}

fn list(tables: &Tables, kind: i32) -> Vec<AlarmMember> {
    let mut list = members(tables);
    list.retain(|member| kind == AlarmType::None as i32 || member.alarm == kind);
    list
}

/// Returns the refusal that the alarms demand for a command. With `NOSPACE`, a transaction is
/// checked later, when its branch is decided.
pub(crate) fn refusal(state: &State, op: &Op) -> Option<Refusal> {
    let Alarms { no_space, corrupt } = state.alarms;
    let changes = matches!(
        op,
        Op::Put(_)
            | Op::DeleteRange(_)
            | Op::Txn(_)
            | Op::Compaction(_)
            | Op::LeaseGrant(_)
            | Op::LeaseRevoke(_)
    );
    if corrupt && changes {
        return Some(Refusal::Corrupt);
    }
    let grows = match op {
        Op::Put(put) => no_space && put_grows(state, put),
        Op::LeaseGrant(_) => no_space,
        _ => false,
    };
    grows.then_some(Refusal::NoSpace)
}

/// True if a put makes the live data larger.
pub(crate) fn put_grows(state: &State, put: &PutRequest) -> bool {
    match state.index.find(&put.key).filter(|slot| slot.is_live()) {
        Some(slot) => !put.ignore_value && put.value.len() > slot.newest.value_bytes(),
        None => true,
    }
}

impl Store {
    /// The kinds of alarms that at least one member has.
    pub fn active_alarms(&self) -> Alarms {
        self.state.alarms()
    }

    pub fn has_alarm(&self, alarm: AlarmType, member_id: u64) -> bool {
        self.alarms(alarm.into()).iter().any(|alarm| alarm.member_id == member_id)
    }

    /// The alarms of a kind, or all for kind 0.
    pub fn alarms(&self, kind: i32) -> Vec<AlarmMember> {
        list(&self.state().tables, kind)
    }
}
