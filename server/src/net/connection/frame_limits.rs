//! Counts the open streams of clients, and disconnects those that ping too often, as grpc-go does with
//! etcd's settings.
//!
//! A ping is a strike if it comes less than `--grpc-keepalive-min-time` after the previous one. On
//! a connection without an open stream the minimum is two hours. If the server has sent headers or
//! data since the last ping, the next ping resets the strikes. The third strike ends the
//! connection: GOAWAY with ENHANCE_YOUR_CALM and `too_many_pings`, after which gRPC clients ping
//! half as often.
//!
//! The HTTP/2 library reports neither pings nor when the end of a response is written. Therefore this stream reads
//! the frame headers as they pass, which takes some nanoseconds for each.

use std::collections::HashSet;
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::frames::{
    ACK, CONTINUATION, DATA, END_STREAM, FrameHeader, FrameScanner, GOAWAY, HEADERS, PING, PREFACE,
    RST_STREAM,
};
use crate::limits::STREAMS_MAX;

/// Open streams of all clients.
static STREAMS: AtomicUsize = AtomicUsize::new(0);

pub fn is_above_stream_limit() -> bool {
    STREAMS.load(Relaxed) > STREAMS_MAX
}

const STRIKES_MAX: u8 = 2;
/// Minimum interval between two pings on a connection without an open stream.
const IDLE_INTERVAL_MIN: Duration = Duration::from_secs(2 * 3600);

const ENHANCE_YOUR_CALM: u32 = 0xb;
const TOO_MANY_PINGS: &[u8] = b"too_many_pings";
const TOO_MANY_STREAMS: &[u8] = b"too_many_streams";

#[derive(Clone, Copy, Debug)]
pub struct FrameLimits {
    /// Minimum interval between pings while a stream is open. None: pings are not limited.
    pub ping_interval_min: Option<Duration>,
    /// The library refuses further streams of the connection, so they do not count.
    pub streams_max: usize,
}

/// Stream that disconnects a client that exceeds the limits. Between two frames, the inner stream must
/// accept a write completely or not at all, as [`super::write_coalescing`] does, so that no GOAWAY
/// frame is cut off.
pub struct LimitedFrames<S> {
    stream: S,
    /// None: the connection has no limits.
    activity: Option<Box<ConnectionActivity>>,
}

impl<S> LimitedFrames<S> {
    pub fn new(stream: S, limits: Option<FrameLimits>) -> LimitedFrames<S> {
        LimitedFrames { stream, activity: limits.map(|it| Box::new(ConnectionActivity::new(it))) }
    }
}

/// State of a connection, taken from its frames.
struct ConnectionActivity {
    /// Bytes of the preface that were read.
    preface: usize,
    reads: FrameScanner,
    writes: FrameScanner,
    /// ID of the last stream that the client opened.
    last_stream_id: u32,
    open: HashSet<u32>,
    streams_max: usize,
    /// What this connection has added to [`STREAMS`].
    counted_streams: usize,
    pings: PingCounter,
    state: Phase,
    /// Reason in the GOAWAY frame.
    goaway_reason: &'static [u8],
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Active,
    /// The client will be disconnected, but requests that came with its last ping are answered
    /// first.
    ClosingAfterPoll,
    Closing,
}

impl ConnectionActivity {
    fn new(limits: FrameLimits) -> ConnectionActivity {
        ConnectionActivity {
            preface: 0,
            reads: FrameScanner::default(),
            writes: FrameScanner::default(),
            last_stream_id: 0,
            open: HashSet::new(),
            streams_max: limits.streams_max,
            counted_streams: 0,
            pings: PingCounter::new(limits.ping_interval_min),
            state: Phase::Active,
            goaway_reason: TOO_MANY_PINGS,
        }
    }

    /// Processes bytes from the client. Returns the size of the request headers that begin in them.
    fn read(&mut self, mut bytes: &[u8]) -> usize {
        let mut header_bytes = 0;
        let skipped = bytes.len().min(PREFACE.len() - self.preface);
        self.preface += skipped;
        bytes = &bytes[skipped..];
        while let Some(FrameHeader { kind, flags, stream, length }) =
            self.reads.next_header(&mut bytes)
        {
            if matches!(kind, HEADERS | CONTINUATION) {
                header_bytes += length;
            }
            match kind {
                HEADERS if stream > self.last_stream_id => {
                    self.last_stream_id = stream;
                    self.open.insert(stream);
                }
                RST_STREAM => {
                    self.open.remove(&stream);
                }
                PING if flags & ACK == 0 => {
                    let may_stay = self.pings.take(Instant::now(), !self.open.is_empty());
                    if !may_stay {
                        self.state = Phase::ClosingAfterPoll;
                    }
                }
                _ => {}
            }
        }
        self.count();
        header_bytes
    }

