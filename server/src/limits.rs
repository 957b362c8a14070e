//! Limits of the server that are not options, with their reasons.

use std::time::Duration;

/// Messages about committed entries that may wait for the state machine, of about 100 bytes each.
pub const APPLY_MESSAGES_MAX: u64 = 1 << 16;

/// Largest HTTP/2 frame with data between members, and their write buffer for TLS. Each frame is a
/// system call.
pub const PEER_FRAME_BYTES_MAX: usize = 256 << 10;

/// Read buffer below TLS of a connection of another member. Without it, TLS reads 4 KiB at a time.
pub const PEER_READ_BYTES: usize = 64 << 10;

/// Bytes of proposals that wait for a result. Above it, connections that write much get "too many
/// requests". Others have a quarter more.
pub const PROPOSAL_BYTES_MAX: usize = 64 << 20;

/// Bytes of forwarded proposals that wait for a result at the leader, in multiples of its own limit.
/// Two followers at their limits stay below it.
pub const FORWARDED_PROPOSALS_FACTOR: usize = 3;
/// For messages of up to this size the factor is one higher, so that they are not refused because of
/// bulk writers.
pub const SMALL_FORWARD_BYTES_MAX: usize = 64 << 10;

/// Rows that wait in memory for a checkpoint, in percent of the configured limit. Above the first
/// value, a compaction pauses for the checkpoint. Above the second, the proposals of connections
/// that write much are delayed. Above the third, all proposals and apply wait for it.
pub const RECENT_PERCENT_OVERDUE: usize = 150;
pub const RECENT_PERCENT_BULK: usize = 300;
pub const RECENT_PERCENT_MAX: usize = 500;

/// Rate above which a connection writes much, and the memory of a row beyond its key and value, which
/// counts towards it. An API server of a small cluster writes a few kilobytes a second.
pub const BULK_BYTES_PER_SECOND: usize = 256 << 10;
pub const ROW_OVERHEAD_BYTES: usize = 256;

/// If more bytes of proposals have no result, those of such connections pass a queue. It lets as many bytes
/// through at a time. Less would leave the disk and the network idle between two syncs.
pub const BULK_WINDOW_BYTES: usize = 4 << 20;
/// Time in that queue after which the client gets "too many requests".
pub const BULK_QUEUE_WAIT_MAX: Duration = Duration::from_secs(5);

/// Rate of all these connections together while they are delayed, and the longest delay.
pub const DELAYED_BYTES_PER_SECOND: usize = 1 << 20;
pub const BULK_DELAY_MAX: Duration = Duration::from_secs(3);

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

/// Time limit for a proposal to wait for a checkpoint before it enters the log. Then the client gets
/// "too many requests". Shorter than the time limit of a request.
pub const CHECKPOINT_WAIT_MAX: Duration = Duration::from_secs(5);

/// Time limit for a client to send the bytes that distinguish HTTP/1 from HTTP/2, and then the headers of
/// its first HTTP/1 request.
pub const PREFACE_TIMEOUT: Duration = Duration::from_secs(10);

/// Time limit of a TLS handshake, as in etcd.
pub const TLS_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Means "no time limit" where a duration is required. Adding it to an `Instant` does not overflow.
pub const FOREVER: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

/// Bytes that a client may send on a stream before the service reads them.
pub const H2_STREAM_WINDOW: u32 = 64 << 10;

/// Total of the connection windows of all clients, because data that no service reads stays in memory
/// up to the window. Connections beyond the total get the smallest window that HTTP/2 allows.
pub const H2_WINDOWS_BYTES_MAX: usize = 64 << 20;
pub const H2_CONNECTION_WINDOW_MIN: u32 = (64 << 10) - 1;

/// Largest header list that a client may send, in bytes; some tokens have tens of kilobytes.
pub const H2_HEADER_LIST_BYTES_MAX: u32 = 64 << 10;

/// Bytes of headers that are not counted. A call keeps its headers in memory until it ends; larger
/// ones count towards [`INCOMPLETE_REQUEST_BYTES_MAX`].
pub const HEADER_BYTES_UNCOUNTED: usize = 8 << 10;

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

/// Total bytes of incomplete messages on all connections, and the bytes of each message that are not
/// counted, because the number of calls limits them. Above the total, clients get "too many requests".
pub const INCOMPLETE_REQUEST_BYTES_MAX: usize = 64 << 20;
pub const INCOMPLETE_REQUEST_BYTES_UNCOUNTED: usize = 4 << 10;
/// Messages up to this size are refused only at a quarter above that total.
pub const SMALL_REQUEST_BYTES_MAX: usize = 256 << 10;

