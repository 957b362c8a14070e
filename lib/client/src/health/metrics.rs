//! Data of a member that only its metrics page has.

use serde::{Deserialize, Serialize};

use crate::health::{AwaitedMachine, LostWrites, Repairs, Sighting, Successor};

/// Number of fsyncs since the start that a meaningful percentile needs.
const FSYNCS_MIN: f64 = 100.0;
/// A percentile ignores so many of the slowest fsyncs, because every SD card stalls now and then.
const OUTLIERS: f64 = 4.0;

#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default)]
pub struct MemberMetrics {
    /// True if there are metrics of kvd's own, which an etcd does not have.
    pub is_kvd: bool,
    /// `None` for an etcd, and for a kvd that does not report its version.
    pub kvd_version: Option<String>,
    /// 99th percentile of the log's fsync times in seconds: of the last minutes, or since the start for etcd
    /// and for kvd 1.0. `None` if there were few.
    pub fsync_p99: Option<f64>,
    /// 99.9th percentile of the same.
    pub fsync_p999: Option<f64>,
    /// Seconds for which the current fsync of the log has been running.
    pub stall: f64,
    /// In seconds. None for an etcd.
    pub election_timeout: Option<f64>,
    /// Number of new leaders since the member's start, and the seconds since then.
    pub elections: f64,
    pub uptime: f64,
    /// Number of new leaders in the last 15 minutes. `None` for etcd and for kvd 1.0.
    pub recent_elections: Option<f64>,
    /// IDs of the members to which it is connected.
    pub connected_peers: Vec<u64>,
    /// ID of a member that has stopped because its disk lost acknowledged writes, as it reported to
    /// this member.
    pub lost_data: Option<u64>,
    /// ID and revision of each member that has stopped because it has writes that this one has lost. The
    /// revision is -1 if it is not known.
    pub diverged_peers: Vec<(u64, i64)>,
    /// Term and index of the last entry in its log. `None` for etcd, and for kvd up to 1.2.
    pub last_entry: Option<(u64, u64)>,
    /// The members that it cannot reach, each with the reason.
    pub unreachable_peers: Vec<String>,
    /// An advertised address that its machine no longer has.
    pub lost_address: Option<String>,
    /// Bytes of old versions of keys. `None` for an etcd.
    pub history_bytes: Option<i64>,
    /// Seconds for which the history of changes goes back. `None` without one.
    pub history_reach: Option<f64>,
    /// True if its size limits that.
    pub is_history_full: bool,
    /// The disk of the data directory. None for an etcd.
    pub disk: Option<Disk>,
    pub backups: Backups,
    /// `None` for an etcd, and on a kernel that does not count the writes of a process.
    pub wear: Option<Wear>,
    /// Reason why the last notification of this member was not delivered.
    pub notify_error: Option<String>,
    /// Seconds for which the member signs its certificate. `None` if it does not renew it.
    pub certificate_lifetime: Option<f64>,
    /// Reason why the file of a revocation list cannot be read.
    pub revocation_list_error: Option<String>,
    /// True if the member was started with `--force-new-cluster`.
    pub has_force_new_cluster: bool,
    pub is_log_on_btrfs: bool,
    pub leader_priority: f64,
    /// IDs of the cluster's standbys.
    pub standbys: Vec<u64>,
    /// The running members of other clusters that this member knows of.
    pub sightings: Vec<Sighting>,
    pub successors: Vec<Successor>,
    pub awaited: Vec<AwaitedMachine>,
    pub repairs: Repairs,
    pub old_copies: Vec<OldCopy>,
}

/// Files that a member has set aside.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default)]
pub struct OldCopy {
    pub path: String,
    pub bytes: u64,
    /// Deletes it on the member's machine.
    pub command: String,
}

/// Bytes that a member has written to its disk.
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default)]
pub struct Wear {
    /// Since its data began.
    pub written: f64,
    /// `None` in its first hour.
    pub per_day: Option<f64>,
    /// Bytes that the card is made for, from `--card-tbw`.
    pub endurance: Option<f64>,
}

impl Wear {
    /// Days until the endurance is reached at the present rate.
    pub fn days_left(&self) -> Option<f64> {
        Some((self.endurance? - self.written).max(0.0) / self.per_day?.max(1.0))
    }
}

