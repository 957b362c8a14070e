//! One of the two servers: its process, connections and watch streams. Responses are converted to
//! text for the comparison, without what etcd leaves undefined.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use proto::KeyValue;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    LeaseLeasesRequest, RangeRequest, RangeResponse, RequestOp, ResponseHeader, StatusRequest,
    TxnRequest, TxnResponse, WatchCreateRequest, response_op,
};
use tokio::time::{Instant, timeout};
use tonic::{Response, Status};

use super::run::ALL_KEYS_STREAM;
use super::watcher::{RecordedStream, StreamLog};
use super::{Step, json};
use crate::script::{Args, WatchStream, pending_calls, request, services, tokens};
use crate::text::{self, Ids, MemberNames};
use crate::{Client, Node, NodeOptions, Target};

/// Time limit for an expected watch response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time limit of a call. A slower call counts as a difference.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
/// Number of connections, which the calls use in turn.
const CONNECTIONS: usize = 3;

pub(crate) struct ComparedServer {
    pub(crate) name: String,
    pub(crate) node: Node,
    pub(crate) ids: Ids,
    clients: Vec<Client>,
    names: MemberNames,
    pub(crate) streams: BTreeMap<usize, RecordedStream>,
}

impl ComparedServer {
    pub(crate) async fn start(name: &str, target: Target, args: &[String]) -> Result<Self> {
        let mut options = NodeOptions::comparable(target);
        options.args.extend_from_slice(args);
        if target == Target::Etcd {
            // Durability is not tested here, and etcd is ten times faster without fsync.
            options = options.arg("--unsafe-no-fsync");
        }
        let node = Node::start(options)?;
        let mut clients = Vec::new();
        for _ in 0..CONNECTIONS {
            clients.push(Client::connect(&node.endpoint()).await?);
        }
        let status = clients[0].maintenance.status(StatusRequest {}).await?.into_inner();
        let header = status.header.context("Status has a header")?;
        let (cluster, member) = (header.cluster_id, header.member_id);
        let ids = Ids { cluster, member, term: status.raft_term };
        let name = format!("{name} ({})", target.name());
        // Names for member IDs that never exist.
        let names = [(77, "x"), (78, "y")].map(|(id, name)| (id, name.to_owned())).into();
        let names = MemberNames { names, own_peer_url: node.peer_url() };
        Ok(Self { name, node, ids, clients, names, streams: BTreeMap::new() })
    }

    /// Sends a call; returns the answer as text, and the revision in its header.
    pub(crate) async fn call(&mut self, index: usize, step: &Step) -> (String, i64) {
        let connection = index % self.clients.len();
        let client = &mut self.clients[connection];
        let called = async {
            match step {
                Step::ScriptCommand(line) => {
                    let answer = call_script_command(client, self.ids, &mut self.names, line).await;
                    let answer = answer.unwrap_or_else(|error| format!("no answer: {error:#}"));
                    let revision = revision_in(&answer);
                    (answer, revision)
                }
                Step::Json(step) => json::call(self.node.endpoint(), self.ids, step)
                    .await
                    .unwrap_or_else(|error| (format!("no answer: {error:#}"), 0)),
                step => call(client, self.ids, step).await,
            }
        };
        match timeout(ANSWER_TIMEOUT, called).await {
            Ok(answer) => answer,
            Err(_) => (format!("no answer within {ANSWER_TIMEOUT:?}"), 0),
        }
    }

    pub(crate) fn stream(&mut self, number: usize) -> &mut RecordedStream {
        let client = &self.clients[number % self.clients.len()];
        self.streams.entry(number).or_insert_with(|| RecordedStream {
            stream: WatchStream::open(client),
            log: StreamLog { keeps_changes: number == ALL_KEYS_STREAM, ..StreamLog::default() },
        })
    }

    /// Sends a create request; returns the watcher's ID (-1 if refused) and the response as text.
    pub(crate) async fn create(
        &mut self,
        number: usize,
        request: &WatchCreateRequest,
        now: i64,
    ) -> Result<(i64, String)> {
        let ids = self.ids;
        let stream = self.stream(number);
        let before = stream.log.created.len();
        stream.stream.send(Some(RequestUnion::CreateRequest(request.clone())))?;
        self.wait(number, now, "the answer to a create request", |log| log.created.len() > before)
            .await?;
        let answer = &self.stream(number).log.created[before];
        let id = if answer.canceled { -1 } else { answer.watch_id };
        Ok((id, text::watch(answer, &ids)))
    }

