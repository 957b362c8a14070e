//! The one way in which a member's files are replaced: by a takeover, a restore, a recovery, a repair or a join.
//!
//! 1. The new files are built in a staging folder, which is a data directory of its own.
//! 2. When they are durable, the folder `member` gets another name. This commits the replacement.
//! 3. The folder `member` in the staging folder takes its place.
//!
//! After a crash before step 2, the old files are in place, and the next writer discards the staging folder.
//! After step 2, it does step 3 ([`Replacement::resume`]). A log on a disk of its own never moves: each
//! `member` links to its own folder there.

use std::fs;
use std::path::{Path, PathBuf};

use super::layout::{self, member_folder, unused_name, wal_folder};
use super::markers::{self, Lifetime, UNFINISHED};
use super::old_copies::{
    BEFORE_JOIN, BEFORE_RECOVER, BEFORE_REPAIR, BEFORE_RESTORE, OF_ETCD, REMOVED_MEMBER,
};
use super::{DataDirBuilder, DataDirError, Identity, Owner, VERSION, builder, io_error, log_dir};

/// The staging folders. Earlier releases leave the same ones behind.
const FOR_TAKEOVER: &str = "member.building";
const FOR_REPAIR: &str = "repairing";
pub(super) const FOR_COMMANDS: &str = "restoring";
const STAGING_FOLDERS: [&str; 3] = [FOR_TAKEOVER, FOR_REPAIR, FOR_COMMANDS];

/// Why a member's files are replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    Takeover,
    /// Nobody watches over repairs, so only the files from before the last one are kept.
    Repair,
    Restore,
    Recover,
    Join,
    /// A join to the cluster that has removed the member with this ID.
    Rejoin(u64),
}

impl Reason {
    /// Returns the name that the present files would be kept under.
    pub fn old_folder(self, data_dir: &Path) -> PathBuf {
        match self {
            Self::Takeover => unused_name(data_dir, OF_ETCD),
            Self::Repair => data_dir.join(BEFORE_REPAIR),
            Self::Restore => unused_name(data_dir, BEFORE_RESTORE),
            Self::Recover => unused_name(data_dir, BEFORE_RECOVER),
            Self::Join => unused_name(data_dir, BEFORE_JOIN),
            Self::Rejoin(id) => {
                let named = data_dir.join(format!("{REMOVED_MEMBER}{id:x}"));
                if named.exists() { Self::Join.old_folder(data_dir) } else { named }
            }
        }
    }

    fn staging_folder(self) -> &'static str {
        match self {
            Self::Takeover => FOR_TAKEOVER,
            Self::Repair => FOR_REPAIR,
            Self::Restore | Self::Recover | Self::Join | Self::Rejoin(_) => FOR_COMMANDS,
        }
    }
}

/// The new files while they are built. If it is dropped before its commit, it removes them.
#[derive(Debug)]
pub struct Replacement {
    data_dir: PathBuf,
    reason: Reason,
    pub(super) builder: DataDirBuilder,
}

impl Replacement {
    /// Begins to build new files. The caller holds the lock of the old ones, if there are any. `wal_dir`
    /// is the member's `--wal-dir`.
    pub fn begin(
        data_dir: &Path,
        wal_dir: Option<&Path>,
        reason: Reason,
    ) -> Result<Self, DataDirError> {
        Self::resume(data_dir)?;
        let staging = data_dir.join(reason.staging_folder());
        discard(data_dir, &staging)?;
        discard_leftovers(data_dir);
        if reason == Reason::Repair {
            remove_member_folder(data_dir, &reason.old_folder(data_dir))?;
        }

        let builder = DataDirBuilder::begin(staging)?;
        if UNFINISHED.exists(data_dir) {
            // No member has ever run on those files, and a builder removes them.
            drop(DataDirBuilder::begin(data_dir)?);
        }
        // A link that etcd's operator has made is no setting of kvd.
        let may_have_own_disk = wal_dir.is_some() || reason != Reason::Takeover;
        if may_have_own_disk
            && let Some(folder) = log_dir::folder_for_successor(&wal_folder(data_dir), wal_dir)?
        {
            builder.place_log(&folder)?;
        }
        Ok(Self { data_dir: data_dir.to_owned(), reason, builder })
    }

    /// Returns the space that [`Self::begin`] frees, because an interrupted replacement takes it.
    pub fn leftover_bytes(data_dir: &Path) -> u64 {
        STAGING_FOLDERS.iter().map(|name| crate::disk::allocated_bytes(&data_dir.join(name))).sum()
    }

    pub fn builder(&self) -> &DataDirBuilder {
        &self.builder
    }

