//! What each setup command makes of the contents of the data directory.

use std::path::Path;

use anyhow::bail;
use store::datadir::{Contents, Identity, Replacement};

use super::arguments::{Arguments, Command};

/// The contents with which a command goes ahead.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OwnData {
    None,
    /// Left by an interrupted command, and of no value. Only for a command that brings new data.
    Unfinished,
    /// A member whose IDs are lost. Only for a command that replaces it.
    Damaged,
    Member(Identity),
}

impl OwnData {
    /// Finishes an interrupted replacement first, unless the command only checks.
    pub(super) fn examine(arguments: &Arguments, dir: &Path) -> anyhow::Result<Self> {
        let joins = arguments.command == Command::Join;
        match Contents::of(dir)? {
            Contents::Empty => Ok(Self::None),
            Contents::Member(identity) => Ok(Self::Member(identity)),
            Contents::Damaged(_) if joins || arguments.rebuilds() => Ok(Self::Damaged),
            Contents::Unfinished(_) if joins || arguments.backup.is_some() => Ok(Self::Unfinished),
            Contents::Interrupted(_) if !arguments.only_checks => {
                Replacement::resume(dir)?;
                Self::examine(arguments, dir)
            }
            Contents::Etcd(_) => bail!(
                "{} contains etcd's data; start kvd on it once, which converts it, and repeat this \
                 command",
                dir.display()
            ),
            Contents::Damaged(why)
            | Contents::Unfinished(why)
            | Contents::Interrupted(why)
            | Contents::NewerFormat(why) => Err(why.into()),
        }
    }

    /// True if a member has run here.
    pub(super) fn exists(self) -> bool {
        matches!(self, Self::Member(_) | Self::Damaged)
    }

    pub(super) fn identity(self) -> Option<Identity> {
        match self {
            Self::Member(identity) => Some(identity),
            Self::None | Self::Unfinished | Self::Damaged => None,
        }
    }
}
