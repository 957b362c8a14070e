//! Replaces a damaged log by a new one with all entries that can be read.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use base::text;
use bytes::Bytes;
use prost::Message;
use proto::internal::{Membership, Vote};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use store::boot::{self, StatePaths};
use store::datadir::{DataDir, Identity};
use store::disk::{Disk, RealDisk, remove_all};
use store::entry::Entry;
use store::error::describe_fatal;
use store::mvcc::Store;
use store::offline::Log;
use store::offline::salvage::{self, BaseState};
use store::snapshot::{RESTORE_REVISION_BUMP, WithBumpedRevision};
use store::wal::{self, NewLog, ReadableRecord, SalvageReport};
use store::{Fatal, LogId};

use super::remedy::DamagedMember;
use super::{report_step, save};
use crate::create::bumped_revision;
use crate::failure::{Exit, Failure};
use crate::print;

/// Reports what would be lost, and writes the new log if the user agrees. Returns true if the
/// engine has the state with which the new log continues. `are_rows_intact` is true if the check
/// has read all rows of the engine.
pub(super) fn replace_log(
    dir: &DataDir,
    are_rows_intact: bool,
    yes: bool,
) -> Result<bool, Failure> {
    let failed = |fatal| Failure::of_files(&fatal);
    let unrecoverable = || {
        let message = format!(
            "{} has neither a readable log nor a state to continue from: restore the member from \
             a backup, or replace it",
            dir.path().display()
        );
        Failure::new(Exit::Error, message)
    };
    let identity = dir.identity().ok_or_else(unrecoverable)?;
    let base = BaseState::read(dir, are_rows_intact).map_err(failed)?;
    let applied = base.store.applied();
    let mut memberships = Memberships::of(&base.store);
    let mut visit = |record: ReadableRecord<'_>| memberships.add_record(record);
    let report = salvage::read_log(dir, applied, &mut visit).map_err(failed)?;
    let members = memberships.largest(report.committed.index).ok_or_else(unrecoverable)?;
    require_single_member(dir, identity, &base.store, &members)?;
    confirm_loss(dir, &report, yes)?;
    let recorded_log_id = base.store.log_id_of(identity.member);
    let log =
        if recorded_log_id > 0 { recorded_log_id } else { report.id.unwrap_or(identity.member) };
    let linked_folder = dir.unused_log_folder().map_err(|error| Failure::of_dir(&error))?;
    let new = RewrittenLog {
        old: dir.wal(),
        path: linked_folder.unwrap_or_else(|| dir.wal().with_extension("building")),
        new: NewLog { id: log, vote: vote_of(&report, identity) },
    };
    new.write(applied).map_err(failed)?;
    let is_lossless = report.damage.is_none();
    if !is_lossless {
        bump_revision(dir, &base.store, &new)?;
    } else if base.is_engine && applied.index > 0 {
        // The new log begins after this state. Existing snapshot files may end before it, so a new
        // one is written.
        save(dir, &base.store.snapshot_source(), applied).map_err(failed)?;
    }
    let aside = match std::fs::read_link(dir.wal()) {
        Ok(old) => {
            dir.link_log_to(&new.path).map_err(|error| Failure::of_dir(&error))?;
            report_step(&format!("the member's log is in {} from here on", new.path.display()));
            dir.member().join(old).join("*.wal")
        }
        Err(_) => install(dir, &new.path).map_err(failed)?,
    };
    report_step(&format!("the log was rewritten; the old one is kept as {}", aside.display()));
    Ok(base.is_engine && is_lossless)
}

/// Memberships that may be in force, each with the index of its entry.
struct Memberships(Vec<(u64, Membership)>);

impl Memberships {
    fn of(store: &Store) -> Self {
        Self(store.membership().into_iter().map(|(at, members)| (at.index, members)).collect())
    }

