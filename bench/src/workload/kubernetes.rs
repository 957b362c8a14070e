//! Requests of the API servers of a Kubernetes cluster with 100 nodes and 25 kinds of objects.
//!
//! Half of the calls write, each with a transaction that compares the modification revision: 45 %
//! leases, 20 % status of pods and nodes, 15 % events with a shared lease, 5 % endpoint slices, and
//! 15 % creations and deletions of the other kinds. The other half reads: 70 % one object, 25 % a
//! list of at most 500, and 5 % all objects of a kind. Every kind is read equally often.

use std::ops::RangeInclusive;

use prost::Message;
use proto::etcdserverpb::request_op::Request as Operation;
use proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest, TxnResponse,
};
use rand::rngs::SmallRng;
use rand::{Rng, RngCore, SeedableRng};

use super::keys::prefix_end;
use super::kv::{if_unchanged, mod_revision, revision_after, update};
use super::{Request, Workload, watch};
use crate::h2::Method;
use crate::load::GroupStats;

/// Kinds that are updated: name, number of objects, and bytes of an object.
const UPDATED: [(&str, usize, RangeInclusive<usize>); 5] = [
    ("leases", 102, 400..=400),
    ("pods", 3000, 2000..=10_000),
    ("minions", 100, 2000..=10_000),
    ("events", 2000, 800..=800),
    ("endpointslices", 200, 1000..=5000),
];
const LEASES: usize = 0;
const PODS: usize = 1;
const NODES: usize = 2;
const EVENTS: usize = 3;
const ENDPOINT_SLICES: usize = 4;
/// Number of all kinds. Objects of the kinds after [`UPDATED`] are created and deleted.
const KINDS: usize = 25;
/// Number of names of each such kind. About half of them exist.
const NAMES: usize = 200;
const NAMESPACES: usize = 10;
const PAGE: i64 = 500;

struct ObjectKind {
    prefix: String,
    bytes: RangeInclusive<usize>,
    /// Modification revision of each object; 0 if it does not exist.
    revisions: Vec<i64>,
    /// Number of the latest updated object. Objects take turns, so that few updates conflict.
    updated: usize,
}

impl ObjectKind {
    fn new(name: &str, objects: usize, bytes: RangeInclusive<usize>) -> Self {
        Self {
            prefix: format!("/registry/{name}/"),
            bytes,
            revisions: vec![0; objects],
            updated: 0,
        }
    }

    fn key(&self, number: usize) -> Vec<u8> {
        format!("{}namespace-{}/object-{number:08}", self.prefix, number % NAMESPACES).into_bytes()
    }
}

#[derive(Clone, Copy, Default)]
struct ObjectWrite {
    kind: usize,
    number: usize,
    deletes: bool,
}

pub(crate) struct KubernetesMix {
    kinds: Vec<ObjectKind>,
    events_lease: i64,
    /// Writes that create the objects. They are the first calls.
    initial_writes: Vec<ObjectWrite>,
    /// Latest write of each client.
    writing: Vec<ObjectWrite>,
    rng: SmallRng,
}

impl KubernetesMix {
    pub(crate) fn new(clients: u32, events_lease: i64) -> Self {
        let updated = UPDATED.map(|(name, objects, bytes)| ObjectKind::new(name, objects, bytes));
        let other = |kind| ObjectKind::new(&format!("kind-{kind}"), NAMES, 500..=1500);
        let kinds: Vec<_> = updated.into_iter().chain((UPDATED.len()..KINDS).map(other)).collect();
        let mut initial_writes = Vec::new();
        for (kind, objects) in kinds.iter().enumerate() {
            let existing = if kind < UPDATED.len() { objects.revisions.len() } else { NAMES / 2 };
            initial_writes.extend((0..existing).map(|number| ObjectWrite {
                kind,
                number,
                deletes: false,
            }));
        }
        let writing = vec![ObjectWrite::default(); clients as usize];
        Self { kinds, events_lease, initial_writes, writing, rng: SmallRng::seed_from_u64(1) }
    }

    /// Returns the number of calls before the mix begins.
    pub(crate) fn initial_calls(&self) -> u64 {
        self.initial_writes.len() as u64
    }

    /// Returns the prefix of each kind, that of the leases first.
    pub(crate) fn prefixes(&self) -> Vec<String> {
        self.kinds.iter().map(|kind| kind.prefix.clone()).collect()
    }

    fn draw_write(&mut self) -> ObjectWrite {
        let kind = match self.rng.random_range(0..100) {
            0..45 => LEASES,
            45..63 => PODS,
            63..65 => NODES,
            65..80 => EVENTS,
            80..85 => ENDPOINT_SLICES,
            _ => {
                let kind = self.rng.random_range(UPDATED.len()..KINDS);
                let number = self.rng.random_range(0..NAMES);
                return ObjectWrite {
                    kind,
                    number,
                    deletes: self.kinds[kind].revisions[number] != 0,
                };
            }
        };
        let objects = &mut self.kinds[kind];
        objects.updated = (objects.updated + 1) % objects.revisions.len();
        ObjectWrite { kind, number: objects.updated, deletes: false }
    }

