//! Client that keeps a copy of all objects of a kind, with a list and a watch at one member.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use harness::workload::{Connection, WorkloadClient, with_timeout};
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse};
use proto::mvccpb;
use proto::mvccpb::event::EventType;
use tokio::sync::watch;
use tokio_stream::{Stream, StreamExt as _};

use super::history::{Change, Object, Observation};
use super::{Fences, KINDS, KubernetesContext, list, prefix, range_end_of, read};

/// Longer than the second in which kvd reports the progress after each write, so that this begins and ends often.
const PROGRESS_REQUEST_INTERVAL: Duration = Duration::from_millis(1300);

pub(super) struct Reflector {
    context: KubernetesContext,
    fences: watch::Receiver<Fences>,
    /// Index among all watchers.
    watcher_index: usize,
    /// Index in [`KINDS`].
    kind: usize,
    /// Revision up to which the copy is complete. 0: it must list again.
    revision: i64,
    /// True after an answer that cannot be parsed.
    has_failed: bool,
}

impl WorkloadClient for Reflector {
    async fn invoke(&mut self, client: &mut Connection) -> Result<()> {
        if let Err(error) = self.follow(client).await {
            self.record(Observation::Unparsable(format!("{error:#}")));
            self.has_failed = true;
        }
        bail!("the stream ended")
    }

    fn is_done(&self) -> bool {
        self.has_failed || self.revision >= self.fences.borrow()[self.kind]
    }
}

impl Reflector {
    pub(super) fn new(
        context: KubernetesContext,
        fences: watch::Receiver<Fences>,
        watcher_index: usize,
        kind: usize,
    ) -> Self {
        Self { context, fences, watcher_index, kind, revision: 0, has_failed: false }
    }

    fn record(&mut self, observation: Observation) {
        self.revision = observation.revision_after(self.revision);
        self.context.history().record_observation(self.watcher_index, observation);
    }

    /// Lists the objects if the copy must start again, then watches until the stream ends.
    ///
    /// # Errors
    /// If an answer cannot be parsed.
    async fn follow(&mut self, client: &mut Connection) -> Result<()> {
        if self.revision == 0 {
            let min_revision = self.context.history().latest;
            let Some((at, objects)) = list(client, KINDS[self.kind], 0).await? else {
                return Ok(());
            };
            self.record(Observation::List { at, min_revision, objects });
        }
        let kind = KINDS[self.kind];
        let create = WatchCreateRequest {
            key: prefix(kind).into(),
            range_end: range_end_of(kind),
            start_revision: self.revision + 1,
            prev_kv: true,
            progress_notify: true,
            ..WatchCreateRequest::default()
        };
        let requests = tokio_stream::once(RequestUnion::CreateRequest(create))
            .chain(progress_requests())
            .map(|request| WatchRequest { request_union: Some(request) });
        let Ok(stream) = with_timeout(client.watch.watch(requests)).await else { return Ok(()) };
        let mut stream = stream.into_inner();
        let mut fences = self.fences.clone();
        while !self.is_done() {
            let answer = tokio::select! {
                answer = stream.message() => answer,
                _ = fences.changed() => continue,
                () = self.context.stopped() => return Ok(()),
            };
            let Ok(Some(answer)) = answer else { return Ok(()) };
            self.record_response(&answer)?;
            if answer.canceled || self.revision == 0 {
                return Ok(());
            }
        }
        Ok(())
    }

    fn record_response(&mut self, answer: &WatchResponse) -> Result<()> {
        let requested_compaction = self.context.history().requested_compaction;
        if answer.compact_revision > 0 {
            self.record(Observation::Compacted {
                at: answer.compact_revision,
                requested_compaction,
            });
            return Ok(());
        }
        for event in &answer.events {
            self.record(parse(event, requested_compaction)?);
            if self.is_done() {
                return Ok(());
            }
        }
        if answer.events.is_empty() && !answer.created && !answer.canceled {
            let header = answer.header.as_ref().context("an answer has a header")?;
            self.record(Observation::Progress(header.revision));
        }
        Ok(())
    }
}

/// Returns requests for the progress without an end: one at once, and one after each interval.
fn progress_requests() -> impl Stream<Item = RequestUnion> {
    let request = RequestUnion::ProgressRequest(WatchProgressRequest {});
    tokio_stream::iter(std::iter::repeat(request)).throttle(PROGRESS_REQUEST_INTERVAL)
}

fn parse(event: &mvccpb::Event, requested_compaction: i64) -> Result<Observation> {
    let kv = event.kv.as_ref().context("an event without a key")?.parse()?;
    let after = match event.r#type() {
        EventType::Delete => None,
        EventType::Put => Some(Object::of(&kv)?),
    };
    let before = event.prev_kv.as_ref().map(read).transpose()?.map(|(_, object)| object);
    let key = std::str::from_utf8(&kv.key)?.to_owned();
    let change = Change { at: kv.mod_revision, key, after };
    Ok(Observation::Event { change, before, requested_compaction })
}