/// State of scheduled backups.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default)]
pub struct Backups {
    /// True if this member makes backups. `None` for an etcd, and for a kvd that does not report it.
    pub is_enabled: Option<bool>,
    /// True if a present or former member has been set up to make backups.
    pub is_expected: bool,
    /// Seconds between two backups. `None` if no present member makes them.
    pub interval: Option<f64>,
    /// Seconds since the newest backup of any member.
    pub age: Option<f64>,
    /// Seconds since the start of the time of which this member's target can restore any second.
    pub restorable: Option<f64>,
    /// True if the recovery window has a gap before that.
    pub has_gap: bool,
    /// Reason why the last backup of this member failed.
    pub error: Option<String>,
    pub lost_writes: Vec<LostWrites>,
}

impl Backups {
    fn read(&mut self, name: &str, value: f64, now: i64) {
        if let Some(reason) = between(name, "kvd_backup_failed{reason=\"", "\"}") {
            self.error = Some(unescape(reason));
        }
        self.lost_writes.extend(LostWrites::from_series(name));
        match name {
            "kvd_backup_enabled" => self.is_enabled = Some(value > 0.0),
            "kvd_backup_expected" => self.is_expected = value > 0.0,
            "kvd_backup_interval_seconds" => self.interval = Some(value),
            "kvd_backup_last_success_timestamp_seconds" if value > 0.0 => {
                self.age = Some(now as f64 - value);
            }
            "kvd_backup_restorable_from_timestamp_seconds" => {
                self.restorable = Some(now as f64 - value);
            }
            "kvd_backup_window_gap" => self.has_gap = value > 0.0,
            _ => {}
        }
    }
}

/// Bytes of a disk.
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default)]
pub struct Disk {
    pub free: f64,
    /// 0 for a kvd that does not report it.
    pub size: f64,
    /// Free bytes below which writes that grow the data are rejected.
    pub reserve: f64,
}

impl MemberMetrics {
    /// Parses Prometheus' text format.
    ///
    /// # Errors
    /// Says what is missing.
    pub fn read(page: &str, now: i64) -> Result<Self, String> {
        let mut metrics = Self::default();
        let mut fsync_buckets = Vec::new();
        let mut disk = Disk::default();
        for line in page.lines().filter(|line| !line.starts_with('#')) {
            let Some((name, value)) = line.rsplit_once(' ') else { continue };
            let Ok(value) = value.parse::<f64>() else { continue };
            if let Some(bound) =
                between(name, "etcd_disk_wal_fsync_duration_seconds_bucket{le=\"", "\"}")
            {
                fsync_buckets.push((bound.parse().unwrap_or(f64::INFINITY), value));
            }
            metrics.read_labels(name, value);
            metrics.repairs.read(name, value, now);
            match name {
                _ if name.starts_with("kvd_backup_") => metrics.backups.read(name, value, now),
                "etcd_server_leader_changes_seen_total" => metrics.elections = value,
                "kvd_recent_leader_changes" => metrics.recent_elections = Some(value),
                "kvd_recent_fsync_p99_seconds" => metrics.fsync_p99 = Some(value),
                "kvd_recent_fsync_p999_seconds" => metrics.fsync_p999 = Some(value),
                "process_start_time_seconds" => metrics.uptime = now as f64 - value,
                "kvd_history_oldest_timestamp_seconds" => {
                    metrics.history_reach = Some((now as f64 - value).max(0.0));
                }
                "kvd_history_full" => metrics.is_history_full = value > 0.0,
                "kvd_history_bytes" => metrics.history_bytes = Some(value as i64),
                "kvd_election_timeout_seconds" => metrics.election_timeout = Some(value),
                "kvd_certificate_lifetime_seconds" => metrics.certificate_lifetime = Some(value),
                "kvd_force_new_cluster" => metrics.has_force_new_cluster = value > 0.0,
                "kvd_wal_last_term" => metrics.last_entry.get_or_insert_default().0 = value as u64,
                "kvd_wal_last_index" => metrics.last_entry.get_or_insert_default().1 = value as u64,
                "kvd_wal_stall_seconds" => metrics.stall = value,
                "kvd_wal_on_btrfs" => metrics.is_log_on_btrfs = value > 0.0,
                "kvd_leader_priority" => metrics.leader_priority = value,
                "kvd_disk_size_bytes" => disk.size = value,
                "kvd_disk_free_bytes" => disk.free = value,
                "kvd_disk_reserve_bytes" => disk.reserve = value,
                "kvd_disk_written_bytes_total" => metrics.wear_mut().written = value,
                "kvd_disk_written_bytes_per_day" => metrics.wear_mut().per_day = Some(value),
                "kvd_disk_endurance_bytes" => metrics.wear_mut().endurance = Some(value),
                _ => {}
            }
            metrics.is_kvd |= name.starts_with("kvd_");
        }
        let (_, fsyncs) = fsync_buckets.last().ok_or("/metrics has no fsync times of the log")?;
        if metrics.recent_elections.is_none() && *fsyncs >= FSYNCS_MIN {
            metrics.fsync_p99 = fsync_quantile(0.99, &fsync_buckets);
            metrics.fsync_p999 = fsync_quantile(0.999, &fsync_buckets);
        }
        // An older kvd does not report its disk. If it does, the reserve is above zero.
        metrics.disk = Some(disk).filter(|disk| disk.reserve > 0.0);
        Ok(metrics)
    }

