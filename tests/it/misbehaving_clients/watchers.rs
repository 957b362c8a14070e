//! Many watchers, with keys as long as a request permits.

use std::time::{Duration, Instant};

use harness::Client;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    PutRequest, WatchCancelRequest, WatchCreateRequest, WatchRequest, WatchResponse,
};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Code, Status, Streaming};

use super::{AttackedMember, WAIT_TIMEOUT};

const CONNECTIONS: usize = 10;
const STREAMS: usize = 80;
const WATCHERS: usize = 2;
const KEY_BYTES: usize = 700_000;
const TOO_MANY: &str = "etcdserver: too many requests";

/// A watch stream.
struct WatchStream {
    requests: mpsc::UnboundedSender<WatchRequest>,
    answers: Streaming<WatchResponse>,
}

impl WatchStream {
    async fn open(client: &mut Client) -> Result<WatchStream, Status> {
        let (requests, stream) = mpsc::unbounded_channel();
        let answers = client.watch.watch(UnboundedReceiverStream::new(stream)).await?.into_inner();
        Ok(WatchStream { requests, answers })
    }

    /// Returns the next response, which must arrive in time.
    async fn receive(&mut self) -> Result<WatchResponse, Status> {
        let answer = timeout(WAIT_TIMEOUT, self.answers.message())
            .await
            .expect("a response arrives in time");
        answer.map(|answer| answer.expect("the stream continues"))
    }

    async fn create(&mut self, key: Vec<u8>, end: Vec<u8>) -> Result<WatchResponse, Status> {
        let create = WatchCreateRequest { key, range_end: end, ..Default::default() };
        let request_union = Some(RequestUnion::CreateRequest(create));
        // If the stream has ended, [`Self::receive`] returns the error.
        let _ = self.requests.send(WatchRequest { request_union });
        self.receive().await
    }

    async fn create_long(&mut self) -> Result<WatchResponse, Status> {
        self.create(vec![b'w'; KEY_BYTES], vec![b'x'; KEY_BYTES]).await
    }
}

/// Results of a flood: created watchers, refused watchers, and streams that the server has ended.
#[derive(Debug, Default)]
struct FloodCounts {
    created: usize,
    refused: usize,
    ended: usize,
}

impl FloodCounts {
    fn count(&mut self, answer: Result<WatchResponse, Status>) {
        match answer {
            Ok(answer) if !answer.canceled => self.created += 1,
            Ok(answer) => {
                assert!(answer.created && answer.watch_id == -1, "{answer:?}");
                assert_eq!(answer.cancel_reason, TOO_MANY);
                self.refused += 1;
            }
            Err(status) => {
                assert_eq!((status.code(), status.message()), (Code::ResourceExhausted, TOO_MANY));
                self.ended += 1;
            }
        }
    }
}

/// Opens many streams on one connection, and creates watchers on each.
async fn flood(endpoint: String) -> (Vec<WatchStream>, FloodCounts) {
    let mut client = Client::connect(&endpoint).await.unwrap();
    let (mut open, mut counts) = (Vec::new(), FloodCounts::default());
    for _ in 0..STREAMS {
        let mut watches = WatchStream::open(&mut client).await.unwrap();
        for _ in 0..WATCHERS {
            let answer = watches.create_long().await;
            let has_ended = answer.is_err();
            counts.count(answer);
            if has_ended {
                break;
            }
        }
        open.push(watches);
    }
    (open, counts)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn watchers_with_long_keys() {
    let member = AttackedMember::start(&[]);
    let mut client = Client::connect(&member.node.endpoint()).await.unwrap();
    let mut ordinary = WatchStream::open(&mut client).await.unwrap();
    assert!(!ordinary.create(b"other".to_vec(), vec![]).await.unwrap().canceled);

    let mut floods = JoinSet::new();
    for _ in 0..CONNECTIONS {
        floods.spawn(flood(member.node.endpoint()));
    }
    member.check_serves_others().await;
    let mut open = Vec::new();
    for (streams, counts) in floods.join_all().await {
        println!("{counts:?}");
        assert!(
            counts.refused + counts.ended > 0,
            "no stream of the connection was refused or ended: {counts:?}"
        );
        open.extend(streams);
    }

    // A watcher that was created before the flood still gets its events.
    member.check_serves_others().await;
    for _ in 0..2 {
        assert_eq!(ordinary.receive().await.unwrap().events.len(), 1);
    }

    drop(open);
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        let mut watches = WatchStream::open(&mut client).await.unwrap();
        if watches.create_long().await.is_ok_and(|answer| !answer.canceled) {
            break;
        }
        assert!(Instant::now() < deadline, "the memory is never released");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    drop((ordinary, client));
    member.check_recovery("watchers with long keys").await;
}

/// A stream on which a watcher was refused continues with its other watchers, and accepts a new one
/// when there is memory.
#[tokio::test]
async fn a_stream_continues_after_a_refused_watcher() {
    let member = AttackedMember::start(&[]);
    let mut client = Client::connect(&member.node.endpoint()).await.unwrap();
    let mut watches = WatchStream::open(&mut client).await.unwrap();
    assert_eq!(watches.create(b"other".to_vec(), vec![]).await.unwrap().watch_id, 0);
    let mut ids = Vec::new();
    let refused = loop {
        let answer = watches.create_long().await.unwrap();
        if answer.canceled {
            break answer;
        }
        ids.push(answer.watch_id);
    };
    assert_eq!((refused.created, refused.watch_id), (true, -1));
    assert_eq!(refused.cancel_reason, TOO_MANY);
    println!("{} watchers of {} bytes", ids.len(), 2 * KEY_BYTES);

    let put = PutRequest { key: "other".into(), value: "1".into(), ..Default::default() };
    client.kv.put(put).await.unwrap();
    let event = watches.receive().await.unwrap();
    assert_eq!((event.watch_id, event.events.len()), (0, 1));

    let cancel = WatchCancelRequest { watch_id: ids[0] };
    let request_union = Some(RequestUnion::CancelRequest(cancel));
    watches.requests.send(WatchRequest { request_union }).unwrap();
    assert!(watches.receive().await.unwrap().canceled);
    assert!(!watches.create_long().await.unwrap().canceled, "a new watcher is accepted");
    drop((watches, client));
    member.check_recovery("one stream refused").await;
}
