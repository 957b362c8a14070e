//! Rules about the size of the data, and about disks.

use std::collections::BTreeSet;

use base::suggest::kvctl_at;
use base::text::{self, humanize_bytes};

use super::remedy::{OR, on};
use super::{Finding, Severity, Topic, old_copies};
use crate::health::{Disk, Member, MemberAnswer, Survey};

/// Used percentage of the quota from which on there is a warning.
const QUOTA_PERCENT: i64 = 80;
/// Percentage of the quota that old versions of keys take from which on there is a warning. A
/// cluster that is compacted every few minutes stays below it.
const HISTORY_PERCENT: i64 = 25;
/// Quota for the comparison if there is none: etcd's default.
const DEFAULT_QUOTA_BYTES: i64 = 2 << 30;
/// Limit for the 99th percentile of fsync times, in seconds. It is the heartbeat interval: a leader
/// of etcd with a slower disk loses its leadership.
pub const FSYNC_S_MAX: f64 = 0.1;
/// Seconds from which a stall counts as a hung disk. Those of a working SD card are shorter.
const HUNG_SECONDS: f64 = 10.0;
/// Used share of a card's endurance, and days that the rest lasts, at which there is a warning.
const WORN_SHARE: f64 = 0.8;
const WORN_DAYS_LEFT: f64 = 90.0;
/// Free space below which there is a warning, as a multiple of the reserve. The member's log warns
/// at the same limit.
const DISK_LOW_RESERVES: f64 = 2.0;
/// Text in the status of a member that rejects writes because its disk is nearly full.
const DISK_FULL: &str = "disk is nearly full";
/// Unused bytes of etcd's file from which on a defragmentation is advised, if they are also half of
/// the file.
const UNUSED_BYTES: i64 = 64 << 20;

pub(super) fn alarms(survey: &Survey) -> Vec<Finding> {
    let Some(revision) = survey.answers().map(|answer| answer.header.revision).max() else {
        return Vec::new();
    };
    survey.alarms().into_iter().map(|alarm| alarm_finding(survey, alarm, revision)).collect()
}

impl Survey {
    /// Returns the alarms, which each member reports in its status: `memberID:7 alarm:NOSPACE`.
    pub fn alarms(&self) -> Vec<&str> {
        let errors = self.answers().flat_map(|answer| &answer.status.errors);
        let alarms: BTreeSet<&str> =
            errors.map(|error| error.trim()).filter(|error| error.contains("alarm:")).collect();
        alarms.into_iter().collect()
    }

    pub fn is_quota_nearly_full(&self) -> bool {
        self.answers().any(|answer| answer.quota_percent() >= Some(QUOTA_PERCENT))
            || self.alarms().iter().any(|alarm| alarm.contains("NOSPACE"))
    }

    /// Appends the largest prefix to a sentence about the quota, if it is known.
    fn with_largest_prefix(&self, sentence: &str) -> String {
        let Some((prefix, bytes)) = &self.largest_prefix else { return sentence.to_owned() };
        let size = humanize_bytes(*bytes);
        format!("{sentence}; the largest prefix is {prefix}, with {size} including old versions")
    }
}

