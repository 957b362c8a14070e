//! Limits that clients can observe and that are not options, with their reasons.

use std::time::Duration;

/// Bytes that a message may have beyond `--max-request-bytes` before it is refused undecoded, as in etcd.
pub const REQUEST_OVERHEAD_BYTES: usize = 512 << 10;

/// Time limit of a request that waits for consensus. Two election timeouts are added to it, as in etcd.
pub const REQUEST_TIMEOUT_BASE: Duration = Duration::from_secs(5);

/// Time after which a starting member serves clients even if it has no leader or lags behind. It
/// reports that it is ready only after it has published its attributes.
pub const READY_TIMEOUT: Duration = Duration::from_secs(5);

/// Clean shutdown: time limit for open requests before their connections are closed.
pub const DRAIN_TIMEOUT: Duration = Duration::from_millis(1000);

/// Time limit for a client to close its side of a connection that the server closes.
pub const LINGER_TIMEOUT: Duration = Duration::from_secs(1);

/// Time for which a defragmentation waits while readers keep a compaction from removing rows.
pub const DEFRAGMENT_WAIT_MAX: Duration = Duration::from_secs(60);

/// Time limit for a client to send the bytes that distinguish HTTP/1 from HTTP/2, and then the headers of
/// its first HTTP/1 request.
pub const PREFACE_TIMEOUT: Duration = Duration::from_secs(10);

/// Time limit of a TLS handshake, as in etcd.
pub const TLS_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Means "no time limit" where a duration is required. Adding it to an `Instant` does not overflow.
pub const FOREVER: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

/// Bytes that a client may send on a stream before the service reads them.
pub const H2_STREAM_WINDOW: u32 = 64 << 10;

/// The same for members, and for a few connections of clients that send large requests. Each of those may hold
/// the unread bytes of eight such streams.
pub const H2_WIDE_STREAM_WINDOW: u32 = 1 << 20;
pub const H2_WIDE_CONNECTIONS_MAX: usize = 16;

/// Largest header list that a client may send, in bytes; some tokens have tens of kilobytes.
pub const H2_HEADER_LIST_BYTES_MAX: u32 = 64 << 10;

/// Open streams of a client on one connection, even if `--max-concurrent-streams` allows more.
pub const H2_STREAMS_MAX: u32 = 8 << 10;

/// Open streams on all connections together. A stream is open until the end of its response is written.
/// Above the limit, calls are refused. Above twice the limit, connections that open more are closed.
pub const STREAMS_MAX: usize = 16 << 10;

/// Connections of clients, if the process may open enough files.
pub const CONNECTIONS_MAX: usize = 12 << 10;

/// Connections to `--listen-metrics-urls`. Clients that use up theirs must not make probes fail.
pub const METRICS_CONNECTIONS_MAX: usize = 64;

/// Time limit for receiving one message, the wait for its memory included. Each message of a stream has its own.
pub const MESSAGE_TIMEOUT: Duration = Duration::from_secs(60);

/// Time limit of a call that waits for the memory of its response, unless the client has set a shorter one.
pub const MEMORY_WAIT_MAX: Duration = Duration::from_secs(60);

/// Time after a request for the progress in which a watch stream gets progress notifications after each write.
pub const EARLY_PROGRESS_TIME: Duration = Duration::from_secs(1);

/// Pause after these notifications, for each watcher of the stream. So a stream gets 200 a second on average
/// at most. A longer pause would slow down `kubectl apply`, which needs one after each object.
pub const EARLY_PROGRESS_PAUSE: Duration = Duration::from_millis(5);

/// Snapshots that clients may read at the same time.
pub const SNAPSHOT_READERS_MAX: usize = 16;

/// Time after which a client that neither sends nor reads loses its call, if others wait for its memory.
pub const STALLED_CLIENT_TIMEOUT: Duration = Duration::from_secs(5);

/// Silence on an accepted connection before the kernel sends a probe, and the time between probes, as in
/// etcd.
pub const TCP_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(30);

/// Largest message that a member accepts from another: a batch of entries, or one entry with the
/// largest request that can be configured.
pub const PEER_MESSAGE_BYTES_MAX: usize = 64 << 20;

/// Longest time for which a write at the quota waits for a compaction to remove old versions, and for the
/// results of other proposals. It is below the 5 s after which etcdctl and kvctl give up.
pub const QUOTA_WAIT_MAX: Duration = Duration::from_secs(2);

/// Longest name of a user or a role: the longest key of a bbolt file. A longer one ends the etcd process.
pub const NAME_BYTES_MAX: usize = 32 << 10;

/// Passwords that are hashed at the same time, and how many may wait before clients get "too many
/// requests". One hash takes about 50 ms of a core at the default cost.
pub const PASSWORD_HASHES_MAX: usize = 2;
pub const PASSWORDS_WAITING_MAX: usize = 256;

/// Time limit for a call to wait until this member has applied the entry that created its token.
pub const TOKEN_WAIT_MAX: Duration = Duration::from_secs(5);

/// Connections of `kvd join` that a member serves at the same time, and that may wait for that.
pub const JOIN_CONNECTIONS_MAX: usize = 16;

/// Size of a message between `kvd join` and a member, and the time for sending it.
pub const JOIN_MESSAGE_BYTES_MAX: u64 = 64 << 10;
pub const JOIN_MESSAGE_TIMEOUT: Duration = Duration::from_secs(5);

/// Length of the name and of the peer URL of a machine that joins.
pub const JOIN_NAME_BYTES_MAX: usize = 300;

/// Time for which `kvd join` waits for its token file, and for a member that does not respond.
pub const JOIN_CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

/// Number of certificates of devices in a cluster, bytes of the name and of the prefix of one, and its
/// days. X.509 has the same limit for a name.
pub const DEVICES_MAX: usize = 256;
pub const DEVICE_NAME_BYTES_MAX: usize = 64;
pub const DEVICE_PREFIX_BYTES_MAX: usize = 512;
pub const DEVICE_DAYS_MAX: u32 = 20 * 365;

/// Time for which a device without a valid certificate stays connected, to receive the reason.
pub const REFUSED_DEVICE_TIMEOUT: Duration = Duration::from_secs(5);

/// Number of standbys in a cluster. The leader sends every write to each of them.
pub const STANDBYS_MAX: usize = 4;

/// Number of join tokens in a cluster, and of the uses of one, and its TTL.
pub const JOIN_TOKENS_MAX: usize = 100;
pub const JOIN_TOKEN_USES_MAX: u32 = 16;
pub const JOIN_TOKEN_TTL_MAX: Duration = Duration::from_secs(365 * 24 * 3600);

/// The token of `kvd init` is enough for a cluster of five.
pub const FIRST_TOKEN_USES: u32 = 4;
pub const FIRST_TOKEN_TTL: Duration = Duration::from_secs(24 * 3600);

/// Time after which a backup counts as failed, and another member may make one.
pub const BACKUP_TIMEOUT: Duration = Duration::from_secs(3600);

/// Difference between the clocks of members up to which the times of their changes are reliable.
pub const CLOCK_TOLERANCE: Duration = Duration::from_secs(5 * 60);

/// Purges of the history that the cluster remembers. One replaces the earlier ones that it covers.
pub const PURGES_MAX: usize = 256;

/// Size of a damaged end of the WAL that a single member drops with `--self-repair`. It covers the flash pages
/// that a power cut can tear.
pub const DROPPED_LOG_BYTES_MAX: u64 = 256 << 10;
