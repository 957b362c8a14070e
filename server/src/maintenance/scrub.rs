//! Finds damage in the WAL and the snapshot files while the member still has everything in its live state,
//! and replaces those files, so that the next start succeeds.
//!
//! The thread `kvd-scrub` only reads, unless it finds damage. It replaces a snapshot file itself. A segment of
//! the WAL goes away when the [maintenance thread](super::thread) has covered it with a snapshot and purged it.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use store::Fatal;
use store::error::describe_fatal;
use store::wal::Wal;

use crate::storage::repairs::Repairs;
use crate::storage::snapshots::{RepairOutcome, SNAPSHOT_RETRY_INTERVAL, Snapshots};
use crate::storage::store_handle::StoreHandle;
use crate::telemetry::metrics::METRICS;

/// A fifth of what a slow SD card delivers, so that the syncs of the log hardly wait.
const BYTES_PER_SECOND: f64 = (4 << 20) as f64;
/// Not a whole interval, or a machine that restarts every night would never be checked.
const FIRST_SCRUB_DELAY: Duration = Duration::from_secs(3600);
const RETIREMENT_CHECK_INTERVAL: Duration = Duration::from_millis(500);

pub struct Scrubber {
    pub wal: Wal,
    pub snapshots: Arc<Snapshots>,
    pub store_handle: Arc<StoreHandle>,
    pub repairs: Arc<Repairs>,
}

impl Scrubber {
    /// The thread ends with the process: each of its steps can be interrupted.
    pub fn spawn(self, interval: Duration) -> std::io::Result<()> {
        let run = move || {
            self.wal.wait_for_damage(interval.min(FIRST_SCRUB_DELAY));
            loop {
                match self.scrub() {
                    Ok(()) => METRICS.disk.scrubs.add(1),
                    Err(error) => tracing::warn!(%error, "cannot finish the scrub of the files"),
                }
                self.wal.wait_for_damage(interval);
            }
        };
        std::thread::Builder::new().name("kvd-scrub".into()).spawn(run).map(drop)
    }

    fn scrub(&self) -> Result<(), Fatal> {
        let pace = &mut |bytes: u64| {
            std::thread::sleep(Duration::from_secs_f64(bytes as f64 / BYTES_PER_SECOND));
        };
        let mut healed = Vec::new();

        for (path, damage) in self.snapshots.scrub(pace)? {
            let damage = describe_fatal(&damage);
            if self.heal_snapshot(&path, &damage)? {
                healed.push(damage);
            }
        }

        if let Some(damage) = self.wal.scrub(pace)?.first().map(describe_fatal) {
            tracing::warn!("{damage}; writing a snapshot that replaces this file");
            self.repairs.set_unhealed(Some(damage.clone()));
            while !self.wal.retire_damaged() {
                std::thread::sleep(RETIREMENT_CHECK_INTERVAL);
            }
            healed.push(damage);
        }

        if !healed.is_empty() {
            let outcome = "a new snapshot of the live state has replaced it, and nothing was lost";
            self.repairs.record(&healed.join(", and "), outcome);
        }
        self.repairs.set_unhealed(None);
        Ok(())
    }

    /// Returns false if the file is not damaged after all. Waits for disk space if necessary.
    fn heal_snapshot(&self, path: &Path, damage: &str) -> Result<bool, Fatal> {
        let mut is_confirmed = false;
        loop {
            match self.snapshots.replace_suspect(path, &self.store_handle.load())? {
                RepairOutcome::Sound => return Ok(is_confirmed),
                RepairOutcome::Replaced => return Ok(true),
                RepairOutcome::NoRoom => {
                    is_confirmed = true;
                    self.repairs.set_unhealed(Some(damage.to_owned()));
                    std::thread::sleep(SNAPSHOT_RETRY_INTERVAL);
                }
            }
        }
    }
}
