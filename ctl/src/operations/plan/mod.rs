//! The writes of an undo or an import, as ordinary transactions. Each is guarded by the revision at which its key
//! was read, so that it never overwrites a change that the plan has not seen.

mod limits;
mod preview;

use std::collections::BTreeSet;

use futures_util::FutureExt as _;
use proto::KeyValue;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::{
    Compare, DeleteRangeRequest, LeaseTimeToLiveRequest, PutRequest, RangeRequest, RequestOp,
    ResponseOp, TxnRequest, TxnResponse,
};
use proto::kvdpb::KeyDiff;

use super::lease::Signals;
use crate::failure::{Exit, Failure, Kind};
use crate::format::changes::Versions;
use crate::format::parse;
use crate::print::{Progress, Unit};
use crate::session::{CallKind, Session};

/// Operations and bytes of a transaction, within the default limits of a server.
const BATCH_KEYS: usize = 128;
const BATCH_BYTES: usize = 1 << 20;

/// The versions of a key that a plan compares. `None`: the key does not exist.
#[derive(Clone, Debug)]
pub(crate) struct Target {
    pub(crate) key: Vec<u8>,
    pub(crate) wanted: Option<KeyValue>,
    /// The version that may be overwritten: what the undone changes have left, or what an import has read.
    pub(crate) left: Option<KeyValue>,
    pub(crate) present: Option<KeyValue>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Action {
    Put,
    Delete,
    /// The key is left alone for this reason.
    ChangedSince,
    LeaseEnded,
    /// The key is as wanted, for example after an undo that was interrupted.
    Nothing,
}

impl Action {
    pub(crate) fn writes(self) -> bool {
        matches!(self, Self::Put | Self::Delete)
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Put => "put",
            Self::Delete => "delete",
            Self::LeaseEnded => "skip: lease ended",
            Self::ChangedSince | Self::Nothing => "skip: changed since",
        }
    }
}

impl Target {
    /// The newer version of the diff counts as the present one.
    pub(crate) fn of(diff: &KeyDiff) -> Result<Self, Failure> {
        let Versions { key, before: wanted, after: left } = Versions::of_diff(diff)?;
        Ok(Self { key, wanted, present: left.clone(), left })
    }

    /// Says how writing the wanted version changes the lease of an existing key.
    pub(crate) fn lease_change(&self) -> Option<&'static str> {
        match (self.present.as_ref()?.lease, self.wanted.as_ref()?.lease) {
            (present, wanted) if present == wanted => None,
            (_, 0) => Some("loses its lease, and becomes permanent"),
            _ => Some("gets its earlier lease back, and expires with it"),
        }
    }

    /// Such a key needs a revision of its own. That is the object's `resourceVersion`, after which a watcher
    /// resumes, so it would miss the rest of a shared revision.
    fn is_kubernetes_object(&self) -> bool {
        let mut versions = self.wanted.iter().chain(&self.present);
        self.key.starts_with(b"/registry/") || versions.any(|kv| looks_like_object(&kv.value))
    }

    fn bytes(&self) -> usize {
        2 * self.key.len() + self.wanted.as_ref().map_or(0, |kv| kv.value.len())
    }
}

/// True for a value as the API server writes it, below whatever `--etcd-prefix` it has.
pub(crate) fn looks_like_object(value: &[u8]) -> bool {
    let json_starts = [&br#"{"apiVersion":"#[..], br#"{"kind":"#];
    kube::is_object(value) || json_starts.iter().any(|start| value.starts_with(start))
}

/// Returns the condition that a key was last changed in this revision. 0: it does not exist.
pub(crate) fn unchanged_since(key: &[u8], revision: i64) -> Compare {
    Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Mod.into(),
        key: key.to_vec(),
        range_end: Vec::new(),
        target_union: Some(TargetUnion::ModRevision(revision)),
    }
}

