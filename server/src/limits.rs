//! Limits of the server that are not options, with their reasons.

use std::time::Duration;

/// Messages about committed entries that may wait for the state machine, of about 100 bytes each.
pub const APPLY_MESSAGES_MAX: u64 = 1 << 16;

/// Largest HTTP/2 frame with data between members, and their write buffer for TLS. Each frame is a
/// system call.
pub const PEER_FRAME_BYTES_MAX: usize = 256 << 10;

/// Read buffer below TLS of a connection of another member. Without it, TLS reads 4 KiB at a time.
pub const PEER_READ_BYTES: usize = 64 << 10;

/// Rows that wait in memory for a checkpoint, in percent of the configured limit. Above the first
/// value, a compaction pauses for the checkpoint. Above the second, large proposals wait for
/// it, and above the third, small ones and apply do.
pub const RECENT_PERCENT_OVERDUE: usize = 150;
pub const RECENT_PERCENT_LARGE: usize = 300;
pub const RECENT_PERCENT_MAX: usize = 500;

/// Interval at which each runtime collects the memory that other threads have freed.
pub const MEMORY_COLLECTION_INTERVAL: Duration = Duration::from_secs(2);
/// Interval at which the maintenance thread returns free memory to the kernel, and the time after which
/// any thread does so, because that one waits for the disk.
pub const MEMORY_RELEASE_INTERVAL: Duration = Duration::from_secs(1);
pub const ALLOCATOR_RELEASE_DELAY: Duration = Duration::from_secs(5);

/// Bytes that a message may have beyond `--max-request-bytes` before it is refused undecoded, as in etcd.
pub const REQUEST_OVERHEAD_BYTES: usize = 512 << 10;

/// Time limit of a request that waits for consensus. Two election timeouts are added to it, as in etcd.
pub const REQUEST_TIMEOUT_BASE: Duration = Duration::from_secs(5);

/// Time after which a starting member serves clients even if it has no leader or lags behind. It
/// reports that it is ready only after it has published its attributes.
pub const READY_TIMEOUT: Duration = Duration::from_secs(5);
/// Time that a start waits for a port in use. The port of a killed process is free only shortly
/// after the process ends.
pub const PORT_TIMEOUT: Duration = Duration::from_secs(1);

/// Delay before a process exits because of another member's request, so that its response is sent
/// first.
pub const EXIT_DELAY: Duration = Duration::from_millis(100);

/// Time limit of a founder for responses of members that may already run, as in etcd.
pub const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(1);

/// Time limit of a joining member for responses of the cluster.
pub const JOIN_TIMEOUT: Duration = Duration::from_secs(3);

/// Clean shutdown: time limit for the last spans to reach their collector.
pub const SPANS_FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// Clean shutdown: time limit for open requests before their connections are closed.
pub const DRAIN_TIMEOUT: Duration = Duration::from_millis(1000);

/// Longest time for which a stop waits for the last checkpoint and the file of the wear counter.
pub const STOP_WRITES_WAIT_MAX: Duration = Duration::from_secs(1);

/// Clean shutdown: time limit for the transfer of leadership.
pub const LEADER_TRANSFER_TIMEOUT: Duration = Duration::from_millis(500);

/// Time limit for a client to close its side of a connection that the server closes.
pub const LINGER_TIMEOUT: Duration = Duration::from_secs(1);

/// Time without progress while the engine opens, after which it counts as damaged.
pub const ENGINE_STALL_TIMEOUT: Duration = Duration::from_secs(120);

/// Time without a checkpoint after which an engine that was kept open for the next one is closed.
pub const ENGINE_IDLE_TIMEOUT: Duration = Duration::from_secs(1);

/// Interval at which the maintenance thread checks sizes and free space. The check writes nothing.
pub const MAINTENANCE_INTERVAL: Duration = Duration::from_millis(500);

/// Time for which a defragmentation waits while readers keep a compaction from removing rows.
pub const DEFRAGMENT_WAIT_MAX: Duration = Duration::from_secs(60);

