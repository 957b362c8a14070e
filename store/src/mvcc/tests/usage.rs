//! Sums over prefixes, compared with sums over every version of every key.

use std::collections::BTreeMap;
use std::sync::Arc;

use proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest, PutRequest};
use proto::internal::{Command, command::Op};
use proto::kvdpb::prefixes_request::Order;
use proto::kvdpb::{PrefixUsage, PrefixesRequest, PrefixesResponse};

use super::{Harness, apply_next, open};
use crate::mvcc::{Step, Store};

/// Revision, key, and length of the value; `None` if the key was deleted.
pub(super) type Version = (i64, Vec<u8>, Option<usize>);

/// Names under which a key counts: the prefix itself, its levels, and the key if it has too few
/// levels.
fn names(rest: &[u8], depth: u32) -> Vec<&[u8]> {
    let (mut names, mut start) = (vec![&rest[..0]], 0);
    while names.len() <= depth as usize && start < rest.len() {
        let slash = (start + 1..rest.len()).find(|at| rest[*at] == b'/');
        start = slash.map_or(rest.len(), |at| at + 1);
        names.push(&rest[..start]);
    }
    names
}

/// The total and the prefixes by definition. `versions` must be in order of revision.
fn expected(versions: &[Version], request: &PrefixesRequest) -> Vec<PrefixUsage> {
    let newest: BTreeMap<&[u8], usize> =
        versions.iter().enumerate().map(|(position, (_, key, _))| (&key[..], position)).collect();
    let mut sums = BTreeMap::from([(Vec::new(), PrefixUsage::default())]);
    for (position, (at, key, value)) in versions.iter().enumerate() {
        let Some(rest) = key.strip_prefix(&request.prefix[..]) else { continue };
        let bytes = (key.len() + value.unwrap_or(0) + 24) as u64;
        for (depth, name) in names(rest, request.depth).into_iter().enumerate() {
            let sum = sums.entry(name.to_vec()).or_default();
            (sum.name, sum.depth) = (name.to_vec(), depth as u32);
            match value.is_some() && newest[&key[..]] == position {
                true => (sum.keys, sum.live_bytes) = (sum.keys + 1, sum.live_bytes + bytes),
                false => sum.history_bytes += bytes,
            }
            if request.written_after > 0 && *at > request.written_after {
                (sum.writes, sum.written_bytes) = (sum.writes + 1, sum.written_bytes + bytes);
            }
        }
    }
    sums.into_values().collect()
}

fn usage(store: &Arc<Store>, request: &PrefixesRequest) -> PrefixesResponse {
    let mut read = store.usage(request);
    loop {
        if let Step::Done(response) = read.step() {
            return response;
        }
    }
}

/// Returns the total, then the prefixes.
fn all(response: PrefixesResponse) -> Vec<PrefixUsage> {
    assert_eq!(response.omitted, 0);
    response.total.into_iter().chain(response.prefixes).collect()
}

impl Harness {
    /// Compares sums over some prefixes with the model. History is only compared when all
    /// compactions are complete.
    pub(super) fn check_usage(&self) {
        let complete = self.store.compaction_finished() == self.model.compacted;
        let versions = self.model.versions();
        let after = self.model.compacted.max(1);
        for prefix in [&b""[..], b"a", b"a/", b"c", b"\xff"] {
            for (depth, written_after) in [(0, after), (1, after + 2), (1, 0), (2, after), (3, 0)] {
                let prefix = prefix.to_vec();
                let request =
                    PrefixesRequest { prefix, depth, written_after, ..Default::default() };
                let (mut found, mut expected_sums) =
                    (all(usage(&self.store, &request)), expected(&versions, &request));
                if !complete {
                    // Rows that a compaction has not removed yet may be all that is left of a name.
                    for sums in [&mut found, &mut expected_sums] {
                        sums.iter_mut().for_each(|usage| usage.history_bytes = 0);
                        sums.retain(|usage| usage.keys + usage.writes > 0);
                    }
                }
                assert_eq!(found, expected_sums, "{request:?}");
            }
        }
    }
}

/// A store with key names as in a Kubernetes cluster, and all versions in it.
struct KubernetesKeys {
    harness: Harness,
    versions: Vec<Version>,
    random: u64,
}

impl KubernetesKeys {
    fn next(&mut self, below: u64) -> u64 {
        self.random =
            self.random.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
        (self.random >> 33) % below
    }

    fn write(&mut self) {
        let kind = ["pods", "events", "leases", "configmaps"][self.next(4) as usize];
        let (namespace, name) = (self.next(5), self.next(400));
        let key = match self.next(40) {
            0 => format!("/registry/{kind}"),
            _ => format!("/registry/{kind}/ns-{namespace}/{name:x}"),
        };
        let key = key.into_bytes();
        let at = self.harness.store.revision() + 1;
        let op = match self.next(4) {
            0 => Op::DeleteRange(DeleteRangeRequest { key: key.clone(), ..Default::default() }),
            _ => {
                let value = vec![1; self.next(300) as usize];
                Op::Put(PutRequest { key: key.clone(), value, ..Default::default() })
            }
        };
        let value = match &op {
            Op::Put(put) => Some(put.value.len()),
            _ => None,
        };
        if apply_next(&self.harness.store, &Command::from(op)).events.is_some() {
            self.versions.push((at, key, value));
        }
    }

