//! A watch stream that is read in the background, so that tests can wait for responses with a
//! deadline.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{WatchProgressRequest, WatchRequest, WatchResponse};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Status;

use crate::Client;

/// Watch ID in progress responses for the whole stream.
const ALL_WATCHERS: i64 = -1;
/// Time limit of a response.
const ANSWER_WITHIN: Duration = crate::WAIT_TIMEOUT;
/// Interval between progress requests. A server does not answer a request that comes too early.
const PROGRESS_RETRY_INTERVAL: Duration = Duration::from_millis(300);

/// A `Watch` call. A separate task reads the responses as they arrive.
#[derive(Debug)]
pub struct WatchStream {
    requests: Option<mpsc::UnboundedSender<WatchRequest>>,
    responses: mpsc::UnboundedReceiver<Result<WatchResponse, Status>>,
    /// Number of progress requests whose responses [`WatchStream::receive`] has to return.
    wanted_progress: usize,
    reader: tokio::task::JoinHandle<()>,
}

impl Drop for WatchStream {
    /// Resets the stream, like a client that disconnects.
    fn drop(&mut self) {
        self.reader.abort();
    }
}

impl WatchStream {
    /// Opens the stream without waiting: servers send nothing, not even headers, before the first
    /// response.
    pub fn open(client: &Client) -> Self {
        let (requests, outgoing) = mpsc::unbounded_channel();
        let (incoming, responses) = mpsc::unbounded_channel();
        let mut watch = client.watch.clone();
        let read = async move {
            let mut stream = match watch.watch(UnboundedReceiverStream::new(outgoing)).await {
                Ok(answer) => answer.into_inner(),
                Err(status) => {
                    let _ = incoming.send(Err(status));
                    return;
                }
            };
            while let Some(response) = stream.next().await {
                // If the receiver was dropped, the reader is aborted as well.
                let _ = incoming.send(response);
            }
        };
        let reader = tokio::spawn(read);
        Self { requests: Some(requests), responses, wanted_progress: 0, reader }
    }

    pub fn send(&mut self, request: Option<RequestUnion>) -> Result<()> {
        let requests = self.requests.as_ref().context("the stream is half closed")?;
        requests.send(WatchRequest { request_union: request }).context("the stream has ended")
    }

    /// Sends a progress request. [`WatchStream::receive`] returns the response, if there is one.
    pub fn request_progress(&mut self) -> Result<()> {
        self.wanted_progress += 1;
        self.ask_progress()
    }

    /// Sends a progress request, for callers that read all responses.
    pub fn ask_progress(&mut self) -> Result<()> {
        self.send(Some(RequestUnion::ProgressRequest(WatchProgressRequest {})))
    }

    /// Closes the client's side of the stream.
    pub fn half_close(&mut self) {
        self.requests = None;
    }

    /// Returns the next response.
    pub async fn receive(&mut self) -> Result<WatchResponse> {
        let deadline = Instant::now() + ANSWER_WITHIN;
        loop {
            let response = self.receive_until(deadline).await?;
            let response = response.context("no response in time")?;
            if response.watch_id != ALL_WATCHERS || response.created {
                return Ok(response);
            }
            // This is a surplus response to a fence that has sent several requests.
            if self.wanted_progress > 0 {
                self.wanted_progress -= 1;
                return Ok(response);
            }
        }
    }

    /// Requests progress until the server reports that all watchers have received everything up to
    /// `revision`. Returns all earlier responses and that report.
    pub async fn fence(&mut self, revision: i64) -> Result<Vec<WatchResponse>> {
        let deadline = Instant::now() + ANSWER_WITHIN;
        let mut received = Vec::new();
        while Instant::now() < deadline {
            self.ask_progress()?;
            let retry_at = Instant::now() + PROGRESS_RETRY_INTERVAL;
            while let Some(response) = self.receive_until(retry_at).await? {
                let at = response.header.as_ref().map_or(0, |header| header.revision);
                let progress = response.watch_id == ALL_WATCHERS && !response.created;
                if progress && at < revision {
                    continue;
                }
                received.push(response);
                if progress {
                    return Ok(received);
                }
            }
        }
        bail!(
            "the server did not report progress to revision {revision}; before that: {received:?}"
        )
    }

    /// Returns the next response of any kind, or `None` at the deadline.
    pub async fn receive_until(&mut self, deadline: Instant) -> Result<Option<WatchResponse>> {
        match timeout_at(deadline, self.responses.recv()).await {
            Err(_) => Ok(None),
            Ok(None) => bail!("the stream has ended"),
            Ok(Some(Err(status))) => bail!("the stream has ended: {}", crate::text::error(&status)),
            Ok(Some(Ok(response))) => Ok(Some(response)),
        }
    }
}
