//! Records what each watcher of a server receives, and checks that it is consistent.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail, ensure};
use proto::etcdserverpb::{WatchCreateRequest, WatchResponse};

use crate::script::WatchStream;
use crate::text::{self, Ids};

/// Watch ID in responses for all watchers of a stream, and for a rejected watcher.
const NO_WATCHER: i64 = -1;

/// A watch stream of one server.
#[derive(Debug)]
pub(crate) struct RecordedStream {
    pub(crate) stream: WatchStream,
    pub(crate) log: StreamLog,
}

/// The responses received on a stream.
#[derive(Debug, Default)]
pub(crate) struct StreamLog {
    pub(crate) watchers: BTreeMap<i64, WatcherLog>,
    /// Responses to create requests.
    pub(crate) created: Vec<WatchResponse>,
    /// Revision of the last progress report for the whole stream.
    pub(crate) progress: i64,
    /// True for the run's own stream, whose events are the history.
    pub(crate) keeps_changes: bool,
    /// Events since the last comparison, if `keeps_changes` is set.
    pub(crate) changes: Vec<Change>,
}

/// Events and cancellation that a watcher has received since the last comparison.
#[derive(Debug, Default)]
pub(crate) struct WatcherLog {
    pub(crate) items: Vec<String>,
    /// Revision of the last event, also of those already compared.
    pub(crate) last: i64,
    pub(crate) canceled: bool,
    /// True if the last response was a fragment, so that more of its revision follows.
    in_fragment: bool,
}

impl StreamLog {
    /// Records a response.
    ///
    /// # Errors
    /// If the response is wrong by itself, whatever the other server returned.
    pub(crate) fn record(&mut self, response: WatchResponse, ids: &Ids, now: i64) -> Result<()> {
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        let text = || text::watch(&response, ids);
        ensure!(revision <= now, "ahead of the store, which is at {now}: {}", text());
        if response.created {
            if !response.canceled {
                self.watchers.insert(response.watch_id, WatcherLog::default());
            }
            self.created.push(response);
            return Ok(());
        }
        if response.watch_id == NO_WATCHER {
            ensure!(response.events.is_empty() && !response.canceled, "{}", text());
            ensure!(revision >= self.progress, "progress goes back: {}", text());
            self.progress = revision;
            return Ok(());
        }
        let watcher = self.watchers.get_mut(&response.watch_id);
        let Some(watcher) = watcher.filter(|watcher| !watcher.canceled) else {
            bail!("for a watcher that does not exist: {}", text());
        };
        if response.canceled {
            watcher.canceled = true;
            watcher.items.push(text());
            return Ok(());
        }
        // An empty response with the watcher's own ID is a progress notification. These are sent by
        // a timer, so they are not compared.
        for (index, event) in response.events.iter().enumerate() {
            let kv = event.kv.as_ref().map(proto::EncodedKeyValue::parse).transpose()?;
            let Some(kv) = kv else { bail!("an event without a pair: {}", text()) };
            let at = kv.mod_revision;
            let split = index == 0 && at == watcher.last && !watcher.in_fragment;
            ensure!(!split, "a revision is split: {}", text());
            ensure!(at >= watcher.last, "events go back, after {}: {}", watcher.last, text());
            ensure!(at <= revision, "the header is behind its events: {}", text());
            watcher.last = at;
            watcher.items.push(text::event(event));
            if self.keeps_changes {
                let (key, deleted) = (kv.key.to_vec(), event.r#type == 1);
                self.changes.push(Change { revision: at, key, deleted });
            }
        }
        watcher.in_fragment = response.fragment;
        Ok(())
    }
}

impl WatcherLog {
    /// Returns true if the watcher has received all events of a revision.
    pub(crate) fn has_revision(&self, revision: i64) -> bool {
        self.last >= revision && !self.in_fragment
    }
}

/// A watcher's request.
#[derive(Clone, Debug)]
pub(crate) struct ExpectedWatcher {
    pub(crate) request: WatchCreateRequest,
    /// First revision whose events the watcher receives.
    pub(crate) from: i64,
}

/// A change of a key, as received by the run's own watcher.
#[derive(Clone, Debug)]
pub(crate) struct Change {
    pub(crate) revision: i64,
    pub(crate) key: Vec<u8>,
    pub(crate) deleted: bool,
}

impl ExpectedWatcher {
    /// Returns the revision of the last change that the watcher must receive.
    pub(crate) fn last_expected(&self, history: &[Change]) -> Option<i64> {
        let since = history.iter().rev().take_while(|change| change.revision >= self.from);
        since.filter(|change| self.wants(change)).map(|change| change.revision).next()
    }

