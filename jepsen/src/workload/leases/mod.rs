//! Clients that hold locks, or are elected, for as long as their leases live, and increment a
//! counter meanwhile.
//!
//! Under all faults:
//! - a lease does not expire before its TTL has passed since the last answered keepalive was sent;
//! - two clients whose leases certainly live never hold the same lock;
//! - increments are neither lost nor applied twice: they are transactions that compare the lock's
//!   key, as writes under a lock should be;
//! - leases that are not renewed expire;
//! - an observer of an election sees the leaders one after the other, and never an earlier one
//!   again.

mod history;

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use harness::history::data::Moment;
use harness::workload::{
    ClientContext, ClientPool, Connection, Reconnect, WorkloadClient, client_rng, with_timeout,
};
use harness::{Client, Members};
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::{
    CompactionRequest, Compare, LeaseGrantRequest, LeaseKeepAliveRequest, LeaseLeasesRequest,
    LeaseRevokeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, request_op,
};
use proto::v3electionpb::{CampaignRequest, LeaderKey, LeaderRequest, ResignRequest};
use proto::v3lockpb::{LockRequest, UnlockRequest};
use rand::Rng;
use rand::rngs::StdRng;
use tokio::time::{sleep, timeout};

use super::Workload;
use history::HistorySize;
pub use history::LockHistory;
use history::{CounterHistory, HeldInterval, Lease, ObservedElection};

/// Required average; a run with fewer proves too little, and fails.
const LEASES_PER_ROUND_MIN: u64 = 5;
const CLIENTS: u64 = 9;
/// Number of locks and elections. The first three are locks, the others ([`ELECTIONS`]) are
/// elections.
const LOCKS: u64 = 5;
const ELECTIONS: std::ops::Range<u64> = 3..LOCKS;
/// Half of the leases are for this lock or this election, so that these have long queues.
const CROWDED: [u64; 2] = [0, ELECTIONS.start];
/// Sizes of the value of a candidate. The last is above what a member counts as a small response.
const VALUE_BYTES: [usize; 4] = [1, 1, 300, 20_000];
/// TTL of the leases, in seconds; etcd grants at least two.
const TTL: std::ops::Range<i64> = 1..11;
/// Time limit for a client to acquire a lock.
const LOCK_WITHIN: Duration = Duration::from_secs(4);
const LEASE_NOT_FOUND: &str = "etcdserver: requested lease not found";
const PAUSE: Duration = Duration::from_millis(20);
/// Number of writes between two compactions.
const WRITES_PER_COMPACTION: i64 = 16;

/// The workload in a round.
pub struct LockWorkload;

type LockContext = ClientContext<LockHistory>;

impl Workload for LockWorkload {
    const COMMAND: &'static str = "leases";
    type History = LockHistory;

    fn serialize(history: &Self::History) -> Result<String> {
        Ok(serde_json::to_string(history)?)
    }

    fn start(clients: &mut ClientPool<LockHistory>, seed: u64) -> Self {
        let context = clients.context().clone();
        for member in clients.members() {
            for election in ELECTIONS {
                let mut history = context.history();
                history.observed.push(ObservedElection { member, election, leaders: Vec::new() });
                let index = history.observed.len() - 1;
                let observer = Observer { context: context.clone(), election, index };
                clients.start(member, Reconnect::ToSameMember, observer);
            }
        }
        for client_id in 0..CLIENTS {
            let (context, rng) = (context.clone(), client_rng(seed, client_id));
            let client = LockClient { client_id, context, rng };
            clients.start(client_id as usize, Reconnect::ToNextMember, client);
        }
        Self
    }

    fn fill_log(clients: &mut ClientPool<LockHistory>) {
        clients.start(0, Reconnect::ToNextMember, LogFiller);
    }

