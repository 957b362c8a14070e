//! Watchers, each on its own stream. Events are counted without decoding them. Only
//! a random sample is also decoded, to measure the time since each value was sent.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use prost::Message;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse};
use rand::rngs::SmallRng;
use rand::{Rng as _, SeedableRng as _};

use super::keys::prefix_end;
use super::{Request, Workload};
use crate::h2::Method;
use crate::load::{GroupSpec, GroupStats, Pace};

pub(super) const STAMP_BYTES: usize = 8;
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// Field numbers of `WatchResponse`.
const CREATED: u32 = 3;
const CANCELED: u32 = 4;
const EVENTS: u32 = 11;

/// The samples of latency cost as much as all responses of this many watchers.
const SAMPLED_WATCHERS: u32 = 4;

/// Point in time from which timestamps count.
static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Writes the current time to the first bytes of `value`.
pub(super) fn stamp(value: &mut [u8]) {
    let nanos = u64::try_from(EPOCH.elapsed().as_nanos()).unwrap_or(u64::MAX);
    value[..STAMP_BYTES].copy_from_slice(&nanos.to_be_bytes());
}

/// Returns the time since a value was stamped; None if it has no timestamp.
fn age(value: &[u8]) -> Option<Duration> {
    let sent = Duration::from_nanos(u64::from_be_bytes(*value.first_chunk::<STAMP_BYTES>()?));
    EPOCH.elapsed().checked_sub(sent)
}

pub(crate) struct Watchers {
    /// The clients take these requests in turn.
    creates: Vec<WatchCreateRequest>,
    progress_request: Option<Vec<u8>>,
    /// One of this many responses is decoded for its latency, whichever watcher gets it.
    sample_interval: u32,
    rng: SmallRng,
}

impl Watchers {
    pub(crate) fn of_keys(keys: impl IntoIterator<Item: Into<Vec<u8>>>) -> Self {
        let create = |key| WatchCreateRequest { key, ..WatchCreateRequest::default() };
        Self {
            creates: keys.into_iter().map(Into::into).map(create).collect(),
            progress_request: None,
            sample_interval: 1,
            rng: SmallRng::seed_from_u64(0),
        }
    }

    pub(crate) fn of_prefixes(prefixes: impl IntoIterator<Item: Into<Vec<u8>>>) -> Self {
        let mut watchers = Self::of_keys(prefixes);
        watchers.creates.iter_mut().for_each(|create| create.range_end = prefix_end(&create.key));
        watchers
    }

    pub(crate) fn starting_at(mut self, revision: i64) -> Self {
        self.creates.iter_mut().for_each(|create| create.start_revision = revision);
        self
    }

    /// Asks for previous values and for progress, as the watch cache of Kubernetes does.
    pub(crate) fn like_watch_cache(mut self) -> Self {
        for create in &mut self.creates {
            (create.prev_kv, create.progress_notify) = (true, true);
        }
        let request_union = Some(RequestUnion::ProgressRequest(WatchProgressRequest {}));
        self.progress_request = Some(WatchRequest { request_union }.encode_to_vec());
        self
    }

    /// Returns a group of this many watchers, on at most 10 connections.
    pub(crate) fn group(mut self, clients: u32) -> GroupSpec {
        self.sample_interval = clients.div_ceil(SAMPLED_WATCHERS).max(1);
        GroupSpec {
            workload: Box::new(self),
            clients,
            connections: clients.min(10),
            pace: Pace::Once,
        }
    }
}

impl Workload for Watchers {
    fn request(&mut self, client: u32, message: &mut Vec<u8>) -> Request {
        let create = self.creates[client as usize % self.creates.len()].clone();
        WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
            .encode_raw(message);
        Request { method: Method::Watch, keeps_messages: true, reply_bytes_min: 1 }
    }

    fn periodic_message(&self) -> Option<(Duration, &[u8])> {
        Some((PROGRESS_INTERVAL, self.progress_request.as_deref()?))
    }

    fn reply(&mut self, _client: u32, message: &[u8], stats: &mut GroupStats) {
        stats.bytes += message.len() as u64;
        match count(message) {
            Some(ResponseSummary { canceled: false, created, events }) => {
                stats.opened += u64::from(created);
                stats.notifications += u64::from(!created && events == 0);
                stats.operations += events;
            }
            Some(ResponseSummary { canceled: true, .. }) | None => stats.failed += 1,
        }
        if self.rng.random_ratio(1, self.sample_interval) {
            let response = WatchResponse::decode(message).unwrap_or_default();
            let kvs = response.events.iter().filter_map(|event| event.kv.as_ref()?.parse().ok());
            kvs.filter_map(|kv| age(&kv.value)).for_each(|age| stats.record(age));
        }
    }
}

#[derive(Debug, Default, PartialEq)]
struct ResponseSummary {
    created: bool,
    canceled: bool,
    events: u64,
}

/// Counts the events of a `WatchResponse` without decoding them, and reads its flags. None if it is
/// malformed.
fn count(mut message: &[u8]) -> Option<ResponseSummary> {
    let mut summary = ResponseSummary::default();
    while !message.is_empty() {
        let (tag, wire_type) = decode_key(&mut message).ok()?;
        match (tag, wire_type) {
            (CREATED, WireType::Varint) => summary.created = decode_varint(&mut message).ok()? != 0,
            (CANCELED, WireType::Varint) => {
                summary.canceled = decode_varint(&mut message).ok()? != 0
            }
            _ => {
                summary.events += u64::from(tag == EVENTS);
                skip_field(wire_type, tag, &mut message, DecodeContext::default()).ok()?;
            }
        }
    }
    Some(summary)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::etcdserverpb::ResponseHeader;
    use proto::mvccpb::Event;
    use proto::{EncodedKeyValue, KeyValue};

    fn response(events: usize) -> WatchResponse {
        let header = ResponseHeader { revision: 300, ..ResponseHeader::default() };
        let kv = KeyValue { key: "k".into(), value: vec![b'v'; 300].into(), ..KeyValue::default() };
        let kv = Some(EncodedKeyValue::new(&kv));
        let event = Event { kv, ..Event::default() };
        WatchResponse {
            header: Some(header),
            watch_id: 7,
            events: vec![event; events],
            ..WatchResponse::default()
        }
    }

    #[test]
    fn events_are_counted_without_decoding() {
        for events in [0, 1, 5] {
            let summary = count(&response(events).encode_to_vec()).unwrap();
            assert_eq!(
                summary,
                ResponseSummary { events: events as u64, ..ResponseSummary::default() }
            );
        }
        let created = WatchResponse { created: true, ..response(0) };
        assert!(count(&created.encode_to_vec()).unwrap().created);
        assert_eq!(count(&response(1).encode_to_vec()[..40]), None);
    }

    #[test]
    fn the_age_of_a_value_is_computed_from_its_timestamp() {
        let mut value = [0xff; 16];
        assert_eq!(age(&value), None);
        let before = Instant::now();
        stamp(&mut value);
        assert!(age(&value).unwrap() <= before.elapsed());
    }
}
