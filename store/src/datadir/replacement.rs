//! Replaces the files of etcd in a data directory by those of kvd that were made from them.
//!
//! 1. `member.building` is a data directory of its own, in which kvd's files are built.
//! 2. When it is complete, the folder `member` of etcd gets another name.
//! 3. The folder `member` in `member.building` takes its place.
//!
//! If the power fails before the second step, etcd's files are in their place, and the next start
//! begins again. After it, the next start does the third step ([`Replacement::resume`]).

use std::path::{Path, PathBuf};

use super::layout::{self, ETCD_PREFIX, MEMBER};
use super::{DataDir, DataDirBuilder, DataDirError, Identity, builder, log_dir};

const BUILDING: &str = "member.building";

/// The files of kvd while they are built. If it is dropped before it is finished, it removes them.
#[derive(Debug)]
pub struct Replacement {
    path: PathBuf,
    pub(super) builder: DataDirBuilder,
}

impl Replacement {
    /// Begins to build the files for the data directory `path`. `log` is the directory of etcd's log,
    /// if it has one of its own.
    pub fn begin(path: &Path, log: Option<&Path>) -> Result<Self, DataDirError> {
        let building = path.join(BUILDING);
        layout::check_unused(&building)?;
        log_dir::clear(&building.join(MEMBER).join("wal"))?;
        builder::remove(&building)?;
        let builder = DataDirBuilder::begin(building)?;
        if let Some(log) = log {
            builder.place_log_in_new_folder(log)?;
        }
        Ok(Self { path: path.to_owned(), builder })
    }

    /// Returns the space that [`Self::begin`] frees, because an interrupted replacement takes it.
    pub fn leftover_bytes(path: &Path) -> u64 {
        crate::disk::allocated_bytes(&path.join(BUILDING))
    }

    pub fn builder(&self) -> &DataDirBuilder {
        &self.builder
    }

    /// Puts the built files in the place of etcd's, and returns the new name of those.
    pub fn finish(self, identity: Identity) -> Result<PathBuf, DataDirError> {
        let Self { path, builder } = self;
        builder.complete(identity)?;
        builder.finish()?;
        let aside = layout::unused_name(&path, ETCD_PREFIX);
        layout::rename(&path.join(MEMBER), &aside)?;
        layout::sync(&path)?;
        install(&path)?;
        Ok(aside)
    }

    /// Completes a replacement that was interrupted after etcd's files had their new name, which it
    /// returns. `None` if there is none.
    pub fn resume(path: &Path) -> Result<Option<PathBuf>, DataDirError> {
        let is_renamed = path.join(BUILDING).exists() && !path.join(MEMBER).exists();
        if !is_renamed || !matches!(DataDir::read_identity(&path.join(BUILDING)), Ok(Some(_))) {
            return Ok(None);
        }
        install(path)?;
        let named = (1_u64..).map(|number| path.join(format!("{ETCD_PREFIX}{number}")));
        Ok(named.take_while(|path| path.exists()).last())
    }
}

fn install(path: &Path) -> Result<(), DataDirError> {
    let building = path.join(BUILDING);
    layout::rename(&building.join(MEMBER), &path.join(MEMBER))?;
    layout::sync(path)?;
    builder::remove(&building)
}
