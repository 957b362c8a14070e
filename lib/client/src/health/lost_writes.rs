//! Writes that a backup target has, and that the cluster has lost.

use std::fmt;

use base::text::{self, Zone};
use serde::{Deserialize, Serialize};

use super::metrics::label_values;

#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(default)]
pub struct LostWrites {
    /// They were made between these Unix times in seconds.
    pub since: i64,
    pub until: i64,
    /// The revision of the last one.
    pub revision: i64,
    /// The name of the member whose target has them, and the command that restores them on its machine.
    pub member: String,
    pub command: String,
}

impl LostWrites {
    pub(super) fn from_series(series: &str) -> Option<Self> {
        let names = ["command", "member", "revision", "since", "until"];
        let [command, member, revision, since, until] =
            label_values(series, "kvd_backup_lost_writes", names)?;
        Some(Self {
            since: since.parse().ok()?,
            until: until.parse().ok()?,
            revision: revision.parse().ok()?,
            member,
            command,
        })
    }
}

impl fmt::Display for LostWrites {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [since, until] = [self.since, self.until]
            .map(|time| text::format_time(time.saturating_mul(1000), Zone::Utc));
        write!(
            f,
            "the cluster has lost writes and gone back in time: the backups of {} have writes that it lacks, \
             made between {since} and {until}, up to revision {}",
            self.member, self.revision
        )
    }
}
