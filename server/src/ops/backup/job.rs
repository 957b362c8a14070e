//! Makes one backup: copies a snapshot file to the target, checks the copy, and removes old backups. Runs
//! on a thread that may wait for disks and servers.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Context;

use super::content::Content;
use super::files::{self, BackupFile};
use super::log::pieces::{Kind, LogFile};
use super::targets::{Bucket, Directory, Target};
use crate::config::{BackupConfig, BackupsKept, Location};
use crate::raft::Identity;
use crate::replica::records::now;
use crate::storage::snapshots::Snapshots;
use crate::storage::store_handle::StoreHandle;

pub(super) struct Job {
    /// Not the store itself, which a snapshot from the leader may replace while the target hangs.
    pub(super) store_handle: Arc<StoreHandle>,
    pub(super) snapshots: Arc<Snapshots>,
    pub(super) config: BackupConfig,
    pub(super) identity: Identity,
    /// The mount point of the directory at the last backup.
    pub(super) mount_point: Option<PathBuf>,
    /// Bytes that stay free on the member's own disk.
    pub(super) reserve: u64,
    /// Number of the newest backups that stay, whatever the options say.
    pub(super) spared: usize,
}

pub(super) struct JobResult {
    /// None for S3.
    pub(super) mount_point: Option<PathBuf>,
    /// The backups of this cluster that are kept, newest first. The first is the new one.
    pub(super) files: Vec<BackupFile>,
    /// Reason why old backups are left.
    pub(super) removal_error: Option<anyhow::Error>,
}

impl Job {
    pub(super) fn run(self) -> anyhow::Result<JobResult> {
        // A target that does not work is found before a snapshot file is written to the member's own disk.
        match self.config.location.clone() {
            Location::Directory(path) => {
                let directory =
                    Directory::new(path).with_reserve(self.snapshots.space(), self.reserve);
                let mount_point = directory.mount_point(self.mount_point.as_deref())?;
                let used_bytes = self.store_handle.load().used_bytes();
                directory.prepare(self.identity.member_id, used_bytes)?;
                Ok(JobResult { mount_point: Some(mount_point), ..self.copy_to(&directory)? })
            }
            Location::S3 { bucket, prefix } => {
                let bucket = Bucket::new(&bucket, &prefix, &self.config.s3)?;
                bucket.prepare(self.identity.cluster_id, now())?;
                self.copy_to(&bucket)
            }
        }
    }

    fn copy_to(self, target: &dyn Target) -> anyhow::Result<JobResult> {
        let Job { store_handle, snapshots, config, identity, spared, .. } = self;
        let snapshot = snapshots.open_current(&store_handle.load())?;
        let snapshot = snapshot.context("the member's own disk has no room for a snapshot file")?;
        // After the snapshot, so that the backup has no change of a later time.
        let time = now();
        let mut content = Content::new(snapshot, config.recipients.as_ref())
            .context("the snapshot file on the member's own disk is damaged")?;
        let mut file = BackupFile {
            cluster_id: identity.cluster_id,
            time,
            revision: content.revision,
            bytes: 0,
            is_encrypted: content.is_encrypted(),
        };
        file.bytes = target.add(&file.name(), identity.member_id, &mut content)?;
        if let Some(timeline) = content.timeline.filter(|_| config.log_interval.is_some()) {
            let mark = LogFile { last: content.applied, kind: Kind::Backup { time } };
            let created = target.create_folder(&timeline.folder());
            if let Err(error) =
                created.and_then(|()| target.put(&timeline.path(&mark), identity.member_id, &[]))
            {
                tracing::warn!("the log may not follow the new backup: {error:#}");
            }
        }
        let shown = format!("{}/{}", config.location, file.name());
        tracing::info!(file = %shown, bytes = file.bytes, "made and checked a backup");
        Ok(remove_old(target, config.keep, spared, file))
    }
}

/// Removes the backups of the cluster that are not kept, and reports the others. Those with a later time
/// or a higher revision than the new one stay and do not count: one of the clocks was wrong, or they are
/// of an earlier cluster with the same ID.
fn remove_old(target: &dyn Target, keep: BackupsKept, spared: usize, new: BackupFile) -> JobResult {
    let mut result = JobResult { mount_point: None, files: Vec::new(), removal_error: None };
    let mut files = target.list().unwrap_or_else(|error| {
        result.removal_error = Some(error);
        Vec::new()
    });
    files.retain(|file| file.cluster_id == new.cluster_id && file.time <= new.time);
    files.retain(|file| file.revision <= new.revision && file.name() != new.name());
    // The list of a server may not have the new object yet.
    files.insert(0, new);
    let kept = files::to_keep(&files, keep);
    for (position, file) in files.into_iter().enumerate() {
        if kept.contains(&position) || position < spared {
            result.files.push(file);
        } else if let Err(error) = target.remove(&file.name()) {
            result.removal_error.get_or_insert(error.context(file.name()));
        }
    }
    result
}