    fn wants(&self, change: &Change) -> bool {
        let request = &self.request;
        let key: &[u8] = if request.key.is_empty() { b"\0" } else { &request.key };
        let inside = match request.range_end.as_slice() {
            [] => change.key == key,
            [0] => change.key.as_slice() >= key,
            end => (key..end).contains(&change.key.as_slice()),
        };
        let filtered = request.filters.iter().any(|filter| match filter {
            0 => !change.deleted,
            1 => change.deleted,
            _ => false,
        });
        inside && !filtered
    }
}

/// The watchers of a stream, on which both servers agree.
#[derive(Clone, Debug, Default)]
pub(crate) struct ExpectedStream {
    pub(crate) watchers: BTreeMap<i64, ExpectedWatcher>,
    /// IDs of watchers that a compaction has canceled: see "What is not compared" in [`super`].
    pub(crate) canceled_by_compaction: BTreeSet<i64>,
}

impl ExpectedStream {
    /// Returns true if etcd reports progress at `revision`.
    pub(crate) fn reports_progress(&self, revision: i64) -> bool {
        self.canceled_by_compaction.is_empty()
            && !self.watchers.is_empty()
            && self.watchers.values().all(|watched| watched.request.start_revision <= revision)
    }
}

#[cfg(test)]
mod tests {
    use proto::KeyValue;
    use proto::etcdserverpb::ResponseHeader;
    use proto::mvccpb::Event;

    use super::*;

    /// Returns a response for watcher 0 with events of these revisions.
    fn response_at(revision: i64, events: &[i64]) -> WatchResponse {
        let event = |at: &i64| {
            let kv = KeyValue { key: "k".into(), mod_revision: *at, ..Default::default() };
            Event { kv: Some((&kv).into()), ..Default::default() }
        };
        WatchResponse {
            header: Some(ResponseHeader { revision, ..Default::default() }),
            events: events.iter().map(event).collect(),
            ..Default::default()
        }
    }

    /// Records responses for watcher 0; returns the error of the last one, or "fine".
    fn record_all(responses: &[WatchResponse]) -> String {
        let mut log = StreamLog::default();
        let created = WatchResponse { created: true, ..response_at(1, &[]) };
        log.record(created, &Ids::default(), 10).unwrap();
        let (last, before) = responses.split_last().unwrap();
        for response in before {
            log.record(response.clone(), &Ids::default(), 10).unwrap();
        }
        let outcome = log.record(last.clone(), &Ids::default(), 10);
        outcome.map_or_else(|error| error.to_string(), |()| "fine".to_owned())
    }

    #[test]
    fn invalid_responses_are_detected() {
        let fragment = |response| WatchResponse { fragment: true, ..response };
        let canceled = WatchResponse { canceled: true, ..response_at(5, &[]) };
        let progress = |revision| WatchResponse { watch_id: -1, ..response_at(revision, &[]) };
        assert_eq!(record_all(&[response_at(4, &[3, 3, 4]), response_at(5, &[5])]), "fine");
        assert_eq!(record_all(&[fragment(response_at(5, &[4, 5])), response_at(5, &[5])]), "fine");
        let cases = [
            (vec![response_at(5, &[4, 5]), response_at(5, &[5])], "a revision is split"),
            (vec![response_at(5, &[5]), response_at(5, &[4])], "events go back"),
            (vec![response_at(5, &[5, 4])], "events go back"),
            (vec![response_at(4, &[5])], "the header is behind its events"),
            (vec![response_at(11, &[5])], "ahead of the store"),
            (vec![canceled, response_at(6, &[6])], "a watcher that does not exist"),
            (vec![WatchResponse { watch_id: 3, ..response_at(5, &[5]) }], "that does not exist"),
            (vec![progress(5), progress(4)], "progress goes back"),
        ];
        for (responses, expected) in cases {
            let error = record_all(&responses);
            assert!(error.contains(expected), "{error:?} is not {expected:?}");
        }
    }
}
