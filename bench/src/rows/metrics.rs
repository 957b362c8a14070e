//! Metrics of the rows, and the values that kvd must reach.

use serde::Serialize;

use super::Row;
use crate::table::Unit;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Better {
    More,
    Less,
}

/// Limit that kvd must meet in a metric.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Floor {
    /// Limit for the ratio of kvd's figure to that of etcd.
    Ratio(f64),
    /// Limit for kvd's figure itself.
    Value(f64),
}

#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Metric {
    pub(crate) row: Row,
    pub(crate) id: &'static str,
    pub(crate) label: &'static str,
    pub(crate) unit: Unit,
    pub(crate) better: Better,
    pub(crate) floor: Option<Floor>,
    /// Target for kvd's figure, in the unit of the metric.
    pub(crate) budget: Option<f64>,
}

impl Metric {
    const fn more(row: Row, id: &'static str, label: &'static str, unit: Unit) -> Self {
        Self { row, id, label, unit, better: Better::More, floor: None, budget: None }
    }

    const fn less(row: Row, id: &'static str, label: &'static str, unit: Unit) -> Self {
        Self { row, id, label, unit, better: Better::Less, floor: None, budget: None }
    }

    const fn ratio(self, floor: f64) -> Self {
        Self { floor: Some(Floor::Ratio(floor)), ..self }
    }

    const fn value(self, floor: f64) -> Self {
        Self { floor: Some(Floor::Value(floor)), ..self }
    }

    /// Removes the floor and the budget, because they do not apply to a smaller number of keys.
    pub(crate) const fn without_limits(self) -> Self {
        Self { floor: None, budget: None, ..self }
    }

    const fn budget(self, budget: f64) -> Self {
        Self { budget: Some(budget), ..self }
    }
}

impl Row {
    pub(super) fn has_metric(self, id: &str) -> bool {
        METRICS.iter().any(|metric| metric.row == self && metric.id == id)
    }
}

use Unit::{Bytes, Count, Gigabytes, Megabytes, Micros, PerSecond, Seconds};

