//! Changes that make a correct history wrong, each at one of many places, as a faulty server would
//! have answered.

use harness::history::check::Checker;
use harness::history::data::{
    Compaction, Entry, Event, Guard, Key, Operation, Outcome, RangeWatch, Read, Revision, Round,
    Write,
};

/// Applies the damage at the `n`th possible place. `None` if there are fewer.
pub(super) type Damage = fn(&Checker, &mut Round, usize) -> Option<()>;

/// Each kind of damage, described as a client would see it.
pub(super) const ALL: &[(&str, Damage)] = &[
    ("an acknowledged write is lost, and its revision is missing", |_, round, n| {
        let at = applied(round, n)?.1;
        received_revisions(round).for_each(|seen| seen.retain(|revision| revision.number != at));
        Some(())
    }),
    ("an acknowledged write is lost, and others have moved up", |_, round, n| {
        let at = applied(round, n)?.1;
        received_revisions(round).for_each(|seen| remove_revision(seen, at));
        round.fence -= 1;
        Some(())
    }),
    ("a write was acknowledged at the revision after its own", |_, round, n| {
        let (write, at) = applied(round, n)?;
        write.outcome = Outcome::Applied(at + 1);
        Some(())
    }),
    ("a write was acknowledged at the revision before its own", |_, round, n| {
        let (write, at) = applied(round, n)?;
        write.outcome = Outcome::Applied(at - 1);
        Some(())
    }),
    ("a write was refused and happened", |_, round, n| {
        applied(round, n)?.0.outcome = Outcome::Refused;
        Some(())
    }),
    ("a write was reported as having no effect, but was applied", |_, round, n| {
        let (write, at) = applied(round, n)?;
        write.outcome = Outcome::Nothing(at);
        Some(())
    }),
    ("a write went back behind what was known when it was sent", |_, round, n| {
        let (write, at) = applied(round, n)?;
        write.floor = at;
        Some(())
    }),
    ("two writes were given one revision", |_, round, n| {
        let outcome = applied(round, n)?.0.outcome.clone();
        applied(round, n + 1)?.0.outcome = outcome;
        Some(())
    }),
    ("there is a value that no client wrote", |_, round, n| {
        let id = applied_put(round, n)?.id;
        round.writes.retain(|write| write.id != id);
        Some(())
    }),
    ("a value is one byte longer than it was written", |_, round, n| {
        let mut operations = applied_put(round, n)?.operations.iter_mut();
        let value = operations.find_map(|operation| match operation {
            Operation::Put { value, .. } => Some(value),
            Operation::Delete { .. } => None,
        })?;
        value.bytes -= 1;
        Some(())
    }),
    ("half of a write happened", |_, round, n| {
        let write = applied_put(round, n)?;
        write.operations.push(Operation::put(99, 10));
        Some(())
    }),
    ("a write happened though its guard did not hold", |_, round, n| {
        applied(round, n)?.0.guard = Some(Guard { key: 0, modified: i64::MAX });
        Some(())
    }),
    ("a write did not happen though its guard held", |_, round, n| {
        let fails = |write: &&mut Write| {
            write.guard.is_some() && matches!(write.outcome, Outcome::Nothing(_))
        };
        round.writes.iter_mut().filter(fails).nth(n)?.guard = None;
        Some(())
    }),
    ("a write happened twice", |_, round, n| {
        let repeated = round.replayed.iter().filter(|revision| revision.number > 1).nth(n)?.clone();
        round.fence += 1;
        let repeated = Revision { number: round.fence, ..repeated };
        received_revisions(round).for_each(|seen| seen.push(repeated.clone()));
        Some(())
    }),
    ("a read misses a key", |_, round, n| found(round, n)?.found.pop().map(drop)),
    ("a read shows a key that is not there", |_, round, n| {
        let read = found(round, n)?;
        let (key, entry) = *read.found.last()?;
        read.found.push((key / 2, entry));
        Some(())
    }),
    ("a read shows another version", |_, round, n| entry(round, n, |entry| entry.version += 1)),
    ("a read shows another creation", |_, round, n| entry(round, n, |entry| entry.create -= 1)),
    ("a read shows another change", |_, round, n| entry(round, n, |entry| entry.modified += 1)),
    ("a read shows another value", |_, round, n| entry(round, n, |entry| entry.value.write += 1)),
    ("a read shows less than was known when it was sent", |_, round, n| {
        let read = round.reads.get_mut(n)?;
        read.floor = read.revision + 1;
        Some(())
    }),
    ("a read has a revision that never existed", |_, round, n| {
        let read = round.reads.iter_mut().filter(|read| read.at.is_none()).nth(n)?;
        read.revision += 10_000;
        Some(())
    }),
    ("a read is stale, and true as of the revision that it names", stale_read),
    ("a watch misses a revision", |_, round, n| {
        let (seen, place) = revision_place(round, n)?;
        seen.remove(place);
        Some(())
    }),
    ("a watch shows a revision twice", |_, round, n| {
        let (seen, place) = revision_place(round, n)?;
        seen.insert(place, seen[place].clone());
        Some(())
    }),
    ("a watch shows two revisions in the wrong order", |_, round, n| {
        let (seen, place) = revision_place(round, n)?;
        (place + 1 < seen.len()).then(|| seen.swap(place, place + 1))
    }),
    ("a watch shows half of a transaction", |_, round, n| {
        let whole = |revision: &&mut Revision| revision.events.len() > 1;
        let all = round.watched.iter_mut().flat_map(|watched| &mut watched.revisions);
        all.filter(whole).nth(n)?.events.pop().map(drop)
    }),
    ("a watch shows another value", |_, round, n| {
        let (seen, place) = revision_place(round, n)?;
        let event = seen[place].events.first_mut()?;
        *event = match event.put {
            Some(put) => Event { put: Some(Entry { version: put.version + 1, ..put }), ..*event },
            None => Event { key: event.key + 1, put: None },
        };
        Some(())
    }),
    ("a watch ends too early", |_, round, n| {
        let watched = round.watched.iter_mut().filter(|watched| !watched.is_cut_short).nth(n)?;
        watched.revisions.pop().map(drop)
    }),
    ("a watch begins too late", |_, round, n| {
        let watched = round.watched.get_mut(n)?;
        watched.revisions = watched.revisions.split_off(watched.revisions.len() - 1);
        watched.from = watched.revisions[0].number;
        Some(())
    }),
    ("a watch of some keys misses something", |_, round, n| {
        let (watch, place) = range_watch_place(round, n)?;
        watch.seen.remove(place);
        Some(())
    }),
    ("a watch of some keys shows something twice", |_, round, n| {
        let (watch, place) = range_watch_place(round, n)?;
        watch.seen.insert(place, watch.seen[place].clone());
        Some(())
    }),
    ("a watch of some keys shows another one", |_, round, n| {
        let (watch, place) = range_watch_place(round, n)?;
        let other = watch.seen[place].events[0].key + 1;
        watch.range = (other, other);
        Some(())
    }),
    ("a watch of some keys begins too early", |_, round, n| {
        let (watch, _) = range_watch_place(round, n)?;
        watch.from = watch.seen[0].number + 1;
        Some(())
    }),
    ("a member has gone back to older data", |_, round, n| swap_serializable_reads(round, n)),
    ("the newest revision that a client saw is lost", |_, round, n| {
        round.fence -= 1;
        (n == 0).then(|| round.replayed.pop().map(drop))?
    }),
    ("what was true before has changed", |before, round, n| {
        let old = round.replayed.iter_mut().filter(|revision| revision.number <= before.upto());
        old.filter_map(|revision| revision.events[0].put.as_mut()).nth(n)?.version += 1;
        Some(())
    }),
    ("a compaction that was acknowledged is gone", |_, round, n| {
        let revision = round.compacted + 1;
        round.compactions.push(Compaction { revision, acknowledged: true });
        (n == 0).then_some(())
    }),
    ("there is a compaction that no client requested", |_, round, n| {
        round.compacted = round.fence;
        (n == 0).then_some(())
    }),
];

