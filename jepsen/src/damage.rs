//! Damage to a member's files between two starts: deleted, truncated or with flipped bits.
//!
//! A [`FileCorruptor`] damages only files that the member must be able to replace: all of `db/`, or
//! the newest snapshot file, which an older one, the log or the engine replaces. Nothing on the
//! member replaces a damaged log; that takes the other members: see [`damage_log`].

use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use harness::ExpectedFiles;
use rand::Rng;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Damage {
    DbDeleted,
    DbFileDeleted,
    DbTruncated,
    DbFlipped,
    SnapshotDeleted,
    SnapshotTruncated,
    SnapshotFlipped,
}

/// Descriptions of the damage that was done. `must_warn` is true if the member must log at its next
/// start that it rebuilds the engine.
#[derive(Debug, Default)]
pub(crate) struct DamageReport {
    pub(crate) descriptions: Vec<String>,
    pub(crate) must_warn: bool,
}

/// Damages the files of one member, and tracks which ones it needs to recover.
#[derive(Debug, Default)]
pub(crate) struct FileCorruptor {
    /// Damaged snapshot files that still exist.
    damaged_snapshots: BTreeSet<PathBuf>,
    /// True once there were two snapshot files: the log may then be purged, so one of them must
    /// stay intact.
    may_be_purged: bool,
    /// True if the engine's files were damaged since it was built.
    engine_is_suspect: bool,
    /// True if the newest snapshot file may come from another member. Then the log may begin after
    /// the end of the older ones.
    has_peers: bool,
    /// The newest snapshot file, if it is damaged or deleted. Until there is a newer one, only the
    /// engine has its data.
    lost_snapshot: Option<PathBuf>,
}

const DB_DAMAGES: [Damage; 4] =
    [Damage::DbDeleted, Damage::DbFileDeleted, Damage::DbTruncated, Damage::DbFlipped];
const SNAPSHOT_DAMAGES: [Damage; 3] =
    [Damage::SnapshotDeleted, Damage::SnapshotTruncated, Damage::SnapshotFlipped];

/// Draws one damage that a member of a cluster can recover from.
pub(crate) fn draw_one(rng: &mut StdRng) -> Damage {
    let choices: &[Damage] = if rng.random_bool(0.7) { &DB_DAMAGES } else { &SNAPSHOT_DAMAGES };
    *choices.choose(rng).expect("there are some")
}

/// Draws the damage of a round: often none, otherwise to the engine, the newest snapshot, or both.
pub(crate) fn draw(rng: &mut StdRng) -> Vec<Damage> {
    let db = *DB_DAMAGES.choose(rng).expect("there are some");
    let snapshot = *SNAPSHOT_DAMAGES.choose(rng).expect("there are some");
    match rng.random_range(0..100) {
        0..45 => vec![],
        45..75 => vec![db],
        75..85 => vec![snapshot],
        _ => vec![snapshot, db],
    }
}

impl FileCorruptor {
    /// Creates the corruptor for a member of a cluster, which may have received its state as a
    /// snapshot. Neither an older file nor the log replaces that, so the member can recover from
    /// only one damage at a time.
    pub(crate) fn for_cluster_member() -> Self {
        Self { may_be_purged: true, has_peers: true, ..Self::default() }
    }

    /// True if the engine may still have undetected damage: leaves are checked only when they are
    /// read.
    pub(crate) fn engine_is_suspect(&self) -> bool {
        self.engine_is_suspect
    }

    /// True if no damage is left.
    pub(crate) fn has_no_damage(&mut self, member_dir: &Path) -> Result<bool> {
        self.snapshots(member_dir)?;
        Ok(self.damaged_snapshots.is_empty()
            && self.lost_snapshot.is_none()
            && !self.engine_is_suspect)
    }

    /// Returns the state in which the files may be if the member is killed at this moment.
    pub(crate) fn file_state(&mut self, member_dir: &Path) -> Result<ExpectedFiles> {
        Ok(if self.has_no_damage(member_dir)? {
            ExpectedFiles::Undamaged
        } else {
            ExpectedFiles::Recoverable
        })
    }

    pub(crate) fn engine_was_rebuilt(&mut self) {
        self.engine_is_suspect = false;
    }

