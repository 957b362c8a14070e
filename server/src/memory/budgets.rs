//! The three budgets, and their sizes.

use store::thresholds;
use tonic::Status;

use super::budget::{Budget, TooManyRequests};

pub static REQUESTS: Budget = Budget::new();
pub static RESPONSES: Budget = Budget::new();
pub static WATCHERS: Budget = Budget::new();

/// Value of `--client-memory-bytes` for which the thresholds give the sizes.
const REFERENCE_BYTES: u128 = 512 << 20;

/// Divides `--client-memory-bytes`: by default a quarter each for requests and watchers, and half for
/// responses. A quarter of the first two budgets is for small messages.
pub fn divide(client_bytes: usize) {
    let sizes = thresholds();
    for (budget, bytes, small_max) in [
        (&REQUESTS, sizes.request_budget_bytes, sizes.small_request_bytes),
        (&RESPONSES, sizes.response_budget_bytes, sizes.small_response_bytes),
    ] {
        let bytes = scaled(bytes, client_bytes);
        budget.set_sizes(small_max, bytes / 4, bytes - bytes / 4);
    }
    WATCHERS.set_sizes(0, 0, watcher_bytes(client_bytes));
}

pub fn watcher_bytes(client_bytes: usize) -> usize {
    client_bytes / 4
}

/// Returns a size of the thresholds in proportion to `--client-memory-bytes`.
pub fn scaled(bytes: usize, client_bytes: usize) -> usize {
    (bytes as u128 * client_bytes as u128 / REFERENCE_BYTES) as usize
}

/// Returns what a message takes from a budget.
pub fn counted(bytes: usize) -> usize {
    if bytes > thresholds().uncounted_bytes { bytes } else { 0 }
}

impl From<TooManyRequests> for Status {
    fn from(TooManyRequests: TooManyRequests) -> Status {
        Status::resource_exhausted("etcdserver: too many requests")
    }
}
