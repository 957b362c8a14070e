//! The repair of a single member: it drops the damaged end of its WAL, as `kvutl repair` does, if that is short.

use std::io;

use base::text;
use store::offline::repair::DamagedLog;
use store::offline::salvage;
use store::snapshot::RESTORE_REVISION_BUMP;

use super::Patient;
use crate::config::Location;
use crate::limits::DROPPED_LOG_BYTES_MAX;
use crate::ops::backup::catalog::Catalog;
use crate::ops::backup::listing::Listing;
use crate::ops::backup::targets::{Bucket, Directory, Target};
use crate::replica::records::now;

/// A number follows this in the names of old logs in the folder `member`.
const OLD_LOG_PREFIX: &str = "wal.damaged-";

impl Patient<'_> {
    pub(super) fn drop_end_of_log(self, log: DamagedLog) -> anyhow::Result<()> {
        let outcome = match log.lost_bytes(&self.dir) {
            Some(0) => format!(
                "the WAL was rewritten without the damaged part, and all {} entries are kept",
                log.report.last.index
            ),
            Some(bytes) if bytes <= DROPPED_LOG_BYTES_MAX => self.describe_loss(&log, bytes),
            too_much => return Err(self.refuse(&log, too_much)),
        };
        // First, so that no crash can leave a loss unreported.
        self.repairs.record_attempt(&self.damage, &outcome);

        self.remove_old_logs()?;
        if let Ok(folder) = self.dir.wal().read_link() {
            // The old log stays on its own disk, where the next repair must be able to find it.
            std::os::unix::fs::symlink(
                folder,
                self.dir.member().join(format!("{OLD_LOG_PREFIX}1")),
            )?;
        }
        log.rewrite(&self.dir, self.config.wal_dir.as_deref(), &|step| tracing::info!("{step}"))?;
        Ok(())
    }

    fn describe_loss(&self, log: &DamagedLog, bytes: u64) -> String {
        let backups = match &self.config.backup {
            Some(backup) => format!(", unless the backups in {} have them", backup.location),
            None => String::new(),
        };
        format!(
            "the last {} of the WAL were dropped, so any writes after entry {} are lost{backups}. Revisions \
             continue {RESTORE_REVISION_BUMP} later, so that clients notice",
            text::humanize_bytes(bytes),
            log.report.last.index
        )
    }

    fn remove_old_logs(&self) -> anyhow::Result<()> {
        let entries = self.dir.member().read_dir()?.collect::<io::Result<Vec<_>>>()?;
        for entry in entries {
            if entry.file_name().to_string_lossy().starts_with(OLD_LOG_PREFIX) {
                self.dir.remove_old_log(&entry.path())?;
            }
        }
        Ok(())
    }

    /// Returns the error for a loss that is too large, with the remedy that keeps the most.
    fn refuse(&self, log: &DamagedLog, lost_bytes: Option<u64>) -> anyhow::Error {
        let size = lost_bytes.map_or("an unknown part".to_owned(), text::humanize_bytes);
        let limit = text::humanize_bytes(DROPPED_LOG_BYTES_MAX);
        // What cannot be applied only makes the readable revision lower.
        let _ = salvage::replay_readable(&self.dir, &log.base.store);
        let readable = log.base.store.revision();

        let cluster_id = log.identity.cluster;
        let remedy = match self.newest_backup(cluster_id) {
            Some((location, revision)) if revision > readable => {
                let recover = self.recover_command();
                let options = recover.trim_start_matches("kvd recover");
                format!(
                    "The backups reach revision {revision}, so restore them:\n  \
                     kvd restore {} --cluster {cluster_id:x}{options}",
                    text::shell_word(location.to_string())
                )
            }
            _ => format!(
                "Restore a newer backup if you have one (kvd restore --help), or keep what can be \
                 read:\n  {}",
                self.recover_command()
            ),
        };
        self.give_up(&format!(
            "a repair would drop {size} of the WAL, and --self-repair drops at most {limit}. The data is \
             readable up to revision {readable}. {remedy}"
        ))
    }

    /// Returns this member's backup target, and the highest revision of the cluster there.
    fn newest_backup(&self, cluster_id: u64) -> Option<(&Location, i64)> {
        let backup = self.config.backup.as_ref()?;
        let target: Box<dyn Target> = match &backup.location {
            Location::Directory(path) => Box::new(Directory::new(path.clone())),
            Location::S3 { bucket, prefix } => {
                Box::new(Bucket::new(bucket, prefix, &backup.s3).ok()?)
            }
        };
        let catalog = Catalog::new(&Listing::read(&*target, None).ok()?, now());
        let own = catalog.ranges.iter().filter(|range| range.cluster_id() == cluster_id);
        Some((&backup.location, own.map(|range| range.revision).max()?))
    }
}
