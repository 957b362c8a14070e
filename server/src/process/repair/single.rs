//! The repair of a single member: it drops the damaged end of its WAL, as `kvutl repair` does, if that is short.

use std::io;
use std::os::unix::fs::symlink;

use base::text::{self, Zone};
use store::offline::repair::DamagedLog;
use store::offline::salvage;
use store::snapshot::RESTORE_REVISION_BUMP;

use super::Patient;
use super::remains::Remains;
use crate::auth::devices::CHECK_REVOCATIONS;
use crate::config::Location;
use crate::limits::DROPPED_LOG_BYTES_MAX;
use crate::ops::backup::catalog::Range;

/// A number follows this in the names of old logs in the folder `member`.
const OLD_LOG_PREFIX: &str = "wal.damaged-";

impl Patient<'_> {
    pub(super) fn drop_end_of_log(self, mut log: DamagedLog) -> anyhow::Result<()> {
        let lost_bytes = match log.lost_bytes(&self.dir) {
            Some(bytes) if bytes <= DROPPED_LOG_BYTES_MAX => bytes,
            too_much => return Err(self.refuse(&log, too_much)),
        };
        self.keep_history(&log)?;

        let outcome = if lost_bytes == 0 {
            format!(
                "the WAL was rewritten without the damaged part, and all {} entries are kept",
                log.report.last.index
            )
        } else {
            let remains = self.find_remains(&log);
            log.later_records.clone_from(&remains.certificates);
            self.describe_loss(&log, lost_bytes, &remains)
        };
        // Before the log is touched, so that no crash can leave a loss unreported.
        self.repairs.record_attempt(&self.damage, &outcome);

        self.remove_old_logs()?;
        let wal_dir = self.config.wal_dir.as_deref();
        let link = |number| self.dir.member().join(format!("{OLD_LOG_PREFIX}{number}"));
        if let Some(new_folder) = self.dir.unused_log_folder(wal_dir)? {
            // Both logs are on a disk of their own. The next repair must find the old one, and also the
            // new one if this attempt fails.
            symlink(self.dir.wal().read_link()?, link(1))?;
            symlink(new_folder, link(2))?;
        }
        log.rewrite(&self.dir, wal_dir, &|step| tracing::info!("{step}"))?;
        Ok(self.dir.remove_old_log(&link(2))?)
    }

    /// The state in `log` has all entries that are kept.
    fn describe_loss(&self, log: &DamagedLog, bytes: u64, remains: &Remains<'_>) -> String {
        let revision = log.base.store.revision();
        let time = remains
            .last_kept_ms
            .map(|time_ms| format!(" ({})", text::format_time(time_ms, Zone::Utc)));
        let mut sentences = vec![
            format!(
                "the last {} of the WAL were dropped, so any writes after revision {revision}{} are lost",
                text::humanize_bytes(bytes),
                time.unwrap_or_default()
            ),
            format!("Revisions continue {RESTORE_REVISION_BUMP} later, so that clients notice"),
        ];

        let certificates = remains.valid_certificates(&log.base.store);
        if !certificates.is_empty() {
            sentences.push(format!(
                "These certificates remain valid: {}. {CHECK_REVOCATIONS}",
                certificates.join(", ")
            ));
        }
        if let Some((location, range)) = &remains.newest_backup
            && range.revision > revision
        {
            sentences.push(format!(
                "The backups reach further, to revision {0}; if you have not restored since and want to go \
                 back there, which discards all later writes, run {1} --revision {0}",
                range.revision,
                self.restore_command(location, range)
            ));
        }
        sentences.join(". ")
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

        let remedy = match self.newest_backup(log.identity.cluster_id) {
            Some((location, range)) if range.revision > readable => format!(
                "The backups reach revision {}, so restore them:\n  {}",
                range.revision,
                self.restore_command(location, &range)
            ),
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

    fn restore_command(&self, location: &Location, range: &Range) -> String {
        let location = text::shell_word(location.to_string());
        format!("kvd restore {location} --cluster {:x}{}", range.cluster_id(), self.dir_option())
    }
}
