//! Options that etcd has dropped and that manifests still pass.
//!
//! Booleans that became feature gates are here under their old names; the rest is what etcd itself
//! accepts and ignores.

use super::Kind::{Bool, Choice, Text};
use super::{OptionSpec, option};
use crate::config::gates::{LEASE_CHECKPOINTS, NO_READ_BUFFER};

const DROPPED: &str = "etcd has removed this option";
const V3: &str = "kvd has no v2 API, which etcd has removed; use the v3 API";
const PROXY: &str = "it applies only with --proxy, which is not supported";

pub static OPTIONS: &[OptionSpec] = &[
    option(
        "experimental-initial-corrupt-check",
        Bool,
        "false",
        "Compare the data with that of the other members at the start, like the gate \
         InitialCorruptCheck.",
    ),
    option(
        "experimental-compact-hash-check-enabled",
        Bool,
        "false",
        "Compare the members' hashes after each compaction.",
    )
    .accepted("members always compare their hashes after a compaction"),
    option(
        "experimental-enable-lease-checkpoint",
        Bool,
        "false",
        "Replicate the remaining TTL of leases.",
    )
    .accepted(LEASE_CHECKPOINTS),
    option(
        "experimental-enable-lease-checkpoint-persist",
        Bool,
        "false",
        "Persist the remaining TTL of leases.",
    )
    .accepted(LEASE_CHECKPOINTS),
    option(
        "experimental-stop-grpc-service-on-defrag",
        Bool,
        "false",
        "Report NOT_SERVING to gRPC health checks during a defragmentation, like the gate \
         StopGRPCServiceOnDefrag.",
    ),
    option(
        "experimental-txn-mode-write-with-shared-buffer",
        Bool,
        "true",
        "Use a shared read buffer in write transactions.",
    )
    .accepted(NO_READ_BUFFER),
    option("enable-v2", Bool, "false", "Serve the v2 API.").accepted(V3),
    option("experimental-enable-v2v3", Text, "", "Serve the v2 API from v3 data.").accepted(V3),
    option(
        "v2-deprecation",
        Choice(&[
            "",
            "not-yet",
            "write-only",
            "write-only-drop-data",
            "write-only-skip-check",
            "gone",
        ]),
        "write-only",
        "Stage of the deprecation of the v2 API.",
    )
    .accepted("kvd has no v2 data"),
    option("proxy", Choice(&["", "off", "on", "readonly"]), "off", "Run as a v2 proxy.")
        .refused("the v2 proxy")
        .remedy("configure clients with the URLs of all members"),
    option("proxy-failure-wait", Text, "", "Wait after a failed request in milliseconds.")
        .accepted(PROXY),
    option("proxy-refresh-interval", Text, "", "Interval of endpoint refreshes in milliseconds.")
        .accepted(PROXY),
    option("proxy-dial-timeout", Text, "", "Timeout for connecting in milliseconds.")
        .accepted(PROXY),
    option("proxy-write-timeout", Text, "", "Timeout for writes in milliseconds.").accepted(PROXY),
    option("proxy-read-timeout", Text, "", "Timeout for reads in milliseconds.").accepted(PROXY),
    option("debug", Bool, "false", "Log at level debug.").accepted("use --log-level=debug instead"),
    option("log-package-levels", Text, "", "Log levels by package.")
        .accepted("--log-level applies to all packages"),
    option("cluster-active-size", Text, "", "").accepted(DROPPED),
    option("cluster-remove-delay", Text, "", "").accepted(DROPPED),
    option("cluster-sync-interval", Text, "", "").accepted(DROPPED),
    option("config", Text, "", "").accepted(DROPPED),
    option("force", Bool, "false", "").accepted(DROPPED),
    option("max-result-buffer", Text, "", "").accepted(DROPPED),
    option("max-retry-attempts", Text, "", "").accepted(DROPPED),
    option("peer-heartbeat-interval", Text, "", "").accepted(DROPPED),
    option("peer-election-timeout", Text, "", "").accepted(DROPPED),
    option("retry-interval", Text, "", "").accepted(DROPPED),
    option("snapshot", Bool, "false", "").accepted(DROPPED),
    option("v", Bool, "false", "").accepted(DROPPED),
    option("vv", Bool, "false", "").accepted(DROPPED),
];
