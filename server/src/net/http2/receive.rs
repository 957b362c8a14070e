//! Frames of the client.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Instant;

use http::{Request, Response, StatusCode, Uri};
use tokio::io::{AsyncRead, AsyncWrite};

use super::AboveStreamLimit;
use super::body::BodyQueue;
use super::connection::{Connection, ConnectionError, Phase};
use super::frame::{
    ErrorCode, FRAME_HEADER_BYTES, FrameHeader, PAYLOAD_BYTES_MAX, flag, kind, setting,
};
use super::head::{DecodedHead, RequestHead};
use super::streams::{Stream, StreamState};
use crate::limits;
use crate::net::connection::ConnectionHandler;
use crate::net::request_body::Incoming;

/// Bytes of a read.
pub(super) const READ_BYTES: usize = 64 << 10;
/// Length from which on an incomplete header block ends the connection. It has room for more than the
/// longest header list, so that clients with a list that is a little too long get an answer.
const HEADER_BLOCK_BYTES_MAX: usize = 2 * limits::H2_HEADER_LIST_BYTES_MAX as usize;
const WINDOW_MAX: i64 = (1 << 31) - 1;

thread_local! {
    /// Buffer into which all connections of a thread read.
    static READ_BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

pub(super) fn with_read_buffer<T>(read: impl FnOnce(&mut [u8]) -> T) -> T {
    let mut buffer = READ_BUFFER.take();
    buffer.resize(FRAME_HEADER_BYTES + PAYLOAD_BYTES_MAX + READ_BYTES, 0);
    let result = read(&mut buffer);
    READ_BUFFER.set(buffer);
    result
}

/// A header block of which not all frames have arrived.
pub(super) struct PartialHeaders {
    stream: u32,
    is_last: bool,
    block: Vec<u8>,
}

impl<S, H> Connection<S, H>
where
    S: AsyncRead + AsyncWrite + Unpin,
    H: ConnectionHandler,
{
    /// Processes all complete frames, and returns their length.
    pub(super) fn process(&mut self, bytes: &[u8]) -> Result<usize, ConnectionError> {
        let mut processed = self.continue_data(bytes)?;
        while let Some((header, rest)) = bytes[processed..].split_first_chunk() {
            let header = FrameHeader::decode(*header);
            if header.length <= PAYLOAD_BYTES_MAX {
                let Some(payload) = rest.get(..header.length) else { break };
                self.frame(header, payload)?;
                processed += FRAME_HEADER_BYTES + header.length;
                continue;
            }
            let is_plain_data = header.kind == kind::DATA && !header.has(flag::PADDED);
            if !is_plain_data || header.length > self.data_frame_bytes_max {
                let reason = "a frame is too large";
                return Err(ConnectionError::Closed { code: ErrorCode::FrameSize, reason });
            }
            self.partial_data = Some(header);
            processed += FRAME_HEADER_BYTES + self.continue_data(rest)?;
        }
        Ok(processed)
    }

    /// Processes the bytes that belong to a large frame like a frame of their own. Returns their length.
    fn continue_data(&mut self, bytes: &[u8]) -> Result<usize, ConnectionError> {
        let Some(rest) = self.partial_data.filter(|_| !bytes.is_empty()) else { return Ok(0) };
        let length = rest.length.min(bytes.len());
        self.partial_data =
            (length < rest.length).then(|| FrameHeader { length: rest.length - length, ..rest });
        let flags = if self.partial_data.is_some() { 0 } else { rest.flags };
        self.frame(FrameHeader { length, flags, ..rest }, &bytes[..length])?;
        Ok(length)
    }

    fn frame(&mut self, header: FrameHeader, payload: &[u8]) -> Result<(), ConnectionError> {
        if self.partial_headers.is_some() != (header.kind == kind::CONTINUATION) {
            return Err(ConnectionError::protocol("a header block is incomplete"));
        }
        match header.kind {
            kind::DATA => self.data(header, payload),
            kind::HEADERS => self.headers(header, payload),
            kind::CONTINUATION => self.continuation(header, payload),
            kind::RST_STREAM => self.reset_by_client(header, payload),
            kind::SETTINGS => self.settings(header, payload),
            kind::PING => self.ping(header, payload),
            kind::WINDOW_UPDATE => self.window_update(header, payload),
            kind::PUSH_PROMISE => Err(ConnectionError::protocol("a client cannot push")),
            // GOAWAY: the client closes the connection after its last response.
            _ => Ok(()),
        }
    }

    /// True if the client has not opened this stream. After the last GOAWAY, all frames of new streams
    /// are ignored.
    fn is_idle(&self, id: u32) -> bool {
        id > self.last_stream && self.phase != Phase::Draining
    }

    fn data(&mut self, header: FrameHeader, payload: &[u8]) -> Result<(), ConnectionError> {
        let length = header.length;
        let Some(window) = self.receive_window.checked_sub(length) else {
            return Err(flow_control("the client has sent more than its window"));
        };
        self.receive_window = window;
        let data = without_padding(header, payload)?;
        let Some(slot) = self.streams.find(header.stream) else {
            if header.stream == 0 || self.is_idle(header.stream) {
                return Err(ConnectionError::protocol("data of a stream that is not open"));
            }
            // The stream has ended here, and the client does not know it yet.
            self.return_connection_window(length);
            return Ok(());
        };
        let is_last = header.has(flag::END_STREAM);
        let stream = &mut self.streams.open[slot];
        if !stream.is_receiving || length > stream.receive_window {
            let is_closed = !stream.is_receiving;
            let code = if is_closed { ErrorCode::StreamClosed } else { ErrorCode::FlowControl };
            self.return_connection_window(length);
            self.reset(slot, code);
            return Ok(());
        }
        stream.receive_window -= length;
        stream.is_receiving = !is_last;
        if let StreamState::Opened { head, is_above_limit } = &stream.state {
            let is_unary = is_last && !is_above_limit;
            let call = is_unary.then(|| self.handler.serve_unary(head, data, &self.info)).flatten();
            if let Some(call) = call {
                stream.state = StreamState::Unary(call);
                self.return_connection_window(length);
                self.poll_call(slot);
                return Ok(());
            }
            self.begin_call(slot, false);
        }
        // The call may have ended with its beginning.
        let Some(stream) = self.streams.open.get(slot) else {
            self.return_connection_window(length);
            return Ok(());
        };
        let is_read = stream.body.as_ref().is_some_and(|body| body.push(data));
        if let (true, Some(body)) = (is_last, &stream.body) {
            body.complete();
        }
        let unread = if is_read { data.len() } else { 0 };
        if unread < length {
            // No service reads padding, or the data of a body that was dropped.
            self.streams.open[slot].read += length - unread;
            self.return_window(slot);
        }
        self.return_connection_window(length - unread);
        Ok(())
    }

    fn headers(&mut self, header: FrameHeader, payload: &[u8]) -> Result<(), ConnectionError> {
        let mut block = without_padding(header, payload)?;
        if header.has(flag::PRIORITY) {
            block = block.get(5..).ok_or(ConnectionError::protocol("a frame is too short"))?;
        }
        let is_last = header.has(flag::END_STREAM);
        if header.has(flag::END_HEADERS) {
            return self.header_block(header.stream, is_last, block);
        }
        self.partial_headers =
            Some(PartialHeaders { stream: header.stream, is_last, block: block.to_vec() });
        Ok(())
    }

    fn continuation(&mut self, header: FrameHeader, payload: &[u8]) -> Result<(), ConnectionError> {
        let Some(mut headers) = self.partial_headers.take().filter(|it| it.stream == header.stream)
        else {
            return Err(ConnectionError::protocol("a header block continues on another stream"));
        };
        headers.block.extend_from_slice(payload);
        if headers.block.len() > HEADER_BLOCK_BYTES_MAX {
            let reason = "the headers are too long";
            return Err(ConnectionError::Closed { code: ErrorCode::EnhanceYourCalm, reason });
        }
        if header.has(flag::END_HEADERS) {
            return self.header_block(headers.stream, headers.is_last, &headers.block);
        }
        self.partial_headers = Some(headers);
        Ok(())
    }

    fn header_block(
        &mut self,
        id: u32,
        is_last: bool,
        block: &[u8],
    ) -> Result<(), ConnectionError> {
        let undecodable = |_| {
            let reason = "a header block cannot be decoded";
            ConnectionError::Closed { code: ErrorCode::Compression, reason }
        };
        if id.is_multiple_of(2) {
            return Err(ConnectionError::protocol("a client's streams have odd numbers"));
        }
        if id <= self.last_stream {
            self.heads.decode_trailers(block).map_err(undecodable)?;
            self.end_request(id);
            return Ok(());
        }
        let head = self.heads.decode(block).map_err(undecodable)?;
        if self.phase == Phase::Draining {
            return Ok(());
        }
        self.last_stream = id;
        if self.streams.open.len() >= self.streams_max {
            self.output.reset(id, ErrorCode::RefusedStream);
            return Ok(());
        }
        match head {
            DecodedHead::Request(head) => self.open(id, is_last, head),
            DecodedHead::Malformed => self.output.reset(id, ErrorCode::Protocol),
            DecodedHead::TooLong => {
                let mut response = Response::new(());
                *response.status_mut() = StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE;
                self.output.response_head(id, &response, true);
                if !is_last {
                    self.output.reset(id, ErrorCode::None);
                }
            }
        }
        Ok(())
    }

    fn open(&mut self, id: u32, is_last: bool, head: Arc<RequestHead>) {
        let slot = self.streams.insert(Stream {
            id,
            send_window: self.stream_send_window,
            receive_window: self.stream_receive_window,
            read: 0,
            is_receiving: !is_last,
            is_blocked: false,
            body: None,
            state: StreamState::Opened { head, is_above_limit: self.streams.is_at_limit() },
        });
        self.opened.push(slot);
    }

    /// Begins the calls whose data has not arrived with their heads.
    pub(super) fn begin_opened(&mut self) {
        let mut opened = std::mem::take(&mut self.opened);
        for slot in opened.drain(..) {
            self.begin_call(slot, true);
        }
        self.opened = opened;
    }

    /// Begins a call whose request may not be complete. `polls` is false if data follows at once.
    fn begin_call(&mut self, slot: usize, polls: bool) {
        let Some(stream) = self.streams.open.get_mut(slot) else { return };
        let StreamState::Opened { head, is_above_limit } = &stream.state else { return };
        let body = BodyQueue::new(slot, self.streams.woken.clone());
        let mut request = request(head, Incoming::Http2(body.reader()));
        if *is_above_limit {
            request.extensions_mut().insert(AboveStreamLimit);
        }
        if !stream.is_receiving && polls {
            body.complete();
        }
        stream.body = Some(body);
        stream.state = StreamState::Call(self.handler.serve(request, &self.info));
        if polls {
            self.poll_call(slot);
        } else {
            self.streams.wake(slot);
        }
    }

    /// Processes the end of a request that came with trailers.
    fn end_request(&mut self, id: u32) {
        let Some(slot) = self.streams.find(id) else { return };
        self.begin_call(slot, true);
        if let Some(stream) = self.streams.open.get_mut(slot) {
            stream.is_receiving = false;
            if let Some(body) = &stream.body {
                body.complete();
            }
        }
    }

    fn reset_by_client(
        &mut self,
        header: FrameHeader,
        payload: &[u8],
    ) -> Result<(), ConnectionError> {
        if payload.len() != 4 || header.stream == 0 || self.is_idle(header.stream) {
            return Err(ConnectionError::protocol("an invalid RST_STREAM"));
        }
        if let Some(slot) = self.streams.find(header.stream) {
            self.remove(slot);
        }
        Ok(())
    }

    fn settings(&mut self, header: FrameHeader, payload: &[u8]) -> Result<(), ConnectionError> {
        if header.has(flag::ACK) {
            return Ok(());
        }
        let (settings, []) = payload.as_chunks::<6>() else {
            let reason = "a setting has six bytes";
            return Err(ConnectionError::Closed { code: ErrorCode::FrameSize, reason });
        };
        for [a, b, value @ ..] in settings {
            let value = u32::from_be_bytes(*value);
            match u16::from_be_bytes([*a, *b]) {
                setting::HEADER_TABLE_SIZE => self.output.headers.set_table_bytes(value),
                setting::INITIAL_WINDOW_SIZE => self.set_stream_window(i64::from(value))?,
                // Frames of 16 KiB are always allowed, and larger ones are not needed.
                _ => {}
            }
        }
        self.output.frame(kind::SETTINGS, flag::ACK, 0, &[]);
        Ok(())
    }

    /// The windows of all streams change by the same amount, and may become negative.
    fn set_stream_window(&mut self, window: i64) -> Result<(), ConnectionError> {
        if window > WINDOW_MAX {
            return Err(flow_control("a window is too large"));
        }
        let change = window - self.stream_send_window;
        self.stream_send_window = window;
        let slots: Vec<usize> = self.streams.open.iter().map(|(slot, _)| slot).collect();
        for slot in slots {
            self.add_stream_window(slot, change)?;
        }
        Ok(())
    }

    fn add_stream_window(&mut self, slot: usize, change: i64) -> Result<(), ConnectionError> {
        let stream = &mut self.streams.open[slot];
        let had_room = stream.send_window > 0;
        stream.send_window += change;
        if stream.send_window > WINDOW_MAX {
            return Err(flow_control("a window is too large"));
        }
        if !had_room && stream.send_window > 0 {
            self.block(slot);
        }
        Ok(())
    }

    fn window_update(
        &mut self,
        header: FrameHeader,
        payload: &[u8],
    ) -> Result<(), ConnectionError> {
        let Ok(bytes) = <[u8; 4]>::try_from(payload) else {
            let reason = "a window update has four bytes";
            return Err(ConnectionError::Closed { code: ErrorCode::FrameSize, reason });
        };
        let change = i64::from(u32::from_be_bytes(bytes) & (u32::MAX >> 1));
        if header.stream == 0 {
            self.send_window += change;
            if change == 0 || self.send_window > WINDOW_MAX {
                return Err(flow_control("a window is too large, or an update is empty"));
            }
        } else if let Some(slot) = self.streams.find(header.stream) {
            if change == 0 || self.add_stream_window(slot, change).is_err() {
                self.reset(slot, ErrorCode::FlowControl);
            }
        } else if self.is_idle(header.stream) {
            return Err(ConnectionError::protocol("a window of a stream that is not open"));
        }
        Ok(())
    }

    fn ping(&mut self, header: FrameHeader, payload: &[u8]) -> Result<(), ConnectionError> {
        if payload.len() != 8 {
            let reason = "a ping has eight bytes";
            return Err(ConnectionError::Closed { code: ErrorCode::FrameSize, reason });
        }
        if header.has(flag::ACK) {
            self.ping_was_answered(payload);
            return Ok(());
        }
        let has_sent_response = std::mem::take(&mut self.output.has_sent_response);
        self.output.frame(kind::PING, flag::ACK, 0, payload);
        let has_streams = !self.streams.open.is_empty();
        if !self.pings.record(Instant::now(), has_streams, has_sent_response) {
            let (code, reason) = (ErrorCode::EnhanceYourCalm, "too_many_pings");
            return Err(ConnectionError::Closed { code, reason });
        }
        Ok(())
    }

    /// Lets the client send more on a stream of which the service has read something.
    pub(super) fn return_window(&mut self, slot: usize) {
        let Some(stream) = self.streams.open.get_mut(slot) else { return };
        let Some(body) = &stream.body else { return };
        let read = body.take_read();
        stream.read += read;
        if stream.is_receiving && is_due(stream.read, stream.receive_window) {
            let read = std::mem::take(&mut stream.read);
            stream.receive_window += read;
            self.output.window_update(stream.id, read);
        }
        self.return_connection_window(read);
    }

    pub(super) fn return_connection_window(&mut self, bytes: usize) {
        self.read += bytes;
        if is_due(self.read, self.receive_window) {
            let read = std::mem::take(&mut self.read);
            self.receive_window += read;
            self.output.window_update(0, read);
        }
    }
}

/// True if the client gets back its window, of which `window` bytes are left: not for each message, but
/// before it has to wait.
fn is_due(read: usize, window: usize) -> bool {
    read > window / 2
}

fn flow_control(reason: &'static str) -> ConnectionError {
    ConnectionError::Closed { code: ErrorCode::FlowControl, reason }
}

/// Returns the payload of DATA or HEADERS without its padding.
fn without_padding(header: FrameHeader, payload: &[u8]) -> Result<&[u8], ConnectionError> {
    if !header.has(flag::PADDED) {
        return Ok(payload);
    }
    let (padding, rest) =
        payload.split_first().ok_or(ConnectionError::protocol("a frame is too short"))?;
    let end = rest.len().checked_sub(usize::from(*padding));
    let end = end.ok_or(ConnectionError::protocol("a frame has more padding than bytes"))?;
    Ok(&rest[..end])
}

fn request(head: &RequestHead, body: Incoming) -> Request<Incoming> {
    let mut request = Request::new(body);
    *request.method_mut() = head.method.clone();
    *request.uri_mut() = Uri::from(head.path.clone());
    *request.version_mut() = http::Version::HTTP_2;
    *request.headers_mut() = head.headers.clone();
    request
}
