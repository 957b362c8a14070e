//! Options for logging, compaction, integrity checks and tracing.

use super::Kind::{Bool, Bytes, Choice, Duration, Gates, Integer, List, Text};
use super::{OptionSpec, option};

pub static LOGGING: &[OptionSpec] = &[
    option(
        "log-level",
        Choice(&["debug", "info", "warn", "warning", "error", "panic", "fatal"]),
        "info",
        "Minimum level of messages to log.",
    ),
    option(
        "log-format",
        Choice(&["console", "json"]),
        "console",
        "Format of log lines: readable text, or JSON with etcd's keys.",
    ),
    option(
        "log-outputs",
        List,
        "stderr",
        "Log outputs: stderr (or default), stdout, systemd/journal, or file paths.",
    ),
    option("logger", Choice(&["zap", "capnslog"]), "zap", "Logging library.")
        .accepted("kvd has only one logger"),
    option(
        "enable-log-rotation",
        Bool,
        "false",
        "Rotate the log file when it is full. --log-outputs must have exactly one file.",
    ),
    option(
        "log-rotation-config-json",
        Text,
        ROTATION_DEFAULT,
        "Log rotation as JSON: maxsize in MiB, maxage in days and maxbackups (0: no limit), \
         localtime in the names of old files, compress (gzip).",
    ),
];

pub static OPTIONS: &[OptionSpec] = &[
    option(
        "auto-compaction-retention",
        Text,
        "0",
        "How long to keep old versions before compacting them: a duration, a number of hours, or a \
         number of revisions; 0 disables auto-compaction.",
    ),
    option(
        "auto-compaction-mode",
        Choice(&["", "periodic", "revision"]),
        "periodic",
        "Whether --auto-compaction-retention is a time (periodic) or a number of revisions.",
    ),
    option(
        "compaction-batch-limit",
        Integer(0, i64::MAX),
        "1000",
        "Number of revisions that a compaction removes at a time; 0 means the default.",
    )
    .takes_nearest()
    .experimental(),
    option(
        "compaction-sleep-interval",
        Duration,
        "0s",
        "Pause after each batch that a compaction hashes or removes.",
    )
    .takes_nearest()
    .experimental(),
    option(
        "feature-gates",
        Gates,
        "",
        "etcd's feature gates as Gate=true,Gate=false. Gates that kvd does not need have no \
         effect.",
    ),
    option(
        "corrupt-check-time",
        Duration,
        "1h",
        "Interval of data corruption checks, skipped if a compaction has compared the data; 0 \
         disables them.",
    )
    .takes_nearest()
    .experimental(),
    option(
        "compact-hash-check-time",
        Duration,
        "1m",
        "Interval at which members that have not reported the hash of a compaction are asked \
         again.",
    )
    .experimental(),
    option("downgrade-check-time", Duration, "5s", "Interval of checks for a downgrade.")
        .experimental()
        .accepted("kvd does not poll for downgrades"),
    option(
        "enable-distributed-tracing",
        Bool,
        "false",
        "Send a span of each gRPC call to a collector.",
    )
    .experimental(),
    option(
        "distributed-tracing-address",
        Text,
        "localhost:4317",
        "Address of the collector, for OTLP over gRPC without TLS.",
    )
    .experimental(),
    option("distributed-tracing-service-name", Text, "etcd", "Service name in traces.")
        .experimental(),
    option("distributed-tracing-instance-id", Text, "", "Instance ID in traces.").experimental(),
    option(
        "distributed-tracing-sampling-rate",
        Integer(0, 1_000_000),
        "0",
        "Calls to trace per million, among those that are not already part of a client's trace.",
    )
    .takes_nearest()
    .experimental(),
];

pub static HISTORY: &[OptionSpec] = &[
    option(
        "history-retention",
        Duration,
        "7d",
        "How long to keep changes for kvctl history and kvctl undo, regardless of compaction; 0 \
         disables the history and deletes it.",
    ),
    option(
        "history-bytes",
        Bytes,
        "256MiB",
        "Maximum size of the history on disk, which does not count toward the quota; 0 disables \
         the history and deletes it.",
    ),
    option(
        "history-exclude",
        List,
        "/registry/leases/,/registry/masterleases/,/registry/events/,compact_rev_key",
        "Prefixes of the keys whose changes the history does not keep.",
    ),
];

pub static BACKUPS: &[OptionSpec] = &[
    option(
        "backup-to",
        Text,
        "",
        "Destination for scheduled backups: s3://BUCKET/PREFIX, or a directory, such as one on a \
         USB stick or an NFS mount. The bucket or directory must exist.",
    ),
    option("backup-every", Duration, "6h", "Time between two backups of the cluster."),
    option(
        "backup-log-every",
        Text,
        "",
        "How often to archive the WAL for point-in-time recovery; 0 disables archiving. Default: \
         10s, and 1m for S3.",
    ),
    option(
        "backup-window",
        Duration,
        "24h",
        "How far back point-in-time recovery reaches. The backups and WAL that this needs are kept \
         regardless of the --backup-keep-* options.",
    ),
    option(
        "backup-keep-hourly",
        Integer(0, 200),
        "4",
        "Number of hours whose last backup is kept.",
    ),
    option("backup-keep-daily", Integer(0, 200), "7", "Number of days whose last backup is kept."),
    option(
        "backup-keep-weekly",
        Integer(0, 200),
        "4",
        "Number of weeks whose last backup is kept.",
    ),
    option(
        "backup-encrypt-to",
        List,
        "",
        "Encrypt backups to these age public keys (age1...). Any one of the matching secret keys \
         can restore them.",
    )
    .needs_value(),
    option(
        "backup-s3-endpoint",
        Text,
        "",
        "URL of the S3 server. Default: AWS_ENDPOINT_URL, or else that of AWS in the region.",
    ),
    option(
        "backup-s3-region",
        Text,
        "",
        "Region of the bucket. Default: AWS_REGION, or else us-east-1.",
    ),
    option(
        "backup-s3-credentials",
        Text,
        "",
        "File with the access key, like ~/.aws/credentials. It is read for each backup. Default: \
         AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.",
    ),
];

pub static MONITORING: &[OptionSpec] = &[
    option(
        "notify",
        Text,
        "",
        "Webhook URL to notify when a problem needs attention, and again when it is resolved.",
    )
    .secret(),
    option(
        "notify-format",
        Choice(&["auto", "json", "ntfy", "slack"]),
        "auto",
        "Format of notifications. auto: ntfy for hosts named ntfy.*, slack for hooks.slack.com, else json.",
    ),
    option(
        "notify-after",
        Duration,
        "5m",
        "How long a member must be unresponsive before it is reported. Other problems are reported \
         after a fifth of this time.",
    ),
    option(
        "notify-deletions",
        Integer(0, 1_000_000_000),
        "100",
        "Number of keys that one request must delete, or of Kubernetes objects that must be deleted in quick \
         succession, to cause a notification. Deleting a namespace or a CRD also causes one. 0 turns all of these off.",
    ),
    option(
        "card-tbw",
        Text,
        "",
        "Endurance of the SD card or SSD in terabytes written, for an estimate of how long it lasts.",
    ),
];

/// etcd's default of `--log-rotation-config-json`.
pub const ROTATION_DEFAULT: &str =
    r#"{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}"#;
