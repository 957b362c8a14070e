//! Histories of a real etcd, recorded without a fault, with a killed leader and with a paused one.
//! The checker must accept them, and reject each of them after every kind of [`damage`] at any
//! place.
//!
//! `TARGET=etcd UPDATE_GOLDENFILES=1 cargo test -p kvd-tests histories:: -- --include-ignored` records them.

mod damage;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use harness::history::check::Checker;
use harness::history::cluster_test::ClusterTest;
use harness::history::data::{Fault, Moment, Round};
use harness::history::record;
use harness::history::write_generator::ClientOptions;
use harness::{Cluster, ClusterOptions, Members, Target, go_program, workspace_binary};

/// Small enough to be read, and large enough for all kinds of calls.
const WORKLOAD: ClientOptions = ClientOptions {
    writers: 3,
    readers: 2,
    bound_readers: (0, 0),
    keys: 24,
    compact: true,
    deletions: 10,
    pause: Duration::from_millis(40),
    is_single_member: false,
};
/// Number of acknowledged writes before, during and after a fault.
const WRITES_PER_PHASE: usize = 25;
/// Distance between two places at which the same history is damaged.
const PLACES_STEP: usize = 7;
const DAMAGED_MIN: usize = 300;

#[derive(Clone, Copy, Debug)]
enum RecordedFault {
    None,
    LeaderKilled,
    LeaderPaused,
}

impl RecordedFault {
    const ALL: [Self; 3] = [Self::None, Self::LeaderKilled, Self::LeaderPaused];

    fn path(self) -> PathBuf {
        let name = match self {
            Self::None => "calm",
            Self::LeaderKilled => "leader-killed",
            Self::LeaderPaused => "leader-paused",
        };
        Path::new(env!("CARGO_MANIFEST_DIR")).join("histories").join(name).with_extension("jsonl")
    }

    /// Records the second round of a new cluster, because the first one gives the checker a state
    /// from earlier rounds.
    async fn record(self, target: Target) {
        let mut test =
            ClusterTest::new(Cluster::start_with(ClusterOptions::new(target, 3)).unwrap(), 1);
        test.start_clients(WORKLOAD);
        test.client_pool().wait_writes(WRITES_PER_PHASE, Instant::now()).await.unwrap();
        test.check().await.unwrap();
        test.start_clients(WORKLOAD);
        test.client_pool().wait_writes(WRITES_PER_PHASE, Instant::now()).await.unwrap();
        let leader = test.cluster.leader().await.unwrap();
        let from = Moment::now();
        match self {
            Self::None => {}
            Self::LeaderKilled => test.cluster.kill(leader).unwrap(),
            Self::LeaderPaused => test.cluster.pause(leader).unwrap(),
        }
        test.add_faults(vec![Fault { what: format!("{self:?}"), from, until: None }]);
        test.client_pool().wait_writes(WRITES_PER_PHASE, Instant::now()).await.unwrap();
        match self {
            Self::None => {}
            Self::LeaderKilled => test.cluster.start_again(leader).unwrap(),
            Self::LeaderPaused => test.cluster.resume(leader).unwrap(),
        }
        test.end_faults();
        test.client_pool().wait_writes(WRITES_PER_PHASE, Instant::now()).await.unwrap();
        test.check().await.unwrap();
        test.record(&self.path()).unwrap();
    }
}

