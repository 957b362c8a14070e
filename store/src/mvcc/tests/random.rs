//! Random histories. Each response is compared with that of the model.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use proto::etcdserverpb::compare::TargetUnion;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use proto::internal::command::Op;

use super::model::ModelResponse;
use super::{Harness, refused, run};
use crate::mvcc::check;
use crate::{ReadError, Refusal};

#[derive(Clone, Debug)]
enum Action {
    Put(PutRequest),
    Delete(DeleteRangeRequest),
    Txn(TxnRequest),
    Grant(i64),
    Revoke(i64),
    LeaseCheckpoint(i64, i64),
    Range(RangeRequest),
    Stream(RangeRequest, usize),
    Compact(i64),
    CompactSteps(usize),
    LeaseKeys(i64),
    Hash(i64),
    Checkpoint,
    /// A crash that keeps this many of the calls that the engine had not flushed.
    Crash(usize),
}

fn key() -> impl Strategy<Value = Vec<u8>> {
    let keys = [
        &b"a"[..],
        b"a/",
        b"a/1",
        b"a/1/x",
        b"a/2",
        b"aa",
        b"b",
        b"c",
        b"\0",
        b"\xff",
        b"\xff\xff",
        &[b'l'; 1000],
    ];
    select(keys.map(<[u8]>::to_vec).to_vec())
}

fn range_end() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![3 => Just(vec![]), 1 => Just(vec![0]), 3 => key()]
}

fn flag() -> impl Strategy<Value = bool> {
    prop::bool::weighted(0.15)
}

fn value() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        8 => vec(any::<u8>(), 0..4),
        1 => (4095..8200_usize, any::<u8>()).prop_map(|(length, byte)| vec![byte; length]),
    ]
}

fn put() -> impl Strategy<Value = PutRequest> {
    let lease = prop_oneof![3 => Just(0), 1 => lease()];
    (key(), value(), flag(), flag(), flag(), lease).prop_map(
        |(key, value, prev_kv, ignore_value, ignore_lease, lease)| PutRequest {
            key,
            value: if ignore_value { vec![] } else { value },
            lease: if ignore_lease { 0 } else { lease },
            prev_kv,
            ignore_value,
            ignore_lease,
        },
    )
}

/// Only a few ids, so that most of them belong to a granted lease.
fn lease() -> impl Strategy<Value = i64> {
    1..4_i64
}

fn delete() -> impl Strategy<Value = DeleteRangeRequest> {
    (key(), range_end(), any::<bool>()).prop_map(|(key, range_end, prev_kv)| DeleteRangeRequest {
        key,
        range_end,
        prev_kv,
    })
}

/// Revisions in and around those of a short history.
fn revision() -> impl Strategy<Value = i64> {
    prop_oneof![4 => Just(0), 1 => -2..40_i64]
}

fn range() -> impl Strategy<Value = RangeRequest> {
    let filters = (revision(), revision(), revision(), revision());
    let shape = (0..3_i32, 0..5_i32, -1..4_i64, flag(), flag());
    (key(), range_end(), revision(), shape, filters, any::<bool>()).prop_map(
        |(key, range_end, revision, shape, filters, filtered)| {
            let (sort_order, sort_target, limit, keys_only, count_only) = shape;
            let filters = if filtered { filters } else { (0, 0, 0, 0) };
            RangeRequest {
                key,
                range_end,
                limit,
                revision,
                sort_order,
                sort_target,
                serializable: false,
                keys_only,
                count_only,
                min_mod_revision: filters.0,
                max_mod_revision: filters.1,
                min_create_revision: filters.2,
                max_create_revision: filters.3,
            }
        },
    )
}

fn compare() -> impl Strategy<Value = Compare> {
    let operand = prop_oneof![
        (0..4_i64).prop_map(TargetUnion::Version),
        (0..20_i64).prop_map(TargetUnion::CreateRevision),
        (0..20_i64).prop_map(TargetUnion::ModRevision),
        vec(any::<u8>(), 0..3).prop_map(TargetUnion::Value),
        (0..4_i64).prop_map(TargetUnion::Lease),
    ];
    let end = prop_oneof![4 => Just(vec![]), 1 => range_end()];
    (key(), end, 0..4_i32, operand).prop_map(|(key, range_end, result, operand)| Compare {
        key,
        range_end,
        result,
        target: match operand {
            TargetUnion::Version(_) => 0,
            TargetUnion::CreateRevision(_) => 1,
            TargetUnion::ModRevision(_) => 2,
            TargetUnion::Value(_) => 3,
            TargetUnion::Lease(_) => 4,
        },
        target_union: Some(operand),
    })
}

