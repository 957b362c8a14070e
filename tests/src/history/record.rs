//! Saves a round as a file of JSON lines: one for each call, fault and received revision.
//!
//! The file begins with the state of the checker before the round, so that it can be checked
//! without the earlier rounds. Calls and faults follow in the order in which they began, then the
//! revisions of each watch.

use std::fs::File;
use std::io::{BufRead as _, BufReader, BufWriter, Write as _};
use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};

use crate::history::check::Checker;
use crate::history::data::{
    Compaction, Fault, MemberWatch, Moment, RangeWatch, Read, Revision, Round, Write,
};

/// Version of the format. Files of other versions are rejected.
const FORMAT: u32 = 2;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Line {
    Format(u32),
    Before(Box<Checker>),
    Fault(Fault),
    Write(Write),
    Read(Read),
    Compaction(Compaction),
    /// A watch. The lines that follow it have its revisions.
    Watch(Watch),
    Revision(Revision),
    RangeWatch(RangeWatch),
    Finding(String),
    End {
        compacted: i64,
        fence: i64,
    },
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Watch {
    /// A watch of a single member, during the round.
    Live,
    Member {
        name: String,
        from: i64,
        is_cut_short: bool,
    },
    /// The watch at the end of the round, from the compacted revision on.
    Replay,
}

impl Line {
    fn began(&self) -> Moment {
        match self {
            Self::Fault(fault) => fault.from,
            Self::Write(write) => write.sent,
            Self::Read(read) => read.sent,
            _ => Moment(0),
        }
    }
}

/// Writes the state of the checker before the round, and the round.
///
/// # Errors
/// If the file cannot be written.
pub fn save(path: &Path, before: &Checker, round: &Round) -> Result<()> {
    let file = File::create(path).with_context(|| format!("cannot write {}", path.display()))?;
    let mut file = BufWriter::new(file);
    for line in lines(before, round) {
        serde_json::to_writer(&mut file, &line)?;
        file.write_all(b"\n")?;
    }
    file.flush().with_context(|| format!("cannot write {}", path.display()))
}

fn lines(before: &Checker, round: &Round) -> Vec<Line> {
    let mut calls: Vec<Line> = round.faults.iter().cloned().map(Line::Fault).collect();
    calls.extend(round.writes.iter().cloned().map(Line::Write));
    calls.extend(round.reads.iter().cloned().map(Line::Read));
    calls.sort_by_key(Line::began);
    let mut lines = vec![Line::Format(FORMAT), Line::Before(Box::new(before.clone()))];
    lines.append(&mut calls);
    lines.extend(round.compactions.iter().copied().map(Line::Compaction));
    let mut watch = |watch, seen: &[Revision]| {
        lines.push(Line::Watch(watch));
        lines.extend(seen.iter().cloned().map(Line::Revision));
    };
    watch(Watch::Live, &round.live);
    for MemberWatch { name, from, revisions, is_cut_short } in &round.watched {
        let (name, from, is_cut_short) = (name.clone(), *from, *is_cut_short);
        watch(Watch::Member { name, from, is_cut_short }, revisions);
    }
    watch(Watch::Replay, &round.replayed);
    lines.extend(round.range_watches.iter().cloned().map(Line::RangeWatch));
    lines.extend(round.findings.iter().cloned().map(Line::Finding));
    lines.push(Line::End { compacted: round.compacted, fence: round.fence });
    lines
}

/// Reads a file that [`save`] has written.
///
/// # Errors
/// If the file cannot be read or has another format. The error has the line number.
pub fn load(path: &Path) -> Result<(Checker, Round)> {
    let file = File::open(path).with_context(|| format!("cannot read {}", path.display()))?;
    let mut history = (Checker::default(), Round::default());
    let mut watch = Watch::Live;
    let mut is_complete = false;
    for (number, line) in (1..).zip(BufReader::new(file).lines()) {
        let invalid_line =
            || format!("line {number} of {} is not that of a history", path.display());
        let line: Line = serde_json::from_str(&line?).with_context(invalid_line)?;
        ensure!(number > 1 || matches!(line, Line::Format(FORMAT)), invalid_line());
        is_complete = matches!(line, Line::End { .. });
        take(line, &mut history, &mut watch);
    }
    ensure!(is_complete, "{} has no end: it was not written to the last line", path.display());
    Ok(history)
}

fn take(line: Line, (before, round): &mut (Checker, Round), watch: &mut Watch) {
    match line {
        Line::Format(_) => {}
        Line::Before(checker) => *before = *checker,
        Line::Fault(fault) => round.faults.push(fault),
        Line::Write(write) => round.writes.push(write),
        Line::Read(read) => round.reads.push(read),
        Line::Compaction(compaction) => round.compactions.push(compaction),
        Line::Watch(next) => {
            if let Watch::Member { name, from, is_cut_short } = &next {
                let (name, from, is_cut_short) = (name.clone(), *from, *is_cut_short);
                round.watched.push(MemberWatch { name, from, is_cut_short, revisions: Vec::new() });
            }
            *watch = next;
        }
        Line::Revision(revision) => match (watch, round.watched.last_mut()) {
            (Watch::Replay, _) => round.replayed.push(revision),
            (Watch::Member { .. }, Some(watched)) => watched.revisions.push(revision),
            (Watch::Live | Watch::Member { .. }, _) => round.live.push(revision),
        },
        Line::RangeWatch(range_watch) => round.range_watches.push(range_watch),
        Line::Finding(finding) => round.findings.push(finding),
        Line::End { compacted, fence } => (round.compacted, round.fence) = (compacted, fence),
    }
}
