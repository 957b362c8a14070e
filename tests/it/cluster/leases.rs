//! Leases while the leader changes: none expires early, and none is lost.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use harness::{Members, STABLE_ELECTION_TIMEOUT};
use proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use tokio::task::JoinHandle;
use tokio::task::JoinSet;

use super::*;

/// TTL of the leases: longer than an election, and short enough to wait for.
const TTL: Duration = Duration::from_secs(10);
/// Interval between two keep-alive requests.
const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(300);
/// Time limit of a response. After it, the client uses another member.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Grants a lease, and puts a key that is attached to it. Uses any running member.
async fn grant(cluster: &Cluster, id: i64, ttl: Duration) {
    let grant = async || {
        let member = *cluster.running_members().first()?;
        let mut client = cluster.client(member).await.ok()?;
        let request = LeaseGrantRequest { ttl: ttl.as_secs() as i64, id };
        match client.lease.lease_grant(request).await {
            Ok(_) => {}
            Err(status) if status.message().contains("already exists") => {}
            Err(_) => return None,
        }
        let put = PutRequest { key: key(id), value: b"v".into(), lease: id, ..Default::default() };
        client.kv.put(put).await.ok()
    };
    cluster.wait("a lease is granted", grant).await.unwrap();
}

fn key(id: i64) -> Vec<u8> {
    format!("lease/{id}").into()
}

/// Sends a keep-alive request. Returns the TTL if the response arrives in time.
async fn keep_alive(endpoint: &str, id: i64) -> Option<i64> {
    let call = async {
        let mut client = Client::connect(endpoint).await.ok()?;
        let requests = tokio_stream::iter([LeaseKeepAliveRequest { id }]);
        let mut answers = client.lease.lease_keep_alive(requests).await.ok()?.into_inner();
        Some(answers.message().await.ok()??.ttl)
    };
    tokio::time::timeout(RESPONSE_TIMEOUT, call).await.ok()?
}

async fn time_to_live(cluster: &Cluster, member: usize, id: i64) -> LeaseTimeToLiveResponse {
    let call = async || {
        let mut client = cluster.client(member).await.ok()?;
        let request = LeaseTimeToLiveRequest { id, keys: true };
        Some(client.lease.lease_time_to_live(request).await.ok()?.into_inner())
    };
    cluster.wait("a lease is reported", call).await.unwrap()
}

/// A client that keeps a lease alive, at any member that responds.
struct LeaseKeeper {
    stop: Arc<AtomicBool>,
    /// Returns the time at which the last successful keep-alive request was sent.
    task: JoinHandle<Instant>,
}

impl LeaseKeeper {
    fn start(cluster: &Cluster, id: i64) -> Self {
        let endpoints = cluster.endpoints();
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = stop.clone();
        let task = tokio::spawn(async move {
            let (mut next, mut renewed) = (0, Instant::now());
            while !stopped.load(Ordering::Relaxed) {
                let sent = Instant::now();
                match keep_alive(&endpoints[next], id).await {
                    Some(0) => {
                        panic!("lease {id} expired {:?} after a keepalive", renewed.elapsed())
                    }
                    Some(_) => renewed = sent,
                    None => {}
                }
                // Use all members in turn.
                next = (next + 1) % endpoints.len();
                tokio::time::sleep(KEEPALIVE_INTERVAL).await;
            }
            renewed
        });
        Self { stop, task }
    }

    async fn stop(self) -> Instant {
        self.stop.store(true, Ordering::Relaxed);
        self.task.await.unwrap()
    }
}