    async fn check(self, cluster: &impl Members, context: &LockContext) -> Result<Vec<String>> {
        let all_expired = cluster.wait("leases that no client renews end", async || {
            let mut client = cluster.any_client().await.ok()?;
            let answer = client.lease.lease_leases(LeaseLeasesRequest {}).await.ok()?;
            answer.get_ref().leases.is_empty().then_some(())
        });
        all_expired.await?;
        finish_counters(cluster, context).await?;
        Ok(context.history().problems())
    }

    fn summarize(history: &LockHistory, rounds: u64) -> Result<String> {
        let HistorySize { leases, renewals, held, elected, counted } = history.size();
        ensure!(
            leases >= rounds * LEASES_PER_ROUND_MIN,
            "only {leases} leases in {rounds} rounds: too few for a result"
        );
        ensure!(
            held >= rounds && counted >= rounds && elected > 0,
            "{held} locks were held, {counted} counted, {elected} elections seen: too few for a \
             result"
        );
        Ok(format!(
            "{leases} leases, {renewals} keepalives, {held} times a lock was held or a leader \
             elected, of which observers received {elected}, {counted} counted"
        ))
    }
}

/// Ends the counters of a round. No client holds a lock at this point, so an increment that was not
/// applied yet never will be.
async fn finish_counters(cluster: &impl Members, context: &LockContext) -> Result<()> {
    let counting = context.history().counting.clone();
    for (lock, count) in counting {
        let read = async || read_count(&mut cluster.any_client().await.ok()?, lock).await.ok();
        let (after, _) = cluster.wait("a read of a counter", read).await?;
        let mut history = context.history();
        history.counts.push((lock, CounterHistory { after, ..count }));
        let next = CounterHistory { before: after, ..CounterHistory::default() };
        history.counting.insert(lock, next);
    }
    Ok(())
}

/// Writes and compacts so much that the log is purged: members that were offline or are new need a
/// snapshot.
struct LogFiller;

impl WorkloadClient for LogFiller {
    async fn invoke(&mut self, client: &mut Connection) -> Result<()> {
        let put =
            PutRequest { key: b"filler".into(), value: vec![0; 64 << 10], ..Default::default() };
        let mut revision = 0;
        for _ in 0..WRITES_PER_COMPACTION {
            let header = with_timeout(client.kv.put(put.clone())).await?.into_inner().header;
            revision = header.map_or(0, |header| header.revision);
            sleep(PAUSE).await;
        }
        // Keeps the newest revisions: clients that wait for a lock start their watches there.
        let compaction =
            CompactionRequest { revision: revision - WRITES_PER_COMPACTION, physical: false };
        // Fails if the revision was compacted already.
        let _ = with_timeout(client.kv.compact(compaction)).await;
        Ok(())
    }
}

/// Observes an election at one member. The leaders must appear in the order in which they
/// campaigned.
struct Observer {
    context: LockContext,
    election: u64,
    /// Index in [`LockHistory::observed`].
    index: usize,
}

impl WorkloadClient for Observer {
    /// Records leaders until the stream ends or the clients are stopped.
    async fn invoke(&mut self, client: &mut Connection) -> Result<()> {
        let request = LeaderRequest { name: name(self.election) };
        let mut stream = with_timeout(client.election.observe(request)).await?.into_inner();
        loop {
            let answer = tokio::select! {
                answer = stream.message() => answer?.context("the stream ended")?,
                () = self.context.stopped() => return Ok(()),
            };
            let kv = answer.kv.as_ref().context("a leader has a key")?.parse()?;
            let leader = (kv.create_revision, kv.mod_revision);
            self.context.history().observed[self.index].leaders.push(leader);
        }
    }
}

struct LockClient {
    client_id: u64,
    context: LockContext,
    rng: StdRng,
}

impl Lease {
    /// True if a call that is answered at this moment may still rely on the lease.
    fn must_live(&self) -> bool {
        Moment::now() < self.until
    }

    fn end(&mut self, how: &str) {
        self.ended.get_or_insert_with(|| (Moment::now(), how.to_owned()));
    }
}

