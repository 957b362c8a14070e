//! HTTP/2 connection: encodes requests into an output buffer, and parses frames from an input
//! buffer.

use std::collections::VecDeque;
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};

use super::Method;
use super::frame::{self, Header, HeaderEncoder, flag, kind, setting};
use super::socket::Socket;
use super::stream::{CallResult, MESSAGE_PREFIX_BYTES, Stream, Streams};
use crate::endpoint::Endpoint;

/// Flow-control window for the server, for each stream and for the connection. It is large enough
/// to be no limit in practice.
const RECEIVE_WINDOW: u32 = 1 << 30;
/// Number of received bytes after which the window is extended by the same amount.
const WINDOW_UPDATE_BYTES: u32 = RECEIVE_WINDOW / 2;
/// Initial size of both windows in HTTP/2.
const WINDOW_DEFAULT: u32 = 65_535;
const INPUT_BYTES: usize = 128 * 1024;

/// A request to send.
pub(crate) struct Call<'a> {
    pub(crate) client: u32,
    pub(crate) started: Instant,
    pub(crate) method: Method,
    pub(crate) message: &'a [u8],
    /// True if each response message is passed to the sink, not only counted.
    pub(crate) keeps_messages: bool,
    /// Minimum length of a correct response. A shorter one counts as a failure.
    pub(crate) reply_bytes_min: u64,
}

/// Receiver of responses.
pub(crate) trait Sink {
    fn message(&mut self, client: u32, message: &[u8]);
    fn end(&mut self, result: CallResult);
}

pub(crate) struct Connection {
    socket: Socket,
    input: Vec<u8>,
    /// Number of bytes at the front of `input` that are not parsed yet.
    filled: usize,
    output: Vec<u8>,
    written: usize,
    headers: HeaderEncoder,
    streams: Streams,
    streams_max: usize,
    /// Request bodies, or remaining parts of them, that wait for the server's flow control.
    waiting: VecDeque<Body>,
    send_window: i64,
    stream_window: i64,
    received_since_update: u32,
}

struct Body {
    stream: u32,
    window: i64,
    bytes: Vec<u8>,
    sent: usize,
    ends_stream: bool,
}

impl Connection {
    pub(crate) fn open(server: &Endpoint) -> Result<Self> {
        let Endpoint { address, tls } = server;
        let socket = Socket::open(server).with_context(|| format!("connect {address}"))?;
        let mut output = frame::PREFACE.to_vec();
        let mut settings = Vec::new();
        for (id, value) in
            [(setting::ENABLE_PUSH, 0), (setting::INITIAL_WINDOW_SIZE, RECEIVE_WINDOW)]
        {
            settings.extend_from_slice(&id.to_be_bytes());
            settings.extend_from_slice(&u32::to_be_bytes(value));
        }
        frame::write(&mut output, kind::SETTINGS, 0, 0, &settings);
        let increment = RECEIVE_WINDOW - WINDOW_DEFAULT;
        frame::write(&mut output, kind::WINDOW_UPDATE, 0, 0, &increment.to_be_bytes());
        Ok(Self {
            socket,
            input: vec![0; INPUT_BYTES],
            filled: 0,
            output,
            written: 0,
            headers: HeaderEncoder::new(address.to_string(), tls.is_some()),
            streams: Streams::new(),
            streams_max: usize::MAX,
            waiting: VecDeque::new(),
            send_window: i64::from(WINDOW_DEFAULT),
            stream_window: i64::from(WINDOW_DEFAULT),
            received_since_update: 0,
        })
    }

    pub(crate) fn socket(&self) -> &TcpStream {
        self.socket.tcp()
    }