    /// Reads a stream until `done` returns true.
    pub(crate) async fn wait(
        &mut self,
        number: usize,
        now: i64,
        what: &str,
        done: impl Fn(&StreamLog) -> bool,
    ) -> Result<()> {
        let deadline = Instant::now() + RESPONSE_TIMEOUT;
        let ids = self.ids;
        while !done(&self.stream(number).log) {
            let next = self.stream(number).stream.receive_until(deadline).await;
            let next = next.with_context(|| format!("{} stream s{number}", self.name))?;
            let Some(response) = next else {
                bail!("{}: {what} did not come on stream s{number}", self.name);
            };
            let recorded = self.stream(number).log.record(response, &ids, now);
            recorded.with_context(|| format!("{} stream s{number}", self.name))?;
        }
        Ok(())
    }

    /// Requests progress until the server reports it for the revision `now`.
    pub(crate) async fn progress(&mut self, number: usize, now: i64) -> Result<()> {
        let deadline = Instant::now() + RESPONSE_TIMEOUT;
        let ids = self.ids;
        while self.stream(number).log.progress < now {
            self.stream(number).stream.ask_progress()?;
            let retry_at = Instant::now() + Duration::from_millis(150);
            while self.stream(number).log.progress < now {
                let next = self.stream(number).stream.receive_until(retry_at).await;
                let Some(response) = next.with_context(|| self.name.clone())? else { break };
                let recorded = self.stream(number).log.record(response, &ids, now);
                recorded.with_context(|| format!("{} stream s{number}", self.name))?;
            }
            if Instant::now() > deadline {
                bail!("{}: progress to {now} is not reported on stream s{number}", self.name);
            }
        }
        Ok(())
    }
}

async fn call(client: &mut Client, ids: Ids, step: &Step) -> (String, i64) {
    match step.clone() {
        Step::Put(request) => {
            printed(client.kv.put(request).await, |a| (a.header, text::put(&a, &ids)))
        }
        Step::Range(request) => printed(client.kv.range(request.clone()).await, |a| {
            (a.header, range_text(&request, a, &ids))
        }),
        Step::RangeStream(request) => {
            let answer = services::stream_range(client, request).await.map(Response::new);
            printed(answer, |a| (a.header, format!("stream {}", text::range(&a, &ids))))
        }
        Step::Delete(request) => {
            printed(client.kv.delete_range(request).await, |a| (a.header, text::delete(&a, &ids)))
        }
        Step::Txn(request) => printed(client.kv.txn(request.clone()).await, |a| {
            (a.header, txn_text(&request, a, &ids))
        }),
        Step::Compact(request) => {
            printed(client.kv.compact(request).await, |a| (a.header, text::compact(&a, &ids)))
        }
        Step::HashKv(request) => printed(client.maintenance.hash_kv(request).await, |a| {
            (a.header, text::hash_kv(&a, &ids))
        }),
        Step::LeaseGrant(request) => printed(client.lease.lease_grant(request).await, |a| {
            (a.header, text::lease_grant(&a, false, &ids))
        }),
        Step::LeaseRevoke(request) => printed(client.lease.lease_revoke(request).await, |a| {
            (a.header, text::lease_revoke(&a, &ids))
        }),
        Step::LeaseTimeToLive(request) => {
            printed(client.lease.lease_time_to_live(request).await, |mut a| {
                // The servers answer at slightly different times, and a second may end in between.
                if (1..=a.granted_ttl).contains(&a.ttl) {
                    a.ttl = a.granted_ttl;
                }
                (a.header, text::lease_time_to_live(&a, &ids))
            })
        }
        Step::LeaseLeases => printed(client.lease.lease_leases(LeaseLeasesRequest {}).await, |a| {
            (a.header, text::lease_leases(&a, &ids))
        }),
        Step::LeaseKeepAlive { ids: leases } => {
            let answers = client.keep_alive(leases).await;
            let texts = answers.iter().map(|answer| match answer {
                Ok(answer) => text::lease_keep_alive(answer, &ids),
                Err(status) => text::error(status),
            });
            (texts.collect::<Vec<_>>().join("\n"), 0)
        }
        watch => unreachable!("no unary call: {watch}"),
    }
}

fn printed<T>(
    answer: Result<Response<T>, Status>,
    print: impl FnOnce(T) -> (Option<ResponseHeader>, String),
) -> (String, i64) {
    match answer {
        Ok(answer) => {
            let (header, text) = print(answer.into_inner());
            (text, header.map_or(0, |header| header.revision))
        }
        Err(status) => (text::error(&status), 0),
    }
}