/// Returns the recorded histories, with the state of the checker before each.
fn histories() -> Vec<(RecordedFault, Checker, Round)> {
    let load = |fault: RecordedFault| {
        let (before, round) = record::load(&fault.path()).unwrap();
        (fault, before, round)
    };
    RecordedFault::ALL.into_iter().map(load).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn histories_of_etcd_are_accepted() {
    if std::env::var_os("UPDATE_GOLDENFILES").is_some_and(|value| value == "1") {
        for fault in RecordedFault::ALL {
            fault.record(Target::from_env().unwrap()).await;
        }
    }
    for (fault, mut before, round) in histories() {
        let summary =
            before.check_round(&round).unwrap_or_else(|found| panic!("{fault:?}: {found:#?}"));
        assert!(
            summary.acknowledged >= 3 * WRITES_PER_PHASE as u64 && summary.reads >= 50,
            "{summary:?}"
        );
    }
}

#[test]
fn a_saved_history_is_read_back() {
    let dir = tempfile::tempdir().unwrap();
    for (fault, before, round) in histories() {
        let path = dir.path().join("again.jsonl");
        record::save(&path, &before, &round).unwrap();
        let [one, two] = [&path, &fault.path()].map(|path| fs::read_to_string(path).unwrap());
        assert!(one == two, "{fault:?} is not the same");
    }
}

#[test]
fn incomplete_and_foreign_files_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("half.jsonl");
    let whole = fs::read_to_string(RecordedFault::None.path()).unwrap();
    let (half, _) = whole.trim_end().rsplit_once('\n').unwrap();
    fs::write(&path, half).unwrap();
    let error = format!("{:#}", record::load(&path).unwrap_err());
    assert!(error.ends_with("has no end: it was not written to the last line"), "{error}");
    fs::write(&path, whole.replacen("{\"format\":2}", "{\"format\":3}", 1)).unwrap();
    let error = format!("{:#}", record::load(&path).unwrap_err());
    assert!(
        error.starts_with("line 1 of ") && error.ends_with("is not that of a history"),
        "{error}"
    );
}

/// A published checker gives the same verdicts on the keys, which are exported to it as registers.
#[test]
fn porcupine_gives_the_same_verdicts() {
    let Some(checker) = go_program("porcupine") else { return };
    let accepts = |files: &[PathBuf]| {
        let output = Command::new(&checker).args(files).output().unwrap();
        assert!(matches!(output.status.code(), Some(0 | 1)), "{output:?}");
        output.status.success()
    };
    for fault in RecordedFault::ALL {
        let dir = tempfile::tempdir().unwrap();
        let mut export = Command::new(workspace_binary("kvjepsen").unwrap());
        let export = export.arg("history").arg(fault.path()).arg("--edn").arg(dir.path());
        assert!(export.output().unwrap().status.success());
        let files = fs::read_dir(dir.path().join("registers")).unwrap();
        let files: Vec<PathBuf> = files.map(|entry| entry.unwrap().path()).collect();
        assert!(files.len() > 10 && accepts(&files), "{fault:?}");
        let mut detected = 0;
        for file in files {
            detected += u64::from(add_stale_read(&file) && !accepts(&[file]));
        }
        assert!(detected > 5, "{fault:?}: {detected}");
    }
}

/// Adds a last read that returns the initial value of the register. Returns true if another value
/// must be there.
fn add_stale_read(path: &Path) -> bool {
    let mut text = fs::read_to_string(path).unwrap();
    let is_overwritten = text.lines().skip(2).any(|line| line.contains(":ok, :f :write"));
    let value = text.split_once(":value ").unwrap().1.split_once(',').unwrap().0.to_owned();
    for (kind, value, time) in [("invoke", "nil", i64::MAX - 2), ("ok", &value, i64::MAX - 1)] {
        text +=
            &format!("{{:process 999, :type :{kind}, :f :read, :value {value}, :time {time}}}\n");
    }
    fs::write(path, text).unwrap();
    is_overwritten
}

#[test]
#[ignore = "slow"]
fn every_damage_is_detected() {
    let mut missed = Vec::new();
    let mut damaged = 0;
    for (what, damage) in damage::ALL {
        let damaged_before = damaged;
        for (fault, before, round) in histories() {
            for place in (0..).step_by(PLACES_STEP) {
                let mut broken = round.clone();
                if damage(&before, &mut broken, place).is_none() {
                    break;
                }
                damaged += 1;
                if before.clone().check_round(&broken).is_ok() {
                    missed.push(format!("{fault:?}, place {place}: {what}"));
                }
            }
        }
        assert!(damaged > damaged_before, "no history has a place for this: {what}");
    }
    assert!(missed.is_empty(), "{} of {damaged} not noticed: {missed:#?}", missed.len());
    assert!(damaged >= DAMAGED_MIN, "only {damaged} histories were damaged, too few for a result");
}
