//! Clients that read lists and append to them, in transactions over several lists: Jepsen's
//! `append` workload, whose histories Elle checks.
//!
//! Each element is appended once, so a read of a list shows the order of the appends. From this a
//! published checker, which does not rely on revisions, finds out whether the history is strictly
//! serializable. The lists are sets as well: an element whose append was acknowledged must not be
//! missing. The lists of earlier rounds must keep their elements.

mod checker;

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, ensure};
use harness::history::data::Moment;
use harness::workload::{
    ClientContext, ClientPool, Connection, Reconnect, WorkloadClient, client_rng, with_timeout,
};
use harness::{Client, Members};
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::{
    Compare, PutRequest, RangeRequest, RangeResponse, RequestOp, ResponseOp, TxnRequest,
    request_op::Request, response_op::Response,
};
use rand::Rng;
use rand::rngs::StdRng;

use super::Workload;
use crate::export::edn::{self, Call};
use checker::{check, lost_elements};

/// Required average; a run with fewer proves too little, and fails.
const TRANSACTIONS_PER_ROUND_MIN: u64 = 30;
const WRITERS: u64 = 8;
/// Number of lists that are in use at the same time. They are replaced by new ones after
/// [`ELEMENTS_PER_LIST_SET`] elements.
const LISTS: u64 = 3;
const ELEMENTS_PER_LIST_SET: u64 = 300;
const STEPS_MAX: usize = 4;

/// The elements of each list, separated by spaces.
type ListTexts = BTreeMap<u64, String>;

/// History of the workload.
#[derive(Default)]
pub struct AppendHistory {
    /// Last element that was assigned. Each round raises it to a multiple of
    /// [`ELEMENTS_PER_LIST_SET`].
    elements: u64,
    pub(crate) applied: u64,
    /// Transactions that were not applied, because another client had appended first.
    pub(crate) conflicts: u64,
    pub(crate) unanswered: u64,
    calls: Vec<Call>,
    /// All lists at the end of the last round.
    earlier_lists: ListTexts,
    /// History of the last round, in Jepsen's format.
    pub(crate) edn_text: String,
}