/// Waits until the key of a lease is deleted. Returns the time at which this was observed.
async fn wait_key_deleted(cluster: &Cluster, id: i64) -> Instant {
    let is_deleted = async || {
        let member = *cluster.running_members().first()?;
        let mut client = cluster.client(member).await.ok()?;
        let name = String::from_utf8(key(id)).unwrap();
        try_get(&mut client, &name).await.ok()?.is_none().then(Instant::now)
    };
    cluster.wait("a lease expires", is_deleted).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_member_renews_and_reports_leases() {
    const LONG_TTL: i64 = 3600;
    let cluster = start();
    grant(&cluster, 7, TTL).await;
    let granted = Instant::now();
    grant(&cluster, 6, Duration::from_secs(LONG_TTL.unsigned_abs())).await;
    for member in cluster.member_indices() {
        let endpoint = cluster.node(member).endpoint();
        for (id, ttl) in [(6, LONG_TTL), (8, 0)] {
            let renewed = async || keep_alive(&endpoint, id).await;
            assert_eq!(cluster.wait("a keepalive is answered", renewed).await.unwrap(), ttl);
        }
        let response = time_to_live(&cluster, member, 6).await;
        assert_eq!((response.granted_ttl, response.keys), (LONG_TTL, vec![key(6)]));
        let least = LONG_TTL - 1 - granted.elapsed().as_secs() as i64;
        // A new leader extends each lease by its election timeout.
        let most = LONG_TTL + STABLE_ELECTION_TIMEOUT.as_secs() as i64;
        assert!((least..=most).contains(&response.ttl), "{}", response.ttl);
        let unknown = time_to_live(&cluster, member, 8).await;
        assert_eq!((unknown.ttl, unknown.granted_ttl), (-1, 0));
    }
    wait_key_deleted(&cluster, 7).await;
    for member in cluster.member_indices() {
        assert_eq!(time_to_live(&cluster, member, 7).await.ttl, -1);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_renewed_lease_survives_leader_changes() {
    let mut cluster = start_with(default_timers());
    grant(&cluster, 7, TTL).await;
    let keeper = LeaseKeeper::start(&cluster, 7);

    let leader = cluster.leader().await.unwrap();
    cluster.kill(leader).unwrap();
    cluster.leader().await.unwrap();
    tokio::time::sleep(TTL + TTL).await;
    cluster.start_again(leader).unwrap();
    assert_eq!(get(&cluster, leader, "lease/7").await.as_deref(), Some("v"));

    // Pause a leader for longer than the TTL.
    let leader = cluster.leader().await.unwrap();
    cluster.pause(leader).unwrap();
    tokio::time::sleep(TTL + TTL).await;
    cluster.resume(leader).unwrap();
    cluster.leader().await.unwrap();
    tokio::time::sleep(TTL).await;
    assert_eq!(get(&cluster, leader, "lease/7").await.as_deref(), Some("v"));

    // Partition a leader for longer than the TTL. It must neither renew nor revoke the lease.
    let leader = cluster.leader().await.unwrap();
    cluster.cut_off(leader);
    let others: Vec<usize> = cluster.member_indices().filter(|member| *member != leader).collect();
    cluster.leader_of(&others).await.unwrap();
    let partitioned = cluster.node(leader).endpoint();
    let started = Instant::now();
    while started.elapsed() < TTL + TTL {
        assert_eq!(keep_alive(&partitioned, 7).await, None);
    }
    cluster.heal();
    assert_eq!(get(&cluster, leader, "lease/7").await.as_deref(), Some("v"));

    for member in cluster.member_indices() {
        cluster.kill(member).unwrap();
    }
    cluster.start_all().unwrap();
    tokio::time::sleep(TTL).await;
    let response = time_to_live(&cluster, leader, 7).await;
    assert_eq!(response.keys, [key(7)]);

    let renewed = keeper.stop().await;
    let expired = wait_key_deleted(&cluster, 7).await;
    assert!(expired - renewed >= TTL, "expired after {:?}", expired - renewed);
}

/// Returns for the leases from 1 to `leases` when a linearizable read first missed their key.
async fn observe_expiries(endpoints: Vec<String>, leases: i64) -> BTreeMap<i64, Instant> {
    let mut expiries = BTreeMap::new();
    for endpoint in endpoints.iter().cycle() {
        let read = async {
            let (key, range_end) = (b"lease/".to_vec(), b"lease0".to_vec());
            let all = RangeRequest { key, range_end, ..RangeRequest::default() };
            Client::connect(endpoint).await.ok()?.kv.range(all).await.ok()
        };
        if let Ok(Some(range)) = tokio::time::timeout(ELECTION_TIMEOUT / 2, read).await {
            let has = |id| range.get_ref().kvs.iter().any(|kv| kv.parse().unwrap().key == key(id));
            for id in (1..=leases).filter(|id| !has(*id)) {
                expiries.entry(id).or_insert_with(Instant::now);
            }
        }
        if expiries.len() as i64 == leases {
            break;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    expiries
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn no_lease_expires_early_during_leader_changes() {
    const LEASES: i64 = 12;
    let mut cluster = start_with(default_timers());
    let mut leases = Vec::new();
    for id in 1..=LEASES {
        let granted = Instant::now();
        grant(&cluster, id, TTL).await;
        // Some leases are never renewed.
        let keeper = (id % 3 != 0).then(|| LeaseKeeper::start(&cluster, id));
        leases.push((id, granted, keeper));
    }
    let endpoints =
        cluster.member_indices().map(|member| cluster.node(member).endpoint()).collect();
    let expiries = tokio::spawn(observe_expiries(endpoints, LEASES));
    for fault in 0..3 {
        let leader = cluster.leader().await.unwrap();
        match fault {
            0 => cluster.kill(leader).unwrap(),
            1 => cluster.pause(leader).unwrap(),
            _ => drop(cluster.stop(leader).unwrap()),
        }
        cluster.leader().await.unwrap();
        // In each round a third of the clients stops, right after an election.
        for (id, granted, keeper) in &mut leases {
            if *id % 3 == fault
                && let Some(keeper) = keeper.take()
            {
                *granted = keeper.stop().await;
            }
        }
        match fault {
            1 => cluster.resume(leader).unwrap(),
            _ => cluster.start_again(leader).unwrap(),
        }
    }
    let mut renewals = Vec::new();
    for (id, granted, keeper) in leases {
        let renewed = match keeper {
            Some(keeper) => keeper.stop().await,
            None => granted,
        };
        renewals.push((id, renewed));
    }
    let expiries = tokio::time::timeout(WAIT_TIMEOUT, expiries).await.unwrap().unwrap();
    for (id, renewed) in renewals {
        let expired = expiries[&id];
        assert!(expired - renewed >= TTL, "lease {id} expired after {:?}", expired - renewed);
    }
}

/// More renewals wait than the lease task answers in one turn.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn thousands_of_renewals_at_once_are_answered() {
    const RENEWALS: usize = 128;
    let cluster = start();
    grant(&cluster, 1, Duration::from_secs(600)).await;
    let leader = cluster.leader().await.unwrap();
    for member in [leader, (leader + 1) % 3] {
        let (client, mut streams) = (cluster.client(member).await.unwrap(), JoinSet::new());
        for mut lease in std::iter::repeat_n(client.lease, 40) {
            streams.spawn(async move {
                let requests = tokio_stream::iter([LeaseKeepAliveRequest { id: 1 }; RENEWALS]);
                let mut responses = lease.lease_keep_alive(requests).await.unwrap().into_inner();
                for _ in 0..RENEWALS {
                    assert_eq!(responses.message().await.unwrap().unwrap().ttl, 600);
                }
            });
        }
        streams.join_all().await;
    }
}
