//! Workloads of the KV service.
//!
//! - Reads: one key, all keys under a prefix, or neighbouring keys out of many.
//! - Writes: puts, and transactions as Kubernetes uses them, which compare the modification
//!   revision of the key.
//! - A mixture like that of a Kubernetes API server: optimistic updates of leases and objects,
//!   reads of one object, and some lists.

use prost::Message;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request as Operation;
use proto::etcdserverpb::response_op::Response as Outcome;
use proto::etcdserverpb::{Compare, PutRequest, RangeRequest, RequestOp, TxnRequest, TxnResponse};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use super::keys::prefix_end;
use super::{KeySpace, Order, Request, Values, Workload};
use crate::h2::Method;
use crate::load::GroupStats;

const PREFIX: &str = "/registry/mixed/";

/// Number of calls out of 100: updates of leases, updates of objects, and reads of one object. The
/// rest are lists.
const LEASES: u32 = 30;
const OBJECTS: u32 = 20;
const READS: u32 = 46;

const LEASE_BYTES: usize = 400;
const OBJECT_BYTES: usize = 3000;
/// Maximum number of objects in a list.
const PAGE: i64 = 500;

pub(crate) struct Mixed {
    keys: KeySpace,
    leases: Values,
    objects: Values,
    rng: SmallRng,
    /// Number of keys for each client. A tenth of them are leases.
    keys_per_client: u32,
    clients: u32,
    revisions: Vec<i64>,
    writing: Vec<Option<u32>>,
}

impl Mixed {
    pub(crate) fn new(size: u32, clients: u32, compressible: bool) -> Self {
        let keys_per_client = (size / clients).max(10);
        Self {
            keys: KeySpace::new(PREFIX, keys_per_client * clients, Order::Random),
            leases: Values::new(LEASE_BYTES, compressible),
            objects: Values::new(OBJECT_BYTES, compressible),
            rng: SmallRng::seed_from_u64(u64::from(size)),
            keys_per_client,
            clients,
            revisions: vec![0; (keys_per_client * clients) as usize],
            writing: vec![None; clients as usize],
        }
    }

    fn write(&mut self, client: u32, lease: bool, message: &mut Vec<u8>) -> Request {
        let leases = self.keys_per_client.div_ceil(10);
        let slot = match lease {
            true => self.rng.random_range(0..leases),
            false => self.rng.random_range(leases..self.keys_per_client),
        };
        let number = slot * self.clients + client;
        self.writing[client as usize] = Some(number);
        let (mut key, mut value) = (Vec::new(), Vec::new());
        self.keys.write(number, &mut key);
        let values = if lease { &mut self.leases } else { &mut self.objects };
        values.write(&mut value);
        update(key, value, self.revisions[number as usize]).encode_raw(message);
        Request { method: Method::Txn, keeps_messages: true, reply_bytes_min: 1 }
    }

    fn read(&mut self, limit: i64, message: &mut Vec<u8>) -> Request {
        let mut request = RangeRequest { limit, ..RangeRequest::default() };
        let number = self.keys.draw();
        self.keys.write(number, &mut request.key);
        if limit > 0 {
            request.range_end = prefix_end(PREFIX.as_bytes());
        }
        request.encode_raw(message);
        Request::counted(Method::Range)
    }
}

impl Workload for Mixed {
    fn request(&mut self, client: u32, message: &mut Vec<u8>) -> Request {
        match self.rng.random_range(0..100) {
            percentile if percentile < LEASES => self.write(client, true, message),
            percentile if percentile < LEASES + OBJECTS => self.write(client, false, message),
            percentile if percentile < LEASES + OBJECTS + READS => self.read(0, message),
            _ => self.read(PAGE, message),
        }
    }

    fn reply(&mut self, client: u32, message: &[u8], stats: &mut GroupStats) {
        let Some(number) = self.writing[client as usize].take() else { return };
        match mod_revision(message) {
            Some(revision) => self.revisions[number as usize] = revision,
            None => stats.failed += 1,
        }
    }
}