/// All metrics of a comparison, in the order of the table.
pub(crate) const METRICS: &[Metric] = &[
    Metric::more(Row::Put1, "rate", "put, 1 client", PerSecond).ratio(1.2),
    Metric::less(Row::Put1, "p50", "p50", Micros),
    Metric::less(Row::Put1, "p99", "p99", Micros),
    Metric::less(Row::Put1, "cpu", "server CPU per put", Micros),
    Metric::less(Row::Put1, "bytes", "device bytes per put", Bytes).ratio(1.0).budget(4300.0),
    Metric::less(Row::Put1, "flushes", "flushes per put", Count),
    Metric::more(Row::Put100, "rate", "put, 100 clients", PerSecond).ratio(2.0).budget(45_000.0),
    Metric::less(Row::Put100, "p50", "p50", Micros),
    Metric::less(Row::Put100, "p99", "p99", Micros),
    Metric::less(Row::Put100, "cpu", "server CPU per put", Micros).ratio(0.4).budget(20.0),
    Metric::less(Row::Put100, "bytes", "device bytes per put", Bytes).ratio(1.0).budget(600.0),
    Metric::less(Row::Put100, "flushes", "flushes per put", Count),
    Metric::less(Row::Put100, "rss", "RSS after the run", Megabytes),
    Metric::less(Row::Put100, "rss-later", "RSS 5 s later", Megabytes),
    Metric::more(Row::Put1000, "rate", "put, 1000 clients", PerSecond),
    Metric::less(Row::Put1000, "p99", "p99", Micros),
    Metric::less(Row::Put1000, "cpu", "server CPU per put", Micros),
    Metric::more(Row::Range, "rate", "range of 1 key, 100 clients", PerSecond)
        .ratio(1.5)
        .budget(65_000.0),
    Metric::less(Row::Range, "p50", "p50", Micros),
    Metric::less(Row::Range, "p99", "p99", Micros),
    Metric::less(Row::Range, "cpu", "server CPU per range", Micros).ratio(0.5).budget(14.0),
    Metric::more(Row::List, "rate", "list of 1000 x 256 B, 10 clients", PerSecond).ratio(3.0),
    Metric::less(Row::List, "p99", "p99", Micros),
    Metric::less(Row::List, "cpu", "server CPU per list", Micros).budget(1000.0),
    Metric::more(Row::Page, "rate", "list of 1000 x 1 KiB out of 100,000 keys", PerSecond),
    Metric::less(Row::Page, "p99", "p99", Micros),
    Metric::less(Row::Page, "cpu", "server CPU per list", Micros).budget(1500.0),
    Metric::more(Row::SmallPage, "rate", "list of 1000 x 256 B out of 45,000 keys", PerSecond),
    Metric::less(Row::SmallPage, "cpu", "server CPU per list", Micros).budget(800.0),
    Metric::more(Row::StreamsRange, "rate", "range of 1 key x 1 KiB, 1536 streams", PerSecond),
    Metric::less(Row::StreamsRange, "cpu", "server CPU per range", Micros).budget(7.0),
    Metric::more(Row::StreamsPut, "rate", "put 1 KiB, 1536 streams", PerSecond),
    Metric::less(Row::StreamsPut, "cpu", "server CPU per put", Micros).budget(12.0),
    Metric::less(Row::StreamsPut, "rss", "RSS after the run", Megabytes),
    Metric::less(Row::StreamsPut, "rss-later", "RSS 5 s later", Megabytes),
    Metric::more(
        Row::LargeReads,
        "rate",
        "1M keys x 1 KiB: range of 1 key, 1536 streams",
        PerSecond,
    ),
    Metric::less(Row::LargeReads, "cpu", "server CPU per range", Micros),
    Metric::more(Row::LargeReads, "list-rate", "list of 1000, 10 clients", PerSecond),
    Metric::less(Row::LargeReads, "list-cpu", "server CPU per list", Micros),
    Metric::more(Row::Kubernetes, "rate", "Kubernetes mix, 100 clients", PerSecond),
    Metric::less(Row::Kubernetes, "cpu", "server CPU per request", Micros),
    Metric::less(Row::Kubernetes, "paced-cpu", "at 200/s: server CPU per request", Micros),
    Metric::less(Row::Kubernetes, "paced-p99", "at 200/s: p99", Micros),
    Metric::less(Row::Kubernetes, "event-p99", "at 200/s: write to event, p99", Micros),
    Metric::less(Row::Kubernetes, "paced-rss", "at 200/s: RSS", Megabytes),
    Metric::more(Row::Watch, "rate", "100 watchers, 10 writers: events", PerSecond),
    Metric::less(Row::Watch, "cpu", "server CPU per event", Micros).budget(1.0),
    Metric::less(Row::Watch, "paced-cpu", "at 500 puts/s: server CPU per event", Micros),
    Metric::less(Row::Watch, "p50", "put sent to event received, p50", Micros),
    Metric::less(Row::Watch, "p99", "p99", Micros),
    Metric::less(Row::Progress, "cpu-alone", "5000 puts/s: server CPU per put", Micros),
    Metric::less(Row::Progress, "cpu", "beside 100 streams that ask for the progress", Micros),
    Metric::more(Row::Progress, "rate", "puts that were answered then", PerSecond),
    Metric::less(
        Row::Progress,
        "notifications",
        "notifications of a stream, 10 requested",
        PerSecond,
    ),
    Metric::less(Row::Resume, "time", "1000 watchers of keys, 100,000 revisions back", Seconds),
    Metric::less(Row::Resume, "cpu", "server CPU", Seconds),
    Metric::less(Row::Resume, "wait-max", "longest wait of other clients", Micros).budget(50_000.0),
    Metric::less(Row::Resume, "prefix-time", "1000 watchers of prefixes", Seconds),
    Metric::less(Row::Resume, "prefix-cpu", "server CPU", Seconds),
    Metric::less(Row::Resume, "prefix-wait-max", "longest wait of other clients", Micros)
        .budget(50_000.0),
    Metric::less(Row::Resume, "cold-time", "1000 watchers of keys, without page cache", Seconds),
    Metric::less(Row::Resume, "cold-wait-max", "longest wait of other clients", Micros)
        .budget(50_000.0),
    Metric::more(Row::SlowDisk, "rate-1", "fsync + 20 ms: put, 1 client", PerSecond).budget(45.0),
    Metric::more(Row::SlowDisk, "rate-100", "put, 100 clients", PerSecond).budget(3000.0),
    Metric::less(Row::SlowDisk, "read-p99", "p99 of a read meanwhile", Micros).budget(5000.0),
    Metric::less(Row::Keys, "rss", "1M keys x 256 B: RSS", Megabytes).ratio(0.8).budget(260.0),
    Metric::less(Row::Keys, "restart", "SIGKILL, restart to first read", Seconds).budget(1.0),
    Metric::less(Row::Keys, "rss-restarted", "RSS after the restart", Megabytes),
    Metric::less(Row::Keys, "snapshot", "snapshot file", Seconds).budget(1.5),
    Metric::less(Row::Bulk, "overwrite-p99", "put while others overwrite 1M keys: p99", Micros),
    Metric::less(Row::Bulk, "overwrite-max", "longest", Micros).budget(50_000.0),
    Metric::less(Row::Bulk, "delete-max", "put while 1M keys are deleted: longest", Micros)
        .budget(50_000.0),
    Metric::less(Row::Compaction, "time", "compaction of 1M versions", Seconds),
    Metric::less(Row::Compaction, "cpu", "server CPU", Seconds),
    Metric::less(Row::Compaction, "wait-max", "longest wait of other clients", Micros)
        .budget(50_000.0),
    Metric::less(Row::Compaction, "failed", "failed calls of other clients", Count).budget(0.0),
    Metric::less(Row::LeaseEnd, "time", "end of a lease with 1M keys", Seconds),
    Metric::less(Row::LeaseEnd, "cpu", "server CPU", Seconds),
    Metric::less(Row::LeaseEnd, "wait-max", "longest wait of other clients", Micros)
        .budget(50_000.0),
    Metric::less(Row::LeaseEnd, "failed", "failed calls of other clients", Count).budget(0.0),
    Metric::less(
        Row::LargeResponses,
        "list-max",
        "1M keys: longest wait behind their list",
        Micros,
    )
    .budget(50_000.0),
    Metric::less(
        Row::LargeResponses,
        "txn-max",
        "behind a transaction that deletes and returns them",
        Micros,
    )
    .budget(50_000.0),
    Metric::less(Row::LargeResponses, "watch-max", "behind a watcher of that deletion", Micros)
        .budget(50_000.0),
    Metric::less(Row::LargeResponses, "failed", "failed calls of other clients", Count).budget(0.0),
    Metric::less(Row::Defragment, "time", "defragmentation of 1M keys x 1 KiB", Seconds),
    Metric::less(Row::Defragment, "wait-max", "longest wait of other clients", Micros)
        .budget(50_000.0),
    Metric::less(Row::Defragment, "writer-max", "of a client that writes 16 MB/s", Micros),
    Metric::less(Row::Defragment, "failed", "failed calls of other clients", Count).budget(0.0),
    Metric::less(Row::Snapshots, "time", "3 GB of overwrites, with snapshot files", Seconds),
    Metric::less(Row::Snapshots, "wait-max", "longest wait of other clients", Micros)
        .budget(50_000.0),
    Metric::less(Row::Snapshots, "failed", "failed calls of other clients", Count).budget(0.0),
    Metric::less(Row::Idle, "rss", "idle RSS", Megabytes).value(15.0).budget(10.0),
    Metric::less(Row::Wear, "day-bytes", "idle Kubernetes: written in a day", Gigabytes)
        .budget(0.7),
    Metric::less(Row::Wear, "day-flushes", "flushes in a day", Count),
    Metric::more(Row::Wear, "writes", "revisions", PerSecond),
    Metric::less(Row::Wear, "write-bytes", "device bytes per revision", Bytes),
    Metric::less(Row::Wear, "cpu", "server CPU per second", Micros),
    Metric::less(Row::Wear, "rss", "RSS", Megabytes),
    Metric::more(Row::ClusterPut1, "rate", "put, 1 client", PerSecond),
    Metric::less(Row::ClusterPut1, "p50", "p50", Micros).ratio(1.0),
    Metric::less(Row::ClusterPut1, "p99", "p99", Micros),
    Metric::less(Row::ClusterPut1, "cpu", "CPU of all per put", Micros),
    Metric::less(Row::ClusterLone, "idle", "CPU of all in an idle second", Micros),
    Metric::less(Row::ClusterLone, "leader-put", "for one put at the leader", Micros),
    Metric::less(Row::ClusterLone, "follower-put", "at a follower", Micros),
    Metric::less(Row::ClusterLone, "leader-read", "for one read at the leader", Micros),
    Metric::less(Row::ClusterLone, "follower-read", "at a follower", Micros),
    Metric::more(Row::ClusterPut100, "rate", "put, 100 clients", PerSecond).ratio(1.5),
    Metric::less(Row::ClusterPut100, "p50", "p50", Micros),
    Metric::less(Row::ClusterPut100, "p99", "p99", Micros).ratio(1.0),
    Metric::less(Row::ClusterPut100, "cpu", "CPU of all per put", Micros).ratio(0.5),
    Metric::less(Row::ClusterPut100, "rss", "RSS of all after the run", Megabytes),
    Metric::less(Row::ClusterPut100, "rss-later", "RSS of all 5 s after the run", Megabytes),
    Metric::more(Row::FollowerPut100, "rate", "at a follower: put, 100 clients", PerSecond)
        .ratio(1.5),
    Metric::less(Row::FollowerPut100, "p50", "p50", Micros),
    Metric::less(Row::FollowerPut100, "p99", "p99", Micros).ratio(1.0),
    Metric::less(Row::FollowerPut100, "cpu", "CPU of all per put", Micros).ratio(0.5),
    Metric::more(Row::ClusterRange1, "rate", "range of 1 key, 1 client", PerSecond),
    Metric::less(Row::ClusterRange1, "cpu", "CPU of all per range", Micros),
    Metric::more(Row::FollowerRange1, "rate", "at a follower: range, 1 client", PerSecond),
    Metric::less(Row::FollowerRange1, "cpu", "CPU of all per range", Micros),
    Metric::more(Row::ClusterRange, "rate", "range of 1 key, 100 clients", PerSecond).ratio(1.5),
    Metric::less(Row::ClusterRange, "p99", "p99", Micros),
    Metric::less(Row::ClusterRange, "cpu", "CPU of all per range", Micros),
    Metric::more(Row::FollowerRange, "rate", "at a follower: range of 1 key", PerSecond).ratio(1.5),
    Metric::less(Row::FollowerRange, "p99", "p99", Micros),
    Metric::less(Row::FollowerRange, "cpu", "CPU of all per range", Micros),
    Metric::more(Row::ClusterStreamsPut, "rate", "TLS: put 1 KiB, 1536 streams", PerSecond),
    Metric::less(Row::ClusterStreamsPut, "p99", "p99", Micros),
    Metric::less(Row::ClusterStreamsPut, "cpu", "CPU of all per put", Micros).budget(15.0),
    Metric::less(Row::ClusterStreamsPut, "bytes", "device bytes of all per put", Bytes),
    Metric::less(Row::ClusterStreamsPut, "rss-later", "RSS of all 5 s after the run", Megabytes),
    Metric::more(
        Row::ClusterStreamsRange,
        "rate",
        "TLS: range of 1 key x 1 KiB, 1536 streams",
        PerSecond,
    ),
    Metric::less(Row::ClusterStreamsRange, "cpu", "CPU of all per range", Micros).budget(6.0),
    Metric::more(Row::ClusterTlsPut1000, "rate", "TLS: put 1 KiB, 1000 clients", PerSecond),
    Metric::less(Row::ClusterTlsPut1000, "p99", "p99", Micros),
    Metric::less(Row::ClusterTlsPut1000, "cpu", "CPU of all per put", Micros).budget(40.0),
    Metric::more(Row::ClusterTlsRange1000, "rate", "TLS: range of 1 key, 1000 clients", PerSecond),
    Metric::less(Row::ClusterTlsRange1000, "p99", "p99", Micros),
    Metric::less(Row::ClusterTlsRange1000, "cpu", "CPU of all per range", Micros).budget(20.0),
    Metric::more(Row::ClusterTlsPut1, "rate", "TLS: put 1 KiB, 1 client", PerSecond),
    Metric::less(Row::ClusterTlsPut1, "p99", "p99", Micros),
    Metric::less(Row::ClusterTlsPut1, "cpu", "CPU of all per put", Micros).budget(400.0),
    Metric::more(Row::ClusterKubernetes, "rate", "Kubernetes mix, 100 clients", PerSecond),
    Metric::less(Row::ClusterKubernetes, "cpu", "CPU of all per request", Micros),
    Metric::less(Row::ClusterKubernetes, "paced-cpu", "at 200/s: CPU of all per request", Micros),
    Metric::less(Row::ClusterKubernetes, "paced-p99", "at 200/s: p99", Micros),
    Metric::less(Row::ClusterKubernetes, "event-p99", "at 200/s: write to event, p99", Micros),
    Metric::less(Row::ClusterKubernetes, "paced-rss", "at 200/s: RSS of all", Megabytes),
    Metric::more(Row::ClusterSlowDisk, "rate", "fsync + 20 ms: put, 1 client", PerSecond)
        .ratio(1.2),
    Metric::less(Row::ClusterSlowDisk, "p50", "p50", Micros),
    Metric::less(Row::ClusterSlowDisk, "p99", "p99", Micros),
];

#[cfg(test)]
mod tests {
    use clap::ValueEnum;

    use super::*;

    #[test]
    fn every_row_has_metrics_and_all_metrics_are_unique() {
        for row in Row::value_variants() {
            assert!(METRICS.iter().any(|metric| metric.row == *row), "{row:?}");
        }
        for (index, metric) in METRICS.iter().enumerate() {
            let is_duplicate = |other: &Metric| other.row == metric.row && other.id == metric.id;
            assert!(!METRICS[index + 1..].iter().any(is_duplicate), "{metric:?}");
        }
    }
}