/// After each mebibyte that was applied: time limit of one wait for a checkpoint to free memory,
/// and the most waits while more rows than [`RECENT_PERCENT_MAX`] are in memory.
pub const APPLY_WAIT_MAX: Duration = Duration::from_secs(1);
pub const APPLY_WAITS_MAX: usize = 30;

/// Time limit for a client to send the bytes that distinguish HTTP/1 from HTTP/2, and then the headers of
/// its first HTTP/1 request.
pub const PREFACE_TIMEOUT: Duration = Duration::from_secs(10);

/// Time limit of a TLS handshake, as in etcd.
pub const TLS_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Means "no time limit" where a duration is required. Adding it to an `Instant` does not overflow.
pub const FOREVER: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

/// Bytes that a client may send on a stream before the service reads them.
pub const H2_STREAM_WINDOW: u32 = 64 << 10;

/// Largest header list that a client may send, in bytes; some tokens have tens of kilobytes.
pub const H2_HEADER_LIST_BYTES_MAX: u32 = 64 << 10;

/// Open streams of a client on one connection, even if `--max-concurrent-streams` allows more.
pub const H2_STREAMS_MAX: u32 = 8 << 10;

/// Open streams on all connections together. A stream is open until the end of its response is written.
/// Above the limit, calls are refused. Above twice the limit, connections that open more are closed.
pub const STREAMS_MAX: usize = 16 << 10;

/// Connections of clients, if the process may open enough files.
pub const CONNECTIONS_MAX: usize = 12 << 10;

/// Connections of other members. Each member has a few.
pub const PEER_CONNECTIONS_MAX: usize = 256;

/// Connections to `--listen-metrics-urls`. Clients that use up theirs must not make probes fail.
pub const METRICS_CONNECTIONS_MAX: usize = 64;

/// Time without data on a connection of another member before it is pinged, and the time limit for
/// the response. The connection of a member that lost power must not take up a place for hours.
pub const PEER_PING_INTERVAL: Duration = Duration::from_secs(5);
pub const PEER_PING_TIMEOUT: Duration = Duration::from_secs(20);

/// File descriptors reserved for the log, the engine, snapshots, other members and monitoring.
pub const FILES_RESERVED: u64 = 512;

/// Time limit for receiving one message, the wait for its memory included. Each message of a stream has its own.
pub const MESSAGE_TIMEOUT: Duration = Duration::from_secs(60);

/// Time limit of a call that waits for the memory of its response, unless the client has set a shorter one.
pub const MEMORY_WAIT_MAX: Duration = Duration::from_secs(60);

/// Memory of one watcher without its keys; 780 bytes were measured.
pub const WATCHER_BYTES: usize = 1 << 10;

/// Memory of a watcher that a compaction has canceled, until its client cancels it, too.
pub const ENDED_WATCHER_BYTES: usize = 64;

/// Snapshots that clients may read at the same time.
pub const SNAPSHOT_READERS_MAX: usize = 16;

/// Time for which a compaction waits for a client that gets its snapshot from the store, and the
/// interval at which that is checked.
pub const SNAPSHOT_READER_GRACE: Duration = Duration::from_secs(5);
pub const SNAPSHOT_READER_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Time after which a client that neither sends nor reads loses its call, if others wait for its memory.
pub const STALLED_CLIENT_TIMEOUT: Duration = Duration::from_secs(5);

/// Silence on an accepted connection before the kernel sends a probe, and the time between probes, as in
/// etcd.
pub const TCP_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(30);

/// Free disk space that snapshot files and checkpoints do not use, besides the log's next segment.
pub const LOG_MARGIN_BYTES: u64 = 2 << 20;

/// Delay after a snapshot file could not be written for lack of space, or was refused by a member, before
/// the next attempt, and how often it doubles at most while the file is damaged only during the transfer.
pub const SNAPSHOT_RETRY_INTERVAL: Duration = Duration::from_secs(5);
pub const SNAPSHOT_RETRY_DOUBLINGS: u32 = 6;

/// Largest message that a member accepts from another: a batch of entries, or one entry with the
/// largest request that can be configured.
pub const PEER_MESSAGE_BYTES_MAX: usize = 64 << 20;

