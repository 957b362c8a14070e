//! Serves one call over a WebSocket: the client's messages are the lines of the request's body, and
//! each frame of the response's body is a text message.
//!
//! It runs in the task of its HTTP/1 connection, so the limit on connections, the revocation of
//! certificates and the shutdown apply as they did before the upgrade.

mod handshake;
mod reader;

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex};
use std::task::Poll;

use base::panics::lock;
use bytes::Bytes;
use futures_util::{FutureExt as _, SinkExt as _, Stream, StreamExt as _, stream};
use hyper::body::Body as _;
use tokio::io::Join;
use tokio::sync::mpsc;
use tokio_websockets::{CloseCode, Config, Error, Limits, Message, ServerBuilder, WebSocketStream};
use tonic::Status;

pub use self::handshake::{handshake, is_upgrade};
use self::reader::LimitedReader;
use super::half_close::WatchedSocket;
use super::handler::ConnectionResult;
use super::rewound::Rewound;
use super::whole_frames::in_whole_frames;
use crate::limits;
use crate::net::page::Answer;

/// Header of a client's ping or pong, with its mask.
const CONTROL_HEADER_BYTES: usize = 6;

type WebSocket = WebSocketStream<Join<LimitedReader, WatchedSocket>>;

pub struct WebSocketCall {
    pub requests: mpsc::Sender<Bytes>,
    pub answer: Answer,
    /// Largest message of the client.
    pub message_bytes_max: usize,
}

/// Extension of a response that accepts a handshake. It hands the call to the connection.
#[derive(Clone)]
pub struct Upgrade(Arc<Mutex<Option<WebSocketCall>>>);

impl Upgrade {
    pub fn new(call: WebSocketCall) -> Self {
        Self(Arc::new(Mutex::new(Some(call))))
    }

    pub(super) fn take(&self) -> Option<WebSocketCall> {
        lock(&self.0).take()
    }
}

/// Returns when the client leaves or the call ends. As in etcd, no close frame follows the last
/// response. `unread` has the bytes that arrived together with the handshake.
pub(super) async fn serve(
    socket: &WatchedSocket,
    unread: Vec<u8>,
    call: WebSocketCall,
) -> ConnectionResult {
    let reader = LimitedReader::new(Rewound::new(unread, socket.clone()));
    let mut websocket = ServerBuilder::new()
        // Vitastor does not reassemble fragmented messages.
        .config(Config::default().frame_size(usize::MAX))
        .limits(Limits::default().max_payload_len(Some(call.message_bytes_max)))
        .serve(tokio::io::join(reader, socket.clone()));
    let mut responses = pin!(response_messages(call.answer, socket));

    let ended = loop {
        let response = tokio::select! {
            ended = forward_requests(&mut websocket, &call.requests) => break ended,
            response = responses.next() => response,
        };
        let Some(response) = response else { return Ok(()) };
        websocket.send(response?).await?;
    };

    // Sends the close frame, but does not keep the call alive for a client that has stopped reading.
    let _ = tokio::time::timeout(limits::LINGER_TIMEOUT, websocket.flush()).await;
    Ok(ended?)
}

fn response_messages(
    answer: Answer,
    socket: &WatchedSocket,
) -> impl Stream<Item = Result<Message, Status>> {
    let frames = answer.map(|Ok(response)| {
        let mut body = in_whole_frames(response, socket).into_body();
        stream::poll_fn(move |cx| Pin::new(&mut body).poll_frame(cx))
    });

    frames.flatten_stream().map(|frame| {
        let mut line = frame?.into_data().unwrap_or_default();
        line.truncate(line.trim_ascii_end().len());
        Ok(Message::text(line))
    })
}

/// Passes the client's messages to the call until the WebSocket has to be closed. Dropping the future
/// loses no message.
async fn forward_requests(
    websocket: &mut WebSocket,
    requests: &mpsc::Sender<Bytes>,
) -> Result<(), Error> {
    loop {
        // Pongs would pile up for a client that sends pings and does not read.
        websocket.flush().await?;

        // If the call takes no more requests, the client may still ping or close.
        let permit = requests.reserve().await.ok();
        let message = match next_message(websocket).await {
            Ok(Some(message)) => message?,
            Ok(None) => return Ok(()),
            Err(refusal) => {
                let close = Message::close(Some(CloseCode::POLICY_VIOLATION), refusal.message());
                return websocket.feed(close).await;
            }
        };
        if message.is_close() {
            return Ok(());
        }

        let payload: &[u8] = message.as_payload();
        let received = &mut websocket.get_mut().reader_mut().received;
        if message.is_ping() || message.is_pong() {
            received.discount(CONTROL_HEADER_BYTES + payload.len());
            continue;
        }

        received.message_ended(0);
        if let Some(permit) = permit {
            permit.send([payload, b"\n"].concat().into());
        }
    }
}

/// Fails if the message is late, or finds no memory.
async fn next_message(websocket: &mut WebSocket) -> Result<Option<Result<Message, Error>>, Status> {
    poll_fn(|cx| {
        let polled = websocket.poll_next_unpin(cx);
        match websocket.get_mut().reader_mut().refusal.take() {
            Some(refusal) => Poll::Ready(Err(refusal)),
            None => polled.map(Ok),
        }
    })
    .await
}
