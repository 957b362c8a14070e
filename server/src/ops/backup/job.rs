//! Makes one backup: copies a snapshot file to the target, checks the copy, and removes old files. Runs
//! on a thread that may wait for disks and servers.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Context;

use super::content::Content;
use super::files::BackupFile;
use super::listing::Listing;
use super::log::pieces::LogFile;
use super::records;
use super::retention::{Retention, Verdict};
use super::targets::{Bucket, Directory, Target};
use crate::config::{BackupConfig, Location};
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
    pub(super) retention: Retention,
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
                let prepare = || directory.prepare(self.identity.member_id, used_bytes);
                prepare().or_else(|_| self.remove_old_log(&directory).and_then(|()| prepare()))?;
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
        let Job { store_handle, snapshots, config, identity, retention, .. } = self;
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
        // Before the backup, so that no reader finds that without its mark.
        let timeline = content.timeline.filter(|_| config.log_interval.is_some());
        let mark = timeline.map(|timeline| {
            let path = timeline.path(&LogFile::mark_of(&file, content.applied));
            let created = target.create_folder(&timeline.folder());
            if let Err(error) = created.and_then(|()| target.put(&path, identity.member_id, &[])) {
                tracing::warn!("the log may not follow the new backup: {error:#}");
            }
            path
        });
        let added = target.add(&file.name(), identity.member_id, &mut content);
        file.bytes = added.inspect_err(|_| drop(remove_all(target, mark.as_slice())))?;
        let shown = format!("{}/{}", config.location, file.name());
        tracing::info!(file = %shown, bytes = file.bytes, "made and checked a backup");
        let (files, removed) = match Listing::read(target, None) {
            Ok(listing) => {
                let Verdict { kept, expired } = retention.apply(&listing, file);
                (kept, remove_all(target, &expired))
            }
            Err(error) => (vec![file], Err(error)),
        };
        Ok(JobResult { mount_point: None, files, removal_error: removed.err() })
    }

    /// Old files are otherwise removed only after a backup, for which a full disk would never have room.
    fn remove_old_log(&self, target: &dyn Target) -> anyhow::Result<()> {
        let Some(timeline) = records::timeline(&self.store_handle.load()).value else {
            return Ok(());
        };
        let listing = Listing::read(target, Some(timeline))?;
        remove_all(target, &self.retention.make_room(&listing, timeline, now()))
    }
}

fn remove_all(target: &dyn Target, paths: &[String]) -> anyhow::Result<()> {
    paths.iter().try_for_each(|path| target.remove(path).with_context(|| path.clone()))
}
