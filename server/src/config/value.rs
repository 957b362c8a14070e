//! Parsers for option values: durations, sizes, booleans, lists. An error text continues a sentence
//! that begins with the option's name, and says what would be valid.

use std::time::Duration;

use base::text;
use client::transport::split_login;

use super::Url;

pub use text::parse_bool as boolean;

/// A `max` of `i64::MAX` means no limit: etcd takes twice as much for the same purpose.
pub fn integer(text: &str, min: i64, max: i64) -> Result<i64, String> {
    let number = text::parse_integer::<i128>(text)?.clamp(i64::MIN.into(), i64::MAX.into()) as i64;
    if !(min..=max).contains(&number) {
        return Err(match max {
            i64::MAX => format!("must be at least {min}, not {number}"),
            _ => format!("must be between {min} and {max}, not {number}"),
        });
    }
    Ok(number)
}

pub fn duration(text: &str) -> Result<Duration, String> {
    let duration = text::parse_duration(text)?;
    match duration > Duration::from_nanos(1 << 63) {
        true => Err(format!("must be less than 292 years, not \"{text}\"")),
        false => Ok(duration),
    }
}

/// A number of milliseconds as etcd takes it, or a duration.
pub fn milliseconds(text: &str) -> Result<Duration, String> {
    text::parse_integer(text).map(Duration::from_millis).or_else(|_| duration(text)).map_err(|_| {
        format!("must be a number of milliseconds or a duration like 100ms, not \"{text}\"")
    })
}

pub fn bytes(text: &str) -> Result<i64, String> {
    text::parse_size(text)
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
        .map(|word| match split_login(word) {
            (url, Some(_)) => Err(format!("has a user or a password in {url}; leave them out")),
            _ => Url::parse(word).map_err(|why| format!("\"{word}\" cannot be used: {why}")),
        })
        .collect()
}

/// Parses URLs to listen on. One without a host, such as `http://:2379`, means all addresses of the
/// machine.
pub fn listen_urls(text: &str) -> Result<Vec<Url>, String> {
    urls(&text.replace("://:", "://[::]:"))
}