fn alarm_finding(survey: &Survey, alarm: &str, revision: i64) -> Finding {
    let (member, kind) = alarm.split_once("alarm:").unwrap_or(("", alarm));
    let id: u64 = member.trim().trim_start_matches("memberID:").parse().unwrap_or(0);
    let member = survey.members.iter().find(|member| member.id == id);
    let title = member.map_or_else(|| "a member".to_owned(), Member::title);
    let (what, why, fix) = match kind {
        "NOSPACE" if survey.service_name() == "etcd" => (
            format!("NOSPACE: {title} has reached its quota"),
            survey.with_largest_prefix("the whole cluster rejects puts"),
            format!(
                "\0kvctl compaction {revision} && kvctl defrag --cluster && kvctl alarm disarm\0; or restart \
                 the members with a larger --quota-backend-bytes first"
            ),
        ),
        // A restored snapshot has the alarms of the old cluster. A member disarms only the alarms
        // of members.
        "NOSPACE" if member.is_none() => (
            format!("NOSPACE: the alarm is for {id:x}, which is not a member"),
            "the whole cluster rejects puts, and this alarm does not end by itself".to_owned(),
            "\0kvctl alarm disarm\0".to_owned(),
        ),
        "NOSPACE" => (
            format!("NOSPACE: {title} has reached its quota"),
            survey.with_largest_prefix("the whole cluster rejects puts"),
            format!(
                "\0kvctl compaction {revision}\0; if that is not enough, delete keys first, or restart \
                 the members with a larger --quota-backend-bytes; the alarm ends by itself below \
                 90 % of the quota; with --strict-etcd-quota, end it with \0kvctl alarm disarm\0"
            ),
        ),
        "CORRUPT" if id == 0 => (
            "CORRUPT: the members' data differ, and no majority agrees".to_owned(),
            "members return different data for the same keys".to_owned(),
            "'\0kvctl endpoint hashkv --cluster\0' shows the differences: restore the cluster from a \
             backup, or from a snapshot of the member that has the right data, and then run \
             '\0kvctl alarm disarm\0'"
                .to_owned(),
        ),
        "CORRUPT" => (
            format!("CORRUPT: the data of {title} differ from the others'"),
            "members return different data for the same keys".to_owned(),
            corruption_fix(survey, member),
        ),
        other => (
            format!("the alarm {other} of {title}"),
            "this version of kvctl does not know this alarm".to_owned(),
            "see the member's log; then \0kvctl alarm disarm\0".to_owned(),
        ),
    };
    let topic = if kind == "NOSPACE" { "quota" } else { "alarm" };
    Finding::new(Severity::Urgent, what, why, fix).notify(topic, None)
}

/// Returns the remedy for the alarm CORRUPT of a member. `member` is `None` if it was removed.
fn corruption_fix(survey: &Survey, member: Option<&Member>) -> String {
    match member {
        Some(member) => format!(
            "'\0kvctl endpoint hashkv --cluster\0' shows which member differs; replace it: \
             {}; then \0kvctl alarm disarm\0",
            super::steps::replacement(survey, member)
        ),
        None => {
            "that member is not in the cluster; if '\0kvctl endpoint hashkv --cluster\0' shows \
                 equal hashes: \0kvctl alarm disarm\0"
                .to_owned()
        }
    }
}

impl MemberAnswer {
    /// Bytes that count against the quota: etcd's file, or kvd's data. If the server is not known,
    /// the smaller of both.
    pub fn counted_bytes(&self) -> i64 {
        match &self.metrics {
            Ok(metrics) if !metrics.is_kvd => self.status.db_size,
            _ => self.status.db_size_in_use,
        }
    }

    /// Disk of the data directory. `None` if the metrics do not have it.
    pub fn disk(&self) -> Option<Disk> {
        self.metrics.as_ref().ok()?.disk
    }

    /// Used percentage of the quota. `None` without a quota, and for older servers, which do not
    /// report it.
    pub fn quota_percent(&self) -> Option<i64> {
        let quota = self.status.db_size_quota;
        (quota > 0).then(|| self.counted_bytes().saturating_mul(100) / quota)
    }
}

pub(super) fn quota(survey: &Survey) -> Vec<Finding> {
    let used = survey.answering().filter_map(|of| Some((of, of.1.quota_percent()?)));
    let Some(((member, answer), percent)) = used.max_by_key(|(_, percent)| *percent) else {
        return Vec::new();
    };
    // The alarm is a finding of its own.
    if percent < QUOTA_PERCENT || survey.alarms().iter().any(|alarm| alarm.contains("NOSPACE")) {
        return Vec::new();
    }
    let size = |bytes: i64| humanize_bytes(bytes.cast_unsigned());
    let status = &answer.status;
    let what = format!(
        "{percent} % of the quota is used: {} of {} at {}",
        size(answer.counted_bytes()),
        size(status.db_size_quota),
        member.title()
    );
    let revision = answer.header.revision;
    let larger = "or restart the members with a larger --quota-backend-bytes";
    let is_unused =
        status.db_size_in_use.saturating_mul(100) / status.db_size_quota < QUOTA_PERCENT;
    let fix = match survey.service_name() {
        "etcd" if is_unused => format!("\0kvctl defrag --cluster\0; {larger}"),
        "etcd" => format!("\0kvctl compaction {revision} && kvctl defrag --cluster\0; {larger}"),
        _ => format!("\0kvctl compaction {revision}\0, or delete keys; {larger}"),
    };
    let why =
        survey.with_largest_prefix("when the quota is reached, the whole cluster rejects puts");
    vec![Finding::new(Severity::Warning, what, why, fix).notify("quota", None)]
}

