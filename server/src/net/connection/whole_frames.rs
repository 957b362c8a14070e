//! Accounts for the memory of a response whose frames must not be split, because clients parse each
//! HTTP chunk or WebSocket frame on its own.
//!
//! Such a frame belongs to the connection until its last byte is written. Unlike with
//! [`memory::in_pieces`], evicting a stalled reader therefore means closing its connection.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::Response;
use hyper::body::Frame;
use tokio::sync::oneshot;
use tonic::Status;
use tonic::body::Body;

use super::half_close::WatchedSocket;
use super::stall::StallTimer;
use crate::memory::{self, Reservation};

/// Returns the response unchanged if it has no [`Reservation`] as an extension.
pub(super) fn in_whole_frames(
    mut response: Response<Body>,
    socket: &WatchedSocket,
) -> Response<Body> {
    let Some(memory) = response.extensions_mut().remove::<Reservation>() else { return response };
    socket.set_stall_timer(Some(StallTimer::new(memory)));
    response.map(|body| Body::new(WholeFrames { body, socket: socket.clone(), written: None }))
}

struct WholeFrames {
    body: Body,
    socket: WatchedSocket,
    /// Closed when the connection has dropped the previous frame.
    written: Option<oneshot::Receiver<()>>,
}

struct TrackedFrame {
    data: Bytes,
    _written: oneshot::Sender<()>,
}

impl AsRef<[u8]> for TrackedFrame {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl WholeFrames {
    fn track(&mut self, data: Bytes) -> Bytes {
        // Small frames take nothing from the budget, and may share a write.
        if memory::counted(data.len()) == 0 {
            return data;
        }

        let (sender, receiver) = oneshot::channel();
        self.written = Some(receiver);
        Bytes::from_owner(TrackedFrame { data, _written: sender })
    }
}

impl hyper::body::Body for WholeFrames {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        // Polling the body releases the reservation of the previous frame.
        if let Some(written) = &mut self.written {
            let _ = ready!(Pin::new(written).poll(cx));
            self.written = None;
        }

        let polled = Pin::new(&mut self.body).poll_frame(cx);
        polled.map_ok(|frame| frame.map_data(|data| self.track(data)))
    }
}

impl Drop for WholeFrames {
    fn drop(&mut self) {
        self.socket.set_stall_timer(None);
    }
}
