//! The receive windows of an HTTP/2 connection. They bound the bytes that no service has read yet.
//!
//! A client's stream has a narrow window, because thousands of them may wait for memory. That costs a large
//! request one round trip for each 64 KiB. So a connection with few calls gets wide windows once it uploads
//! such a request, and keeps them until it has many calls.
//!
//! The window of the connection always has room for all its streams. Otherwise a few calls that wait for
//! memory would block the others.

use bytes::Bytes;
use h2::server::Connection;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{Semaphore, SemaphorePermit};

use super::handler::Remote;
use crate::limits::{H2_STREAM_WINDOW, H2_WIDE_CONNECTIONS_MAX, H2_WIDE_STREAM_WINDOW};
use crate::net::incoming::UploadSignal;

/// h2 buffers small frames for up to half of this, at 256 bytes each. That is enough for a narrow window
/// full of the smallest messages.
pub(super) const CONNECTION_WINDOW_MIN: u32 = 8 << 20;
const CONNECTION_WINDOW_MAX: u64 = 1 << 30;
const WIDE_CALLS_MAX: usize = (CONNECTION_WINDOW_MIN / H2_WIDE_STREAM_WINDOW) as usize;

static WIDE_CONNECTIONS: Semaphore = Semaphore::const_new(H2_WIDE_CONNECTIONS_MAX);

/// Returns the window with which the streams of a connection begin.
pub(super) fn stream_window(remote: Remote) -> u32 {
    match remote {
        Remote::Client { .. } => H2_STREAM_WINDOW,
        Remote::Member => H2_WIDE_STREAM_WINDOW,
    }
}

pub(super) struct Windows {
    remote: Remote,
    connection_window: u32,
    upload: UploadSignal,
    is_wide: bool,
    /// Kept to the end of the connection, because its streams may still hold what a wide window let in.
    permit: Option<SemaphorePermit<'static>>,
}

impl Windows {
    pub(super) fn new(remote: Remote) -> Self {
        let (upload, is_wide, permit) = Default::default();
        Self { remote, connection_window: CONNECTION_WINDOW_MIN, upload, is_wide, permit }
    }

    pub(super) fn upload_signal(&self) -> UploadSignal {
        self.upload.clone()
    }

    /// Fits the windows to the number of open calls. Returns true if one has changed.
    pub(super) fn adjust(
        &mut self,
        connection: &mut Connection<impl AsyncRead + AsyncWrite + Unpin, Bytes>,
        calls: usize,
    ) -> bool {
        let was = (self.is_wide, self.connection_window);
        if self.is_wide {
            // This fails until the client has acknowledged the last change, and is then tried again.
            self.is_wide = calls <= WIDE_CALLS_MAX
                || connection.set_initial_window_size(H2_STREAM_WINDOW).is_err();
        } else if self.upload.take() && self.may_widen(calls) {
            self.permit = WIDE_CONNECTIONS.try_acquire().ok();
            self.permit
                .take_if(|_| connection.set_initial_window_size(H2_WIDE_STREAM_WINDOW).is_err());
            self.is_wide = self.permit.is_some();
        }
        let held = if self.permit.is_some() { CONNECTION_WINDOW_MIN } else { 0 };
        let streams =
            (calls as u64 + 1).next_power_of_two() * u64::from(stream_window(self.remote));
        let needed = (u64::from(held) + streams).min(CONNECTION_WINDOW_MAX) as u32;
        if !self.is_wide && needed > self.connection_window {
            self.connection_window = needed;
            connection.set_target_window_size(needed);
        }
        was != (self.is_wide, self.connection_window)
    }

    /// A window cannot be taken back. So once that of the connection has grown, it cannot bound wide streams.
    fn may_widen(&self, calls: usize) -> bool {
        self.remote != Remote::Member
            && calls <= WIDE_CALLS_MAX
            && self.connection_window == CONNECTION_WINDOW_MIN
    }
}