    /// Compacts at the newest revision, which must be a put.
    fn compact(&mut self) {
        while self.versions.last().is_none_or(|(_, _, value)| value.is_none()) {
            self.write();
        }
        let revision = self.harness.store.revision();
        let compaction = Op::Compaction(CompactionRequest { revision, physical: false });
        apply_next(&self.harness.store, &Command::from(compaction)).outcome.unwrap();
        self.harness.complete_compactions();
        let mut newest = BTreeMap::new();
        for (at, key, value) in std::mem::take(&mut self.versions) {
            newest.insert(key, (at, value));
        }
        let live = newest.into_iter().filter(|(_, (_, value))| value.is_some());
        self.versions = live.map(|(key, (at, value))| (at, key, value)).collect();
        self.versions.sort();
    }

    fn check(&self) {
        let store = &self.harness.store;
        for prefix in ["", "/registry/", "/registry/pods/ns-1/", "/registry/e"] {
            for (depth, back) in (0..4).flat_map(|depth| [(depth, None), (depth, Some(300))]) {
                let written_after = back.map_or(0, |back| store.revision() - back);
                let prefix = prefix.into();
                let request =
                    PrefixesRequest { prefix, depth, written_after, ..Default::default() };
                let response = usage(store, &request);
                assert!(response.written_after >= written_after.max(store.compacted()));
                let written_after = back.map_or(0, |_| response.written_after);
                let expected_sums =
                    expected(&self.versions, &PrefixesRequest { written_after, ..request });
                match response.omitted {
                    0 => assert_eq!(all(response), expected_sums),
                    _ => check_largest(&response, &expected_sums),
                }
            }
        }
        let total = usage(store, &PrefixesRequest::default()).total.unwrap();
        let sizes = store.sizes();
        assert_eq!(
            (total.keys, total.live_bytes, total.history_bytes),
            (sizes.keys, sizes.live_bytes, sizes.history_bytes)
        );
    }
}

/// Levels and keys that are left out of the list count in the levels above them.
fn check_largest(response: &PrefixesResponse, expected_sums: &[PrefixUsage]) {
    let (total, expected_sums) = expected_sums.split_first().unwrap();
    assert_eq!(response.total.as_ref(), Some(total));
    assert_eq!(response.prefixes.len() + response.omitted as usize, expected_sums.len());
    let bytes = |usage: &PrefixUsage| usage.live_bytes + usage.history_bytes;
    let least = response.prefixes.iter().map(bytes).min().unwrap();
    for usage in expected_sums {
        let position = response.prefixes.binary_search_by(|prefix| prefix.name.cmp(&usage.name));
        match position {
            Ok(position) => assert_eq!(&response.prefixes[position], usage),
            Err(_) => assert!(bytes(usage) <= least, "{usage:?}"),
        }
    }
}

#[test]
#[ignore = "slow"]
fn prefix_sums_match_the_stored_keys() {
    let harness = Harness::new();
    let mut cluster = KubernetesKeys { harness, versions: Vec::new(), random: 5 };
    for round in 0..4 {
        (0..1_500).for_each(|_| cluster.write());
        cluster.check();
        if round % 2 == 1 {
            cluster.compact();
            cluster.check();
        }
        // The index is rebuilt from the rows.
        cluster.harness.store.checkpoint().unwrap();
        cluster.harness.store = open(&cluster.harness.engine);
        cluster.check();
    }
}

#[test]
fn the_largest_prefixes_are_returned_first() {
    let mut harness = Harness::new();
    for (key, bytes) in [("a/1", 50), ("a/2", 10), ("b/1", 20), ("c", 5)] {
        harness.put(key.as_bytes(), &vec![0; bytes]);
    }
    harness.put(b"c", b"");
    let query = |harness: &Harness, limit, order: Order, written_after| {
        let order = order.into();
        let request =
            PrefixesRequest { depth: 2, limit, order, written_after, ..Default::default() };
        let response = usage(&harness.store, &request);
        let names =
            response.prefixes.into_iter().map(|usage| String::from_utf8(usage.name).unwrap());
        (names.collect::<Vec<_>>(), response.omitted, response.written_after)
    };
    let named = |names: &[&str]| names.iter().map(|name| name.to_string()).collect::<Vec<_>>();
    assert_eq!(query(&harness, 2, Order::Bytes, 0), (named(&["a/", "a/1"]), 4, 6));
    assert_eq!(query(&harness, 1, Order::Writes, 4), (named(&["c"]), 5, 4));
    harness.compact(5).unwrap();
    assert_eq!(query(&harness, 0, Order::Writes, 1).2, 5);
}