    fn add_record(&mut self, record: ReadableRecord<'_>) {
        match record {
            ReadableRecord::Truncate(last) => self.0.retain(|(index, _)| *index <= last),
            ReadableRecord::Entry(id, payload) => {
                if let Ok(Entry::Membership(members)) = Entry::decode(payload) {
                    self.0.push((id.index, members));
                }
            }
        }
    }

    /// Returns the largest membership that may be in force: the last committed one, or any after
    /// it.
    fn largest(mut self, committed: u64) -> Option<Membership> {
        let first = self.0.iter().rposition(|(index, _)| *index <= committed).unwrap_or(0);
        let last = self.0.drain(first..).map(|(_, members)| members);
        last.max_by_key(|members| members.nodes.len())
    }
}

/// Fails in a cluster of several: the other members may rely on votes and acknowledgements of this
/// one.
fn require_single_member(
    dir: &DataDir,
    identity: Identity,
    store: &Store,
    members: &Membership,
) -> Result<(), Failure> {
    let Some(others @ 1..) = members.nodes.len().checked_sub(1) else { return Ok(()) };
    let own = store.members().into_iter().find(|member| member.id == identity.member);
    let (name, urls): (String, String) = own
        .map_or(("NAME".into(), "URLS".into()), |member| (member.name, member.peer_urls.join(",")));
    let id = identity.member;
    let voters: BTreeSet<u64> = members.configs.iter().flat_map(|set| &set.ids).copied().collect();
    let other_voters = voters.contains(&id).then(|| voters.len() - 1);
    let member =
        DamagedMember { data_dir: dir.path(), id, name: &name, peer_urls: &urls, other_voters };
    let message = format!(
        "the log of {} is damaged, and the other {others} members rely on its entries. {}",
        dir.path().display(),
        member.remedy()
    );
    Err(Failure::new(Exit::Error, message))
}

fn confirm_loss(dir: &DataDir, report: &SalvageReport, yes: bool) -> Result<(), Failure> {
    let Some(damage) = &report.damage else { return Ok(()) };
    let loss = format!(
        "the log is readable up to entry {}; all later entries are lost if it is truncated there \
         ({}). If members were added to the cluster after that, replace this member instead",
        report.last.index,
        describe_fatal(damage)
    );
    if yes {
        report_step(&loss);
        return Ok(());
    }
    if print::ask(&format!("{loss}. Truncate it?"))? {
        return Ok(());
    }
    let message =
        format!("{loss}; 'kvutl repair --yes {}' truncates it", text::shell_word(dir.path()));
    Err(Failure::new(Exit::Error, message))
}

/// Returns the vote that was read. If the last entry has a later term, the vote of that term was
/// lost with the damaged part, and a vote for this member replaces it.
fn vote_of(report: &SalvageReport, identity: Identity) -> Bytes {
    let read = report.vote.as_ref().and_then(|vote| Vote::decode(&vote[..]).ok());
    let term = report.last.term;
    let own = Vote { term, member_id: identity.member, committed: false };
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
fn bump_revision(dir: &DataDir, store: &Arc<Store>, new: &RewrittenLog) -> Result<(), Failure> {
    let failed = |fatal| Failure::of_files(&fatal);
    if let Some(log) = Log::at(&new.path).map_err(failed)? {
        log.replay(store, u64::MAX)?;
    }
    if let Some(revision) = bumped_revision(store.revision(), RESTORE_REVISION_BUMP)? {
        // The engine does not have the raised revision.
        boot::mark_for_rebuild(&StatePaths::of(dir)).map_err(failed)?;
        let source = store.snapshot_source();
        save(dir, &WithBumpedRevision::new(&source, revision), store.applied()).map_err(failed)?;
        report_step(&format!(
            "revisions are increased by {RESTORE_REVISION_BUMP}, so that clients notice the loss and read \
             all data again"
        ));
    }
    new.write(store.applied()).map_err(failed)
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

/// Completes an [`install`] that was interrupted between two renames.
pub(super) fn resume(dir: &DataDir) -> Result<(), Fatal> {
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
