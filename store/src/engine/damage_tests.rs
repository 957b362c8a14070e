//! Damaged engine files lead to an error or to the contents at an earlier flush, never to wrong
//! rows, a panic or a hang.

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::conformance::copy_dir;
use super::{Engine, OpenError, Reader, SledEngine, SledOptions, WriteBatch};
use crate::Fatal;

type Rows = BTreeMap<Bytes, Bytes>;

/// Long enough that only a hang exceeds it.
const HANG_TIMEOUT: Duration = Duration::from_secs(60);

/// Directory of an engine, and the contents at each flush, one of which readers must find.
struct EngineFixture {
    dir: tempfile::TempDir,
    flushed: Vec<Rows>,
}

impl EngineFixture {
    /// With `is_maintained`, the files are as maintenance leaves them, otherwise as a crash after a flush
    /// does.
    fn new(is_maintained: bool) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let engine = SledEngine::open(&dir.path().join("db"), SledOptions::default()).unwrap();
        let mut random = StdRng::seed_from_u64(3);
        let mut flushed = vec![Rows::new()];
        let mut rows = Rows::new();
        for round in 0..6_u32 {
            let row = |n: u32| {
                let value: Vec<u8> =
                    (0..random.random_range(0..600)).map(|_| random.random()).collect();
                // Half of the rows replace those of the previous round, so that places are reused.
                (Bytes::copy_from_slice(&(round * 100 + n).to_be_bytes()), Bytes::from(value))
            };
            let puts: Vec<(Bytes, Bytes)> = (0..200).map(row).collect();
            rows.extend(puts.clone());
            engine.apply(WriteBatch::from_iter(puts)).unwrap();
            engine.flush().unwrap();
            flushed.push(rows.clone());
        }
        if is_maintained {
            engine.maintain().unwrap();
            flushed.drain(..flushed.len() - 1);
        }
        let copy = tempfile::tempdir().unwrap();
        copy_dir(dir.path(), copy.path());
        Self { dir: copy, flushed }
    }

    fn files(&self) -> Vec<PathBuf> {
        let mut files = Vec::new();
        for folder in ["db", "db/metadata", "db/slabs"] {
            for entry in std::fs::read_dir(self.dir.path().join(folder)).unwrap() {
                let entry = entry.unwrap();
                let path = entry.path().strip_prefix(self.dir.path()).unwrap().to_owned();
                // The warning for users and empty slabs have no data to lose.
                if entry.metadata().unwrap().len() > 0 && path.is_relative() {
                    files.push(path);
                }
            }
        }
        files.retain(|file| self.dir.path().join(file).is_file());
        files.sort();
        assert!(files.len() > 3, "{files:?}");
        files
    }

    /// Damages a copy with `damage` and returns the outcome.
    fn outcome_after(&self, damage: impl FnOnce(&Path)) -> Outcome {
        let copy = tempfile::tempdir().unwrap();
        copy_dir(self.dir.path(), copy.path());
        damage(copy.path());
        let (send, outcome) = std::sync::mpsc::channel();
        let dir = copy.path().join("db");
        std::thread::spawn(move || {
            // A panic drops the sender.
            let _ = send.send(read_all(&dir));
        });
        let outcome = outcome.recv_timeout(HANG_TIMEOUT).expect("it neither panics nor hangs");
        match outcome {
            Ok(rows) => {
                let at = self.flushed.iter().position(|flushed| *flushed == rows);
                Outcome::Read(at.expect("what is read was there once"))
            }
            Err(Fatal::Engine(_)) => Outcome::Refused,
            Err(other) => panic!("not reported as damage: {other}"),
        }
    }
}

#[derive(Debug, PartialEq)]
enum Outcome {
    /// The rows are the contents at this flush.
    Read(usize),
    Refused,
}

/// Reads all rows without sled, then with it. Either both succeed and give the same rows, or both
/// fail.
fn read_all(dir: &Path) -> Result<Rows, Fatal> {
    let closed = SledEngine::open_read_only(dir).map_err(Fatal::from);
    let closed = closed.and_then(|rows| rows.map_or(Ok(Rows::new()), |rows| read(&rows)));
    let opened = SledEngine::open(dir, SledOptions::default()).map_err(Fatal::from);
    let opened = opened.and_then(|engine| {
        // Any change opens sled, even an empty one.
        engine.apply(WriteBatch::default())?;
        read(&*engine.reader())
    });
    match (&closed, &opened) {
        (Ok(closed), Ok(opened)) => assert!(closed == opened, "both read the same"),
        (Err(_), Err(_)) => {}
        (closed, opened) => {
            panic!("{:?} without sled, {:?} with it", closed.as_ref().err(), opened.as_ref().err())
        }
    }
    opened
}

