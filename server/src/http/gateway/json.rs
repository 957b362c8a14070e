//! Converts protobuf to JSON in parts, because a message that is decoded as a whole takes ten times its size.

use prost::DecodeError;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, SerializeOptions};
use store::thresholds;

const SERIALIZE_OPTIONS: SerializeOptions = SerializeOptions::new().use_proto_field_name(true);

/// Appends a message to `json`.
pub fn write(
    kind: &MessageDescriptor,
    message: &[u8],
    json: &mut Vec<u8>,
) -> Result<(), Box<dyn std::error::Error>> {
    if message.len() <= thresholds().inline_json_bytes {
        let message = DynamicMessage::decode(kind.clone(), message)?;
        message
            .serialize_with_options(&mut serde_json::Serializer::new(json), &SERIALIZE_OPTIONS)?;
        return Ok(());
    }
    json.push(b'{');
    for (field, bytes) in fields(kind, message)? {
        let before = json.len();
        if json.last() != Some(&b'{') {
            json.push(b',');
        }
        let after_comma = json.len();
        match field.kind() {
            Kind::Message(inner) => write_messages(&field, &inner, bytes, json)?,
            _ => {
                // An object with this field only, without its braces.
                let whole = DynamicMessage::decode(kind.clone(), bytes)?;
                whole.serialize_with_options(
                    &mut serde_json::Serializer::new(&mut *json),
                    &SERIALIZE_OPTIONS,
                )?;
                json.pop();
                json.remove(after_comma);
            }
        }
        // Fields with their default value are left out.
        if json.len() == after_comma {
            json.truncate(before);
        }
    }
    json.push(b'}');
    Ok(())
}

/// Writes a field whose type is a message: its name, and one message or a list.
fn write_messages(
    field: &FieldDescriptor,
    kind: &MessageDescriptor,
    mut bytes: &[u8],
    json: &mut Vec<u8>,
) -> Result<(), Box<dyn std::error::Error>> {
    json.extend([b"\"", field.name().as_bytes(), b"\":"].concat());
    if field.is_list() {
        json.push(b'[');
    }
    let mut is_first = true;
    while !bytes.is_empty() {
        decode_key(&mut bytes)?;
        let length = decode_varint(&mut bytes)? as usize;
        let (message, rest) = bytes.split_at_checked(length).ok_or("a message is truncated")?;
        bytes = rest;
        if !std::mem::take(&mut is_first) {
            json.push(b',');
        }
        write(kind, message, json)?;
    }
    if field.is_list() {
        json.push(b']');
    }
    Ok(())
}

/// Returns the known fields of a message, each with all its bytes. prost writes the elements of a
/// field in a row.
fn fields<'m>(
    kind: &MessageDescriptor,
    message: &'m [u8],
) -> Result<Vec<(FieldDescriptor, &'m [u8])>, DecodeError> {
    let (mut fields, mut begin, mut rest) = (Vec::new(), message, message);
    while !rest.is_empty() {
        let (number, wire_type) = decode_key(&mut rest)?;
        skip(wire_type, number, &mut rest)?;
        let next = rest.first().map(|_| decode_key(&mut &*rest)).transpose()?;
        if next.is_some_and(|(next, _)| next == number) {
            continue;
        }
        let bytes = &begin[..begin.len() - rest.len()];
        fields.extend(kind.get_field(number).map(|field| (field, bytes)));
        begin = rest;
    }
    Ok(fields)
}

fn skip(wire_type: WireType, number: u32, rest: &mut &[u8]) -> Result<(), DecodeError> {
    skip_field(wire_type, number, rest, DecodeContext::default())
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use proto::etcdserverpb::response_op::Response;
    use proto::etcdserverpb::{RangeResponse, ResponseHeader, ResponseOp, TxnResponse};
    use proto::{EncodedKeyValue, KeyValue};

    use super::*;
    use crate::http::gateway::messages::call;

    fn range(keys: u32) -> RangeResponse {
        let row = |key: u32| {
            let (key, value) = (key.to_be_bytes().to_vec().into(), vec![b'v'; 1000].into());
            let kv = KeyValue { key, value, mod_revision: 7, ..KeyValue::default() };
            EncodedKeyValue::from(&kv)
        };
        let header = Some(ResponseHeader { revision: 9, ..ResponseHeader::default() });
        let kvs = (0..keys).map(row).collect();
        RangeResponse { header, kvs, more: false, count: keys.into() }
    }

    /// Converting in parts gives the same JSON as converting the whole message.
    #[test]
    fn json_written_in_parts_equals_json_of_the_whole_message() {
        let whole = |kind: &MessageDescriptor, message: &[u8]| {
            let message = DynamicMessage::decode(kind.clone(), message).unwrap();
            let mut json = Vec::new();
            let mut serializer = serde_json::Serializer::new(&mut json);
            message.serialize_with_options(&mut serializer, &SERIALIZE_OPTIONS).unwrap();
            String::from_utf8(json).unwrap()
        };
        let op = |range| ResponseOp { response: Some(Response::ResponseRange(range)) };
        let responses = vec![op(range(1)), op(range(200)), op(range(0))];
        let txn = TxnResponse { header: None, succeeded: true, responses };
        for (path, message) in [
            ("/etcdserverpb.KV/Range", range(200).encode_to_vec()),
            ("/etcdserverpb.KV/Txn", txn.encode_to_vec()),
        ] {
            assert!(message.len() > 2 * thresholds().inline_json_bytes);
            let kind = &call(path).unwrap().response;
            let mut json = Vec::new();
            write(kind, &message, &mut json).unwrap();
            assert_eq!(String::from_utf8(json).unwrap(), whole(kind, &message));
            assert!(write(kind, &message[..message.len() - 1], &mut Vec::new()).is_err());
        }
    }
}