    /// Damages files that exist, as far as the member can still recover.
    pub(crate) fn damage_files(
        &mut self,
        member_dir: &Path,
        damages: &[Damage],
        rng: &mut StdRng,
    ) -> Result<DamageReport> {
        let mut report = DamageReport::default();
        let snapshots = self.snapshots(member_dir)?;
        for damage in damages {
            match DB_DAMAGES.contains(damage) {
                true if self.lost_snapshot.is_some() => {}
                true => {
                    let description = damage_file(*damage, &files(&member_dir.join("db"))?, rng)?;
                    self.engine_is_suspect |= description.is_some();
                    report.descriptions.extend(description);
                }
                // During an installation, only the received file has its data.
                false if self.has_peers && member_dir.join("db.building").exists() => {}
                false => {
                    // Names begin with the log index, so the last one is the newest.
                    let Some((newest, older)) = snapshots.split_last() else { continue };
                    let has_intact_older =
                        older.iter().any(|file| !self.damaged_snapshots.contains(file));
                    if has_intact_older || !self.may_be_purged {
                        report.descriptions.extend(damage_file(
                            *damage,
                            std::slice::from_ref(newest),
                            rng,
                        )?);
                        self.damaged_snapshots.insert(newest.clone());
                        self.lost_snapshot = self.has_peers.then(|| newest.clone());
                    }
                }
            }
            let may_delete = *damage == Damage::DbDeleted && self.lost_snapshot.is_none();
            if may_delete && member_dir.join("db").exists() {
                fs::remove_dir_all(member_dir.join("db"))?;
                self.engine_is_suspect = false;
                report.descriptions.push("db/ deleted".to_owned());
                // With the whole log and no snapshot, the data directory looks like that of a new
                // member.
                report.must_warn =
                    snapshots.iter().any(|file| !self.damaged_snapshots.contains(file));
            }
        }
        Ok(report)
    }

    /// Returns the snapshot files, oldest first.
    fn snapshots(&mut self, member_dir: &Path) -> Result<Vec<PathBuf>> {
        let mut snapshots = files(&member_dir.join("snap"))?;
        snapshots.retain(|path| path.extension().is_some_and(|extension| extension == "db"));
        self.damaged_snapshots.retain(|path| snapshots.contains(path));
        self.may_be_purged |= snapshots.len() > 1;
        self.lost_snapshot.take_if(|missing| snapshots.last() > Some(missing));
        Ok(snapshots)
    }
}

/// Flips some bits of a file of the member's log, or truncates it. Returns a description.
pub(crate) fn damage_log(member_dir: &Path, rng: &mut StdRng) -> Result<String> {
    let mut segments = files(&member_dir.join("wal"))?;
    segments.retain(|path| path.extension().is_some_and(|extension| extension == "wal"));
    let segment = segments.choose(rng).context("a member has a log")?;
    if rng.random_bool(0.3) { truncate(segment, rng) } else { flip(segment, rng) }
}

/// Damages one of `files`, if there is one that is not empty. Returns a description.
fn damage_file(damage: Damage, files: &[PathBuf], rng: &mut StdRng) -> Result<Option<String>> {
    let mut files = files.to_vec();
    files.retain(|file| fs::metadata(file).is_ok_and(|metadata| metadata.len() > 0));
    let Some(file) = files.choose(rng) else { return Ok(None) };
    Ok(Some(match damage {
        Damage::DbDeleted => return Ok(None),
        Damage::DbFileDeleted | Damage::SnapshotDeleted => {
            fs::remove_file(file)?;
            format!("{} deleted", name(file))
        }
        Damage::DbTruncated | Damage::SnapshotTruncated => truncate(file, rng)?,
        Damage::DbFlipped | Damage::SnapshotFlipped => flip(file, rng)?,
    }))
}

fn truncate(path: &Path, rng: &mut StdRng) -> Result<String> {
    let bytes = fs::metadata(path)?.len();
    let left = rng.random_range(0..bytes);
    OpenOptions::new().write(true).open(path)?.set_len(left)?;
    Ok(format!("{} cut from {bytes} to {left} bytes", name(path)))
}

fn flip(path: &Path, rng: &mut StdRng) -> Result<String> {
    let file = File::options().read(true).write(true).open(path)?;
    let bytes = file.metadata()?.len();
    let count = rng.random_range(1..=20);
    for _ in 0..count {
        let at = rng.random_range(0..bytes);
        let mut byte = [0];
        file.read_exact_at(&mut byte, at)?;
        byte[0] ^= 1 << rng.random_range(0..8);
        file.write_all_at(&byte, at)?;
    }
    Ok(format!("{count} bits of {} flipped", name(path)))
}

