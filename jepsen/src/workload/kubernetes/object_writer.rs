//! Clients that change objects, and clients that compact.

use std::time::Duration;

use anyhow::{Context, Result};
use harness::workload::{Connection, WorkloadClient, with_timeout};
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp,
    ResponseHeader, TxnRequest, TxnResponse, response_op::Response,
};
use rand::Rng;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use tokio::time::sleep;

use super::history::{ChangeOutcome, Object};
use super::{KINDS, KubernetesContext, prefix, read};

/// Number of objects of each kind.
const OBJECTS: u64 = 12;
/// Key that decides which client compacts: the first one to update it, with a compare of its
/// version, wins.
const COMPACT_KEY: &[u8] = b"compact_rev_key";
/// Time between two attempts in ms; a Kubernetes API server waits five minutes.
const COMPACT_EVERY: std::ops::Range<u64> = 300..1000;

/// Creates, updates and deletes objects.
pub(super) struct ObjectWriter {
    context: KubernetesContext,
    rng: StdRng,
}

impl ObjectWriter {
    pub(super) fn new(context: KubernetesContext, rng: StdRng) -> Self {
        Self { context, rng }
    }
}

impl WorkloadClient for ObjectWriter {
    async fn invoke(&mut self, client: &mut Connection) -> Result<()> {
        let kind = KINDS.choose(&mut self.rng).context("there are kinds")?;
        let key = format!("{}{:02}", prefix(kind), self.rng.random_range(0..OBJECTS));
        let request = RangeRequest { key: key.clone().into(), ..RangeRequest::default() };
        let found = with_timeout(client.kv.range(request)).await?.into_inner();
        record_revision(&self.context, found.header.as_ref())?;
        let before = found.kvs.first().map(read).transpose()?.map(|(_, object)| object);
        let deletes = before.is_some() && self.rng.random_bool(0.05);
        let object = match before {
            Some(before) => Object { updates: before.updates + 1, ..before },
            None => {
                let identity = self.context.history().new_identity();
                Object { identity, updates: 0, modified: 0 }
            }
        };
        let change = match deletes {
            true => Request::RequestDeleteRange(DeleteRangeRequest {
                key: key.clone().into(),
                ..DeleteRangeRequest::default()
            }),
            false => Request::RequestPut(PutRequest {
                key: key.clone().into(),
                value: object.value(),
                ..PutRequest::default()
            }),
        };
        let is_as_read = TargetUnion::ModRevision(object.modified);
        let request =
            compare_and_change(key.clone().into(), CompareTarget::Mod, is_as_read, change);
        let answer = with_timeout(client.kv.txn(request)).await;
        let outcome = match &answer {
            Ok(answer) => {
                match (record_revision(&self.context, answer.get_ref().header.as_ref())?, answer) {
                    (revision, answer) if answer.get_ref().succeeded => {
                        ChangeOutcome::Applied(revision)
                    }
                    _ => ChangeOutcome::Conflict,
                }
            }
            Err(_) => ChangeOutcome::Unknown,
        };
        self.context.history().record_change(key, object, deletes, outcome);
        answer.map(drop)
    }
}

/// Competes with the other compactors for each compaction, at one member. The winner compacts up to
/// the revision that was current at its previous attempt.
pub(super) struct Compactor {
    context: KubernetesContext,
    rng: StdRng,
    /// Version of [`COMPACT_KEY`], and revision of the store, at the previous attempt.
    version: i64,
    revision: i64,
}

impl Compactor {
    pub(super) fn new(context: KubernetesContext, rng: StdRng) -> Self {
        Self { context, rng, version: 0, revision: 0 }
    }
}

impl WorkloadClient for Compactor {
    async fn invoke(&mut self, client: &mut Connection) -> Result<()> {
        sleep(Duration::from_millis(self.rng.random_range(COMPACT_EVERY))).await;
        let (version, revision) = (self.version, self.revision);
        let value = revision.to_string().into();
        let put = PutRequest { key: COMPACT_KEY.into(), value, ..PutRequest::default() };
        let is_next = TargetUnion::Version(version);
        let request = compare_and_change(
            COMPACT_KEY.into(),
            CompareTarget::Version,
            is_next,
            Request::RequestPut(put),
        );
        let answer = with_timeout(client.kv.txn(request)).await?.into_inner();
        self.revision = record_revision(&self.context, answer.header.as_ref())?;
        if !answer.succeeded {
            self.version = current_version(&answer)?;
            return Ok(());
        }
        self.version = version + 1;
        if revision > 0 {
            self.context.history().record_compaction_request(revision);
            let request = CompactionRequest { revision, physical: false };
            let is_done = with_timeout(client.kv.compact(request)).await.is_ok();
            self.context.history().compactions += u64::from(is_done);
        }
        Ok(())
    }
}

/// Returns the revision of an answer, and records it: later lists must not be older.
fn record_revision(context: &KubernetesContext, header: Option<&ResponseHeader>) -> Result<i64> {
    let revision = header.context("an answer has a header")?.revision;
    context.history().record_revision(revision);
    Ok(revision)
}

/// Builds a transaction that makes a change on one condition, and otherwise reads the key.
fn compare_and_change(
    key: Vec<u8>,
    target: CompareTarget,
    expected: TargetUnion,
    change: Request,
) -> TxnRequest {
    let read = RangeRequest { key: key.clone(), ..RangeRequest::default() };
    let operation = |request| vec![RequestOp { request: Some(request) }];
    let compare = Compare {
        result: CompareResult::Equal.into(),
        target: target.into(),
        key,
        target_union: Some(expected),
        ..Compare::default()
    };
    TxnRequest {
        compare: vec![compare],
        success: operation(change),
        failure: operation(Request::RequestRange(read)),
    }
}

fn current_version(answer: &TxnResponse) -> Result<i64> {
    match answer.responses.first().and_then(|response| response.response.as_ref()) {
        Some(Response::ResponseRange(range)) => {
            Ok(range.kvs.first().context("an update raised it")?.parse()?.version)
        }
        other => anyhow::bail!("the answer to a read is {other:?}"),
    }
}
