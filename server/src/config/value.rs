//! Parsers for option values: durations, sizes, booleans, lists. An error text continues a sentence
//! that begins with the option's name, and says what would be valid.

use std::time::Duration;

use base::text;

use super::Url;

/// Parses a boolean in any form that Go's flags accept.
pub fn boolean(text: &str) -> Result<bool, String> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
        _ => Err(format!("must be true or false, not \"{text}\"")),
    }
}

pub fn integer(text: &str, min: i64, max: i64) -> Result<i64, String> {
    let number: i64 =
        text.trim().parse().map_err(|_| format!("must be a whole number, not \"{text}\""))?;
    if !(min..=max).contains(&number) {
        return Err(match max {
            i64::MAX => format!("must be at least {min}, not {number}"),
            _ => format!("must be between {min} and {max}, not {number}"),
        });
    }
    Ok(number)
}

/// A duration as Go writes it, and with days and weeks: `1h30m`, `2.5s`, `100ms`, `1d`; a bare 0 needs no
/// unit.
pub fn duration(text: &str) -> Result<Duration, String> {
    let invalid = || format!("must be a duration like 5s, 100ms or 1h30m, not \"{text}\"");
    let rest = text.trim();
    if rest == "0" {
        return Ok(Duration::ZERO);
    }
    if rest.is_empty() {
        return Err(invalid());
    }
    if rest.bytes().all(|b| b.is_ascii_digit()) {
        return Err(format!("needs a unit, as in {rest}ms, {rest}s, {rest}m or {rest}h"));
    }
    if rest.starts_with('-') {
        return Err(format!("must not be negative, but is \"{text}\""));
    }
    let nanoseconds = text::parse_sum(rest, text::time_unit).ok_or_else(invalid)?.round();
    if nanoseconds > i64::MAX as f64 {
        return Err(format!("must be less than 292 years, not \"{text}\""));
    }
    Ok(Duration::from_nanos(nanoseconds as u64))
}

/// A number of milliseconds as etcd takes it, or a duration.
pub fn milliseconds(text: &str) -> Result<Duration, String> {
    match text.trim().parse::<u64>() {
        Ok(number) => Ok(Duration::from_millis(number)),
        Err(_) => duration(text).map_err(|_| {
            format!("must be a number of milliseconds or a duration like 100ms, not \"{text}\"")
        }),
    }
}

/// A number of bytes, with a unit if wanted.
pub fn bytes(text: &str) -> Result<i64, String> {
    let size = text::parse_size(text).and_then(|size| i64::try_from(size).ok());
    size.ok_or_else(|| format!("must be a number of bytes like 67108864 or 64MiB, not \"{text}\""))
}

/// The words of a comma-separated list, blanks around them dropped.
pub fn list(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|word| !word.is_empty())
}

/// Parses the URL of a server outside of the cluster. The error does not repeat it: it may be a secret.
pub fn http_url(text: &str) -> Result<http::Uri, String> {
    let is_http = |url: &http::Uri| {
        matches!(url.scheme_str(), Some("http" | "https"))
            && url.host().is_some_and(|it| !it.is_empty())
    };
    let why = "must be a URL that begins with https:// or http://, without spaces";
    text.trim().parse().ok().filter(is_http).ok_or_else(|| why.to_owned())
}

pub fn urls(text: &str) -> Result<Vec<Url>, String> {
    list(text)
        .map(|word| Url::parse(word).map_err(|why| format!("\"{word}\" cannot be used: {why}")))
        .collect()
}

/// Parses URLs to listen on. One without a host, such as `http://:2379`, means all addresses of the
/// machine.
pub fn listen_urls(text: &str) -> Result<Vec<Url>, String> {
    urls(&text.replace("://:", "://[::]:"))
}
