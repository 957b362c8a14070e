//! Encodes a response with many keys in parts, as fast as its client reads it.
//!
//! A gRPC message needs only its length in advance. So no buffer has the whole response, and the other
//! clients of the thread do not wait while it is encoded.

use std::collections::VecDeque;
use std::vec;

use bytes::BufMut as _;
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint, message};
use proto::EncodedKeyValue;
use proto::etcdserverpb::response_op::Response as OpResponse;
use proto::etcdserverpb::{
    DeleteRangeResponse, PutResponse, RangeResponse, ResponseOp, TxnResponse, WatchResponse,
};
use proto::mvccpb::Event;

use crate::limits::RESPONSE_CHUNK_BYTES;

/// Length of the header of a gRPC message: one byte for the compression flag, four for the length.
pub const MESSAGE_HEADER_BYTES: usize = 5;

/// The numbers of the repeated fields in `rpc.proto`.
const RANGE_KVS: u32 = 2;
const DELETE_RANGE_PREV_KVS: u32 = 3;
const TXN_RESPONSES: u32 = 3;
pub const WATCH_EVENTS: u32 = 11;
/// The same for the variants of a `ResponseOp`.
const OP_RANGE: u32 = 1;
const OP_PUT: u32 = 2;
const OP_DELETE_RANGE: u32 = 3;
const OP_TXN: u32 = 4;

/// Appends a message with its gRPC header. `length` is its encoded length.
pub fn encode_whole(message: &impl Message, length: usize, buffer: &mut Vec<u8>) {
    buffer.reserve(MESSAGE_HEADER_BYTES + length);
    put_header(length, buffer);
    message.encode_raw(buffer);
}

/// Appends the gRPC header of a message with this length.
pub fn put_header(length: usize, buffer: &mut Vec<u8>) {
    buffer.put_u8(0);
    buffer.put_u32(length as u32);
}

/// The rest of a message. Its encoding is the same as that of prost.
#[derive(Default)]
pub struct MessageParts {
    parts: VecDeque<Part>,
    /// Length of their encoding.
    bytes: usize,
    /// Memory of the lists of rows and events.
    list_bytes: usize,
}

enum Part {
    Encoded(Vec<u8>),
    /// Values of the repeated field with this number.
    Rows(u32, vec::IntoIter<EncodedKeyValue>),
    Events(vec::IntoIter<Event>),
}

impl MessageParts {
    /// Puts the gRPC header before the message.
    pub fn with_header(self) -> Self {
        let mut header = Vec::new();
        put_header(self.bytes, &mut header);
        self.after(header)
    }

    /// Length of the encoding that is left.
    pub fn encoded_len(&self) -> usize {
        self.bytes
    }

    /// Approximate memory of the rest.
    pub fn held_bytes(&self) -> usize {
        if self.bytes == 0 { 0 } else { self.bytes + self.list_bytes }
    }

    /// Appends as much as fits into [`RESPONSE_CHUNK_BYTES`]. An empty buffer gets the next row or event,
    /// even if that is longer.
    pub fn encode_next(&mut self, buffer: &mut Vec<u8>) {
        let before = buffer.len();
        buffer.reserve(self.bytes.min(RESPONSE_CHUNK_BYTES.saturating_sub(before)));
        while self.parts.pop_front_if(|part| part.encode_next(buffer)).is_some() {}
        self.bytes -= buffer.len() - before;
    }

    fn encoded(message: &impl Message) -> Self {
        Self::default().after(message.encode_to_vec())
    }

    fn repeated<M: Message>(
        number: u32,
        values: Vec<M>,
        part: impl FnOnce(vec::IntoIter<M>) -> Part,
    ) -> Self {
        let bytes = message::encoded_len_repeated(number, &values);
        let list_bytes = size_of_val(&values[..]);
        Self { parts: [part(values.into_iter())].into(), bytes, list_bytes }
    }

    fn rows(number: u32, rows: Vec<EncodedKeyValue>) -> Self {
        Self::repeated(number, rows, |rows| Part::Rows(number, rows))
    }

    fn after(mut self, encoded: Vec<u8>) -> Self {
        self.bytes += encoded.len();
        self.parts.push_front(Part::Encoded(encoded));
        self
    }

    fn chain(mut self, mut next: Self) -> Self {
        self.parts.append(&mut next.parts);
        self.bytes += next.bytes;
        self.list_bytes += next.list_bytes;
        self
    }

    /// Makes the message a field of another one.
    fn into_field(self, number: u32) -> Self {
        let mut key = Vec::new();
        encode_key(number, WireType::LengthDelimited, &mut key);
        encode_varint(self.bytes as u64, &mut key);
        self.after(key)
    }
}

impl Part {
    /// Returns true if all of this part is in the buffer.
    fn encode_next(&mut self, buffer: &mut Vec<u8>) -> bool {
        match self {
            Self::Encoded(bytes) if !has_room(buffer, bytes.len()) => false,
            Self::Encoded(bytes) => {
                buffer.extend_from_slice(bytes);
                true
            }
            Self::Rows(number, rows) => encode_values(*number, rows, buffer),
            Self::Events(events) => encode_values(WATCH_EVENTS, events, buffer),
        }
    }
}

fn encode_values<M: Message>(
    number: u32,
    values: &mut vec::IntoIter<M>,
    buffer: &mut Vec<u8>,
) -> bool {
    while let Some(value) = values.as_slice().first() {
        let bytes = message::encoded_len(number, value);
        if !has_room(buffer, bytes) {
            return false;
        }
        buffer.reserve_exact(bytes);
        message::encode(number, value, buffer);
        values.next();
    }
    true
}

