//! The sizes at which a member changes how it does an operation: in steps, on another thread, after a
//! wait. A client notices them only by time.
//!
//! Most loads stay below the defaults. So the simulator [draws](Thresholds::draw) tiny values, and its
//! few keys reach the code beyond each threshold.

use std::ops::RangeInclusive;
use std::sync::OnceLock;

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;

/// Declares each field with its default and its tiny values, so that none can lack these.
macro_rules! thresholds {
    ($($(#[$doc:meta])* $name:ident: $default:expr, $tiny:expr;)*) => {
        #[derive(Clone, Copy, Debug)]
        pub struct Thresholds {
            $($(#[$doc])* pub $name: usize,)*
        }

        impl Thresholds {
            pub const DEFAULT: Self = Self { $($name: $default,)* };

            /// `choose` gets the default and the tiny values of each field, and returns its value.
            pub fn draw(mut choose: impl FnMut(usize, RangeInclusive<usize>) -> usize) -> Self {
                Self { $($name: choose($default, $tiny),)* }
            }
        }
    };
}

thresholds! {
    // The store. Its tests have few keys, and need some of the tiny values as well.

    /// Keys and leaves that are visited while the lock is held once.
    step_keys: 512, 2..=8;
    /// Rows that one step of a range reads from the engine, and their bytes. The last row may exceed the bytes.
    step_rows: 1024, 1..=4;
    step_row_bytes: MIB, 1..=KIB;
    /// Bytes of keys and values that one step adds to a range that drops candidates.
    step_pruned_bytes: if cfg!(test) { 4 } else { 256 * KIB }, 1..=64;
    /// Candidates of a range that are filtered and sorted on a thread that must not block.
    inline_candidates: 4096, 2..=4;
    /// Keys that a command deletes on the raft thread. That takes a few milliseconds.
    inline_deleted_keys: 2048, 1..=4;
    /// Events of a revision that are searched on a thread that must not block.
    inline_events: 8192, 1..=4;
    /// Changed keys of a watcher that the index examines to find its next revision, and to find many.
    indexed_keys_for_one: if cfg!(test) { 2 } else { 256 }, 1..=4;
    indexed_keys_for_many: if cfg!(test) { 3 } else { 8192 }, 1..=8;
    /// Revisions or rows of the history that are examined while the lock is held once.
    history_step_revisions: 512, 1..=8;
    /// Mean size of the writes to a segment of the log from which on the next is not filled with zeroes.
    /// That would write more than the metadata of its few syncs, which is about 16 KiB each.
    large_log_write_bytes: 64 * KIB, 64..=KIB;

    // Consensus.

    /// Entries, and their bytes, that are applied before their events and results are sent.
    apply_batch_entries: 512, 1..=4;
    apply_batch_bytes: MIB, 1..=KIB;
    /// Keys that are put or deleted before the other tasks of the raft thread run, such as heartbeats.
    changes_per_turn: 4096, 1..=8;
    /// Bytes of entries that are read from the log at a time to apply them.
    apply_read_bytes: MIB, 1..=KIB;
    /// Bytes of entries in a message to a follower. On a slow link, several fit between two heartbeats.
    append_bytes: 512 * KIB, KIB..=8 * KIB;
    /// Bytes of such a message from which on a follower keeps the entries in the buffer that received them.
    shared_append_bytes: 32 * KIB, 1..=KIB;
    /// Bytes of such messages that wait for a follower's disk.
    unanswered_append_bytes: 32 * MIB, 32 * KIB..=256 * KIB;
    /// Bytes of proposals that a member forwards to the leader in one message.
    forward_bytes: MIB, 1..=KIB;

    /// Largest proposal that does not wait behind larger ones.
    small_proposal_bytes: 16 * KIB, 16..=256;
    /// Bytes of the larger proposals that have no result yet, and the same for the small ones. Less would
    /// leave the disk and the network idle between two syncs.
    proposal_window_bytes: 4 * MIB, 512..=8 * KIB;

    // Memory of clients.

    /// Largest message that takes no memory from a budget, because the number of calls limits these.
    uncounted_bytes: 16 * KIB, 16..=256;
    /// The budgets for requests and for responses, if clients have 512 MiB in all.
    request_budget_bytes: 128 * MIB, 256..=8 * KIB;
    response_budget_bytes: 256 * MIB, 256..=8 * KIB;
    /// Largest request, and largest response, that does not wait behind larger ones.
    small_request_bytes: 128 * KIB, 64..=KIB;
    small_response_bytes: 2 * MIB, 64..=KIB;
    /// Bytes of a response that a connection gets at a time.
    response_piece_bytes: 16 * KIB, 256..=2 * KIB;

    // The API.

    /// Largest message that the JSON gateway converts on the thread of its connection.
    inline_json_bytes: 64 * KIB, 1..=KIB;
    /// Size of the data up to which a client gets its snapshot from a file.
    snapshot_file_bytes: 64 * MIB, 1..=KIB;
    /// Keys of a lease that are copied while the store's lock is held once.
    lease_step_keys: 4096, 1..=4;

    // Watches; `watch::Limits` in the server explains these.

    // gRPC libraries refuse more than 4 MiB by default.
    watch_response_bytes: 4 * MIB - 128, 1..=KIB;
    ring_scan_events: 256, 1..=8;
    watch_queue_responses: 128, 2..=8;
    watch_queue_bytes: 256 * KIB, 256..=2 * KIB;
    watch_batch_revisions: 1000, 1..=8;
    watch_batch_bytes: 5 * MIB / 2, 1..=2 * KIB;
    watch_lane_bytes: 32 * MIB, 256..=4 * KIB;
    watch_crowded_bytes: 32 * KIB, 128..=512;
    watch_step_revisions: 250, 1..=4;
    watch_step_bytes: 128 * KIB, 1..=KIB;

    // The history beyond compactions.

    /// Bytes of changes that are compressed together.
    history_block_bytes: 256 * KIB, 64..=4 * KIB;
    /// Bytes of a segment, which is in memory until it is complete.
    history_segment_bytes: MIB, 4 * KIB..=32 * KIB;
    /// Bytes of keys and values in a response. A diff has twice as many.
    history_page_bytes: MIB, 256..=8 * KIB;
}

static THRESHOLDS: OnceLock<Thresholds> = OnceLock::new();

/// Returns the thresholds of this process.
pub fn thresholds() -> &'static Thresholds {
    THRESHOLDS.get_or_init(|| Thresholds::DEFAULT)
}

impl Thresholds {
    /// Makes these the thresholds of this process.
    ///
    /// # Panics
    /// If it has used others.
    pub fn install(self) {
        assert!(THRESHOLDS.set(self).is_ok(), "the thresholds are set before their first use");
    }
}
