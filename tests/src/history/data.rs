//! The data of a history: requests, responses and watch events.

use std::fmt;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

/// A key. Keys are numbers here and text in requests, in the same order.
pub type Key = u32;

/// The key that a check writes last, to find the end of the history.
pub const FENCE: Key = u32::MAX;
/// Largest key of a workload. Numbers with more digits sort differently as text.
pub const KEY_MAX: Key = 99_999;
/// Range of all keys.
pub const ALL_KEYS: (Key, Key) = (0, FENCE);

/// Limits the events of one revision in a message.
const EVENTS_SHOWN_MAX: usize = 8;
const PREFIX: &str = "k/";
const FENCE_TEXT: &str = "k/fence";

/// Returns the text of a key. For the end of a range, see [`range_end`].
pub fn key_text(key: Key) -> String {
    match key {
        FENCE => FENCE_TEXT.to_owned(),
        key => format!("{PREFIX}{key:05}"),
    }
}

/// Returns the exclusive end of a range that includes `last`.
pub fn range_end(last: Key) -> String {
    key_text(last) + "\0"
}

pub fn parse_key(text: &[u8]) -> Option<Key> {
    let text = std::str::from_utf8(text).ok()?;
    if text == FENCE_TEXT {
        return Some(FENCE);
    }
    let key = text.strip_prefix(PREFIX)?.parse().ok()?;
    (key_text(key) == text).then_some(key)
}

/// Nanoseconds since the first moment of this process. The clock is monotonic, so that moments give
/// the order of events. They are numbers, so that a history can be saved.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Moment(pub u64);

impl Moment {
    pub fn now() -> Self {
        static FIRST: LazyLock<Instant> = LazyLock::new(Instant::now);
        let first = *FIRST;
        Self(u64::try_from(first.elapsed().as_nanos()).unwrap_or(u64::MAX))
    }

    pub fn after(self, time: Duration) -> Self {
        Self(self.0.saturating_add(u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)))
    }

    /// Returns the time since `earlier`, or zero if `earlier` is later.
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

/// A unique value: ID of the write, number of the operation in it, and length. All other bytes of
/// the value are computed from these, so that every byte of an answer is checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct Value {
    pub write: u64,
    pub operation: u16,
    pub bytes: u32,
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.write, self.operation, self.bytes)
    }
}

impl From<Value> for String {
    fn from(value: Value) -> Self {
        value.to_string()
    }
}

impl TryFrom<String> for Value {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let name = Self::parse_name(text.as_bytes());
        name.ok_or_else(|| format!("a value is named WRITE.OPERATION.BYTES, not {text}"))
    }
}

impl Value {
    pub fn render(self) -> Vec<u8> {
        let mut bytes = format!("{self}.").into_bytes();
        let mut noise = self.write.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ u64::from(self.operation);
        while bytes.len() < self.bytes as usize {
            // xorshift makes the bytes incompressible, so that values take their full size on disk.
            noise ^= (noise << 13) | 1;
            noise ^= noise >> 7;
            noise ^= noise << 17;
            bytes.extend_from_slice(&noise.to_le_bytes());
        }
        if bytes.len() > self.bytes as usize && self.bytes >= 48 {
            bytes.truncate(self.bytes as usize);
        }
        bytes
    }

    pub fn parse(bytes: &[u8]) -> Option<Self> {
        Self::parse_name(bytes).filter(|value| value.render() == bytes)
    }

    /// Parses the first three fields. Does not check the other bytes.
    fn parse_name(bytes: &[u8]) -> Option<Self> {
        let mut fields = bytes.splitn(4, |byte| *byte == b'.');
        let mut number = || std::str::from_utf8(fields.next()?).ok()?.parse::<u64>().ok();
        let (write, operation, length) = (number()?, number()?, number()?);
        Some(Self { write, operation: operation.try_into().ok()?, bytes: length.try_into().ok()? })
    }
}

/// A key's value and revisions, as returned by a range request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub value: Value,
    pub create: i64,
    pub modified: i64,
    pub version: i64,
}

/// A change of one key, as received by a watch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    pub key: Key,
    /// `None` for a deletion.
    pub put: Option<Entry>,
}

/// A revision with all of its events, in order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revision {
    pub number: i64,
    pub events: Vec<Event>,
}

impl fmt::Display for Revision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "revision {} {{", self.number)?;
        for (index, event) in self.events.iter().take(EVENTS_SHOWN_MAX).enumerate() {
            let comma = if index > 0 { ", " } else { "" };
            write!(f, "{comma}{event}")?;
        }
        match self.events.len().saturating_sub(EVENTS_SHOWN_MAX) {
            0 => write!(f, "}}"),
            more => write!(f, " and {more} more}}"),
        }
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.put {
            Some(entry) => write!(f, "put {} {entry}", key_text(self.key)),
            None => write!(f, "delete {}", key_text(self.key)),
        }
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { value, create, modified, version } = self;
        let Value { write, operation, bytes } = value;
        write!(f, "(write {write}.{operation}, {bytes} bytes, created at {create}, ")?;
        write!(f, "modified at {modified}, version {version})")
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Operation {
    Put {
        key: Key,
        value: Value,
    },
    /// Deletes a range, both ends included.
    Delete {
        first: Key,
        last: Key,
    },
}

impl Operation {
    /// A put whose value is completed by [`Self::set_write`].
    pub fn put(key: Key, bytes: u32) -> Self {
        Self::Put { key, value: Value { write: 0, operation: 0, bytes } }
    }