impl AppendHistory {
    fn record_call(&mut self, call: Call) {
        *match call.completion {
            "ok" => &mut self.applied,
            "fail" => &mut self.conflicts,
            _ => &mut self.unanswered,
        } += 1;
        self.calls.push(call);
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MicroOperation {
    Append { list: u64, element: u64 },
    Read { list: u64 },
}

/// A list as it was read.
#[derive(Clone, Debug, Default)]
struct List {
    text: String,
    modified: i64,
}

/// The workload in a round.
pub struct AppendWorkload {
    /// First list of this round.
    first: u64,
}

type AppendContext = ClientContext<AppendHistory>;

impl Workload for AppendWorkload {
    const COMMAND: &'static str = "append";
    type History = AppendHistory;

    fn serialize(history: &AppendHistory) -> Result<String> {
        Ok(history.edn_text.clone())
    }

    fn start(clients: &mut ClientPool<AppendHistory>, seed: u64) -> Self {
        // New lists make the history of a round independent of earlier rounds.
        let first = {
            let mut history = clients.context().history();
            history.elements = history.elements.next_multiple_of(ELEMENTS_PER_LIST_SET);
            lists_of(history.elements).start
        };
        for number in 0..WRITERS {
            let writer =
                Writer { context: clients.context().clone(), rng: client_rng(seed, number) };
            clients.start(number as usize, Reconnect::ToNextMember, writer);
        }
        Self { first }
    }

    async fn check(self, cluster: &impl Members, context: &AppendContext) -> Result<Vec<String>> {
        let lists = self.first..lists_of(context.history().elements).end;
        let last = cluster.wait("a read of all lists", async || {
            let mut client = cluster.any_client().await.ok()?;
            read_all(&mut client, lists.clone()).await.ok()
        });
        let (last, texts) = last.await?;
        let mut history = context.history();
        let mut calls = std::mem::take(&mut history.calls);
        calls.push(last);
        calls.sort_by_key(|call| call.sent);
        history.edn_text = edn::render(&calls);
        let mut problems = check(&history.edn_text);
        problems.extend(lost_elements(&history.earlier_lists, &texts));
        history.earlier_lists = texts;
        Ok(problems)
    }

    fn summarize(history: &AppendHistory, rounds: u64) -> Result<String> {
        let AppendHistory { applied, conflicts, unanswered, .. } = history;
        ensure!(
            *applied >= rounds * TRANSACTIONS_PER_ROUND_MIN,
            "only {applied} transactions in {rounds} rounds: too few for a result"
        );
        Ok(format!(
            "{applied} transactions, {conflicts} came too late, {unanswered} without an answer"
        ))
    }
}

/// Returns the lists that are in use when an element is assigned.
fn lists_of(element: u64) -> std::ops::Range<u64> {
    let first = element / ELEMENTS_PER_LIST_SET * LISTS;
    first..first + LISTS
}

struct Writer {
    context: AppendContext,
    rng: StdRng,
}

impl WorkloadClient for Writer {
    /// Runs a transaction.
    async fn invoke(&mut self, client: &mut Connection) -> Result<()> {
        let steps = self.draw();
        let before = read_appended(client, &steps).await?;
        let request = request(&steps, &before);
        let sent = Moment::now();
        let answer = with_timeout(client.kv.txn(request)).await;
        let invoked_value = render(&steps, &[]);
        let (completion, completed_value) = match &answer {
            Ok(answer) if answer.get_ref().succeeded => {
                ("ok", render(&steps, &answer.get_ref().responses))
            }
            Ok(_) => ("fail", invoked_value.clone()),
            Err(_) => ("info", invoked_value.clone()),
        };
        let ended = Some(Moment::now());
        self.context.history().record_call(Call {
            sent,
            ended,
            completion,
            function: "txn",
            invoked_value,
            completed_value,
        });
        answer.map(drop)
    }
}

impl Writer {
    fn draw(&mut self) -> Vec<MicroOperation> {
        let count = self.rng.random_range(1..=STEPS_MAX);
        let mut appended = BTreeSet::new();
        let mut history = self.context.history();
        let lists = lists_of(history.elements);
        let draw = |_| {
            let list = self.rng.random_range(lists.clone());
            // A transaction may put a key only once.
            if self.rng.random_bool(0.5) || !appended.insert(list) {
                return MicroOperation::Read { list };
            }
            history.elements += 1;
            MicroOperation::Append { list, element: history.elements }
        };
        (0..count).map(draw).collect()
    }
}

fn key(list: u64) -> Vec<u8> {
    format!("lists/{list:08}").into()
}

fn range(list: u64) -> Request {
    Request::RequestRange(RangeRequest { key: key(list), ..RangeRequest::default() })
}

/// Reads the lists that the steps append to.
async fn read_appended(
    client: &mut Client,
    steps: &[MicroOperation],
) -> Result<BTreeMap<u64, List>> {
    let appended = steps.iter().filter_map(|step| match step {
        MicroOperation::Append { list, .. } => Some(*list),
        MicroOperation::Read { .. } => None,
    });
    let mut before = BTreeMap::new();
    for list in appended {
        let request = RangeRequest { key: key(list), ..RangeRequest::default() };
        let answer = with_timeout(client.kv.range(request)).await?;
        before.insert(list, list_in(answer.get_ref()));
    }
    Ok(before)
}

/// Returns the list in an answer, whatever it contains: the checker finds elements that no client
/// appended.
fn list_in(answer: &RangeResponse) -> List {
    let Some(kv) = answer.kvs.first() else { return List::default() };
    let Ok(kv) = kv.parse() else { return List { text: "garbled".to_owned(), modified: 0 } };
    List { text: String::from_utf8_lossy(&kv.value).into_owned(), modified: kv.mod_revision }
}

/// Builds a transaction of all steps in order. It is applied only if no other client has appended
/// to these lists since they were read.
fn request(steps: &[MicroOperation], before: &BTreeMap<u64, List>) -> TxnRequest {
    let compare = before.iter().map(|(list, found)| Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Mod.into(),
        key: key(*list),
        target_union: Some(TargetUnion::ModRevision(found.modified)),
        ..Compare::default()
    });
    let operation = |step: &MicroOperation| RequestOp {
        request: Some(match *step {
            MicroOperation::Read { list } => range(list),
            MicroOperation::Append { list, element } => {
                let value = format!("{} {element}", before[&list].text).trim_start().into();
                Request::RequestPut(PutRequest { key: key(list), value, ..PutRequest::default() })
            }
        }),
    };
    TxnRequest {
        compare: compare.collect(),
        success: steps.iter().map(operation).collect(),
        ..TxnRequest::default()
    }
}

/// Returns the steps in Jepsen's format. Without answers, the values of reads are `nil`.
fn render(steps: &[MicroOperation], answers: &[ResponseOp]) -> String {
    let text = |(place, step): (usize, &MicroOperation)| match (
        step,
        answers.get(place).map(|answer| &answer.response),
    ) {
        (MicroOperation::Append { list, element }, _) => format!("[:append {list} {element}]"),
        (MicroOperation::Read { list }, None) => format!("[:r {list} nil]"),
        (MicroOperation::Read { list }, Some(Some(Response::ResponseRange(answer)))) => {
            format!("[:r {list} [{}]]", list_in(answer).text)
        }
        (MicroOperation::Read { list }, Some(_)) => format!("[:r {list} [garbled]]"),
    };
    let texts: Vec<String> = steps.iter().enumerate().map(text).collect();
    format!("[{}]", texts.join(" "))
}

/// Reads the lists of all rounds at one revision. The call has only `lists`.
async fn read_all(client: &mut Client, lists: std::ops::Range<u64>) -> Result<(Call, ListTexts)> {
    let (key, range_end) = (key(0), key(lists.end));
    let request = RangeRequest { key, range_end, ..RangeRequest::default() };
    let sent = Moment::now();
    let answer = with_timeout(client.kv.range(request)).await?.into_inner();
    let mut texts = ListTexts::new();
    for kv in &answer.kvs {
        let kv = kv.parse()?;
        let name = std::str::from_utf8(&kv.key)?.strip_prefix("lists/").context("a list's key")?;
        texts.insert(name.parse()?, std::str::from_utf8(&kv.value)?.to_owned());
    }
    let read = |list: u64, text: &str| format!("[:r {list} {text}]");
    let invoked_value: Vec<String> = lists.clone().map(|list| read(list, "nil")).collect();
    let text = |list| format!("[{}]", texts.get(&list).map_or("", String::as_str));
    let found: Vec<String> = lists.map(|list| read(list, &text(list))).collect();
    let [invoked_value, completed_value] =
        [invoked_value, found].map(|steps| format!("[{}]", steps.join(" ")));
    let (ended, completion, function) = (Some(Moment::now()), "ok", "txn");
    Ok((Call { sent, ended, completion, function, invoked_value, completed_value }, texts))
}
