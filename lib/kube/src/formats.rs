//! Parses the formats that need no schema: JSON, CBOR and YAML.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use ciborium::Value as Cbor;
use serde_json::Value;

use crate::{Error, invalid};

/// Levels of nesting, as in the parser of JSON.
pub(crate) const DEPTH_MAX: usize = 128;

pub(crate) const CBOR: &[u8] = b"\xd9\xd9\xf7";
/// The tag of CBOR for bytes that JSON has in base64.
const BASE64_TAG: u64 = 22;

/// Parses YAML or JSON.
pub fn parse_yaml(text: &str) -> Result<Value, Error> {
    serde_saphyr::from_str_with_options(text, serde_saphyr::options! { with_snippet: false })
        .map_err(invalid)
}

pub(crate) fn parse_json_or_cbor(bytes: &[u8]) -> Result<Value, Error> {
    let parsed = match bytes.strip_prefix(CBOR) {
        Some(cbor) => {
            ciborium::de::from_reader_with_recursion_limit(cbor, DEPTH_MAX).ok().and_then(json_of)
        }
        None => serde_json::from_slice(bytes).ok(),
    };
    parsed.ok_or_else(|| invalid("its JSON or CBOR is damaged"))
}

/// Kubernetes writes texts as byte strings, and marks real bytes with a tag.
fn json_of(cbor: Cbor) -> Option<Value> {
    Some(match cbor {
        Cbor::Null => Value::Null,
        Cbor::Bool(value) => value.into(),
        Cbor::Integer(value) => i64::try_from(value).ok()?.into(),
        Cbor::Float(value) => value.into(),
        Cbor::Text(text) => text.into(),
        Cbor::Bytes(text) => String::from_utf8_lossy(&text).into(),
        Cbor::Tag(BASE64_TAG, bytes) => BASE64_STANDARD.encode(bytes.as_bytes()?).into(),
        Cbor::Tag(_, inner) => json_of(*inner)?,
        Cbor::Array(items) => items.into_iter().map(json_of).collect::<Option<_>>()?,
        Cbor::Map(entries) => {
            let entry = |(key, value)| Some((json_of(key)?.as_str()?.to_owned(), json_of(value)?));
            Value::Object(entries.into_iter().map(entry).collect::<Option<_>>()?)
        }
        _ => return None,
    })
}