/// Total bytes of the buffers that streams read their messages into, and the bytes of each buffer that
/// are not counted, because every stream has them. A buffer stays as large as its largest message.
pub const READ_BUFFERS_BYTES_MAX: usize = 32 << 20;
pub const READ_BUFFER_BYTES_UNCOUNTED: usize = 8 << 10;

/// Time limit for receiving one message. Each message of a stream has its own.
pub const MESSAGE_TIMEOUT: Duration = Duration::from_secs(60);

/// Total bytes of responses that wait to be sent, and the size of the pieces that connections get.
/// Above the total, clients get "too many requests". A single response may be larger than the total.
pub const RESPONSE_BYTES_MAX: usize = 128 << 20;
pub const RESPONSE_CHUNK_BYTES: usize = 16 << 10;

/// Further bytes for the responses to writes, and the size up to which one may use them. A write has been
/// applied, so it cannot wait for memory and begin again as a read does.
pub const WRITE_RESPONSES_BYTES_MAX: usize = 16 << 20;
pub const SMALL_WRITE_RESPONSE_BYTES_MAX: usize = 2 << 20;

/// Time for which a read waits if responses leave no memory for its own, and how often it checks that.
/// After it, the client gets "too many requests".
pub const RESPONSE_MEMORY_WAIT_MAX: Duration = Duration::from_secs(5);
pub const BUDGET_CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// Total bytes of responses that connections hold, above which their write buffers are smaller.
pub const SENDING_BYTES_MAX: usize = 32 << 20;

/// Total memory of all watchers, and the memory of one watcher without its keys (780 bytes were
/// measured). A Kubernetes control plane has fewer than 20,000 watchers, with keys of up to 200 bytes.
pub const WATCHER_BYTES_MAX: usize = 128 << 20;
pub const WATCHER_BYTES: usize = 1 << 10;

/// Memory of a watcher that a compaction has canceled, until its client cancels it, too.
pub const ENDED_WATCHER_BYTES: usize = 64;

/// Snapshots that clients may read at the same time.
pub const SNAPSHOT_READERS_MAX: usize = 16;

/// Time for which a compaction waits for a client that gets its snapshot from the store, and the
/// interval at which that is checked.
pub const SNAPSHOT_READER_GRACE: Duration = Duration::from_secs(5);
pub const SNAPSHOT_READER_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Time without reads after which a client can lose the rest of its response, if others need the
/// memory.
pub const STALLED_READER_TIMEOUT: Duration = Duration::from_secs(5);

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

/// Time for which a commit index may wait for the next entries. The timer may fire 1 ms late.
pub const COMMIT_DELAY: Duration = Duration::from_millis(1);
/// Time after a write or a linearizable read of a follower in which its commit index is not delayed.
pub const FOLLOWER_IDLE_AFTER: Duration = Duration::from_secs(1);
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

/// Messages of a stream that the JSON gateway reads before the call takes them.
pub const GATEWAY_MESSAGES_AHEAD: usize = 4;

/// The totals above, without [`WRITE_RESPONSES_BYTES_MAX`]. With another `--client-memory-bytes`, all of
/// them change in proportion.
pub const CLIENT_BUDGETS_BYTES: usize = INCOMPLETE_REQUEST_BYTES_MAX
    + SENDING_BYTES_MAX
    + READ_BUFFERS_BYTES_MAX
    + RESPONSE_BYTES_MAX
    + WATCHER_BYTES_MAX
    + PROPOSAL_BYTES_MAX
    + H2_WINDOWS_BYTES_MAX;

/// Memory that clients can make a member hold beyond its data: the totals, and what each stream and
/// each connection takes uncounted. `tests/it/misbehaving_clients` measures a member under attack.
pub const CLIENT_BYTES_MAX: usize = CLIENT_BUDGETS_BYTES
    + WRITE_RESPONSES_BYTES_MAX
    + INCOMPLETE_REQUEST_BYTES_MAX / 4
    + 2 * STREAMS_MAX * STREAM_BYTES
    + CONNECTIONS_MAX * CONNECTION_BYTES;
const STREAM_BYTES: usize = 8 << 10;
const CONNECTION_BYTES: usize = (20 << 10) + H2_CONNECTION_WINDOW_MIN as usize;
const _: () = assert!(CLIENT_BYTES_MAX <= 2048 << 20);

/// Returns the part of a budget if clients may occupy `client_memory` bytes in all.
pub fn part_of_client_memory(budget: usize, client_memory: usize) -> usize {
    (budget as u128 * client_memory as u128 / CLIENT_BUDGETS_BYTES as u128) as usize
}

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
