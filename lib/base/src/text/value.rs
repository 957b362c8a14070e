//! The readers of booleans, whole numbers, sizes and durations, for the flags, variables and files of all
//! programs. Each takes the spellings of Go, YAML, Kubernetes and systemd that have one meaning.
//!
//! An error continues a sentence that begins with the name of the option.

use std::time::Duration;

use super::quantity::{go_unit, numbers_with_units};

pub fn parse_bool(text: &str) -> Result<bool, String> {
    match text.trim().to_ascii_lowercase().as_str() {
        "1" | "t" | "true" | "y" | "yes" | "on" => Ok(true),
        "0" | "f" | "false" | "n" | "no" | "off" => Ok(false),
        _ => Err(format!("must be true or false, not \"{text}\"")),
    }
}

/// Parses `2000`, `2_000`, `2e3`, `0x7d0`, `0o3720` or `0b1`. A zero at the beginning does not mean octal.
pub fn parse_integer<T: TryFrom<i128>>(text: &str) -> Result<T, String> {
    let number = multiple(text.trim(), 1).filter(|(_, is_whole)| *is_whole);
    let (number, _) = number.ok_or_else(|| format!("must be a whole number, not \"{text}\""))?;
    T::try_from(number).map_err(|_| format!("is out of range: {text}"))
}

/// Parses a number of bytes, which may be negative. `Gi` and `GiB` are 1024 MiB, and `G` and `GB` are
/// 1000 MB. A part of a byte is rounded up, as in Kubernetes.
pub fn parse_size<T: TryFrom<i128>>(text: &str) -> Result<T, String> {
    let lower = text.trim().to_ascii_lowercase();
    let with_unit = || {
        let number = lower.trim_end_matches(|c: char| c.is_ascii_alphabetic());
        let name = lower[number.len()..].strip_suffix('b').unwrap_or(&lower[number.len()..]);
        let (name, base) = name.strip_suffix('i').map_or((name, 1000_i128), |name| (name, 1024));
        let power = ["", "k", "m", "g", "t", "p"].iter().position(|known| *known == name)?;
        multiple(number.trim_end(), base.pow(power as u32)).filter(|_| power > 0 || base == 1000)
    };
    let size = multiple(&lower, 1).or_else(with_unit).and_then(|(size, _)| T::try_from(size).ok());
    size.ok_or_else(|| format!("must be a number of bytes like 67108864 or 64MiB, not \"{text}\""))
}

/// Returns a number times `unit`, rounded away from zero, and true if that is exact.
fn multiple(text: &str, unit: i128) -> Option<(i128, bool)> {
    let (sign, text) = text
        .strip_prefix('-')
        .map_or((1, text.strip_prefix('+').unwrap_or(text)), |rest| (-1, rest));
    if text.starts_with(['_', '+', '-']) || text.ends_with('_') {
        return None;
    }
    let text = text.replace('_', "").to_ascii_lowercase();
    let digits = |text: &str, radix| {
        i128::from_str_radix(text, radix).ok().filter(|_| !text.starts_with(['+', '-']))
    };
    for (prefix, radix) in [("0x", 16), ("0o", 8), ("0b", 2)] {
        if let Some(rest) = text.strip_prefix(prefix) {
            return Some((sign * digits(rest, radix)?.checked_mul(unit)?, true));
        }
    }
    let (number, exponent) = text.split_once('e').unwrap_or((&text, "0"));
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let exponent =
        exponent.parse::<i32>().ok()?.checked_sub(i32::try_from(fraction.len()).ok()?)?;
    let number = digits(&format!("{whole}{fraction}"), 10)?.checked_mul(unit)?;
    let power = 10_i128.checked_pow(exponent.unsigned_abs())?;
    if exponent >= 0 {
        return Some((sign * number.checked_mul(power)?, true));
    }
    let is_exact = number % power == 0;
    Some((sign * (number / power + i128::from(!is_exact)), is_exact))
}

