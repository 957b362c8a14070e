//! Replaces a damaged log with a new one that has all entries that can be read. Only the single member of a
//! cluster may do that, because other members rely on its votes and acknowledgements.
//!
//! The old log is kept. After an interruption at any point, the repair can be repeated.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use proto::internal::{Membership, Vote};
use rustix::fs::{CWD, RenameFlags, renameat_with};

use super::Log;
use super::overlay::Overlay;
use super::salvage::{self, BaseState};
use crate::boot::{self, StatePaths};
use crate::datadir::{DataDir, DataDirError, Identity};
use crate::disk::{Disk, RealDisk, remove_all};
use crate::memberships::Memberships;
use crate::mvcc::{CUT_TIMELINE_PREFIX, RECORDS, Store, TIMELINE_RECORD};
use crate::snapshot::{self, Change, RESTORE_REVISION_BUMP, Source, State, WithBumpedRevision};
use crate::wal::{self, NewLog, ReadableRecord, SalvageReport};
use crate::{Fatal, LogId};

/// Takes a sentence about each step that is done.
pub type ReportStep<'a> = &'a dyn Fn(&str);

#[derive(Debug, thiserror::Error)]
pub enum RepairError {
    #[error(transparent)]
    Files(#[from] Fatal),
    #[error(transparent)]
    Dir(#[from] DataDirError),
}

/// What can still be read of a member with a damaged log.
pub struct DamagedLog {
    pub identity: Identity,
    pub base: BaseState,
    pub report: SalvageReport,
    /// The largest membership that may be in force, if any is readable.
    pub members: Option<Membership>,
    /// Records to keep although their entries are dropped; an empty value removes one. The caller adds them.
    pub later_records: BTreeMap<String, Bytes>,
}

impl DamagedLog {
    /// Changes nothing. `are_rows_intact` is true if the caller has read all rows of the engine.
    pub fn read(dir: &DataDir, identity: Identity, are_rows_intact: bool) -> Result<Self, Fatal> {
        let base = BaseState::read(dir, are_rows_intact)?;
        let mut memberships = Memberships::of(&base.store);
        let mut visit = |record: ReadableRecord<'_>| memberships.add_record(record);
        let report = salvage::read_log(dir, base.store.applied(), &mut visit)?;
        let members = memberships.largest(report.committed.index);
        Ok(Self { identity, base, report, members, later_records: BTreeMap::new() })
    }

    /// Returns the size of the part of the log that a rewrite would drop, if that can be told.
    pub fn lost_bytes(&self, dir: &DataDir) -> Option<u64> {
        match self.report.damage {
            Some(_) => {
                wal::bytes_after_entry(&Overlay::default(), &dir.wal(), self.report.last.index)
            }
            None => Some(0),
        }
    }

    /// Writes the new log, and puts it in place. Returns true if the engine has the state with which it
    /// continues. `wal_dir` is the member's `--wal-dir`, if that is known.
    pub fn rewrite(
        self,
        dir: &DataDir,
        wal_dir: Option<&Path>,
        report_step: ReportStep<'_>,
    ) -> Result<bool, RepairError> {
        let Self { identity, base, report, later_records, .. } = self;
        let applied = base.store.applied();
        let log_id = match base.store.log_id_of(identity.member_id) {
            0 => report.id.unwrap_or(identity.member_id),
            recorded => recorded,
        };
        let linked_folder = dir.unused_log_folder(wal_dir)?;
        let new = RewrittenLog {
            old: dir.wal(),
            path: linked_folder.unwrap_or_else(|| dir.wal().with_extension("building")),
            new: NewLog { id: log_id, vote: vote_of(&report, identity) },
        };
        new.write(applied)?;

        let is_lossless = report.damage.is_none();
        if !is_lossless {
            bump_revision(dir, &base.store, &new, later_records, report_step)?;
        } else if base.is_engine && applied.index > 0 {
            // The new log begins after this state. Existing snapshot files may end before it, so a new
            // one is written.
            save_state(dir, &base.store.snapshot_source(), applied, report_step)?;
        }

        let aside = match std::fs::read_link(dir.wal()) {
            Ok(old) => {
                dir.link_log_to(&new.path)?;
                report_step(&format!("the member's log is in {} from here on", new.path.display()));
                dir.member().join(old).join("*.wal")
            }
            Err(_) => install(dir, &new.path)?,
        };
        report_step(&format!("the log was rewritten; the old one is kept as {}", aside.display()));
        Ok(base.is_engine && is_lossless)
    }
}

/// Returns the vote that was read. If the last entry has a later term, the vote of that term was
/// lost with the damaged part, and a vote for this member replaces it.
fn vote_of(report: &SalvageReport, identity: Identity) -> Bytes {
    let read = report.vote.as_ref().and_then(|vote| Vote::decode(&vote[..]).ok());
    let term = report.last.term;
    let own = Vote { term, member_id: identity.member_id, committed: false };
    read.filter(|vote| vote.term >= term).unwrap_or(own).encode_to_vec().into()
}

struct RewrittenLog {
    old: PathBuf,
    path: PathBuf,
    new: NewLog,
}

impl RewrittenLog {
    /// Writes all entries after `base` that can be read.
    fn write(&self, base: LogId) -> Result<(), Fatal> {
        remove_all(&self.path).map_err(|error| Fatal::io("remove", &self.path, error))?;
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        wal::salvage(&disk, &self.old, &self.path, base, self.new.clone()).map(drop)
    }
}

/// Raises the revisions. Clients may have seen revisions that are lost, and the same ones would be
/// used again. The raised history is in a snapshot file, and the log begins after it.
fn bump_revision(
    dir: &DataDir,
    store: &Arc<Store>,
    new: &RewrittenLog,
    later_records: BTreeMap<String, Bytes>,
    report_step: ReportStep<'_>,
) -> Result<(), Fatal> {
    if let Some(log) = Log::at(&new.path)? {
        log.replay(store, u64::MAX)?;
    }
    // The engine does not have the raised revision.
    boot::mark_for_rebuild(&StatePaths::of(dir))?;
    let revision = store.revision().saturating_add_unsigned(RESTORE_REVISION_BUMP);
    let source = store.snapshot_source();
    let cut = WithCutTimeline { source: &source, revision: store.revision(), later_records };
    save_state(dir, &WithBumpedRevision::new(&cut, revision), store.applied(), report_step)?;
    report_step(&format!(
        "revisions are increased by {RESTORE_REVISION_BUMP}, so that clients notice the loss and read \
         all data again"
    ));
    new.write(store.applied())
}

/// The data of `source`, whose archived log ends at `revision`. No entry has the jump in the revisions, so a
/// restore that replayed the log across it would fail every later transaction that compares one.
struct WithCutTimeline<'a> {
    source: &'a dyn Source,
    revision: i64,
    later_records: BTreeMap<String, Bytes>,
}

impl Source for WithCutTimeline<'_> {
    fn state(&self) -> State {
        let mut state = self.source.state();
        if let Some(records) = state.tables.get_mut(RECORDS)
            && let Some(timeline) = records.remove(TIMELINE_RECORD.as_bytes())
        {
            records.insert(format!("{CUT_TIMELINE_PREFIX}{}", self.revision).into(), timeline);
        }
        for (key, value) in &self.later_records {
            let records = state.tables.entry(RECORDS.into()).or_default();
            match value.is_empty() {
                true => records.remove(key.as_bytes()),
                false => records.insert(key.clone().into(), value.clone()),
            };
        }
        state
    }

