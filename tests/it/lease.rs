//! Leases of one member: many that expire at once, and the memory that they need.

use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use harness::machine_faults::WallClock;
use harness::{Client, Node, NodeOptions, Target, WAIT_TIMEOUT, skip, targets_kvd};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{
    LeaseGrantRequest, LeaseLeasesRequest, LeaseTimeToLiveRequest, PutRequest, RangeRequest,
    RequestOp, TxnRequest,
};
use tokio::task::JoinSet;

use crate::watch::resident_bytes;

/// Number of clients that grant the leases.
const CLIENTS: i64 = 100;
/// Limits the leases that expire between two puts of a client: as many as the leader takes up in a
/// second.
const EXPIRED_BETWEEN_PUTS_MAX: i64 = 1_000;

/// Interval at which a test looks for the first of many leases to expire.
const EXPIRY_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Limits the memory that one of many leases needs.
const BYTES_PER_LEASE_MAX: usize = 500;

/// Number of leases that expire at once. `KVD_LEASES=50000` sets more of them.
fn leases() -> i64 {
    std::env::var("KVD_LEASES").map_or(10_000, |leases| leases.parse().unwrap())
}

/// Grants leases with a key each. Returns the time that this took.
async fn grant(node: &Node, ids: RangeInclusive<i64>, ttl: i64, prefix: &'static str) -> Duration {
    let started = Instant::now();
    let mut clients = JoinSet::new();
    for number in 0..CLIENTS {
        let mut client = Client::connect(&node.endpoint()).await.unwrap();
        let ids = ids.clone();
        clients.spawn(async move {
            for id in ids.filter(|id| id % CLIENTS == number) {
                let request = LeaseGrantRequest { ttl, id };
                client.lease.lease_grant(request).await.unwrap();
                let key = format!("{prefix}/{id:05}").into();
                let value = vec![b'v'; 64];
                let put = PutRequest { key, value, lease: id, ..Default::default() };
                client.kv.put(put).await.unwrap();
            }
        });
    }
    clients.join_all().await;
    started.elapsed()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn the_expiry_of_many_leases_does_not_delay_puts() {
    let node = Node::start_one(Target::from_env().unwrap()).unwrap();
    let (count, probe_count) = (leases(), leases() / 10);
    // Long enough that no lease expires before all are granted, at the present speed of this
    // machine.
    let probe_time = grant(&node, count + 1..=count + probe_count, 36_000, "probe").await;
    let ttl = Duration::from_secs(5) + 30 * probe_time;
    let started = Instant::now();
    grant(&node, 1..=count, ttl.as_secs() as i64, "leased").await;
    let granted = Instant::now();
    let mut client = Client::connect(&node.endpoint()).await.unwrap();
    let listed = client.lease.lease_leases(LeaseLeasesRequest {}).await.unwrap();
    let (unexpired, minimum) =
        (listed.get_ref().leases.len() as i64 - probe_count, Duration::from_secs(ttl.as_secs()));
    // Other tests may have made the machine slower than it was for the probe.
    assert!(unexpired == count || started.elapsed() >= minimum, "{unexpired} leases are listed");
    let (mut slowest, mut puts) = (Duration::ZERO, 0_i64);
    let mut first_expired = None;
    loop {
        let sent = Instant::now();
        let put = PutRequest { key: b"other".into(), value: b"v".into(), ..Default::default() };
        client.kv.put(put).await.unwrap();
        if first_expired.is_some() {
            slowest = slowest.max(sent.elapsed());
            puts += 1;
        }
        let left = RangeRequest {
            key: b"leased/".into(),
            range_end: b"leased0".into(),
            count_only: true,
            ..Default::default()
        };
        let left = client.kv.range(left).await.unwrap().get_ref().count;
        if left < count && first_expired.is_none() {
            first_expired = Some(Instant::now());
            assert!(started.elapsed() >= minimum, "a lease expired after {:?}", started.elapsed());
        }
        if left == 0 {
            break;
        }
        if left == count {
            // The TTL can be minutes. Without a pause, the wait takes a core from other tests.
            tokio::time::sleep(EXPIRY_POLL_INTERVAL).await;
        }
        assert!(granted.elapsed() < ttl + WAIT_TIMEOUT, "{left} leases do not expire");
    }
    let took = first_expired.unwrap().elapsed();
    eprintln!("{count} leases expired within {took:.1?}; {puts} puts, the slowest {slowest:.1?}");
    assert!(puts >= unexpired / EXPIRED_BETWEEN_PUTS_MAX, "{puts} puts while {unexpired} expired");
    let listed = client.lease.lease_leases(LeaseLeasesRequest {}).await.unwrap();
    assert_eq!(listed.get_ref().leases.len() as i64, probe_count);
}

/// Grants leases with random IDs, like those of clients, and without keys.
async fn grant_bare(clients: &[Client], numbers: RangeInclusive<i64>) {
    let mut grants = JoinSet::new();
    for (place, mut client) in (0..CLIENTS).zip(clients.iter().cloned()) {
        let numbers = numbers.clone();
        grants.spawn(async move {
            for number in numbers.filter(|number| number % CLIENTS == place) {
                let id = number.wrapping_mul(0x1E37_79B9_7F4A_7C15) & i64::MAX;
                let request = LeaseGrantRequest { ttl: 3600, id };
                client.lease.lease_grant(request).await.unwrap();
            }
        });
    }
    grants.join_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn many_leases_use_little_memory() {
    const BEFORE: i64 = 10_000;
    const MANY: i64 = 40_000;
    let target = Target::from_env().unwrap();
    let mut options = NodeOptions::new(target);
    if target == Target::Kvd {
        // A cache grows to its configured size, whatever it contains.
        options = options.arg("--log-cache-bytes=1MiB");
    }
    let node = Node::start(options).unwrap();
    let mut clients = Vec::new();
    for _ in 0..CLIENTS {
        clients.push(Client::connect(&node.endpoint()).await.unwrap());
    }
    // The memory of connections and of the first leases does not count.
    grant_bare(&clients, 1..=BEFORE).await;
    let before = resident_bytes(&node);
    grant_bare(&clients, BEFORE + 1..=MANY).await;
    let growth = resident_bytes(&node).saturating_sub(before);
    let per_lease = growth / (MANY - BEFORE) as usize;
    eprintln!("{per_lease} bytes per lease");
    if target == Target::Kvd {
        assert!(per_lease <= BYTES_PER_LEASE_MAX, "{per_lease} bytes per lease");
    }
}

/// A change of the wall clock, forward or back, neither ends a lease early nor prolongs it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn leases_ignore_the_wall_clock() {
    let dir = tempfile::tempdir().unwrap();
    let Some(clock) = WallClock::new(dir.path()).unwrap() else {
        skip("there is no libfaketime (apt-get install faketime)");
        return;
    };
    // Go gets the time from the kernel, and not from libc.
    if !targets_kvd() {
        return;
    }
    let mut options = NodeOptions::new(Target::Kvd).env("FAKETIME_NO_CACHE", "1");
    options.env.extend(clock.env());
    let mut node = Node::start(options).unwrap();
    let mut client = Client::connect(&node.endpoint()).await.unwrap();
    for (id, ttl, offset) in [(5, 4, "+400d"), (6, 2, "-400d")] {
        let granted = Instant::now();
        client.lease.lease_grant(LeaseGrantRequest { ttl, id }).await.unwrap();
        clock.set(offset).unwrap();
        while !client
            .lease
            .lease_leases(LeaseLeasesRequest {})
            .await
            .unwrap()
            .get_ref()
            .leases
            .is_empty()
        {
            assert!(granted.elapsed() < WAIT_TIMEOUT, "the lease does not expire after {offset}");
            tokio::task::yield_now().await;
        }
        let lived = granted.elapsed();
        assert!(lived >= Duration::from_secs(ttl as u64), "{lived:?} after {offset}");
    }
    // The process uses the changed clock: its last log line has an earlier date than the first.
    node.stop().unwrap();
    let log = node.log();
    let year = |line: &str| line.get(..4).and_then(|year| year.parse::<u32>().ok());
    let years: Vec<u32> = log.lines().filter_map(year).collect();
    assert!(years.last() < years.first(), "{log}");
}

/// The member copies the keys in steps of 4096.
#[tokio::test]
async fn all_keys_of_a_large_lease_are_listed() {
    let node = Node::start_one(Target::from_env().unwrap()).unwrap();
    let mut client = Client::connect(&node.endpoint()).await.unwrap();
    client.lease.lease_grant(LeaseGrantRequest { ttl: 3600, id: 7 }).await.unwrap();
    let keys: Vec<Vec<u8>> = (0..8192).map(|number| format!("{number:04}").into()).collect();
    for keys in keys.chunks(128) {
        let puts = keys.iter().map(|key| {
            let put = PutRequest { key: key.clone(), lease: 7, ..Default::default() };
            RequestOp { request: Some(Request::RequestPut(put)) }
        });
        client.kv.txn(TxnRequest { success: puts.collect(), ..Default::default() }).await.unwrap();
    }
    let request = LeaseTimeToLiveRequest { id: 7, keys: true };
    let mut listed = client.lease.lease_time_to_live(request).await.unwrap().into_inner().keys;
    listed.sort();
    assert!(listed == keys, "{} keys are listed", listed.len());
}
