//! The task of a connection.

use std::collections::VecDeque;
use std::future::Future;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Instant;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::task::coop::has_budget_remaining;

use super::frame::{ErrorCode, FrameHeader, PAYLOAD_BYTES_MAX, kind, setting};
use super::head::HeadDecoder;
use super::keepalive::{Keepalive, KeepaliveAction, PingCounter};
use super::output::Output;
use super::receive::{PartialHeaders, READ_BYTES, with_read_buffer};
use super::streams::Streams;
use crate::limits;
use crate::net::budget;
use crate::net::connection::{ConnectionHandler, ConnectionInfo, ConnectionOptions};

/// Window that both sides begin with, until they announce others.
const WINDOW_DEFAULT: u32 = 65_535;
/// Stream of the first GOAWAY of a shutdown: all streams are still accepted.
const LAST_STREAM_MAX: u32 = u32::MAX >> 1;
/// Payload of the ping after it. Its answer comes after all streams that the client had opened before.
const SHUTDOWN_PING: &[u8; 8] = b"shutdown";
const KEEPALIVE_PING: &[u8; 8] = b"keepaliv";
/// Reads of a turn, after which other connections have theirs.
const READS_MAX: usize = 4;

/// Reason why a connection ended before its client closed it.
#[derive(Debug, thiserror::Error)]
pub enum ConnectionError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("{reason}")]
    Closed { code: ErrorCode, reason: &'static str },
}

impl ConnectionError {
    pub(super) fn protocol(reason: &'static str) -> Self {
        Self::Closed { code: ErrorCode::Protocol, reason }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    Open,
    /// The first GOAWAY was sent. The client may still open streams.
    Announced,
    /// New streams are ignored. The connection ends with the last response.
    Draining,
}

/// Result of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Received {
    Data,
    /// The client has closed the connection.
    End,
}

pub struct Connection<S, H> {
    pub(super) stream: S,
    pub(super) handler: H,
    pub(super) info: ConnectionInfo,
    /// Beginning of a frame that has not arrived completely.
    pub(super) partial_frame: Vec<u8>,
    pub(super) partial_headers: Option<PartialHeaders>,
    /// A large frame with data is processed as it arrives. This header has the length of its rest.
    pub(super) partial_data: Option<FrameHeader>,
    pub(super) data_frame_bytes_max: usize,
    pub(super) heads: HeadDecoder,
    pub(super) streams: Streams,
    pub(super) streams_max: usize,
    /// Streams whose call begins when all that has arrived was read: its data may be next.
    pub(super) opened: Vec<usize>,
    /// Streams that wait for the connection's window or for room in the output.
    pub(super) blocked: VecDeque<usize>,
    pub(super) output: Output,
    /// Bytes of data that the client accepts on all streams, and on a new stream.
    pub(super) send_window: i64,
    pub(super) stream_send_window: i64,
    /// Bytes of data that the client may send, and bytes that were read since the last window update.
    pub(super) receive_window: usize,
    pub(super) read: usize,
    /// Bytes of data that the client may send on a new stream, even before it has read the settings.
    pub(super) stream_receive_window: usize,
    pub(super) last_stream: u32,
    pub(super) pings: PingCounter,
    keepalive: Option<Keepalive>,
    pub(super) phase: Phase,
    /// The connection ends after the responses that are ready.
    pub(super) failure: Option<ConnectionError>,
    /// True if the last turn has left work. Tasks that are ready, and new requests, come before the next.
    yields: bool,
}

