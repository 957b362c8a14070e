//! The clients that run during the switch, and the check of what they have seen.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::Client;
use harness::http::HttpRequest;
use proto::KeyValue;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::watch_request::RequestUnion;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_stream::wrappers::ReceiverStream;

use super::cluster::Cluster;
use super::oracle::check_header;
use super::plan::Name;
use super::session::{Session, connect_to_voter, put, wait_caught_up};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const WRITE_INTERVAL: Duration = Duration::from_millis(200);
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const RECONNECT_PAUSE: Duration = Duration::from_millis(500);
/// The watcher moves to the next member after this time. An open stream delays etcd's shutdown.
const WATCH_DURATION: Duration = Duration::from_secs(1);

/// An acknowledged put. Each has a key of its own, which is also its value.
struct Write {
    key: String,
    header: pb::ResponseHeader,
}

#[derive(Default)]
struct Observations {
    /// The writes at each member, in order.
    writes: BTreeMap<Name, Vec<Write>>,
    events: Vec<KeyValue>,
}

#[derive(Clone, Default)]
struct Record(Arc<Mutex<Observations>>);

impl Record {
    fn lock(&self) -> MutexGuard<'_, Observations> {
        self.0.lock().expect("a panic ends the process")
    }

    fn write_count(&self, member: Name) -> usize {
        self.lock().writes.get(&member).map_or(0, Vec::len)
    }

    fn watched_revision(&self) -> Option<i64> {
        self.lock().events.last().map(|kv| kv.mod_revision)
    }
}

/// Dropping this ends all clients.
pub(super) struct Clients {
    /// The revision before the first live write.
    base_revision: i64,
    record: Record,
    writers: JoinSet<()>,
    observers: JoinSet<()>,
}

impl Clients {
    /// Starts a watcher, and a health prober for each member.
    pub(super) fn start(cluster: &Cluster, base_revision: i64) -> Self {
        let record = Record::default();
        let endpoint = |name| cluster.node(name).endpoint();
        let voters = cluster.running_voters().into_iter().map(endpoint).collect();

        let mut observers = JoinSet::new();
        observers.spawn(keep_watching(voters, base_revision, record.clone()));
        for name in cluster.running() {
            observers.spawn(keep_probing(endpoint(name)));
        }
        Self { base_revision, record, writers: JoinSet::new(), observers }
    }

    /// Starts a writer for each voter, unless they run, and waits for a new write of each.
    pub(super) async fn write_everywhere(&mut self, cluster: &Cluster) -> Result<()> {
        if self.writers.is_empty() {
            for voter in cluster.running_voters() {
                let endpoint = cluster.node(voter).endpoint();
                self.writers.spawn(keep_writing(voter, endpoint, self.record.clone()));
            }
        }

        for voter in cluster.running_voters() {
            let known = self.record.write_count(voter);
            let has_written = async || {
                ensure!(self.record.write_count(voter) > known, "it has acknowledged {known}");
                Ok(())
            };
            cluster.wait(&format!("{voter} acknowledges another write"), has_written).await?;
        }
        Ok(())
    }

    /// Writers cannot be started again afterwards, because they would reuse their keys.
    pub(super) async fn stop_writers(&mut self) {
        self.writers.shutdown().await;
    }

    /// Ends the clients, checks them against each member's keys, and returns the number of writes.
    pub(super) async fn finish(mut self, cluster: &Cluster) -> Result<usize> {
        self.stop_writers().await;
        let revision = Session::new(cluster, cluster.running_voters()[0]).header().await?.revision;
        wait_caught_up(cluster).await?;

        let has_all_events = async || {
            let watched = self.record.watched_revision();
            ensure!(watched >= Some(revision), "it is at {watched:?}");
            Ok(())
        };
        cluster.wait(&format!("the watcher reaches revision {revision}"), has_all_events).await?;
        self.observers.shutdown().await;

        let mut observations = std::mem::take(&mut *self.record.lock());
        // A write that was in flight when its writer ended may have been applied since.
        observations.events.retain(|kv| kv.mod_revision <= revision);
        for name in cluster.running() {
            let kvs = Session::new(cluster, name).read_all(revision).await?.kvs;
            let mut stored: Vec<KeyValue> =
                kvs.iter().map(|kv| kv.parse()).collect::<Result<_, _>>()?;
            stored.retain(|kv| kv.mod_revision > self.base_revision);
            stored.sort_by_key(|kv| kv.mod_revision);
            observations.check(&stored).with_context(|| format!("kvd on {name}"))?;
        }
        Ok(observations.writes.values().map(Vec::len).sum())
    }
}

