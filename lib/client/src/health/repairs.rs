//! What a member reports about damage in its files.

use serde::{Deserialize, Serialize};

use super::metrics::{between, unescape};

/// Time for which a member counts a repair.
pub const REPAIR_MEMORY_DAYS: i64 = 30;

#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default)]
pub struct Repairs {
    /// Number of repairs in the last [`REPAIR_MEMORY_DAYS`].
    pub count: u32,
    pub last: Option<LastRepair>,
    /// Damage that the member has found, and has not been able to replace yet.
    pub unhealed: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default)]
pub struct LastRepair {
    pub age_seconds: u64,
    pub damage: String,
    /// What was done, and what may be lost.
    pub outcome: String,
}

impl Repairs {
    /// Takes a series of the metrics page, if it is one about repairs.
    pub(super) fn read(&mut self, series: &str, value: f64, now: i64) {
        if series == "kvd_recent_repairs" {
            self.count = value as u32;
        }
        if let Some(damage) = between(series, "kvd_unhealed_damage{damage=\"", "\"}") {
            self.unhealed = Some(unescape(damage));
        }

        let labels = between(series, "kvd_last_repair_timestamp_seconds{damage=\"", "\"}");
        if let Some((damage, outcome)) = labels.and_then(|it| it.split_once("\",outcome=\"")) {
            self.last = Some(LastRepair {
                age_seconds: (now as f64 - value) as u64,
                damage: unescape(damage),
                outcome: unescape(outcome),
            });
        }
    }
}
