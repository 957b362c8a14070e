//! Converts between JSON and protobuf, with the descriptors of the messages.

use std::sync::{Arc, LazyLock};

use bytes::{Buf as _, Bytes, BytesMut};
use hyper::body::Body;
use prost::Message as _;
use prost_reflect::{DescriptorPool, DeserializeOptions, DynamicMessage, Kind, MessageDescriptor};
use serde_json::Value;
use tonic::Status;

use super::{json, read_piece};
use crate::net::incoming::Incoming;
use crate::net::messages::{MESSAGE_HEADER_BYTES, put_header};
use crate::net::request_body::ReceivedBody;

/// Message types of a call.
pub struct GatewayCall {
    pub request: MessageDescriptor,
    pub response: MessageDescriptor,
    pub is_client_streaming: bool,
    pub is_server_streaming: bool,
}

static POOL: LazyLock<DescriptorPool> = LazyLock::new(|| {
    DescriptorPool::decode(proto::DESCRIPTORS).expect("what the build compiled can be read")
});

const DESERIALIZE_OPTIONS: DeserializeOptions =
    DeserializeOptions::new().deny_unknown_fields(false);

/// Returns the call of a path like `/etcdserverpb.KV/Range`.
pub fn call(path: &str) -> Option<Arc<GatewayCall>> {
    let (service, method) = path.strip_prefix('/')?.split_once('/')?;
    let service = POOL.get_service_by_name(service)?;
    let method = service.methods().find(|known| known.name() == method)?;
    Some(Arc::new(GatewayCall {
        request: method.input(),
        response: method.output(),
        is_client_streaming: method.is_client_streaming(),
        is_server_streaming: method.is_server_streaming(),
    }))
}

/// Returns a message with the header that gRPC has before every message.
pub fn framed(message: &Bytes) -> Bytes {
    let mut frame = Vec::with_capacity(MESSAGE_HEADER_BYTES + message.len());
    put_header(message.len(), &mut frame);
    frame.extend_from_slice(message);
    frame.into()
}

/// Takes the first message out of a frame of a response, which has whole messages.
pub fn take_message(frame: &mut Bytes) -> Option<Bytes> {
    let length = u32::from_be_bytes(frame.get(1..MESSAGE_HEADER_BYTES)?.try_into().ok()?) as usize;
    frame.advance(MESSAGE_HEADER_BYTES);
    let message = frame.split_to(length);
    if frame.is_empty() {
        // It would keep the message in memory.
        *frame = Bytes::new();
    }
    Some(message)
}

/// Returns a message as JSON.
pub fn to_json(kind: &MessageDescriptor, message: &[u8]) -> Result<Vec<u8>, Status> {
    // Base64 takes a third more. A buffer that grows would be in memory twice meanwhile.
    let mut json = Vec::with_capacity(message.len() + message.len() / 2);
    json::write(kind, message, &mut json).map_err(|error| Status::internal(error.to_string()))?;
    Ok(json)
}

/// The JSON of a message may have twice its size, because of base64 and escapes.
pub fn json_bytes_max(message_bytes_max: usize) -> usize {
    message_bytes_max * 2
}

/// The JSON values of a request's body, one after the other.
pub struct JsonValues<B = Incoming> {
    body: ReceivedBody<B>,
    bytes: BytesMut,
    scanner: JsonValueScanner,
    bytes_max: usize,
    /// True if there may be several values, without a time limit between them.
    is_stream: bool,
}

impl<B> JsonValues<B>
where
    B: Body<Data = Bytes, Error: Into<Box<dyn std::error::Error + Send + Sync>>> + Unpin,
{
    pub fn new(body: ReceivedBody<B>, message_bytes_max: usize, is_stream: bool) -> JsonValues<B> {
        let (bytes, scanner) = Default::default();
        JsonValues { body, bytes, scanner, bytes_max: json_bytes_max(message_bytes_max), is_stream }
    }

    /// Returns the next value as protobuf, or `None` at the end of the body.
    pub async fn next(&mut self, kind: &MessageDescriptor) -> Result<Option<Bytes>, Status> {
        loop {
            if self.scanner.is_complete(&self.bytes)
                && let Some((message, length)) = first(&self.bytes, kind)?
            {
                // Copied, because a slice would keep all received bytes in memory, and a call may never end.
                self.bytes = BytesMut::from(&self.bytes[length..]);
                self.body.message_ended(self.bytes.len());
                return Ok(Some(message));
            }
            if self.is_stream && self.scanner.is_before_value() {
                self.bytes = BytesMut::new();
                self.scanner = JsonValueScanner::default();
                self.body.message_ended(0);
            }
            if !read_piece(&mut self.body, &mut self.bytes, self.bytes_max).await? {
                let Some((message, _)) = first(&self.bytes, kind)? else { return Ok(None) };
                self.bytes = BytesMut::new();
                self.body.message_ended(0);
                return Ok(Some(message));
            }
        }
    }
}