impl<S, H> Connection<S, H>
where
    S: AsyncRead + AsyncWrite + Unpin,
    H: ConnectionHandler,
{
    /// Serves a connection whose preface was read. `window` is its window in bytes.
    pub fn new(
        stream: S,
        handler: H,
        info: ConnectionInfo,
        options: &ConnectionOptions,
        window: u32,
    ) -> Self {
        let streams_max = options.concurrent_streams_max.min(limits::H2_STREAMS_MAX);
        let mut output = Output::new();
        let data_frame_bytes_max = options.data_frame_bytes_max.unwrap_or(PAYLOAD_BYTES_MAX);
        // A stream whose data is not read must leave a part of the window to the others.
        let stream_window = limits::H2_STREAM_WINDOW.min(window / 2);
        let settings = [
            (setting::MAX_CONCURRENT_STREAMS, streams_max),
            (setting::INITIAL_WINDOW_SIZE, stream_window),
            (setting::MAX_FRAME_SIZE, data_frame_bytes_max as u32),
            (setting::MAX_HEADER_LIST_SIZE, limits::H2_HEADER_LIST_BYTES_MAX),
        ];
        let settings =
            settings.map(|(id, value)| [&id.to_be_bytes()[..], &value.to_be_bytes()].concat());
        output.frame(kind::SETTINGS, 0, 0, &settings.concat());
        if window > WINDOW_DEFAULT {
            output.window_update(0, (window - WINDOW_DEFAULT) as usize);
        }
        let timeout = options.keepalive_timeout.unwrap_or(limits::FOREVER);
        Self {
            stream,
            handler,
            info,
            partial_frame: Vec::new(),
            partial_headers: None,
            partial_data: None,
            data_frame_bytes_max,
            heads: HeadDecoder::default(),
            // Connections of members have no budgets, so that clients cannot make them close.
            streams: Streams::new(options.window_budget.and(Some(&budget::STREAMS))),
            streams_max: streams_max as usize,
            opened: Vec::new(),
            blocked: VecDeque::new(),
            output,
            send_window: i64::from(WINDOW_DEFAULT),
            stream_send_window: i64::from(WINDOW_DEFAULT),
            receive_window: window.max(WINDOW_DEFAULT) as usize,
            read: 0,
            stream_receive_window: stream_window.max(WINDOW_DEFAULT) as usize,
            last_stream: 0,
            pings: PingCounter::new(options.ping_interval_min),
            keepalive: options.keepalive_interval.map(|interval| Keepalive::new(interval, timeout)),
            phase: Phase::Open,
            failure: None,
            yields: false,
        }
    }

    /// Serves the connection and closes it. The shutdown begins when `stop` returns.
    pub async fn serve(&mut self, stop: impl Future<Output = ()>) -> Result<(), ConnectionError> {
        let result = tokio::select! {
            result = &mut *self => result,
            () = stop => {
                self.shut_down();
                (&mut *self).await
            }
        };
        // Calls that are not polled again must not keep their locks and budgets.
        self.streams = Streams::new(None);
        let _ = tokio::time::timeout(limits::LINGER_TIMEOUT, self.linger_close()).await;
        result
    }

    /// Lets the client finish its calls, and open no others.
    pub fn shut_down(&mut self) {
        if self.phase == Phase::Open {
            self.phase = Phase::Announced;
            self.output.goaway(LAST_STREAM_MAX, ErrorCode::None, "");
            self.output.frame(kind::PING, 0, 0, SHUTDOWN_PING);
        }
    }

    pub(super) fn ping_was_answered(&mut self, payload: &[u8]) {
        if self.phase == Phase::Announced && payload == SHUTDOWN_PING {
            self.phase = Phase::Draining;
            self.output.goaway(self.last_stream, ErrorCode::None, "");
        }
    }

    /// Writes the rest of the output, and waits until the client closes the connection. Closing it while
    /// received bytes are unread would reset it, and the client might never see the last response.
    pub async fn linger_close(&mut self) -> io::Result<()> {
        std::future::poll_fn(|cx| {
            ready!(self.output.poll_write(cx, &mut self.stream))?;
            Pin::new(&mut self.stream).poll_shutdown(cx)
        })
        .await?;
        super::super::connection::read_to_end(&mut self.stream).await
    }

    fn poll_turn(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ConnectionError>> {
        self.poll_keepalive(cx)?;
        for _ in 0..READS_MAX {
            // What the client does not read must not make the server hold more.
            let may_read = self.output.room() > 0;
            let received = if may_read { self.poll_receive(cx)? } else { Poll::Pending };
            if received == Poll::Ready(Received::End) {
                return Poll::Ready(Ok(()));
            }
            if received.is_pending() {
                self.begin_opened();
            }
            let end = Instant::now() + limits::CONNECTION_TURN;
            let has_more = self.poll_woken(cx, end) | self.send_blocked(end);
            // Streams that have ended leave the budget, even if the client sends nothing more.
            self.streams.count();
            if let Some(failure) = self.failure.take() {
                if let ConnectionError::Closed { code, reason } = &failure {
                    self.output.goaway(self.last_stream, *code, reason);
                }
                return Poll::Ready(Err(failure));
            }
            let is_written = self.output.poll_write(cx, &mut self.stream)?.is_ready();
            if is_written && self.phase == Phase::Draining && self.streams.open.is_empty() {
                return Poll::Ready(Ok(()));
            }
            if has_more {
                break;
            }
            let may_continue = is_written && (!may_read || self.has_sendable());
            if received.is_pending() && !may_continue {
                return Poll::Pending;
            }
        }
        // A client that sends without a pause must not delay its calls that have no data.
        self.begin_opened();
        self.yields = true;
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    fn poll_keepalive(&mut self, cx: &mut Context<'_>) -> Result<(), ConnectionError> {
        match self.keepalive.as_mut().map_or(KeepaliveAction::None, |it| it.poll(cx)) {
            KeepaliveAction::None => {}
            KeepaliveAction::Ping => self.output.frame(kind::PING, 0, 0, KEEPALIVE_PING),
            KeepaliveAction::Close => {
                let silent = "the client has not answered a ping in time";
                return Err(io::Error::new(io::ErrorKind::TimedOut, silent).into());
            }
        }
        Ok(())
    }

    /// Reads once, and processes all complete frames.
    fn poll_receive(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Received>> {
        with_read_buffer(|buffer| {
            let partial_bytes = self.partial_frame.len();
            let mut read = ReadBuf::new(&mut buffer[partial_bytes..partial_bytes + READ_BYTES]);
            ready!(Pin::new(&mut self.stream).poll_read(cx, &mut read))?;
            let filled = partial_bytes + read.filled().len();
            if filled == partial_bytes {
                return Poll::Ready(Ok(Received::End));
            }
            if let Some(keepalive) = &mut self.keepalive {
                keepalive.received();
            }
            buffer[..partial_bytes].copy_from_slice(&self.partial_frame);
            self.partial_frame.clear();
            match self.process(&buffer[..filled]) {
                Ok(processed) => self.partial_frame.extend_from_slice(&buffer[processed..filled]),
                Err(failure) => self.failure = Some(failure),
            }
            if !self.streams.count() && self.failure.is_none() {
                let (code, reason) = (ErrorCode::EnhanceYourCalm, "too_many_streams");
                self.failure = Some(ConnectionError::Closed { code, reason });
            }
            Poll::Ready(Ok(Received::Data))
        })
    }

    /// Polls the calls that were woken. Returns true if some are left for the next turn.
    fn poll_woken(&mut self, cx: &mut Context<'_>, end: Instant) -> bool {
        let mut woken = self.streams.take_woken(cx.waker());
        for slot in woken.bodies.drain(..) {
            self.return_window(slot);
        }
        let (mut polled, mut was_stream) = (0, false);
        for slot in woken.calls.iter().copied() {
            // Most unary calls are short, so the clock is not read after each. A watch may read history.
            let is_late = (was_stream || polled % 4 == 1) && Instant::now() >= end;
            if is_late || !has_budget_remaining() {
                break;
            }
            self.streams.clear_woken(slot);
            self.poll_call(slot);
            was_stream = self.streams.is_responding(slot);
            polled += 1;
        }
        let has_more = polled < woken.calls.len();
        if has_more {
            self.streams.put_back(&woken.calls[polled..]);
        }
        self.streams.reuse(woken);
        has_more
    }
}

impl<S, H> Future for Connection<S, H>
where
    S: AsyncRead + AsyncWrite + Unpin,
    H: ConnectionHandler + Unpin,
{
    type Output = Result<(), ConnectionError>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let connection = self.get_mut();
        // In a poll of its own: during a turn, a call that wakes itself also wakes this task.
        if std::mem::take(&mut connection.yields) {
            ready!(pin!(tokio::task::yield_now()).poll(cx));
        }
        connection.poll_turn(cx)
    }
}
