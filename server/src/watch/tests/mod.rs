//! Tests of the hub: random histories, streams and readers against the model of a store. Every
//! watcher sees exactly its events.
//!
//! Tasks are polled only when they were woken, so a lost wake-up shows as a missing event.

mod early_progress;
mod large_revisions;
mod many_watchers;
pub(crate) mod model;

use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use proptest::prelude::*;
use proptest::sample::Index;
use proto::etcdserverpb::watch_create_request::FilterType;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use proto::mvccpb::Event;
use store::mvcc::ChangeEvent;
use tokio::runtime::{Builder, Runtime};
use tokio::time::timeout;

use self::model::{Change, Model};
use super::hub::WATCH_DISK_READS_MAX;
use crate::watch::stream::RoundKind;
use crate::watch::watcher::WatchOptions;
use crate::watch::{HistorySource, Hub, Lane, Limits, Stats, Subscription};

/// Small enough that queues fill, the ring displaces runs, and catching up takes several batches.
const LIMITS: Limits = Limits {
    ring_bytes: 2500,
    held_ring_bytes: 4000,
    response_bytes: 500,
    ring_scan_events: 4,
    queue_responses: 3,
    queue_bytes: 2000,
    batch_revisions: 4,
    batch_bytes: 900,
    previous_bytes: 5000,
    lane_bytes: 4000,
    crowded_bytes: 400,
    step_revisions: 2,
    step_bytes: 300,
    progress_interval: Duration::from_secs(3600),
    early_progress_time: Some(Duration::from_secs(3600)),
    early_progress_pause: Duration::from_millis(1),
};

#[derive(Clone, Debug)]
enum Op {
    /// Applies a run of transactions, which is not published yet.
    Apply(Vec<Vec<Change>>),
    Publish,
    /// A snapshot is installed: what was applied is never published.
    Jump,
    Compact(Index),
    /// Polls the lane's task, if it was woken.
    Advance,
    /// Completes the pending reads from the disk.
    FinishReads,
    Open,
    Create(Index, WatchCreateRequest, Start),
    Cancel(Index, i64),
    Progress(Index),
    Round(Index, RoundKind),
    /// The client reads responses.
    Read(Index, usize),
    Drop(Index),
}

#[derive(Clone, Debug)]
enum Start {
    Now,
    Anywhere(Index),
    Future(i64),
    Negative,
}

fn key() -> impl Strategy<Value = String> {
    "[ab]{1,2}"
}

fn change() -> impl Strategy<Value = Change> {
    (key(), prop::option::weighted(0.7, "[xy]{1,40}"))
}

fn create() -> impl Strategy<Value = WatchCreateRequest> {
    let end = prop_oneof![Just(String::new()), Just("\0".into()), key()];
    let filters = prop::collection::vec(0..2, 0..2);
    (key(), end, filters, any::<[bool; 2]>(), prop_oneof![Just(0), 0..4i64]).prop_map(
        |(key, end, filters, [prev_kv, progress_notify], watch_id)| WatchCreateRequest {
            key: key.into(),
            range_end: end.into(),
            filters,
            prev_kv,
            progress_notify,
            watch_id,
            ..Default::default()
        },
    )
}

fn start() -> impl Strategy<Value = Start> {
    prop_oneof![
        3 => Just(Start::Now),
        4 => any::<Index>().prop_map(Start::Anywhere),
        1 => (1..6i64).prop_map(Start::Future),
        1 => Just(Start::Negative),
    ]
}

