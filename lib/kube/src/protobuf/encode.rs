//! JSON to protobuf, for an object that a user has edited. An error names the field.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use chrono::DateTime;
use serde_json::{Map, Value};

use super::UNKNOWN_FIELD;
use super::wire::{Item, write};
use crate::schema::{self, JSON_SCHEMA, METADATA, Type};
use crate::{Error, invalid};

/// The largest field number of protobuf.
const NUMBER_MAX: u32 = (1 << 29) - 1;

/// `type_name` is `None` for a kind of which only the metadata is known.
pub(super) fn object(
    mut fields: Map<String, Value>,
    type_name: Option<&str>,
) -> Result<Vec<u8>, Error> {
    let mut bytes = Vec::new();
    match type_name {
        Some(type_name) => take_known(&mut fields, type_name, "", &mut bytes)?,
        None => {
            let metadata = fields.remove("metadata").unwrap_or_default();
            field(1, &metadata, &Type::Struct(METADATA), ".metadata", &mut bytes)?;
        }
    }
    unknown_fields(fields, "", &mut bytes).map(|()| bytes)
}

/// Writes the fields of a struct, and removes them from the object.
fn take_known(
    fields: &mut Map<String, Value>,
    type_name: &str,
    path: &str,
    to: &mut Vec<u8>,
) -> Result<(), Error> {
    for known in schema::fields(type_name) {
        if let (Type::Struct(inlined), "") = (&known.of, known.name) {
            let (prefix, mut bytes) = (format!("{UNKNOWN_FIELD}{}.", known.number), Vec::new());
            take_known(fields, inlined, path, &mut bytes)?;
            let names: Vec<String> =
                fields.keys().filter(|name| name.starts_with(&prefix)).cloned().collect();
            let unknown = names.iter().filter_map(|name| {
                Some((name.replace(&prefix, UNKNOWN_FIELD), fields.remove(name)?))
            });
            unknown_fields(unknown.collect(), path, &mut bytes)?;
            write(known.number, Item::Bytes(&bytes), to);
        } else if let Some(value) = fields.remove(known.name) {
            field(known.number, &value, &known.of, &format!("{path}.{}", known.name), to)?;
        }
    }
    Ok(())
}

fn unknown_fields(fields: Map<String, Value>, path: &str, to: &mut Vec<u8>) -> Result<(), Error> {
    for (name, value) in fields {
        let number = name.strip_prefix(UNKNOWN_FIELD).and_then(|number| number.parse().ok());
        let number = number.filter(|number| (1..=NUMBER_MAX).contains(number));
        let number = number.ok_or_else(|| invalid(format!("there is no field {path}.{name}")))?;
        for value in value.as_array().map_or(std::slice::from_ref(&value), Vec::as_slice) {
            let decoded =
                value["base64"].as_str().and_then(|text| BASE64_STANDARD.decode(text).ok());
            let bytes = decoded.as_deref().or(value.as_str().map(str::as_bytes)).map(Item::Bytes);
            let item = bytes
                .or(value.as_i64().map(|value| Item::Varint(value.cast_unsigned())))
                .or(value["fixed64"].as_u64().map(Item::Fixed64))
                .or(value["fixed32"].as_u64().map(|value| Item::Fixed32(value as u32)));
            write(
                number,
                item.ok_or_else(|| invalid(format!("{path}.{name} has to stay as it was")))?,
                to,
            );
        }
    }
    Ok(())
}

fn field(number: u32, value: &Value, of: &Type, path: &str, to: &mut Vec<u8>) -> Result<(), Error> {
    match (of, value) {
        (_, Value::Null) => Ok(()),
        (Type::List(of), Value::Array(items)) => items
            .iter()
            .enumerate()
            .try_for_each(|(at, item)| single(number, item, of, &format!("{path}[{at}]"), to)),
        (Type::Map(of), Value::Object(entries)) => entries.iter().try_for_each(|(key, value)| {
            let mut entry = Vec::new();
            write(1, Item::Bytes(key.as_bytes()), &mut entry);
            field(2, value, of, &format!("{path}.{key}"), &mut entry)?;
            write(number, Item::Bytes(&entry), to);
            Ok(())
        }),
        _ => single(number, value, of, path, to),
    }
}

