//! `repair`: repairs the data directory of a stopped member, so that it can start.
//!
//! Damaged files are renamed, not removed; of db/, which is only a cache, the last damaged one is
//! kept. After an interruption at any point the directory is as good as before, and the next
//! `repair` continues.

mod log;
mod remedy;

use std::ops::ControlFlow;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueHint};
use etcd_data::check_free_space;
use store::Fatal;
use store::boot::{self, OpenReport, StatePaths};
use store::datadir::DataDir;
use store::disk::allocated_bytes;
use store::mvcc::StoreOptions;
use store::offline::{self, Log, repair};
use store::snapshot::{self, Checksum, Snapshot};

use super::check::check;
use crate::failure::{Exit, Failure};
use crate::format::humanize_bytes;
use crate::member;
use crate::member::owner::OwnerGuard;
use crate::print::{self, Progress};

/// Time without progress after which the engine counts as hung.
const STALL_TIMEOUT: Duration = Duration::from_secs(120);

/// Repairs the damage that 'kvutl check' finds
///
/// db/ is rebuilt from the newest snapshot file and the WAL. Damaged files are kept beside what
/// replaces them, except an old db/ whose space is needed. This loses no data.
///
/// A WAL that is damaged after the last entry in db/ is truncated after the last readable entry,
/// and all later entries are lost. Revisions then continue 1,000,000,000 later, and all earlier
/// ones count as compacted, so that clients detect the loss and read all data again. This is only
/// done in a one-member cluster, and only after a confirmation. In a larger cluster, replace the
/// member instead: it gets all data from the others. If the others are lost, use 'kvd recover'.
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  kvutl check default.kvd || kvutl repair default.kvd")]
pub(crate) struct Repair {
    /// kvd's --data-dir
    #[arg(value_hint = ValueHint::DirPath)]
    data_dir: PathBuf,
    /// Truncate a damaged WAL without confirmation
    #[arg(long)]
    yes: bool,
}

impl Repair {
    pub(super) fn run(self) -> Result<(), Failure> {
        let failed = |fatal| Failure::of_files(&fatal);
        let dir = member::open_to_write(&self.data_dir)?;
        let _owner = OwnerGuard::new(&dir);
        repair::resume(&dir).map_err(failed)?;
        let name = self.data_dir.display().to_string();
        let before = check(&dir);
        if before.access_error.is_some() {
            return Err(Failure::new(Exit::Error, before.verdict(&name)));
        }
        if before.findings.is_empty() && before.engine.is_some() {
            return print::page(&format!("{}; nothing to repair", before.verdict(&name)));
        }
        for finding in &before.findings {
            print::page(&format!("found: {}", finding.what))?;
        }
        if before.has_undecodable_entry {
            let message =
                "the log is intact, but this version of kvutl cannot decode it; use a newer one";
            return Err(Failure::new(Exit::Error, message));
        }
        set_aside_damaged(&dir).map_err(failed)?;
        let mut is_engine_consistent = before.is_engine_consistent;
        if !before.is_log_sound {
            is_engine_consistent = log::replace_log(&dir, before.engine.is_some(), self.yes)?;
        }
        let log = member::log(&dir)?;
        if offline::from_snapshot(&dir, &log, u64::MAX).is_err() && before.engine.is_some() {
            // No snapshot file is left. The engine has the only state, if it reaches the beginning
            // of the WAL.
            let opened = boot::open_engine_read_only(&dir.db(), StoreOptions::default());
            let store = opened.map_err(|error| failed(error.into()))?;
            if let Some(store) = store.filter(|it| it.applied().index >= log.purged().index) {
                repair::save_state(&dir, &store.snapshot_source(), store.applied(), &report_step)
                    .map_err(failed)?;
                is_engine_consistent = true;
            }
        }
        if !is_engine_consistent {
            boot::mark_for_rebuild(&StatePaths::of(&dir)).map_err(failed)?;
            rebuild(&dir, &log)?;
        }
        drop(log);
        let after = check(&dir);
        print::page(&after.verdict(&name))?;
        match after.findings.is_empty() {
            true => Ok(()),
            false => Err(Failure::new(Exit::Error, "")),
        }
    }
}

/// Renames damaged snapshot files, because they would count among the files that are kept.
fn set_aside_damaged(dir: &DataDir) -> Result<(), Fatal> {
    for (applied, path) in snapshot::list(&dir.snap())? {
        match Snapshot::open(&path, Checksum::Verify) {
            Ok(file) if file.state().applied == applied => continue,
            Ok(_) | Err(Fatal::Damaged { .. }) => {}
            Err(error) if error.is_media_error() => {}
            Err(other) => return Err(other),
        }
        let aside = path.with_added_extension("damaged");
        std::fs::rename(&path, &aside).map_err(|error| Fatal::io("rename", &path, error))?;
        report_step(&format!("{} is kept as {}", path.display(), aside.display()));
    }
    Ok(())
}

/// Rebuilds an engine that cannot be used, and applies the log up to the last entry that is recorded
/// as committed.
pub(super) fn rebuild(dir: &DataDir, log: &Log) -> Result<(), Failure> {
    let failed = |fatal| Failure::of_files(&fatal);
    let paths = StatePaths::of(dir);
    let _progress = Progress::of_unknown_length(format!("building {}", paths.db.display()));
    let newest = snapshot::list(&paths.snap).map_err(failed)?.into_iter().next();
    let is_removed = newest.is_some_and(|(_, file)| boot::needs_space_of_engine(&paths, &file));
    let freed = if is_removed { allocated_bytes(&paths.db) } else { 0 };
    check_free_space(dir.path(), estimate_engine_bytes(dir, log)?.saturating_sub(freed))?;
    let options = boot::Options {
        store: StoreOptions::default(),
        engine: Default::default(),
        stall: STALL_TIMEOUT,
    };
    let (store, report) = boot::open(&paths, log.recovered.purged, &options).map_err(failed)?;
    log.replay(&store, log.committed())?;
    store.checkpoint().map_err(failed)?;
    let from = match report {
        OpenReport::Rebuilt { from: Some(file), .. } => format!("{} and the log", file.display()),
        _ => "the log".to_owned(),
    };
    report_step(&format!("{} was rebuilt from {from}", paths.db.display()));
    let aside = paths.db.with_extension("damaged-1");
    if aside.exists() {
        let bytes = humanize_bytes(allocated_bytes(&aside));
        report_step(&format!(
            "the old files are kept as {} ({bytes}); remove them when the member works",
            aside.display()
        ));
    }
    Ok(())
}

/// Returns the approximate size of an engine that is built from the newest snapshot file and the
/// log.
fn estimate_engine_bytes(dir: &DataDir, log: &Log) -> Result<u64, Failure> {
    let files = snapshot::list(&dir.snap()).map_err(|fatal| Failure::of_files(&fatal))?;
    let newest = files.into_iter().next();
    let (applied, mut bytes) = newest.map_or((0, 0), |(applied, path)| {
        (applied.index, std::fs::metadata(path).map_or(0, |file| file.len()))
    });
    log.read::<Failure>(applied + 1, u64::MAX, |_, payload| {
        bytes += payload.len() as u64;
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(bytes)
}

/// Reports a step that was done. An error of stdout does not stop the repair.
fn report_step(what: &str) {
    let _ = print::page(what);
}
