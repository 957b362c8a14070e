//! Clients that behave like those of Kubernetes: they list a kind of objects and watch it from
//! there, change an object only if no other client did, and use a key to agree on which of them
//! compacts.
//!
//! An object has an identity and counts its updates. An update succeeds only if the object is as it
//! was read. So under all faults, every watcher
//! - receives the updates of an object one by one: none is missing, duplicated or early;
//! - receives the previous object with each event;
//! - asks for the progress, and receives no notification before the events up to its revision;
//! - has the same objects as a list of the same revision.

mod checker;
mod history;
mod object_writer;
mod reflector;

use anyhow::{Context, Result, ensure};
use harness::workload::{ClientPool, Reconnect, client_rng, with_timeout};
use harness::{Client, Members, WAIT_TIMEOUT};
use proto::EncodedKeyValue;
use proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest};
use tokio::sync::watch;

use super::Workload;
pub use history::KubernetesHistory;
use history::{ChangeOutcome, Object, Objects, Observation, Watcher};
use object_writer::{Compactor, ObjectWriter};
use reflector::Reflector;

/// Required average; a run with fewer proves too little, and fails.
const CHANGES_PER_ROUND_MIN: u64 = 50;
const KINDS: [&str; 3] = ["leases", "nodes", "pods"];
const WRITERS: u64 = 6;
/// Page size of a list, in objects.
const PAGE: i64 = 5;

fn read(encoded: &EncodedKeyValue) -> Result<(String, Object)> {
    let kv = encoded.parse()?;
    Ok((std::str::from_utf8(&kv.key)?.to_owned(), Object::of(&kv)?))
}

fn prefix(kind: &str) -> String {
    format!("/registry/{kind}/")
}

/// Returns the end of the range of all keys of a kind.
fn range_end_of(kind: &str) -> Vec<u8> {
    format!("/registry/{kind}0").into()
}

/// Lists all objects of a kind, page by page as of one revision: the given one, or the current one
/// for 0. Returns `None` if a request fails.
///
/// # Errors
/// If the answer has a value that is not an object.
async fn list(client: &mut Client, kind: &str, revision: i64) -> Result<Option<(i64, Objects)>> {
    let (mut objects, mut revision) = (Objects::new(), revision);
    let (range_end, limit) = (range_end_of(kind), PAGE);
    let mut key = prefix(kind).into();
    loop {
        let range_end = range_end.clone();
        let request = RangeRequest { key, range_end, limit, revision, ..Default::default() };
        let Ok(answer) = with_timeout(client.kv.range(request)).await else { return Ok(None) };
        let page = answer.into_inner();
        if revision == 0 {
            revision = page.header.context("an answer has a header")?.revision;
        }
        for kv in &page.kvs {
            let (key, object) = read(kv)?;
            let is_next = objects.last_key_value().is_none_or(|(last, _)| *last < key);
            ensure!(is_next, "a list at revision {revision} has {key} twice or out of order");
            objects.insert(key, object);
        }
        match objects.last_key_value() {
            Some((last, _)) if page.more => key = [last.as_bytes(), &[0]].concat(),
            _ => return Ok(Some((revision, objects))),
        }
    }
}

/// Like [`list`], from any member of a healthy cluster.
async fn list_from(cluster: &impl Members, kind: &str, revision: i64) -> Result<Objects> {
    let list = async || {
        let mut client = cluster.any_client().await.ok()?;
        list(&mut client, kind, revision).await.transpose()
    };
    Ok(cluster.wait("a list", list).await??.1)
}

/// The workload in a round.
pub struct KubernetesWorkload {
    fences: watch::Sender<Fences>,
    /// The watchers, which run until they have received the fences.
    reflectors: ClientPool<KubernetesHistory>,
}

/// For each kind, the revision at which its watchers stop.
type Fences = [i64; KINDS.len()];

type KubernetesContext = harness::workload::ClientContext<KubernetesHistory>;

