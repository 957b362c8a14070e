//! What waits for a deferred deletion, and what does not. `random` compares the results with the model.

use proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest};
use proto::internal::{Command, command::Op};

use super::Harness;
use super::deferred_ranges::{delete, get, put, txn};
use crate::engine::Blocking;
use crate::mvcc::{HistoryLimits, KeySpan, Step};

/// Returns a store whose keys `b0` to `b9` are deleted at revision 13, by range or with their lease.
fn deleting(by_lease: bool) -> Harness {
    let mut harness = Harness::deferring();
    harness.put(b"a", b"1");
    harness.grant(7, 100);
    (0..10).for_each(|number| harness.put_leased(format!("b{number}").as_bytes(), 7));
    let delete = DeleteRangeRequest { key: "b".into(), range_end: "c".into(), prev_kv: false };
    if by_lease {
        harness.revoke(7)
    } else {
        harness.check(Op::DeleteRange(delete))
    }
    assert_eq!(harness.store.revision(), 13);
    assert!(is_deleting(&harness));
    harness
}

fn is_deleting(harness: &Harness) -> bool {
    harness.store.state.has_deletion()
}

fn put_would_block(harness: &Harness, key: &str) -> bool {
    let put = PutRequest { key: key.into(), ..PutRequest::default() };
    let conflicts = harness.store.deletion_conflicts_with(&Op::Put(put.clone()));
    assert_eq!(harness.store.apply_would_block(&Command::from(Op::Put(put))), conflicts);
    conflicts
}

fn range_would_block(harness: &Harness, key: &str, revision: i64) -> bool {
    let request = RangeRequest { key: key.into(), revision, ..RangeRequest::default() };
    let step = harness.store.range(&request).unwrap().try_step().unwrap();
    assert_eq!(harness.store.deletion_overlaps(&request), step.is_none());
    !matches!(step, Some(Step::Done(_)))
}

#[test]
fn other_keys_and_older_revisions_do_not_wait() {
    for by_lease in [false, true] {
        let mut harness = deleting(by_lease);
        assert!(!put_would_block(&harness, "a") && !put_would_block(&harness, "c"));
        assert!(!range_would_block(&harness, "a", 0) && !range_would_block(&harness, "b5", 12));
        assert_eq!((harness.put(b"a", b"2"), harness.put(b"c", b"3")), (14, 15));
        harness.grant(8, 100);
        harness.revoke(8);
        harness.compact(12).unwrap();
        harness.complete_compactions();
        assert!(is_deleting(&harness));
        harness.check_all();
    }
}

#[test]
fn a_key_without_its_tombstone_waits() {
    for by_lease in [false, true] {
        let mut harness = deleting(by_lease);
        assert!(harness.store.deletion_step(13));
        assert!(!put_would_block(&harness, "b0") && !range_would_block(&harness, "b0", 0));
        assert!(put_would_block(&harness, "b1") && range_would_block(&harness, "b1", 0));
        assert!(harness.store.lease_keys(7).unwrap_or_default().is_empty());
        harness.put(b"b0", b"again");
        assert!(is_deleting(&harness));
        harness.put(b"b1", b"again");
        assert!(!is_deleting(&harness));
        harness.check_all();
    }
}

#[test]
fn the_history_ends_before_an_unfinished_deletion() {
    let mut harness = deleting(false);
    harness.store.deletion_step(13);
    harness.put(b"a", b"2");
    let limits = HistoryLimits { revisions: 100, bytes: 1 << 20 };
    for span in [KeySpan::Key(b"b0"), KeySpan::Key(b"a"), KeySpan::of(b"a", b"z")] {
        let history = harness.store.history(2, limits, span, Blocking::Allowed).unwrap().unwrap();
        assert_eq!((history.next, history.current), (13, 12), "{span:?}");
        assert!(history.events.iter().all(|events| events.main < 13), "{span:?}");
    }
    assert_eq!(harness.store.next_change(13, KeySpan::Key(b"b9")).unwrap(), Some(13));
}

#[test]
fn the_history_of_a_key_has_only_its_event_of_a_large_deletion() {
    let harness = deleting(false);
    harness.store.finish_deletion(13);
    let limits = HistoryLimits { revisions: 100, bytes: 1 << 20 };
    let history = harness.store.history(13, limits, KeySpan::Key(b"b5"), Blocking::Forbidden);
    let revisions = history.unwrap().unwrap().events;
    let keys: Vec<_> = revisions.iter().flat_map(|it| &it.events).map(|it| it.key()).collect();
    assert_eq!(keys, [b"b5"]);
}

#[test]
fn a_transaction_defers_a_deletion_unless_it_uses_the_keys_again() {
    for (last, is_deferred) in [(get("c", "z"), true), (get("b5", ""), false)] {
        let mut harness = Harness::deferring();
        for key in ["b1", "b5", "b9", "d1", "d2"] {
            harness.put(key.as_bytes(), b"old");
        }
        let request = txn([put("a"), delete("b", "c"), put("c"), delete("d1", ""), last]);
        harness.check(Op::Txn(request));
        for key in ["a", "c"] {
            assert!(!range_would_block(&harness, key, 0) && !put_would_block(&harness, key));
            harness.check_range(&RangeRequest { key: key.into(), ..RangeRequest::default() });
        }
        assert_eq!(is_deleting(&harness), is_deferred);
        harness.check_all();
        let keys: Vec<_> = harness.published[5].events.iter().map(|it| it.key()).collect();
        assert_eq!(keys, ["a", "b1", "b5", "b9", "c", "d1"].map(str::as_bytes));
    }
}
