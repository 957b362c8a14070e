//! Options of the log: level, format, outputs, and the rotation of a file.

use std::path::PathBuf;

use serde_json::Value;

use super::settings::Settings;
use super::{Error, is_called_etcd, value};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogConfig {
    pub level: LogLevel,
    pub format: LogFormat,
    pub outputs: Vec<LogOutput>,
    /// Rotation of the file among the outputs; None: the file grows without limit.
    pub rotation: Option<LogRotation>,
}

/// etcd's levels. Nothing is logged above Error, so the last three differ only in name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogLevel {
    Debug,
    Info,
    Warn,
    Error,
    Panic,
    Fatal,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    Console,
    Json,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogOutput {
    Stderr,
    Stdout,
    /// The journal of systemd.
    Journal,
    File(PathBuf),
}

/// Limits of a log file and of its old files, as in lumberjack, which etcd uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogRotation {
    pub file_bytes_max: u64,
    /// Age in days above which old files are removed; 0: no limit.
    pub days_max: u64,
    /// Number of old files that are kept; 0: no limit.
    pub backups_max: u64,
    /// True if the names of old files have the local time instead of UTC.
    pub local_time: bool,
    pub compress: bool,
}

const MEGABYTES_DEFAULT: u64 = 100;
/// All lines go to this file alone if it is among the outputs, as in etcd.
const DISCARD: &str = "/dev/null";

pub fn config(s: &Settings) -> Result<LogConfig, Error> {
    let outputs = outputs(s);
    Ok(LogConfig { level: level(s), format: format(s), rotation: rotation(s, &outputs)?, outputs })
}

fn level(s: &Settings) -> LogLevel {
    match s.text("log-level") {
        "debug" => LogLevel::Debug,
        "warn" | "warning" => LogLevel::Warn,
        "error" => LogLevel::Error,
        "panic" => LogLevel::Panic,
        "fatal" => LogLevel::Fatal,
        _ => LogLevel::Info,
    }
}

fn format(s: &Settings) -> LogFormat {
    let is_given = s.given("log-format").is_some_and(|given| !given.text.is_empty());
    match s.text("log-format") {
        "json" => LogFormat::Json,
        _ if !is_given && is_called_etcd() => LogFormat::Json,
        _ => LogFormat::Console,
    }
}

fn outputs(s: &Settings) -> Vec<LogOutput> {
    let mut outputs: Vec<LogOutput> = Vec::new();
    for word in value::list(s.text("log-outputs")) {
        let output = match word {
            "default" | "stderr" => LogOutput::Stderr,
            "stdout" => LogOutput::Stdout,
            "systemd/journal" => LogOutput::Journal,
            DISCARD => return vec![LogOutput::File(DISCARD.into())],
            // etcd's logger takes the URL of a file as well.
            path => LogOutput::File(path.strip_prefix("file://").unwrap_or(path).into()),
        };
        if !outputs.contains(&output) {
            outputs.push(output);
        }
    }
    if outputs.is_empty() {
        outputs.push(LogOutput::Stderr);
    }
    outputs
}

fn rotation(s: &Settings, outputs: &[LogOutput]) -> Result<Option<LogRotation>, Error> {
    if !s.parse("enable-log-rotation", value::boolean)? {
        return Ok(None);
    }
    let files = outputs.iter().filter(|output| matches!(output, LogOutput::File(_))).count();
    let has_none = matches!(outputs, [LogOutput::Stderr | LogOutput::Stdout]);
    if files > 1 || has_none {
        let why = "requires a single file path when --enable-log-rotation is set";
        return Err(s.error("log-outputs", why, "write --log-outputs=/var/log/kvd.log"));
    }
    let rotation = s.parse("log-rotation-config-json", parse_rotation)?;
    let discards = outputs.contains(&LogOutput::File(DISCARD.into()));
    Ok((files == 1 && !discards).then_some(rotation))
}

/// Parses the JSON as Go does: upper and lower case do not matter in keys, and unknown keys are
/// ignored.
fn parse_rotation(text: &str) -> Result<LogRotation, String> {
    let json: Value = serde_json::from_str(text)
        .map_err(|error| format!("improperly formatted log rotation config: {error}"))?;
    let keys = match json {
        Value::Object(keys) => keys,
        Value::Null => serde_json::Map::new(),
        _ => return Err("invalid log rotation config: it must be a JSON object".into()),
    };
    let mut megabytes = 0;
    let mut rotation = LogRotation {
        file_bytes_max: 0,
        days_max: 0,
        backups_max: 0,
        local_time: false,
        compress: false,
    };
    for (key, value) in keys.iter().filter(|(_, value)| !value.is_null()) {
        let number = || match value.as_i64() {
            Some(number) => Ok(number),
            None => Err(format!("invalid log rotation config: {key} must be a whole number")),
        };
        // The library takes limits below 0 as no limit.
        let limit = || number().map(|number| u64::try_from(number).unwrap_or(0));
        let switch = || {
            let invalid = || format!("invalid log rotation config: {key} must be true or false");
            value.as_bool().ok_or_else(invalid)
        };
        match key.to_ascii_lowercase().as_str() {
            "maxsize" => {
                megabytes = u64::try_from(number()?)
                    .map_err(|_| "invalid log rotation config: maxsize must not be below 0")?;
            }
            "maxage" => rotation.days_max = limit()?,
            "maxbackups" => rotation.backups_max = limit()?,
            "localtime" => rotation.local_time = switch()?,
            "compress" => rotation.compress = switch()?,
            _ => {}
        }
    }
    let megabytes = if megabytes == 0 { MEGABYTES_DEFAULT } else { megabytes };
    rotation.file_bytes_max = megabytes.saturating_mul(1 << 20);
    Ok(rotation)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::options::operations::ROTATION_DEFAULT;

    #[test]
    fn log_rotation_options_are_parsed_as_by_lumberjack() {
        let default = parse_rotation(ROTATION_DEFAULT).unwrap();
        assert_eq!(default.file_bytes_max, 100 << 20);
        for text in ["{}", "null", r#"{"maxsize": 0, "maxage": -1, "color": 1}"#] {
            assert_eq!(parse_rotation(text), Ok(default), "{text}");
        }
        let all =
            r#"{"MaxSize": 1, "maxage": 2, "maxbackups": 3, "localtime": true, "compress": true}"#;
        let want = LogRotation {
            file_bytes_max: 1 << 20,
            days_max: 2,
            backups_max: 3,
            local_time: true,
            compress: true,
        };
        assert_eq!(parse_rotation(all), Ok(want));
        for (text, start) in [
            ("", "improperly formatted log rotation config: "),
            ("{\"maxsize\": 1", "improperly formatted log rotation config: "),
            ("{\"maxsize\": \"1\"}", "invalid log rotation config: maxsize must be a whole number"),
            ("{\"compress\": 1}", "invalid log rotation config: compress must be true or false"),
            ("[]", "invalid log rotation config: "),
        ] {
            let error = parse_rotation(text).unwrap_err();
            assert!(error.starts_with(start), "{text}: {error}");
        }
    }
}