    fn changes(&self, visit: &mut dyn FnMut(Change<'_>) -> ControlFlow<()>) -> Result<(), Fatal> {
        self.source.changes(visit)
    }
}

/// Writes a snapshot file of the state at `applied`.
pub fn save_state(
    dir: &DataDir,
    state: &dyn Source,
    applied: LogId,
    report_step: ReportStep<'_>,
) -> Result<(), Fatal> {
    let path = dir.snap().join(snapshot::file_name(applied));
    snapshot::save(state, &path, &mut |_| ControlFlow::Continue(()))?;
    report_step(&format!("{} was written from the remaining data", path.display()));
    Ok(())
}

/// Returns the temporary name of a new log while the old one is renamed.
fn temporary_path(dir: &DataDir) -> PathBuf {
    dir.wal().with_extension("repaired")
}

/// Renames the new log to its final name. Returns the new name of the old one.
fn install(dir: &DataDir, new: &Path) -> Result<PathBuf, Fatal> {
    let old = dir.wal();
    let rename = |from: &Path, to: &Path| {
        std::fs::rename(from, to).map_err(|error| Fatal::io("rename", from, error))
    };
    let mut names = (1_u64..).map(|number| old.with_extension(format!("damaged-{number}")));
    let aside = names.find(|name| !name.exists()).expect("there is always another number");
    rename(new, &aside)?;
    match renameat_with(CWD, &old, CWD, &aside, RenameFlags::EXCHANGE) {
        Ok(()) => {}
        Err(rustix::io::Errno::INVAL | rustix::io::Errno::NOSYS) => {
            // Some file systems cannot exchange two names at once.
            let temporary = temporary_path(dir);
            rename(&aside, &temporary)?;
            rename(&old, &aside)?;
            rename(&temporary, &old)?;
        }
        Err(errno) => return Err(Fatal::io("rename", &old, errno.into())),
    }
    RealDisk
        .sync_dir(&dir.member())
        .map_err(|error| Fatal::io("sync directory", dir.member(), error))?;
    Ok(aside)
}

/// Completes the installation of a new log that was interrupted between two renames.
pub fn resume(dir: &DataDir) -> Result<(), Fatal> {
    let temporary = temporary_path(dir);
    if !temporary.exists() {
        return Ok(());
    }
    // `rename` replaces an empty folder, and no other.
    let result = match std::fs::rename(&temporary, dir.wal()) {
        Err(error) if error.kind() == ErrorKind::DirectoryNotEmpty => remove_all(&temporary),
        renamed => renamed,
    };
    result.map_err(|error| Fatal::io("rename", &temporary, error))
}