    fn write(&mut self, write: ObjectWrite, message: &mut Vec<u8>) -> Request {
        let kind = &self.kinds[write.kind];
        let key = kind.key(write.number);
        let change = if write.deletes {
            let delete = DeleteRangeRequest { key: key.clone(), ..Default::default() };
            Operation::RequestDeleteRange(delete)
        } else {
            let mut value = vec![0; self.rng.random_range(kind.bytes.clone())];
            self.rng.fill_bytes(&mut value);
            watch::stamp(&mut value);
            let lease = if write.kind == EVENTS { self.events_lease } else { 0 };
            Operation::RequestPut(PutRequest {
                key: key.clone(),
                value,
                lease,
                ..Default::default()
            })
        };
        if_unchanged(key, kind.revisions[write.number], change).encode_raw(message);
        Request { method: Method::Txn, keeps_messages: true, reply_bytes_min: 1 }
    }

    fn read(&mut self, message: &mut Vec<u8>) -> Request {
        let kind = &self.kinds[self.rng.random_range(0..KINDS)];
        let mut request = RangeRequest::default();
        let percentile = self.rng.random_range(0..100);
        if percentile < 70 {
            request.key = kind.key(self.rng.random_range(0..kind.revisions.len()));
        } else {
            request.key = kind.prefix.clone().into_bytes();
            request.range_end = prefix_end(&request.key);
            request.limit = if percentile < 95 { PAGE } else { 0 };
        }
        request.encode_raw(message);
        Request::counted(Method::Range)
    }
}

impl Workload for KubernetesMix {
    fn request(&mut self, client: u32, message: &mut Vec<u8>) -> Request {
        let write = match self.initial_writes.pop() {
            Some(write) => write,
            None if self.rng.random() => self.draw_write(),
            None => return self.read(message),
        };
        self.writing[client as usize] = write;
        self.write(write, message)
    }

    fn reply(&mut self, client: u32, message: &[u8], stats: &mut GroupStats) {
        let write = self.writing[client as usize];
        let response = TxnResponse::decode(message).unwrap_or_default();
        let is_deleted = write.deletes && response.succeeded;
        let revision = if is_deleted { Some(0) } else { revision_after(response) };
        match revision {
            Some(revision) => self.kinds[write.kind].revisions[write.number] = revision,
            None => stats.failed += 1,
        }
    }
}

/// Compaction by an API server, for one client. A round has two calls: an update of
/// `compact_rev_key`, and a compaction up to the revision of the update before.
#[derive(Default)]
pub(crate) struct Compactor {
    updated_at: i64,
    /// Revision of the next call's compaction; 0 if the next call is an update.
    compact_to: i64,
}

impl Workload for Compactor {
    fn request(&mut self, _client: u32, message: &mut Vec<u8>) -> Request {
        let revision = std::mem::take(&mut self.compact_to);
        if revision > 0 {
            CompactionRequest { revision, physical: false }.encode_raw(message);
            return Request::counted(Method::Compact);
        }
        let value = self.updated_at.to_string().into_bytes();
        update(b"compact_rev_key".to_vec(), value, self.updated_at).encode_raw(message);
        Request { method: Method::Txn, keeps_messages: true, reply_bytes_min: 1 }
    }

    fn reply(&mut self, _client: u32, message: &[u8], stats: &mut GroupStats) {
        match mod_revision(message) {
            Some(revision) => self.compact_to = std::mem::replace(&mut self.updated_at, revision),
            None => stats.failed += 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb::ResponseHeader;

    use super::*;

    fn success(revision: i64) -> Vec<u8> {
        let header = Some(ResponseHeader { revision, ..ResponseHeader::default() });
        TxnResponse { header, succeeded: true, ..TxnResponse::default() }.encode_to_vec()
    }

    #[test]
    fn half_of_the_calls_write_and_the_number_of_objects_is_stable() {
        let mut mix = KubernetesMix::new(1, 7);
        let (initial, mut writes, mut stats) = (mix.initial_calls(), 0_u64, GroupStats::new());
        for _ in 0..initial + 10_000 {
            if mix.request(0, &mut Vec::new()).method == Method::Txn {
                writes += 1;
                mix.reply(0, &success(2), &mut stats);
            }
        }
        assert!(writes.abs_diff(initial + 5000) < 250, "{writes}");
        let revisions = mix.kinds.iter().flat_map(|kind| &kind.revisions);
        let objects = revisions.filter(|revision| **revision != 0).count();
        assert!(initial.abs_diff(objects as u64) < 150, "{objects}");
    }

    #[test]
    fn a_compaction_keeps_the_revisions_of_one_round() {
        let mut compactor = Compactor::default();
        for revision in [10, 20] {
            assert_eq!(compactor.request(0, &mut Vec::new()).method, Method::Txn);
            compactor.reply(0, &success(revision), &mut GroupStats::new());
        }
        let mut message = Vec::new();
        assert_eq!(compactor.request(0, &mut message).method, Method::Compact);
        assert_eq!(CompactionRequest::decode(&message[..]).unwrap().revision, 10);
    }
}
