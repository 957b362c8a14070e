//! Settings of notifications, and of the estimate of wear.

use std::collections::BTreeMap;
use std::time::Duration;

use http::Uri;

use super::settings::Settings;
use super::{Error, value};

const DELAY_MIN: Duration = Duration::from_secs(1);
const DELAY_MAX: Duration = Duration::from_secs(24 * 3600);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MonitorConfig {
    /// None: this member sends no notifications.
    pub notify: Option<NotifyConfig>,
    /// Bytes that can be written to the disk in its life.
    pub endurance_bytes: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NotifyConfig {
    /// A secret: webhooks have their token in it.
    pub url: Uri,
    pub format: NotifyFormat,
    /// Time for which a member must be away.
    pub delay: Duration,
    /// Keys that one request must delete for a notification; 0: no deletion causes one.
    pub deleted_keys_min: u64,
    /// The options as they were given, for members that join.
    pub given: BTreeMap<String, String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotifyFormat {
    Json,
    Ntfy,
    Slack,
}

impl MonitorConfig {
    pub(super) fn parse(s: &Settings) -> Result<MonitorConfig, Error> {
        let delay = s.parse("notify-after", delay)?;
        let deleted_keys_min =
            s.parse("notify-deletions", |text| value::integer(text, 0, i64::MAX))? as u64;
        let notify = s.parse_changed("notify", value::http_url)?.map(|url| NotifyConfig {
            format: format(s.text("notify-format"), url.host().unwrap_or_default()),
            url,
            delay,
            deleted_keys_min,
            given: s.given_with_prefix("notify"),
        });
        Ok(MonitorConfig { notify, endurance_bytes: s.parse_changed("card-tbw", terabytes)? })
    }
}

fn format(name: &str, host: &str) -> NotifyFormat {
    match name {
        "ntfy" => NotifyFormat::Ntfy,
        "slack" => NotifyFormat::Slack,
        "json" => NotifyFormat::Json,
        _ if host.split('.').next() == Some("ntfy") => NotifyFormat::Ntfy,
        _ if host == "hooks.slack.com" => NotifyFormat::Slack,
        _ => NotifyFormat::Json,
    }
}

fn delay(text: &str) -> Result<Duration, String> {
    let delay = value::duration(text)?;
    match (DELAY_MIN..=DELAY_MAX).contains(&delay) {
        true => Ok(delay),
        false => Err(format!("must be from {DELAY_MIN:?} to a day, not {text}")),
    }
}

/// Parses a number of terabytes, with or without the unit. Returns bytes.
fn terabytes(text: &str) -> Result<u64, String> {
    let upper = text.trim().to_uppercase();
    let number = upper.trim_end_matches("TBW").trim_end_matches("TB").trim_end();
    match number.parse::<f64>() {
        Ok(terabytes @ 0.001..=1e6) => Ok((terabytes * 1e12) as u64),
        _ => Err(format!(
            "must be a number of terabytes from 0.001, such as 10 or 0.5, not {text:?}"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_follows_from_the_host_unless_it_is_given() {
        assert_eq!(format("auto", "ntfy.example.org"), NotifyFormat::Ntfy);
        assert_eq!(format("auto", "hooks.slack.com"), NotifyFormat::Slack);
        assert_eq!(format("auto", "example.org"), NotifyFormat::Json);
        assert_eq!(format("slack", "ntfy.sh"), NotifyFormat::Slack);
    }

    #[test]
    fn endurance_is_read_as_data_sheets_write_it() {
        for text in ["2.5", "2.5TB", "2.5 TBW", " 2.5 tb"] {
            assert_eq!(terabytes(text), Ok(2_500_000_000_000), "{text}");
        }
        for text in ["0", "-1", "NaN", "inf", "500GB", "2,5"] {
            assert!(terabytes(text).is_err(), "{text}");
        }
    }
}
