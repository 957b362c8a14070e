//! Settings of scheduled backups.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use age::{pq, x25519};
use http::Uri;

use super::settings::Settings;
use super::{Error, value};

/// The names of backups have whole seconds.
const INTERVAL_MIN: Duration = Duration::from_secs(1);
const INTERVAL_MAX: Duration = Duration::from_secs(365 * 24 * 3600);
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// Each request to S3 has a price.
const S3_LOG_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupConfig {
    pub location: Location,
    pub s3: S3Options,
    /// None: backups are not encrypted.
    pub recipients: Option<Recipients>,
    pub interval: Duration,
    /// Interval at which the log follows the backups; None: it does not.
    pub log_interval: Option<Duration>,
    pub keep: BackupsKept,
    /// Time for which each moment stays restorable.
    pub window: Duration,
    /// The options as they were given, for a member that replaces this one.
    pub given: BTreeMap<String, String>,
}

#[expect(deprecated, reason = "the age of Debian 12 has only such keys")]
type ClassicRecipient = x25519::Recipient;

/// Public keys of age. A file cannot be encrypted for both kinds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Recipients {
    Classic(Vec<ClassicRecipient>),
    PostQuantum(Vec<pq::Recipient>),
}

/// Place of backups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Location {
    /// Absolute.
    Directory(PathBuf),
    /// `prefix` has no slash at either end.
    S3 { bucket: String, prefix: String },
}

/// None: the value comes from AWS's environment variables.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct S3Options {
    pub endpoint: Option<Uri>,
    pub region: Option<String>,
    pub credentials_file: Option<PathBuf>,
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
        let window = s.parse("backup-window", interval)?;
        let interval = s.parse("backup-every", interval)?;
        let log_interval = s.parse_changed("backup-log-every", log_interval)?;
        let (s3, recipients) =
            (S3Options::parse(s)?, s.parse_changed("backup-encrypt-to", recipients)?);
        match s.parse_changed("backup-to", Location::parse)? {
            Some(location) => {
                let mut given = s.given_with_prefix("backup-");
                given.insert("backup-to".to_owned(), location.to_string());
                let is_s3 = matches!(location, Location::S3 { .. });
                let default = if is_s3 { S3_LOG_INTERVAL } else { LOG_INTERVAL };
                let log_interval = log_interval.unwrap_or(Some(default));
                Ok(Some(BackupConfig {
                    location,
                    s3,
                    recipients,
                    interval,
                    log_interval,
                    keep,
                    window,
                    given,
                }))
            }
            None if s.parse_changed("backup-every", value::duration)?.is_some() => {
                Err(s.error("backup-every", "needs a directory", "add --backup-to"))
            }
            None => Ok(None),
        }
    }
}

impl S3Options {
    pub fn parse(s: &Settings) -> Result<S3Options, Error> {
        Ok(S3Options {
            endpoint: s.parse_changed("backup-s3-endpoint", endpoint)?,
            region: s.parse_changed("backup-s3-region", |text| Ok(text.to_owned()))?,
            credentials_file: s.parse_changed("backup-s3-credentials", |text| Ok(text.into()))?,
        })
    }
}

impl Location {
    pub fn parse(text: &str) -> Result<Location, String> {
        let Some((scheme, rest)) = text.split_once("://") else {
            let path = std::path::absolute(text).map_err(|error| error.to_string())?;
            return Ok(Location::Directory(path));
        };
        if !scheme.eq_ignore_ascii_case("s3") {
            return Err(format!("must be a directory or s3://BUCKET/PREFIX, not {scheme}://"));
        }
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
        if bucket.is_empty() || !bucket.chars().all(is_allowed) {
            return Err("must have only the bucket's name after s3://; the server belongs in \
                        --backup-s3-endpoint"
                .to_owned());
        }
        // URLs have no such segments.
        let segments: Vec<&str> = prefix.split('/').filter(|it| !["", "."].contains(it)).collect();
        if segments.contains(&"..") {
            return Err("must not have .. after s3://".to_owned());
        }
        Ok(Location::S3 { bucket: bucket.to_owned(), prefix: segments.join("/") })
    }
}

impl fmt::Display for Location {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Location::Directory(path) => path.display().fmt(out),
            Location::S3 { bucket, prefix } if prefix.is_empty() => write!(out, "s3://{bucket}"),
            Location::S3 { bucket, prefix } => write!(out, "s3://{bucket}/{prefix}"),
        }
    }
}

fn endpoint(text: &str) -> Result<Uri, String> {
    let url = value::http_url(text)?;
    match url.authority().is_some_and(|authority| authority.as_str().contains('@')) {
        true => {
            Err("must have no user or password; the key belongs in --backup-s3-credentials"
                .to_owned())
        }
        false => Ok(url),
    }
}

/// The error does not repeat the text, which may be a secret key.
fn recipients(text: &str) -> Result<Recipients, String> {
    fn all<T: std::str::FromStr>(text: &str) -> Option<Vec<T>> {
        let keys: Option<Vec<T>> = value::list(text).map(|key| key.parse().ok()).collect();
        keys.filter(|keys| !keys.is_empty())
    }
    let why = "must be public keys of age, all classic (age1...) or all post-quantum (age1pq1...); \
               age-keygen -y FILE prints that of a secret key";
    let classic = all(text).map(Recipients::Classic);
    classic.or_else(|| all(text).map(Recipients::PostQuantum)).ok_or_else(|| why.to_owned())
}

fn interval(text: &str) -> Result<Duration, String> {
    let interval = value::duration(text)?;
    match (INTERVAL_MIN..=INTERVAL_MAX).contains(&interval) {
        true => Ok(interval),
        false => Err(format!("must be from {INTERVAL_MIN:?} to a year, not {text}")),
    }
}

fn log_interval(text: &str) -> Result<Option<Duration>, String> {
    if value::duration(text)?.is_zero() { Ok(None) } else { interval(text).map(Some) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_location_in_s3_has_one_spelling() {
        for (text, shown) in [
            ("s3://b", "s3://b"),
            ("S3://b/", "s3://b"),
            ("s3://b//one/./two words/", "s3://b/one/two words"),
        ] {
            assert_eq!(Location::parse(text).unwrap().to_string(), shown);
        }
        for text in ["s3://", "s3://host:9000/b", "s3://key@b", "s3://b/../c", "https://b"] {
            assert!(Location::parse(text).is_err(), "{text}");
        }
    }
}
