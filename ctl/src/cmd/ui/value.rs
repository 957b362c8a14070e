//! Shows values, and the differences between two versions. All of them pass through here, so this is the one
//! place that hides Secrets.

use base::suggest::kvctl;
use base::text::{humanize_bytes, printable_lines};
use kube::view::{self, Shown};
use kube::{Detail, Object};
use maud::{Markup, html};
use proto::KeyValue;

use super::layout::{count, word};
use super::visit::Visit;
use crate::format::changes::{Versions, as_text, line_diff};
use crate::operations::edit::is_json;
use crate::operations::kube::is_stored_object;
use crate::operations::plan::looks_like_object;

/// Limits for what a page shows of one value, and of one diff.
pub(super) const TEXT_BYTES_MAX: usize = 256 << 10;
const HEX_BYTES_MAX: usize = 4 << 10;
const DIFF_LINES_MAX: usize = 400;
const DIFF_LINE_BYTES_MAX: usize = 2000;
/// Deeper levels of JSON are not indented further, or a small value could fill the memory.
const INDENT_LEVELS_MAX: usize = 20;

enum Content {
    Object(Object),
    /// The name of the format, and the text.
    Text(&'static str, String),
    Binary,
    /// An object that cannot be decoded, with the reason. Its bytes may be those of a Secret.
    Unreadable(String),
}

impl Content {
    fn of(visit: &Visit<'_>, kv: &KeyValue) -> Self {
        let decoder = &visit.console.decoder;
        let is_in_secrets = decoder.below("secrets/").contains(&kv.key);
        if !is_plain(visit, &kv.key, Some(kv)) {
            match decoder.try_decode(kv, Detail::WithoutManagedFields) {
                Ok(object) if object.is("Secret") || !is_in_secrets => return Self::Object(object),
                Err(error) if kube::is_object(&kv.value) && !visit.query.has("secrets") => {
                    return Self::Unreadable(error.to_string());
                }
                _ if is_in_secrets && !visit.query.has("secrets") => {
                    return Self::Unreadable("it is not a Secret".to_owned());
                }
                _ => {}
            }
        }
        match as_text(&kv.value) {
            Some(text) if is_json(&kv.value) => Self::Text("JSON", indented(text)),
            Some(text) => Self::Text("text", text.to_owned()),
            None => Self::Binary,
        }
    }

