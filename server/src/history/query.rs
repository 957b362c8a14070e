//! Answers the requests of `kvdpb.History` from a view, one page at a time. The responses have no header.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use prost::Message as _;
use proto::kvdpb::{
    Change, ChangesRequest, ChangesResponse, DiffRequest, DiffResponse, HistoryRangeResponse,
    KeyDiff, KeyRange, Moment,
};
use proto::mvccpb::{Event, event::EventType};
use proto::{EncodedKeyValue, KeyValue};
use store::key_order::key_in;
use store::thresholds;

use super::record::{Keys, Position, Record};
use super::view::{Gap, Order, Resolved, View, Visitor};

/// A page of changes also ends when this many times its size was read, for example for another author.
const READ_PAGES_MAX: usize = 32;
/// Memory of a collected version beyond its key and its bytes.
const VERSION_BYTES: usize = 64;

/// Reason why a query has no answer.
#[derive(Debug)]
pub enum Unanswered {
    Gap(Gap),
    FutureRevision,
    /// All keys of the request are excluded, or were purged.
    Omitted,
}

impl From<Gap> for Unanswered {
    fn from(gap: Gap) -> Self {
        Self::Gap(gap)
    }
}

pub fn changes(view: &View, request: &ChangesRequest) -> ChangesResponse {
    let after = request.after.map_or(1, |moment| view.resolve(moment).low);
    let until = request.until.map_or(Resolved::exactly(view.revision), |it| view.resolve(it));
    let mut span = Position::after(after)..Position::after(until.high.min(view.revision));
    let order = if request.newest_first { Order::NewestFirst } else { Order::OldestFirst };
    match (request.from.map(Position::from), order) {
        (None, _) => {}
        (Some(from), Order::OldestFirst) => span.start = span.start.max(from),
        (Some(from), Order::NewestFirst) => span.end = span.end.min(from),
    }
    let keys = Keys::of(&request.key, &request.range_end);
    let mut page =
        ChangePage { view, request, keys, response: Default::default(), bytes: 0, read_bytes: 0 };
    let scanned = view.scan(span.clone(), order, &mut page);
    view.omissions_around(until, &mut page);
    let mut response = page.response;
    if let Err(gap) = scanned {
        let ends =
            |Range { start, end }| if request.newest_first { (end, start) } else { (start, end) };
        let ((near, far), (first, last)) = (ends(gap.0.clone()), ends(span));
        response.gap = (near == first).then(|| gap.revisions());
        response.next =
            Some(if near == first { far } else { near }).filter(|it| *it != last).map(Into::into);
    }
    response
}

pub fn diff(view: &View, request: &DiffRequest) -> Result<DiffResponse, Unanswered> {
    let (from, to) = (resolve(view, request.from)?, resolve(view, request.to)?);
    let span = Position::after(from.check_exact()?)..Position::after(to.check_exact()?);
    let keys = Keys::of(&request.key, &request.range_end);
    let mut before = Versions::new(keys.clone(), |record| record.previous);
    view.scan(span.clone(), Order::OldestFirst, &mut before)?;
    let mut after =
        Versions::new(before.keys, |it| if it.is_delete { Bytes::new() } else { it.kv });
    view.scan(span, Order::NewestFirst, &mut after)?;
    view.omissions_around(to, &mut after);
    let kept = after.found.iter().filter(|(key, _)| !after.is_omitted(key));
    let diffs = kept.filter_map(|(key, version)| {
        let diff =
            KeyDiff { before: encoded(before.found.remove(key)?), after: encoded(version.clone()) };
        (diff != KeyDiff::default()).then_some(diff)
    });
    Ok(DiffResponse {
        header: None,
        diffs: diffs.collect(),
        from_revision: from.low,
        to_revision: to.low,
        next_key: after.next_key(&keys),
        left_out: after.left_out(&keys)?,
        undated_changes: from.undated + request.to.map_or(0, |_| to.undated),
    })
}

/// The first keys of a range in the store, at the last revision of a view.
pub struct PresentPage {
    pub kvs: Vec<EncodedKeyValue>,
    /// True if the range has further keys.
    pub has_more: bool,
}

/// Takes the present keys back to a moment.
pub fn range(
    view: &View,
    keys: &Keys,
    at: Option<Moment>,
    present: PresentPage,
) -> Result<HistoryRangeResponse, Unanswered> {
    let at = resolve(view, at)?;
    let mut before = Versions::new(keys.clone(), |record| record.previous);
    if let Some(last) = present.kvs.last().filter(|_| present.has_more) {
        before.keys.end = [key_in(last.as_bytes()), &[0]].concat();
    }
    let span = Position::after(at.check_exact()?)..Position::after(view.revision);
    view.scan(span, Order::OldestFirst, &mut before)?;
    for kv in present.kvs.into_iter().filter(|kv| before.keys.contains(key_in(kv.as_bytes()))) {
        before.found.entry(key_in(kv.as_bytes()).to_vec()).or_insert(kv.into_bytes());
    }
    let kept = before.found.iter().filter(|(key, _)| !before.is_omitted(key));
    Ok(HistoryRangeResponse {
        header: None,
        kvs: kept.filter_map(|(_, version)| encoded(version.clone())).collect(),
        revision: at.low,
        next_key: before.next_key(keys),
        left_out: before.left_out(keys)?,
        undated_changes: at.undated,
    })
}

