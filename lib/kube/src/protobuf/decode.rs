//! Protobuf to JSON, by the rules of Go's JSON for the types of Kubernetes.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use chrono::{DateTime, SecondsFormat};
use serde_json::{Map, Value, json};

use super::UNKNOWN_FIELD;
use super::wire::{Item, Message, damaged};
use crate::formats::{DEPTH_MAX, parse_json_or_cbor};
use crate::schema::{self, IfEmpty, JSON_SCHEMA, Type};
use crate::{Detail, Error, invalid};

/// Each further one would be compared with all before it.
const WARNINGS_MAX: usize = 32;

pub(super) struct Decoder {
    detail: Detail,
    depth: usize,
    pub(super) warnings: Vec<String>,
}

impl Decoder {
    pub(super) fn new(detail: Detail) -> Self {
        Self { detail, depth: 0, warnings: Vec::new() }
    }

    /// Adds the fields of a struct to an object.
    pub(super) fn fields(
        &mut self,
        message: &Message<'_>,
        type_name: &str,
        to: &mut Map<String, Value>,
    ) -> Result<(), Error> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err(invalid(format!("it is nested deeper than {DEPTH_MAX} levels")));
        }
        let fields = schema::fields(type_name);
        for field in fields {
            if field.name == "managedFields" && self.detail != Detail::All {
                continue;
            }
            if let (Type::Struct(inlined), "") = (&field.of, field.name) {
                self.inlined(message.bytes(field.number)?, inlined, field.number, to)?;
                continue;
            }
            let value = match (self.field(message, field.number, &field.of)?, field.if_empty) {
                (Some(value), IfEmpty::Omit) if is_zero(&value) => None,
                (None, IfEmpty::Null) => Some(Value::Null),
                (value, _) => value,
            };
            to.extend(value.map(|value| (field.name.to_owned(), value)));
        }
        for number in add_unknown(message, |number| fields.iter().all(|it| it.number != number), to)
        {
            self.warn(format!("this kvctl does not know field {number} of {type_name}"));
        }
        self.depth -= 1;
        Ok(())
    }

    /// Unknown fields of an inlined struct are gathered under its number, so that they can be put back.
    fn inlined(
        &mut self,
        bytes: &[u8],
        type_name: &str,
        number: u32,
        to: &mut Map<String, Value>,
    ) -> Result<(), Error> {
        let mut fields = Map::new();
        self.fields(&Message::parse(bytes)?, type_name, &mut fields)?;
        to.extend(fields.into_iter().map(|(name, value)| match name.strip_prefix(UNKNOWN_FIELD) {
            Some(inner) => (format!("{UNKNOWN_FIELD}{number}.{inner}"), value),
            None => (name, value),
        }));
        Ok(())
    }

    /// `None` if the message does not have the field.
    fn field(
        &mut self,
        message: &Message<'_>,
        number: u32,
        of: &Type,
    ) -> Result<Option<Value>, Error> {
        let Some(last) = message.all(number).last() else { return Ok(None) };
        let items = message.all(number);
        Ok(Some(match of {
            Type::List(of) => items.map(|item| self.value(item, of)).collect::<Result<_, _>>()?,
            Type::Map(of) => {
                let mut entry = |item: Item<'_>| {
                    let entry = Message::parse(item.bytes()?)?;
                    let value = self.field(&entry, 2, of)?.unwrap_or_default();
                    Ok((self.text(entry.bytes(1)?), value))
                };
                items.map(&mut entry).collect::<Result<Map<_, _>, Error>>()?.into()
            }
            _ => self.value(last, of)?,
        }))
    }

    fn value(&mut self, item: Item<'_>, of: &Type) -> Result<Value, Error> {
        Ok(match (of, item) {
            (Type::Bool, _) => (item.int()? != 0).into(),
            (Type::Int, _) => item.int()?.into(),
            (Type::Double, Item::Fixed64(bits)) => number(f64::from_bits(bits)),
            (Type::String, _) => self.text(item.bytes()?).into(),
            (Type::Bytes, _) => BASE64_STANDARD.encode(item.bytes()?).into(),
            _ => self.message(&Message::parse(item.bytes()?)?, of)?,
        })
    }

    fn message(&mut self, message: &Message<'_>, of: &Type) -> Result<Value, Error> {
        let schema = Type::Struct(JSON_SCHEMA);
        let mut either = |first: (u32, Type), second: (u32, Type)| match self
            .field(message, first.0, &first.1)?
        {
            None => self.field(message, second.0, &second.1).map(Option::unwrap_or_default),
            Some(value) => Ok(value),
        };
        Ok(match of {
            Type::SchemaOrList => {
                either((2, Type::List(Type::Struct(JSON_SCHEMA).into())), (1, schema))?
            }
            Type::SchemaOrStrings => either((2, Type::List(Type::String.into())), (1, schema))?,
            Type::SchemaOrBool => either((2, schema), (1, Type::Bool))?,
            Type::Struct(type_name) => {
                let mut fields = Map::new();
                self.fields(message, type_name, &mut fields).map(|()| fields)?.into()
            }
            Type::Wrapped(of) => self.field(message, 1, of)?.unwrap_or_default(),
            Type::Time | Type::MicroTime if message.items.is_empty() => Value::Null,
            Type::Time => time(message.int(1)?, 0, SecondsFormat::Secs)?,
            Type::MicroTime => time(message.int(1)?, message.int(2)?, SecondsFormat::Micros)?,
            Type::Quantity => self.text(message.bytes(1)?).into(),
            Type::IntOrString if message.int(1)? == 0 => message.int(2)?.into(),
            Type::IntOrString => self.text(message.bytes(3)?).into(),
            Type::Json => match message.bytes(1)? {
                [] => Value::Null,
                raw => parse_json_or_cbor(raw)?,
            },
            _ => return Err(damaged()),
        })
    }

    fn text(&mut self, bytes: &[u8]) -> String {
        String::from_utf8(bytes.to_vec()).unwrap_or_else(|_| {
            self.warn(crate::NOT_UTF8.to_owned());
            String::from_utf8_lossy(bytes).into_owned()
        })
    }

    fn warn(&mut self, warning: String) {
        let has_room = self.warnings.len() < WARNINGS_MAX || warning == crate::NOT_UTF8;
        if has_room && !self.warnings.contains(&warning) {
            self.warnings.push(warning);
        }
    }
}

