//! Checks what members recall: their history, and backups with the log that follows. It runs beside any
//! workload, with a watcher and a reader of all keys.
//!
//! - The changes in a history are the events that the watcher got, with one time and author on all members.
//! - The keys that a history has for a revision are those that a read at that revision returned.
//! - A restore to such a revision has the same keys, and their leases.
//!
//! A member may refuse with a gap. It may not answer in part.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bolt::{BoltImage, Item};
use harness::history::cluster_test::Violation;
use harness::workload::{
    ClientContext, ClientPool, Connection, Reconnect, WorkloadClient, with_timeout,
};
use harness::{Client, Members};
use proto::EncodedKeyValue;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{RangeRequest, WatchCreateRequest, WatchRequest};
use proto::kvdpb::{Author, ChangesRequest, Gap, HistoryRangeRequest, KeyRange, Moment};
use proto::mvccpb::Event;
use rand::seq::IteratorRandom as _;
use tokio::time::timeout;
use tonic::Code;

/// Pause between two reads of all keys.
const READ_PAUSE: Duration = Duration::from_secs(2);
/// Time limit of all calls for one answer, and of a watch without a response.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// Revisions of the list of changes that is requested after each read.
const LISTED_REVISIONS: i64 = 100;

/// A hash of each key's version.
pub type Keys = BTreeMap<Vec<u8>, u64>;

/// An event with hashes in the place of its versions.
#[derive(Clone, Debug, PartialEq)]
struct Digest {
    key: Vec<u8>,
    version: (i32, u64),
    previous: Option<u64>,
}

/// The changes that a member has listed for the revisions after `after`, up to `until`.
#[derive(Default)]
struct Listed {
    after: i64,
    until: i64,
    events: BTreeMap<i64, Vec<Digest>>,
    gaps: Vec<Gap>,
    left_out: Vec<KeyRange>,
}

#[derive(Default)]
struct Seen {
    events: BTreeMap<i64, Vec<Digest>>,
    reads: BTreeMap<i64, Keys>,
    lists: Vec<Listed>,
    stamps: BTreeMap<i64, (i64, Option<Author>)>,
    compared_reads: usize,
    problems: Vec<String>,
}

pub struct Recall {
    pool: ClientPool<Seen>,
}

/// What was compared, and the reads that a restore can be compared with.
pub struct Recalled {
    pub revisions: usize,
    pub compared_reads: usize,
    pub reads: BTreeMap<i64, Keys>,
}

impl Recall {
    pub fn start(endpoints: Vec<String>) -> Self {
        let mut pool = ClientPool::new(endpoints, Arc::default());
        let context = pool.context().clone();
        pool.start(0, Reconnect::ToNextMember, Watcher { context: context.clone(), next: 0 });
        pool.set_pause(READ_PAUSE);
        pool.start(1, Reconnect::ToNextMember, Reader { context });
        Self { pool }
    }

    /// Stops the clients, and asks each running member for all that they have seen.
    ///
    /// # Errors
    /// If an answer is wrong, or a member gives none.
    pub async fn check(mut self, cluster: &impl Members) -> Result<Recalled> {
        self.pool.stop().await;
        let context = self.pool.context();
        let first = context.history().events.keys().next().copied();
        for member in cluster.running_members() {
            let ask = async || {
                let mut client = cluster.client(member).await.ok()?;
                compare_old_read(context, &mut client).await.ok()
            };
            cluster.wait("a member answers from its history", ask).await?;
            if let Some(first) = first {
                list(context, &mut cluster.client(member).await?, first - 1)
                    .await
                    .or_else(only_if_unavailable)?;
            }
        }
        let mut seen = std::mem::take(&mut *context.history());
        let revisions = seen.compare_lists();
        ensure!(seen.problems.is_empty(), Violation(seen.problems));
        Ok(Recalled { revisions, compared_reads: seen.compared_reads, reads: seen.reads })
    }
}

/// A member may still restart after the faults, for example to rebuild its engine.
fn only_if_unavailable(error: anyhow::Error) -> Result<()> {
    let code = error.downcast_ref().map(tonic::Status::code);
    if matches!(code, Some(Code::Unavailable | Code::Unknown)) { Ok(()) } else { Err(error) }
}