/// No moment means now.
pub fn resolve(view: &View, moment: Option<Moment>) -> Result<Resolved, Unanswered> {
    let resolved = moment.map_or(Resolved::exactly(view.revision), |moment| view.resolve(moment));
    if resolved.low > view.revision { Err(Unanswered::FutureRevision) } else { Ok(resolved) }
}

fn encoded(version: Bytes) -> Option<EncodedKeyValue> {
    (!version.is_empty()).then(|| EncodedKeyValue::from_bytes(version))
}

/// Collects a page of changes.
struct ChangePage<'a> {
    view: &'a View,
    request: &'a ChangesRequest,
    keys: Keys,
    response: ChangesResponse,
    bytes: usize,
    read_bytes: usize,
}

impl Visitor for ChangePage<'_> {
    fn wants(&self, key: &[u8]) -> bool {
        self.keys.contains(key)
    }

    fn visit(&mut self, record: Record) -> ControlFlow<()> {
        let (position, bytes_max) = (record.position, thresholds().history_page_bytes);
        let ChangesRequest { by, limit, newest_first, .. } = self.request;
        self.read_bytes += record.kv.len() + record.previous.len();
        if by.is_empty()
            || record.author.as_ref().is_some_and(|it| it.user == *by || it.address == *by)
        {
            let change = self.change(record);
            self.bytes += change.encoded_len();
            self.response.changes.push(change);
        }
        let is_full = self.bytes >= bytes_max
            || self.read_bytes >= READ_PAGES_MAX * bytes_max
            || *limit > 0 && self.response.changes.len() as u64 >= *limit;
        if !is_full {
            return ControlFlow::Continue(());
        }
        self.response.next = Some(if *newest_first { position } else { position.next() }.into());
        ControlFlow::Break(())
    }

    fn omitted(&mut self, keys: &Keys) {
        if keys.overlaps(&self.keys) && !self.response.left_out.contains(&keys.to_message()) {
            self.response.left_out.push(keys.to_message());
        }
    }
}

impl ChangePage<'_> {
    fn change(&self, record: Record) -> Change {
        let parse = |version: Bytes| encoded(version).and_then(|version| version.parse().ok());
        let (kv, previous) = (parse(record.kv), parse(record.previous));
        let value_bytes = kv.as_ref().map_or(0, |kv| kv.value.len() as u64);
        // Encoded again, because a part of a block would keep all of it in memory.
        let encode = |kv: KeyValue| match self.request.with_values {
            true => EncodedKeyValue::new(&kv),
            false => EncodedKeyValue::new(&KeyValue { value: Bytes::new(), ..kv }),
        };
        let kind = if record.is_delete { EventType::Delete } else { EventType::Put };
        let revision = record.position.revision;
        Change {
            event: Some(Event {
                r#type: kind.into(),
                kv: kv.map(encode),
                prev_kv: previous.map(encode),
            }),
            revision,
            time_ms: record.time_ms,
            is_time_unreliable: record.time_ms != 0
                && !self.view.timeline.is_reliable(revision, record.time_ms),
            author: record.author,
            value_bytes,
        }
    }
}

/// Collects a version of each key from the first record that a scan has of it. If they do not fit into a
/// page, the range of keys ends earlier.
struct Versions {
    keys: Keys,
    /// Returns the encoded version, which is empty if the key does not exist.
    version_of: fn(Record) -> Bytes,
    found: BTreeMap<Vec<u8>, Bytes>,
    bytes: usize,
    omitted: Vec<Keys>,
}

impl Visitor for Versions {
    fn wants(&self, key: &[u8]) -> bool {
        self.keys.contains(key) && !self.found.contains_key(key)
    }

    fn visit(&mut self, record: Record) -> ControlFlow<()> {
        let key = record.key().to_vec();
        // Copied, because a part of a block would keep all of it in memory.
        let version = Bytes::copy_from_slice(&(self.version_of)(record));
        self.bytes += key.len() + version.len() + VERSION_BYTES;
        self.found.insert(key, version);
        while self.bytes > thresholds().history_page_bytes && self.found.len() > 1 {
            let (key, version) = self.found.pop_last().expect("it has several");
            self.bytes -= key.len() + version.len() + VERSION_BYTES;
            self.keys.end = key;
        }
        ControlFlow::Continue(())
    }

    fn omitted(&mut self, keys: &Keys) {
        if !self.omitted.contains(keys) {
            self.omitted.push(keys.clone());
        }
    }
}

impl Versions {
    fn new(keys: Keys, version_of: fn(Record) -> Bytes) -> Self {
        Self { keys, version_of, found: BTreeMap::new(), bytes: 0, omitted: Vec::new() }
    }

    fn is_omitted(&self, key: &[u8]) -> bool {
        self.omitted.iter().any(|keys| keys.contains(key))
    }

    /// Returns the first requested key after this page that is not omitted; empty if there is none.
    fn next_key(&self, requested: &Keys) -> Vec<u8> {
        let mut next = &self.keys.end;
        while let Some(omitted) = self.omitted.iter().find(|keys| keys.contains(next)) {
            next = &omitted.end;
        }
        if requested.contains(next) { next.clone() } else { Vec::new() }
    }

    fn left_out(&self, requested: &Keys) -> Result<Vec<KeyRange>, Unanswered> {
        if self.omitted.iter().any(|keys| keys.covers(requested)) {
            return Err(Unanswered::Omitted);
        }
        Ok(self
            .omitted
            .iter()
            .filter(|keys| keys.overlaps(requested))
            .map(Keys::to_message)
            .collect())
    }
}
