//! Asks the other voters for their terms. Unlike a heartbeat, that does not involve openraft at either end.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use base::panics::lock;
use proto::peer::TermRequest;
use tokio::sync::Notify;

use super::call_stream::{CallStream, READ_STREAM_PAUSE};
use super::confirmation::Confirmations;
use crate::raft::log::Log;
use crate::raft::peer::pool::{CallError, PeerChannelKind, PeerPool, within};

/// A stream to each peer that was asked, with a task that records the answers.
pub struct TermRequests {
    pool: PeerPool,
    log: Log,
    confirmations: Arc<Confirmations>,
    /// Time limit of an answer.
    timeout: Duration,
    streams: Mutex<BTreeMap<u64, Arc<StreamState>>>,
}

#[derive(Default)]
struct StreamState {
    has_request: Notify,
    /// True if the stream is open, and its last answer had this member's term.
    is_working: AtomicBool,
}

impl TermRequests {
    pub fn new(
        pool: PeerPool,
        log: Log,
        confirmations: Arc<Confirmations>,
        timeout: Duration,
    ) -> Arc<Self> {
        Arc::new(Self { pool, log, confirmations, timeout, streams: Mutex::default() })
    }

    /// Asks a peer as soon as it has answered the last request. Returns true if its stream works.
    pub fn send(self: &Arc<Self>, peer: u64) -> bool {
        let mut streams = lock(&self.streams);
        if let Some(state) = streams.get(&peer) {
            state.has_request.notify_one();
            return state.is_working.load(Ordering::Relaxed);
        }
        tokio::spawn(self.clone().run(peer, streams.entry(peer).or_default().clone()));
        false
    }

    async fn run(self: Arc<Self>, peer: u64, state: Arc<StreamState>) {
        if let Err(error) = self.request_until_closed(peer, &state).await {
            tracing::debug!(%error, member = format!("{peer:x}"), "the request for a term failed");
            state.is_working.store(false, Ordering::Relaxed);
            tokio::time::sleep(READ_STREAM_PAUSE).await;
        }
        lock(&self.streams).remove(&peer);
    }

    async fn request_until_closed(&self, peer: u64, state: &StreamState) -> Result<(), CallError> {
        let connection = self.pool.to(peer, PeerChannelKind::Heartbeat);
        let (mut client, mut stream) = (connection.reads_client(), None);
        loop {
            let stamp = self.confirmations.stamp(self.log.term());
            let request = TermRequest { identity: Some(connection.identity()) };
            let call = CallStream::call(&mut stream, request, |requests| client.terms(requests));
            let answer = within(self.timeout, call).await?;
            let has_confirmed = self.confirmations.record_term(peer, stamp, answer.term);
            state.is_working.store(has_confirmed, Ordering::Relaxed);
            tokio::select! {
                biased;
                () = state.has_request.notified() => {}
                () = stream.as_mut().expect("the call has succeeded").closed() => return Ok(()),
            }
        }
    }
}
