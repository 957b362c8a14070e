//! The table `alarm`, as in etcd: the key is an encoded `AlarmMember`, the value is empty.

use std::collections::BTreeMap;

use prost::Message as _;
use proto::etcdserverpb::{AlarmMember, AlarmType};

use crate::mvcc::persist::meta::Tables;

pub(crate) const BUCKET: &str = "alarm";

/// The kinds of alarms that at least one member has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Alarms {
    pub no_space: bool,
    pub corrupt: bool,
}

impl Alarms {
    pub(crate) fn of(tables: &Tables) -> Self {
        let mut alarms = Self::default();
        for member in members(tables) {
            match member.alarm() {
                AlarmType::Nospace => alarms.no_space = true,
                AlarmType::Corrupt => alarms.corrupt = true,
                AlarmType::None => {}
            }
        }
        alarms
    }
}

/// Returns all alarms, sorted by kind and member.
pub(crate) fn members(tables: &Tables) -> Vec<AlarmMember> {
    let rows = tables.get(BUCKET).into_iter().flat_map(BTreeMap::keys);
    // Keys that are malformed come from an etcd snapshot. etcd cannot decode them either.
    let mut members: Vec<_> = rows.filter_map(|key| AlarmMember::decode(&key[..]).ok()).collect();
    members.sort_by_key(|member| (member.alarm, member.member_id));
    members
}
