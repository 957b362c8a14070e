//! Polls a response body on another thread when its next message is large. tonic encodes a message while
//! the body is polled, and the other clients of the gRPC thread would wait for that.

use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll, Waker, ready};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::Response;
use hyper::body::{Body as _, Frame};
use tokio::task::JoinError;
use tonic::Status;
use tonic::body::Body;

use crate::blocking_threads::BlockingThreads;
use crate::limits;

static THREADS: LazyLock<BlockingThreads> =
    LazyLock::new(|| BlockingThreads::new(limits::OFFLOADED_POLLS_MAX));

/// Extension of a response, with which its service has a poll done on another thread.
#[derive(Clone, Default)]
pub struct Offload(Arc<AtomicBool>);

impl Offload {
    /// Requests that the next poll is offloaded. A stream returns `Pending` after this call.
    pub fn request(&self) {
        self.0.store(true, Relaxed);
    }

    /// True from the request to the end of the offloaded poll.
    pub fn is_active(&self) -> bool {
        self.0.load(Relaxed)
    }

    /// Ends an offloaded poll.
    pub fn finish(&self) {
        self.0.store(false, Relaxed);
    }
}

/// Returns the response with a body that follows its [`Offload`], if it has one.
pub fn with_offload(mut response: Response<Body>) -> Response<Body> {
    match response.extensions_mut().remove::<Offload>() {
        Some(offload) => {
            response.map(|body| Body::new(OffloadedBody { body, offload, poll: None }))
        }
        None => response,
    }
}

type FramePoll = Poll<Option<Result<Frame<Bytes>, Status>>>;

struct OffloadedBody {
    /// Empty while `poll` has it.
    body: Body,
    offload: Offload,
    poll: Option<BoxFuture<'static, Result<(Body, FramePoll), JoinError>>>,
}

/// Polls without a waker. If the body is pending, the connection's task polls it again with its own.
fn poll_once(mut body: Body) -> (Body, FramePoll) {
    let frame = Pin::new(&mut body).poll_frame(&mut Context::from_waker(Waker::noop()));
    (body, frame)
}

impl hyper::body::Body for OffloadedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> FramePoll {
        let Self { body, offload, poll } = &mut *self;
        loop {
            if offload.is_active() {
                let running = poll.get_or_insert_with(|| {
                    let body = std::mem::take(body);
                    Box::pin(THREADS.clone().run(|| poll_once(body)))
                });
                let result = ready!(running.as_mut().poll(context));
                *poll = None;
                offload.finish();
                let frame;
                (*body, frame) = result.map_err(|error| Status::unavailable(error.to_string()))?;
                if frame.is_ready() {
                    return frame;
                }
            }
            let frame = Pin::new(&mut *body).poll_frame(context);
            if frame.is_ready() || !offload.is_active() {
                return frame;
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.poll.is_none() && self.body.is_end_stream()
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::sync::mpsc::{Sender, channel};
    use std::thread::{self, ThreadId};

    use super::*;

    /// For each poll, whether it requests an offload and its data. Reports the threads of the polls.
    struct ScriptedBody(
        std::vec::IntoIter<(bool, Option<&'static str>)>,
        Offload,
        Sender<ThreadId>,
    );

    impl hyper::body::Body for ScriptedBody {
        type Data = Bytes;
        type Error = Status;

        fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> FramePoll {
            let Some((requests, data)) = self.0.next() else { return Poll::Ready(None) };
            self.2.send(thread::current().id()).unwrap();
            if requests {
                self.1.request();
            }
            data.map_or(Poll::Pending, |data| Poll::Ready(Some(Ok(Frame::data(data.into())))))
        }
    }

    #[tokio::test]
    async fn only_the_poll_after_a_request_is_on_another_thread() {
        let script = vec![
            (true, None),
            (false, Some("a")),
            (true, Some("b")),
            (false, None),
            (false, Some("c")),
        ];
        let (offload, (sender, threads)) = (Offload::default(), channel());
        let mut response =
            Response::new(Body::new(ScriptedBody(script.into_iter(), offload.clone(), sender)));
        response.extensions_mut().insert(offload);
        let (mut body, mut received) = (with_offload(response).into_body(), Vec::new());
        while let Some(frame) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {
            received.push(frame.unwrap().into_data().unwrap());
        }
        assert_eq!(received, ["a", "b", "c"]);
        let offloaded: Vec<bool> =
            threads.try_iter().map(|id| id != thread::current().id()).collect();
        assert_eq!(offloaded, [false, true, false, true, false]);
    }
}
