//! Machines that a cluster is waiting for, and that its member list does not name.

use serde::{Deserialize, Serialize};

use super::metrics::label_values;

/// A learner that is to take the place of a member which is already removed.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
#[serde(default)]
pub struct Successor {
    pub id: u64,
    pub old_id: u64,
    pub name: String,
    pub is_voter: bool,
}

/// A machine that has not joined since the cluster was restored or recovered.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
#[serde(default)]
pub struct AwaitedMachine {
    pub name: String,
    pub is_standby: bool,
    /// True if its old member runs, and waits in vain for a replacement.
    pub is_waiting: bool,
}

impl Successor {
    pub(super) fn from_series(series: &str) -> Option<Self> {
        let names = ["is_voter", "member_id", "name", "replaces"];
        let [is_voter, id, name, old_id] =
            label_values(series, "kvd_unfinished_replacement", names)?;
        Some(Self {
            id: u64::from_str_radix(&id, 16).ok()?,
            old_id: u64::from_str_radix(&old_id, 16).ok()?,
            name,
            is_voter: is_voter == "true",
        })
    }
}

impl AwaitedMachine {
    pub(super) fn from_series(series: &str) -> Option<Self> {
        let names = ["is_standby", "is_waiting", "name"];
        let [is_standby, is_waiting, name] = label_values(series, "kvd_awaited_machine", names)?;
        Some(Self { name, is_standby: is_standby == "true", is_waiting: is_waiting == "true" })
    }
}