    /// Updates the number of open streams on all connections. Calls above the limit are refused; a
    /// client that opens a stream while there are more than twice as many is disconnected.
    fn count(&mut self) {
        let open = self.open.len().min(self.streams_max);
        let before = std::mem::replace(&mut self.counted_streams, open);
        if open < before {
            STREAMS.fetch_sub(before - open, Relaxed);
        } else if open > before
            && STREAMS.fetch_add(open - before, Relaxed) + open - before > 2 * STREAMS_MAX
            && self.state == Phase::Active
        {
            self.state = Phase::ClosingAfterPoll;
            self.goaway_reason = TOO_MANY_STREAMS;
        }
    }

    fn written(&mut self, mut bytes: &[u8]) {
        while let Some(FrameHeader { kind, flags, stream, .. }) =
            self.writes.next_header(&mut bytes)
        {
            let answers = matches!(kind, DATA | HEADERS);
            self.pings.data_sent |= answers;
            if kind == RST_STREAM || answers && flags & END_STREAM != 0 {
                self.open.remove(&stream);
            }
        }
        self.count();
    }

    /// Returns the GOAWAY frame that disconnects the client.
    fn goaway(&self) -> Vec<u8> {
        let length = u32::try_from(8 + self.goaway_reason.len()).expect("a short text");
        [
            &length.to_be_bytes()[1..],
            &[GOAWAY, 0, 0, 0, 0, 0],
            &self.last_stream_id.to_be_bytes(),
            &ENHANCE_YOUR_CALM.to_be_bytes(),
            self.goaway_reason,
        ]
        .concat()
    }
}

impl Drop for ConnectionActivity {
    fn drop(&mut self) {
        STREAMS.fetch_sub(self.counted_streams, Relaxed);
    }
}

/// Counter of a client's strikes.
struct PingCounter {
    interval_min: Option<Duration>,
    last: Option<Instant>,
    strikes: u8,
    /// True if the server has sent headers or data since the last ping.
    data_sent: bool,
}

impl PingCounter {
    fn new(interval_min: Option<Duration>) -> PingCounter {
        PingCounter { interval_min, last: None, strikes: 0, data_sent: false }
    }

