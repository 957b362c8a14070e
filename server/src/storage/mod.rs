//! The member's store and its files, as the other parts of the server use them.

use std::time::Duration;

pub mod defragment;
pub mod frame;
pub mod lineage;
pub mod maintenance_waker;
pub mod mounts;
pub mod repairs;
pub mod snapshots;
pub mod space;
pub mod standbys;
pub mod store_handle;

/// Time without progress while the engine opens, after which it counts as damaged.
pub const ENGINE_STALL_TIMEOUT: Duration = Duration::from_secs(120);