/// Parses a sum such as `1h30m`, `2.5s`, `1d` or `1min 30sec`. Only 0 needs no unit.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let invalid = || format!("must be a duration like 5s, 100ms or 1h30m, not \"{text}\"");
    let sum = text.trim().trim_start_matches('+');
    match sum {
        "" => return Err(invalid()),
        "0" => return Ok(Duration::ZERO),
        _ if sum.starts_with('-') => {
            return Err(format!("must not be negative, but is \"{text}\""));
        }
        _ if sum.bytes().all(|byte| byte.is_ascii_digit()) => {
            return Err(format!("needs a unit, as in {sum}ms, {sum}s, {sum}m or {sum}h"));
        }
        _ => {}
    }
    let mut nanoseconds = 0.0;
    for (number, unit) in numbers_with_units(sum) {
        let count: f64 = number.parse().map_err(|_| invalid())?;
        nanoseconds += count
            * match unit.trim() {
                "M" => {
                    return Err(format!(
                        "may mean minutes or months; write {number}m, or a number of days"
                    ));
                }
                "month" | "months" | "y" | "year" | "years" => {
                    return Err("has months or years, whose length varies; write a number of days"
                        .to_owned());
                }
                unit => time_unit(unit).ok_or_else(invalid)?,
            };
    }
    let nanoseconds = nanoseconds.round() as u128;
    let seconds = u64::try_from(nanoseconds / 1_000_000_000).map_err(|_| invalid())?;
    Ok(Duration::new(seconds, (nanoseconds % 1_000_000_000) as u32))
}

/// Returns the length of a unit in nanoseconds.
fn time_unit(name: &str) -> Option<f64> {
    go_unit(match name {
        "nsec" => "ns",
        "usec" => "us",
        "msec" => "ms",
        "sec" | "secs" | "second" | "seconds" => "s",
        "min" | "mins" | "minute" | "minutes" => "m",
        "hr" | "hour" | "hours" => "h",
        "d" | "day" | "days" => return Some(86_400e9),
        "w" | "week" | "weeks" => return Some(7.0 * 86_400e9),
        name => name,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each row has spellings of one value, separated by `|`.
    fn check<T: PartialEq + std::fmt::Debug>(
        parse: fn(&str) -> Result<T, String>,
        rows: &[(&str, T)],
        refused: &str,
    ) {
        for (texts, value) in rows {
            texts
                .split('|')
                .for_each(|text| assert_eq!(parse(text).as_ref(), Ok(value), "{text:?}"));
        }
        refused.split('|').for_each(|text| assert!(parse(text).is_err(), "{text:?}"));
    }

    #[test]
    fn booleans() {
        let rows = [("1|t|T|True|TRUE|y|yes|On|true\r", true), ("0|f|False|N|NO|off", false)];
        check(parse_bool, &rows, "|2|maybe|enabled");
    }

    #[test]
    fn whole_numbers() {
        let rows = [
            (
                "2000|+2000|2_000|02000|2e3|2.0E+03|20000e-1|2000.|0x7D0|0X_7d0|0o3720|0b11111010000| 2000\r",
                2000,
            ),
            ("-16|-0x10", -16),
            ("9007199254740993|9.007199254740993e15", 9_007_199_254_740_993),
        ];
        check(
            parse_integer::<i64>,
            &rows,
            "|.|1.5|1e-1|_1|1_|1,000|1 000|--1|0x|0x-1|e3|1e|1e99|9223372036854775808|1k|.inf",
        );
    }

    #[test]
    fn sizes() {
        let rows = [
            ("1.5Gi|1.5 GiB|1536mi|1610612736|1.610612736e+09|1_610_612_736B|0x60000000", 3 << 29),
            ("8G|8gb|8e9|8000M|0.008T", 8_000_000_000),
            ("0.1Ki|103b", 103),
            ("0x1b", 27),
            ("-1", -1),
        ];
        check(parse_size::<i64>, &rows, "|GiB|8x|8i|8iB|8Gib/s|12 34|1,5G|9999999TiB");
    }

    #[test]
    fn durations() {
        let rows = [
            (
                "45m|45min|45 minutes|+2700s|0.75h|.75hr|44min 60sec|2700000msec",
                Duration::from_secs(2700),
            ),
            ("1w|7d|1 week|168h|6days 24hours", Duration::from_secs(604_800)),
            ("7us|7µs|7usec|7000ns", Duration::from_micros(7)),
            ("0|0s", Duration::ZERO),
        ];
        check(parse_duration, &rows, "|5|s|-5s|5x|1..2s|5s3|1e3s|1y");
        assert!(parse_duration("5M").unwrap_err().contains("minutes or months"));
    }
}
