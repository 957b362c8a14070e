//! Rules name settings as flags. The users of `kvd init` write them in `kvd.yaml`, so remedies are translated.

use super::Finding;

/// The settings of members that remedies name. Other flags in them are those of commands.
const SETTINGS: [&str; 12] = [
    "advertise-client-urls",
    "auto-compaction-retention",
    "backup-to",
    "client-crl-file",
    "election-timeout",
    "heartbeat-interval",
    "history-bytes",
    "history-exclude",
    "notify",
    "quota-backend-bytes",
    "strict-etcd-quota",
    "wal-dir",
];

/// Turns `--election-timeout=1300` into `"election-timeout: 1300"`, and `--backup-to` into `"backup-to"`.
pub(super) fn name_as_in_config_file(finding: &mut Finding) {
    let before = finding.fix_parts.clone();
    // The other parts are commands.
    for text in finding.fix_parts.iter_mut().step_by(2) {
        *text = text.split_inclusive([' ', ',', ';']).map(as_key).collect();
    }
    if finding.fix_parts != before {
        let where_to = " (settings are in /etc/kvd/kvd.yaml)";
        finding.fix_parts.last_mut().expect("a part has changed").push_str(where_to);
        finding.fix = finding.fix_parts.concat();
    }
}

/// `word` includes the character that ends it.
fn as_key(word: &str) -> String {
    let (flag, end) = word.split_at(word.trim_end_matches([' ', ',', ';']).len());
    let is_setting = |it: &&str| SETTINGS.iter().any(|name| it.split('=').next() == Some(name));
    match flag.strip_prefix("--").filter(is_setting) {
        Some(setting) => format!("\"{}\"{end}", setting.replacen('=', ": ", 1)),
        None => word.to_owned(),
    }
}
