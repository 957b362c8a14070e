//! Clients that write, read and compact, and clients that watch all keys of a member, or a range of
//! them.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::Result;
use rand::Rng;
use tokio::time::{sleep, sleep_until, timeout};

use super::{Recorder, TIMEOUT_MS};
use crate::history::data::{Compaction, FilteredEvents, MemberWatch, Outcome, RangeWatch, Read};
use crate::history::wire::{self, Failure, Query, WatchUpdate, Watcher};
use crate::history::write_generator::WriteGenerator;
use crate::workload::{Connection, WorkloadClient};

pub(super) struct Writer {
    pub(super) recorder: Recorder,
    pub(super) generator: WriteGenerator,
}

impl WorkloadClient for Writer {
    async fn invoke(&mut self, client: &mut Connection) -> Result<()> {
        self.recorder.pause().await;
        let revisions = &self.recorder.shared.revisions;
        let mut write = self.generator.write(revisions.next_id(), revisions.floor());
        let sent = Instant::now();
        let answer = self.recorder.call(wire::send(client, &write)).await;
        let shared = &self.recorder.shared;
        let result = match answer {
            Ok(outcome) => {
                if let Outcome::Applied(at) | Outcome::Nothing(at) = outcome {
                    shared.revisions.observe_revision(at);
                    self.generator.record_revision(&write, at);
                }
                write.end(outcome);
                shared.calls.acknowledge(sent);
                Ok(())
            }
            Err(refusal) if refusal.is_refusal() => {
                write.end(Outcome::Refused);
                shared.calls.no_space.fetch_add(refusal.is_no_space().into(), Ordering::SeqCst);
                Ok(())
            }
            Err(failure) => {
                write.end(Outcome::Unknown);
                Err(self.recorder.report(&format!("write {}", write.id), failure))
            }
        };
        self.recorder.context.history().round.writes.push(write);
        result
    }
}

pub(super) struct Reader(pub(super) Recorder);

impl WorkloadClient for Reader {
    async fn invoke(&mut self, client: &mut Connection) -> Result<()> {
        self.0.pause().await;
        let query = self.query();
        let member = client.member;
        match self.0.call(wire::read(client, query)).await {
            Ok((answer, _)) => {
                // A serializable read may be stale if there are other members. `member` lets the
                // checker verify that no member goes back.
                let may_be_old = query.serializable && !self.0.shared.options.is_single_member;
                let floor = if may_be_old { 0 } else { answer.floor };
                let answer = Read { member: Some(member), floor, ..answer };
                self.0.shared.revisions.observe_revision(answer.revision);
                self.0.context.history().round.reads.push(answer);
                self.0.shared.calls.read[member].send_modify(|read| *read += 1);
                Ok(())
            }
            Err(failure) if self.is_compacted_since(&failure, query.at) => Ok(()),
            // A client has seen the revision of each read, so a linearizable one must find it.
            Err(failure)
                if failure.is_invalid
                    || failure.is_compacted()
                    || failure.is_future() && !query.serializable =>
            {
                let what = format!("member {} to {query:?}: {failure}", member + 1);
                self.0.context.history().round.findings.push(what);
                Ok(())
            }
            Err(failure) => Err(self.0.report("a read", failure)),
        }
    }
}

impl Reader {
    /// Returns true if the revision of a read was compacted in the meantime, at the request of a
    /// client.
    fn is_compacted_since(&self, failure: &Failure, at: Option<i64>) -> bool {
        let compaction = self.0.shared.revisions.compaction.load(Ordering::SeqCst);
        failure.is_compacted() && at.is_some_and(|at| at < compaction)
    }

    fn query(&mut self) -> Query {
        let Recorder { rng, shared, .. } = &mut self.0;
        let first = rng.random_range(0..shared.options.keys);
        let last = first + if rng.random_bool(0.5) { 0 } else { rng.random_range(1..20) };
        let serializable = rng.random_bool(0.2);
        let floor = shared.revisions.floor();
        let oldest = shared.from.max(shared.revisions.compaction.load(Ordering::SeqCst));
        let at = (rng.random_bool(0.3) && oldest < floor).then(|| rng.random_range(oldest..=floor));
        Query { range: (first, last), at, serializable, limit: 0, floor }
    }
}