pub(crate) struct Range {
    keys: KeySpace,
    request: RangeRequest,
    reply_bytes_min: u64,
}

impl Range {
    /// Creates the workload. A correct response contains a value of `value_bytes` bytes.
    pub(crate) fn new(keys: KeySpace, serializable: bool, value_bytes: usize) -> Self {
        let request = RangeRequest { serializable, ..RangeRequest::default() };
        Self { keys, request, reply_bytes_min: value_bytes as u64 }
    }
}

impl Workload for Range {
    fn request(&mut self, _client: u32, message: &mut Vec<u8>) -> Request {
        let number = self.keys.draw();
        self.keys.write(number, &mut self.request.key);
        self.request.encode_raw(message);
        let reply_bytes_min = self.reply_bytes_min;
        Request { method: Method::Range, keeps_messages: false, reply_bytes_min }
    }

    fn reply(&mut self, _client: u32, _message: &[u8], _stats: &mut GroupStats) {}
}

pub(crate) struct List {
    message: Vec<u8>,
    reply_bytes_min: u64,
}

impl List {
    /// Creates a workload that lists `prefix`, under which there are `keys` keys with values of
    /// `value_bytes` bytes.
    pub(crate) fn new(prefix: &str, serializable: bool, keys: u32, value_bytes: usize) -> Self {
        let request = RangeRequest {
            key: prefix.into(),
            range_end: prefix_end(prefix.as_bytes()),
            serializable,
            ..RangeRequest::default()
        };
        let reply_bytes_min = u64::from(keys) * value_bytes as u64;
        Self { message: request.encode_to_vec(), reply_bytes_min }
    }
}

impl Workload for List {
    fn request(&mut self, _client: u32, message: &mut Vec<u8>) -> Request {
        message.extend_from_slice(&self.message);
        let reply_bytes_min = self.reply_bytes_min;
        Request { method: Method::Range, keeps_messages: false, reply_bytes_min }
    }

    fn reply(&mut self, _client: u32, _message: &[u8], _stats: &mut GroupStats) {}
}

/// Number of keys that `Page` reads at once.
pub(crate) const PAGE_KEYS: u32 = 1000;

/// Reads of neighbouring keys in a larger key space.
pub(crate) struct Page {
    first: KeySpace,
    request: RangeRequest,
    reply_bytes_min: u64,
}

impl Page {
    /// Creates the workload for the `size` keys under `prefix`.
    pub(crate) fn new(prefix: &str, size: u32, serializable: bool, value_bytes: usize) -> Self {
        let first = KeySpace::new(prefix, size.saturating_sub(PAGE_KEYS) + 1, Order::Random);
        let request = RangeRequest { serializable, ..RangeRequest::default() };
        let reply_bytes_min = u64::from(size.min(PAGE_KEYS)) * value_bytes as u64;
        Self { first, request, reply_bytes_min }
    }
}

impl Workload for Page {
    fn request(&mut self, _client: u32, message: &mut Vec<u8>) -> Request {
        let number = self.first.draw();
        self.first.write(number, &mut self.request.key);
        self.first.write(number + PAGE_KEYS, &mut self.request.range_end);
        self.request.encode_raw(message);
        let reply_bytes_min = self.reply_bytes_min;
        Request { method: Method::Range, keeps_messages: false, reply_bytes_min }
    }

    fn reply(&mut self, _client: u32, _message: &[u8], _stats: &mut GroupStats) {}
}

pub(crate) struct Put {
    keys: KeySpace,
    values: Values,
    request: PutRequest,
    /// True if values begin with the time at which they were sent, which watchers read.
    stamped: bool,
}

impl Put {
    pub(crate) fn new(keys: KeySpace, values: Values) -> Self {
        Self { keys, values, request: PutRequest::default(), stamped: false }
    }

