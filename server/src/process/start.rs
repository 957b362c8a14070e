//! Decides how a member starts, by what its data directory holds. `kvd config check` asks the same question.

use std::path::Path;

use anyhow::ensure;
use store::datadir::{Contents, DataDirError};

use crate::config::Config;
use crate::remedy;
use crate::stop::PermanentFailure;
use crate::storage::mounts;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Start {
    /// The member has no data, and founds or joins a cluster.
    First,
    Restart,
    Takeover,
    /// A replacement has to be finished before anything can be decided.
    Resume,
}

impl Start {
    /// Changes nothing.
    pub fn decide(config: &Config) -> anyhow::Result<Self> {
        // Without its disk, the directory says nothing about the member.
        mounts::check(&config.data_dir, config.wal_dir.as_deref())?;

        match Contents::of(&config.data_dir)? {
            Contents::Empty => {
                check_certificates_exist(config)?;
                Ok(Self::First)
            }
            Contents::Member(_) => Ok(Self::Restart),
            Contents::Etcd(_) => Ok(Self::Takeover),
            Contents::Interrupted(_) => Ok(Self::Resume),
            Contents::Damaged(why) => Err(damage_error(config, why)),
            Contents::Unfinished(why) | Contents::NewerFormat(why) => Err(why.into()),
        }
    }
}

/// Not every disk is in /etc/fstab. The setup commands create the certificates before the first start.
fn check_certificates_exist(config: &Config) -> anyhow::Result<()> {
    let is_gone = |dir: &Path| matches!(dir.try_exists(), Ok(false));
    ensure!(
        !config.join.pki_dir.as_deref().is_some_and(is_gone),
        "the data and the certificates of this member are missing from {}; mount its disk. If the disk \
         is lost, replace the member (docs/operate/machines.md)",
        config.data_dir.display()
    );
    Ok(())
}

fn damage_error(config: &Config, why: DataDirError) -> anyhow::Error {
    if !why.is_permanent() {
        return why.into();
    }
    let urls = store::cluster::join_urls(&config.initial_advertise_peer_urls);
    let steps = remedy::replace("ID", &config.name, &urls);
    PermanentFailure(format!("{why}. To replace it, {steps}")).into()
}