impl Seen {
    /// Returns the number of revisions that were compared.
    fn compare_lists(&mut self) -> usize {
        let mut compared = 0;
        for list in &self.lists {
            let is_in_gap = |revision: i64| {
                list.gaps.iter().any(|gap| (gap.first..=gap.last).contains(&revision))
            };
            let watched =
                self.events.range(list.after + 1..).take_while(|(at, _)| **at <= list.until);
            for (revision, watched) in watched.filter(|(revision, _)| !is_in_gap(**revision)) {
                let is_kept = |event: &&Digest| !is_left_out(&list.left_out, &event.key);
                let watched: Vec<&Digest> = watched.iter().filter(is_kept).collect();
                let listed: Vec<&Digest> =
                    list.events.get(revision).into_iter().flatten().filter(is_kept).collect();
                // A watcher gets no previous version that is compacted.
                let agrees = |(watched, listed): (&&Digest, &&Digest)| {
                    **listed
                        == Digest {
                            previous: watched.previous.or(listed.previous),
                            ..(*watched).clone()
                        }
                };
                if watched.len() != listed.len() || !watched.iter().zip(&listed).all(agrees) {
                    self.problems.push(format!(
                        "revision {revision}: watched {watched:?}, in a history {listed:?}"
                    ));
                }
                compared += 1;
            }
        }
        compared
    }
}

fn is_left_out(left_out: &[KeyRange], key: &[u8]) -> bool {
    left_out.iter().any(|keys| *keys.key <= *key && *key < *keys.range_end)
}

fn hash(kv: &EncodedKeyValue) -> u64 {
    let mut hasher = DefaultHasher::new();
    kv.hash(&mut hasher);
    hasher.finish()
}