    pub(crate) fn stamped(self) -> Self {
        Self { stamped: self.values.bytes() >= super::watch::STAMP_BYTES, ..self }
    }
}

impl Workload for Put {
    fn request(&mut self, _client: u32, message: &mut Vec<u8>) -> Request {
        let number = self.keys.draw();
        self.keys.write(number, &mut self.request.key);
        self.values.write(&mut self.request.value);
        if self.stamped {
            super::watch::stamp(&mut self.request.value);
        }
        self.request.encode_raw(message);
        Request::counted(Method::Put)
    }

    fn reply(&mut self, _client: u32, _message: &[u8], _stats: &mut GroupStats) {}
}

/// Updates of keys. Each key belongs to one client, so that every comparison can succeed.
pub(crate) struct Txn {
    keys: KeySpace,
    values: Values,
    clients: u32,
    keys_per_client: u32,
    /// Modification revision of each key after its last write; 0 before the first.
    revisions: Vec<i64>,
    /// Number of the key that each client is writing.
    writing: Vec<u32>,
}

impl Txn {
    /// Creates the workload. The `size` keys are divided among the clients, and each client has at
    /// least one.
    pub(crate) fn new(keys: KeySpace, size: u32, values: Values, clients: u32) -> Self {
        let keys_per_client = (size / clients).max(1);
        Self {
            keys,
            values,
            clients,
            keys_per_client,
            revisions: vec![0; (keys_per_client * clients) as usize],
            writing: vec![0; clients as usize],
        }
    }
}

impl Workload for Txn {
    fn request(&mut self, client: u32, message: &mut Vec<u8>) -> Request {
        // The key numbers of one client differ by multiples of `clients`.
        let slot = self.keys.draw() % self.keys_per_client;
        let number = slot * self.clients + client;
        self.writing[client as usize] = number;
        let mut key = Vec::new();
        self.keys.write(number, &mut key);
        let mut value = Vec::new();
        self.values.write(&mut value);
        update(key, value, self.revisions[number as usize]).encode_raw(message);
        Request { method: Method::Txn, keeps_messages: true, reply_bytes_min: 1 }
    }

    fn reply(&mut self, client: u32, message: &[u8], stats: &mut GroupStats) {
        match mod_revision(message) {
            Some(revision) => {
                self.revisions[self.writing[client as usize] as usize] = revision;
            }
            None => stats.failed += 1,
        }
    }
}

/// Returns a transaction that puts the key if it still has this modification revision, and
/// otherwise reads it.
pub(super) fn update(key: Vec<u8>, value: Vec<u8>, revision: i64) -> TxnRequest {
    let put = PutRequest { key: key.clone(), value, ..PutRequest::default() };
    if_unchanged(key, revision, Operation::RequestPut(put))
}

/// Like [`update`], for any change of the key.
pub(super) fn if_unchanged(key: Vec<u8>, revision: i64, change: Operation) -> TxnRequest {
    let compare = Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Mod.into(),
        key: key.clone(),
        target_union: Some(TargetUnion::ModRevision(revision)),
        ..Compare::default()
    };
    let read = RangeRequest { key, ..RangeRequest::default() };
    let operation = |request| vec![RequestOp { request: Some(request) }];
    TxnRequest {
        compare: vec![compare],
        success: operation(change),
        failure: operation(Operation::RequestRange(read)),
    }
}

/// Returns the key's modification revision from the response to an `update`.
pub(super) fn mod_revision(message: &[u8]) -> Option<i64> {
    revision_after(TxnResponse::decode(message).ok()?)
}

/// Like [`mod_revision`], for a decoded response.
pub(super) fn revision_after(response: TxnResponse) -> Option<i64> {
    if response.succeeded {
        return Some(response.header?.revision);
    }
    match response.responses.into_iter().next()?.response? {
        Outcome::ResponseRange(range) => {
            Some(range.kvs.first().map_or(Some(0), |kv| Some(kv.parse().ok()?.mod_revision))?)
        }
        _ => None,
    }
}
