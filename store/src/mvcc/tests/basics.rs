//! Single rules, each in a test that names it. Random histories cover the same rules without names.

use proto::etcdserverpb::{LeaseRevokeRequest, RangeRequest};
use proto::internal::Command;
use proto::internal::command::Op;
use proto::mvccpb::event::EventType;

use super::{Harness, range, run};
use crate::mvcc::tables::leases::{Lease, Leases};
use crate::mvcc::{ApplyInput, Response};
use crate::{LogId, Refusal};

#[test]
fn versions_revisions_and_historical_reads() {
    let mut harness = Harness::new();
    assert_eq!((harness.store.revision(), harness.store.compacted()), (1, -1));
    assert_eq!(harness.put(b"a", b"1"), 2);
    assert_eq!(harness.put(b"a", b"2"), 3);
    assert_eq!(harness.put(b"b", b"1"), 4);
    let all = RangeRequest { key: vec![0], range_end: vec![0], ..Default::default() };
    let now = range(&harness.store, &all).unwrap();
    assert_eq!((now.count, now.more, now.header.unwrap().revision), (2, false, 4));
    let a = now.kvs[0].parse().unwrap();
    assert_eq!((a.create_revision, a.mod_revision, a.version), (2, 3, 2));
    let then = range(&harness.store, &RangeRequest { revision: 2, ..all.clone() }).unwrap();
    assert_eq!(then.kvs[0].parse().unwrap().value, &b"1"[..]);
    assert_eq!(then.header.unwrap().revision, 4);
    let future = RangeRequest { revision: 5, ..all.clone() };
    assert_eq!(range(&harness.store, &future), Err(Refusal::FutureRevision));
    assert_eq!(harness.compact(5), Err(Refusal::FutureRevision));
    harness.compact(3).unwrap();
    assert_eq!(harness.compact(3), Err(Refusal::Compacted));
    let past = RangeRequest { revision: 2, ..all.clone() };
    assert_eq!(range(&harness.store, &past), Err(Refusal::Compacted));
    range(&harness.store, &RangeRequest { revision: 3, ..all }).unwrap();
}

#[test]
fn a_key_overwritten_between_checkpoints_is_written_once() {
    let mut harness = Harness::new();
    for round in 0..1_000_u32 {
        harness.put(b"lease", &round.to_be_bytes());
    }
    harness.compact(1_001).unwrap();
    harness.complete_compactions();
    assert!(harness.store.sizes().recent_bytes < 1_000);
    harness.store.checkpoint().unwrap();
    let mut rows = 0;
    crate::engine::Engine::reader(&harness.engine)
        .scan((std::ops::Bound::Unbounded, std::ops::Bound::Unbounded), &mut |_, _| {
            rows += 1;
            std::ops::ControlFlow::Continue(())
        })
        .unwrap();
    // The meta row, a key row, a value row.
    assert_eq!(rows, 3);
}

/// The maintenance thread has other work, and compactions may come faster than it completes them.
#[test]
fn one_compaction_is_completed_at_a_time() {
    let mut harness = Harness::new();
    for _ in 0..3 {
        let revision = harness.put(b"a", b"1");
        harness.compact(revision).unwrap();
    }
    for revision in 2..=4 {
        assert!(harness.store.compact(usize::MAX).unwrap());
        assert_eq!(harness.store.compaction_finished(), revision);
    }
    assert!(!harness.store.compact(usize::MAX).unwrap());
}

#[test]
fn dropped_rows_without_values_need_a_checkpoint_too() {
    let mut harness = Harness::new();
    harness.put(b"a", b"");
    let revision = harness.put(b"a", b"");
    harness.store.checkpoint().unwrap();
    harness.compact(revision).unwrap();
    harness.complete_compactions();
    assert!(harness.store.has_dropped_rows());
}

/// Members compare this hash, whether or not they have taken it already.
#[test]
fn a_compaction_has_the_same_hash_before_it_is_stored() {
    let mut harness = Harness::new();
    harness.put(b"a", b"1");
    // This compaction keeps the row. The next one leaves no row.
    harness.compact(2).unwrap();
    harness.complete_compactions();
    harness.delete(b"a", b"");
    let hash = |harness: &Harness| {
        let mut read = harness.store.hash_kv(3).unwrap();
        run(|| read.step()).unwrap()
    };
    let uncompacted = hash(&harness);
    harness.compact(3).unwrap();
    assert_eq!(harness.store.compaction_hashes().len(), 1);
    let before = hash(&harness);
    harness.complete_compactions();
    let kept = harness.store.compaction_hashes()[0];
    assert_eq!((before, hash(&harness)), (kept, kept));
    // A member that has not applied the compaction covers another row, and marks its hash
    // accordingly.
    assert_ne!(uncompacted.hash, kept.hash);
    assert!(!uncompacted.is_of_compaction && kept.is_of_compaction);
}

