//! The checker accepts correct histories, and finds each kind of damage.

use super::*;
use crate::history::data::{Compaction, FilteredEvents, Guard, Key, Operation, Outcome, Value};
use crate::history::model::{ModelServer, synthetic_history};

impl ModelServer {
    fn put(&mut self, key: Key) -> u64 {
        let value = Value { write: self.next_id, operation: 0, bytes: 100 };
        self.write(None, vec![Operation::Put { key, value }])
    }

    fn delete(&mut self, first: Key, last: Key) -> u64 {
        self.write(None, vec![Operation::Delete { first, last }])
    }

    fn compact(&mut self, revision: i64) {
        self.compacted = revision;
        self.round.compactions.push(Compaction { revision, acknowledged: true });
    }

    /// A round with two puts, a transaction, a failed guard, deletions, a compaction and reads.
    fn mixed_round(&mut self) -> Round {
        self.put(1);
        self.put(2);
        let value = |operation| Value { write: self.next_id, operation, bytes: 60 };
        let both = vec![
            Operation::Put { key: 3, value: value(0) },
            Operation::Delete { first: 1, last: 1 },
            Operation::Put { key: 4, value: value(1) },
        ];
        self.write(None, both);
        self.read(0, 9);
        self.compact(self.revision - 1);
        let put =
            Operation::Put { key: 1, value: Value { write: self.next_id, operation: 0, bytes: 9 } };
        self.write(Some(Guard { key: 2, modified: 999 }), vec![put]);
        self.delete(3, 7);
        self.delete(8, 9);
        self.read(2, 4);
        self.put(5);
        self.end_round()
    }
}

/// Applies `damage` to the second of two rounds, and expects a problem with the text `expected`.
#[track_caller]
fn check_broken(expected: &str, damage: impl FnOnce(&mut Round)) {
    let mut server = ModelServer::new();
    let mut checker = Checker::new();
    checker.check_round(&server.mixed_round()).unwrap();
    let mut round = server.mixed_round();
    damage(&mut round);
    match checker.check_round(&round) {
        Ok(_) => panic!("nothing noticed, due: {expected}"),
        Err(problems) => {
            let is_reported = problems.iter().any(|problem| problem.contains(expected));
            assert!(is_reported, "'{expected}' is not in {problems:#?}");
        }
    }
}

/// Removes a revision from both watches and closes the gap, as if it had never existed.
fn forget(round: &mut Round, number: i64) {
    for seen in [&mut round.live, &mut round.replayed] {
        seen.retain(|revision| revision.number != number);
        for revision in seen.iter_mut().filter(|revision| revision.number > number) {
            shift(revision);
        }
    }
    round.fence -= 1;
}

fn shift(revision: &mut Revision) {
    revision.number -= 1;
    for entry in revision.events.iter_mut().filter_map(|event| event.put.as_mut()) {
        entry.modified -= 1;
    }
}

fn last_applied(round: &mut Round) -> &mut Write {
    let applied = |write: &&mut Write| matches!(write.outcome, Outcome::Applied(_));
    round.writes.iter_mut().rfind(applied).unwrap()
}

#[test]
fn valid_histories_pass() {
    let (mut server, mut checker) = (ModelServer::new(), Checker::new());
    let mut total = Summary::default();
    for _ in 0..5 {
        total.add(&checker.check_round(&server.mixed_round()).unwrap());
    }
    assert_eq!((total.acknowledged, total.reads, total.revisions), (35, 10, 25));
    assert_eq!(checker.upto(), server.revision);
}

#[test]
fn long_histories_with_many_clients_pass() {
    let round = synthetic_history(20_000, 1);
    let summary = Checker::new().check_round(&round).unwrap();
    assert_eq!(summary.acknowledged + summary.reads, 20_000);
    assert!(summary.revisions > 8000, "{summary:?}");
}

#[test]
fn unanswered_writes_may_have_happened_or_not() {
    let (mut server, mut checker) = (ModelServer::new(), Checker::new());
    server.put(1);
    server.put(2);
    server.delete(1, 1);
    let lost = Write::new(900, vec![Operation::Delete { first: 2, last: 2 }], 1);
    let mut round = server.end_round();
    round.writes.iter_mut().for_each(|write| write.outcome = Outcome::Unknown);
    round.writes.push(lost);
    let summary = checker.check_round(&round).unwrap();
    assert_eq!((summary.unknown, summary.unknown_found), (4, 3));
}

#[test]
fn a_lost_write() {
    check_broken("is lost", |round| {
        let Outcome::Applied(revision) = last_applied(round).outcome else { unreachable!() };
        forget(round, revision);
    });
}