pub(super) struct Compactor(pub(super) Recorder);

impl WorkloadClient for Compactor {
    async fn invoke(&mut self, client: &mut Connection) -> Result<()> {
        let Recorder { context, shared, rng, .. } = &mut self.0;
        tokio::select! {
            () = sleep(Duration::from_millis(rng.random_range(20..250))) => {}
            () = context.stopped() => return Ok(()),
        }
        // Compact at most up to what the most advanced watch has received, and in most cases only
        // what all watches have received. Otherwise the history would have gaps.
        let seen = shared.calls.watched.iter().map(|seen| seen.load(Ordering::SeqCst));
        let limit = if rng.random_bool(0.9) { seen.min() } else { seen.max() };
        let revision = limit.unwrap_or(0) - rng.random_range(0..300);
        if revision <= shared.revisions.compaction.load(Ordering::SeqCst).max(1) {
            return Ok(());
        }
        shared.revisions.announce_compaction(revision);
        let physical = rng.random_bool(0.4);
        let answer = self.0.call(wire::compact(client, revision, physical)).await;
        let compaction = Compaction { revision, acknowledged: answer.is_ok() };
        self.0.context.history().round.compactions.push(compaction);
        match answer {
            Err(failure) if !failure.is_busy() => Err(self.0.report("a compaction", failure)),
            _ => Ok(()),
        }
    }
}

/// Time limit to create a watch.
const CREATE_WITHIN: Duration = Duration::from_millis(TIMEOUT_MS.end);
/// Duration of the watch of a range, in ms.
const DURATION_MS: std::ops::Range<u64> = 100..3000;
/// Start of the watch of a range in revisions, relative to the newest one that any client has
/// received.
const START_OFFSET: std::ops::Range<i64> = -200..100;

/// Watches all keys at one member until it has received the fence, and reconnects after failures.
/// Ends with a finding at a response that cannot be right.
pub(super) struct MemberWatcher {
    recorder: Recorder,
    member: usize,
    has_failed: bool,
}

impl MemberWatcher {
    pub(super) fn new(recorder: Recorder, member: usize) -> Self {
        let watcher = Self { recorder, member, has_failed: false };
        watcher.begin_part(watcher.recorder.shared.from);
        watcher
    }

    fn watch_name(&self) -> String {
        format!("the watch of member {}", self.member + 1)
    }

    /// Last revision that the watch has received.
    fn last(&self) -> i64 {
        self.recorder.shared.calls.watched[self.member].load(Ordering::SeqCst)
    }

    fn set_last(&self, revision: i64) {
        self.recorder.shared.calls.watched[self.member].store(revision, Ordering::SeqCst);
    }

    fn begin_part(&self, from: i64) {
        let part = MemberWatch { name: self.watch_name(), from, ..MemberWatch::default() };
        self.recorder.context.history().round.watched.push(part);
    }

    /// Changes the present part of the watch, which is the last one of this member.
    fn change_part(&self, change: impl FnOnce(&mut MemberWatch)) {
        let (name, mut history) = (self.watch_name(), self.recorder.context.history());
        let part = history.round.watched.iter_mut().rfind(|part| part.name == name);
        change(part.expect("it was begun"));
    }

    fn record(&self, update: WatchUpdate) -> Result<(), String> {
        let shared = &self.recorder.shared;
        match update {
            WatchUpdate::Revisions(revisions) => {
                let last = revisions.last().map_or(0, |revision| revision.number);
                shared.revisions.observe_revision(last);
                self.change_part(|part| part.revisions.extend(revisions));
                self.set_last(last);
            }
            WatchUpdate::Compacted(at) => {
                let requested = shared.revisions.compaction.load(Ordering::SeqCst);
                if at > requested {
                    return Err(format!("{at} is compacted, but {requested} was requested"));
                }
                self.change_part(|part| part.is_cut_short = true);
                self.begin_part(at);
                self.set_last(at - 1);
            }
        }
        Ok(())
    }
}

