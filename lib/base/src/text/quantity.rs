//! Parses durations and sizes, and formats sizes, durations, and points in time, which are seconds
//! since 1970.

use std::time::Duration;

use time::OffsetDateTime;

/// Returns the length of a unit of Go's `time.ParseDuration`, in nanoseconds.
fn go_unit(name: &str) -> Option<f64> {
    Some(match name {
        "ns" => 1.0,
        "us" | "µs" | "μs" => 1e3,
        "ms" => 1e6,
        "s" => 1e9,
        "m" => 60e9,
        "h" => 3600e9,
        _ => return None,
    })
}

/// Returns the length of a unit in nanoseconds: Go's units, days and weeks.
#[must_use]
pub fn time_unit(name: &str) -> Option<f64> {
    match name {
        "d" => Some(86_400e9),
        "w" => Some(7.0 * 86_400e9),
        _ => go_unit(name),
    }
}

/// Splits a duration into its numbers, each with its unit. What is missing is empty.
fn numbers_with_units(text: &str) -> impl Iterator<Item = (&str, &str)> {
    let is_digit = |c: char| c.is_ascii_digit() || c == '.';
    let mut rest = text;
    std::iter::from_fn(move || {
        let number = rest.find(|c| !is_digit(c)).unwrap_or(rest.len());
        let unit = rest[number..].find(is_digit).map_or(rest.len(), |length| number + length);
        let part = (&rest[..number], &rest[number..unit]);
        rest = &rest[unit..];
        (part != ("", "")).then_some(part)
    })
}

/// Parses a sum such as `1h30m`, with the units that `unit` returns the length of. The result has
/// their dimension. `None` if the text has another form.
pub fn parse_sum(text: &str, unit: impl Fn(&str) -> Option<f64>) -> Option<f64> {
    let mut parts = numbers_with_units(text).peekable();
    parts.peek()?;
    parts.map(|(number, name)| Some(number.parse::<f64>().ok()? * unit(name)?)).sum()
}

/// Parses `5s`, `1m30s`, `1.5h`, `300ms`, `1d`, `1min 30s`. Negative durations are invalid.
///
/// # Errors
/// A message that shows valid forms.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let unsigned = text.trim().trim_start_matches('+');
    if unsigned == "0" {
        return Ok(Duration::ZERO);
    }
    // Systemd and Prometheus have these names and the blanks, too.
    let unit = |name: &str| match name.trim() {
        "sec" => Some(1e9),
        "min" => Some(60e9),
        name => time_unit(name),
    };
    let nanoseconds = parse_sum(unsigned, unit);
    nanoseconds
        .and_then(|nanoseconds| Duration::try_from_secs_f64(nanoseconds / 1e9).ok())
        .ok_or_else(|| format!("invalid duration {text:?} (write it as 5s, 300ms or 1m30s)"))
}

/// Returns the error of Go's `time.ParseDuration` for this text, `None` if it is a duration.
#[must_use]
pub fn duration_error(text: &str) -> Option<String> {
    let unsigned = text.trim_start_matches(['+', '-']);
    if unsigned == "0" {
        return None;
    }
    if unsigned.is_empty() || text.len() > unsigned.len() + 1 {
        return Some(format!("time: invalid duration {text:?}"));
    }
    numbers_with_units(unsigned).find_map(|(number, unit)| {
        if number.parse::<f64>().is_err() {
            Some(format!("time: invalid duration {text:?}"))
        } else if unit.is_empty() {
            Some(format!("time: missing unit in duration {text:?}"))
        } else if go_unit(unit).is_none() {
            Some(format!("time: unknown unit {unit:?} in duration {text:?}"))
        } else {
            None
        }
    })
}

/// Parses a number of bytes with an optional unit: `GiB` and `Gi` are 1024 MiB, `GB` and `G` 1000
/// MB, as in Kubernetes. The number may be negative. `None` if the text has another form.
#[must_use]
pub fn parse_size(text: &str) -> Option<i128> {
    let text = text.trim();
    let digits = text.find(|c: char| c.is_ascii_alphabetic()).unwrap_or(text.len());
    let number: i128 = text[..digits].trim_end().parse().ok()?;
    let unit: i128 = match text[digits..].to_ascii_lowercase().as_str() {
        "" | "b" => 1,
        "kib" | "ki" => 1 << 10,
        "mib" | "mi" => 1 << 20,
        "gib" | "gi" => 1 << 30,
        "tib" | "ti" => 1 << 40,
        "kb" | "k" => 1000,
        "mb" | "m" => 1_000_000,
        "gb" | "g" => 1_000_000_000,
        "tb" | "t" => 1_000_000_000_000,
        _ => return None,
    };
    number.checked_mul(unit)
}

/// Like [`parse_size`], for sizes that cannot be negative.
///
/// # Errors
/// A message that shows valid forms.
pub fn parse_bytes(text: &str) -> Result<u64, String> {
    let size = parse_size(text).and_then(|size| u64::try_from(size).ok());
    size.ok_or_else(|| format!("invalid size {text:?} (write it as 67108864 or 64MiB)"))
}

const SIZE_UNITS: [&str; 7] = ["B", "kB", "MB", "GB", "TB", "PB", "EB"];