/// Time after which a stream for ReadIndex rounds that has failed is opened again.
pub const READ_STREAM_PAUSE: Duration = Duration::from_secs(1);

/// Time limit for a follower to acknowledge entries, its fsync included, before they are sent again.
pub const APPEND_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval at which this time limit is checked.
pub const APPEND_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Time limit for the response to a vote request, which the voter syncs to disk first. Until then
/// the candidate requests no votes for another term.
pub const VOTE_TIMEOUT: Duration = Duration::from_secs(10);

/// Time limit for the target of a leadership transfer to confirm that it campaigns.
pub const TRANSFER_ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// Size of a piece of a snapshot file that is sent to a member, and how many pieces wait for the network.
pub const SNAPSHOT_PIECE_BYTES: usize = 256 << 10;
pub const SNAPSHOT_PIECES_AHEAD: usize = 4;

/// Time limit for the next piece of a snapshot file. A sender that lost power does not close the
/// connection, and the incomplete file takes up disk space until then.
pub const SNAPSHOT_STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Time limit of the leader for the response to a snapshot file, plus the time to send it at the
/// minimum speed. Even the slowest SD card takes less time to store, verify and install it.
pub const SNAPSHOT_ANSWER_TIMEOUT: Duration = Duration::from_secs(300);
pub const SNAPSHOT_BYTES_PER_SECOND_MIN: u64 = 1 << 20;

/// Delay between a compaction and the comparison of its hash, so that the other members can apply it, too.
pub const COMPACTION_CHECK_DELAY: Duration = Duration::from_secs(1);

/// Longest time for which the leader waits for the hash of a late member, if there is no majority
/// without it.
pub const LATE_HASH_WAIT_MAX: Duration = Duration::from_secs(30);

/// Time limit for another member to hash its data.
pub const HASH_TIMEOUT: Duration = Duration::from_secs(60);

/// Interval at which a member probes the others, and the time that a member must be unreachable, or
/// reachable again, before that is logged.
pub const PROBE_INTERVAL: Duration = Duration::from_secs(1);
pub const REACHABILITY_DEBOUNCE: Duration = Duration::from_secs(3);

/// Interval at which the member table, the alarms and the log's statistics are checked for changes to log.
pub const EVENTS_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Maximum number of log lines about events of one kind in a row, and the interval between further
/// ones. A cluster that elects leaders all night logs less than 200 KB a day.
pub const EVENT_LINES_BURST: u32 = 20;
pub const EVENT_LINE_INTERVAL: Duration = Duration::from_secs(60);

/// Interval at which the result of a health page is logged again if it has not changed.
pub const HEALTH_LINE_INTERVAL: Duration = Duration::from_secs(600);

/// Shortest time between two log lines about a slow disk.
pub const SLOW_DISK_INTERVAL: Duration = Duration::from_secs(60);

/// Interval at which a write at the quota is checked again.
pub const QUOTA_RETRY_INTERVAL: Duration = Duration::from_millis(5);
/// Interval at which a member checks how much of the quota is used.
pub const QUOTA_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Longest time for which a write at the quota waits for a compaction to remove old versions, and for the
/// results of other proposals. It is below the 5 s after which etcdctl and kvctl give up.
pub const QUOTA_WAIT_MAX: Duration = Duration::from_secs(2);

/// Interval at which the leader checks for expired leases, the most that one check returns, and the
/// most that are revoked concurrently, as in etcd: writes of clients are proposed between them.
pub const LEASE_CHECK_INTERVAL: Duration = Duration::from_millis(500);
pub const EXPIRED_LEASES_MAX: usize = 500;
pub const LEASE_REVOKES_MAX: usize = 16;

/// Renewals that the lease task takes or answers before the other tasks of the raft thread run.
pub const LEASE_REQUESTS_PER_TURN: usize = 1024;

/// Time after which an expired lease that still exists is revoked again.
pub const LEASE_REVOKE_RETRY: Duration = Duration::from_secs(3);

