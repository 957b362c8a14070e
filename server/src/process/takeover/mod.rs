//! Takes over the data of an etcd that was the only member of its cluster.
//!
//! The first start on etcd's data directory converts it, with the same IDs and revisions. etcd's
//! files are kept under another name, from which one command brings them back.

use std::ops::ControlFlow;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::anyhow;
use base::text;
use etcd_data::{Error, SourceData, check_free_space, needed_bytes};
use store::Fatal;
use store::boot::InitProgress;
use store::cluster::{InitialMember, InitialMembers};
use store::datadir::{DataDir, DataDirError, Identity, Replacement, unused_name};

use crate::config::Config;
use crate::stop::PermanentFailure;

/// Interval between two log lines about the progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// Data of etcd that can be taken over.
pub struct EtcdMember {
    data: etcd_data::DataDir,
    cluster: InitialMembers,
}

impl EtcdMember {
    /// Opens the data directory, if it has the data of etcd. Changes nothing.
    ///
    /// # Errors
    /// If that etcd still runs, its cluster has other members, or its data cannot be read.
    pub fn find(config: &Config) -> anyhow::Result<Option<Self>> {
        let path = &config.data_dir;
        if !matches!(DataDir::read_identity(path), Err(DataDirError::Etcd { .. })) {
            return Ok(None);
        }
        let mut peer_urls = config.initial_advertise_peer_urls.clone();
        peer_urls.sort();
        let own = InitialMember { name: config.name.clone(), peer_urls };
        let opened = etcd_data::DataDir::open(path, config.wal_dir.as_deref()).and_then(|data| {
            let cluster = data.cluster_of_one(own)?;
            Ok(Self { data, cluster })
        });
        opened.map(Some).map_err(|error| takeover_error(path, &error))
    }
}

/// Converts the data of etcd in the data directory, if there is any.
///
/// # Errors
/// If the data cannot be taken over. It is not changed then.
pub fn take_over(config: &Config) -> anyhow::Result<()> {
    let path = &config.data_dir;
    if let Some(etcd_files) = Replacement::resume(path)? {
        log_rollback_command(path, &etcd_files);
        return Ok(());
    }
    let Some(EtcdMember { data, cluster }) = EtcdMember::find(config)? else { return Ok(()) };
    tracing::info!(data_dir = %path.display(), "converting the data of etcd");
    let replacement = Replacement::begin(path, config.wal_dir.as_deref())?;
    let builder = replacement.builder();
    let failed = |error: &Error| takeover_error(path, error);
    let source = data.read(&builder.scratch()).map_err(|error| failed(&error))?;
    check_free_space(path, needed_bytes(source.bytes)).map_err(|error| failed(&error))?;
    let mut progress = Progress { total: source.bytes, next: Instant::now() + PROGRESS_INTERVAL };
    let filled =
        etcd_data::fill(builder, &*source.rows, &cluster, &mut |step| progress.report(step));
    let store = filled.map_err(|fatal| failed(&fatal.into()))?;
    let store = store.expect("the progress does not end the work");
    let (keys, revision) = (store.sizes().keys, store.revision());
    // The rows may be in temporary files. The lock keeps etcd from starting.
    let SourceData { rows, lock, .. } = source;
    drop((rows, store));
    let member = *cluster.members.keys().next().expect("the cluster has this member");
    let etcd_files = replacement.finish(Identity { cluster: cluster.cluster_id, member })?;
    drop(lock);
    tracing::info!(keys, revision, "the data of etcd was taken over");
    log_rollback_command(path, &etcd_files);
    Ok(())
}

/// Recipes for etcd copy a backup to that place. And with `--wal-dir`, etcd finds its own log, and starts
/// although the other files are kvd's.
pub fn warn_of_database_of_etcd(data_dir: &DataDir) {
    let database = data_dir.snap().join("db");
    if database.is_file() {
        tracing::warn!(
            "kvd does not read {}. If it is a backup, copying it there restores nothing: use kvd restore or \
             kvutl snapshot restore. If an etcd has written it, disable the service of etcd. Then move it away",
            database.display()
        );
    }
}

fn log_rollback_command(path: &Path, etcd_files: &Path) {
    // The command works in any directory.
    let absolute = |path: &Path| std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let (path, etcd_files) = (&absolute(path), absolute(etcd_files));
    let member = path.join("member");
    let own = unused_name(path, "member.kvd-");
    let [member, own, etcd_files] = [member, own, etcd_files].map(text::shell_word);
    tracing::warn!(
        "etcd's files are in {etcd_files}. To go back to etcd, which does not have what is written from \
         here on, stop kvd and run `mv {member} {own} && mv {etcd_files} {member}`"
    );
}

struct Progress {
    /// Approximate size of the data in bytes.
    total: u64,
    next: Instant,
}

impl Progress {
    fn report(&mut self, step: InitProgress) -> ControlFlow<()> {
        let now = Instant::now();
        if now >= self.next {
            self.next = now + PROGRESS_INTERVAL;
            match step {
                InitProgress::Saved(bytes) => {
                    tracing::info!(bytes, total = self.total, "converting the data of etcd");
                }
                InitProgress::Loading => tracing::info!("verifying the converted data"),
            }
        }
        ControlFlow::Continue(())
    }
}

/// Returns the steps that migrate an etcd cluster of several members. `path` has the data of one.
pub fn cluster_migration_steps(path: &Path) -> String {
    format!(
        "stop all members, run `kvutl migrate --from {} --data-dir <new directory>` on one of the \
         machines, copy the directories that it makes to the others, and start kvd on all \
         (docs/start/kubeadm.md has the commands)",
        text::shell_word(path)
    )
}

/// Returns the error for data that stays as it is. A restart may help if the disk has failed, or
/// etcd still runs.
fn takeover_error(path: &Path, error: &Error) -> anyhow::Error {
    let shown = path.display();
    let why = match error {
        Error::SeveralMembers(count) => format!(
            "{shown} has the data of one of {count} members of an etcd cluster, and etcd and kvd \
             cannot be in one cluster: {}",
            cluster_migration_steps(path)
        ),
        _ => format!("cannot take over the data of etcd in {shown}, which is unchanged: {error}"),
    };
    match error {
        Error::InUse(_) | Error::NoSpace(_) | Error::Files(Fatal::Io { .. }) => anyhow!(why),
        _ => PermanentFailure(why).into(),
    }
}
