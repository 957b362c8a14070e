//! `check`: checks that all files of a data directory are intact and fit together.

use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::Arc;

use base::text;
use clap::{Args, ValueHint};
use serde::Serialize;
use store::datadir::DataDir;
use store::engine::OpenError;
use store::entry::Entry;
use store::error::{describe_fatal, is_damage};
use store::mvcc::{Store, StoreOptions};
use store::offline::{self, Log, undecodable_entry};
use store::snapshot::{self, Checksum, Snapshot};
use store::{Fatal, LogId, boot};

use crate::failure::{Exit, Failure};
use crate::format::Format;
use crate::member;
use crate::print::{self, Progress};

/// Checks all files of a stopped member without changing them
///
/// Reads the whole WAL, all snapshot files, and every row of db/, and verifies their checksums.
/// Then compares db/ with the state that the newest snapshot file and the WAL after it lead to.
/// That needs no disk space, but memory for all keys and for the entries of the WAL after that
/// file.
///
/// The result is one line. Exit code: 0 if the files are sound, 1 if not.
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  kvutl check default.kvd
  kvutl check default.kvd -w json | jq -r '.findings[].what'")]
pub(crate) struct Check {
    /// kvd's --data-dir
    #[arg(value_hint = ValueHint::DirPath)]
    data_dir: PathBuf,
}

impl Check {
    pub(super) fn run(self, write_out: &str) -> Result<(), Failure> {
        let format = Format::parse(write_out)?.require_one_of(&[Format::Simple, Format::Json])?;
        let dir = member::open(&self.data_dir)?;
        let report = check(&dir);
        let text = match format {
            Format::Json => {
                serde_json::to_string(&report).expect("numbers and texts are always JSON")
            }
            _ => report.verdict(&self.data_dir.display().to_string()),
        };
        print::data(&(text + "\n"))?;
        match report.findings.is_empty() {
            true => Ok(()),
            false => Err(Failure::new(Exit::Error, "")),
        }
    }
}