    /// Adds a call to the output buffer. `flush` sends it.
    pub(crate) fn call(&mut self, call: &Call<'_>) {
        let result = CallResult {
            client: call.client,
            started: call.started,
            bytes: 0,
            bytes_min: call.reply_bytes_min,
        };
        let stream = self.streams.insert(Stream::new(result, call.keeps_messages));
        let start = self.output.len();
        let header = Header { length: 0, kind: kind::HEADERS, flags: flag::END_HEADERS, stream };
        header.write(&mut self.output);
        self.headers.request(call.method, &mut self.output);
        let length = self.output.len() - start - frame::HEADER_BYTES;
        let length = u32::try_from(length).expect("a header block is short");
        self.output[start..start + 3].copy_from_slice(&length.to_be_bytes()[1..]);

        let ends_stream = !call.method.is_streaming();
        let length = call.message.len() + MESSAGE_PREFIX_BYTES;
        let prefix = message_prefix(call.message);
        let window = self.send_window.min(self.stream_window);
        let fits = length <= frame::PAYLOAD_BYTES_MAX && length as i64 <= window;
        if fits && self.waiting.is_empty() {
            self.send_window -= length as i64;
            let flags = if ends_stream { flag::END_STREAM } else { 0 };
            Header { length, kind: kind::DATA, flags, stream }.write(&mut self.output);
            self.output.extend_from_slice(&prefix);
            self.output.extend_from_slice(call.message);
        } else {
            let bytes = [&prefix[..], call.message].concat();
            self.waiting.push_back(Body {
                stream,
                window: self.stream_window,
                bytes,
                sent: 0,
                ends_stream,
            });
            self.send_waiting();
        }
    }

    /// Adds a message of a few bytes to every open stream. Such messages do not use up the window
    /// of a stream within a run, so that it is not tracked.
    pub(crate) fn send_to_streams(&mut self, message: &[u8]) {
        for stream in self.streams.ids() {
            let bytes = [&message_prefix(message)[..], message].concat();
            let window = self.stream_window;
            self.waiting.push_back(Body { stream, window, bytes, sent: 0, ends_stream: false });
        }
        self.send_waiting();
    }

