//! Reads the output of `kvctl export` or of `etcdctl get -w json`, or a plain object of strings.
//!
//! The input is parsed as a stream, so only the keys and values are in memory. Each entry is checked while the parser
//! is still inside it, which gives every error the right line.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{BufReader, Read};

use base::text::{humanize_bytes, printable};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use serde::de::value::MapAccessDeserializer;
use serde::de::{DeserializeSeed, Error as _, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use crate::format::changes::as_text;

const EXPECTED: &str = "a list or an object of keys and values";

#[derive(Clone, Copy)]
pub(crate) struct Limits {
    pub(crate) keys: usize,
    /// Of one key together with its value.
    pub(crate) entry_bytes: usize,
}

#[derive(Debug, Default)]
pub(crate) struct Contents {
    pub(crate) values: BTreeMap<Vec<u8>, Bytes>,
    /// Number of keys that are left out, because they had a lease.
    pub(crate) leased_keys: usize,
    /// True if `get --limit` has cut the list short.
    pub(crate) is_partial: bool,
    /// True if etcdctl's output has no value at all, as with `--keys-only`.
    pub(crate) lacks_values: bool,
    /// The first key that was read as text, although it or its value looks like base64.
    pub(crate) undecoded: Option<Vec<u8>>,
    /// True if an entry was decoded as one of etcdctl's, although it has no revision, and so may be handwritten.
    pub(crate) may_be_handwritten: bool,
}

/// `input` is UTF-8.
pub(crate) fn read(input: impl Read, limits: Limits) -> serde_json::Result<Contents> {
    let mut parser = serde_json::Deserializer::from_reader(BufReader::new(input));
    let mut collector = Collector { contents: Contents::default(), limits, is_etcdctl: false };
    parser.deserialize_any(Document(&mut collector)).map_err(|error| {
        let is_not_json = error.is_syntax() && error.line() == 1 && error.column() <= 2;
        if is_not_json {
            serde_json::Error::custom(format!("line 1 is not JSON, so this is not {EXPECTED}"))
        } else {
            error
        }
    })?;
    parser.end()?;
    Ok(collector.contents)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ExportedEntry {
    key: Option<String>,
    key_base64: Option<String>,
    value: Option<String>,
    value_base64: Option<String>,
}

/// Empty fields are omitted.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct EtcdctlEntry {
    key: String,
    #[serde(default)]
    value: String,
    /// A number, or a string if it comes from the JSON gateway.
    lease: Option<Value>,
    #[serde(alias = "modRevision")]
    mod_revision: Option<IgnoredAny>,
    #[serde(rename = "create_revision", alias = "createRevision")]
    _create_revision: Option<IgnoredAny>,
    #[serde(rename = "version")]
    _version: Option<IgnoredAny>,
}

struct Collector {
    contents: Contents,
    limits: Limits,
    is_etcdctl: bool,
}

impl Collector {
    fn add_exported(&mut self, entry: ExportedEntry) -> Result<(), String> {
        let is_suspicious = self.contents.undecoded.is_none()
            && entry.key.iter().chain(&entry.value).any(|text| looks_like_base64(text));
        let key = text_or_base64("key", entry.key, entry.key_base64)?;
        let value = text_or_base64("value", entry.value, entry.value_base64)?;
        if is_suspicious {
            self.contents.undecoded = Some(key.clone());
        }
        self.add(key, value)
    }

    fn add_field(&mut self, key: &str, value: Value) -> Result<(), String> {
        let Value::String(value) = value else {
            return Err(format!("the value of `{}` is not a string", printable(key)));
        };
        self.add_exported(ExportedEntry {
            key: Some(key.to_owned()),
            key_base64: None,
            value: Some(value),
            value_base64: None,
        })
    }

    /// True if the fields of one entry were taken for a plain object of keys.
    fn is_lone_entry(&self) -> bool {
        let has = |name: &str| {
            self.contents.values.keys().any(|key| key.eq_ignore_ascii_case(name.as_bytes()))
        };
        (has("key") || has("key_base64")) && (has("value") || has("value_base64"))
    }

    fn add_etcdctl(&mut self, entry: EtcdctlEntry) -> Result<(), String> {
        self.contents.may_be_handwritten |= entry.mod_revision.is_none();
        if entry.lease.is_some_and(|lease| lease != 0 && lease != "0") {
            self.contents.leased_keys += 1;
            return Ok(());
        }
        self.add(decode("key", &entry.key)?, decode("value", &entry.value)?)
    }

    fn add(&mut self, key: Vec<u8>, value: Vec<u8>) -> Result<(), String> {
        let values = &mut self.contents.values;
        if key.is_empty() {
            return Err("a key is empty".to_owned());
        }
        if values.contains_key(&key) {
            return Err(format!("the key {} appears a second time", printable(&key)));
        }
        if values.len() == self.limits.keys {
            return Err(format!("there are more than {} keys (split the file)", self.limits.keys));
        }
        if key.len() + value.len() > self.limits.entry_bytes {
            return Err(format!(
                "{} exceeds {} (raise --max-request-bytes if the server accepts more)",
                printable(&key),
                humanize_bytes(self.limits.entry_bytes as u64)
            ));
        }
        values.insert(key, value.into());
        Ok(())
    }
}

fn text_or_base64(
    name: &str,
    text: Option<String>,
    base64: Option<String>,
) -> Result<Vec<u8>, String> {
    match (text, base64) {
        (Some(text), None) => Ok(text.into_bytes()),
        (None, Some(base64)) => decode(name, &base64),
        _ => Err(format!("an entry needs exactly one of `{name}` and `{name}_base64`")),
    }
}

/// Many words are valid base64, but few of them decode to text.
fn looks_like_base64(text: &str) -> bool {
    BASE64_STANDARD
        .decode(text.trim_end())
        .is_ok_and(|bytes| !bytes.is_empty() && as_text(&bytes).is_some())
}

fn decode(name: &str, base64: &str) -> Result<Vec<u8>, String> {
    BASE64_STANDARD.decode(base64).map_err(|_| format!("a {name} is not valid base64"))
}

/// The whole file: a list of entries, etcdctl's object around one, or an object of strings.
struct Document<'a>(&'a mut Collector);

