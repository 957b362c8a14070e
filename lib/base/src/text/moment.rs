//! Points in time as people type and read them. All numbers are Unix times in milliseconds.

use std::time::SystemTime;

use chrono::{
    DateTime, FixedOffset, Local, NaiveDate, NaiveDateTime, NaiveTime, SecondsFormat, TimeDelta,
    TimeZone as _,
};

use super::parse_duration;

const DATE_FORMATS: [&str; 4] = ["%Y-%m-%d", "%Y/%m/%d", "%d.%m.%Y", "%Y%m%d"];

/// Zone of a time that names none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Zone {
    Local,
    Utc,
}

/// The day, minute or second that a text names, with its first and its last millisecond.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Period {
    pub first_ms: i64,
    pub last_ms: i64,
}

#[must_use]
pub fn now_ms() -> i64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis() as i64)
}

/// Formats a time in RFC 3339, in whole seconds.
#[must_use]
pub fn format_time(time_ms: i64, zone: Zone) -> String {
    zone.at(time_ms).to_rfc3339_opts(SecondsFormat::Secs, true)
}

/// Parses RFC 3339, a date, a time of today, both, or a time before `now_ms` such as `10m ago`.
///
/// # Errors
/// A message that shows valid forms.
pub fn parse_time(text: &str, zone: Zone, now_ms: i64) -> Result<Period, String> {
    let text = text.trim().to_lowercase();
    let ago = || {
        let time_ms = now_ms.checked_sub(milliseconds_ago(&text)?)?;
        Some(Period { first_ms: time_ms, last_ms: time_ms })
    };
    ago().or_else(|| calendar_time(&text, zone, zone.at(now_ms).date_naive())).ok_or_else(|| {
        "must be like 14:30, 2027-03-01, \"2027-03-01 14:30\", 2027-03-01T14:30:00+01:00 or \
         \"10m ago\""
            .to_owned()
    })
}

impl Zone {
    fn at(self, time_ms: i64) -> DateTime<FixedOffset> {
        let time = DateTime::from_timestamp_millis(time_ms).unwrap_or_default();
        match self {
            Self::Local => time.with_timezone(&Local).fixed_offset(),
            Self::Utc => time.fixed_offset(),
        }
    }

    /// Of an hour that a clock repeats, the first counts. One that it skips has no time.
    fn time_ms(self, time: NaiveDateTime) -> Option<i64> {
        match self {
            Self::Local => {
                let found = Local.from_local_datetime(&time);
                Some(found.earliest()?.min(found.latest()?).timestamp_millis())
            }
            Self::Utc => Some(time.and_utc().timestamp_millis()),
        }
    }
}

fn milliseconds_ago(text: &str) -> Option<i64> {
    match text.strip_suffix("ago").unwrap_or(text) {
        "now" => Some(0),
        sum => i64::try_from(parse_duration(sum).ok()?.as_millis()).ok(),
    }
}

fn calendar_time(text: &str, zone: Zone, today: NaiveDate) -> Option<Period> {
    let date = |text: &str| match text {
        "today" => Some(today),
        "yesterday" => today.pred_opt(),
        // The library would read 26/12/29 as a day of the year 26.
        _ if !text.split(['-', '/', '.']).any(|number| number.len() >= 4) => None,
        _ => DATE_FORMATS.iter().find_map(|format| NaiveDate::parse_from_str(text, format).ok()),
    };
    let with_date = text
        .match_indices([' ', 't'])
        .find_map(|(at, _)| Some((date(&text[..at])?, text[at + 1..].trim_start())));
    let (day, rest) = date(text).map(|day| (day, "")).or(with_date).unwrap_or((today, text));
    let (clock, offset) = rest.split_at(rest.find(['z', 'u', '+', '-']).unwrap_or(rest.len()));
    let (start, length) = match clock.trim_end() {
        "" if rest != text => (NaiveTime::MIN, TimeDelta::days(1)),
        clock => time_of_day(clock)?,
    };
    let time_ms = |time| match offset {
        "" => zone.time_ms(time),
        "z" | "utc" => Zone::Utc.time_ms(time),
        _ => Some(Zone::Utc.time_ms(time)? - offset_ms(offset)?),
    };
    let first = day.and_time(start);
    let last = first.checked_add_signed(length - TimeDelta::milliseconds(1))?;
    Some(Period { first_ms: time_ms(first)?, last_ms: time_ms(last)? })
}

/// Returns the start of the minute, second or millisecond, and its length.
fn time_of_day(text: &str) -> Option<(NaiveTime, TimeDelta)> {
    let formats = [("%H:%M", 60_000), ("%H:%M:%S", 1000), ("%H%M%S", 1000), ("%H:%M:%S%.f", 1)];
    formats.into_iter().find_map(|(format, length_ms)| {
        Some((NaiveTime::parse_from_str(text, format).ok()?, TimeDelta::milliseconds(length_ms)))
    })
}

/// Parses `+01`, `+0100` or `+01:00`.
fn offset_ms(text: &str) -> Option<i64> {
    let whole = if text.len() == 3 { format!("{text}00") } else { text.to_owned() };
    let offset = whole.parse::<FixedOffset>().ok().filter(|_| whole.len() <= 6)?;
    Some(i64::from(offset.local_minus_utc()) * 1000)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3_600_000;
    /// 1970-01-03 12:00 UTC.
    const NOW: i64 = 60 * HOUR;

    #[test]
    fn a_text_names_a_day_a_minute_a_second_or_a_millisecond() {
        for (text, first_ms, length_ms) in [
            ("1970-01-02", 24 * HOUR, 24 * HOUR),
            ("1970/01/02", 24 * HOUR, 24 * HOUR),
            ("2.1.1970 1:00", 25 * HOUR, 60_000),
            ("yesterday", 24 * HOUR, 24 * HOUR),
            ("Yesterday 01:00", 25 * HOUR, 60_000),
            ("today 01:00", 49 * HOUR, 60_000),
            ("14:00", 62 * HOUR, 60_000),
            ("14:00 UTC", 62 * HOUR, 60_000),
            ("1970-01-01 01:00:01", HOUR + 1000, 1000),
            ("1970-01-01T03:00:00+02:00", HOUR, 1000),
            ("1970-01-01 03:00 +0200", HOUR, 60_000),
            ("1970-01-01T03:00-02", 5 * HOUR, 60_000),
            ("1970-01-01T01:00:00.250Z", HOUR + 250, 1),
            ("19700101T010000Z", HOUR, 1000),
            ("now", NOW, 1),
            ("2h", NOW - 2 * HOUR, 1),
            ("90m ago", NOW - 3 * HOUR / 2, 1),
            ("1 day 2 hours ago", NOW - 26 * HOUR, 1),
        ] {
            let expected = Period { first_ms, last_ms: first_ms + length_ms - 1 };
            assert_eq!(parse_time(text, Zone::Utc, NOW), Ok(expected), "{text}");
        }
        for text in ["", "ago", "z", "12", "25:00", "1970-13-01", "1/2/70", "14:00 CET", "3 pm"] {
            assert!(parse_time(text, Zone::Utc, NOW).is_err(), "{text}");
        }
    }

    #[test]
    fn a_printed_time_is_read_back_in_any_zone() {
        let printed = format_time(NOW + 1500, Zone::Local);
        assert_eq!(parse_time(&printed, Zone::Utc, 0).unwrap().first_ms, NOW + 1000);
        assert_eq!(format_time(NOW, Zone::Utc), "1970-01-03T12:00:00Z");
    }
}