impl WorkloadClient for LockClient {
    /// Requests a lease, uses it, and records it. Nothing is cleaned up after an error: the lease
    /// expires by itself.
    async fn invoke(&mut self, client: &mut Connection) -> Result<()> {
        let sent = Moment::now();
        let request = LeaseGrantRequest { ttl: self.rng.random_range(TTL), id: 0 };
        let granted = with_timeout(client.lease.lease_grant(request)).await?.into_inner();
        let ttl = Duration::from_secs(granted.ttl.try_into()?);
        let (until, renewals, ended) = (sent.after(ttl), 0, None);
        let mut lease = Lease { id: granted.id, until, renewals, ended };
        let used = self.hold_lock(client, &mut lease, ttl).await;
        if used.as_ref().is_err_and(|error| format!("{error:#}").contains(LEASE_NOT_FOUND)) {
            lease.end("a call was refused because the lease does not exist");
        }
        self.context.history().leases.push(lease);
        used
    }
}

impl LockClient {
    /// Acquires a lock and works under it. Then releases the lock, revokes the lease, or lets it
    /// expire.
    async fn hold_lock(
        &mut self,
        client: &mut Client,
        lease: &mut Lease,
        ttl: Duration,
    ) -> Result<()> {
        let lock = match self.rng.random() {
            true => CROWDED[self.rng.random_range(0..CROWDED.len())],
            false => self.rng.random_range(0..LOCKS),
        };
        let owner_key = self.acquire(client, lease, ttl, lock).await?;
        let from = Moment::now();
        if !lease.must_live() {
            bail!("it came too late");
        }
        let hold_time = ttl.mul_f64(self.rng.random_range(0.1..2.0));
        let worked = self.work(client, lease, lock, &owner_key, Instant::now() + hold_time).await;
        // From the earliest expiry of the lease on, another client may hold the lock.
        let until = lease.until.min(Moment::now());
        self.context.history().intervals.entry(lock).or_default().push(HeldInterval {
            client: self.client_id,
            from,
            until,
        });
        worked?;
        match self.rng.random_range(0..3) {
            0 => owner_key.release(client).await?,
            1 => drop(
                with_timeout(client.lease.lease_revoke(LeaseRevokeRequest { id: lease.id }))
                    .await?,
            ),
            _ => {}
        }
        Ok(())
    }

    /// Waits for a lock or an election, and renews the lease meanwhile.
    async fn acquire(
        &mut self,
        client: &mut Client,
        lease: &mut Lease,
        ttl: Duration,
        lock: u64,
    ) -> Result<OwnerKey> {
        let width = VALUE_BYTES[self.rng.random_range(0..VALUE_BYTES.len())];
        let value = format!("{:width$}", self.client_id).into();
        let mut waiting = std::pin::pin!(timeout(
            LOCK_WITHIN,
            OwnerKey::acquire(client.clone(), lock, lease.id, value)
        ));
        loop {
            tokio::select! {
                owner_key = &mut waiting => return owner_key?,
                () = sleep(ttl / 4) => self.renew(client, lease).await?,
            }
        }
    }

    /// Increments the counter of the lock, and renews the lease, until the given time.
    async fn work(
        &mut self,
        client: &mut Client,
        lease: &mut Lease,
        lock: u64,
        owner_key: &OwnerKey,
        until: Instant,
    ) -> Result<()> {
        while Instant::now() < until && lease.must_live() && self.context.is_running() {
            self.increment(client, lease, lock, owner_key.key()).await?;
            self.renew(client, lease).await?;
            sleep(Duration::from_millis(self.rng.random_range(10..200))).await;
        }
        Ok(())
    }