fn txn() -> impl Strategy<Value = TxnRequest> {
    let leaf = prop_oneof![
        3 => range().prop_map(Request::RequestRange),
        3 => put().prop_map(Request::RequestPut),
        2 => delete().prop_map(Request::RequestDeleteRange),
    ];
    let op = leaf.prop_recursive(3, 12, 3, |inner| {
        let ops = || vec(inner.clone(), 0..3);
        (vec(compare(), 0..2), ops(), ops()).prop_map(|(compare, success, failure)| {
            Request::RequestTxn(txn_of(compare, success, failure))
        })
    });
    (vec(compare(), 0..3), vec(op.clone(), 0..4), vec(op, 0..3))
        .prop_map(|(compare, success, failure)| txn_of(compare, success, failure))
}

fn txn_of(compare: Vec<Compare>, success: Vec<Request>, failure: Vec<Request>) -> TxnRequest {
    let ops = |requests: Vec<Request>| {
        requests.into_iter().map(|request| RequestOp { request: Some(request) }).collect()
    };
    TxnRequest { compare, success: ops(success), failure: ops(failure) }
}

fn action() -> impl Strategy<Value = Action> {
    prop_oneof![
        8 => put().prop_map(Action::Put),
        3 => delete().prop_map(Action::Delete),
        6 => txn().prop_map(Action::Txn),
        3 => lease().prop_map(Action::Grant),
        1 => lease().prop_map(Action::Revoke),
        1 => (lease(), 0..100_i64).prop_map(|(id, left)| Action::LeaseCheckpoint(id, left)),
        8 => range().prop_map(Action::Range),
        1 => (range(), 1..4000_usize).prop_map(|(range, bytes)| Action::Stream(range, bytes)),
        2 => (-2..6_i64).prop_map(Action::Compact),
        2 => (1..6_usize).prop_map(Action::CompactSteps),
        1 => lease().prop_map(Action::LeaseKeys),
        1 => (-1..8_i64).prop_map(Action::Hash),
        2 => Just(Action::Checkpoint),
        1 => (0..8_usize).prop_map(Action::Crash),
    ]
}

fn deletion() -> impl Strategy<Value = Action> {
    let range = |(key, range_end)| DeleteRangeRequest { key, range_end, prev_kv: false };
    let ranges = (key(), prop_oneof![Just(vec![0]), key()]).prop_map(range);
    prop_oneof![2 => ranges.prop_map(Action::Delete), 1 => lease().prop_map(Action::Revoke)]
}

impl Harness {
    fn run_and_check(mut self, actions: &[Action]) {
        actions.iter().for_each(|action| self.run_action(action));
        self.check_all();
        self.complete_compactions();
        self.store.checkpoint().unwrap();
        self.check_all();
        let crashed = self.engine.after_crash(0);
        self.reopen(crashed);
        self.check_all();
    }

    fn run_action(&mut self, action: &Action) {
        match action {
            Action::Put(put) => {
                if check::put(put).is_ok() {
                    self.check(Op::Put(put.clone()));
                }
            }
            Action::Delete(delete) => self.check(Op::DeleteRange(delete.clone())),
            Action::Txn(txn) => {
                if check::txn(txn, 128).is_err() {
                    return;
                }
                if check::is_read_only(txn) {
                    self.check_read_txn(txn);
                }
                self.check(Op::Txn(txn.clone()));
            }
            Action::Grant(id) => self.grant(*id, id * 100),
            Action::Revoke(id) => self.revoke(*id),
            Action::LeaseCheckpoint(id, left) => self.checkpoint_lease(*id, *left),
            Action::Range(range) => self.check_range(range),
            Action::Stream(range, bytes) => self.check_stream(range, *bytes),
            Action::Compact(back) => {
                // `compact` compares the result with the model.
                let _ = self.compact(self.model.revision - back);
            }
            Action::CompactSteps(steps) => {
                for _ in 0..*steps {
                    self.store.compact_step().unwrap();
                }
            }
            Action::LeaseKeys(id) => {
                let expected = self.model.leases.contains_key(id).then(|| self.model.attached(*id));
                assert_eq!(self.store.lease_keys(*id), expected);
            }
            Action::Hash(back) => self.check_hash(self.model.revision - back),
            Action::Checkpoint => self.store.checkpoint().unwrap(),
            Action::Crash(kept) => {
                let crashed = self.engine.after_crash(*kept);
                self.reopen(crashed);
            }
        }
    }