fn digest(event: &Event) -> Result<(i64, Digest)> {
    let kv = event.kv.as_ref().context("an event has a key")?;
    let (parsed, previous) = (kv.parse()?, event.prev_kv.as_ref().map(hash));
    Ok((
        parsed.mod_revision,
        Digest { key: parsed.key.to_vec(), version: (event.r#type, hash(kv)), previous },
    ))
}

fn keys_of(kvs: &[EncodedKeyValue]) -> Result<Keys> {
    kvs.iter().map(|kv| Ok((kv.parse()?.key.to_vec(), hash(kv)))).collect()
}

fn moment(revision: i64) -> Option<Moment> {
    Some(Moment { revision, time_ms: 0 })
}

/// Records a member's changes after a revision.
async fn list(context: &ClientContext<Seen>, client: &mut Client, after: i64) -> Result<()> {
    let (key, range_end, after) = (vec![0], vec![0], after.max(1));
    let mut request = ChangesRequest {
        key,
        range_end,
        after: moment(after),
        with_values: true,
        serializable: true,
        ..Default::default()
    };
    let mut listed = Listed { after, ..Listed::default() };
    loop {
        let page = client.history.changes(request.clone()).await?.into_inner();
        listed.until = request
            .until
            .get_or_insert(Moment {
                revision: page.header.unwrap_or_default().revision,
                time_ms: 0,
            })
            .revision;
        listed.gaps.extend(page.gap);
        listed.left_out.extend(page.left_out);
        let mut seen = context.history();
        for change in page.changes {
            let (revision, event) = digest(&change.event.unwrap_or_default())?;
            listed.events.entry(revision).or_default().push(event);
            let stamp = (change.time_ms, change.author);
            let known = seen.stamps.entry(revision).or_insert(stamp.clone()).clone();
            seen.problems.extend(
                (known != stamp)
                    .then(|| format!("revision {revision} has {known:?} and {stamp:?}")),
            );
        }
        request.from = page.next;
        if request.from.is_none() {
            seen.lists.push(listed);
            return Ok(());
        }
    }
}

/// Asks a member for the keys at the revision of an earlier read.
async fn compare_old_read(context: &ClientContext<Seen>, client: &mut Client) -> Result<()> {
    let chosen = context.history().reads.clone().into_iter().choose(&mut rand::rng());
    let Some((revision, mut read)) = chosen else { return Ok(()) };
    let mut request = HistoryRangeRequest {
        key: vec![0],
        range_end: vec![0],
        at: moment(revision),
        serializable: true,
    };
    let mut recalled = Keys::new();
    while !request.key.is_empty() {
        let page = match client.history.range(request.clone()).await {
            Err(status) if status.code() == Code::OutOfRange => return Ok(()),
            page => page?.into_inner(),
        };
        recalled.extend(keys_of(&page.kvs)?);
        for keys in [&mut read, &mut recalled] {
            keys.retain(|key, _| !is_left_out(&page.left_out, key));
        }
        request.key = page.next_key;
    }
    let mut seen = context.history();
    seen.compared_reads += 1;
    seen.problems.extend(
        (recalled != read)
            .then(|| format!("a history differs from the read at revision {revision}")),
    );
    Ok(())
}

/// Compares a snapshot file with a read of all keys.
///
/// # Errors
/// If they differ, or a key has a lease that the file lacks.
pub fn check_restored(file: &Path, read: &Keys) -> Result<()> {
    let image = BoltImage::open(file)?;
    let (mut live, mut leases, mut buckets) = (BTreeMap::new(), BTreeSet::from([0]), image.root()?);
    while let Some(Item::Bucket { name, root }) = buckets.next()? {
        let mut rows = image.rows(root)?;
        while let Some(Item::Row { key, value }) = rows.next()? {
            let kv = EncodedKeyValue::from_bytes(value.to_vec().into());
            match name {
                b"lease" => drop(leases.insert(i64::from_be_bytes(key.try_into()?))),
                // The revision of a deletion has one more byte.
                b"key" if key.len() > 17 => drop(live.remove(&kv.parse()?.key)),
                b"key" => drop(live.insert(kv.parse()?.key, kv)),
                _ => {}
            }
        }
    }
    let live: Vec<EncodedKeyValue> = live.into_values().collect();
    ensure!(keys_of(&live)? == *read, "the restored keys differ from those that were read");
    for kv in live {
        ensure!(leases.contains(&kv.parse()?.lease), "the lease of {kv:?} is not restored");
    }
    Ok(())
}

/// True if the error of `kvd restore` says that the backups do not reach the revision, or that a member has
/// removed an old one meanwhile.
pub fn is_out_of_reach(error: &str) -> bool {
    ["--revision", "has no backups", "No such file"].iter().any(|text| error.contains(text))
}

struct Watcher {
    context: ClientContext<Seen>,
    /// 0 before the first event.
    next: i64,
}

impl WorkloadClient for Watcher {
    async fn invoke(&mut self, client: &mut Connection) -> Result<()> {
        let (key, range_end) = (vec![0], vec![0]);
        let create = WatchCreateRequest {
            key,
            range_end,
            start_revision: self.next,
            prev_kv: true,
            ..Default::default()
        };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let requests =
            tokio_stream::StreamExt::chain(tokio_stream::once(request), tokio_stream::pending());
        let mut responses = with_timeout(client.watch.watch(requests)).await?.into_inner();
        loop {
            let response = tokio::select! {
                biased;
                () = self.context.stopped() => return Ok(()),
                response = timeout(ANSWER_TIMEOUT, responses.message()) => response??,
            };
            let response = response.context("the stream has ended")?;
            if response.compact_revision != 0 {
                self.next = response.compact_revision + 1;
            }
            ensure!(!response.canceled, "the watcher is canceled");
            for event in &response.events {
                let (revision, event) = digest(event)?;
                self.context.history().events.entry(revision).or_default().push(event);
                self.next = revision + 1;
            }
        }
    }
}

struct Reader {
    context: ClientContext<Seen>,
}

impl WorkloadClient for Reader {
    async fn invoke(&mut self, client: &mut Connection) -> Result<()> {
        let all = RangeRequest {
            key: vec![0],
            range_end: vec![0],
            serializable: true,
            ..Default::default()
        };
        let read = async {
            compare_old_read(&self.context, client).await?;
            let response = client.kv.range(all).await?.into_inner();
            let revision = response.header.context("it has a header")?.revision;
            self.context.history().reads.insert(revision, keys_of(&response.kvs)?);
            list(&self.context, client, revision - LISTED_REVISIONS).await
        };
        timeout(ANSWER_TIMEOUT, read).await?
    }
}