/// Adds the fields that the schema lacks to an object, and returns their numbers.
pub(super) fn add_unknown(
    message: &Message<'_>,
    is_unknown: impl Fn(u32) -> bool,
    to: &mut Map<String, Value>,
) -> Vec<u32> {
    let mut unknown = BTreeMap::<u32, Vec<Value>>::new();
    for (number, item) in message.items.iter().filter(|(number, _)| is_unknown(*number)) {
        unknown.entry(*number).or_default().push(match *item {
            Item::Varint(value) => value.cast_signed().into(),
            Item::Fixed64(value) => json!({ "fixed64": value }),
            Item::Fixed32(value) => json!({ "fixed32": value }),
            Item::Bytes(bytes) => match str::from_utf8(bytes) {
                Ok(text) if !text.contains(char::is_control) => text.into(),
                _ => json!({ "base64": BASE64_STANDARD.encode(bytes) }),
            },
        });
    }
    let numbers = unknown.keys().copied().collect();
    for (number, mut values) in unknown {
        let value = if values.len() == 1 { values.remove(0) } else { values.into() };
        to.insert(format!("{UNKNOWN_FIELD}{number}"), value);
    }
    numbers
}

fn is_zero(value: &Value) -> bool {
    value.is_null() || *value == false || *value == 0 || *value == ""
}

/// Go writes a whole number without a fraction.
fn number(value: f64) -> Value {
    if value == value as i64 as f64 { (value as i64).into() } else { value.into() }
}

fn time(seconds: i64, nanoseconds: i64, format: SecondsFormat) -> Result<Value, Error> {
    let time = u32::try_from(nanoseconds)
        .ok()
        .and_then(|nanoseconds| DateTime::from_timestamp(seconds, nanoseconds));
    Ok(time.ok_or_else(damaged)?.to_rfc3339_opts(format, true).into())
}