fn read(reader: &dyn Reader) -> Result<Rows, Fatal> {
    let mut rows = Rows::new();
    let visit = &mut |key: &[u8], value: &[u8]| {
        rows.insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
        ControlFlow::Continue(())
    };
    reader.scan((Bound::Unbounded, Bound::Unbounded), visit)?;
    Ok(rows)
}

#[test]
fn a_missing_file_is_detected() {
    for is_maintained in [true, false] {
        let fixture = EngineFixture::new(is_maintained);
        for file in fixture.files() {
            let outcome =
                fixture.outcome_after(|dir| std::fs::remove_file(dir.join(&file)).unwrap());
            assert_eq!(outcome, Outcome::Refused, "{file:?}");
        }
    }
}

#[test]
#[ignore = "slow"]
fn a_truncated_file_is_detected() {
    for is_maintained in [true, false] {
        let fixture = EngineFixture::new(is_maintained);
        for file in fixture.files() {
            let bytes = std::fs::read(fixture.dir.path().join(&file)).unwrap();
            for length in [0, 1, bytes.len() / 2, bytes.len() - 1] {
                let damage =
                    |dir: &Path| std::fs::write(dir.join(&file), &bytes[..length]).unwrap();
                let outcome = fixture.outcome_after(damage);
                // A slab may have nothing but free slots.
                let slab = file.starts_with("db/slabs");
                if !slab {
                    assert_eq!(outcome, Outcome::Refused, "{file:?} cut to {length}");
                }
            }
        }
    }
}

#[test]
#[ignore = "slow"]
fn a_flipped_bit_is_detected_or_harmless() {
    let mut random = StdRng::seed_from_u64(11);
    for is_maintained in [true, false] {
        let fixture = EngineFixture::new(is_maintained);
        for file in fixture.files() {
            let bytes = std::fs::read(fixture.dir.path().join(&file)).unwrap();
            for _ in 0..4 {
                let mut flipped = bytes.clone();
                let at = random.random_range(0..bytes.len());
                flipped[at] ^= 1 << random.random_range(0..8);
                let damage = |dir: &Path| std::fs::write(dir.join(&file), &flipped).unwrap();
                let outcome = fixture.outcome_after(damage);
                // Damage to free slots is harmless.
                let slab = file.starts_with("db/slabs");
                if !slab {
                    assert_eq!(outcome, Outcome::Refused, "{file:?} at {at}");
                }
            }
        }
    }
}

#[test]
fn a_missing_newest_log_without_rows_is_accepted() {
    // Its name is not durable before the first flush. Without it sled would delete its snapshot.
    let fixture = EngineFixture::new(true);
    let dir = tempfile::tempdir().unwrap();
    let engine = SledEngine::open(&fixture.dir.path().join("db"), SledOptions::default()).unwrap();
    engine.apply(WriteBatch::default()).unwrap();
    copy_dir(fixture.dir.path(), dir.path());
    let metadata = dir.path().join("db/metadata");
    for entry in std::fs::read_dir(&metadata).unwrap() {
        let path = entry.unwrap().path();
        if path.file_name().unwrap().to_string_lossy().starts_with("log_") {
            assert_eq!(std::fs::metadata(&path).unwrap().len(), 0);
            std::fs::remove_file(path).unwrap();
        }
    }
    for _ in 0..3 {
        assert_eq!(read_all(&dir.path().join("db")).unwrap(), *fixture.flushed.last().unwrap());
    }
}

