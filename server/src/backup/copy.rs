//! Makes one backup: copies a snapshot file into the directory, checks the copy, and removes old backups.
//! Runs on a thread that may wait for disks.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, ensure};
use prost::Message as _;
use proto::KeyValue;
use rustix::fs::{Advice, fadvise, statvfs};
use store::mvcc::Store;
use store::snapshot::{Checksum, Snapshot};
use text::humanize_bytes;

use super::files::{self, BackupFile};
use super::mounts;
use crate::config::BackupConfig;
use crate::raft::Identity;
use crate::replica::records::now;
use crate::storage::snapshots::{SnapshotReader, Snapshots};

/// Bytes after which the copy is synced, so that it fills neither the memory nor the queue of a disk.
const SYNC_BYTES: u64 = 4 << 20;

pub(super) struct Job {
    pub(super) store: Arc<Store>,
    pub(super) snapshots: Arc<Snapshots>,
    pub(super) config: BackupConfig,
    pub(super) identity: Identity,
    /// The mount point of the directory at the last backup.
    pub(super) mount_point: Option<PathBuf>,
}

pub(super) struct Done {
    pub(super) mount_point: PathBuf,
    /// The backups of this cluster that are kept, newest first.
    pub(super) files: Vec<BackupFile>,
}

impl Job {
    pub(super) fn run(self) -> anyhow::Result<Done> {
        let Job { store, snapshots, config, identity, mount_point } = self;
        let Identity { cluster_id, member_id } = identity;
        let directory = &config.directory;
        let fstab = fs::read_to_string("/etc/fstab").unwrap_or_default();
        let mount_point = mounts::check(directory, mount_point.as_deref(), &fstab)?;
        // Named by the member, because several may share the directory. A crash may have left one.
        let unfinished = directory.join(format!("kvd-{member_id:x}.unfinished"));
        let _ = fs::remove_file(&unfinished);
        // Before the snapshot file is written to the member's own disk.
        check_room(directory, store.used_bytes())?;
        let time = now();
        let snapshot = snapshots.open_current(&store)?;
        // The store must not wait for the directory when a snapshot from the leader replaces it.
        drop(store);
        let snapshot = snapshot.context("the member's own disk has no room for a snapshot file")?;
        let bytes = snapshot.bytes;
        let finish = || {
            check_room(directory, bytes)?;
            copy(snapshot, &unfinished).context("cannot write the file")?;
            let revision =
                check(&unfinished).context("the disk returns other data than was written")?;
            let file = BackupFile { cluster_id, time, revision, bytes };
            fs::rename(&unfinished, directory.join(file.name()))
                .context("cannot rename the file")?;
            File::open(directory)
                .and_then(|it| it.sync_all())
                .context("cannot sync the directory")?;
            anyhow::Ok(file)
        };
        // Frees the space. An error here matters less than the first one.
        let file = finish().inspect_err(|_| drop(fs::remove_file(&unfinished)))?;
        tracing::info!(file = %directory.join(file.name()).display(), bytes, "made and checked a backup");
        let files = remove_old(&config, file).context("cannot remove old backups")?;
        Ok(Done { mount_point, files })
    }
}

fn check_room(directory: &Path, bytes: u64) -> anyhow::Result<()> {
    let disk = statvfs(directory).context("cannot read the free space")?;
    let free = disk.f_bavail.saturating_mul(disk.f_frsize);
    ensure!(
        free >= bytes,
        "its disk is full: {} are free, and a backup has {}; free some space, or keep fewer backups",
        humanize_bytes(free),
        humanize_bytes(bytes)
    );
    Ok(())
}

fn copy(mut snapshot: SnapshotReader, path: &Path) -> io::Result<()> {
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
    while io::copy(&mut snapshot.file.by_ref().take(SYNC_BYTES), &mut file)? > 0 {
        file.sync_data()?;
    }
    // The check then reads the disk, and not the kernel's cache.
    Ok(fadvise(&file, 0, None, Advice::DontNeed)?)
}

/// Compares the checksum of a snapshot file, and decodes each row. Returns its revision.
fn check(path: &Path) -> anyhow::Result<i64> {
    let snapshot = Snapshot::open(path, Checksum::Verify)?;
    let mut changes = snapshot.changes()?;
    while let Some(change) = changes.next()? {
        KeyValue::decode(change.value).with_context(|| format!("revision {}", change.revision))?;
    }
    Ok(snapshot.revision()?)
}

/// Removes the backups of the cluster that are not kept, and returns the others. Those with a later time
/// or a higher revision than the new one stay and do not count: one of the clocks was wrong, or they are
/// of an earlier cluster with the same ID.
fn remove_old(config: &BackupConfig, new: BackupFile) -> io::Result<Vec<BackupFile>> {
    let mut files = files::list(&config.directory)?;
    files.retain(|file| file.cluster_id == new.cluster_id && file.time <= new.time);
    files.retain(|file| file.revision <= new.revision);
    let (kept, mut left) = (files::to_keep(&files, config.keep), Vec::new());
    for (position, file) in files.into_iter().enumerate() {
        match kept.contains(&position) || file.name() == new.name() {
            true => left.push(file),
            false => fs::remove_file(config.directory.join(file.name()))?,
        }
    }
    Ok(left)
}
