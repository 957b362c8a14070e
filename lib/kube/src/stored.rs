//! The layers of a stored value: encryption, compression, and protobuf, JSON or CBOR.

use std::borrow::Cow;
use std::io::Read as _;

use flate2::bufread::DeflateDecoder;
use serde_json::Value;

use crate::encryption::{self, Keyring};
use crate::formats::{CBOR, parse_json_or_cbor};
use crate::{Detail, Error, invalid, protobuf};

/// Size of an object after decompression. An API server stores less than a fourth of it.
const BYTES_MAX: usize = 16 << 20;

const PROTOBUF: &[u8] = b"k8s\0";
const COMPRESSED: &[u8] = b"\0k8s";

/// True if a value is an object in a form that is no text.
#[must_use]
pub fn is_object(value: &[u8]) -> bool {
    [PROTOBUF, COMPRESSED, CBOR, encryption::PREFIX].iter().any(|prefix| value.starts_with(prefix))
}

/// Returns the object, and warnings about it.
pub(crate) fn decode(
    key: &[u8],
    value: &[u8],
    keyring: &Keyring,
    detail: Detail,
) -> Result<(Value, Vec<String>), Error> {
    let plain = decompress(keyring.decrypt(key, value)?)?;
    if let Some(envelope) = plain.strip_prefix(PROTOBUF) {
        return protobuf::decode(envelope, detail);
    }
    let mut object = parse_json_or_cbor(&plain)
        .ok()
        .filter(|it| it["kind"].is_string() && it["metadata"].is_object());
    if let Some(Value::Object(metadata)) =
        object.as_mut().map(|it| &mut it["metadata"]).filter(|_| detail != Detail::All)
    {
        metadata.remove("managedFields");
    }
    Ok((object.ok_or_else(|| invalid("it is damaged, or is no object of Kubernetes"))?, Vec::new()))
}

/// Returns a value with `object` to replace `old`. It has the same encryption. It is not compressed, and JSON
/// takes the place of CBOR: the API server reads these forms with any settings.
pub(crate) fn encode(
    key: &[u8],
    old: &[u8],
    object: &Value,
    keyring: &Keyring,
) -> Result<Vec<u8>, Error> {
    let plain = match decompress(keyring.decrypt(key, old)?)?.strip_prefix(PROTOBUF) {
        Some(envelope) => [PROTOBUF, &protobuf::encode(envelope, object)?].concat(),
        None => format!("{object}\n").into_bytes(),
    };
    keyring.encrypt_like(key, old, plain)
}

/// ```text
/// 00 "k8s" | algorithm | CRC32C of all other bytes u32 | the value, or its length and DEFLATE
/// ```
fn decompress(value: Cow<'_, [u8]>) -> Result<Cow<'_, [u8]>, Error> {
    let too_large = || invalid(format!("it is larger than {} MiB", BYTES_MAX >> 20));
    if !value.starts_with(COMPRESSED) {
        return if value.len() > BYTES_MAX { Err(too_large()) } else { Ok(value) };
    }
    let damaged = || invalid("its compressed form is damaged");
    let (head, rest) = value.split_first_chunk::<5>().ok_or_else(damaged)?;
    let (crc, mut body) = rest.split_first_chunk().ok_or_else(damaged)?;
    if crc32c::crc32c_append(crc32c::crc32c(head), body) != u32::from_le_bytes(*crc) {
        return Err(damaged());
    }
    match head[4] {
        0 => Ok(body.to_vec().into()),
        1 => {
            let length = prost::encoding::decode_varint(&mut body).map_err(|_| damaged())?;
            if length > BYTES_MAX as u64 {
                return Err(too_large());
            }
            let mut plain = Vec::new();
            let read = DeflateDecoder::new(body).take(length + 1).read_to_end(&mut plain);
            read.ok()
                .filter(|read| *read as u64 == length)
                .map(|_| plain.into())
                .ok_or_else(damaged)
        }
        other => Err(invalid(format!(
            "it is compressed with algorithm {other}, which needs a newer kvctl"
        ))),
    }
}