fn op() -> impl Strategy<Value = Op> {
    let txn = || prop::collection::vec(change(), 1..4);
    let stream = any::<Index>;
    prop_oneof![
        10 => prop::collection::vec(txn(), 1..6).prop_map(Op::Apply),
        8 => Just(Op::Publish),
        1 => Just(Op::Jump),
        2 => any::<Index>().prop_map(Op::Compact),
        8 => Just(Op::Advance),
        5 => Just(Op::FinishReads),
        2 => Just(Op::Open),
        6 => (stream(), create(), start()).prop_map(|(at, create, start)| Op::Create(at, create, start)),
        2 => (stream(), 0..5i64).prop_map(|(at, id)| Op::Cancel(at, id)),
        3 => stream().prop_map(Op::Progress),
        2 => stream().prop_map(|at| Op::Round(at, RoundKind::Periodic)),
        2 => stream().prop_map(|at| Op::Round(at, RoundKind::Early)),
        10 => (stream(), 1..8usize).prop_map(|(at, count)| Op::Read(at, count)),
        1 => stream().prop_map(Op::Drop),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..Default::default() })]
    #[test]
    fn every_watcher_receives_exactly_its_events(ops in prop::collection::vec(op(), 1..150)) {
        World::test(|world| {
            ops.into_iter().for_each(|op| world.run(op));
            world.finish();
        });
    }
}

/// True if the task was woken, and may be polled.
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::SeqCst);
    }
}

impl Woken {
    fn new() -> Arc<Self> {
        Arc::new(Self(AtomicBool::new(true)))
    }

    fn take(&self) -> bool {
        self.0.swap(false, Ordering::SeqCst)
    }
}

struct World {
    /// Runs only the tasks that read from the disk, and only in [`World::finish_reads`].
    runtime: Runtime,
    model: Arc<Model>,
    hub: Arc<Hub>,
    lane: Arc<Lane>,
    task: Pin<Box<dyn Future<Output = ()>>>,
    task_woken: Arc<Woken>,
    clients: Vec<Client>,
    published: i64,
}

impl World {
    fn new(limits: Limits) -> Self {
        let model = Arc::new(Model::default());
        let hub = Hub::new(model.clone(), limits, Box::new(|fatal| panic!("{fatal}")));
        let lane = Lane::new(&hub);
        let task = Box::pin(lane.clone().run());
        let clients = Vec::new();
        let runtime = Builder::new_current_thread().enable_time().build();
        let runtime = runtime.unwrap();
        Self { runtime, model, hub, lane, task, task_woken: Woken::new(), clients, published: 1 }
    }

    fn test(test: impl FnOnce(&mut Self)) {
        Self::test_with(LIMITS, test);
    }

    fn test_with(limits: Limits, test: impl FnOnce(&mut Self)) {
        let mut world = Self::new(limits);
        let runtime = world.runtime.handle().clone();
        let _context = runtime.enter();
        test(&mut world);
    }

    /// Applies, publishes and matches a put.
    fn put(&mut self, key: &str) {
        self.model.apply(&[(key.into(), Some("x".into()))]);
        self.publish();
        self.advance();
    }

    fn run(&mut self, op: Op) {
        match op {
            Op::Apply(run) => run.iter().for_each(|txn| drop(self.model.apply(txn))),
            Op::Publish => self.publish(),
            Op::Jump => {
                self.published = self.model.revision();
                self.hub.reset_to_revision(self.published);
            }
            Op::Compact(at) => {
                let from = self.model.compacted().max(1);
                let revisions = (self.model.revision() - from) as usize;
                if revisions > 0 {
                    self.model.compact(from + 1 + at.index(revisions) as i64);
                }
            }
            Op::Advance => self.advance(),
            Op::FinishReads => self.finish_reads(),
            Op::Open => self.clients.push(Client::new(&self.lane)),
            Op::Create(at, mut request, start) => {
                let revision = self.model.revision();
                request.start_revision = match start {
                    Start::Now => 0,
                    Start::Anywhere(at) => 1 + at.index(revision as usize) as i64,
                    Start::Future(by) => revision + by,
                    Start::Negative => -1,
                };
                self.with(at, |client, model| client.create(model, request));
            }
            Op::Cancel(at, id) => self.with(at, |client, _| client.cancel(id)),
            Op::Progress(at) => self.with(at, |client, _| client.progress()),
            Op::Round(at, kind) => {
                let lane = self.lane.clone();
                self.with(at, |client, _| {
                    lane.state().begin_round(client.subscription.stream(), kind)
                });
            }
            Op::Read(at, count) => self.with(at, |client, model| client.read(model, count)),
            Op::Drop(at) => {
                if !self.clients.is_empty() {
                    self.clients.swap_remove(at.index(self.clients.len()));
                }
            }
        }
    }