    /// Writes the output buffer to the socket. Returns false if the socket accepts no more at the
    /// moment.
    pub(crate) fn flush(&mut self) -> Result<bool> {
        while self.written < self.output.len() {
            match self.socket.write(&self.output[self.written..]) {
                Ok(count) => self.written += count,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error).context("send requests"),
            }
        }
        self.output.clear();
        self.written = 0;
        match self.socket.flush() {
            Ok(()) => Ok(true),
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(false),
            Err(error) => Err(error).context("send requests"),
        }
    }

    /// Reads and parses the bytes that have arrived, and passes the responses to `sink`.
    pub(crate) fn receive(&mut self, sink: &mut impl Sink) -> Result<()> {
        loop {
            match self.socket.read(&mut self.input[self.filled..]) {
                Ok(0) => bail!("the server closed the connection"),
                Ok(count) => self.filled += count,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) => return Err(error).context("receive responses"),
            }
            let more = self.filled == self.input.len();
            self.parse(sink)?;
            if !more {
                return Ok(());
            }
        }
    }

    fn parse(&mut self, sink: &mut impl Sink) -> Result<()> {
        let mut input = std::mem::take(&mut self.input);
        let mut at = 0;
        while let Some(header) = Header::parse(&input[at..self.filled]) {
            ensure!(
                header.length <= frame::PAYLOAD_BYTES_MAX,
                "the server sent an oversized frame"
            );
            let start = at + frame::HEADER_BYTES;
            let end = start + header.length;
            if end > self.filled {
                break;
            }
            self.handle_frame(header, &input[start..end], sink)?;
            at = end;
        }
        input.copy_within(at..self.filled, 0);
        self.filled -= at;
        self.input = input;
        Ok(())
    }

    fn handle_frame(&mut self, header: Header, payload: &[u8], sink: &mut impl Sink) -> Result<()> {
        match header.kind {
            kind::DATA => self.handle_data(header, payload, sink)?,
            kind::HEADERS if header.flags & flag::END_STREAM != 0 => {
                self.end_stream(header.stream, sink)
            }
            kind::RST_STREAM => self.end_stream(header.stream, sink),
            kind::SETTINGS if header.flags & flag::ACK == 0 => self.handle_settings(payload)?,
            kind::PING if header.flags & flag::ACK == 0 => {
                frame::write(&mut self.output, kind::PING, flag::ACK, 0, payload);
            }
            kind::WINDOW_UPDATE => self.handle_window_update(header.stream, payload)?,
            kind::GOAWAY => {
                let reason = String::from_utf8_lossy(payload.get(8..).unwrap_or_default());
                bail!("the server closes this connection (GOAWAY): {reason:?}");
            }
            // Response headers without END_STREAM, continuations and acknowledgements are not
            // needed.
            _ => {}
        }
        Ok(())
    }

    fn handle_data(&mut self, header: Header, payload: &[u8], sink: &mut impl Sink) -> Result<()> {
        ensure!(header.flags & flag::PADDED == 0, "padded frames are not supported");
        let size = u32::try_from(payload.len()).expect("a frame is short");
        self.received_since_update += size;
        if self.received_since_update >= WINDOW_UPDATE_BYTES {
            let increment = std::mem::take(&mut self.received_since_update);
            frame::write(&mut self.output, kind::WINDOW_UPDATE, 0, 0, &increment.to_be_bytes());
        }
        let Some(stream) = self.streams.get(header.stream) else { return Ok(()) };
        stream.received_since_update += size;
        if stream.received_since_update >= WINDOW_UPDATE_BYTES {
            let increment = std::mem::take(&mut stream.received_since_update).to_be_bytes();
            frame::write(&mut self.output, kind::WINDOW_UPDATE, 0, header.stream, &increment);
        }
        let client = stream.result.client;
        stream.data(payload, |message| sink.message(client, message))?;
        if header.flags & flag::END_STREAM != 0 {
            self.end_stream(header.stream, sink);
        }
        Ok(())
    }

    fn end_stream(&mut self, stream: u32, sink: &mut impl Sink) {
        let Some(Stream { result, keeps_messages, .. }) = self.streams.remove(stream) else {
            return;
        };
        // A unary call with a response was sent completely, which saves the search for most calls.
        if result.bytes == 0 || keeps_messages {
            self.waiting.retain(|body| body.stream != stream);
        }
        sink.end(result);
    }

    fn handle_settings(&mut self, payload: &[u8]) -> Result<()> {
        for pair in payload.as_chunks::<6>().0 {
            let id = u16::from_be_bytes([pair[0], pair[1]]);
            let value = u32::from_be_bytes([pair[2], pair[3], pair[4], pair[5]]);
            match id {
                setting::INITIAL_WINDOW_SIZE => {
                    let change = i64::from(value) - self.stream_window;
                    self.stream_window += change;
                    self.waiting.iter_mut().for_each(|body| body.window += change);
                }
                setting::MAX_CONCURRENT_STREAMS => self.streams_max = value as usize,
                setting::HEADER_TABLE_SIZE => {
                    ensure!(value >= 4096, "the server's header table is too small for kvbench");
                }
                setting::MAX_FRAME_SIZE | setting::ENABLE_PUSH => {}
                _ => {}
            }
        }
        ensure!(
            self.streams.open() <= self.streams_max,
            "the server admits {} calls at a time on a connection: use more --connections",
            self.streams_max,
        );
        frame::write(&mut self.output, kind::SETTINGS, flag::ACK, 0, &[]);
        self.send_waiting();
        Ok(())
    }

    fn handle_window_update(&mut self, stream: u32, payload: &[u8]) -> Result<()> {
        let increment = payload.first_chunk::<4>().context("a short WINDOW_UPDATE")?;
        let increment = i64::from(u32::from_be_bytes(*increment));
        if stream == 0 {
            self.send_window += increment;
        } else if let Some(body) = self.waiting.iter_mut().find(|body| body.stream == stream) {
            body.window += increment;
        }
        self.send_waiting();
        Ok(())
    }

    /// Sends as much of the waiting bodies as the windows allow, oldest first.
    fn send_waiting(&mut self) {
        while let Some(body) = self.waiting.front_mut() {
            let window = self.send_window.min(body.window);
            let room = usize::try_from(window).unwrap_or(0).min(frame::PAYLOAD_BYTES_MAX);
            let length = room.min(body.bytes.len() - body.sent);
            if length == 0 {
                return;
            }
            let rest = &body.bytes[body.sent..body.sent + length];
            body.sent += length;
            body.window -= length as i64;
            self.send_window -= length as i64;
            let done = body.sent == body.bytes.len();
            let flags = if done && body.ends_stream { flag::END_STREAM } else { 0 };
            frame::write(&mut self.output, kind::DATA, flags, body.stream, rest);
            if done {
                self.waiting.pop_front();
            }
        }
    }
}

fn message_prefix(message: &[u8]) -> [u8; MESSAGE_PREFIX_BYTES] {
    let size = u32::try_from(message.len()).expect("a request is shorter than 4 GiB");
    let mut prefix = [0; MESSAGE_PREFIX_BYTES];
    prefix[1..].copy_from_slice(&size.to_be_bytes());
    prefix
}
