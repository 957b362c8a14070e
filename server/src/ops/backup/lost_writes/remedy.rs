//! The command that restores lost writes on this member's machine.

use base::text::{self, Zone, shell_word};

use crate::config::{BackupConfig, Config, OWN_CONFIG_FILE};
use crate::ops::backup::catalog::{Catalog, Range};
use crate::ops::backup::listing::Listing;

/// The command restores the end of `range`, whatever the cluster adds to the target later.
pub(super) fn restore_command(
    member: &Config,
    backup: &BackupConfig,
    listing: &Listing,
    range: &Range,
) -> String {
    let mut words = vec!["kvd restore".to_owned(), source(backup, listing, range)];

    let is_service = std::env::var_os("NOTIFY_SOCKET").is_some();
    let is_managed = member.join.pki_dir.is_some();
    // `kvd up` and `--foreground` keep the settings beside the data.
    let has_system_settings = is_managed && !member.data_dir.join(OWN_CONFIG_FILE).exists();
    if is_service || has_system_settings {
        words.insert(0, "sudo".to_owned());
    } else {
        words.push("--foreground".to_owned());
    }

    // The restore is sure to find the settings only of a service that `kvd init` or `kvd join` has set up.
    if !is_service || !is_managed {
        let data_dir = std::path::absolute(&member.data_dir);
        words.push(format!(
            "--data-dir {}",
            shell_word(data_dir.as_ref().unwrap_or(&member.data_dir))
        ));
        let s3 = backup.given.iter().filter(|(name, _)| name.starts_with("backup-s3-"));
        words.extend(s3.map(|(name, value)| format!("--{name} {}", shell_word(value))));
    }

    if backup.recipients.is_some() || range.backups.iter().any(|it| it.file.is_encrypted) {
        words.push("--identity KEY_FILE".to_owned());
    }
    words.join(" ")
}

fn source(backup: &BackupConfig, listing: &Listing, range: &Range) -> String {
    if !range.has_log() {
        return shell_word(format!("{}/{}", backup.location, range.first().file.name()));
    }

    let mut catalog = Catalog::new(listing, i64::MAX);
    catalog.ranges.retain(|it| it.cluster_id() == range.cluster_id());
    // An earlier loss may have ended at the same revision.
    let by_revision = catalog.at_revision(range.revision);
    let goal = if by_revision.is_some_and(|(_, chosen)| chosen.end == range.end) {
        format!("--revision {}", range.revision)
    } else {
        format!("--time {}", text::format_time(range.until * 1000, Zone::Utc))
    };
    format!("{} --cluster {:x} {goal}", shell_word(backup.location.to_string()), range.cluster_id())
}
