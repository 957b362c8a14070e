//! Options for disk and memory: kvd's own limits, and the settings of etcd's storage engine.

use super::Kind::{Bool, Bytes, Choice, Duration, Integer};
use super::{OptionSpec, option};

const OTHER_ENGINE: &str = "kvd's storage engine has no commit batches";

pub static OPTIONS: &[OptionSpec] = &[
    option(
        "client-memory-bytes",
        Bytes,
        "512MiB",
        "Memory that requests, responses and watchers of clients may take. The default is at most a \
         quarter of the memory of the machine or its cgroup.",
    ),
    option(
        "max-response-bytes",
        Bytes,
        "2GiB",
        "Memory that the keys and values of one response may take. The default is at most a \
         quarter of the memory.",
    ),
    option(
        "recent-bytes-max",
        Bytes,
        "16MiB",
        "Memory for changes that are not in the storage engine yet; a checkpoint frees it. The \
         default is at most 1/64 of the memory.",
    ),
    option("row-cache-bytes", Bytes, "0", "Memory for rows read from disk.")
        .accepted("the kernel's page cache keeps the rows that were read"),
    option(
        "log-cache-bytes",
        Bytes,
        "8MiB",
        "Memory for the WAL entries that are not applied or that a follower still needs. The \
         default is at most 1/128 of the memory.",
    ),
    option(
        "snapshot-log-bytes",
        Bytes,
        "64MiB",
        "Growth of the WAL after which a snapshot is written, or twice the size of the data, \
         including old versions, if that is more.",
    ),
    option(
        "scrub-interval",
        Duration,
        "24h",
        "Time between two checks of the WAL and the snapshot files on disk; 0 disables them. A damaged \
         file is replaced from the member's live state.",
    ),
    option(
        "log-retention-bytes",
        Bytes,
        "16MiB",
        "Size of the WAL kept before the second newest snapshot, for members that lag behind.",
    ),
    option(
        "disk-reserve-bytes",
        Bytes,
        "0",
        "Free disk space below which writes are rejected, with a warning below twice as much; 0 \
         means 5 % of the disk, at most 256MiB.",
    ),
    option(
        "grpc-threads",
        Integer(0, 1024),
        "0",
        "Number of threads that serve clients; 0 means half the number of CPUs, but two if there \
         are two or three.",
    ),
    option(
        "unsafe-no-fsync",
        Bool,
        "false",
        "Do not fsync the WAL. A power failure then loses acknowledged writes.",
    ),
    option(
        "snapshot-count",
        Integer(0, i64::MAX),
        "10000",
        "Number of WAL entries after which a snapshot is written, once the WAL has grown by the \
         size of the data. With the default, only --snapshot-log-bytes applies.",
    ),
    option(
        "snapshot-catchup-entries",
        Integer(0, i64::MAX),
        "5000",
        "Minimum number of WAL entries kept before the newest snapshot. With the default, \
         --log-retention-bytes applies instead.",
    )
    .experimental(),
    option(
        "max-snapshots",
        Integer(0, i64::MAX),
        "5",
        "Number of snapshot files kept, at least two; 0 means all that the disk has room for. \
         With the default, two are kept: each holds all data.",
    ),
    option(
        "max-wals",
        Integer(0, i64::MAX),
        "5",
        "Number of WAL files kept, or more if they are needed; 0 means all that the disk has room \
         for. With the default, --log-retention-bytes applies instead.",
    ),
    option("backend-batch-interval", Duration, "0s", "Time between commits of the storage engine.")
        .accepted(OTHER_ENGINE),
    option(
        "backend-batch-limit",
        Integer(0, i64::MAX),
        "0",
        "Number of operations in a commit of the storage engine.",
    )
    .accepted(OTHER_ENGINE),
    option(
        "backend-bbolt-freelist-type",
        Choice(&["", "map", "array"]),
        "",
        "Type of the free list.",
    )
    .experimental()
    .accepted("kvd's storage engine has no free list"),
    option(
        "bootstrap-defrag-threshold-megabytes",
        Integer(0, i64::MAX),
        "0",
        "Defragment the database at startup if at least this many MiB are unused; 0 means never.",
    )
    .experimental(),
    option(
        "memory-mlock",
        Bool,
        "false",
        "Lock the memory of this process, so that it is not swapped out.",
    )
    .experimental(),
];
