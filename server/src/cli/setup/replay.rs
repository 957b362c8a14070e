//! Applies the log that follows a backup, up to the goal of `kvd restore`, and writes the result to a
//! snapshot file.
//!
//! The entries are applied as a member applies them, with no timer and no client. So a lease expires exactly
//! where the log says so, however long the restore takes.
//!
//! The name of a piece has the revision that the member had at its end, and the replay must arrive at the same.
//! It goes on beyond the goal to the next such revision, so that this also proves a goal within a piece.

use std::fs::{self, DirBuilder};
use std::io::{Cursor, Read};
use std::ops::ControlFlow;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, ensure};
use base::text::{self, Zone};
use etcd_data::check_free_space;
use proto::internal::command::Op;
use store::disk::remove_all;
use store::engine::{Engine, SledEngine, SledOptions};
use store::entry::Entry;
use store::mvcc::{Store, StoreOptions};
use store::snapshot::{self, Snapshot};

use super::arguments::{Arguments, Goal};
use super::backup_source::{BackupSource, LocalFile, SecretKeys};
use super::outcome::Reached;
use super::print_line;
use crate::history::timeline::{self, Found, Run};
use crate::ops::backup::catalog::pieces_after;
use crate::ops::backup::listing::Listing;
use crate::ops::backup::log::pieces::{self, Kind, LogFile, Timeline};

/// Names of the folder for the pieces and the engine, and of the result.
const SCRATCH_DIR: &str = "restoring-log";
const RESULT_FILE: &str = "restoring-log.db";
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// Returns a snapshot file of the goal in `dir`, or `None` if the backup is the result.
pub(super) fn reach_goal(
    source: &BackupSource,
    backup: &Snapshot,
    arguments: &Arguments,
    dir: &Path,
) -> anyhow::Result<Option<LocalFile>> {
    let (goal, revision) = (arguments.goal, backup.revision()?);
    let time_ms = source.time.map(|time| time * 1000);
    let backup_alone =
        || Reached { revision, time_ms, damage: None }.check(arguments).map(|()| None);
    if !source.is_chosen || goal == Goal::Revision(revision) {
        return backup_alone();
    }
    let scratch = Scratch::create(dir.join(SCRATCH_DIR))?;
    let Some(log) = FetchedLog::fetch(source, backup, arguments, &scratch.0)? else {
        print_line("No WAL was archived after this backup, so it is restored as it is.");
        return backup_alone();
    };
    let bytes = backup.packed_bytes()?;
    check_free_space(dir, 2 * bytes)?;
    let store = open_store(backup, &scratch.0)?;
    let mut proven = Proven::at(revision);
    let reached = log.apply(&store, goal, &mut proven)?;
    let sizes = store.sizes();
    let data = store.snapshot_source();
    log.prove(&store, &mut proven)?;
    print_line(&format!("With the archived WAL, the data has revision {}.", reached.revision));
    Reached { time_ms: reached.time_ms.or(time_ms), ..reached }.check(arguments)?;
    check_free_space(dir, sizes.live_bytes + sizes.history_bytes)?;
    let result = LocalFile { path: dir.join(RESULT_FILE), is_copy: true };
    snapshot::save(&data, &result.path, &mut |_| ControlFlow::Continue(()))?;
    Ok(Some(result))
}

/// A folder that is removed when this is dropped.
pub(super) struct Scratch(pub(super) PathBuf);

impl Scratch {
    pub(super) fn create(path: PathBuf) -> anyhow::Result<Self> {
        let created = remove_all(&path).and_then(|()| DirBuilder::new().mode(0o700).create(&path));
        created.with_context(|| format!("cannot create {}", path.display()))?;
        Ok(Self(path))
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // The next restore removes it otherwise.
        let _ = remove_all(&self.0);
    }
}

fn open_store(backup: &Snapshot, scratch: &Path) -> anyhow::Result<Arc<Store>> {
    let engine: Arc<dyn Engine> =
        Arc::new(SledEngine::open(&scratch.join("db"), SledOptions::default())?);
    snapshot::load(backup, &engine)?;
    Ok(Store::open(engine, StoreOptions::default())?)
}

/// The last revision on which the replay and the archive have agreed.
struct Proven {
    revision: i64,
    /// A transaction that fails only in the replay leaves the revision as it is, so it needs a proof of its own.
    has_later_txn: bool,
}

impl Proven {
    fn at(revision: i64) -> Self {
        Self { revision, has_later_txn: false }
    }
}

/// The pieces that follow a backup without a gap. They are checked, and are local files without encryption.
struct FetchedLog<'a> {
    timeline: Timeline,
    dir: &'a Path,
    pieces: Vec<LogFile>,
    /// The times of their commands, by index.
    runs: Vec<Run>,
    /// Reason why they end before the entries that the target knows of.
    gap: Option<String>,
}