/// Runs a command of the golden scripts and returns the response as text: locks, elections, alarms,
/// members, users, downgrades, and method names that no service has.
async fn call_script_command(
    client: &mut Client,
    ids: Ids,
    names: &mut MemberNames,
    line: &str,
) -> Result<String> {
    let tokens = tokens(line)?;
    let (command, rest) = tokens.split_first().context("an empty command")?;
    let command = command.as_text().context("a command")?;
    if let Some(call) = pending_calls::call(client, ids, command, Args::new(rest))? {
        return Ok(call.await);
    }
    if command == "alarm" {
        let request = request::alarm(Args::new(rest), ids.member)?;
        let answer = client.maintenance.alarm(request).await;
        return Ok(answer.map_or_else(|e| text::error(&e), |a| text::alarm(a.get_ref(), &ids)));
    }
    match command {
        "downgrade" => {
            let request = request::downgrade(Args::new(rest))?;
            let answer = client.maintenance.downgrade(request).await;
            Ok(answer.map_or_else(|e| text::error(&e), |a| text::downgrade(a.get_ref(), &ids)))
        }
        "auth" | "user" | "role" => {
            services::run_auth(client.clone(), command, Args::new(rest), &ids).await
        }
        "call" => services::run_call(client, command, Args::new(rest), &ids).await,
        _ => services::run_member(client, ids, names, command, Args::new(rest)).await,
    }
}

/// Returns the revision in a response's header, or 0.
fn revision_in(answer: &str) -> i64 {
    let header = answer.split_once('}').map_or("", |(header, _)| header);
    header.rsplit_once("rev=").and_then(|(_, revision)| revision.parse().ok()).unwrap_or(0)
}

/// Sort targets of a range request.
const KEY: i32 = 0;
const VERSION: i32 = 1;
const CREATE: i32 = 2;
const MOD: i32 = 3;
const VALUE: i32 = 4;

fn range_text(request: &RangeRequest, mut answer: RangeResponse, ids: &Ids) -> String {
    let cut = normalize_order(request, &mut answer);
    format!("{}{cut}", text::range(&answer, ids))
}

fn txn_text(request: &TxnRequest, mut answer: TxnResponse, ids: &Ids) -> String {
    let cuts = normalize_txn(request, &mut answer);
    format!("{}{cuts}", text::txn(&answer, ids))
}

fn normalize_txn(request: &TxnRequest, answer: &mut TxnResponse) -> String {
    let branch = if answer.succeeded { &request.success } else { &request.failure };
    branch
        .iter()
        .zip(&mut answer.responses)
        .map(|(op, answer)| {
            let RequestOp { request: Some(request) } = op else { return String::new() };
            match (request, &mut answer.response) {
                (
                    Request::RequestRange(request),
                    Some(response_op::Response::ResponseRange(answer)),
                ) => normalize_order(request, answer),
                (
                    Request::RequestTxn(request),
                    Some(response_op::Response::ResponseTxn(answer)),
                ) => normalize_txn(request, answer),
                _ => String::new(),
            }
        })
        .collect()
}

/// Sorts pairs with equal sort keys by key, because etcd returns them in any order. If a limit has
/// left some of them out, etcd does not define which ones, so the last group is replaced by its
/// size.
fn normalize_order(request: &RangeRequest, answer: &mut RangeResponse) -> String {
    let target = request.sort_target;
    if target == KEY {
        return String::new();
    }
    let mut pairs: Vec<(KeyValue, proto::EncodedKeyValue)> = Vec::new();
    for encoded in std::mem::take(&mut answer.kvs) {
        let Ok(kv) = encoded.parse() else { return "\nundecodable".to_owned() };
        pairs.push((kv, encoded));
    }
    let same = |a: &KeyValue, b: &KeyValue| match target {
        VERSION => a.version == b.version,
        CREATE => a.create_revision == b.create_revision,
        MOD => a.mod_revision == b.mod_revision,
        // Values are missing here, so any two may have been equal.
        VALUE => request.keys_only || a.value == b.value,
        _ => false,
    };
    let mut groups: Vec<_> =
        pairs.chunk_by(|(a, _), (b, _)| same(a, b)).map(<[_]>::to_vec).collect();
    for group in &mut groups {
        group.sort_by(|(a, _), (b, _)| a.key.cmp(&b.key));
    }
    let mut cut = String::new();
    // Without a sort order, etcd applies the limit before it sorts, so the result is defined. With
    // filters it applies the limit last.
    let filtered = request.min_mod_revision != 0
        || request.max_mod_revision != 0
        || request.min_create_revision != 0
        || request.max_create_revision != 0;
    if answer.more
        && (request.sort_order != 0 || filtered)
        && let Some(last) = groups.pop()
    {
        cut = format!("\n  and {} of equal ones", last.len());
    }
    answer.kvs = groups.into_iter().flatten().map(|(_, encoded)| encoded).collect();
    cut
}
