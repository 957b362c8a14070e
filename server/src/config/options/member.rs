//! Options for the name, data directory and listeners of this member, and limits for its clients.

use super::Kind::{Bool, Bytes, Choice, Duration, Integer, ListenUrls, Milliseconds, Text};
use super::{OptionSpec, option};

pub static OPTIONS: &[OptionSpec] = &[
    option("name", Text, "default", "Name of this member, unique in the cluster."),
    option("data-dir", Text, "${name}.kvd", "Directory for all data of this member."),
    option("wal-dir", Text, "", "Directory for the WAL, such as on a disk of its own."),
    option(
        "listen-client-urls",
        ListenUrls,
        "http://localhost:2379",
        "URLs to listen on for clients, also unix://path. If set, --advertise-client-urls is \
         required.",
    ),
    option(
        "listen-peer-urls",
        ListenUrls,
        "http://localhost:2380",
        "URLs to listen on for other members.",
    ),
    option(
        "listen-client-http-urls",
        ListenUrls,
        "",
        "URLs to listen on for HTTP only; --listen-client-urls then serve gRPC only.",
    ),
    option("heartbeat-interval", Milliseconds, "100", "Interval of the leader's heartbeats."),
    option(
        "election-timeout",
        Milliseconds,
        "1000",
        "Time without a heartbeat before an election; at least 5 heartbeat intervals, at most 50s.",
    ),
    option(
        "initial-election-tick-advance",
        Bool,
        "true",
        "Shorten the wait for the first election after a start. If false, a member waits a whole \
         election timeout for a leader before it campaigns.",
    ),
    option("pre-vote", Bool, "true", "Hold a pre-vote before each election."),
    option(
        "config-file",
        Text,
        "",
        "YAML file with etcd's keys. Flags and environment variables override it.",
    ),
    option(
        "server-version",
        Text,
        super::super::ETCD_VERSION,
        "etcd version that is reported to clients.",
    ),
];

pub static LIMITS: &[OptionSpec] = &[
    option(
        "quota-backend-bytes",
        Bytes,
        "0",
        "Data size, including old versions, at which puts are rejected; 0 means 2GiB, and a \
         negative value disables the quota.",
    ),
    option(
        "strict-etcd-quota",
        Bool,
        "false",
        "Keep the NOSPACE alarm until it is disarmed manually, as etcd does.",
    ),
    option(
        "max-txn-ops",
        Integer(1, i32::MAX as i64),
        "128",
        "Maximum number of operations in a transaction.",
    )
    .takes_nearest(),
    option("max-request-bytes", Bytes, "1572864", "Maximum size of a request."),
    option(
        "max-concurrent-streams",
        Integer(0, u32::MAX as i64),
        "4294967295",
        "Maximum number of concurrent streams on a client connection; 0 means the default.",
    ),
    option(
        "grpc-keepalive-min-time",
        Duration,
        "5s",
        "Minimum interval between keepalive pings from a client.",
    )
    .takes_nearest(),
    option(
        "grpc-keepalive-interval",
        Duration,
        "2h",
        "Interval of keepalive pings to clients; 0 disables them.",
    )
    .takes_nearest(),
    option(
        "grpc-keepalive-timeout",
        Duration,
        "20s",
        "Timeout for a client's response to a keepalive ping; 0 disables it.",
    )
    .takes_nearest(),
    option(
        "watch-progress-notify-interval",
        Duration,
        "10m",
        "Interval of progress notifications to idle watchers; at least 100ms, 0 means 10m.",
    )
    .takes_nearest()
    .experimental(),
    option(
        "watch-early-progress",
        Bool,
        "true",
        "Send progress notifications after each write, for one second after a stream has requested \
         one. Kubernetes then answers reads sooner.",
    ),
    option(
        "warning-apply-duration",
        Duration,
        "100ms",
        "Log a warning if applying a request takes longer than this.",
    )
    .takes_nearest()
    .experimental(),
    option(
        "warning-unary-request-duration",
        Duration,
        "300ms",
        "Log a warning if serving a request takes longer than this.",
    )
    .takes_nearest()
    .experimental(),
    option(
        "socket-reuse-port",
        Bool,
        "false",
        "Allow other processes of this user to listen on the same ports (SO_REUSEPORT).",
    )
    .key("socket-options.reuse-port"),
    option(
        "socket-reuse-address",
        Bool,
        "false",
        "Bind ports that are in TIME_WAIT (SO_REUSEADDR).",
    )
    .key("socket-options.reuse-address")
    .accepted("kvd always sets SO_REUSEADDR"),
    option(
        "raft-read-timeout",
        Duration,
        "5s",
        "Timeout for pings between members, at least 5s. If left at the default, kvd instead uses \
         the election timeout for outgoing connections, and 20s for incoming ones. Connections \
         that carry log entries or snapshots always get at least 20s.",
    )
    .takes_nearest(),
    option(
        "raft-write-timeout",
        Duration,
        "5s",
        "How long a member may leave all requests unanswered before its connection is closed, at \
         least 5s. If left at the default, kvd uses three election timeouts instead.",
    )
    .takes_nearest(),
    option(
        "max-learners",
        Integer(0, i32::MAX as i64),
        "1",
        "Maximum number of learners in the cluster.",
    )
    .takes_nearest()
    .experimental(),
    option("enable-grpc-gateway", Bool, "true", "Serve the gRPC API as JSON over HTTP as well."),
    option(
        "metrics",
        Choice(&["basic", "extensive"]),
        "basic",
        "Metrics to serve; extensive adds the latency of gRPC calls.",
    ),
    option(
        "listen-metrics-urls",
        ListenUrls,
        "",
        "URLs to listen on for metrics and health checks only.",
    ),
    option(
        "enable-pprof",
        Bool,
        "false",
        "Serve CPU profiles at /debug/pprof/profile; --log-level=debug enables them as well.",
    ),
];