/// Formats a size as etcd's programs do: in powers of 1000, with one decimal place below 10.
#[must_use]
pub fn humanize_bytes(bytes: u64) -> String {
    if bytes < 10 {
        return format!("{bytes} B");
    }
    // Floating point as in etcd, so that the rounding agrees (999,950 is "1000 kB").
    let size = bytes as f64;
    let exponent = (size.ln() / 1000f64.ln()).floor();
    let value = (size / 1000f64.powf(exponent) * 10.0 + 0.5).floor() / 10.0;
    let unit = SIZE_UNITS[exponent as usize];
    if value < 10.0 { format!("{value:.1} {unit}") } else { format!("{value:.0} {unit}") }
}

/// Formats the day, in UTC, as `2027-03-01`.
#[must_use]
pub fn day(seconds: i64) -> String {
    let time = OffsetDateTime::from_unix_timestamp(seconds);
    time.map_or_else(|_| "never".to_owned(), |time| time.date().to_string())
}

/// Formats a duration in the largest unit of which it has at least two: `90 seconds`, `3 hours`,
/// `47 hours`, `2 days`.
#[must_use]
pub fn humanize_duration(seconds: u64) -> String {
    let (length, unit) = unit_of_duration(seconds);
    match seconds / length {
        1 => "1 second".to_owned(),
        count => format!("{count} {unit}"),
    }
}

/// Formats a measured duration like [`humanize_duration`], but rounds to the nearest number of units.
#[must_use]
pub fn humanize_measured_duration(seconds: u64) -> String {
    humanize_duration(seconds.saturating_add(unit_of_duration(seconds).0 / 2))
}

/// Returns the seconds and the name of the largest unit of which a duration has at least two.
fn unit_of_duration(seconds: u64) -> (u64, &'static str) {
    let units = [(86_400, "days"), (3600, "hours"), (60, "minutes")];
    units.into_iter().find(|(length, _)| seconds >= 2 * length).unwrap_or((1, "seconds"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_parsed() {
        let good = [
            ("0", 0),
            ("5s", 5_000_000_000),
            ("1m30s", 90_000_000_000),
            ("1.5h", 5_400_000_000_000),
            (".5s", 500_000_000),
            ("300ms", 300_000_000),
            ("7µs", 7_000),
            ("1d", 86_400_000_000_000),
            ("1min 30 sec", 90_000_000_000),
        ];
        for (text, nanoseconds) in good {
            assert_eq!(parse_duration(text), Ok(Duration::from_nanos(nanoseconds)), "{text}");
        }
        for bad in ["", "5", "s", "-5s", "5x", "1..2s", "5s3"] {
            assert!(parse_duration(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn invalid_durations_have_the_errors_of_go() {
        let cases = [
            ("5s", None),
            ("-1m30s", None),
            ("0", None),
            ("", Some(r#"time: invalid duration """#)),
            ("soon", Some(r#"time: invalid duration "soon""#)),
            ("5", Some(r#"time: missing unit in duration "5""#)),
            ("5s3", Some(r#"time: missing unit in duration "5s3""#)),
            ("5x", Some(r#"time: unknown unit "x" in duration "5x""#)),
        ];
        for (text, error) in cases {
            assert_eq!(duration_error(text).as_deref(), error, "{text}");
        }
    }

    #[test]
    fn sizes_are_parsed() {
        let good = [("8", 8), ("8Gi", 8 << 30), ("8GB", 8_000_000_000), ("64 MiB", 64 << 20)];
        for (text, number) in good {
            assert_eq!(parse_bytes(text), Ok(number), "{text}");
        }
        for bad in ["", "GiB", "8x", "-8", "99999999TiB"] {
            assert!(parse_bytes(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn sizes_are_humanized_as_in_etcdctl() {
        let cases = [
            (0, "0 B"),
            (9, "9 B"),
            (10, "10 B"),
            (999, "999 B"),
            (1000, "1.0 kB"),
            (16_384, "16 kB"),
            (20_480, "20 kB"),
            (24_576, "25 kB"),
            (999_950, "1000 kB"),
            (1_000_000, "1.0 MB"),
            (2_147_483_648, "2.1 GB"),
            (u64::MAX, "18 EB"),
        ];
        for (bytes, text) in cases {
            assert_eq!(humanize_bytes(bytes), text);
        }
    }

    #[test]
    fn timestamps_are_formatted_as_dates() {
        assert_eq!(day(0), "1970-01-01");
        assert_eq!(day(1_803_859_199), "2027-02-28");
        assert_eq!(day(i64::MAX), "never");
    }

    #[test]
    fn durations_are_humanized_with_one_unit() {
        let cases = [
            (0, "0 seconds"),
            (1, "1 second"),
            (119, "119 seconds"),
            (120, "2 minutes"),
            (7199, "119 minutes"),
            (7200, "2 hours"),
            (172_799, "47 hours"),
            (172_800, "2 days"),
            (864_000, "10 days"),
        ];
        for (seconds, text) in cases {
            assert_eq!(humanize_duration(seconds), text);
        }
        let measured = [90, 3599, 2 * 86_400 - 1, 3 * 86_400 - 1].map(humanize_measured_duration);
        assert_eq!(measured, ["90 seconds", "60 minutes", "2 days", "3 days"]);
    }
}