/// Revisions do not count, so that an undo can follow another one.
pub(crate) fn are_same(one: &Option<KeyValue>, other: &Option<KeyValue>) -> bool {
    one.as_ref().map(|kv| (&kv.value, kv.lease)) == other.as_ref().map(|kv| (&kv.value, kv.lease))
}

pub(crate) struct Plan {
    pub(crate) targets: Vec<Target>,
    ended_leases: BTreeSet<i64>,
    is_forced: bool,
    /// The revisions that [`Self::apply`] has made.
    pub(crate) revisions: Vec<i64>,
    pub(crate) written_keys: usize,
}

impl Plan {
    pub(crate) async fn new(
        session: &mut Session,
        targets: Vec<Target>,
        is_forced: bool,
    ) -> Result<Self, Failure> {
        let leases: BTreeSet<i64> =
            targets.iter().flat_map(|it| &it.wanted).map(|kv| kv.lease).collect();
        let mut ended_leases = BTreeSet::new();
        for id in leases.into_iter().filter(|id| *id != 0) {
            let request = LeaseTimeToLiveRequest { id, keys: false };
            let call = session.call(CallKind::Read, |to| async move {
                to.lease().lease_time_to_live(request).await
            });
            ended_leases.extend((call.await?.ttl < 0).then_some(id));
        }
        Ok(Self { targets, ended_leases, is_forced, revisions: Vec::new(), written_keys: 0 })
    }

    pub(crate) fn action(&self, target: &Target) -> Action {
        match &target.wanted {
            wanted if are_same(wanted, &target.present) => Action::Nothing,
            Some(kv) if self.ended_leases.contains(&kv.lease) => Action::LeaseEnded,
            _ if !self.is_forced && !are_same(&target.left, &target.present) => {
                Action::ChangedSince
            }
            Some(_) => Action::Put,
            None => Action::Delete,
        }
    }

    /// Returns the keys that are not as wanted, sorted by what happens to them.
    pub(crate) fn steps(&self) -> Vec<(Action, &Target)> {
        let mut steps: Vec<_> = self.targets.iter().map(|it| (self.action(it), it)).collect();
        steps.retain(|(action, _)| *action != Action::Nothing);
        steps.sort_by_key(|(action, _)| *action);
        steps
    }

    pub(crate) fn writes(&self) -> impl Iterator<Item = &Target> {
        self.targets.iter().filter(|target| self.action(target).writes())
    }

    /// Writes the keys. Afterwards `targets` has only those that were changed meanwhile.
    pub(crate) async fn apply(&mut self, session: &mut Session) -> Result<(), Failure> {
        self.apply_until(session, || false).await
    }

    /// Like [`Self::apply`], but Ctrl-C stops it between two transactions, so that `revisions` is complete.
    pub(crate) async fn apply_interruptibly(
        &mut self,
        session: &mut Session,
    ) -> Result<(), Failure> {
        let mut signals = Signals::new()?;
        self.apply_until(session, || signals.next().now_or_never().is_some()).await
    }

    async fn apply_until(
        &mut self,
        session: &mut Session,
        mut is_interrupted: impl FnMut() -> bool,
    ) -> Result<(), Failure> {
        let mut rest = std::mem::take(&mut self.targets);
        rest.retain(|it| self.action(it).writes());
        // Batches are taken from the end.
        rest.reverse();
        let (count, mut keys_max) = (rest.len() as u64, BATCH_KEYS);
        let mut progress = Progress::new("writing", Unit::Keys);
        while !rest.is_empty() {
            if is_interrupted() {
                return Err(Failure::new(Exit::Error, "interrupted"));
            }
            progress.update(count - rest.len() as u64, count);
            let plain = rest.iter().rev().take_while(|it| !it.is_kubernetes_object());
            let start = rest.len() - batch_length(plain, keys_max);
            let Some(done) =
                transact(session, CallKind::Write, self.txn(&rest[start..]), &mut keys_max).await?
            else {
                continue;
            };
            let mut batch = rest.split_off(start);
            if done.succeeded {
                // With `--force`, the keys to delete may be gone, and the revision is another client's then.
                let is_change = |op: &ResponseOp| !matches!(&op.response, Some(Response::ResponseDeleteRange(it)) if it.deleted == 0);
                let header = done.header.filter(|_| done.responses.iter().any(is_change));
                self.revisions.extend(header.map(|header| header.revision));
                self.written_keys += batch.len();
                continue;
            }
            read_present(session, &mut batch).await?;
            for target in batch {
                match self.action(&target) {
                    Action::Put | Action::Delete => rest.push(target),
                    Action::Nothing => {}
                    Action::ChangedSince | Action::LeaseEnded => self.targets.push(target),
                }
            }
        }
        Ok(())
    }

