//! Counts the bytes that the member has written to disks since its data began, without backups.
//!
//! The kernel counts the whole pages that the process writes. A file carries the sum over restarts; a
//! crash loses what was counted since its last update. Times are those for which the member ran, because
//! the clock of a Raspberry Pi may jump.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use base::panics::lock;
use serde::{Deserialize, Serialize};

use super::MonitorState;
use crate::atomic_file::replace_file;
use crate::telemetry::metrics::METRICS;

/// Interval at which the counter of written bytes is saved.
const WEAR_SAVE_INTERVAL: Duration = Duration::from_secs(3600);

const HOUR: u64 = 3600;
const DAY: u64 = 24 * HOUR;

/// Total bytes written, at a total running time of the member.
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Serialize)]
struct Sample {
    seconds: u64,
    bytes: u64,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
struct History {
    newest: Sample,
    /// At least an hour apart, oldest first. Only the first is older than a day.
    earlier: Vec<Sample>,
}

impl History {
    fn add(&mut self, sample: Sample) {
        if self.earlier.last().is_none_or(|last| last.seconds + HOUR <= self.newest.seconds) {
            self.earlier.push(self.newest);
        }
        // The bytes of a backup are subtracted a moment after the kernel has counted them.
        self.newest = Sample { bytes: sample.bytes.max(self.newest.bytes), ..sample };
        let old = self.earlier.iter().filter(|it| it.seconds + DAY <= sample.seconds).count();
        self.earlier.drain(..old.saturating_sub(1));
    }

    /// None in the first hour, in which the start outweighs the load.
    fn bytes_per_day(&self) -> Option<u64> {
        let first = self.earlier.first()?;
        let seconds = self.newest.seconds.checked_sub(first.seconds).filter(|it| *it >= HOUR)?;
        let bytes = self.newest.bytes.saturating_sub(first.bytes);
        Some((bytes as f64 * DAY as f64 / seconds as f64) as u64)
    }
}

pub struct WearCounter {
    file: PathBuf,
    at_start: Sample,
    started: Instant,
    history: Mutex<History>,
    pub endurance_bytes: Option<u64>,
}

pub struct WrittenBytes {
    pub total: u64,
    pub per_day: Option<u64>,
}

impl WearCounter {
    /// Begins at zero if the file is missing or damaged.
    pub(super) fn load(file: PathBuf, endurance_bytes: Option<u64>) -> WearCounter {
        let stored = std::fs::read(&file).unwrap_or_default();
        let history: History = serde_json::from_slice(&stored).unwrap_or_default();
        let (at_start, started) = (history.newest, Instant::now());
        WearCounter { file, at_start, started, history: Mutex::new(history), endurance_bytes }
    }

    /// None if the kernel does not count the writes of a process.
    pub fn read(&self) -> Option<WrittenBytes> {
        let history = self.update()?;
        Some(WrittenBytes { total: history.newest.bytes, per_day: history.bytes_per_day() })
    }

    fn update(&self) -> Option<History> {
        let counters = std::fs::read_to_string("/proc/self/io").ok()?;
        let written = counters.lines().find_map(|line| line.strip_prefix("write_bytes: "))?;
        let written = written.parse::<u64>().ok()?.saturating_sub(METRICS.disk.backup_bytes.get());
        let mut history = lock(&self.history);
        history.add(Sample {
            seconds: self.at_start.seconds + self.started.elapsed().as_secs(),
            bytes: self.at_start.bytes.saturating_add(written),
        });
        Some(history.clone())
    }

    /// Writes the file, and waits for the disk.
    pub fn save(&self) {
        let Some(history) = self.update() else { return };
        let json = serde_json::to_string(&history).expect("numbers can be encoded");
        if let Err(error) = replace_file(&self.file, &json, 0o600) {
            tracing::warn!("{error:#}; after a restart, the figure for wear is too low");
        }
    }
}

/// Saves the counter for as long as the member runs.
pub async fn keep_saving(state: Arc<MonitorState>) {
    loop {
        tokio::time::sleep(WEAR_SAVE_INTERVAL).await;
        let state = state.clone();
        // It fails only when the member stops.
        let _ = tokio::task::spawn_blocking(move || state.wear.save()).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_is_that_of_the_last_day() {
        let mut history = History::default();
        history.add(Sample { seconds: HOUR - 1, bytes: 5000 });
        assert_eq!(history.bytes_per_day(), None);
        history.add(Sample { seconds: HOUR, bytes: 5000 });
        assert_eq!(history.bytes_per_day(), Some(24 * 5000));
        for minute in 1..=3 * 24 * 60 {
            history.add(Sample { seconds: HOUR + 60 * minute, bytes: 5000 + minute });
        }
        assert_eq!(history.bytes_per_day(), Some(24 * 60));
        assert!(history.earlier.len() <= 26, "{history:?}");
    }
}
