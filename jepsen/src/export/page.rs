//! Export of a history as an HTML page: the calls of all clients, the faults injected meanwhile,
//! and the first violation. The page is a single file that loads nothing else.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use harness::history::data::{FENCE, Moment, Operation, Outcome, Read, Round, Write, key_text};
use serde::Serialize;

use crate::export::assign_lanes;

const PAGE: &str = include_str!("page.html");
/// Placeholder for the history in the page.
const PLACEHOLDER: &str = "\"HISTORY\"";
/// Maximum number of keys that are shown for a read.
const KEYS_SHOWN_MAX: usize = 12;

/// Data of the page. Times are in ms since the first call.
#[derive(Serialize)]
struct Timeline<'a> {
    title: &'a str,
    problems: &'a [String],
    faults: Vec<TimelineSpan>,
    calls: Vec<TimelineSpan>,
}

#[derive(Serialize)]
struct TimelineSpan {
    lane: usize,
    from: f64,
    until: Option<f64>,
    /// `write`, `read`, `refused` or `unknown`; for a fault, its name.
    kind: String,
    /// Number of the write, as violations mention it.
    write: Option<u64>,
    revision: Option<i64>,
    text: String,
}

/// Writes the page. `problems` are the violations, the first one first.
///
/// # Errors
/// If the file cannot be written.
pub fn save(path: &Path, title: &str, round: &Round, problems: &[String]) -> Result<()> {
    let timeline = timeline(title, round, problems);
    // `</` could end the script element.
    let data = serde_json::to_string(&timeline)?.replace("</", "<\\/");
    let page = PAGE.replacen(PLACEHOLDER, &data, 1);
    fs::write(path, page).with_context(|| format!("cannot write {}", path.display()))
}

fn timeline<'a>(title: &'a str, round: &Round, problems: &'a [String]) -> Timeline<'a> {
    let sent = round.writes.iter().map(|write| write.sent);
    let start = sent.chain(round.reads.iter().map(|read| read.sent)).min().unwrap_or(Moment(0));
    let ms = |moment: Moment| moment.since(start).as_secs_f64() * 1000.0;
    let mut calls: Vec<(Moment, Option<Moment>, TimelineSpan)> = Vec::new();
    for write in &round.writes {
        calls.push((write.sent, write.ended, of_write(write)));
    }
    for read in &round.reads {
        calls.push((read.sent, Some(read.answered), of_read(read)));
    }
    calls.sort_by_key(|(sent, ..)| *sent);
    let lanes = assign_lanes(calls.iter().map(|(sent, ended, _)| (*sent, *ended)));
    let place = |((sent, ended, span), lane)| {
        let (sent, ended): (Moment, Option<Moment>) = (sent, ended);
        TimelineSpan { lane, from: ms(sent), until: ended.map(ms), ..span }
    };
    let calls = calls.into_iter().zip(lanes).map(place).collect();
    let faults = round.faults.iter().enumerate().map(|(lane, fault)| TimelineSpan {
        lane,
        from: ms(fault.from),
        until: fault.until.map(ms),
        text: fault.what.clone(),
        ..TimelineSpan::new(fault.what.clone())
    });
    Timeline { title, problems, faults: faults.collect(), calls }
}

impl TimelineSpan {
    fn new(kind: impl Into<String>) -> Self {
        let (kind, text) = (kind.into(), String::new());
        Self { lane: 0, from: 0.0, until: None, kind, write: None, revision: None, text }
    }
}

fn of_write(write: &Write) -> TimelineSpan {
    let (kind, revision, outcome) = match write.outcome {
        Outcome::Applied(at) => ("write", Some(at), format!("applied at revision {at}")),
        Outcome::Nothing(at) => ("write", Some(at), format!("nothing to do at revision {at}")),
        Outcome::Refused => ("refused", None, "refused".to_owned()),
        Outcome::Unknown => ("unknown", None, "no answer".to_owned()),
    };
    let mut text = format!("write {}: ", write.id);
    if let Some(guard) = write.guard {
        text += &format!("if {} is of revision {}: ", key_text(guard.key), guard.modified);
    }
    let operations: Vec<String> = write.operations.iter().map(operation_text).collect();
    text += &format!("{}\n{outcome}", operations.join(", "));
    TimelineSpan { write: Some(write.id), revision, text, ..TimelineSpan::new(kind) }
}

fn operation_text(operation: &Operation) -> String {
    match *operation {
        Operation::Put { key, value } => format!("put {} = {value}", key_text(key)),
        Operation::Delete { first, last } => format!("delete {}", range_text(first, last)),
    }
}

fn of_read(read: &Read) -> TimelineSpan {
    let (first, last) = read.range;
    let mut text = format!("read {}", range_text(first, last));
    if let Some(at) = read.at {
        text += &format!(" as of revision {at}");
    }
    text += &format!("\nanswered at revision {}", read.revision);
    for (key, entry) in read.found.iter().take(KEYS_SHOWN_MAX) {
        text += &format!("\n{} = {} (revision {})", key_text(*key), entry.value, entry.modified);
    }
    match read.found.len().saturating_sub(KEYS_SHOWN_MAX) {
        0 => {}
        more => text += &format!("\nand {more} more"),
    }
    TimelineSpan { revision: Some(read.revision), text, ..TimelineSpan::new("read") }
}

fn range_text(first: u32, last: u32) -> String {
    match last {
        _ if first == last => key_text(first),
        FENCE => format!("{} and all behind it", key_text(first)),
        last => format!("{} to {}", key_text(first), key_text(last)),
    }
}
