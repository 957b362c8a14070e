//! Makes one backup: copies a snapshot file to the target, checks the copy, and removes old backups. Runs
//! on a thread that may wait for disks and servers.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Context;
use store::mvcc::Store;

use super::content::Content;
use super::files::{self, BackupFile};
use super::target::{Bucket, Directory, Target};
use crate::config::{BackupConfig, BackupsKept, Location};
use crate::raft::Identity;
use crate::replica::records::now;
use crate::storage::snapshots::Snapshots;

pub(super) struct Job {
    pub(super) store: Arc<Store>,
    pub(super) snapshots: Arc<Snapshots>,
    pub(super) config: BackupConfig,
    pub(super) identity: Identity,
    /// The mount point of the directory at the last backup.
    pub(super) mount_point: Option<PathBuf>,
}

pub(super) struct Done {
    /// None for S3.
    pub(super) mount_point: Option<PathBuf>,
    /// The backups of this cluster that are kept, newest first.
    pub(super) files: Vec<BackupFile>,
}

impl Job {
    pub(super) fn run(self) -> anyhow::Result<Done> {
        // A target that does not work is found before a snapshot file is written to the member's own disk.
        match self.config.location.clone() {
            Location::Directory(path) => {
                let directory = Directory::new(path);
                let mount_point = directory.mount_point(self.mount_point.as_deref())?;
                directory.prepare(self.identity.member_id, self.store.used_bytes())?;
                Ok(Done { mount_point: Some(mount_point), files: self.copy_to(&directory)? })
            }
            Location::S3 { bucket, prefix } => {
                let bucket = Bucket::new(&bucket, &prefix, &self.config.s3)?;
                bucket.list()?;
                Ok(Done { mount_point: None, files: self.copy_to(&bucket)? })
            }
        }
    }

    fn copy_to(self, target: &dyn Target) -> anyhow::Result<Vec<BackupFile>> {
        let Job { store, snapshots, config, identity, .. } = self;
        let time = now();
        let snapshot = snapshots.open_current(&store)?;
        // The store must not wait for the target when a snapshot from the leader replaces it.
        drop(store);
        let snapshot = snapshot.context("the member's own disk has no room for a snapshot file")?;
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
        let shown = format!("{}/{}", config.location, file.name());
        tracing::info!(file = %shown, bytes = file.bytes, "made and checked a backup");
        remove_old(target, config.keep, file).context("cannot remove old backups")
    }
}

/// Removes the backups of the cluster that are not kept, and returns the others. Those with a later time
/// or a higher revision than the new one stay and do not count: one of the clocks was wrong, or they are
/// of an earlier cluster with the same ID.
fn remove_old(
    target: &dyn Target,
    keep: BackupsKept,
    new: BackupFile,
) -> anyhow::Result<Vec<BackupFile>> {
    let mut files = target.list()?;
    files.retain(|file| file.cluster_id == new.cluster_id && file.time <= new.time);
    files.retain(|file| file.revision <= new.revision);
    let (kept, mut left) = (files::to_keep(&files, keep), Vec::new());
    for (position, file) in files.into_iter().enumerate() {
        match kept.contains(&position) || file.name() == new.name() {
            true => left.push(file),
            false => target.remove(&file.name())?,
        }
    }
    Ok(left)
}