pub(super) const SHRINK_JOURNAL: &str = "journalctl --vacuum-size=50M";

/// Finds data directories whose disk is full, or nearly full.
pub(super) fn full_disks(survey: &Survey) -> Vec<Finding> {
    let to_finding = |(member, answer): (&Member, &MemberAnswer)| {
        let disk = answer.disk();
        let is_full = answer.status.errors.iter().any(|error| error.contains(DISK_FULL));
        let is_low = disk.is_some_and(|disk| disk.free < DISK_LOW_RESERVES * disk.reserve);
        let size = |bytes: f64| humanize_bytes(bytes as u64);
        let free = disk.map_or_else(String::new, |disk| format!(": {} are free", size(disk.free)));
        let title = member.title();
        let revision = answer.header.revision;
        let (severity, what, why) = match (is_full, disk) {
            (true, _) => (
                Severity::Urgent,
                format!("the disk of {title} is full{free}"),
                "it rejects writes that grow the data, and cannot lead".to_owned(),
            ),
            (false, Some(disk)) if is_low => (
                Severity::Warning,
                format!("the disk of {title} is nearly full{free}"),
                format!("below {} it rejects writes that grow the data", size(disk.reserve)),
            ),
            _ => return None,
        };
        let mut fix = format!(
            "free some space, for example with {}; {OR}or \0kvctl compaction {revision}\0, or delete keys",
            on(&title, SHRINK_JOURNAL)
        );
        if let Some(first) = old_copies::make_room(survey, member, answer) {
            fix = format!("{first}. {OR}Otherwise, {fix}");
        }
        Some(Finding::new(severity, what, why, fix).notify("disk-space", Some(member)))
    };
    survey.answering().filter_map(to_finding).collect()
}

/// Finds disks that have stopped. Nothing else shows them, because their members go on serving from memory.
pub(super) fn hung_disks(survey: &Survey) -> Vec<Finding> {
    let to_finding = |(member, answer): (&Member, &MemberAnswer)| {
        let stall = answer.metrics.as_ref().ok()?.stall;
        let title = member.title();
        let what =
            format!("the disk of {title} hangs: it has synced nothing for {stall:.0} seconds");
        let why = "this member confirms no writes, so it counts as failed even while it answers";
        let fix = format!(
            "look for I/O errors with {}, and restart that machine before you stop any other; \
             if it happens again, replace the card",
            on(&title, "journalctl --dmesg")
        );
        let finding = Finding::new(Severity::Warning, what, why, fix);
        (stall >= HUNG_SECONDS).then(|| finding.notify("hung-disk", Some(member)))
    };
    survey.answering().filter_map(to_finding).collect()
}

pub(super) fn slow_disks(survey: &Survey) -> Vec<Finding> {
    let to_finding = |(member, answer): (&Member, &MemberAnswer)| {
        let p99 = answer.fsync_p99().ok().filter(|p99| *p99 > FSYNC_S_MAX)?;
        let what = format!(
            "slow disk: high 99th percentile of the log's fsync time at {} ({:.0} ms)",
            member.title(),
            p99 * 1000.0
        );
        let why =
            "every write waits for the disks of a majority, and a slow leader may be replaced";
        let fix = format!(
            "find other processes that write to that disk (iotop), or measure it with {}; an SSD \
             instead of an SD card helps most",
            on(&member.title(), "kvutl disk-test <DIR>")
        );
        Some(Finding::new(Severity::Warning, what, why, fix).notify(Topic::SLOW_DISK, Some(member)))
    };
    survey.answering().filter_map(to_finding).collect()
}

