//! Turns the text with which an outside server has refused a request into a reason that is safe to show.
//!
//! The reason reaches the log, the metrics and notifications, and servers often quote the request.

use base::text;
use serde_json::Value;

/// Characters of a reason that are kept.
const REASON_CHARS_MAX: usize = 300;
/// A shorter part of a secret occurs inside ordinary words, so it counts only where it stands alone.
const DISTINCTIVE_BYTES_MIN: usize = 4;
/// The fields in which the common services explain an error, the most detailed first.
const JSON_FIELDS: [&str; 4] = ["errorDescription", "description", "message", "error"];
/// These mark the name of an AWS account, and a signed URL.
const PRIVATE_MARKERS: [&str; 2] = ["arn:", "Signature="];

/// Returns one line, with `***` for each word that has a part of a secret. A web page has no reason.
pub fn reason(body: &str, secrets: &[&str]) -> Option<String> {
    let json: Value = serde_json::from_str(body).unwrap_or_default();
    let message = JSON_FIELDS.iter().find_map(|field| json[*field].as_str()).unwrap_or(body).trim();
    if message.is_empty() || message.starts_with('<') {
        return None;
    }

    let secret_parts: Vec<&str> = secrets.iter().flat_map(|secret| parts(secret)).collect();
    let words: Vec<&str> = message
        .split_whitespace()
        .take(REASON_CHARS_MAX)
        .map(|word| if is_private(word, &secret_parts) { "***" } else { word })
        .collect();

    let line = text::printable(words.join(" "));
    Some(line.trim_end_matches('.').chars().take(REASON_CHARS_MAX).collect())
}

/// Returns the runs of letters and digits, which stay the same however a server escapes the text.
fn parts(text: &str) -> impl Iterator<Item = &str> {
    let after_escapes = text.split('%').skip(1).filter_map(|rest| rest.get(2..));
    after_escapes
        .chain([text])
        .flat_map(|piece| piece.split(|c: char| !c.is_alphanumeric()))
        .filter(|part| !part.is_empty())
}

fn is_private(word: &str, secret_parts: &[&str]) -> bool {
    let is_in_word = |secret: &&str| match secret.len() {
        DISTINCTIVE_BYTES_MIN.. => word.contains(secret),
        _ => parts(word).any(|part| part == *secret),
    };
    secret_parts.iter().any(is_in_word) || PRIVATE_MARKERS.iter().any(|it| word.contains(it))
}