    fn is_hidden(&self, visit: &Visit<'_>) -> bool {
        let is_secret = matches!(self, Self::Object(object) if object.is("Secret"));
        (is_secret || matches!(self, Self::Unreadable(_))) && !visit.query.has("secrets")
    }
}

/// False for an object of Kubernetes, which only its API server or `kvctl kube` should write.
pub(super) fn is_plain(visit: &Visit<'_>, key: &[u8], stored: Option<&KeyValue>) -> bool {
    let decoder = &visit.console.decoder;
    let is_in_place = decoder.place(key).is_some();
    let Some(kv) = stored else { return !is_in_place };

    // Other programs also use /registry/, or JSON with a kind. A Secret counts wherever it is.
    let is_object = |object: Object| {
        object.is("Secret") || is_in_place && object.json["apiVersion"].is_string()
    };
    let may_be_object = is_in_place || looks_like_object(&kv.value);
    let belongs_to_kubernetes = is_stored_object(&kv.value)
        || decoder.below("secrets/").contains(key)
        || may_be_object && decoder.try_decode(kv, Detail::Metadata).is_ok_and(is_object);
    !belongs_to_kubernetes
}

/// Returns a value for the list of keys, if it is one line of text.
pub(super) fn one_line(visit: &Visit<'_>, kv: &KeyValue) -> Option<String> {
    let text = as_text(&kv.value)?.trim_end_matches(['\r', '\n']);
    (!text.contains('\n') && is_plain(visit, &kv.key, Some(kv))).then(|| printable_lines(text))
}

fn shown(visit: &Visit<'_>) -> Shown {
    Shown { status: true, managed_fields: false, secrets: visit.query.has("secrets") }
}

pub(super) fn show(visit: &Visit<'_>, kv: &KeyValue) -> Markup {
    let content = Content::of(visit, kv);
    let is_hidden = content.is_hidden(visit);
    let (format, text, is_whole) = match content {
        Content::Object(object) => {
            let [_, yaml] = view::comparable([None, Some(&object)], shown(visit));
            ("Kubernetes object", yaml, true)
        }
        Content::Text(format, text) => (format, text, true),
        Content::Binary => (
            "binary",
            hex(&kv.value[..kv.value.len().min(HEX_BYTES_MAX)]),
            kv.value.len() <= HEX_BYTES_MAX,
        ),
        Content::Unreadable(why) => {
            ("unreadable object", format!("It cannot be decoded: {why}"), true)
        }
    };
    let end = text.floor_char_boundary(TEXT_BYTES_MAX);
    html! {
        section.card {
            div.card-head {
                span { (format) " · " (humanize_bytes(kv.value.len() as u64)) }
                @if is_hidden { (reveal_link(visit)) }
            }
            // HTML drops a line break at the very beginning of the element.
            pre.value { "\n" (printable_lines(&text[..end])) }
        }
        @if end < text.len() || !is_whole {
            p.note { "This is only the beginning."
                @if !visit.is_backup() {
                    " For the whole value, run "
                    code { (kvctl(format!("get --print-value-only{} -- {}", visit.moment_flag(), word(&kv.key)))) }
                }
            }
        }
    }
}

fn reveal_link(visit: &Visit<'_>) -> Markup {
    html! { a href=(visit.own_link().with("secrets", "shown")) { "Show hidden values" } }
}

pub(super) fn diff(visit: &Visit<'_>, versions: &Versions) -> Markup {
    let both = [&versions.before, &versions.after];
    let contents = both.map(|version| version.as_ref().map(|kv| Content::of(visit, kv)));
    let is_hidden = contents.iter().flatten().any(|content| content.is_hidden(visit));
    let objects = contents.each_ref().map(|content| match content {
        Some(Content::Object(object)) => Some(object),
        _ => None,
    });
    let mut texts = view::comparable(objects, shown(visit));
    for ((text, content), version) in texts.iter_mut().zip(contents).zip(both) {
        let size = humanize_bytes(version.as_ref().map_or(0, |kv| kv.value.len() as u64));
        let revision = version.as_ref().map_or(0, |kv| kv.mod_revision);
        match content {
            Some(Content::Text(_, own)) => *text = own,
            Some(Content::Binary) => {
                *text = format!("({size} of binary data, revision {revision})")
            }
            Some(Content::Unreadable(why)) => {
                *text = format!("(revision {revision} cannot be decoded: {why})")
            }
            Some(Content::Object(_)) | None => {}
        }
    }
    let diff = line_diff(&texts[0], &texts[1]);
    // The first line only says where the first hunk begins.
    let lines: Vec<&str> = diff.lines().skip(1).collect();
    html! {
        @if lines.is_empty() { p.empty { "No visible difference." } } @else {
            div.diff { @for line in lines.iter().take(DIFF_LINES_MAX) { (diff_line(line)) } }
        }
        @if lines.len() > DIFF_LINES_MAX {
            p.empty { (count(lines.len() - DIFF_LINES_MAX, "more line")) " not shown." }
        }
        @if is_hidden { p.empty { (reveal_link(visit)) } }
    }
}

fn diff_line(line: &str) -> Markup {
    let end = line.floor_char_boundary(DIFF_LINE_BYTES_MAX);
    let text = printable_lines(&line[..end]) + if end < line.len() { "…" } else { "" };
    html! {
        @match line.bytes().next() {
            Some(b'+') => ins { (text) },
            Some(b'-') => del { (text) },
            Some(b'@') => span.hunk { "⋯" },
            _ => span { (text) },
        }
    }
}

/// Indents valid JSON. It is not parsed and printed again, which would round numbers and reorder fields.
fn indented(json: &str) -> String {
    let (mut out, mut depth, mut is_in_string) = (String::new(), 0, false);
    let new_line = |out: &mut String, depth: usize| {
        out.extend(["\n", &"  ".repeat(depth.min(INDENT_LEVELS_MAX))])
    };
    let mut chars = json.chars();
    while let Some(char) = chars.next() {
        match char {
            '\\' => out.extend([char].into_iter().chain(chars.next())),
            '"' => {
                is_in_string = !is_in_string;
                out.push(char);
            }
            _ if is_in_string => out.push(char),
            '{' | '[' | ',' => {
                depth += usize::from(char != ',');
                out.push(char);
                new_line(&mut out, depth);
            }
            '}' | ']' => {
                depth -= 1;
                out.truncate(out.trim_end().len());
                if !out.ends_with(['{', '[']) {
                    new_line(&mut out, depth);
                }
                out.push(char);
            }
            ':' => out.push_str(": "),
            _ if char.is_whitespace() => {}
            _ => out.push(char),
        }
    }
    out
}

fn hex(bytes: &[u8]) -> String {
    let line = |(number, row): (usize, &[u8])| {
        let digits: Vec<String> = row.iter().map(|byte| format!("{byte:02x}")).collect();
        let letter = |byte: &u8| if byte.is_ascii_graphic() { char::from(*byte) } else { '.' };
        format!(
            "{:04x}  {:<47}  {}\n",
            number * 16,
            digits.join(" "),
            row.iter().map(letter).collect::<String>()
        )
    };
    bytes.chunks(16).enumerate().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_is_indented_and_otherwise_unchanged() {
        let json = r#"{"z":[1.10,18446744073709551616, {} ],"a\"[":"x, \\"}"#;
        let expected = "{\n  \"z\": [\n    1.10,\n    18446744073709551616,\n    {}\n  ],\n  \"a\\\"[\": \"x, \\\\\"\n}";
        assert_eq!(indented(json), expected);
    }
}