    /// Counts a ping. Returns false if the client must be disconnected.
    fn take(&mut self, now: Instant, has_streams: bool) -> bool {
        let Some(interval_min) = self.interval_min else { return true };
        let last = self.last.replace(now);
        if std::mem::take(&mut self.data_sent) {
            self.strikes = 0;
            return true;
        }
        let interval_min = if has_streams { interval_min } else { IDLE_INTERVAL_MIN };
        if last.is_some_and(|last| now.duration_since(last) < interval_min) {
            self.strikes = self.strikes.saturating_add(1);
        }
        self.strikes <= STRIKES_MAX
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for LimitedFrames<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let Some(observed) = &mut this.activity else {
            return Pin::new(&mut this.stream).poll_read(cx, buffer);
        };
        match observed.state {
            Phase::Active => {}
            Phase::ClosingAfterPoll => {
                observed.state = Phase::Closing;
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            Phase::Closing => {
                // GOAWAY cannot be sent in the middle of a frame.
                if observed.writes.is_between_frames() {
                    let goaway = observed.goaway();
                    ready!(Pin::new(&mut this.stream).poll_write(cx, &goaway))?;
                }
                return Poll::Ready(Err(io::Error::other(
                    "the client has too many pings or streams",
                )));
            }
        }
        let before = buffer.filled().len();
        ready!(Pin::new(&mut this.stream).poll_read(cx, buffer))?;
        let header_bytes = observed.read(&buffer.filled()[before..]);
        spend_budget(cx, header_bytes);
        Poll::Ready(Ok(()))
    }
}

/// h2 decodes all that it can read before it hands over the first call, and headers may grow eightyfold in
/// memory. So each KiB of them counts as a read towards tokio's budget, which pauses the socket after 128.
fn spend_budget(cx: &mut Context<'_>, header_bytes: usize) {
    for _ in 0..header_bytes / 1024 {
        let Poll::Ready(unit) = tokio::task::coop::poll_proceed(cx) else { return };
        unit.made_progress();
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for LimitedFrames<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let taken = ready!(Pin::new(&mut this.stream).poll_write(cx, bytes))?;
        if let Some(observed) = &mut this.activity {
            observed.written(&bytes[..taken]);
        }
        Poll::Ready(Ok(taken))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const LIMITS: FrameLimits = FrameLimits { ping_interval_min: Some(SECOND), streams_max: 9 };

    fn frame(kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Vec<u8> {
        let length = u8::try_from(payload.len()).unwrap();
        [&[0, 0, length, kind, flags, 0, 0, 0, stream], payload].concat()
    }

    /// Results for a number of pings with this interval between them: true if the client may stay.
    fn stays(
        pings: &mut PingCounter,
        count: u32,
        interval: Duration,
        has_streams: bool,
    ) -> Vec<bool> {
        let mut now = pings.last.unwrap_or_else(Instant::now);
        let mut next = || {
            now += interval;
            pings.take(now, has_streams)
        };
        (0..count).map(|_| next()).collect()
    }

    #[test]
    fn the_third_ping_strike_closes_the_connection() {
        let mut pings = PingCounter::new(Some(5 * SECOND));
        assert_eq!(stays(&mut pings, 4, SECOND, true), [true, true, true, false]);
    }

    #[test]
    fn pings_at_the_minimum_interval_are_no_strikes() {
        let mut pings = PingCounter::new(Some(5 * SECOND));
        assert_eq!(stays(&mut pings, 6, 5 * SECOND, true), [true; 6]);
        assert_eq!(stays(&mut pings, 2, SECOND, true), [true; 2]);
        // Pings at the right interval do not reset strikes.
        assert_eq!(stays(&mut pings, 3, 5 * SECOND, true), [true; 3]);
        assert_eq!(stays(&mut pings, 1, SECOND, true), [false]);
    }

    #[test]
    fn without_streams_pings_need_an_interval_of_two_hours() {
        let mut pings = PingCounter::new(Some(5 * SECOND));
        assert_eq!(stays(&mut pings, 3, 7200 * SECOND, false), [true; 3]);
        assert_eq!(stays(&mut pings, 3, 7199 * SECOND, false), [true, true, false]);
    }

    #[test]
    fn a_response_resets_ping_strikes() {
        let mut pings = PingCounter::new(Some(5 * SECOND));
        for _ in 0..3 {
            assert_eq!(stays(&mut pings, 3, SECOND, true), [true; 3]);
            pings.data_sent = true;
        }
        assert_eq!(stays(&mut pings, 4, SECOND, true), [true, true, true, false]);
    }

    #[test]
    fn streams_count_as_open_until_they_end() {
        let mut observed = ConnectionActivity::new(LIMITS);
        observed.read(PREFACE);
        let frames = [
            frame(HEADERS, 4, 1, b"one"),
            frame(DATA, END_STREAM, 1, b"all"),
            frame(HEADERS, 4, 3, b"two"),
            frame(HEADERS, 4, 5, b"three"),
            // Trailers of a stream that is open.
            frame(HEADERS, END_STREAM, 3, b""),
        ];
        for byte in frames.concat() {
            observed.read(&[byte]);
        }
        assert_eq!((observed.open.len(), observed.last_stream_id), (3, 5));
        observed.written(&frame(RST_STREAM, 0, 3, b"code"));
        assert!(!observed.pings.data_sent);
        observed.written(&frame(HEADERS, 0, 1, b"ok"));
        assert!(observed.pings.data_sent);
        assert_eq!(observed.open.len(), 2);
        for byte in frame(HEADERS, END_STREAM, 1, b"ok") {
            observed.written(&[byte]);
        }
        assert!(observed.writes.is_between_frames());
        observed.read(&frame(RST_STREAM, 0, 5, b"code"));
        assert!(observed.open.is_empty());
    }

    #[test]
    fn ping_acknowledgements_are_not_counted() {
        let mut observed = ConnectionActivity::new(LIMITS);
        observed.read(PREFACE);
        let acknowledged = frame(PING, ACK, 0, b"8 bytes.");
        observed.read(&acknowledged.repeat(9));
        assert!(observed.state == Phase::Active);
        observed.read(&frame(PING, 0, 0, b"8 bytes.").repeat(4));
        assert!(observed.state == Phase::ClosingAfterPoll);
    }
}