impl<'a> FetchedLog<'a> {
    /// `None` if the backup never had a log, or if that was removed for its age.
    fn fetch(
        source: &BackupSource,
        backup: &Snapshot,
        arguments: &Arguments,
        dir: &'a Path,
    ) -> anyhow::Result<Option<Self>> {
        let (Some(timeline), mut index) = (Timeline::of(backup), backup.state().applied.index)
        else {
            return Ok(None);
        };
        let files = pieces_after(&Listing::read(&*source.target, Some(timeline))?, timeline, index);
        if files.is_empty() {
            return Ok(None);
        }
        let is_encrypted =
            |file: &LogFile| matches!(file.kind, Kind::Piece { is_encrypted: true, .. });
        let keys =
            files.iter().any(is_encrypted).then(|| SecretKeys::read(arguments.identity.as_deref()));
        let (keys, mut progress) = (keys.transpose()?, Progress::new("Reading the log"));
        let mut log = Self { timeline, dir, pieces: Vec::new(), runs: Vec::new(), gap: None };
        for (number, file) in files.iter().enumerate() {
            if !file.continues(index) {
                continue;
            }
            progress.update(number, files.len());
            let path = timeline.path(file);
            // An error of the target is no gap: the next attempt may succeed.
            let content = read_whole(source.target.open(&path))
                .with_context(|| format!("cannot read {path}"))?;
            let plain = match keys.as_ref().filter(|_| is_encrypted(file)) {
                Some(keys) => {
                    read_whole(keys.open(Box::new(Cursor::new(content))).map_err(Into::into))
                }
                None => Ok(content),
            };
            match plain.and_then(|plain| log.add_times(file, &plain, index).map(|()| plain)) {
                // Another piece may overlap it.
                Err(error) => log.gap = Some(format!("{path} cannot be used: {error}")),
                Ok(plain) => {
                    fs::write(dir.join(file.to_string()), plain)
                        .context("cannot keep a copy of the log")?;
                    log.pieces.push(*file);
                    (index, log.gap) = (file.last.index, None);
                }
            }
        }
        if log.gap.is_none() && files.last().is_some_and(|file| file.last.index > index) {
            log.gap =
                Some(format!("{} lacks the piece with entry {}", timeline.folder(), index + 1));
        }
        Ok(Some(log))
    }

    /// Checks a piece, and notes the times of its entries after `index`.
    fn add_times(&mut self, file: &LogFile, content: &[u8], index: u64) -> anyhow::Result<()> {
        let entries = pieces::decode(self.timeline, file, content)?
            .into_iter()
            .filter(|(id, _)| id.index > index);
        let times = entries.map(|(id, payload)| Ok((id.index, time_of(&decode(&payload)?))));
        for (index, time_ms) in times.collect::<anyhow::Result<Vec<_>>>()? {
            if let Some(time_ms) = time_ms {
                timeline::extend(&mut self.runs, index as i64, time_ms);
            }
        }
        Ok(())
    }

    /// Applies further pieces, until a recorded revision has confirmed the present one.
    fn prove(&self, store: &Store, proven: &mut Proven) -> anyhow::Result<()> {
        let reached = store.revision();
        let last_recorded = self.pieces.iter().rposition(|file| file.time_and_revision().is_some());
        for file in &self.pieces[..last_recorded.map_or(0, |last| last + 1)] {
            let is_proven = proven.revision >= reached && !proven.has_later_txn;
            if is_proven || file.last.index <= store.applied().index {
                continue;
            }
            let content = fs::read(self.dir.join(file.to_string()))?;
            for (id, payload) in pieces::decode(self.timeline, file, &content)? {
                if id.index > store.applied().index {
                    ensure!(id > store.applied(), "{file} does not continue the entries before it");
                    store.apply_within(id, decode(&payload)?.input(), None)?;
                }
            }
            self.finish_piece(store, file, proven)?;
        }
        Ok(())
    }

    fn finish_piece(
        &self,
        store: &Store,
        file: &LogFile,
        proven: &mut Proven,
    ) -> anyhow::Result<()> {
        if let Some((_, recorded)) = file.time_and_revision() {
            ensure!(
                store.revision() == recorded,
                "the archived WAL does not reproduce the cluster's data: it leads to revision {}, where {} \
                 records {recorded}. This happens if kvd 1.2.0 has repaired a single member since the last \
                 full backup. Nothing was changed. If the member still runs, make a new backup with kvctl \
                 backups now. Otherwise, --revision {} restores the last state that is known to be right",
                store.revision(),
                self.timeline.path(file),
                proven.revision
            );
            *proven = Proven::at(recorded);
        }
        // As the maintenance thread does, so that memory and disk stay bounded.
        while store.compact_step()? {}
        if store.checkpoint_due() {
            store.checkpoint()?;
        }
        Ok(())
    }

