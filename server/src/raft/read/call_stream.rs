//! Calls that follow each other on one gRPC stream. Most of the cost of a small unary call is its stream:
//! headers, trailers, and tasks at both ends.

use std::time::Duration;

use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tokio_stream::{Stream, StreamExt as _};
use tonic::{Response, Status};

use crate::raft::peer::pool::{CallError, failed};

/// Time after which a stream for ReadIndex rounds that has failed is opened again.
pub const READ_STREAM_PAUSE: Duration = Duration::from_secs(1);

/// A stream with one response for each request.
pub struct CallStream<Q, S> {
    requests: mpsc::UnboundedSender<Q>,
    answers: S,
}

impl<Q, A, S: Stream<Item = Result<A, Status>> + Unpin> CallStream<Q, S> {
    /// Makes a call on the stream in `slot`, or on a new one from `open`. A call that fails or is canceled
    /// leaves the slot empty, so its answer is never taken for that of a later call.
    pub async fn call<F>(
        slot: &mut Option<Self>,
        request: Q,
        open: impl FnOnce(UnboundedReceiverStream<Q>) -> F,
    ) -> Result<A, CallError>
    where
        F: Future<Output = Result<Response<S>, Status>>,
    {
        let mut stream = match slot.take() {
            Some(stream) => {
                // If the stream has ended, `answers` returns the error.
                let _ = stream.requests.send(request);
                stream
            }
            None => {
                let (requests, receiver) = mpsc::unbounded_channel();
                let _ = requests.send(request);
                let opened = Box::pin(open(receiver.into())).await;
                Self { requests, answers: opened.map_err(|status| failed(&status))?.into_inner() }
            }
        };
        let answer = stream.answers.try_next().await.map_err(|status| failed(&status))?;
        let answer = answer.ok_or_else(|| CallError::Failed("the stream has ended".into()))?;
        *slot = Some(stream);
        Ok(answer)
    }

    /// Returns when the other member ends the stream, or when its connection is lost.
    pub async fn closed(&mut self) {
        self.answers.next().await;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn the_answer_to_a_canceled_call_is_not_returned() {
        let (mut slot, opened) = (None, Cell::new(0));
        let open = |requests: UnboundedReceiverStream<u32>| {
            opened.set(opened.get() + 1);
            let echo = |request| tokio::task::yield_now().map(move |()| Ok(request));
            std::future::ready(Ok(Response::new(Box::pin(requests.then(echo)))))
        };
        for request in [1, 2] {
            assert_eq!(CallStream::call(&mut slot, request, open).await.unwrap(), request);
        }
        assert_eq!(opened.get(), 1);
        assert!(CallStream::call(&mut slot, 3, open).now_or_never().is_none());
        assert_eq!(CallStream::call(&mut slot, 4, open).await.unwrap(), 4);
        assert_eq!(opened.get(), 2);
    }
}