    fn txn(&self, batch: &[Target]) -> TxnRequest {
        let guard = |it: &Target| {
            unchanged_since(&it.key, it.present.as_ref().map_or(0, |kv| kv.mod_revision))
        };
        let write = |Target { key, wanted, .. }: &Target| match wanted {
            Some(kv) => Request::RequestPut(PutRequest {
                key: key.clone(),
                value: kv.value.to_vec(),
                lease: kv.lease,
                ..PutRequest::default()
            }),
            None => Request::RequestDeleteRange(DeleteRangeRequest {
                key: key.clone(),
                ..Default::default()
            }),
        };
        TxnRequest {
            compare: batch.iter().filter(|_| !self.is_forced).map(guard).collect(),
            success: batch.iter().rev().map(|it| RequestOp { request: Some(write(it)) }).collect(),
            failure: Vec::new(),
        }
    }
}

/// Reads the present version of each key.
pub(crate) async fn read_present(
    session: &mut Session,
    mut targets: &mut [Target],
) -> Result<(), Failure> {
    let mut keys_max = BATCH_KEYS;
    let all = targets.len() as u64;
    let mut progress = Progress::new("comparing", Unit::Keys);
    while !targets.is_empty() {
        progress.update(all - targets.len() as u64, all);
        let length = batch_length(targets.iter(), keys_max);
        let range = |target: &Target| RequestOp {
            request: Some(Request::RequestRange(RangeRequest {
                key: target.key.clone(),
                ..Default::default()
            })),
        };
        let txn = TxnRequest {
            success: targets[..length].iter().map(range).collect(),
            ..Default::default()
        };
        let Some(done) = transact(session, CallKind::Read, txn, &mut keys_max).await? else {
            continue;
        };
        let batch = targets.split_off_mut(..length).expect("the batch is a part of them");
        for (target, response) in batch.iter_mut().zip(done.responses) {
            let Some(Response::ResponseRange(range)) = response.response else { continue };
            target.present = range.kvs.first().map(parse).transpose()?;
        }
    }
    Ok(())
}

fn batch_length<'a>(targets: impl Iterator<Item = &'a Target>, keys_max: usize) -> usize {
    let mut bytes = 0;
    let fitting = targets.take(keys_max).take_while(|target| {
        bytes += target.bytes();
        bytes <= BATCH_BYTES
    });
    fitting.count().max(1)
}

/// Returns `None`, and lowers `keys_max`, if the server has lower limits than the defaults.
async fn transact(
    session: &mut Session,
    kind: CallKind,
    txn: TxnRequest,
    keys_max: &mut usize,
) -> Result<Option<TxnResponse>, Failure> {
    let call = session.call(kind, |to| {
        let txn = txn.clone();
        async move { to.kv().txn(txn).await }
    });
    match call.await {
        Err(failure) if failure.kind == Kind::TooLarge && txn.success.len() > 1 => {
            *keys_max = txn.success.len() / 2;
            Ok(None)
        }
        result => result.map(Some),
    }
}

pub(crate) fn count(keys: usize) -> String {
    format!("{keys} key{}", if keys == 1 { "" } else { "s" })
}