/// Interval at which the remaining TTL of a long lease is checkpointed in the log, interval at
/// which the leader checks for such leases, and the most checkpoints in one proposal.
pub const LEASE_CHECKPOINT_INTERVAL: Duration = Duration::from_secs(300);
pub const LEASE_CHECKPOINT_CHECK_INTERVAL: Duration = Duration::from_secs(10);
pub const LEASE_CHECKPOINTS_MAX: usize = 1000;

/// Delay before a lease request that the leader did not answer is sent again, as in etcd.
pub const LEASE_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Longest name of a user or a role: the longest key of a bbolt file. A longer one ends the etcd process.
pub const NAME_BYTES_MAX: usize = 32 << 10;

/// Client reads that wait for the disk at the same time, each on its own thread. More reads wait for these.
pub const DISK_READS_MAX: usize = 16;

/// Reads of history for watchers that wait for the disk at the same time, and the same for previous values
/// of new changes. Each kind has its own threads, so that no other read waits behind thousands of watchers.
pub const WATCH_DISK_READS_MAX: usize = 4;

/// Hashes of the data that are computed for clients at the same time, with about 10 MiB each. More wait.
pub const HASHES_MAX: usize = 2;

/// Passwords that are hashed at the same time, and how many may wait before clients get "too many
/// requests". One hash takes about 50 ms of a core at the default cost.
pub const PASSWORD_HASHES_MAX: usize = 2;
pub const PASSWORDS_WAITING_MAX: usize = 256;

/// Time limit for a call to wait until this member has applied the entry that created its token.
pub const TOKEN_WAIT_MAX: Duration = Duration::from_secs(5);

/// Keepalive requests of one stream that may wait for their responses.
pub const LEASE_KEEPALIVES_AHEAD: usize = 128;

/// Larger messages that are converted at the same time. More wait.
pub const JSON_CONVERSIONS_MAX: usize = 2;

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

/// Number of join tokens in a cluster, and of the uses of one, and its TTL.
pub const JOIN_TOKENS_MAX: usize = 100;
pub const JOIN_TOKEN_USES_MAX: u32 = 16;
pub const JOIN_TOKEN_TTL_MAX: Duration = Duration::from_secs(365 * 24 * 3600);
/// The token of `kvd init` is enough for a cluster of five.
pub const FIRST_TOKEN_USES: u32 = 4;
pub const FIRST_TOKEN_TTL: Duration = Duration::from_secs(24 * 3600);

/// Interval at which a member checks if its certificates are due. Short, because the clock may jump.
pub const RENEWAL_CHECK_INTERVAL_MAX: Duration = Duration::from_secs(60);

/// Interval at which a member checks if a backup is due, and its first pause after one has failed.
pub const BACKUP_CHECK_INTERVAL_MAX: Duration = Duration::from_secs(10);
pub const BACKUP_RETRY_PAUSE: Duration = Duration::from_secs(15 * 60);
/// Time after which a backup counts as failed, and another member may make one.
pub const BACKUP_TIMEOUT: Duration = Duration::from_secs(3600);
/// Number of the newest backups that stay in any case after a backup on request. The one before it may
/// be of the same hour, and the last from before a mistake.
pub const BACKUPS_SPARED_ON_REQUEST: usize = 10;

/// Bytes of a part of an upload to S3, which are in memory. 10,000 parts limit a backup to 83 GB.
pub const S3_PART_BYTES: usize = 8 << 20;
/// Attempts of a request to S3, and the pause after the first.
pub const S3_ATTEMPTS: u32 = 3;
pub const S3_RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Time for which a server outside of the cluster may be silent.
pub const EXTERNAL_SERVER_TIMEOUT: Duration = Duration::from_secs(60);

/// Time for the report of a member, and the time for which a survey of all members is used again.
pub const REPORT_TIMEOUT: Duration = Duration::from_secs(3);
pub const SURVEY_AGE_MAX: Duration = Duration::from_secs(1);
/// Interval of the surveys for notifications, and the time for delivering one.
pub const NOTIFY_SURVEY_INTERVAL_MAX: Duration = Duration::from_secs(30);
pub const NOTIFY_TIMEOUT: Duration = Duration::from_secs(15);
/// Interval at which the counter of written bytes is saved.
pub const WEAR_SAVE_INTERVAL: Duration = Duration::from_secs(3600);
