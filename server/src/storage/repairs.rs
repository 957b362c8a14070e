//! The recent repairs of this machine's files, which the metrics report. They describe the card and not the
//! member, so their file is outside the folder `member` and outlasts a replacement.

use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Instant;

use base::panics::lock;
use base::text;
use client::health::REPAIR_MEMORY_DAYS;
use serde::{Deserialize, Serialize};
use store::datadir::markers;

use crate::atomic_file::replace_file;

/// Limits the file on a card that fails all the time.
const RECORDS_MAX: usize = 100;

#[derive(Clone, Deserialize, Serialize)]
pub struct Repair {
    /// Unix time in seconds.
    time: i64,
    pub damage: String,
    /// What was done, and what may be lost.
    pub outcome: String,
    /// Set for a repair by this process. A Pi often repairs itself before its clock is set.
    #[serde(skip)]
    made_at: Option<Instant>,
}

impl Repair {
    /// Returns the Unix time in seconds.
    pub fn time(&self) -> i64 {
        self.made_at.map_or(self.time, |made_at| now() - made_at.elapsed().as_secs().cast_signed())
    }
}

pub struct Repairs {
    file: PathBuf,
    /// Oldest first.
    records: Mutex<Vec<Repair>>,
    /// Damage that a scrub has found, and that is still on the disk.
    unhealed: Mutex<Option<String>>,
}

impl Repairs {
    /// A file that cannot be read counts as empty.
    pub fn load(data_dir: &Path) -> Self {
        let file = markers::REPAIRS.path(data_dir);
        let stored = std::fs::read(&file).ok().and_then(|json| serde_json::from_slice(&json).ok());
        Self { file, records: Mutex::new(stored.unwrap_or_default()), unhealed: Mutex::default() }
    }

    /// Records a repair before it is made. It counts once if it is repeated after an interruption, so
    /// `outcome` must name what is specific to it, such as a member or an entry.
    pub fn record_attempt(&self, damage: &str, outcome: &str) {
        lock(&self.records).pop_if(|last| last.damage == damage && last.outcome == outcome);
        self.record(damage, outcome);
    }

    /// Logs and records a repair.
    pub fn record(&self, damage: &str, outcome: &str) {
        tracing::warn!("repair: {damage}; {outcome}");
        let mut records = self.recent();
        records.push(Repair {
            time: now(),
            damage: damage.to_owned(),
            outcome: outcome.to_owned(),
            made_at: Some(Instant::now()),
        });
        records.drain(..records.len().saturating_sub(RECORDS_MAX));

        let json = serde_json::to_string(&records).expect("repairs are plain text and numbers");
        *lock(&self.records) = records;
        if let Err(error) = replace_file(&self.file, &json, 0o600) {
            tracing::warn!("{error:#}");
        }
    }

    /// Returns the repairs of the last [`REPAIR_MEMORY_DAYS`], oldest first.
    pub fn recent(&self) -> Vec<Repair> {
        let earliest = now() - REPAIR_MEMORY_DAYS * 24 * 3600;
        lock(&self.records).iter().filter(|repair| repair.time() > earliest).cloned().collect()
    }

    pub fn unhealed(&self) -> Option<String> {
        lock(&self.unhealed).clone()
    }

    pub fn set_unhealed(&self, damage: Option<String>) {
        *lock(&self.unhealed) = damage;
    }
}

fn now() -> i64 {
    text::now_ms() / 1000
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repairs_outlast_a_restart_and_count_once_until_they_are_old() {
        let folder = tempfile::tempdir().unwrap();
        let old = r#"[{"time":1,"damage":"long ago","outcome":""}]"#;
        std::fs::write(markers::REPAIRS.path(folder.path()), old).unwrap();
        for (damage, outcome) in [("first", "a"), ("first", "a"), ("first", "b"), ("second", "b")] {
            Repairs::load(folder.path()).record_attempt(damage, outcome);
        }
        let recent = Repairs::load(folder.path()).recent();
        let damages: Vec<&str> = recent.iter().map(|repair| &*repair.damage).collect();
        assert_eq!(damages, ["first", "first", "second"]);
    }
}