/// Returns the first value and its length in bytes, or `None` if there is only white space.
pub(super) fn first(
    bytes: &[u8],
    kind: &MessageDescriptor,
) -> Result<Option<(Bytes, usize)>, Status> {
    if bytes.iter().all(u8::is_ascii_whitespace) {
        return Ok(None);
    }
    let invalid = |error: serde_json::Error| Status::invalid_argument(error.to_string());
    // The value is first parsed as plain JSON to find its end. Then the message is decoded from it alone.
    let mut values = serde_json::Deserializer::from_slice(bytes).into_iter::<Skipped>();
    values.next().transpose().map_err(invalid)?;
    let length = values.byte_offset();
    let mut json = serde_json::Deserializer::from_slice(&bytes[..length]);
    let message =
        DynamicMessage::deserialize_with_options(kind.clone(), &mut json, &DESERIALIZE_OPTIONS)
            .or_else(|error| {
                let mut json = serde_json::from_slice(&bytes[..length])?;
                normalize(&mut json, &Kind::Message(kind.clone()));
                DynamicMessage::deserialize_with_options(kind.clone(), json, &DESERIALIZE_OPTIONS)
                    .map_err(|_| error)
            });
    let message = message.map_err(invalid)?;
    Ok(Some((message.encode_to_vec().into(), length)))
}

/// Rewrites the spellings that etcd takes and the library does not: line ends in base64, and whole numbers with
/// a fraction or an exponent.
fn normalize(json: &mut Value, kind: &Kind) {
    match (kind, &mut *json) {
        (_, Value::Array(items)) => items.iter_mut().for_each(|item| normalize(item, kind)),
        (Kind::Message(message), Value::Object(fields)) => {
            for (name, value) in fields {
                if let Some(field) =
                    message.get_field_by_name(name).or_else(|| message.get_field_by_json_name(name))
                {
                    normalize(value, &field.kind());
                }
            }
        }
        (Kind::Bytes, Value::String(text)) => text.retain(|c| c != '\r' && c != '\n'),
        (Kind::Enum(_) | Kind::Int64 | Kind::Uint64 | Kind::Int32 | Kind::Uint32, value) => {
            let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            let is_json = text.trim() == text && text.parse::<serde_json::Number>().is_ok();
            let number =
                base::text::parse_integer(&text).ok().and_then(serde_json::Number::from_i128);
            // A larger float has lost digits.
            let is_exact = value.as_f64().is_none_or(|float| float.abs() < 2f64.powi(53));
            if let Some(number) = number.filter(|_| is_json && is_exact) {
                *value = number.into();
            }
        }
        _ => {}
    }
}

type Skipped = serde::de::IgnoredAny;

/// Finds the end of a JSON object in a stream of bytes while they arrive.
///
/// Each byte is scanned once, however small the pieces are. If all bytes were parsed again with
/// each piece, a client that sends single bytes could keep a processor busy.
#[derive(Debug, Default)]
pub struct JsonValueScanner {
    /// Scanned bytes of this value.
    seen: usize,
    depth: usize,
    in_string: bool,
    /// True after a backslash within a string.
    escaped: bool,
}

impl JsonValueScanner {
    /// Returns true if `bytes` contain a whole value. They must begin with the bytes of the call
    /// before, and not with another value. Bytes that are no object count as whole at once, so that
    /// the parser reports the error.
    pub fn is_complete(&mut self, bytes: &[u8]) -> bool {
        for byte in &bytes[self.seen.min(bytes.len())..] {
            self.seen += 1;
            if self.ends_with(*byte) {
                *self = JsonValueScanner::default();
                return true;
            }
        }
        false
    }

    /// True if only white space was scanned of this value.
    pub fn is_before_value(&self) -> bool {
        self.depth == 0
    }

