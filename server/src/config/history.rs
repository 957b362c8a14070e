//! Settings of the history.

use std::time::Duration;

use super::settings::{Settings, bytes, words};
use super::{Error, value};

const RETENTION_MIN: Duration = Duration::from_secs(1);
/// A smaller number is most likely one without its unit.
const BYTES_MIN: u64 = 64 << 10;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HistoryConfig {
    pub retention: Duration,
    pub bytes: u64,
    /// Prefixes of the keys whose changes are not kept.
    pub excluded: Vec<String>,
}

impl HistoryConfig {
    /// None if the history is off.
    pub(super) fn parse(s: &Settings) -> Result<Option<HistoryConfig>, Error> {
        let retention = s.parse("history-retention", value::duration)?;
        let bytes = bytes(s, "history-bytes", 0, i64::MAX)?;
        let too_small = |name, least| {
            s.error(name, format!("must be at least {least}"), "0 turns the history off")
        };
        match (retention, bytes) {
            (Duration::ZERO, _) | (_, 0) => Ok(None),
            _ if retention < RETENTION_MIN => Err(too_small("history-retention", "1s")),
            _ if bytes < BYTES_MIN => Err(too_small("history-bytes", "64KiB")),
            _ => {
                Ok(Some(HistoryConfig { retention, bytes, excluded: words(s, "history-exclude") }))
            }
        }
    }
}
