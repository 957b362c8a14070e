//! A store that is a list of revisions.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{self, ThreadId};

use proto::mvccpb::event::EventType;
use proto::{EncodedKeyValue, KeyValue};
use store::engine::Blocking;
use store::mvcc::{ChangeEvent, History, HistoryLimits, KeySpan, RevisionEvents, RowRead};
use store::{Fatal, ReadError, Refusal, Revision};

use crate::watch::HistorySource;

/// A change to make: `None` deletes.
pub(crate) type Change = (String, Option<String>);

pub(crate) struct Model {
    state: Mutex<State>,
    /// The thread of the runtime, which must not wait for the disk.
    runtime: ThreadId,
}

impl Default for Model {
    fn default() -> Self {
        Self { state: Mutex::default(), runtime: thread::current().id() }
    }
}

#[derive(Default)]
struct State {
    /// The first one is revision 2.
    revisions: Vec<Arc<RevisionEvents>>,
    compacted: Option<i64>,
    rows: BTreeMap<Revision, EncodedKeyValue>,
    latest: BTreeMap<String, (Revision, KeyValue)>,
}

impl Model {
    /// Applies changes as one revision. Deletes of missing keys are left out; `None` if no change
    /// is left.
    pub(crate) fn apply(&self, changes: &[Change]) -> Option<Arc<RevisionEvents>> {
        let mut state = self.state();
        let main = state.revisions.len() as i64 + 2;
        let mut events = Vec::new();
        let mut seen = Vec::new();
        for (key, value) in changes {
            if seen.contains(key) || (value.is_none() && !state.latest.contains_key(key)) {
                continue;
            }
            seen.push(key.clone());
            let at = Revision::new(main, events.len() as i64);
            events.push(state.change(at, key, value.as_deref()));
        }
        if events.is_empty() {
            return None;
        }
        let revision = Arc::new(RevisionEvents { main, events: events.into() });
        state.revisions.push(revision.clone());
        Some(revision)
    }

    pub(crate) fn compact(&self, revision: i64) {
        self.state().compacted = Some(revision);
    }

    pub(crate) fn all(&self) -> Vec<Arc<RevisionEvents>> {
        self.state().revisions.clone()
    }

    pub(crate) fn stored_row(&self, at: Revision) -> EncodedKeyValue {
        self.state().rows[&at].clone()
    }

    /// True if a read at this revision has to be repeated on another thread. Every third one is on the disk.
    fn would_block(&self, main: i64, blocking: Blocking) -> bool {
        let is_allowed = blocking == Blocking::Allowed;
        assert!(!is_allowed || thread::current().id() != self.runtime, "the runtime must not wait");
        !is_allowed && main % 3 == 0
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }
}

impl State {
    fn change(&mut self, at: Revision, key: &str, value: Option<&str>) -> ChangeEvent {
        let previous = self.latest.get(key).cloned();
        let kv = match value {
            Some(value) => KeyValue {
                key: key.to_owned().into(),
                create_revision: previous.as_ref().map_or(at.main, |(_, kv)| kv.create_revision),
                mod_revision: at.main,
                version: previous.as_ref().map_or(1, |(_, kv)| kv.version + 1),
                value: value.to_owned().into(),
                lease: 0,
            },
            None => {
                KeyValue { key: key.to_owned().into(), mod_revision: at.main, ..Default::default() }
            }
        };
        let kind = if value.is_some() { EventType::Put } else { EventType::Delete };
        match value {
            Some(_) => self.latest.insert(key.into(), (at, kv.clone())),
            None => self.latest.remove(key),
        };
        let encoded = EncodedKeyValue::new(&kv);
        self.rows.insert(at, encoded.clone());
        ChangeEvent {
            kind,
            kv: encoded,
            create: kind == EventType::Put && previous.is_none(),
            previous: previous.map(|(at, _)| at),
        }
    }
}

impl HistorySource for Model {
    fn revision(&self) -> i64 {
        self.state().revisions.len() as i64 + 1
    }

    fn compacted(&self) -> i64 {
        self.state().compacted.unwrap_or(-1)
    }

    fn next_change(&self, from: i64, span: KeySpan<'_>) -> Result<Option<i64>, ReadError> {
        let state = self.state();
        if from < state.compacted.unwrap_or(-1) {
            return Err(Refusal::Compacted.into());
        }
        if state.latest.keys().filter(|key| span.contains(key.as_bytes())).nth(2).is_some() {
            return Ok(None);
        }
        let changes = |events: &Arc<RevisionEvents>| {
            events.main >= from && events.events.iter().any(|event| span.contains(event.key()))
        };
        let next = state.revisions.iter().find(|events| changes(events));
        Ok(Some(next.map_or(i64::MAX, |events| events.main)))
    }

    fn history(
        &self,
        from: i64,
        limits: HistoryLimits,
        span: KeySpan<'_>,
        blocking: Blocking,
    ) -> Result<Option<History>, ReadError> {
        if self.would_block(from, blocking) {
            return Ok(None);
        }
        let state = self.state();
        if from < state.compacted.unwrap_or(-1) {
            return Err(Refusal::Compacted.into());
        }
        let mut events = Vec::new();
        // Revision 1 is the empty store: nothing happened in it.
        let mut next = from.max(2);
        let after = state.revisions.iter().filter(|revision| revision.main >= from);
        for revision in after.take(limits.revisions) {
            next = revision.main + 1;
            let wanted = revision.events.iter().filter(|event| span.contains(event.key())).cloned();
            let wanted = wanted.collect::<Vec<_>>();
            if !wanted.is_empty() {
                events
                    .push(Arc::new(RevisionEvents { main: revision.main, events: wanted.into() }));
            }
            if events.iter().flat_map(|revision| &revision.events).count() * 64 >= limits.bytes {
                break;
            }
        }
        Ok(Some(History { events, next, current: state.revisions.len() as i64 + 1 }))
    }

    fn row(&self, at: Revision, blocking: Blocking) -> Result<RowRead, Fatal> {
        Ok(match self.would_block(at.main, blocking) {
            true => RowRead::WouldBlock,
            false => RowRead::Found(self.stored_row(at)),
        })
    }
}