/// Finds cards near the end of the endurance in their `--card-tbw`.
pub(super) fn worn_disks(survey: &Survey) -> Vec<Finding> {
    let to_finding = |(member, answer): (&Member, &MemberAnswer)| {
        let (wear, title) = (answer.wear()?, member.title());
        let is_worn = wear.written >= WORN_SHARE * wear.endurance?
            || wear.days_left().is_some_and(|days| days < WORN_DAYS_LEFT);
        let what = format!("the card of {title} is wearing out: {wear}");
        let why = "a worn card becomes slow or read-only, or loses data";
        let commands = super::steps::card_change(survey, member);
        let fix = format!("'\0kvctl top\0' shows what is written; for a new card: {commands}");
        let finding = Finding::new(Severity::Warning, what, why, fix);
        is_worn.then(|| finding.notify("wear", Some(member)))
    };
    survey.answering().filter_map(to_finding).collect()
}

pub(super) fn logs_on_btrfs(survey: &Survey) -> Vec<Finding> {
    let to_finding = |(member, answer): (&Member, &MemberAnswer)| {
        let what = format!("the log of {} is on btrfs", member.title());
        let why = "btrfs writes about 75 KB for each sync, ext4 and xfs about 1 KB; that wears out \
                   an SD card";
        let fix = "restart the member with --wal-dir DIR, where DIR is on ext4 or xfs; it prints \
                   the command that moves the log";
        let is_on_btrfs = answer.metrics.as_ref().ok()?.is_log_on_btrfs;
        is_on_btrfs.then(|| Finding::new(Severity::Advice, what, why, fix))
    };
    survey.answering().filter_map(to_finding).collect()
}

/// Finds members of etcd with much unused space in their file. Only etcd keeps such space until it
/// is defragmented.
pub(super) fn fragmented(survey: &Survey) -> Vec<Finding> {
    let fragmented_members = survey.answering().filter(|(_, answer)| {
        let unused = answer.status.db_size - answer.status.db_size_in_use;
        let is_etcd = answer.metrics.as_ref().is_ok_and(|metrics| !metrics.is_kvd);
        is_etcd && unused >= UNUSED_BYTES && unused >= answer.status.db_size / 2
    });
    let to_finding = |(member, answer): (&Member, &MemberAnswer)| {
        let size = |bytes: i64| humanize_bytes(bytes.cast_unsigned());
        let status = &answer.status;
        let what = format!(
            "{} uses only {} of its database file of {}",
            member.title(),
            size(status.db_size_in_use),
            size(status.db_size)
        );
        let why = "the whole file counts towards the quota, and is part of each snapshot";
        let fix = format!(
            "\0={}\0 (the member does not respond meanwhile)",
            kvctl_at(&answer.endpoint, "defrag")
        );
        Finding::new(Severity::Advice, what, why, fix)
    };
    fragmented_members.map(to_finding).collect()
}

/// Old versions of keys count against the quota until a compaction removes them.
pub(super) fn uncompacted(survey: &Survey) -> Vec<Finding> {
    let shares = survey.answering().filter_map(|(member, answer)| {
        let history_bytes = answer.metrics.as_ref().ok()?.history_bytes?;
        let quota = match answer.status.db_size_quota {
            ..=0 => DEFAULT_QUOTA_BYTES,
            quota => quota,
        };
        Some((history_bytes.saturating_mul(100) / quota, history_bytes, member, answer))
    });
    let Some((percent, history_bytes, member, answer)) = shares.max_by_key(|share| share.0) else {
        return Vec::new();
    };
    if percent < HISTORY_PERCENT {
        return Vec::new();
    }
    let what = format!(
        "old versions of keys take {percent} % of the quota: {} at {}",
        humanize_bytes(history_bytes.cast_unsigned()),
        member.title()
    );
    let why = "they grow with every write until a compaction removes them";
    let fix = format!(
        "\0kvctl compaction {}\0; Kubernetes compacts by itself; for other clients, restart the members with \
         --auto-compaction-retention=1h",
        answer.header.revision
    );
    vec![Finding::new(Severity::Warning, what, why, fix)]
}

pub(super) fn short_history(survey: &Survey) -> Vec<Finding> {
    let Some((seconds, true)) = survey.longest_history() else { return Vec::new() };
    let reach = text::humanize_duration(seconds as u64);
    let mut what = format!("the history is full, and goes back only {reach}");
    if let Some(prefix) = &survey.busiest_prefix {
        what += &format!("; the largest share of its newest changes is below {prefix}");
    }
    let why = "older mistakes cannot be undone without a backup";
    let fix = "add the busiest keys to --history-exclude, or raise --history-bytes";
    vec![Finding::new(Severity::Advice, what, why, fix)]
}