fn has_room(buffer: &[u8], bytes: usize) -> bool {
    buffer.is_empty() || buffer.len() + bytes <= RESPONSE_CHUNK_BYTES
}

impl From<RangeResponse> for MessageParts {
    fn from(mut range: RangeResponse) -> Self {
        let (header, kvs) = (range.header.take(), std::mem::take(&mut range.kvs));
        Self::encoded(&RangeResponse { header, ..Default::default() })
            .chain(Self::rows(RANGE_KVS, kvs))
            .chain(Self::encoded(&range))
    }
}

impl From<PutResponse> for MessageParts {
    fn from(put: PutResponse) -> Self {
        Self::encoded(&put)
    }
}

impl From<DeleteRangeResponse> for MessageParts {
    fn from(mut deletion: DeleteRangeResponse) -> Self {
        let rows = Self::rows(DELETE_RANGE_PREV_KVS, std::mem::take(&mut deletion.prev_kvs));
        Self::encoded(&deletion).chain(rows)
    }
}

impl From<TxnResponse> for MessageParts {
    fn from(mut txn: TxnResponse) -> Self {
        let responses = std::mem::take(&mut txn.responses).into_iter();
        let fields = responses.map(|op| Self::from(op).into_field(TXN_RESPONSES));
        fields.fold(Self::encoded(&txn), Self::chain)
    }
}

impl From<ResponseOp> for MessageParts {
    fn from(op: ResponseOp) -> Self {
        match op.response {
            Some(OpResponse::ResponseRange(range)) => Self::from(range).into_field(OP_RANGE),
            Some(OpResponse::ResponsePut(put)) => Self::from(put).into_field(OP_PUT),
            Some(OpResponse::ResponseDeleteRange(deletion)) => {
                Self::from(deletion).into_field(OP_DELETE_RANGE)
            }
            Some(OpResponse::ResponseTxn(txn)) => Self::from(txn).into_field(OP_TXN),
            None => Self::default(),
        }
    }
}

impl From<WatchResponse> for MessageParts {
    fn from(mut response: WatchResponse) -> Self {
        let events = std::mem::take(&mut response.events);
        Self::encoded(&response).chain(Self::repeated(WATCH_EVENTS, events, Part::Events))
    }
}

#[cfg(test)]
mod tests {
    use proto::KeyValue;
    use proto::etcdserverpb::ResponseHeader;

    use super::*;

    fn header() -> Option<ResponseHeader> {
        Some(ResponseHeader { cluster_id: 1, member_id: 2, revision: 3, raft_term: 4 })
    }

    fn rows(count: usize, value_bytes: usize) -> Vec<EncodedKeyValue> {
        let value = bytes::Bytes::from(vec![7; value_bytes]);
        let kv =
            |n| KeyValue { key: format!("{n}").into(), value: value.clone(), ..<_>::default() };
        (0..count).map(|n| EncodedKeyValue::new(&kv(n))).collect()
    }

    /// Compares the encoding with that of prost. Returns the length of the longest piece.
    fn check(message: impl Message + Into<MessageParts>) -> usize {
        let (mut expected, mut pieces) = (Vec::new(), Vec::new());
        encode_whole(&message, message.encoded_len(), &mut expected);
        let mut parts = message.into().with_header();
        assert!(parts.held_bytes() >= expected.len());
        while parts.encoded_len() > 0 {
            let mut piece = Vec::new();
            parts.encode_next(&mut piece);
            assert!(!piece.is_empty());
            pieces.push(piece);
        }
        assert!(pieces.concat() == expected);
        assert_eq!(parts.held_bytes(), 0);
        pieces.iter().map(Vec::len).max().unwrap()
    }

    fn txn(count: usize, value_bytes: usize) -> TxnResponse {
        let (header, kvs) = (header(), rows(count, value_bytes));
        let op = |response| ResponseOp { response: Some(response) };
        let range = RangeResponse { header, kvs: kvs.clone(), more: true, count: 9 };
        let mut responses = vec![
            op(OpResponse::ResponseRange(range)),
            op(OpResponse::ResponseRange(RangeResponse::default())),
            ResponseOp::default(),
            op(OpResponse::ResponsePut(PutResponse { header, prev_kv: kvs.first().cloned() })),
            op(OpResponse::ResponseDeleteRange(DeleteRangeResponse {
                header,
                deleted: 5,
                prev_kvs: kvs,
            })),
        ];
        let nested = TxnResponse { header, succeeded: false, responses: responses.clone() };
        responses.insert(1, op(OpResponse::ResponseTxn(nested)));
        TxnResponse { header, succeeded: true, responses }
    }

    #[test]
    fn pieces_are_short_and_have_the_encoding_of_prost() {
        for (count, value_bytes) in [(0, 0), (1, 10), (5000, 0), (100, 1000), (3, 40_000)] {
            let piece_bytes_max = RESPONSE_CHUNK_BYTES.max(2 * value_bytes + 100);
            assert!(check(txn(count, value_bytes)) <= piece_bytes_max);
            let event =
                |kv: EncodedKeyValue| Event { r#type: 1, kv: Some(kv.clone()), prev_kv: Some(kv) };
            let watch = WatchResponse {
                header: header(),
                watch_id: 1,
                created: true,
                canceled: true,
                compact_revision: 2,
                cancel_reason: "reason".into(),
                fragment: true,
                events: rows(count, value_bytes).into_iter().map(event).collect(),
            };
            assert!(check(watch) <= piece_bytes_max);
        }
    }
}