#[test]
fn a_lost_write_with_a_missing_revision() {
    check_broken("is missing", |round| {
        round.live.remove(1);
        round.replayed.retain(|revision| revision.number != round.live[0].number + 1);
    });
}

#[test]
fn a_lost_revision_that_only_a_watch_received() {
    check_broken("revision went back", |round| {
        round.writes.pop();
        round.replayed.pop();
        round.fence -= 1;
    });
}

#[test]
fn a_write_that_was_applied_twice() {
    check_broken("was applied at", |round| {
        let mut duplicate = round.replayed.last().unwrap().clone();
        duplicate.number += 1;
        round.fence += 1;
        round.replayed.push(duplicate);
    });
}

#[test]
fn an_unanswered_deletion_that_was_applied_twice() {
    let (mut server, mut checker) = (ModelServer::new(), Checker::new());
    server.put(1);
    server.delete(1, 1);
    server.put(1);
    server.delete(1, 1);
    let mut round = server.end_round();
    round.writes.pop();
    round.writes[1].outcome = Outcome::Unknown;
    let problems = checker.check_round(&round).unwrap_err();
    assert!(problems[0].contains("no client wrote"), "{problems:?}");
}

#[test]
fn a_revision_without_a_write() {
    check_broken("no client wrote", |round| {
        last_applied(round).id += 1000;
    });
}

#[test]
fn a_write_of_an_earlier_round() {
    check_broken("no client wrote", |round| {
        let last = round.replayed.last_mut().unwrap();
        last.events[0].put.as_mut().unwrap().value.write = 1;
        round.live.pop();
    });
}

#[test]
fn another_revision_than_the_acknowledged_one() {
    check_broken("was acknowledged at", |round| {
        let write = last_applied(round);
        let Outcome::Applied(revision) = write.outcome else { unreachable!() };
        write.outcome = Outcome::Applied(revision + 1);
    });
}

#[test]
fn one_revision_for_two_writes() {
    check_broken("were both given", |round| {
        let outcome = round.writes[0].outcome.clone();
        round.writes[1].outcome = outcome;
    });
}

#[test]
fn a_refused_write_that_was_applied() {
    check_broken("has Refused, but is at", |round| last_applied(round).outcome = Outcome::Refused);
}

#[test]
fn a_partly_applied_transaction() {
    check_broken("should be", |round| {
        for seen in [&mut round.live, &mut round.replayed] {
            let txn = seen.iter_mut().rfind(|revision| revision.events.len() == 3);
            txn.unwrap().events.pop();
        }
    });
}

#[test]
fn a_wrong_version() {
    check_broken("should be", |round| {
        for seen in [&mut round.live, &mut round.replayed] {
            seen.last_mut().unwrap().events[0].put.as_mut().unwrap().version += 1;
        }
    });
}

#[test]
fn a_changed_history() {
    check_broken("history has changed", |round| {
        round.replayed[0].events[0].put.as_mut().unwrap().version += 1;
    });
}

#[test]
fn a_watch_with_a_missing_revision() {
    check_broken("the watch from the compacted revision shows", |round| {
        round.replayed.remove(1);
    });
}

#[test]
fn a_read_of_a_wrong_value() {
    check_broken("read of", |round| {
        round.reads[0].found.pop();
    });
    check_broken("read of", |round| round.reads[0].found[0].1.value.bytes += 1);
}

#[test]
fn a_stale_read() {
    check_broken("a read began after", |round| {
        round.reads[1].floor += 1;
    });
}

/// A serializable read has no floor, but no member may return less than it did before.
#[test]
fn a_member_that_returns_older_data() {
    check_broken("member 1 went back", |round| {
        let last = round.reads.last_mut().unwrap();
        (last.floor, last.revision) = (0, last.revision - 3);
    });
}

#[test]
fn only_a_serializable_read_before_the_base_can_be_excused() {
    let (mut server, mut checker) = (ModelServer::new(), Checker::new());
    checker.check_round(&server.mixed_round()).unwrap();
    let round = server.mixed_round();
    let passes = |floor, is_excused| {
        let (mut round, revision) = (round.clone(), checker.base - 1);
        let old = Read {
            member: None,
            is_linearizable: false,
            floor,
            revision,
            ..round.reads[0].clone()
        };
        round.reads.push(old);
        if is_excused {
            checker.remove_reads_before_base(&mut round);
        }
        checker.clone().check_round(&round).is_ok()
    };
    assert!(passes(0, true) && !passes(0, false) && !passes(1, true));
}

#[test]
fn a_stale_write() {
    check_broken("began after", |round| last_applied(round).floor += 10);
}

