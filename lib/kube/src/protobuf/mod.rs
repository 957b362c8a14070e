//! Converts between the protobuf form of an object and the JSON that the API server shows.
//!
//! A field that the schema lacks is shown as `unknownField57`, with a number, a text, `{"base64": …}`,
//! `{"fixed64": …}` or `{"fixed32": …}`, or with a list of these. It is written back as it was.

mod decode;
mod encode;
mod wire;

use serde_json::{Map, Value};

use self::decode::Decoder;
use self::wire::{Item, Message};
use crate::schema::{self, METADATA};
use crate::{Detail, Error, invalid};

pub(crate) const UNKNOWN_FIELD: &str = "unknownField";
/// Fields of the envelope, and of the type in it.
const TYPE: u32 = 1;
const OBJECT: u32 = 2;
const API_VERSION: u32 = 1;
const KIND: u32 = 2;

/// Decodes an envelope without its first four bytes. Returns the object, and warnings about it.
pub(crate) fn decode(envelope: &[u8], detail: Detail) -> Result<(Value, Vec<String>), Error> {
    let envelope = Message::parse(envelope)?;
    let (api_version, kind) = type_of(&envelope)?;
    let (mut decoder, known) = (Decoder::new(detail), schema::find_kind(&api_version, &kind));
    let object = Message::parse(envelope.bytes(OBJECT)?)?;
    let mut fields = Map::from_iter([("metadata".to_owned(), Value::Object(Map::new()))]);
    match known.filter(|_| detail != Detail::Metadata) {
        Some(known) => decoder.fields(&object, known.type_name, &mut fields)?,
        // Field 1 of every object is its metadata.
        None => {
            let mut metadata = Map::new();
            decoder.fields(&Message::parse(object.bytes(1)?)?, METADATA, &mut metadata)?;
            fields.insert("metadata".to_owned(), metadata.into());
        }
    }
    if known.is_none() && detail != Detail::Metadata {
        decoder
            .warnings
            .push(format!("this kvctl knows only the metadata of {kind} in {api_version}"));
        decode::add_unknown(&object, |number| number != 1, &mut fields);
    }
    fields
        .extend([("apiVersion".to_owned(), api_version.into()), ("kind".to_owned(), kind.into())]);
    Ok((fields.into(), decoder.warnings))
}

/// Returns the envelope with another object of the same type.
pub(crate) fn encode(envelope: &[u8], object: &Value) -> Result<Vec<u8>, Error> {
    let envelope = Message::parse(envelope)?;
    let (api_version, kind) = type_of(&envelope)?;
    let mut fields = object.as_object().cloned().unwrap_or_default();
    fields.retain(|name, _| !["apiVersion", "kind"].contains(&name.as_str()));
    let type_name = schema::find_kind(&api_version, &kind).map(|kind| kind.type_name);
    let encoded = encode::object(fields, type_name)?;
    let mut bytes = Vec::new();
    for (number, item) in envelope.items {
        wire::write(
            number,
            if number == OBJECT { Item::Bytes(&encoded) } else { item },
            &mut bytes,
        );
    }
    Ok(bytes)
}

/// Checks the types of the fields, for an object that is stored as JSON.
pub(crate) fn check_metadata(metadata: &Value) -> Result<(), Error> {
    encode::object(Map::from_iter([("metadata".to_owned(), metadata.clone())]), None).map(drop)
}

fn type_of(envelope: &Message<'_>) -> Result<(String, String), Error> {
    let of = Message::parse(envelope.bytes(TYPE)?)?;
    let text = |number| String::from_utf8(of.bytes(number)?.to_vec()).map_err(invalid);
    Ok((text(API_VERSION)?, text(KIND)?))
}