    /// Puts the new files in place, and returns where the old ones are, if there were any. `identity` is
    /// `None` for a member that learns its IDs at its first start.
    pub fn commit(mut self, identity: Option<Identity>) -> Result<Option<PathBuf>, DataDirError> {
        self.copy_machine_files();
        self.builder.complete(identity)?;
        // A member that replaces its own files already owns the new ones.
        if self.reason.staging_folder() == FOR_COMMANDS {
            self.give_to_old_owner()?;
        }
        self.builder.unmark()?;

        let member = member_folder(&self.data_dir);
        let old_folder = member.exists().then(|| self.reason.old_folder(&self.data_dir));
        if let Some(old_folder) = &old_folder {
            assert!(!old_folder.exists(), "a replacement overwrites no earlier copy");
            layout::rename(&member, old_folder)?;
        }
        // The builder keeps its lock, so no other process takes this for an interruption.
        self.builder.keep();
        install(&self.data_dir, self.builder.path())?;
        Ok(old_folder)
    }

    /// Finishes a replacement that was interrupted after its commit, if there is one. If that was a
    /// takeover, returns where etcd's files are.
    pub fn resume(data_dir: &Path) -> Result<Option<PathBuf>, DataDirError> {
        let Some(staging) = find_committed(data_dir)? else { return Ok(None) };
        layout::check_unused(&staging)?;
        install(data_dir, &staging)?;

        if !staging.ends_with(FOR_TAKEOVER) {
            return Ok(None);
        }
        let numbered = (1_u64..).map(|number| data_dir.join(format!("{OF_ETCD}{number}")));
        Ok(numbered.take_while(|path| path.exists()).last())
    }

    /// A member can do without these files, so one that cannot be copied is left behind.
    fn copy_machine_files(&self) {
        let member = member_folder(&self.data_dir);
        for marker in markers::ALL.iter().filter(|marker| marker.lifetime == Lifetime::Machine) {
            let old = marker.path(&self.data_dir);
            // The others are outside of the folder, and stay where they are.
            if old.starts_with(&member) && !old.is_symlink() {
                let new = marker.path(self.builder.path());
                let _ = fs::read(old).and_then(|content| super::write_synced(&new, &content));
            }
        }
    }

    /// That includes the staging folder, because the member may have to finish the replacement.
    fn give_to_old_owner(&self) -> Result<(), DataDirError> {
        let Some(owner) = Owner::of_member(&self.data_dir) else { return Ok(()) };
        // The dot follows a link.
        for folder in [self.builder.wal().join("."), self.builder.path().to_owned()] {
            owner
                .receive(&folder)
                .map_err(|error| io_error("change the owner of", &folder, error))?;
        }
        Ok(())
    }
}

/// Returns the staging folder of a replacement that lacks only its last step.
pub(super) fn find_committed(data_dir: &Path) -> Result<Option<PathBuf>, DataDirError> {
    // A missing permission must not make the directory look empty.
    let exists = |path: PathBuf| path.try_exists().map_err(|error| io_error("open", &path, error));
    if exists(member_folder(data_dir))? || exists(data_dir.join(VERSION))? {
        return Ok(None);
    }
    for staging in STAGING_FOLDERS.map(|name| data_dir.join(name)) {
        let version = member_folder(&staging).join(VERSION);
        if staging.is_dir() && exists(version)? && !exists(UNFINISHED.path(&staging))? {
            return Ok(Some(staging));
        }
    }
    Ok(None)
}

fn install(data_dir: &Path, staging: &Path) -> Result<(), DataDirError> {
    layout::sync(data_dir)?;
    layout::rename(&member_folder(staging), &member_folder(data_dir))?;
    layout::sync(data_dir)?;
    builder::remove(staging)
}

/// Removes replacements that were never committed. One that stayed would be put in place, long outdated, if
/// somebody removed `member`.
pub(super) fn discard_leftovers(data_dir: &Path) {
    for staging in STAGING_FOLDERS.map(|name| data_dir.join(name)) {
        // Without `member` in it, this is either empty or not kvd's.
        if !member_folder(&staging).exists() {
            let _ = fs::remove_dir(&staging);
        } else if let Err(error) = discard(data_dir, &staging) {
            tracing::warn!("{} is left over and can be deleted: {error}", staging.display());
        }
    }
}

/// `VERSION` goes first, so that a part of the files never passes for all of them.
fn discard(data_dir: &Path, staging: &Path) -> Result<(), DataDirError> {
    layout::check_unused(staging)?;
    builder::remove(&member_folder(staging).join(VERSION))?;
    remove_member_folder(data_dir, &member_folder(staging))?;
    builder::remove(staging)
}

fn remove_member_folder(data_dir: &Path, folder: &Path) -> Result<(), DataDirError> {
    log_dir::remove_linked(&folder.join("wal"), &wal_folder(data_dir))?;
    builder::remove(folder)
}