impl Observations {
    /// `stored` has the keys that have changed since the clients started, ordered by revision.
    fn check(&self, stored: &[KeyValue]) -> Result<()> {
        for Write { key, header } in self.writes.values().flatten() {
            let found = stored.iter().find(|kv| kv.mod_revision == header.revision);
            let is_kept = found.is_some_and(|kv| kv.key == *key);
            ensure!(is_kept, "the acknowledged write of {key} at {} is lost", header.revision);
        }
        for pair in self.writes.values().flat_map(|writes| writes.windows(2)) {
            check_header(&pair[0].header, &pair[1].header)?;
        }
        for kv in stored {
            ensure!(kv.key == kv.value && kv.version == 1, "no client has written {kv:?}");
        }
        for index in 0..stored.len().max(self.events.len()) {
            let event = self.events.get(index);
            let kv = stored.get(index);
            ensure!(event == kv, "the watcher got {event:?} where the member has {kv:?}");
        }
        Ok(())
    }
}

async fn keep_writing(member: Name, endpoint: String, record: Record) {
    let mut connection = None;
    for number in 0_u64.. {
        let key = format!("live/{member}/{number}");
        let written = timeout(REQUEST_TIMEOUT, write(connection.take(), &endpoint, &key)).await;
        if let Ok(Ok((client, header))) = written {
            connection = Some(client);
            record.lock().writes.entry(member).or_default().push(Write { key, header });
            sleep(WRITE_INTERVAL).await;
        } else {
            sleep(RECONNECT_PAUSE).await;
        }
    }
}

async fn write(
    connection: Option<Client>,
    endpoint: &str,
    key: &str,
) -> Result<(Client, pb::ResponseHeader)> {
    let mut client = match connection {
        Some(client) => client,
        None => connect_to_voter(endpoint).await?,
    };
    let response = client.kv.put(put(key, key)).await?.into_inner();
    Ok((client, response.header.unwrap_or_default()))
}

async fn keep_watching(endpoints: Vec<String>, base_revision: i64, record: Record) {
    for endpoint in endpoints.iter().cycle() {
        let start_revision = record.watched_revision().unwrap_or(base_revision) + 1;
        // Members are down at times. The final check notices a watch that cannot be resumed.
        let _ = timeout(REQUEST_TIMEOUT, watch(endpoint, start_revision, &record)).await;
        sleep(RECONNECT_PAUSE).await;
    }
}

async fn watch(endpoint: &str, start_revision: i64, record: &Record) -> Result<()> {
    let create = pb::WatchCreateRequest {
        key: vec![0],
        range_end: vec![0],
        start_revision,
        ..Default::default()
    };
    let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    // The stream stays open until the sender is dropped.
    let (sender, receiver) = tokio::sync::mpsc::channel(1);
    sender.send(request).await?;
    let mut client = connect_to_voter(endpoint).await?;
    let mut responses = client.watch.watch(ReceiverStream::new(receiver)).await?.into_inner();

    let end = Instant::now() + WATCH_DURATION;
    while let Some(response) = timeout_at(end, responses.message()).await?? {
        for event in response.events {
            let kv = event.kv.context("an event has no key")?.parse()?;
            record.lock().events.push(kv);
        }
    }
    Ok(())
}

async fn keep_probing(endpoint: String) {
    loop {
        let endpoint = endpoint.clone();
        let probe = move || HttpRequest::get(&endpoint, "/health").send().is_ok();
        // Any answer is right during a switch. The probes matter for what they add to etcd's log.
        let _ = tokio::task::spawn_blocking(probe).await;
        sleep(PROBE_INTERVAL).await;
    }
}