impl<'de> Visitor<'de> for Document<'_> {
    type Value = ();

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(EXPECTED)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut entries: A) -> Result<(), A::Error> {
        while entries.next_element_seed(Entry(self.0))?.is_some() {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<(), A::Error> {
        let collector = self.0;
        let mut first_plain_key = None;
        // The JSON gateway writes its count as a string, so only the other fields tell whether this is a key.
        let mut count = None;
        while let Some(name) = fields.next_key::<String>()? {
            if name == "kvs" {
                collector.is_etcdctl = true;
                fields.next_value_seed(Document(collector))?;
                continue;
            }
            match (name.as_str(), fields.next_value()?) {
                ("count", value) if count.is_none() => count = Some(value),
                ("header", Value::Object(_)) => collector.is_etcdctl = true,
                ("more", Value::Bool(more)) => {
                    collector.is_etcdctl = true;
                    collector.contents.is_partial = more;
                }
                (_, value) => {
                    collector.add_field(&name, value).map_err(A::Error::custom)?;
                    first_plain_key.get_or_insert(name);
                }
            }
        }

        let checked = match (collector.is_etcdctl, first_plain_key, count) {
            (true, Some(name), _) => Err(format!("unknown field `{name}` among those of etcdctl")),
            (false, ..) if collector.is_lone_entry() => {
                Err("a single entry needs [ and ] around it".to_owned())
            }
            (false, _, Some(count)) => collector.add_field("count", count),
            _ => Ok(()),
        };
        collector.contents.lacks_values =
            collector.is_etcdctl && collector.contents.values.values().all(Bytes::is_empty);
        checked.map_err(A::Error::custom)
    }
}

/// For the list inside etcdctl's object.
impl<'de> DeserializeSeed<'de> for Document<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<(), D::Error> {
        parser.deserialize_seq(self)
    }
}

struct Entry<'a>(&'a mut Collector);

impl<'de> Visitor<'de> for Entry<'_> {
    type Value = ();

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("an object with a key and a value")
    }

    fn visit_map<A: MapAccess<'de>>(self, fields: A) -> Result<(), A::Error> {
        let fields = MapAccessDeserializer::new(fields);
        let added = if self.0.is_etcdctl {
            self.0.add_etcdctl(EtcdctlEntry::deserialize(fields)?)
        } else {
            self.0.add_exported(ExportedEntry::deserialize(fields)?)
        };
        added.map_err(A::Error::custom)
    }
}

impl<'de> DeserializeSeed<'de> for Entry<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<(), D::Error> {
        parser.deserialize_map(self)
    }
}
