//! Decides how a member starts, by what its data directory holds. `kvd config check` asks the same question.

use std::path::{Path, PathBuf};

use anyhow::ensure;
use base::text;
use store::datadir::{Contents, DataDirError, markers, member_folder, pki_folder};

use crate::config::{ClusterState, Config, OWN_CONFIG_FILE};
use crate::net::tls::pki;
use crate::ops::join::check_never_started;
use crate::remedy;
use crate::stop::PermanentFailure;
use crate::storage::mounts;

/// Where `kvd init` and `kvd join` put the member of a machine.
pub const SYSTEM_DATA_DIR: &str = "/var/lib/kvd";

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
                check_settings_are_not_lost(config)?;
                Ok(Self::First)
            }
            Contents::Member(_) => {
                check_tls_is_not_lost(config)?;
                Ok(Self::Restart)
            }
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

/// A new system on an old data disk starts the service without any settings.
fn check_settings_are_not_lost(config: &Config) -> anyhow::Result<()> {
    if config.join.pki_dir.is_some() || config.initial_cluster_state == ClusterState::Existing {
        return Ok(());
    }
    let own = std::path::absolute(&config.data_dir)?;
    check_never_started(&pki_folder(&own), &config.name)?;
    let Some(found) = earlier_data_dir(config) else { return Ok(()) };

    if let Ok(Contents::Unfinished(why)) = Contents::of(&found) {
        return Err(why.into());
    }

    let option = format!("--data-dir {}", text::shell_word(&found));
    let remedy = match markers::STARTED.exists(&found) {
        true if found == Path::new(SYSTEM_DATA_DIR) => "run sudo kvd init".to_owned(),
        true => format!("run kvd init --foreground {option}"),
        false => format!(
            "start it with its old settings, including {option}, or run kvd init with that option"
        ),
    };
    Err(PermanentFailure(format!(
        "a member has been set up in {}, but this start lacks its settings, and would create an empty \
         cluster in {}; to bring that member back, {remedy}. For a new cluster, give --data-dir {}",
        found.display(),
        own.display(),
        text::shell_word(&own)
    ))
    .into())
}

/// `kvd init` may have adopted the default directory, which a start without settings finds too.
fn check_tls_is_not_lost(config: &Config) -> anyhow::Result<()> {
    let dir = std::path::absolute(&config.data_dir)?;
    let was_set_up =
        markers::STARTED.exists(&dir) && pki_folder(&dir).join(pki::CA_CERTIFICATE).exists();
    let has_settings =
        config.client_tls.server_key_pair.is_some() || dir.join(OWN_CONFIG_FILE).exists();
    if !was_set_up || has_settings || !has_default_dir(config) {
        return Ok(());
    }
    let dir = text::shell_word(dir);
    Err(PermanentFailure(format!(
        "a member has been set up in {dir}, but this start lacks its settings, and would serve its data \
         without TLS; run kvd init to write them again. To start without TLS, give --data-dir {dir}"
    ))
    .into())
}

fn has_default_dir(config: &Config) -> bool {
    config.data_dir == Path::new(&format!("{}.kvd", config.name))
}

/// For a start without `--data-dir`, returns the directory that lost settings must have named.
fn earlier_data_dir(config: &Config) -> Option<PathBuf> {
    if !has_default_dir(config) {
        return None;
    }
    let has_member = |dir: &PathBuf| match Contents::of(dir) {
        Ok(
            Contents::Member(_)
            | Contents::Damaged(_)
            | Contents::Interrupted(_)
            | Contents::NewerFormat(_),
        ) => true,
        Ok(Contents::Unfinished(DataDirError::UnfinishedCommand { .. })) => true,
        Ok(Contents::Unfinished(_)) => member_folder(dir).exists(),
        Ok(Contents::Empty | Contents::Etcd(_)) | Err(_) => markers::STARTED.exists(dir),
    };

    // The service runs in its data directory, or in the one above it.
    let working_dir = std::env::current_dir().ok()?;
    let system_dir = Path::new(SYSTEM_DATA_DIR);
    let is_service_dir = system_dir
        .ancestors()
        .take(2)
        .any(|dir| dir.canonicalize().is_ok_and(|dir| dir == working_dir));
    if !is_service_dir {
        return has_member(&working_dir).then_some(working_dir);
    }

    let mut candidates = vec![system_dir.to_owned()];
    // The lost settings may have had only a name. A member that has one may well run beside another.
    if config.name == "default" {
        let entries =
            working_dir.read_dir().into_iter().flatten().flatten().map(|entry| entry.path());
        candidates.extend(entries.filter(|dir| dir.extension().is_some_and(|it| it == "kvd")));
    }
    candidates.into_iter().find(has_member)
}

fn damage_error(config: &Config, why: DataDirError) -> anyhow::Error {
    if !why.is_permanent() {
        return why.into();
    }
    let urls = store::cluster::join_urls(&config.initial_advertise_peer_urls);
    let steps = remedy::replace("ID", &config.name, &urls);
    PermanentFailure(format!("{why}. To replace it, {steps}")).into()
}