/// Two compactions in quick succession, the second at the deletion of the last key. The hashes
/// depend neither on the progress of the removal nor on a restart.
#[test]
fn compaction_hashes_do_not_depend_on_the_removal_progress() {
    let write = |harness: &mut Harness, completes: [bool; 2], restarts_after: Option<usize>| {
        let restart = |harness: &mut Harness, at: usize| {
            if restarts_after == Some(at) {
                harness.store.checkpoint().unwrap();
                let crashed = harness.engine.after_crash(0);
                harness.reopen(crashed);
            }
        };
        for value in 0..10_u8 {
            harness.put(b"a", &[value]);
        }
        harness.compact(11).unwrap();
        restart(harness, 0);
        if completes[0] {
            harness.complete_compactions();
        }
        restart(harness, 1);
        for value in 0..9_u8 {
            harness.put(b"a", &[value]);
        }
        harness.delete(b"a", b"");
        harness.compact(21).unwrap();
        restart(harness, 2);
        if completes[1] {
            harness.complete_compactions();
        }
        restart(harness, 3);
        [11, 21].map(|revision| {
            let mut read = harness.store.hash_kv(revision).unwrap();
            run(|| read.step()).unwrap()
        })
    };
    let expected = write(&mut Harness::new(), [true, true], None);
    for completes in [[false, false], [false, true], [true, false], [true, true]] {
        for restarts_after in [None, Some(0), Some(1), Some(2), Some(3)] {
            let hashes = write(&mut Harness::new(), completes, restarts_after);
            assert_eq!(hashes, expected, "{completes:?} {restarts_after:?}");
        }
    }
}

#[test]
fn a_revoke_deletes_its_keys_in_order_in_one_revision() {
    let mut harness = Harness::new();
    harness.grant(7, 60);
    harness.grant(8, 60);
    for key in [b"c", b"a", b"d", b"b", b"e"] {
        harness.put_leased(key, 7);
    }
    harness.put_leased(b"d", 8);
    harness.put(b"e", b"detached");
    harness.delete(b"b", b"");
    assert_eq!(harness.store.lease_keys(7), Some(vec![b"a".to_vec(), b"c".to_vec()]));
    harness.revoke(7);
    let events = harness.published.last().unwrap();
    let deleted: Vec<_> = events.events.iter().map(|event| event.key()).collect();
    assert_eq!(deleted, [b"a", b"c"]);
    assert!(events.events.iter().all(|it| it.kind == EventType::Delete && it.previous.is_some()));
    // Revoking a lease without keys does not raise the revision.
    harness.grant(9, 60);
    let before = harness.store.revision();
    harness.revoke(9);
    assert_eq!(harness.store.revision(), before);
    harness.check_all();
}

#[test]
fn leases_count_towards_the_used_bytes() {
    let mut harness = Harness::new();
    let before = harness.store.used_bytes();
    (1..=10).for_each(|id| harness.grant(id, 9_000_000_000));
    assert_eq!(harness.store.used_bytes(), before + 10 * 300);
    (1..=10).for_each(|id| harness.revoke(id));
    assert_eq!(harness.store.used_bytes(), before);
}

#[test]
fn a_lease_expiry_is_applied_only_in_the_term_of_its_leader() {
    let mut harness = Harness::new();
    harness.grant(7, 60);
    let revoke = Op::LeaseRevoke(LeaseRevokeRequest { id: 7 });
    let apply = |term: u64, only_in_term| {
        let op = Some(revoke.clone());
        let command = Command { op, only_in_term, ..Command::default() };
        let index = harness.store.applied().index + 1;
        let input = ApplyInput::Command(&command);
        harness.store.apply(LogId { term, index }, input).unwrap().outcome
    };
    assert_eq!(apply(2, 1), Ok(Response::None));
    assert!(harness.store.lease(7).is_some());
    assert!(apply(2, 2).is_ok());
    assert!(harness.store.lease(7).is_none());
    assert_eq!(apply(2, 2), Err(Refusal::LeaseNotFound));
}

#[test]
fn a_lease_uses_little_memory() {
    let mut leases = Leases::default();
    let keys = 100_000;
    for n in 0..keys {
        let id = (n as u64).wrapping_mul(0x9E37_79B9_7F4A_7C15) as i64 | 1;
        leases.grant(Lease { id, ttl: 60, remaining: 0 });
        let key = format!("/registry/masterleases/{n:016x}");
        leases.move_key(key.as_bytes(), None, leases.handle(id));
    }
    let per_lease = leases.heap_bytes() / keys;
    assert!(per_lease <= 170, "{per_lease} bytes a lease");
}