#[test]
fn a_guarded_write_that_was_wrongly_skipped() {
    check_broken("did nothing", |round| {
        let guarded = round.writes.iter_mut().find(|write| write.guard.is_some()).unwrap();
        guarded.guard = None;
    });
}

#[test]
fn a_lost_or_unrequested_compaction() {
    check_broken("is lost: the store says", |round| {
        let later = Compaction { revision: round.compacted + 1, acknowledged: true };
        round.compactions.push(later);
    });
    check_broken("which no client requested", |round| round.compactions.clear());
}

#[test]
fn a_response_with_a_revision_after_the_history() {
    check_broken("the history is", |round| round.reads[0].revision += 100);
}

/// Expects a problem after `damage` to what one member's watch has received in the second round.
#[track_caller]
fn check_broken_watch(expected: &str, damage: impl FnOnce(&mut MemberWatch)) {
    check_broken(expected, |round| {
        let mut watched = MemberWatch {
            name: "the watch of member 2".to_owned(),
            from: round.live[0].number,
            revisions: round.live.clone(),
            is_cut_short: false,
        };
        damage(&mut watched);
        round.watched.push(watched);
    });
}

#[test]
fn a_member_watch_with_wrong_revisions() {
    check_broken_watch("history has changed", |watched| {
        watched.revisions[1].events[0].put.as_mut().unwrap().version += 1;
    });
    check_broken_watch("the watch of member 2 shows", |watched| {
        watched.revisions.remove(1);
    });
    check_broken_watch("the watch of member 2 shows", |watched| {
        let duplicate = watched.revisions[1].clone();
        watched.revisions.insert(1, duplicate);
    });
    check_broken_watch("the watch of member 2 ends at", |watched| {
        watched.revisions.pop();
    });
}

/// Expects a problem after `damage` to what the watch of a range has received in the second round.
#[track_caller]
fn check_broken_range_watch(expected: &str, damage: impl FnOnce(&mut RangeWatch)) {
    check_broken(expected, |round| {
        let (from, upto) = (round.live[1].number, round.fence);
        let (name, unwanted) = ("a watch".to_owned(), Some(FilteredEvents::Deletions));
        let mut watch = RangeWatch { name, range: (1, 4), from, unwanted, seen: Vec::new(), upto };
        for revision in &round.live[1..] {
            let events = revision.events.iter().filter(|event| watch.wants(event));
            let seen = Revision { number: revision.number, events: events.copied().collect() };
            watch.seen.extend((!seen.events.is_empty()).then_some(seen));
        }
        damage(&mut watch);
        round.range_watches.push(watch);
    });
}

#[test]
fn a_range_watch_with_wrong_events() {
    check_broken_range_watch("shows nothing, due: revision", |watch| drop(watch.seen.pop()));
    check_broken_range_watch("due: nothing", |watch| {
        let duplicate = watch.seen.last().unwrap().clone();
        watch.seen.push(duplicate);
    });
    check_broken_range_watch("shows revision", |watch| watch.from += 1);
    check_broken_range_watch("shows revision", |watch| watch.range.0 += 3);
    check_broken_range_watch("shows revision", |watch| watch.unwanted = None);
}

#[test]
fn a_delayed_write_is_applied_once() {
    let mut server = ModelServer::new();
    let mut checker = Checker::for_cluster();
    server.put(1);
    let mut round = server.end_round();
    let late = Write { outcome: Outcome::Unknown, id: 900, ..round.writes[0].clone() };
    let late = Write { operations: vec![Operation::Delete { first: 1, last: 1 }], ..late };
    round.writes.push(late);
    checker.check_round(&round).unwrap();
    server.delete(1, 1);
    let mut round = server.end_round();
    round.writes.clear();
    checker.check_round(&round).unwrap();
    // The write may take effect once, but not a second time.
    server.put(1);
    server.delete(1, 1);
    let mut round = server.end_round();
    round.writes.pop();
    let problems = checker.check_round(&round).unwrap_err();
    assert!(problems[0].contains("no client wrote"), "{problems:?}");
}

/// The revision alone does not show this read as stale, because its floor is 0.
#[test]
fn a_stale_read_without_a_floor() {
    let (mut server, mut checker) = (ModelServer::new(), Checker::new());
    server.put(1);
    let before = server.state.range((1, 1));
    server.put(1);
    server.read(1, 1);
    let mut round = server.end_round();
    let read = &mut round.reads[0];
    (read.floor, read.revision, read.found) = (0, 2, before);
    let problems = checker.check_round(&round).unwrap_err();
    assert!(problems[0].starts_with("no order explains k/00001: "), "{problems:?}");
}