/// Returns all files below a folder, sorted; none if the folder does not exist.
fn files(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    let Ok(entries) = fs::read_dir(dir) else { return Ok(found) };
    for entry in entries {
        let path = entry?.path();
        match path.is_dir() {
            true => found.extend(files(&path)?),
            false => found.push(path),
        }
    }
    found.sort();
    Ok(found)
}

fn name(path: &Path) -> String {
    let parent = path.parent().and_then(Path::file_name).unwrap_or_default();
    format!(
        "{}/{}",
        parent.to_string_lossy(),
        path.file_name().unwrap_or_default().to_string_lossy()
    )
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    fn member(files: &[&str]) -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        for name in files {
            let path = dir.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, [7; 5000]).unwrap();
        }
        dir
    }

    fn is_intact(dir: &Path, name: &str) -> bool {
        fs::read(dir.join(name)).is_ok_and(|bytes| bytes == [7; 5000])
    }

    #[test]
    fn the_same_seed_causes_the_same_damage() {
        let once = || {
            let dir = member(&["db/a", "db/b", "snap/1.db", "snap/2.db", "wal/1.wal"]);
            let mut rng = StdRng::seed_from_u64(5);
            let both = [Damage::SnapshotFlipped, Damage::DbTruncated];
            let report =
                FileCorruptor::default().damage_files(dir.path(), &both, &mut rng).unwrap();
            assert!(is_intact(dir.path(), "wal/1.wal"));
            assert!(is_intact(dir.path(), "snap/1.db"));
            assert!(!is_intact(dir.path(), "snap/2.db"));
            assert_eq!(report.descriptions.len(), 2);
            report.descriptions
        };
        assert_eq!(once(), once());
    }

    #[test]
    fn the_last_intact_snapshot_is_not_damaged() {
        let mut rng = StdRng::seed_from_u64(5);
        for damage in SNAPSHOT_DAMAGES {
            let dir = member(&["snap/1.db", "snap/2.db"]);
            let mut corruptor = FileCorruptor::default();
            assert!(corruptor.has_no_damage(dir.path()).unwrap());
            for _ in 0..3 {
                corruptor.damage_files(dir.path(), &[damage], &mut rng).unwrap();
                let is_gone = damage == Damage::SnapshotDeleted;
                assert_eq!(corruptor.has_no_damage(dir.path()).unwrap(), is_gone);
                assert!(is_intact(dir.path(), "snap/1.db"));
                assert!(!is_intact(dir.path(), "snap/2.db"));
            }
        }
    }

    #[test]
    fn the_engine_is_not_damaged_without_an_intact_snapshot() {
        let mut rng = StdRng::seed_from_u64(5);
        for damage in SNAPSHOT_DAMAGES {
            let dir = member(&["db/a", "snap/1.db", "snap/2.db"]);
            let mut corruptor = FileCorruptor::for_cluster_member();
            assert_eq!(
                corruptor.damage_files(dir.path(), &[damage], &mut rng).unwrap().descriptions.len(),
                1
            );
            assert!(!corruptor.has_no_damage(dir.path()).unwrap());
            for db_damage in DB_DAMAGES {
                corruptor.damage_files(dir.path(), &[db_damage], &mut rng).unwrap();
                assert!(is_intact(dir.path(), "db/a"), "{damage:?}, then {db_damage:?}");
            }
            fs::write(dir.path().join("snap/3.db"), [7; 5000]).unwrap();
            corruptor.damage_files(dir.path(), &[Damage::DbFlipped], &mut rng).unwrap();
            assert!(!is_intact(dir.path(), "db/a"), "{damage:?}, and a newer file");
        }
    }

    #[test]
    fn a_missing_engine_must_be_reported_if_a_snapshot_exists() {
        let mut rng = StdRng::seed_from_u64(5);
        let mut deleted = |files: &[&str], damages: &[Damage]| {
            let dir = member(files);
            FileCorruptor::default().damage_files(dir.path(), damages, &mut rng).unwrap().must_warn
        };
        assert!(deleted(&["db/a", "snap/1.db"], &[Damage::DbDeleted]));
        assert!(!deleted(&["db/a"], &[Damage::DbDeleted]));
        let both = [Damage::SnapshotTruncated, Damage::DbDeleted];
        assert!(!deleted(&["db/a", "snap/1.db"], &both));
        assert!(deleted(&["db/a", "snap/1.db", "snap/2.db"], &both));
    }
}