#[test]
fn an_interrupted_first_opening_is_no_damage() {
    let dir = tempfile::tempdir().unwrap();
    let db = dir.path().join("db");
    std::fs::create_dir_all(db.join("slabs")).unwrap();
    std::fs::create_dir_all(db.join("metadata")).unwrap();
    // The cookie is written without a sync, so a power failure leaves it empty.
    std::fs::write(db.join("durability_cookie"), "").unwrap();
    assert_eq!(read_all(&db).unwrap(), Rows::new());

    // sled has synced some of its files, and the first record of a flush is not written.
    let never_opened = tempfile::tempdir().unwrap();
    let engine = SledEngine::open(&never_opened.path().join("db"), SledOptions::default()).unwrap();
    let record = std::fs::read(never_opened.path().join("db/FLUSHED")).unwrap();
    engine.apply(WriteBatch::default()).unwrap();
    let copy = tempfile::tempdir().unwrap();
    copy_dir(never_opened.path(), copy.path());
    let db = copy.path().join("db");
    assert_ne!(std::fs::read(db.join("FLUSHED")).unwrap(), record);
    std::fs::write(db.join("FLUSHED"), record).unwrap();
    std::fs::write(db.join("durability_cookie"), "").unwrap();
    assert_eq!(read_all(&db).unwrap(), Rows::new());
}

#[test]
fn a_log_that_is_damaged_between_two_checkpoints_is_detected() {
    let dir = tempfile::tempdir().unwrap();
    let db = dir.path().join("db");
    let engine = SledEngine::open(&db, SledOptions::default()).unwrap();
    let checkpoint = |key: &'static str| {
        engine.apply(WriteBatch::from_iter([(Bytes::from(key), Bytes::from("value"))]))?;
        engine.flush()?;
        engine.maintain()
    };
    checkpoint("first").unwrap();
    let log = db.join("metadata/log_0000000000000001");
    let mut bytes = std::fs::read(&log).unwrap();
    bytes[8] ^= 1;
    std::fs::write(&log, bytes).unwrap();
    let error = checkpoint("second").unwrap_err().to_string();
    assert!(error.contains("log_0000000000000001"), "{error}");
}

#[test]
fn an_engine_stays_closed_after_an_error() {
    let fixture = EngineFixture::new(true);
    let db = fixture.dir.path().join("db");
    let engine = SledEngine::open(&db, SledOptions::default()).unwrap();
    for entry in std::fs::read_dir(db.join("slabs")).unwrap() {
        let path = entry.unwrap().path();
        let bytes = std::fs::read(&path).unwrap();
        std::fs::write(&path, vec![0xee; bytes.len()]).unwrap();
    }
    let reader = engine.reader();
    let first = reader.get(&500_u32.to_be_bytes()).unwrap_err();
    assert!(matches!(first, Fatal::Engine(_)), "{first}");
    assert!(reader.get(&0_u32.to_be_bytes()).is_err());
    assert!(engine.apply(WriteBatch::default()).is_err());
    assert!(engine.delete_many(&[]).is_err());
    assert!(engine.flush().is_err());
    assert!(engine.maintain().is_err());
    drop((engine, reader));
    // Opening it again would only fail at the same row.
    let error = SledEngine::open(&db, SledOptions::default()).err().unwrap();
    assert!(matches!(error, OpenError::Damaged(_)), "{error}");
}

/// Dropping the engine would otherwise write unflushed rows, and end the process if that fails.
#[test]
fn an_abandoned_engine_does_not_change_its_files() {
    for is_abandoned in [true, false] {
        let (dir, copy) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let engine = SledEngine::open(&dir.path().join("db"), SledOptions::default()).unwrap();
        let put = |key: &'static str| {
            let puts = vec![(Bytes::from(key), Bytes::from("value"))];
            engine.apply(WriteBatch::from_iter(puts))
        };
        put("flushed").unwrap();
        engine.flush().unwrap();
        put("later").unwrap();
        if is_abandoned {
            engine.abandon();
            assert!(put("refused").is_err());
        }
        drop(engine);
        copy_dir(dir.path(), copy.path());
        let rows = read_all(&copy.path().join("db")).unwrap();
        assert_eq!(rows.len(), if is_abandoned { 1 } else { 2 });
    }
}

#[test]
fn damage_that_a_defragmentation_finds_leads_to_a_rebuild() {
    let fixture = EngineFixture::new(true);
    let dir = fixture.dir.path().join("db");
    let engine = SledEngine::open(&dir, SledOptions::default()).unwrap();
    for slab in std::fs::read_dir(dir.join("slabs")).unwrap() {
        let path = slab.unwrap().path();
        std::fs::write(&path, vec![7; path.metadata().unwrap().len() as usize]).unwrap();
    }
    assert!(matches!(engine.rewrite_keys(), Err(Fatal::Engine(_))));
    drop(engine);
    let reopened = SledEngine::open(&dir, SledOptions::default());
    assert!(matches!(reopened, Err(OpenError::Damaged(why)) if why.starts_with("marked")));
}
