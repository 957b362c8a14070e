//! The texts that `kvctl status` and the status page show about a cluster and its members.

use std::fmt;

use base::text::{day, humanize_bytes, humanize_duration, printable};

use crate::health::{Member, MemberAnswer, Survey, Wear};

/// The titles of [`Survey::cells`].
pub const COLUMNS: [&str; 11] = [
    "NAME",
    "ROLE",
    "VERSION",
    "LAG",
    "LIVE",
    "FILE",
    "QUOTA",
    "FSYNC P99",
    "CERT ENDS",
    "DISK FREE",
    "KVD",
];

impl Survey {
    pub fn headline(&self) -> String {
        let Some(header) = self.answers().map(|answer| answer.header).max_by_key(|of| of.revision)
        else {
            return "no member answers".to_owned();
        };
        let answering = self.answers().count() + self.without_report.len();
        let leader = match self.leader() {
            Some(leader) => format!("{} leads", leader.title()),
            None if self.is_serving => "the leader is not known".to_owned(),
            None => "there is no leader".to_owned(),
        };
        let (cluster, revision, all) = (header.cluster_id, header.revision, self.members.len());
        format!(
            "cluster {cluster:x}: {answering} of {all} members answer, {leader}, revision {revision}"
        )
    }

    pub fn role(&self, member: &Member) -> &'static str {
        match &member.answer {
            _ if member.name.is_empty() => "new",
            Err(_) if self.out_of_reach.contains(&member.id) => "out of reach",
            Err(_) if self.is_running(member) => "runs an older kvd",
            // Scripts read this word.
            Err(_) => "silent",
            Ok(answer) if answer.status.leader == member.id => "leader",
            Ok(_) if self.is_standby(member) => "standby",
            Ok(_) if member.is_learner => "learner",
            Ok(answer) if answer.status.leader == 0 => "no leader",
            Ok(_) => "follower",
        }
    }

    /// Returns a member's values for [`COLUMNS`]: only the first two if it does not answer.
    pub fn cells(&self, member: &Member) -> Vec<String> {
        let mut cells = vec![member.title(), self.role(member).to_owned()];
        let Ok(answer) = &member.answer else { return cells };
        let size = |bytes: i64| humanize_bytes(bytes.cast_unsigned());
        let status = &answer.status;
        let none = || "-".to_owned();
        let quota = |percent| format!("{percent}% of {}", size(status.db_size_quota));
        let milliseconds = |seconds: f64| format!("{:.1} ms", seconds * 1000.0);
        cells.extend([
            printable(&status.version),
            (self.applied() - status.raft_applied_index).to_string(),
            size(status.db_size_in_use),
            size(status.db_size),
            answer.quota_percent().map_or_else(none, quota),
            answer.fsync_p99().map_or_else(|_| none(), milliseconds),
            answer.certificate.as_ref().map_or_else(none, |certificate| day(certificate.ends)),
            answer.disk().map_or_else(none, |disk| humanize_bytes(disk.free as u64)),
            answer.kvd_version().map_or_else(none, printable),
        ]);
        cells
    }

    /// Describes the age of the newest checked backup. `None` if no backups are scheduled.
    pub fn last_backup(&self) -> Option<String> {
        let all = self.answers().filter_map(|answer| Some(&answer.metrics.as_ref().ok()?.backups));
        let scheduled: Vec<_> = all.filter(|backups| backups.interval.is_some()).collect();
        match scheduled.iter().filter_map(|backups| backups.age).min_by(f64::total_cmp) {
            Some(age) => Some(format!("{} ago", humanize_duration(age as u64))),
            None => (!scheduled.is_empty()).then(|| "none yet".to_owned()),
        }
    }

    /// Describes how far back the longest history goes. `None` if no member has one.
    pub fn history_reach(&self) -> Option<String> {
        Some(format!("the last {}", humanize_duration(self.longest_history()?.0 as u64)))
    }

    /// Returns its seconds, and true if its size limits it.
    pub fn longest_history(&self) -> Option<(f64, bool)> {
        let all = self.answers().filter_map(|answer| answer.metrics.as_ref().ok());
        let reaches = all.filter_map(|it| Some((it.history_reach?, it.is_history_full)));
        reaches.max_by(|a, b| a.0.total_cmp(&b.0))
    }

    /// Describes how far back the best target can restore any second. `None` if no WAL follows the backups.
    pub fn restorable(&self) -> Option<String> {
        let all = self.answers().filter_map(|it| it.metrics.as_ref().ok()?.backups.restorable);
        let seconds = all.max_by(f64::total_cmp)?;
        Some(format!("any second of the last {}", humanize_duration(seconds as u64)))
    }
}

impl MemberAnswer {
    /// 99th percentile of the log's fsync time in seconds.
    ///
    /// # Errors
    /// The reason why it is not known.
    pub fn fsync_p99(&self) -> Result<f64, String> {
        let metrics = self.metrics.as_ref().map_err(Clone::clone)?;
        let is_recent = metrics.recent_elections.is_some();
        let period = if is_recent { "in the last five minutes" } else { "since the start" };
        metrics.fsync_p99.ok_or_else(|| format!("too few writes {period}"))
    }

    pub fn kvd_version(&self) -> Option<String> {
        self.metrics.as_ref().ok()?.kvd_version.clone()
    }

    pub fn wear(&self) -> Option<Wear> {
        self.metrics.as_ref().ok()?.wear
    }
}

impl fmt::Display for Wear {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} written", humanize_bytes(self.written as u64))?;
        if let Some(per_day) = self.per_day {
            write!(out, ", {} a day", humanize_bytes(per_day as u64))?;
        }
        let Some(endurance) = self.endurance else { return Ok(()) };
        let percent = self.written / endurance * 100.0;
        write!(out, "; {percent:.0} % of {} are used", humanize_bytes(endurance as u64))?;
        match self.days_left() {
            Some(36_500.0..) => write!(out, ", the rest lasts more than 100 years"),
            Some(days @ 730.0..) => write!(out, ", the rest lasts {:.0} years", days / 365.0),
            Some(days @ 2.0..) => write!(out, ", the rest lasts {days:.0} days"),
            _ => Ok(()),
        }
    }
}
