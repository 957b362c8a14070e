//! Counts the end of a gRPC call, also if its client cancels it before the response.

use std::time::Instant;

use tonic::Code;

use super::metrics::Method;
use super::slow;

/// A call without a response. It counts as canceled if it is dropped.
pub struct PendingCall {
    method: Method,
    began: Instant,
    /// True if the duration is measured.
    is_timed: bool,
    is_answered: bool,
}

impl PendingCall {
    pub fn new(method: Method, is_timed: bool) -> Self {
        Self { method, began: Instant::now(), is_timed, is_answered: false }
    }

    /// Leaves the counting to [`Method::answered`]. Returns the start of the call if it is timed.
    pub fn into_response(mut self) -> Option<Instant> {
        self.is_answered = true;
        self.is_timed.then_some(self.began)
    }
}

impl Drop for PendingCall {
    fn drop(&mut self) {
        let took = self.began.elapsed();
        if self.method.kind() == proto::MethodKind::Unary {
            slow::log_slow_call(self.method.rpc().path, took);
        }
        if !self.is_answered {
            self.method.ended(Code::Cancelled, self.is_timed.then_some(took));
        }
    }
}