fn single(
    number: u32,
    value: &Value,
    of: &Type,
    path: &str,
    to: &mut Vec<u8>,
) -> Result<(), Error> {
    let wrong = || wrong_type(of, path);
    let bytes;
    let item = match of {
        Type::Bool => Item::Varint(value.as_bool().ok_or_else(wrong)?.into()),
        Type::Int => Item::Varint(value.as_i64().ok_or_else(wrong)?.cast_unsigned()),
        Type::Double => Item::Fixed64(value.as_f64().ok_or_else(wrong)?.to_bits()),
        Type::String => Item::Bytes(value.as_str().ok_or_else(wrong)?.as_bytes()),
        Type::Bytes => {
            bytes = value
                .as_str()
                .and_then(|text| BASE64_STANDARD.decode(text).ok())
                .ok_or_else(wrong)?;
            Item::Bytes(&bytes)
        }
        _ => {
            bytes = message(value, of, path)?;
            Item::Bytes(&bytes)
        }
    };
    write(number, item, to);
    Ok(())
}

fn message(value: &Value, of: &Type, path: &str) -> Result<Vec<u8>, Error> {
    let (mut bytes, schema) = (Vec::new(), || Type::Struct(JSON_SCHEMA));
    let mut add = |number, value: &Value, of: &Type| field(number, value, of, path, &mut bytes);
    match (of, value) {
        (Type::Struct(type_name), Value::Object(fields)) => {
            let mut fields = fields.clone();
            take_known(&mut fields, type_name, path, &mut bytes)?;
            unknown_fields(fields, path, &mut bytes)?;
        }
        (Type::Wrapped(of), _) => add(1, value, of)?,
        (Type::Time | Type::MicroTime, Value::String(text)) => {
            let time = DateTime::parse_from_rfc3339(text).map_err(|_| wrong_type(of, path))?;
            add(1, &time.timestamp().into(), &Type::Int)?;
            add(2, &time.timestamp_subsec_nanos().into(), &Type::Int)?;
        }
        (Type::Quantity, Value::String(text)) if is_quantity(text) => add(1, value, &Type::String)?,
        (Type::Quantity, Value::Number(number)) => {
            add(1, &number.to_string().into(), &Type::String)?
        }
        (Type::IntOrString, Value::Number(_)) => add(2, value, &Type::Int)?,
        (Type::IntOrString, Value::String(_)) => {
            add(1, &1.into(), &Type::Int)?;
            add(3, value, &Type::String)?;
        }
        (Type::Json, _) => add(1, &value.to_string().into(), &Type::String)?,
        (Type::SchemaOrList, Value::Array(_)) => add(2, value, &Type::List(schema().into()))?,
        (Type::SchemaOrStrings, Value::Array(_)) => {
            add(2, value, &Type::List(Type::String.into()))?
        }
        (Type::SchemaOrList | Type::SchemaOrStrings, _) => add(1, value, &schema())?,
        (Type::SchemaOrBool, Value::Bool(_)) => add(1, value, &Type::Bool)?,
        (Type::SchemaOrBool, _) => {
            add(1, &true.into(), &Type::Bool)?;
            add(2, value, &schema())?;
        }
        _ => return Err(wrong_type(of, path)),
    }
    Ok(bytes)
}

/// The API server cannot list a kind if one of its objects has a quantity that it cannot parse.
fn is_quantity(text: &str) -> bool {
    let suffixes =
        ["Ki", "Mi", "Gi", "Ti", "Pi", "Ei", "n", "u", "m", "k", "M", "G", "T", "P", "E"];
    let number = suffixes.iter().find_map(|suffix| text.strip_suffix(suffix));
    let is_plain = |number: &str| !number.contains(char::is_alphabetic);
    number.is_none_or(is_plain) && number.unwrap_or(text).parse::<f64>().is_ok_and(f64::is_finite)
}

fn wrong_type(of: &Type, path: &str) -> Error {
    let expected = match of {
        Type::String => "a text; put it in quotes",
        Type::Bytes => "a text in base64",
        Type::Bool => "true or false",
        Type::Int => "a whole number",
        Type::Double => "a number",
        Type::List(_) => "a list",
        Type::Time | Type::MicroTime => "a time such as 2027-03-01T14:30:00Z",
        Type::Quantity => "a quantity such as 500m or 2Gi",
        Type::IntOrString => "a whole number or a text",
        _ => "a map",
    };
    invalid(format!("{path} must be {expected}"))
}