impl Workload for KubernetesWorkload {
    const COMMAND: &'static str = "kubernetes";
    /// Short enough for progress notifications between the events.
    const FLAGS: &'static [&'static str] = &["--watch-progress-notify-interval=100ms"];
    type History = KubernetesHistory;

    fn serialize(history: &Self::History) -> Result<String> {
        Ok(serde_json::to_string(history)?)
    }

    fn start(clients: &mut ClientPool<KubernetesHistory>, seed: u64) -> Self {
        let (fences, fence_receiver) = watch::channel([i64::MAX; KINDS.len()]);
        let context = clients.context().clone();
        context.history().begin_round();
        for number in 0..WRITERS {
            let writer = ObjectWriter::new(context.clone(), client_rng(seed, number));
            clients.start(number as usize, Reconnect::ToNextMember, writer);
        }
        let mut reflectors = clients.another();
        for member in clients.members() {
            let rng = client_rng(seed, member as u64 + 100);
            let compactor = Compactor::new(context.clone(), rng);
            clients.start(member, Reconnect::ToSameMember, compactor);
            for (kind, name) in KINDS.iter().enumerate() {
                let watcher = context.history().add_watcher(member, prefix(name));
                let context = reflectors.context().clone();
                let reflector = Reflector::new(context, fence_receiver.clone(), watcher, kind);
                reflectors.start(member, Reconnect::ToSameMember, reflector);
            }
        }
        Self { fences, reflectors }
    }

    async fn check(
        mut self,
        cluster: &impl Members,
        context: &KubernetesContext,
    ) -> Result<Vec<String>> {
        let mut fences = [0; KINDS.len()];
        for (kind, fence) in KINDS.iter().zip(&mut fences) {
            let written = async || write_fence(cluster, context, kind).await.ok();
            *fence = cluster.wait("a last change", written).await?;
        }
        self.fences.send_replace(fences);
        let mut problems = Vec::new();
        let unfinished = self.reflectors.wait_ended(WAIT_TIMEOUT).await;
        if unfinished > 0 {
            problems.push(format!("{unfinished} watches do not come to their end"));
        }
        record_final_lists(cluster, context, fences).await?;
        let mut left = Vec::new();
        for kind in KINDS {
            cluster
                .wait("no fence is left", async || delete_fences(cluster, kind).await.ok())
                .await?;
            left.extend(list_from(cluster, kind, 0).await?.into_values());
        }
        let mut history = context.history();
        history.left = left;
        problems.extend(checker::problems(&history));
        Ok(problems)
    }

    fn summarize(history: &KubernetesHistory, rounds: u64) -> Result<String> {
        let KubernetesHistory { changes, conflicts, events, lists, compactions, .. } = history;
        ensure!(
            *changes >= rounds * CHANGES_PER_ROUND_MIN,
            "only {changes} changes in {rounds} rounds: too few for a result"
        );
        Ok(format!(
            "{changes} changes, {conflicts} came too late; {events} events seen, {lists} lists, \
             {compactions} compactions"
        ))
    }
}

/// Creates an object that no client changes, for the watchers to stop at. Returns its revision.
async fn write_fence(
    cluster: &impl Members,
    context: &KubernetesContext,
    kind: &str,
) -> Result<i64> {
    let identity = context.history().new_identity();
    let object = Object { identity, updates: 0, modified: 0 };
    // A retry uses another key.
    let key = format!("{}{identity}", fences(kind));
    let put = PutRequest { key: key.clone().into(), value: object.value(), ..Default::default() };
    let answer = with_timeout(cluster.any_client().await?.kv.put(put)).await?.into_inner();
    let revision = answer.header.context("an answer has a header")?.revision;
    context.history().record_change(key, object, false, ChangeOutcome::Applied(revision));
    Ok(revision)
}

/// Records for each watcher that has received its fence a list as of the revision that its copy has
/// reached, for the checker to compare.
async fn record_final_lists(
    cluster: &impl Members,
    context: &KubernetesContext,
    fences: Fences,
) -> Result<()> {
    let reached: Vec<i64> = context.history().watchers.iter().map(Watcher::revision).collect();
    for (watcher, revision) in reached.into_iter().enumerate() {
        let kind = watcher % KINDS.len();
        if revision >= fences[kind] {
            let objects = list_from(cluster, KINDS[kind], revision).await?;
            context.history().record_observation(watcher, Observation::FinalList(objects));
        }
    }
    Ok(())
}

/// Returns the prefix of the fences' keys, which follow all other keys of that kind.
fn fences(kind: &str) -> String {
    prefix(kind) + "fence-"
}

async fn delete_fences(cluster: &impl Members, kind: &str) -> Result<()> {
    let (key, range_end) = (fences(kind).into(), range_end_of(kind));
    let request = DeleteRangeRequest { key, range_end, ..Default::default() };
    with_timeout(cluster.any_client().await?.kv.delete_range(request)).await.map(drop)
}