    fn check_read_txn(&self, txn: &TxnRequest) {
        let mut read = self.store.read_txn(txn).unwrap();
        let answer = refused(run(|| read.step())).map(ModelResponse::from);
        assert_eq!(answer, self.model.clone().txn(txn), "{txn:?}");
    }

    /// All chunks together must be equal to the plain range.
    fn check_stream(&self, request: &RangeRequest, bytes: usize) {
        if check::range_stream(request).is_err() {
            return;
        }
        let plain = RangeRequest { sort_order: 0, sort_target: 0, ..request.clone() };
        let expected = self.model.range(&plain);
        let stream = self.store.range_stream(request).map(|mut stream| {
            let mut chunk = || run(|| stream.step(bytes)).unwrap();
            let mut whole = chunk().unwrap();
            while let Some(chunk) = chunk() {
                assert!(whole.header.is_none() && !whole.more && whole.count == 0);
                whole.kvs.extend(chunk.kvs);
                (whole.header, whole.more, whole.count) = (chunk.header, chunk.more, chunk.count);
            }
            ModelResponse::from(whole)
        });
        assert_eq!(stream, expected);
    }

    fn check_hash(&self, revision: i64) {
        let hash = self.store.hash_kv(revision).map_err(ReadError::from);
        let hash = refused(hash.and_then(|mut read| run(|| read.step())));
        let expected = match revision {
            _ if revision > self.model.revision => Err(Refusal::FutureRevision),
            _ if revision > 0 && revision < self.model.compacted => Err(Refusal::Compacted),
            _ => Ok(()),
        };
        match (hash, expected) {
            // A cached hash may belong to an older compaction, and stays after the next one.
            (Ok(hash), _) => {
                let at = if revision == 0 { hash.hash_revision } else { revision };
                assert_eq!(hash.hash_revision, at);
                // A compaction's hash begins at the compaction before it.
                let is_of_compaction = hash.compact_revision < at && at <= self.model.compacted;
                assert_eq!(hash.is_of_compaction, is_of_compaction);
                assert_eq!(hash.hash, self.model.hash(at, hash.compact_revision, is_of_compaction));
            }
            (Err(refusal), expected) => assert_eq!(Err(refusal), expected),
        }
    }
}

/// A history that random ones have about once in some thousands.
#[test]
fn the_hash_of_a_compaction_at_the_deletion_of_the_last_key_matches_the_model() {
    let put = PutRequest { key: b"a".into(), ..PutRequest::default() };
    let delete = DeleteRangeRequest { key: b"a".into(), ..DeleteRangeRequest::default() };
    Harness::new().run_and_check(&[
        Action::Put(put),
        Action::Compact(0),
        Action::Delete(delete),
        Action::Hash(0),
        Action::Compact(0),
        Action::Hash(0),
    ]);
}

#[test]
fn the_hash_of_a_compaction_at_revision_0_is_the_same_before_it_is_taken() {
    let actions = [Action::Compact(1), Action::Hash(1), Action::CompactSteps(5), Action::Hash(1)];
    Harness::new().run_and_check(&actions);
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 300,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn responses_to_random_requests_match_the_model(actions in vec(action(), 1..60)) {
        Harness::new().run_and_check(&actions);
    }

    /// The deletions follow enough puts to have several keys, and few actions follow each.
    #[test]
    #[ignore = "slow"]
    fn deletions_of_several_keys_match_the_model(
        rounds in vec((vec(put(), 4..12), deletion(), vec(action(), 1..8)), 1..5),
    ) {
        let mut actions: Vec<Action> = (1..4).map(Action::Grant).collect();
        for (puts, deletion, after) in rounds {
            actions.extend(puts.into_iter().map(Action::Put).chain([deletion]).chain(after));
        }
        Harness::new().run_and_check(&actions);
    }
}