    async fn renew(&mut self, client: &mut Client, lease: &mut Lease) -> Result<()> {
        let sent = Moment::now();
        let requests = tokio_stream::iter([LeaseKeepAliveRequest { id: lease.id }]);
        let mut answers = with_timeout(client.lease.lease_keep_alive(requests)).await?.into_inner();
        let answer = with_timeout(answers.message()).await?.context("the stream ended")?;
        if answer.ttl <= 0 {
            lease.end("the response to a keepalive was that the lease does not exist");
            bail!("the lease has ended");
        }
        lease.until = lease.until.max(sent.after(Duration::from_secs(answer.ttl.try_into()?)));
        lease.renewals += 1;
        Ok(())
    }

    async fn increment(
        &self,
        client: &mut Client,
        lease: &mut Lease,
        lock: u64,
        key: &[u8],
    ) -> Result<()> {
        let (count, modified) = with_timeout(read_count(client, lock)).await?;
        let compare = |key: &[u8], result: CompareResult, target, union| Compare {
            result: result.into(),
            target: CompareTarget::into(target),
            key: key.to_vec(),
            target_union: Some(union),
            ..Compare::default()
        };
        let (counter, value) = (counter(lock), (count + 1).to_string());
        let put = PutRequest { key: counter.clone(), value: value.into(), ..Default::default() };
        let request = TxnRequest {
            compare: vec![
                compare(
                    key,
                    CompareResult::Greater,
                    CompareTarget::Version,
                    TargetUnion::Version(0),
                ),
                compare(
                    &counter,
                    CompareResult::Equal,
                    CompareTarget::Mod,
                    TargetUnion::ModRevision(modified),
                ),
            ],
            success: vec![RequestOp { request: Some(request_op::Request::RequestPut(put)) }],
            ..TxnRequest::default()
        };
        let answer = with_timeout(client.kv.txn(request)).await;
        let mut history = self.context.history();
        let counted = history.counting.entry(lock).or_default();
        match answer {
            Ok(answer) if answer.get_ref().succeeded => counted.acknowledged += 1,
            Ok(_) => {
                lease.end("its lock's key is gone, or another client has counted");
                bail!("the lock is lost");
            }
            Err(error) => {
                counted.unanswered += 1;
                return Err(error);
            }
        }
        Ok(())
    }
}

/// Key that exists while a client holds a lock or is elected.
enum OwnerKey {
    Lock(Vec<u8>),
    Election(LeaderKey),
}

impl OwnerKey {
    async fn acquire(mut client: Client, lock: u64, lease: i64, value: Vec<u8>) -> Result<Self> {
        let name = name(lock);
        if ELECTIONS.contains(&lock) {
            let request = CampaignRequest { name, lease, value };
            let elected = client.election.campaign(request).await?.into_inner();
            return Ok(Self::Election(elected.leader.context("an elected leader has a key")?));
        }
        Ok(Self::Lock(client.lock.lock(LockRequest { name, lease }).await?.into_inner().key))
    }

    /// Returns the key, which exists as long as the client owns the lock or is elected.
    fn key(&self) -> &[u8] {
        match self {
            Self::Lock(key) => key,
            Self::Election(leader) => &leader.key,
        }
    }

    async fn release(self, client: &mut Client) -> Result<()> {
        match self {
            Self::Lock(key) => {
                with_timeout(client.lock.unlock(UnlockRequest { key })).await?;
            }
            Self::Election(leader) => {
                with_timeout(client.election.resign(ResignRequest { leader: Some(leader) }))
                    .await?;
            }
        }
        Ok(())
    }
}

fn name(lock: u64) -> Vec<u8> {
    format!("lock/{lock}").into()
}

fn counter(lock: u64) -> Vec<u8> {
    format!("count/{lock}").into()
}

/// Returns the counter of a lock, and the mod revision of the counter's key.
async fn read_count(client: &mut Client, lock: u64) -> Result<(u64, i64)> {
    let request = RangeRequest { key: counter(lock), ..RangeRequest::default() };
    let answer = client.kv.range(request).await?.into_inner();
    let Some(kv) = answer.kvs.first() else { return Ok((0, 0)) };
    let kv = kv.parse()?;
    Ok((std::str::from_utf8(&kv.value)?.parse()?, kv.mod_revision))
}