/// Result of a check.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Report {
    pub(super) findings: Vec<Finding>,
    first_index: u64,
    last_index: u64,
    /// Bytes of an unfinished write that the next start cuts off the log. Nothing in them was
    /// acknowledged.
    unfinished_bytes: u64,
    /// Number of intact snapshot files.
    snapshot_files: usize,
    pub(super) engine: Option<Engine>,
    /// True if the log can be read, and no applied entry is missing at its end.
    #[serde(skip)]
    pub(super) is_log_sound: bool,
    /// True if the log can be read, but has an entry that cannot be decoded.
    #[serde(skip)]
    pub(super) has_undecodable_entry: bool,
    /// True if the engine has the state that snapshot and log lead to, or will be built from them.
    #[serde(skip)]
    pub(super) is_engine_consistent: bool,
    /// True if the engine ends before the log begins: a killed member had newer rows in memory.
    #[serde(skip)]
    is_engine_old: bool,
    /// True if another version of kvd wrote the engine.
    #[serde(skip)]
    has_other_format: bool,
    /// The first error that says nothing about the contents of a file, such as a missing permission.
    #[serde(skip)]
    pub(super) access_error: Option<String>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Engine {
    applied_index: u64,
    revision: i64,
    keys: u64,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Finding {
    pub(super) what: String,
    /// True if other files have the same data.
    is_lossless: bool,
}

impl Report {
    fn add_finding(&mut self, what: impl Into<String>, is_lossless: bool) {
        self.findings.push(Finding { what: what.into(), is_lossless });
    }

    /// Adds the finding for a file that could not be read.
    fn add_error(&mut self, fatal: &Fatal, is_lossless: bool) {
        self.note_access_error(fatal);
        self.add_finding(describe_fatal(fatal), is_lossless);
    }

    fn note_access_error(&mut self, fatal: &Fatal) {
        if !is_damage(fatal) {
            self.access_error.get_or_insert_with(|| Failure::of_files(fatal).message);
        }
    }

    /// Returns the result in one line, with what to do.
    pub(super) fn verdict(&self, dir: &str) -> String {
        if let Some(error) = &self.access_error {
            return format!("{dir} cannot be checked: {error}");
        }
        if self.findings.is_empty() {
            let files = match self.snapshot_files {
                0 => "no snapshot file yet".to_owned(),
                1 => "1 snapshot file".to_owned(),
                count => format!("{count} snapshot files"),
            };
            let engine = match &self.engine {
                None if self.has_other_format => {
                    "db/ of another version of kvd, which the next start rebuilds".to_owned()
                }
                None => "no db/, which the next start creates".to_owned(),
                Some(Engine { applied_index: at, .. }) if self.is_engine_old => {
                    format!(
                        "db/ at entry {at}, before the log begins, which the next start rebuilds"
                    )
                }
                Some(it) => format!("db/ with {} keys at entry {}", it.keys, it.applied_index),
            };
            let entries = match (self.first_index, self.last_index) {
                (0, _) => "no log yet".to_owned(),
                (first, last) if last < first => format!("no log entries after {last}"),
                (first, last) => format!("log entries {first} to {last}"),
            };
            return format!("{dir} is sound: {entries}, {files}, {engine}");
        }
        let what: Vec<&str> = self.findings.iter().map(|finding| &finding.what[..]).collect();
        let word = text::shell_word(dir);
        let advice = match self.findings.iter().all(|finding| finding.is_lossless) {
            true => format!("no data is lost, and 'kvutl repair {word}' repairs it"),
            false => format!("'kvutl repair {word}' shows what can be recovered"),
        };
        format!("{dir} is damaged: {}; {advice}", what.join("; "))
    }
}

/// Checks each part of a data directory, and then compares the parts.
pub(super) fn check(dir: &DataDir) -> Report {
    let mut report = Report::default();
    let mut progress = Progress::of_unknown_length(format!("reading {}", dir.wal().display()));
    let log = check_log(dir, &mut report);
    progress.next_step(format!("reading {}", dir.snap().display()));
    let files = check_snapshots(dir, &mut report);
    progress.next_step(format!("reading {}", dir.db().display()));
    let engine = check_engine(dir, &mut report);
    match (log, engine) {
        (Some(log), Some(engine)) => {
            progress.next_step(format!("comparing {} with the log", dir.db().display()));
            if let Err(failure) = compare(dir, &log, &files, &engine, &mut report) {
                report.add_finding(failure.message, false);
            }
        }
        (Some(log), None) => {
            // The engine must have something to be built from.
            if let Err(fatal) = offline::from_snapshot(dir, &log, u64::MAX) {
                report.add_error(&fatal, false);
            }
        }
        (None, _) => {}
    }
    report
}

/// Opens the log, which reads all of it, and decodes each entry.
fn check_log(dir: &DataDir, report: &mut Report) -> Option<Log> {
    let log = match Log::open(dir) {
        Ok(Some(log)) => log,
        Ok(None) => {
            // Without an identity the member has never run.
            if dir.identity().is_some() {
                report.add_finding(format!("{} contains no log", dir.wal().display()), false);
            }
            return None;
        }
        Err(fatal) => {
            report.add_error(&fatal, false);
            return None;
        }
    };
    report.first_index = log.purged().index + 1;
    report.last_index = log.last().index;
    report.unfinished_bytes = log.recovered.cut_bytes;
    let read = log.read(1, u64::MAX, |id, payload| match Entry::decode(payload) {
        Ok(_) => Ok(ControlFlow::Continue(())),
        Err(what) => Err(Failure::from(undecodable_entry(id, &what))),
    });
    if let Err(Failure { message, .. }) = read {
        report.has_undecodable_entry = true;
        report.add_finding(message, false);
        return None;
    }
    // A snapshot file that cannot be read gets its own finding.
    if let (Some(identity), Ok(Some(snapshot))) = (dir.identity(), log.snapshot_ahead(dir))
        && let Some(what) = snapshot.contradiction(identity.member_id)
    {
        report.add_finding(what, false);
        return None;
    }
    report.is_log_sound = true;
    Some(log)
}

/// Returns the intact files, newest first.
fn check_snapshots(dir: &DataDir, report: &mut Report) -> Vec<(LogId, PathBuf)> {
    let mut files = match snapshot::list(&dir.snap()) {
        Ok(files) => files,
        Err(fatal) => {
            report.add_error(&fatal, false);
            return Vec::new();
        }
    };
    files.retain(|(applied, path)| match read_snapshot(path, *applied) {
        Ok(()) => true,
        Err(fatal) => {
            // Another snapshot file or the engine has the same data.
            report.add_error(&fatal, true);
            false
        }
    });
    report.snapshot_files = files.len();
    files
}

fn read_snapshot(path: &std::path::Path, named: LogId) -> Result<(), Fatal> {
    let file = Snapshot::open(path, Checksum::Verify)?;
    if file.state().applied != named {
        let what = format!("the name of {} does not match its content", path.display());
        return Err(Fatal::Engine(what));
    }
    let mut changes = file.changes()?;
    while changes.next()?.is_some() {}
    Ok(())
}

/// Reads all rows that belong to the state.
fn check_engine(dir: &DataDir, report: &mut Report) -> Option<Arc<Store>> {
    let opened = boot::open_engine_read_only(&dir.db(), StoreOptions::default());
    if matches!(opened, Err(OpenError::OtherFormat)) {
        report.has_other_format = true;
        return None;
    }
    let read = opened.map_err(Fatal::from).and_then(|store| {
        store.iter().try_for_each(offline::read_all_rows)?;
        Ok(store)
    });
    match read {
        Ok(store) => {
            report.engine = store.as_ref().map(|store| Engine {
                applied_index: store.applied().index,
                revision: store.revision(),
                keys: store.sizes().keys,
            });
            store
        }
        Err(fatal) => {
            report.note_access_error(&fatal);
            let what = describe_fatal(&fatal);
            report.add_finding(format!("{}: {what}", dir.db().display()), true);
            None
        }
    }
}

/// Checks that the engine has the state that the newest snapshot file and the WAL after it lead to.
fn compare(
    dir: &DataDir,
    log: &Log,
    files: &[(LogId, PathBuf)],
    engine: &Arc<Store>,
    report: &mut Report,
) -> Result<(), Failure> {
    let (db, applied) = (dir.db().display().to_string(), engine.applied());
    if applied.index < log.purged().index {
        // The entries between them are only in a snapshot file. A killed member may leave its files
        // like this.
        match offline::from_snapshot(dir, log, u64::MAX) {
            Ok(_) => (report.is_engine_old, report.is_engine_consistent) = (true, true),
            Err(fatal) => {
                let first = log.purged().index + 1;
                let end = applied.index;
                report.add_finding(
                    format!("{db} ends at entry {end}, the log begins at {first}"),
                    true,
                );
                report.add_error(&fatal, false);
            }
        }
        return Ok(());
    }
    // An engine with a newly installed snapshot is ahead of the log, until the log records it.
    let is_installed = files.iter().any(|(file, _)| file.index >= applied.index);
    if applied.index > log.last().index && !is_installed {
        let last = log.last().index;
        let what =
            format!("the log ends at entry {last}, {db} at {}: its end is lost", applied.index);
        report.is_log_sound = false;
        report.add_finding(what, false);
        return Ok(());
    }
    let known = log.id(applied.index).map_err(|fatal| Failure::of_files(&fatal))?;
    if let Some(known) = known.filter(|known| *known != applied) {
        let what =
            format!("{db} ends at entry {applied} (term-index), but the log has {known} there");
        report.add_finding(what, true);
        return Ok(());
    }
    // A member may be killed before it has installed a received snapshot file. The log does not
    // lead from the engine to such a file, so the comparison ignores it.
    let upto = applied.index.max(log.last().index);
    let expected = match offline::from_snapshot(dir, log, upto) {
        Ok(expected) => expected,
        Err(fatal) => {
            // Only the engine has the state.
            report.add_error(&fatal, true);
            return Ok(());
        }
    };
    let upto = applied.index.max(expected.applied().index);
    log.replay(&expected, upto)?;
    log.replay(engine, upto)?;
    match boot::difference(engine, &expected) {
        Ok(None) => report.is_engine_consistent = true,
        Ok(Some(what)) => {
            let what =
                format!("{db} differs from the state that snapshot and log lead to in {what}");
            report.add_finding(what, true);
        }
        Err(fatal) => report.add_error(&fatal, true),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_verdict_is_one_line_with_the_next_step() {
        let engine = Some(Engine { applied_index: 7, revision: 5, keys: 3 });
        let mut report = Report { first_index: 1, last_index: 9, engine, ..Report::default() };
        let sound =
            "d is sound: log entries 1 to 9, no snapshot file yet, db/ with 3 keys at entry 7";
        assert_eq!(report.verdict("d"), sound);
        let old = Report { first_index: 8, is_engine_old: true, ..report };
        let sound = "d is sound: log entries 8 to 9, no snapshot file yet, \
                     db/ at entry 7, before the log begins, which the next start rebuilds";
        assert_eq!(old.verdict("d"), sound);
        report = Report { first_index: 1, is_engine_old: false, ..old };
        let unused = Report::default().verdict("d");
        let other = Report { has_other_format: true, ..Report::default() }.verdict("d");
        assert!(other.ends_with("db/ of another version of kvd, which the next start rebuilds"));
        let nothing =
            "d is sound: no log yet, no snapshot file yet, no db/, which the next start creates";
        assert_eq!(unused, nothing);
        report.add_finding("a is damaged", true);
        assert_eq!(
            report.verdict("d"),
            "d is damaged: a is damaged; no data is lost, and 'kvutl repair d' repairs it"
        );
        report.add_finding("b", false);
        assert_eq!(
            report.verdict("d"),
            "d is damaged: a is damaged; b; 'kvutl repair d' shows what can be recovered"
        );
    }
}
