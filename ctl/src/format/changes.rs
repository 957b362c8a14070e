//! Changes of the history: a table with a row for each revision, lines of JSON, and diffs of values.

use std::time::Duration;

use base::text::{self, Zone, printable};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use client::changes::{Summary, author_of};
use proto::KeyValue;
use proto::kvdpb::{Change, KeyDiff};
use proto::mvccpb::event::EventType;
use serde_json::{Value, json};
use similar::TextDiff;

use super::{key_in_json, lease_id, parse};
use crate::failure::Failure;
use crate::go::humanize_bytes;

/// Time after which a line diff is completed with larger hunks than necessary.
const DIFF_TIME_MAX: Duration = Duration::from_secs(1);
/// Follows a time that is far out of line with the others.
pub(crate) const UNRELIABLE_MARK: &str = " (?)";

/// The key of a change, and its versions before and after it.
pub(crate) struct Versions {
    pub(crate) key: Vec<u8>,
    pub(crate) before: Option<KeyValue>,
    pub(crate) after: Option<KeyValue>,
}

impl Versions {
    pub(crate) fn of(change: &Change) -> Result<Self, Failure> {
        let event = change.event.clone().unwrap_or_default();
        let (is_put, kv) =
            (event.r#type() == EventType::Put, parse(&event.kv.unwrap_or_default())?);
        let before = event.prev_kv.as_ref().map(parse).transpose()?;
        Ok(Self { key: kv.key.to_vec(), before, after: is_put.then_some(kv) })
    }

    pub(crate) fn of_diff(diff: &KeyDiff) -> Result<Self, Failure> {
        let [before, after] =
            [&diff.before, &diff.after].map(|kv| kv.as_ref().map(parse).transpose());
        let (before, after) = (before?, after?);
        let key = before.as_ref().or(after.as_ref()).map(|kv| kv.key.to_vec()).unwrap_or_default();
        Ok(Self { key, before, after })
    }

    /// Returns the first two lines of a unified diff.
    pub(crate) fn head(&self, name: &str) -> String {
        let label = |version: &Option<KeyValue>| match version {
            Some(kv) if kv.lease != 0 => {
                format!("revision {}, lease {}", kv.mod_revision, lease_id(kv.lease))
            }
            Some(kv) => format!("revision {}", kv.mod_revision),
            None => "does not exist".to_owned(),
        };
        format!("--- {name} ({})\n+++ {name} ({})\n", label(&self.before), label(&self.after))
    }

    /// Returns a unified diff of the two values, or their sizes if one is no text.
    pub(crate) fn diff(&self) -> String {
        let head = self.head(&printable(&self.key));
        let [old, new] =
            [&self.before, &self.after].map(|it| it.as_ref().map_or(&[][..], |kv| &kv.value));
        head + &match as_text(old).zip(as_text(new)) {
            Some((old, new)) => line_diff(old, new),
            None => format!("not text: {} before, {} after\n", size(old.len()), size(new.len())),
        }
    }

    /// Values are in base64, as in the JSON of `get`.
    pub(crate) fn json(&self, with_values: bool) -> Value {
        let version = |kv: &KeyValue| {
            let mut version = json!({ "mod_revision": kv.mod_revision, "version": kv.version, "lease": kv.lease });
            if with_values {
                version["value"] = BASE64_STANDARD.encode(&kv.value).into();
            }
            version
        };
        let (before, after) = (self.before.as_ref().map(version), self.after.as_ref().map(version));
        json!({ "key": key_in_json(&self.key), "before": before, "after": after })
    }
}

fn size(bytes: usize) -> String {
    humanize_bytes(bytes as u64)
}

pub(crate) fn as_text(value: &[u8]) -> Option<&str> {
    let is_text = |text: &&str| !text.contains(|c: char| c.is_control() && !"\n\r\t".contains(c));
    str::from_utf8(value).ok().filter(is_text)
}

/// Returns the hunks of a unified diff.
pub(crate) fn line_diff(old: &str, new: &str) -> String {
    // Most values end without a line break, which is worth a remark only if the other has one.
    let has_break = old.ends_with('\n') || new.ends_with('\n');
    let [old, new] = [old, new]
        .map(|it| if has_break || it.is_empty() { it.to_owned() } else { format!("{it}\n") });
    TextDiff::configure().timeout(DIFF_TIME_MAX).diff_lines(&old, &new).unified_diff().to_string()
}

pub(crate) fn json_line(change: &Change, with_values: bool) -> Result<String, Failure> {
    let mut object = Versions::of(change)?.json(with_values);
    let author = change.author.as_ref();
    object["revision"] = change.revision.into();
    object["time"] =
        (change.time_ms != 0).then(|| text::format_time(change.time_ms, Zone::Local)).into();
    object["is_time_unreliable"] = change.is_time_unreliable.into();
    object["user"] = author.map(|it| it.user.clone()).filter(|it| !it.is_empty()).into();
    object["address"] = author.map(|it| it.address.clone()).filter(|it| !it.is_empty()).into();
    object["expired_lease"] = author.map(|it| it.expired_lease).filter(|id| *id != 0).into();
    object["value_bytes"] = change.value_bytes.into();
    Ok(format!("{object}\n"))
}

pub(crate) fn time_of(change: &Change) -> String {
    let mark = if change.is_time_unreliable { UNRELIABLE_MARK } else { "" };
    if change.time_ms == 0 {
        "-".to_owned()
    } else {
        text::format_time(change.time_ms, Zone::Local) + mark
    }
}

/// The changes of one revision.
pub(crate) struct Row {
    pub(crate) revision: i64,
    time: String,
    author: String,
    summary: Summary,
    diffs: String,
}

impl Row {
    /// The row has no change yet.
    pub(crate) fn new(change: &Change) -> Self {
        let (revision, time, author) = (change.revision, time_of(change), author_of(change));
        Self { revision, time, author, summary: Summary::default(), diffs: String::new() }
    }

    pub(crate) fn add(&mut self, change: &Change, with_values: bool) -> Result<(), Failure> {
        let versions = Versions::of(change)?;
        self.summary.add(&versions.key, versions.after.as_ref().map(|_| change.value_bytes));
        if with_values {
            self.diffs.extend(versions.diff().lines().map(|line| format!("    {line}\n")));
        }
        Ok(())
    }

    fn cells(&self) -> [String; 4] {
        [
            self.revision.to_string(),
            self.time.clone(),
            self.author.clone(),
            self.summary.to_string(),
        ]
    }
}

/// A table that is printed in parts. Its columns widen when a part needs that.
#[derive(Default)]
pub(crate) struct Table {
    /// `None` until the titles are printed.
    widths: Option<[usize; 3]>,
}

impl Table {
    pub(crate) fn render(&mut self, rows: &[Row]) -> String {
        let titles = ["REVISION", "TIME", "BY", "CHANGE"].map(str::to_owned);
        let titles = (self.widths.is_none() && !rows.is_empty()).then_some((titles, ""));
        let lines: Vec<_> = titles
            .into_iter()
            .chain(rows.iter().map(|row| (row.cells(), &row.diffs[..])))
            .collect();
        for (cells, _) in &lines {
            let widths = self.widths.get_or_insert_default().iter_mut();
            widths.zip(cells).for_each(|(width, cell)| *width = cell.chars().count().max(*width));
        }
        let mut text = String::new();
        for ([cells @ .., last], diffs) in lines {
            for (cell, width) in cells.iter().zip(self.widths.unwrap_or_default()) {
                text.extend([cell, &*" ".repeat(width + 2 - cell.chars().count())]);
            }
            text.extend([&last, "\n", diffs]);
        }
        text
    }
}
