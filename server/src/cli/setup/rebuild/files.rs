//! Builds the files of the new member beside the old ones, and swaps the two.

use std::fs::{self, File};
use std::io;
use std::ops::ControlFlow;
use std::os::unix::fs::{MetadataExt as _, lchown};
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use store::cluster::InitialMembers;
use store::datadir::{DataDir, DataDirBuilder, Identity, exchange_member, unused_name};
use store::disk::remove_all;
use store::snapshot::WithNewMembership;

use super::installation::Installation;

/// Directory in the data directory in which the new data is built.
const STAGING_DIR: &str = "restoring";

/// Returns the number of keys.
pub(super) fn build(
    installation: &Installation,
    data: &WithNewMembership<'_>,
    cluster: &InitialMembers,
    old: Option<&DataDir>,
) -> anyhow::Result<u64> {
    let staging_dir = installation.data_dir().join(STAGING_DIR);
    remove_all(&staging_dir).with_context(|| format!("cannot remove {}", staging_dir.display()))?;
    let builder = DataDirBuilder::begin(&staging_dir)?;

    // The old log stays where it is, so the old data is complete until the new data replaces it.
    let is_log_disk_missing = old.is_some_and(|old| old.wal().is_symlink() && !old.wal().exists());
    if let Some(dir) = installation.wal_dir().filter(|_| is_log_disk_missing) {
        // If that disk is mounted here later, none of its folders may pass for the new log.
        builder.place_log(&dir.join(format!("kvd-{}", rand::random_range(1_000_000..u32::MAX))))?;
    } else if let Some(dir) = installation.wal_dir() {
        builder.place_log_in_new_folder(dir)?;
    } else if let Some(folder) = old.and_then(|old| old.unused_log_folder().ok()?) {
        builder.place_log(&folder)?;
    }

    let store = etcd_data::fill_from(&builder, data, &mut |_| ControlFlow::Continue(()))?;
    let keys = store.expect("the progress does not end the work").sizes().keys;
    let member = *cluster.members.keys().next().expect("the cluster has this member");
    builder.complete(Identity { cluster_id: cluster.cluster_id, member_id: member })?;

    if let Some(old) = old.filter(|_| rustix::process::geteuid().is_root()) {
        let owner = DataDir::version_file(old.path()).metadata()?;
        for folder in [builder.member(), builder.wal().canonicalize()?] {
            give_to(&owner, &folder)
                .with_context(|| format!("cannot change the owner of {}", folder.display()))?;
        }
    }
    builder.finish()?;
    Ok(keys)
}

/// Gives a file or folder to the owner of another. Does not follow links.
fn give_to(owner: &fs::Metadata, path: &Path) -> io::Result<()> {
    let file = path.symlink_metadata()?;
    if file.is_dir() {
        fs::read_dir(path)?.try_for_each(|entry| give_to(owner, &entry?.path()))?;
    }
    if file.uid() != owner.uid() {
        lchown(path, Some(owner.uid()), Some(owner.gid()))?;
    }
    Ok(())
}

/// Puts the files from [`build`] in place. Returns where the old ones are, if there were any.
pub(super) fn swap(data_dir: &Path, aside_prefix: &str) -> anyhow::Result<Option<PathBuf>> {
    let staging_dir = data_dir.join(STAGING_DIR);
    let new = staging_dir.join("member");
    let member = data_dir.join("member");
    let aside = member.exists().then(|| unused_name(data_dir, aside_prefix));

    let moved = match &aside {
        Some(aside) => exchange_member(&member, &new, aside),
        None => fs::rename(&new, &member),
    };
    moved
        .and_then(|()| File::open(data_dir)?.sync_all())
        .and_then(|()| remove_all(&staging_dir))
        .with_context(|| format!("cannot move the new data to {}", member.display()))?;
    Ok(aside)
}