/// Makes a read of one key return the value before a write that was acknowledged before the read
/// was sent. The revision alone does not show the error, because the read has no floor.
fn stale_read(before: &Checker, round: &mut Round, n: usize) -> Option<()> {
    let mut state = before.newest();
    let mut states = Vec::new();
    for revision in round.replayed.iter().filter(|revision| revision.number > before.upto()) {
        states.push((revision.number - 1, state.clone()));
        state.apply(revision);
    }
    let stale = |read: &Read| {
        let key = read.range.0;
        let replaced = round.writes.iter().find_map(|write| match write.outcome {
            Outcome::Applied(at) if write.ended? < read.sent && puts(write, key) => Some(at - 1),
            _ => None,
        })?;
        let (revision, state) = states.iter().find(|(number, _)| *number == replaced)?;
        let found = state.range((key, key));
        let is_single = read.is_linearizable && read.range.1 == key && !found.is_empty();
        is_single.then(|| Read { floor: 0, revision: *revision, found, ..read.clone() })
    };
    let place = |(place, read)| stale(read).map(|read| (place, read));
    let (place, read) = round.reads.iter().enumerate().filter_map(place).nth(n)?;
    round.reads[place] = read;
    Some(())
}

/// Swaps the times of two serializable reads of a member, so that the later one returns the older
/// state.
fn swap_serializable_reads(round: &mut Round, n: usize) -> Option<()> {
    let is_serializable = |place: &usize| {
        let read = &round.reads[*place];
        read.member.is_some() && read.at.is_none() && !read.is_linearizable
    };
    let candidates: Vec<usize> = (0..round.reads.len()).filter(is_serializable).collect();
    let pairs = candidates.iter().flat_map(|one| candidates.iter().map(move |two| (*one, *two)));
    let (one, two) = pairs
        .filter(|(one, two)| {
            let [one, two] = [one, two].map(|place| &round.reads[*place]);
            let is_newer = one.answered < two.sent && one.revision < two.revision;
            one.member == two.member && is_newer
        })
        .nth(n)?;
    let [first, second] =
        [one, two].map(|place| (round.reads[place].sent, round.reads[place].answered));
    (round.reads[one].sent, round.reads[one].answered) = second;
    (round.reads[two].sent, round.reads[two].answered) = first;
    Some(())
}