    /// Reads a series whose labels are the data.
    fn read_labels(&mut self, name: &str, value: f64) {
        let remote = |family: &str| {
            let (_, rest) = name.strip_prefix(family)?.split_once("Remote=\"")?;
            u64::from_str_radix(rest.split('"').next()?, 16).ok().filter(|_| value != 0.0)
        };
        self.lost_data = remote("kvd_network_peer_lost_data{").or(self.lost_data);
        self.connected_peers.extend(remote("etcd_network_active_peers{"));
        let diverged = remote("kvd_network_peer_diverged_revision{");
        self.diverged_peers.extend(diverged.map(|id| (id, value as i64)));
        self.successors.extend(Successor::from_series(name));
        self.awaited.extend(AwaitedMachine::from_series(name));
        self.sightings.extend(Sighting::from_series(name));
        if let Some([command, path]) = label_values(name, "kvd_old_copy_bytes", ["command", "path"])
        {
            self.old_copies.push(OldCopy { path, bytes: value as u64, command });
        }
        let standby = between(name, "kvd_standby{member_id=\"", "\"}");
        self.standbys.extend(standby.and_then(|id| u64::from_str_radix(id, 16).ok()));
        let unreachable = between(name, "kvd_network_peer_unreachable{reason=\"", "\"}");
        self.unreachable_peers.extend(unreachable.map(unescape));
        if let Some(address) = between(name, "kvd_address_lost{address=\"", "\"}") {
            self.lost_address = Some(address.to_owned());
        }
        if let Some(version) = between(name, "kvd_build_info{version=\"", "\"}") {
            self.kvd_version = Some(version.to_owned());
        }
        if let Some(reason) = between(name, "kvd_notify_failed{reason=\"", "\"}") {
            self.notify_error = Some(unescape(reason));
        }
        if let Some(reason) = between(name, "kvd_revocation_list_failed{reason=\"", "\"}") {
            self.revocation_list_error = Some(unescape(reason));
        }
    }

    fn wear_mut(&mut self) -> &mut Wear {
        self.wear.get_or_insert_default()
    }
}

/// Returns the text in the value of a label.
pub(super) fn unescape(label: &str) -> String {
    label.replace("\\\"", "\"").replace("\\\\", "\\")
}

/// Returns the values of the labels, if the series is of this family and begins with these labels.
pub(super) fn label_values<const N: usize>(
    series: &str,
    family: &str,
    names: [&str; N],
) -> Option<[String; N]> {
    let mut rest = series.strip_prefix(family)?;
    let mut values = [const { String::new() }; N];
    for (name, value) in names.into_iter().zip(&mut values) {
        let mut chars =
            rest.strip_prefix(['{', ','])?.strip_prefix(name)?.strip_prefix("=\"")?.chars();
        loop {
            match chars.next()? {
                '"' => break,
                '\\' => value.push(chars.next().map(|it| if it == 'n' { '\n' } else { it })?),
                plain => value.push(plain),
            }
        }
        rest = chars.as_str();
    }
    Some(values)
}

pub(super) fn between<'a>(text: &'a str, before: &str, after: &str) -> Option<&'a str> {
    text.strip_prefix(before)?.strip_suffix(after)
}