    /// Applies the entries up to the goal.
    fn apply(&self, store: &Store, goal: Goal, proven: &mut Proven) -> anyhow::Result<Reached> {
        let wanted_ms = if let Goal::Time(period) = goal { Some(period.last_ms) } else { None };
        // The clock of a machine that has just been set up may be behind.
        let times =
            timeline::Timeline::new(self.runs.clone(), text::now_ms().max(wanted_ms.unwrap_or(0)));
        let (stop, mut progress) = (Stop::of(goal, &times), Progress::new("Applying the log"));
        let (mut last_change_ms, mut latest_ms) = (None, None);
        let mut apply_all = || {
            for (number, file) in self.pieces.iter().enumerate() {
                progress.update(number, self.pieces.len());
                let content = fs::read(self.dir.join(file.to_string()))?;
                for (id, payload) in pieces::decode(self.timeline, file, &content)? {
                    let entry = decode(&payload)?;
                    if id.index <= store.applied().index {
                        continue;
                    }
                    if stop.is_before(store, id.index as i64, time_of(&entry)) {
                        return Ok(());
                    }
                    ensure!(id > store.applied(), "{file} does not continue the entries before it");
                    let time_ms =
                        time_of(&entry).filter(|it| times.is_reliable(id.index as i64, *it));
                    latest_ms = latest_ms.max(time_ms);
                    proven.has_later_txn |=
                        matches!(&entry, Entry::Command(it) if matches!(it.op, Some(Op::Txn(_))));
                    if store.apply_within(id, entry.input(), None)?.events.is_some() {
                        last_change_ms = time_of(&entry).filter(|time_ms| *time_ms != 0);
                    }
                }
                self.finish_piece(store, file, proven)?;
            }
            anyhow::Ok(())
        };
        apply_all()?;
        if let Some(time_ms) = last_change_ms {
            print_line(&format!(
                "A key was last changed at {}.",
                text::format_time(time_ms, Zone::Utc)
            ));
        }
        let is_at_goal = stop.is_reached(store);
        Ok(Reached {
            revision: store.revision(),
            time_ms: wanted_ms.filter(|_| is_at_goal).or(latest_ms),
            damage: self.gap.clone().filter(|_| !is_at_goal),
        })
    }
}

/// The place in the log at which a goal is reached.
#[derive(Clone, Copy)]
enum Stop {
    Never,
    AtRevision(i64),
    /// Before the first entry from `first` on that is later.
    InRun {
        first: i64,
        time_ms: i64,
    },
    /// `has_later` is false if no entry shows that the log goes beyond the time.
    After {
        index: i64,
        has_later: bool,
    },
}

impl Stop {
    fn of(goal: Goal, times: &timeline::Timeline) -> Self {
        let time_ms = match goal {
            Goal::Newest => return Self::Never,
            Goal::Revision(revision) => return Self::AtRevision(revision),
            Goal::Time(period) => period.last_ms,
        };
        match times.find(time_ms) {
            Found::Within(run) => Self::InRun { first: run.first, time_ms },
            Found::Between { earlier, later, undated } => {
                if undated > 0 {
                    print_line(&format!(
                        "Warning: the next {undated} commands have no reliable time, and are left out; \
                         --revision can reach them."
                    ));
                }
                Self::After { index: earlier.unwrap_or(0), has_later: later.is_some() }
            }
        }
    }

    /// True if the entry with this index and time is not to be applied.
    fn is_before(self, store: &Store, index: i64, entry_ms: Option<i64>) -> bool {
        match self {
            Self::Never => false,
            Self::AtRevision(revision) => store.revision() >= revision,
            Self::InRun { first, time_ms } => index >= first && entry_ms > Some(time_ms),
            Self::After { index: last, .. } => index > last,
        }
    }

    fn is_reached(self, store: &Store) -> bool {
        match self {
            Self::Never => false,
            Self::AtRevision(revision) => store.revision() >= revision,
            Self::InRun { .. } => true,
            Self::After { has_later, .. } => has_later,
        }
    }
}

fn read_whole(opened: anyhow::Result<Box<dyn Read>>) -> anyhow::Result<Vec<u8>> {
    let mut content = Vec::new();
    opened?.read_to_end(&mut content)?;
    Ok(content)
}

fn decode(payload: &[u8]) -> anyhow::Result<Entry> {
    Entry::decode(payload).map_err(|why| anyhow!("an entry cannot be decoded, because {why}"))
}

/// `None` if the entry is no command, and 0 if a member of an earlier release has proposed it.
fn time_of(entry: &Entry) -> Option<i64> {
    let Entry::Command(command) = entry else { return None };
    Some(command.stamp.as_ref().map_or(0, |stamp| stamp.time_ms))
}

struct Progress {
    what: &'static str,
    last_line: Instant,
}

impl Progress {
    fn new(what: &'static str) -> Self {
        Self { what, last_line: Instant::now() }
    }

    fn update(&mut self, done: usize, all: usize) {
        if self.last_line.elapsed() >= PROGRESS_INTERVAL {
            print_line(&format!("{}: {done} of {all} pieces", self.what));
            self.last_line = Instant::now();
        }
    }
}