    /// Sets the ID of the write and the number of the operation in the value.
    pub fn set_write(&mut self, write: u64, index: u16) {
        if let Self::Put { value, .. } = self {
            *value = Value { write, operation: index, ..*value };
        }
    }
}

/// Condition of a write: the key has this mod revision, or does not exist if it is 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Guard {
    pub key: Key,
    pub modified: i64,
}

/// A request that may change keys.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Write {
    pub id: u64,
    pub guard: Option<Guard>,
    pub operations: Vec<Operation>,
    /// Newest revision that any client had received before the call.
    pub floor: i64,
    pub sent: Moment,
    pub outcome: Outcome,
    /// Time of the answer, or of the client's timeout.
    pub ended: Option<Moment>,
}

impl Write {
    /// A write without a guard. Call this right before sending it.
    pub fn new(id: u64, operations: Vec<Operation>, floor: i64) -> Self {
        let (sent, outcome) = (Moment::now(), Outcome::Unknown);
        Self { id, guard: None, operations, floor, sent, outcome, ended: None }
    }

    /// Sets the outcome and the present time, after an answer or a timeout.
    pub fn end(&mut self, outcome: Outcome) {
        (self.outcome, self.ended) = (outcome, Some(Moment::now()));
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// Acknowledged, at this revision.
    Applied(i64),
    /// Acknowledged without an effect, at this revision: the guard did not hold, or there was
    /// nothing to delete.
    Nothing(i64),
    /// An error proves that the write had no effect.
    Refused,
    /// There was no answer, or an error that leaves the effect open.
    Unknown,
}

/// A range request and its answer.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Read {
    /// Index of the member that answered, if the checker has to verify that this member never goes
    /// back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member: Option<usize>,
    /// Both ends included.
    pub range: (Key, Key),
    /// The requested revision, or `None` for the newest.
    pub at: Option<i64>,
    /// True if the read was linearizable and without a revision.
    pub is_linearizable: bool,
    pub sent: Moment,
    pub answered: Moment,
    /// Newest revision that any client had received before the call.
    pub floor: i64,
    /// The store's revision, from the header of the answer.
    pub revision: i64,
    pub found: Vec<(Key, Entry)>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Compaction {
    pub revision: i64,
    pub acknowledged: bool,
}

/// The revisions that a watch of one member has received, over all of its connections.
#[derive(Clone, Debug, Default)]
pub struct MemberWatch {
    pub name: String,
    pub from: i64,
    pub revisions: Vec<Revision>,
    /// True if the watch ended before the round: its next revision was compacted, and another watch
    /// continues, or its member was a single one.
    pub is_cut_short: bool,
}

/// Type of events that a watch filters out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FilteredEvents {
    Puts,
    Deletions,
}

/// The events that the watch of a range has received.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RangeWatch {
    pub name: String,
    /// Both ends included.
    pub range: (Key, Key),
    /// Start revision, which may have been in the future.
    pub from: i64,
    pub unwanted: Option<FilteredEvents>,
    pub seen: Vec<Revision>,
    /// The watch has received all events up to this revision.
    pub upto: i64,
}

impl RangeWatch {
    pub fn wants(&self, event: &Event) -> bool {
        let is_unwanted = match self.unwanted {
            Some(FilteredEvents::Puts) => event.put.is_some(),
            Some(FilteredEvents::Deletions) => event.put.is_none(),
            None => false,
        };
        (self.range.0..=self.range.1).contains(&event.key) && !is_unwanted
    }
}

/// A fault that was injected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fault {
    pub what: String,
    pub from: Moment,
    /// `None` if the fault lasted until the end of the round.
    pub until: Option<Moment>,
}

/// The history between two checks.
#[derive(Clone, Debug, Default)]
pub struct Round {
    pub faults: Vec<Fault>,
    pub writes: Vec<Write>,
    pub reads: Vec<Read>,
    pub compactions: Vec<Compaction>,
    /// Received by a watch during the round, from the revision after the last check on.
    pub live: Vec<Revision>,
    /// Received by additional watches, each of one member.
    pub watched: Vec<MemberWatch>,
    pub range_watches: Vec<RangeWatch>,
    /// Received by a watch at the end of the round, from `compacted` to `fence`.
    pub replayed: Vec<Revision>,
    /// The compacted revision after the round, or 0 if there was no compaction.
    pub compacted: i64,
    /// Revision of the round's last write, which the check itself makes.
    pub fence: i64,
    /// Errors that clients found themselves, because an answer cannot be right.
    pub findings: Vec<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_parsed_from_their_text() {
        for key in [0, 7, 99_999, FENCE] {
            assert_eq!(parse_key(key_text(key).as_bytes()), Some(key));
        }
        assert_eq!(parse_key(b"k/7"), None);
        assert_eq!(parse_key(b"other"), None);
        assert!(key_text(99_999) < key_text(FENCE));
    }

    #[test]
    fn values_are_decoded_and_every_byte_is_checked() {
        for bytes in [0, 20, 48, 300, 20_000] {
            let value = Value { write: 12_345, operation: 3, bytes };
            let mut rendered = value.render();
            if bytes >= 48 {
                assert_eq!(rendered.len(), bytes as usize);
            }
            assert_eq!(Value::parse(&rendered), Some(value));
            *rendered.last_mut().unwrap() ^= 1;
            assert_eq!(Value::parse(&rendered), None);
        }
    }
}