impl WorkloadClient for MemberWatcher {
    async fn invoke(&mut self, client: &mut Connection) -> Result<()> {
        let mut watcher = timeout(CREATE_WITHIN, Watcher::start(client, self.last() + 1)).await??;
        let mut fence = self.recorder.shared.fence.clone();
        while !self.is_done() {
            let update = tokio::select! {
                biased;
                update = watcher.next() => update,
                _ = fence.changed() => continue,
                () = self.recorder.context.stopped() => return Ok(()),
            };
            let is_compacted = matches!(update, Ok(WatchUpdate::Compacted(_)));
            let problem = match update.map(|update| self.record(update)) {
                Ok(Ok(())) if is_compacted => return Ok(()),
                Ok(Ok(())) => continue,
                Ok(Err(problem)) => problem,
                Err(error) => match error.downcast::<Failure>() {
                    Ok(failure) => return Err(self.recorder.report(&self.watch_name(), failure)),
                    Err(problem) => format!("{problem:#}"),
                },
            };
            let finding = format!("{}: {problem}", self.watch_name());
            self.recorder.context.history().round.findings.push(finding);
            self.has_failed = true;
        }
        Ok(())
    }

    fn is_done(&self) -> bool {
        self.has_failed || self.last() >= *self.recorder.shared.fence.borrow()
    }
}

/// Runs one watch after the other at one member: of a key range, perhaps without deletions or
/// without puts, from a past, present or future revision.
pub(super) struct RangeWatcher(pub(super) Recorder);

impl RangeWatcher {
    fn draw(&mut self, member: usize) -> RangeWatch {
        let Recorder { shared, rng, .. } = &mut self.0;
        let compacted = shared.revisions.compaction.load(Ordering::SeqCst);
        let from = shared.revisions.floor() + rng.random_range(START_OFFSET);
        let first = rng.random_range(0..shared.options.keys);
        let unwanted = [None, Some(FilteredEvents::Puts), Some(FilteredEvents::Deletions)];
        RangeWatch {
            name: format!("a watch of some keys at member {}", member + 1),
            range: (first, first + rng.random_range(0..shared.options.keys / 4)),
            from: from.max(compacted + 1).max(2),
            unwanted: unwanted[rng.random_range(0..3)],
            seen: Vec::new(),
            upto: 0,
        }
    }
}

impl WorkloadClient for RangeWatcher {
    async fn invoke(&mut self, client: &mut Connection) -> Result<()> {
        let mut watch = self.draw(client.member);
        let until = Instant::now() + Duration::from_millis(self.0.rng.random_range(DURATION_MS));
        let mut watcher = timeout(CREATE_WITHIN, Watcher::start_range(client, &watch)).await??;
        let result = loop {
            let update = tokio::select! {
                biased;
                update = watcher.next() => update,
                () = sleep_until(until.into()) => break Ok(()),
                () = self.0.context.stopped() => break Ok(()),
            };
            match update {
                Ok(WatchUpdate::Revisions(revisions)) => watch.seen.extend(revisions),
                Ok(WatchUpdate::Compacted(at)) => {
                    let requested = self.0.shared.revisions.compaction.load(Ordering::SeqCst);
                    break match at <= requested {
                        true => Ok(()),
                        false => Err(anyhow::anyhow!("no client has compacted up to {at}")),
                    };
                }
                Err(error) => break Err(error),
            }
        };
        match result {
            Err(problem) if problem.downcast_ref::<Failure>().is_none() => {
                let finding = format!("{}: {problem:#}", watch.name);
                self.0.context.history().round.findings.push(finding);
                Ok(())
            }
            result => {
                watch.upto = watcher.upto();
                self.0.context.history().round.range_watches.push(watch);
                result
            }
        }
    }
}