/// Returns the value below which this share of a histogram lies. Each bucket is an upper bound and
/// the number of values up to it, in ascending order. Inside a bucket the values count as spread
/// evenly, as in Prometheus. `None` if there are no values besides the outliers.
pub fn fsync_quantile(share: f64, buckets: &[(f64, f64)]) -> Option<f64> {
    let (_, all) = *buckets.last().filter(|(_, all)| *all > OUTLIERS)?;
    let rank = (share * all).min(all - OUTLIERS);
    let (mut from, mut below) = (0.0, 0.0);
    for &(to, count) in buckets {
        if count >= rank {
            // Above the last bound only that bound is known.
            let inside =
                if to.is_finite() { (to - from) * (rank - below) / (count - below) } else { 0.0 };
            return Some(from + inside);
        }
        (from, below) = (to, count);
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = "\
# HELP etcd_disk_wal_fsync_duration_seconds How long flushing took.
# TYPE etcd_disk_wal_fsync_duration_seconds histogram
etcd_disk_wal_fsync_duration_seconds_bucket{le=\"0.001\"} 900
etcd_disk_wal_fsync_duration_seconds_bucket{le=\"0.002\"} 980
etcd_disk_wal_fsync_duration_seconds_bucket{le=\"0.004\"} 1000
etcd_disk_wal_fsync_duration_seconds_bucket{le=\"+Inf\"} 1000
etcd_disk_wal_fsync_duration_seconds_sum 1.5
etcd_disk_wal_fsync_duration_seconds_count 1000
etcd_server_leader_changes_seen_total 3
process_start_time_seconds 1.7e+09
";

    #[test]
    fn member_metrics_are_parsed() {
        let metrics = MemberMetrics::read(PAGE, 1_700_000_060).unwrap();
        assert!((metrics.fsync_p99.unwrap() - 0.003).abs() < 1e-9, "{metrics:?}");
        assert_eq!((metrics.elections, metrics.uptime, metrics.is_kvd), (3.0, 60.0, false));
        let ours = format!(
            "{PAGE}kvd_network_peer_lost_data{{Remote=\"a\"}} 0\n\
             kvd_network_peer_lost_data{{Remote=\"1f\"}} 1\n"
        );
        let metrics = MemberMetrics::read(&ours, 0).unwrap();
        assert_eq!((metrics.is_kvd, metrics.lost_data), (true, Some(0x1f)));
        assert_eq!(metrics.history_bytes, None);
        let metrics = MemberMetrics::read(&format!("{PAGE}kvd_history_bytes 7\n"), 0).unwrap();
        assert_eq!((metrics.is_kvd, metrics.history_bytes), (true, Some(7)));
        assert_eq!(metrics.disk, None);
        let ours = format!("{PAGE}kvd_wal_flushes_total 7\n");
        assert!(MemberMetrics::read(&ours, 0).unwrap().is_kvd);
        let metrics =
            MemberMetrics::read(&format!("{PAGE}kvd_election_timeout_seconds 1\n"), 0).unwrap();
        assert_eq!(metrics.election_timeout, Some(1.0));
        assert!((metrics.fsync_p999.unwrap() - 0.0036).abs() < 1e-9, "{metrics:?}");
        let disk = "kvd_disk_free_bytes 5\nkvd_disk_reserve_bytes 7\n";
        let disk = MemberMetrics::read(&format!("{PAGE}{disk}"), 0).unwrap().disk;
        assert_eq!(disk, Some(Disk { free: 5.0, size: 0.0, reserve: 7.0 }));
        assert!(MemberMetrics::read("404 page not found\n", 0).is_err());
    }

    #[test]
    fn labels_may_contain_any_text() {
        let values = label_values(r#"m{a="x\",b=\"\\n\n",b=""}"#, "m", ["a", "b"]);
        assert_eq!(values.unwrap(), ["x\",b=\"\\n\n", ""]);
        assert_eq!(label_values(r#"more{a="x"}"#, "m", ["a"]), None);
    }

    #[test]
    fn recent_figures_replace_those_since_the_start() {
        let idle = format!("{PAGE}kvd_recent_leader_changes 0\n");
        assert_eq!(MemberMetrics::read(&idle, 0).unwrap().fsync_p99, None);
        let slow = format!("{idle}kvd_recent_fsync_p99_seconds 0.2\n");
        assert_eq!(MemberMetrics::read(&slow, 0).unwrap().fsync_p99, Some(0.2));
    }

    #[test]
    fn quantiles_ignore_outliers_and_do_not_exceed_the_last_bound() {
        let infinity = f64::INFINITY;
        assert_eq!(fsync_quantile(0.99, &[(1.0, 4.0), (infinity, 4.0)]), None);
        assert_eq!(fsync_quantile(0.99, &[(1.0, 30.0), (9.0, 34.0)]), Some(1.0));
        assert_eq!(fsync_quantile(0.99, &[(1.0, 30.0), (9.0, 35.0)]), Some(2.6));
        assert_eq!(fsync_quantile(0.99, &[(1.0, 50.0), (infinity, 100.0)]), Some(1.0));
        assert_eq!(fsync_quantile(0.5, &[(1.0, 100.0), (infinity, 100.0)]), Some(0.5));
    }
}
