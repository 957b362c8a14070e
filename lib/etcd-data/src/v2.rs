//! The store of etcd's v2 API: a tree that exists only in the Raft snapshot and in the log after it.
//!
//! Up to 3.5, etcd keeps its members there under `/0`, even if that API is disabled. The keys of clients
//! are under `/1`. kvd cannot serve those, and only finds out which exist.

use std::collections::BTreeMap;
use std::fmt;

use base::text;
use chrono::DateTime;
use prost::Message;
use serde::Deserialize;

use crate::log::Entry;

const CLIENT_ROOT: &str = "/1";
/// Number of keys that a message names.
const NAMED_KEYS: usize = 5;

/// The store in a Raft snapshot.
#[derive(Default, Deserialize)]
pub(crate) struct Tree {
    #[serde(rename = "Root")]
    root: Node,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct Node {
    path: String,
    pub(crate) value: String,
    /// RFC 3339; in the year 1 if the node does not expire.
    expire_time: String,
    /// `None` for a key.
    children: Option<BTreeMap<String, Node>>,
}

impl Tree {
    /// Returns the names and nodes in a directory.
    pub(crate) fn list(&self, path: &str) -> impl Iterator<Item = (&String, &Node)> {
        let directory = path.split('/').skip(1).try_fold(&self.root, Node::child);
        directory.and_then(|it| it.children.as_ref()).into_iter().flatten()
    }
}

impl Node {
    pub(crate) fn child(&self, name: &str) -> Option<&Node> {
        self.children.as_ref()?.get(name)
    }
}

/// A v2 request in the log. Its texts are bytes, because etcd does not require UTF-8.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Request {
    #[prost(bytes = "vec", tag = "2")]
    method: Vec<u8>,
    #[prost(bytes = "vec", tag = "3")]
    path: Vec<u8>,
    #[prost(bytes = "bytes", tag = "4")]
    pub(crate) value: bytes::Bytes,
    #[prost(bool, tag = "5")]
    is_directory: bool,
    #[prost(bytes = "vec", tag = "6")]
    previous_value: Vec<u8>,
    #[prost(uint64, tag = "7")]
    previous_index: u64,
    #[prost(bool, optional, tag = "8")]
    must_exist: Option<bool>,
    /// Nanoseconds since 1970; 0 if the key does not expire.
    #[prost(int64, tag = "9")]
    expiration: i64,
    #[prost(bool, tag = "12")]
    is_recursive: bool,
    /// The leader's clock in a `SYNC`, which removes the keys that have expired.
    #[prost(int64, tag = "15")]
    time: i64,
    /// True if only the expiration changes.
    #[prost(bool, tag = "17")]
    is_refresh: bool,
}

impl Request {
    /// Returns `None` for any other kind of entry. Only the method is sure to be set: the health check
    /// of etcd 3.4 has no path.
    pub(crate) fn of(entry: &Entry) -> Option<Self> {
        if !entry.is_request() {
            return None;
        }
        let request = Self::decode(entry.data.clone()).ok().filter(|it| !it.method.is_empty())?;
        if request.method.iter().all(u8::is_ascii_uppercase) {
            return Some(request);
        }
        // A v3 entry can wrap a v2 request, in the field with the method's number.
        Self::decode(&request.method[..]).ok()
    }

    pub(crate) fn is_read(&self) -> bool {
        self.method == b"QGET"
    }

    pub(crate) fn path(&self) -> String {
        String::from_utf8_lossy(&self.path).into_owned()
    }
}

/// The keys that clients have written through the v2 API. A key is listed if the log leaves it open
/// whether it still exists.
#[derive(Default)]
pub struct V2Keys {
    keys: BTreeMap<String, Key>,
}

struct Key {
    value: Vec<u8>,
    /// Nanoseconds since 1970.
    expiration: Option<i64>,
}

impl V2Keys {
    /// `entries` are those that follow the snapshot with `tree`.
    pub(crate) fn read(tree: &Tree, entries: &[Entry]) -> Self {
        let mut keys = Self::default();
        for (_, node) in tree.list(CLIENT_ROOT) {
            keys.add_all(node);
        }
        for request in entries.iter().filter_map(Request::of) {
            keys.apply(&request);
        }
        keys
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    fn add_all(&mut self, node: &Node) {
        if let Some(children) = &node.children {
            children.values().for_each(|child| self.add_all(child));
            return;
        }
        // The year 1 is out of range for nanoseconds.
        let expiration = DateTime::parse_from_rfc3339(&node.expire_time).ok();
        let expiration = expiration.and_then(|time| time.timestamp_nanos_opt());
        self.keys.insert(node.path.clone(), Key { value: node.value.clone().into(), expiration });
    }

    fn apply(&mut self, request: &Request) {
        if request.method == b"SYNC" {
            self.keys.retain(|_, key| key.expiration.is_none_or(|at| at > request.time));
            return;
        }
        let path = request.path();
        // etcd refuses to delete the root itself.
        let is_below_root = path.starts_with(&format!("{CLIENT_ROOT}/"));
        match &request.method[..] {
            b"PUT" if is_below_root && !request.is_directory => self.put(path, request),
            b"DELETE" if is_below_root => self.delete(&path, request),
            // etcd names the new key after a counter that the log does not have.
            b"POST" if !request.is_directory => {
                self.keys.insert(format!("{path}/*"), Key { value: Vec::new(), expiration: None });
            }
            _ => {}
        }
    }

    fn put(&mut self, path: String, request: &Request) {
        let old = self.keys.get(&path);
        let is_conditional = request.previous_index != 0 || !request.previous_value.is_empty();
        let is_refused = match (old, request.must_exist) {
            (Some(_), Some(false)) | (None, Some(true)) => true,
            (Some(old), _) => !old.has_previous_value_of(request),
            (None, Some(false)) => false,
            (None, None) => is_conditional || request.is_refresh,
        };
        if is_refused {
            return;
        }

        let value = match old {
            Some(old) if request.is_refresh => old.value.clone(),
            _ => request.value.to_vec(),
        };
        // A write that depends on the counter may have failed, so its expiration cannot be trusted.
        let expires = request.expiration != 0 && request.previous_index == 0;
        self.keys.insert(path, Key { value, expiration: expires.then_some(request.expiration) });
    }

    fn delete(&mut self, path: &str, request: &Request) {
        if request.previous_index != 0 {
            return;
        }
        if self.keys.get(path).is_some_and(|old| old.has_previous_value_of(request)) {
            self.keys.remove(path);
        } else if request.is_recursive && request.previous_value.is_empty() {
            let directory = format!("{path}/");
            self.keys.retain(|path, _| !path.starts_with(&directory));
        }
    }
}

impl Key {
    fn has_previous_value_of(&self, request: &Request) -> bool {
        request.previous_value.is_empty() || request.previous_value == self.value
    }
}

/// For example: `2 keys of the v2 API (/a, /b)`.
impl fmt::Display for V2Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let count = self.keys.len();
        let noun = if count == 1 { "key" } else { "keys" };
        let name = |path: &String| text::printable(path.strip_prefix(CLIENT_ROOT).unwrap_or(path));
        let names: Vec<String> = self.keys.keys().take(NAMED_KEYS).map(name).collect();
        write!(f, "{count} {noun} of the v2 API ({}", names.join(", "))?;
        if count > NAMED_KEYS {
            write!(f, " and {} more", count - NAMED_KEYS)?;
        }
        write!(f, ")")
    }
}
