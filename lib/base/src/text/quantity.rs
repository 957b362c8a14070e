//! Go's syntax of durations, and the formats of sizes, durations, and points in time, which are seconds
//! since 1970.

use time::OffsetDateTime;

/// Returns the length of a unit of Go's `time.ParseDuration`, in nanoseconds.
pub(super) fn go_unit(name: &str) -> Option<f64> {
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

/// Splits a duration into its numbers, each with its unit. What is missing is empty.
pub(super) fn numbers_with_units(text: &str) -> impl Iterator<Item = (&str, &str)> {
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