    fn ends_with(&mut self, byte: u8) -> bool {
        if self.in_string {
            match byte {
                _ if self.escaped => self.escaped = false,
                b'\\' => self.escaped = true,
                b'"' => self.in_string = false,
                _ => {}
            }
            return false;
        }
        match byte {
            b'{' | b'[' => self.depth += 1,
            b'}' | b']' => {
                self.depth = self.depth.saturating_sub(1);
                return self.depth == 0;
            }
            _ if byte.is_ascii_whitespace() => {}
            // Messages are objects.
            _ if self.depth == 0 => return true,
            b'"' => self.in_string = true,
            _ => {}
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::sync::mpsc;

    use super::*;
    use crate::net::request_body::{Framing, RequestBody, RequestMemory};

    /// Returns a stream that has sent this, with a time limit of zero for each message.
    async fn stream(
        sent: &'static str,
    ) -> (JsonValues<RequestBody>, mpsc::Sender<Result<Bytes, Status>>) {
        let (sender, pieces) = mpsc::channel(1);
        sender.send(Ok(sent.into())).await.unwrap();
        let (framing, memory) = (Framing::Json { announced_bytes: 0 }, RequestMemory::new(true));
        let mut body = ReceivedBody::new(RequestBody::Messages(pieces), framing, memory);
        body.timeout = Duration::ZERO;
        (JsonValues::new(body, 1 << 20, true), sender)
    }

    #[tokio::test]
    async fn a_stream_times_out_only_within_a_value() {
        let kind = &call("/etcdserverpb.Lease/LeaseKeepAlive").unwrap().request;
        let (mut late, _begun) = stream(r#"{"ID":"1"} {"ID""#).await;
        let (mut idle, more) = stream("{\"ID\":\"1\"}\r\n").await;
        for values in [&mut late, &mut idle] {
            assert!(values.next(kind).await.unwrap().is_some());
        }
        tokio::select! {
            biased;
            ended = idle.next(kind) => panic!("an idle stream has no deadline: {ended:?}"),
            ended = late.next(kind) => {
                assert_eq!(ended.unwrap_err().code(), tonic::Code::DeadlineExceeded);
            }
        }
        more.send(Ok("\n{\"ID\":\"2\"}".into())).await.unwrap();
        assert!(idle.next(kind).await.unwrap().is_some());
        more.send(Ok("{".into())).await.unwrap();
        let ended = idle.next(kind).await.unwrap_err();
        assert_eq!(ended.code(), tonic::Code::DeadlineExceeded);
    }

    fn json_of(path: &str, json: &str) -> String {
        let call = call(path).unwrap();
        let (message, _) = first(json.as_bytes(), &call.request).unwrap().unwrap();
        String::from_utf8(to_json(&call.request, &message).unwrap()).unwrap()
    }

    #[test]
    fn json_field_names_are_accepted_in_two_spellings() {
        let range = "/etcdserverpb.KV/Range";
        let json = r#"{"key":"YQ","rangeEnd":"Yg==","limit":7,"sort_order":"DESCEND","nobody":1}"#;
        let want = r#"{"key":"YQ==","range_end":"Yg==","limit":"7","sort_order":"DESCEND"}"#;
        assert_eq!(json_of(range, json), want);
        assert_eq!(json_of("/etcdserverpb.Lease/LeaseGrant", r#"{"TTL":"5"}"#), r#"{"TTL":"5"}"#);
        assert_eq!(
            json_of(range, r#"{"sort_target":1,"limit":"0"}"#),
            r#"{"sort_target":"VERSION"}"#
        );
    }

    #[test]
    fn consecutive_json_values_are_separated() {
        let kind = &call("/etcdserverpb.Watch/Watch").unwrap().request;
        let json = br#" {"progress_request":{}} {"cancel_request":{"watch_id":"3"}}"#;
        for cut in 0..json.len() {
            assert_eq!(JsonValueScanner::default().is_complete(&json[..cut]), cut >= 24, "{cut}");
        }
        let (_, length) = first(json, kind).unwrap().unwrap();
        let (second, _) = first(&json[length..], kind).unwrap().unwrap();
        let json = String::from_utf8(to_json(kind, &second).unwrap()).unwrap();
        assert_eq!(json, r#"{"cancel_request":{"watch_id":"3"}}"#);
        for invalid in
            ["{", "[]", r#"{"progress_request":3}"#, "x", r#"{"cancel_request":{"watch_id":"y"}}"#]
        {
            assert!(first(invalid.as_bytes(), kind).is_err(), "{invalid}");
        }
        assert!(first(b" \n", kind).unwrap().is_none());
    }

    #[test]
    fn a_value_is_complete_at_its_last_byte_for_any_read_size() {
        let json = br#" {"a":"}\"{\\","b":[{},{"c":1}]} "#;
        let end = json.len() - 2;
        for step in 1..json.len() {
            let mut scanner = JsonValueScanner::default();
            let whole = (0..json.len()).step_by(step).find(|&at| scanner.is_complete(&json[..at]));
            assert!(whole.is_none_or(|at| at > end && at - step <= end), "{step}: {whole:?}");
        }
        assert!(JsonValueScanner::default().is_complete(json));
    }

    #[test]
    fn whitespace_does_not_begin_a_value() {
        for (bytes, before) in
            [("", true), (" \n", true), ("{", false), (" [", false), ("{}", true)]
        {
            let mut scanner = JsonValueScanner::default();
            scanner.is_complete(bytes.as_bytes());
            assert_eq!(scanner.is_before_value(), before, "{bytes:?}");
        }
    }

    #[test]
    fn input_that_is_no_object_counts_as_complete() {
        for invalid in ["}", "x", "\"", " 1", "]"] {
            assert!(JsonValueScanner::default().is_complete(invalid.as_bytes()), "{invalid}");
        }
        for open in ["", " ", "{", "[{}", "{\"", "{\"}", "{\"\\\""] {
            assert!(!JsonValueScanner::default().is_complete(open.as_bytes()), "{open}");
        }
    }
}