    fn with(&mut self, at: Index, act: impl FnOnce(&mut Client, &Model)) {
        if !self.clients.is_empty() {
            let at = at.index(self.clients.len());
            act(&mut self.clients[at], &self.model);
        }
    }

    fn publish(&mut self) {
        let mut run = self.model.all();
        run.retain(|revision| revision.main > self.published);
        self.published = self.model.revision();
        self.hub.publish(run);
    }

    fn advance(&mut self) {
        if self.task_woken.take() {
            let waker = Waker::from(self.task_woken.clone());
            let poll = self.task.as_mut().poll(&mut Context::from_waker(&waker));
            assert!(poll.is_pending(), "the lane runs until the hub closes");
        }
    }

    fn finish_reads(&self) {
        self.runtime.block_on(async {
            while self.runtime.metrics().num_alive_tasks() > 0 {
                tokio::task::yield_now().await;
            }
        });
    }

    /// All clients read everything, and must then have received all their events.
    fn finish(&mut self) {
        self.publish();
        self.settle();
        let revision = self.model.revision();
        for client in &mut self.clients {
            assert!(client.answers.is_empty(), "unanswered: {:?}", client.answers);
            for expected in client.watchers.values() {
                let missed = expected.wanted(&self.model, revision);
                assert!(missed.is_empty(), "{expected:?} missed {missed:?}");
            }
            client.progress_revision = None;
            client.progress();
            client.read(&self.model, usize::MAX);
            let all_started =
                client.watchers.values().all(|watcher| watcher.options.start <= revision);
            let expected = (!client.watchers.is_empty() && all_started).then_some(revision);
            assert_eq!(
                client.progress_revision, expected,
                "progress is sent when all watchers have started and are synced"
            );
        }
        let watchers = self.clients.iter().map(|client| client.watchers.len()).sum();
        let stats = self.hub.stats();
        assert_eq!(
            stats,
            Stats { streams: self.clients.len(), watchers, lagging: 0, events: stats.events }
        );
        self.clients.clear();
        assert_eq!(self.hub.stats(), Stats { events: stats.events, ..Default::default() });
        assert_eq!(self.lane.state().held_bytes, 0);
    }

    fn settle(&mut self) {
        self.finish_reads();
        while self.is_any_task_woken() {
            self.advance();
            for client in &mut self.clients {
                client.read(&self.model, usize::MAX);
            }
            self.finish_reads();
        }
    }

    fn is_any_task_woken(&self) -> bool {
        let clients = self.clients.iter().map(|client| &client.woken);
        clients.chain([&self.task_woken]).any(|woken| woken.0.load(Ordering::SeqCst))
    }
}

/// A stream and its expected responses.
struct Client {
    subscription: Subscription,
    woken: Arc<Woken>,
    /// Watch IDs that the server has in use.
    ids: Vec<i64>,
    next_id: i64,
    /// Expected answers to requests, in order. Other responses may come between.
    answers: VecDeque<(WatchResponse, Option<Expected>)>,
    watchers: BTreeMap<i64, Expected>,
    /// Revision of the last progress notification for all watchers.
    progress_revision: Option<i64>,
    /// Watch ID and revision of the notifications for single watchers.
    notified: Vec<(i64, i64)>,
}

/// A created watcher that has received everything before `next`.
#[derive(Debug)]
struct Expected {
    options: WatchOptions,
    next: i64,
}

impl Expected {
    /// Returns the wanted changes up to a revision that were not received yet.
    fn wanted(&self, model: &Model, last: i64) -> Vec<(i64, ChangeEvent)> {
        let mut wanted = Vec::new();
        for revision in model.all() {
            if (self.next..=last).contains(&revision.main) {
                let changes = revision.events.iter().filter(|change| {
                    self.options.wants(change.kind) && self.options.span.contains(change.key())
                });
                wanted.extend(changes.map(|change| (revision.main, change.clone())));
            }
        }
        wanted
    }
}

