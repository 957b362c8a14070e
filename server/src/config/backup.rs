//! Settings of scheduled backups.

use std::path::PathBuf;
use std::time::Duration;

use super::settings::Settings;
use super::{Error, value};

/// The names of backups have whole seconds.
const INTERVAL_MIN: Duration = Duration::from_secs(1);
const INTERVAL_MAX: Duration = Duration::from_secs(365 * 24 * 3600);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupConfig {
    /// Absolute.
    pub directory: PathBuf,
    pub interval: Duration,
    pub keep: BackupsKept,
}

/// Numbers of hours, days and weeks of which the last backup is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BackupsKept {
    pub hourly: usize,
    pub daily: usize,
    pub weekly: usize,
}

impl BackupConfig {
    /// None without `--backup-to`.
    pub(super) fn parse(s: &Settings) -> Result<Option<BackupConfig>, Error> {
        let count = |name| s.parse(name, |text| Ok(value::integer(text, 0, i64::MAX)? as usize));
        let (hourly, daily) = (count("backup-keep-hourly")?, count("backup-keep-daily")?);
        let keep = BackupsKept { hourly, daily, weekly: count("backup-keep-weekly")? };
        let interval = s.parse("backup-every", interval)?;
        match s.parse_changed("backup-to", directory)? {
            Some(directory) => Ok(Some(BackupConfig { directory, interval, keep })),
            None if s.parse_changed("backup-every", value::duration)?.is_some() => {
                Err(s.error("backup-every", "needs a directory", "add --backup-to"))
            }
            None => Ok(None),
        }
    }
}

fn directory(text: &str) -> Result<PathBuf, String> {
    match text.split_once("://") {
        Some((scheme, _)) => Err(format!("must be a directory: {scheme}:// is not supported")),
        None => std::path::absolute(text).map_err(|error| error.to_string()),
    }
}

fn interval(text: &str) -> Result<Duration, String> {
    let interval = value::duration(text)?;
    match (INTERVAL_MIN..=INTERVAL_MAX).contains(&interval) {
        true => Ok(interval),
        false => Err(format!("must be from {INTERVAL_MIN:?} to a year, not {text}")),
    }
}