fn puts(write: &Write, wanted: Key) -> bool {
    write.operations.iter().any(|operation| match operation {
        Operation::Put { key, .. } => *key == wanted,
        Operation::Delete { .. } => false,
    })
}

fn applied(round: &mut Round, n: usize) -> Option<(&mut Write, i64)> {
    round
        .writes
        .iter_mut()
        .filter_map(|write| match write.outcome {
            Outcome::Applied(at) => Some((write, at)),
            _ => None,
        })
        .nth(n)
}

/// Returns an applied write whose ID is in a value.
fn applied_put(round: &mut Round, n: usize) -> Option<&mut Write> {
    let puts = |write: &&mut Write| {
        let put = |operation: &Operation| matches!(operation, Operation::Put { .. });
        matches!(write.outcome, Outcome::Applied(_)) && write.operations.iter().any(put)
    };
    round.writes.iter_mut().filter(puts).nth(n)
}

fn found(round: &mut Round, n: usize) -> Option<&mut Read> {
    round.reads.iter_mut().filter(|read| !read.found.is_empty()).nth(n)
}

fn entry(round: &mut Round, n: usize, change: fn(&mut Entry)) -> Option<()> {
    change(&mut found(round, n)?.found[0].1);
    Some(())
}

/// Returns the revisions that each watch has received.
fn received_revisions(round: &mut Round) -> impl Iterator<Item = &mut Vec<Revision>> {
    let watched = round.watched.iter_mut().map(|watched| &mut watched.revisions);
    watched.chain([&mut round.replayed])
}

/// Returns the `n`th place, taking the watches in turn.
fn revision_place(round: &mut Round, n: usize) -> Option<(&mut Vec<Revision>, usize)> {
    let count = received_revisions(round).count();
    let seen = received_revisions(round).nth(n % count)?;
    let place = n / count;
    (place < seen.len()).then_some((seen, place))
}

/// Returns the `n`th revision that any watch of a range has received.
fn range_watch_place(round: &mut Round, n: usize) -> Option<(&mut RangeWatch, usize)> {
    let all = round.range_watches.iter().enumerate();
    let mut places =
        all.flat_map(|(number, watch)| (0..watch.seen.len()).map(move |place| (number, place)));
    let (number, place) = places.nth(n)?;
    Some((&mut round.range_watches[number], place))
}

/// Removes a revision and closes the gap, as if it had never existed.
fn remove_revision(seen: &mut Vec<Revision>, at: i64) {
    seen.retain(|revision| revision.number != at);
    for revision in seen.iter_mut().filter(|revision| revision.number > at) {
        revision.number -= 1;
        for put in revision.events.iter_mut().filter_map(|event| event.put.as_mut()) {
            put.modified -= 1;
        }
    }
}