impl Client {
    fn new(lane: &Arc<Lane>) -> Self {
        Self {
            subscription: Subscription::new(lane),
            woken: Woken::new(),
            ids: Vec::new(),
            next_id: 0,
            answers: VecDeque::new(),
            watchers: BTreeMap::new(),
            progress_revision: None,
            notified: Vec::new(),
        }
    }

    fn request(&mut self, request: RequestUnion) {
        self.subscription.handle(WatchRequest { request_union: Some(request) });
        // A request that arrives wakes the task that polls the stream.
        self.woken.0.store(true, Ordering::SeqCst);
    }

    fn create(&mut self, model: &Model, request: WatchCreateRequest) {
        let revision = model.revision();
        let options = WatchOptions::new(request.clone());
        let refused = if request.start_revision < 0 {
            Some("etcdserver: mvcc: required revision has been compacted")
        } else if options.is_none() {
            Some("mvcc: watcher range is empty")
        } else if request.watch_id != 0 && self.ids.contains(&request.watch_id) {
            Some("mvcc: duplicate watch ID provided on the WatchStream")
        } else {
            None
        };
        let mut answer = WatchResponse { watch_id: -1, created: true, ..Default::default() };
        answer.header.get_or_insert_default().revision = revision;
        let mut expected = None;
        if let Some(reason) = refused {
            answer.canceled = true;
            answer.cancel_reason = reason.into();
        } else {
            answer.watch_id = self.id(request.watch_id);
            self.ids.push(answer.watch_id);
            let next =
                if request.start_revision == 0 { revision + 1 } else { request.start_revision };
            expected = options.map(|options| Expected { options, next });
        }
        self.answers.push_back((answer, expected));
        self.request(RequestUnion::CreateRequest(request));
    }

    fn id(&mut self, wanted: i64) -> i64 {
        if wanted != 0 {
            return wanted;
        }
        while self.ids.contains(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        self.next_id - 1
    }

    fn cancel(&mut self, watch_id: i64) {
        if self.ids.contains(&watch_id) {
            self.ids.retain(|id| *id != watch_id);
            let answer = WatchResponse { watch_id, canceled: true, ..Default::default() };
            self.answers.push_back((answer, None));
        }
        self.request(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }));
    }

    fn progress(&mut self) {
        self.request(RequestUnion::ProgressRequest(WatchProgressRequest {}));
    }

    fn read(&mut self, model: &Model, responses: usize) {
        for _ in 0..responses {
            if !self.woken.take() {
                return;
            }
            let waker = Waker::from(self.woken.clone());
            match self.subscription.poll_response(&mut Context::from_waker(&waker)) {
                Poll::Ready(outgoing) => {
                    let outgoing = outgoing.expect("the hub is not closed");
                    self.receive(model, outgoing.response);
                    self.woken.0.store(true, Ordering::SeqCst);
                }
                Poll::Pending => {}
            }
        }
    }

    fn receive(&mut self, model: &Model, mut response: WatchResponse) {
        let revision = response.header.unwrap().revision;
        if response.compact_revision != 0 {
            self.receive_compacted(model, &response);
        } else if response.created || response.canceled {
            let (answer, expected) = self.answers.pop_front().expect("an answer to a request");
            if !response.created {
                assert!(revision <= model.revision());
                self.watchers.remove(&response.watch_id);
                response.header = None;
            }
            assert_eq!(response, answer);
            if let Some(expected) = expected {
                let existing = self.watchers.insert(response.watch_id, expected);
                assert!(existing.is_none());
            }
        } else if response.events.is_empty() {
            self.receive_progress(model, response.watch_id, revision);
        } else {
            let watcher = self.watchers.get_mut(&response.watch_id).expect("after it was created");
            watcher.receive(model, revision, &response.events);
        }
    }

    fn receive_compacted(&mut self, model: &Model, response: &WatchResponse) {
        let watcher = self.watchers.remove(&response.watch_id).expect("after it was created");
        let expected = WatchResponse {
            header: Some(Default::default()),
            watch_id: response.watch_id,
            canceled: true,
            compact_revision: model.compacted(),
            ..Default::default()
        };
        assert_eq!(*response, expected);
        assert!(watcher.next < model.compacted(), "{watcher:?} needs no compacted revision");
    }

    fn receive_progress(&mut self, model: &Model, watch_id: i64, revision: i64) {
        let concerned = |id: &i64| watch_id == -1 || *id == watch_id;
        let mut any = false;
        for (_, watcher) in self.watchers.iter_mut().filter(|(id, _)| concerned(id)) {
            any = true;
            assert!(watch_id == -1 || watcher.options.progress);
            assert!(watcher.options.start <= revision, "{watcher:?} has not started at {revision}");
            let missed = watcher.wanted(model, revision);
            assert!(
                missed.is_empty(),
                "{watcher:?} got progress for {revision}, but missed {missed:?}"
            );
            assert!(watcher.next <= revision + 1, "{watcher:?} goes back to {revision}");
            watcher.next = revision + 1;
        }
        assert!(any);
        if watch_id == -1 {
            self.progress_revision = Some(revision);
        } else {
            self.notified.push((watch_id, revision));
        }
    }
}

