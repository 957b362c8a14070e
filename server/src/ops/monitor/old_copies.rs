//! Keeps the list of old copies for the metrics, which must not wait for the disk.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use base::panics::lock;
use store::datadir::OldCopy;

use super::MonitorState;

/// Short, because users run `kvctl doctor` again right after they have deleted a copy.
const INTERVAL: Duration = Duration::from_secs(5);

/// Each round reads the names in a few folders. The copies are measured only when their list has changed.
pub async fn keep_listing(state: Arc<MonitorState>, data_dir: PathBuf, wal_dir: Option<PathBuf>) {
    let update = move || {
        let found = OldCopy::find(&data_dir, wal_dir.as_deref());
        let has_changed = lock(&state.old_copies).iter().map(|(copy, _)| copy).ne(&found);
        if has_changed {
            let measured = found.iter().map(|copy| (copy.clone(), copy.measure())).collect();
            *lock(&state.old_copies) = measured;
        }
    };
    // It fails only when the member stops.
    while tokio::task::spawn_blocking(update.clone()).await.is_ok() {
        tokio::time::sleep(INTERVAL).await;
    }
}