impl Expected {
    fn receive(&mut self, model: &Model, revision: i64, events: &[Event]) {
        let mod_revision = |event: &Event| event.kv.as_ref().unwrap().parse().unwrap().mod_revision;
        let last = mod_revision(events.last().unwrap());
        assert!(last <= revision && revision <= model.revision());
        let bytes: usize = events.iter().map(crate::watch::event_bytes).sum();
        assert!(
            bytes <= LIMITS.response_bytes || mod_revision(&events[0]) == last,
            "{bytes} bytes"
        );
        // All events of the last revision must be there too: a revision is never split.
        let wanted = self.wanted(model, last);
        assert_eq!(events.len(), wanted.len(), "{self:?} got {events:?}, not {wanted:?}");
        for (event, (main, change)) in events.iter().zip(wanted) {
            assert_eq!(event.r#type, change.kind as i32);
            assert_eq!(event.kv.as_ref(), Some(&change.kv));
            let previous = change.previous.filter(|_| self.options.prev_kv);
            let previous = previous.map(|at| model.stored_row(at));
            // The value may have been read before it was compacted.
            if event.prev_kv.is_some() || main > model.compacted() {
                assert_eq!(event.prev_kv, previous, "{self:?} at {main}");
            }
        }
        self.next = last + 1;
    }
}

#[test]
fn closing_a_stream_removes_its_lagging_watchers() {
    let mut world = World::new(LIMITS);
    let all = WatchCreateRequest { key: "a".into(), range_end: "\0".into(), ..Default::default() };
    world.run(Op::Open);
    world.run(Op::Open);
    let (mut ends, mut stays) = (world.clients.remove(0), world.clients.remove(0));
    for client in [&mut ends, &mut stays] {
        // Twice as many watchers as the queue can hold responses, so that half of them will lag.
        for _ in 0..2 * LIMITS.queue_responses {
            client.create(&world.model, all.clone());
            client.read(&world.model, usize::MAX);
        }
    }
    let change = vec![vec![("a".into(), Some("x".into()))]];
    world.run(Op::Apply(change));
    world.run(Op::Publish);
    world.advance();
    let before = world.hub.stats();
    let watchers = 2 * LIMITS.queue_responses;
    assert_eq!((before.streams, before.watchers), (2, 2 * watchers));
    assert_eq!(before.lagging, 2 * (watchers - LIMITS.queue_responses));

    drop(ends);
    let after = world.hub.stats();
    assert_eq!((after.streams, after.watchers), (1, watchers));
    assert_eq!(after.lagging, watchers - LIMITS.queue_responses);
    assert_eq!(world.lane.state().watchers.len(), watchers);
    // The other stream has lost no events.
    world.clients.push(stays);
    world.finish();
}

/// Returns a client whose watcher 0 lags, because the value before its event at revision 4 is on the disk.
fn waiting_for_previous_value(world: &mut World) -> Client {
    world.put("a");
    world.put("a");
    let mut client = Client::new(&world.lane);
    let request = WatchCreateRequest { key: "a".into(), prev_kv: true, ..Default::default() };
    client.create(&world.model, request);
    world.put("a");
    assert_eq!(world.hub.stats().lagging, 1);
    client
}

#[test]
fn only_its_watcher_and_the_progress_wait_for_a_previous_value_on_the_disk() {
    World::test(|world| {
        let mut client = waiting_for_previous_value(world);
        client.progress();
        client.create(&world.model, WatchCreateRequest { key: "b".into(), ..Default::default() });
        client.read(&world.model, usize::MAX);
        world.put("b");
        client.read(&world.model, usize::MAX);
        assert_eq!((client.watchers[&0].next, client.progress_revision), (4, None));
        assert_eq!(client.watchers[&1].next, 6, "the other watcher does not wait");

        world.clients.push(client);
        world.settle();
        assert_eq!(world.clients[0].progress_revision, Some(5));
    });
}

#[test]
fn a_compaction_does_not_cancel_a_watcher_that_waits_for_a_previous_value() {
    World::test(|world| {
        let client = waiting_for_previous_value(world);
        world.put("a");
        world.put("a");
        world.model.compact(6);
        world.clients.push(client);
        world.settle();
        assert_eq!(world.clients[0].watchers.get(&0).map(|watcher| watcher.next), Some(7));
    });
}

#[test]
fn a_compaction_does_not_cancel_a_watcher_that_was_current() {
    World::test(|world| {
        let mut client = Client::new(&world.lane);
        client.create(&world.model, WatchCreateRequest { key: "a".into(), ..Default::default() });
        client.read(&world.model, usize::MAX);
        // The first revision alone is larger than the ring, and the others fill the queue.
        let value = "v".repeat(2 * LIMITS.ring_bytes);
        world.run(Op::Apply(vec![vec![("a".into(), Some(value))]]));
        (0..2 * LIMITS.queue_responses).for_each(|_| world.put("a"));
        world.model.compact(world.model.revision());
        world.clients.push(client);
        world.publish();
        world.settle();
        assert_eq!(world.clients[0].watchers.len(), 1);
        world.finish();
    });
}

#[test]
fn a_previous_value_is_read_while_all_threads_for_history_wait() {
    World::test(|world| {
        let (resume, stalled): (Vec<_>, Vec<_>) =
            (0..WATCH_DISK_READS_MAX).map(|_| std::sync::mpsc::channel::<()>()).unzip();
        for stalled in stalled {
            world.runtime.spawn(world.hub.history_threads.clone().run(move || stalled.recv()));
        }
        let mut client = waiting_for_previous_value(world);
        let received = async {
            while client.watchers.get(&0).is_none_or(|watcher| watcher.next == 4) {
                tokio::time::sleep(Duration::from_millis(1)).await;
                client.read(&world.model, usize::MAX);
            }
        };
        let received = world.runtime.block_on(timeout(Duration::from_secs(60), received));
        drop(resume);
        received.expect("the watcher does not wait for these threads");
    });
}

#[test]
fn a_request_for_the_progress_waits_for_room_in_the_queue() {
    World::test(|world| {
        let mut client = Client::new(&world.lane);
        for _ in 0..LIMITS.queue_responses {
            client
                .create(&world.model, WatchCreateRequest { key: "a".into(), ..Default::default() });
        }
        client.progress();
        client.read(&world.model, usize::MAX);
        assert_eq!(client.progress_revision, Some(1));
    });
}

#[test]
fn unknown_watch_filters_are_ignored() {
    let filters = vec![FilterType::Noput as i32, 77];
    let options = WatchOptions::new(WatchCreateRequest { filters, ..Default::default() }).unwrap();
    assert!(!options.puts && options.deletes);
}
