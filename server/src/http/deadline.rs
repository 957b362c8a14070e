//! Deadlines that clients set for their calls.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::HeaderMap;
use hyper::body::Frame;
use tokio::time::{Instant, Sleep, sleep_until, timeout_at};
use tonic::Status;
use tonic::body::Body;

use crate::net::page::Answer;

/// Time limit of a call, in the format of gRPC: `500m` is 500 ms.
const TIMEOUT_HEADER: &str = "grpc-timeout";

/// Returns the deadline of a call. `None`: no time limit.
///
/// # Errors
/// If the header is invalid.
pub fn deadline_of(headers: &HeaderMap) -> Result<Option<Instant>, Status> {
    let Some(text) = headers.get(TIMEOUT_HEADER) else { return Ok(None) };
    let text = String::from_utf8_lossy(text.as_bytes());
    match parse_timeout(&text) {
        Some(Duration::ZERO) => Ok(None),
        // If the clock cannot represent the deadline, there is no time limit.
        Some(timeout) => Ok(Instant::now().checked_add(timeout)),
        None => Err(Status::invalid_argument(format!("invalid grpc-timeout: {text}"))),
    }
}

/// True if a gRPC call has no time left. In the JSON gateway, 0 means no time limit.
pub fn is_over(headers: &HeaderMap) -> bool {
    let timeout = headers.get(TIMEOUT_HEADER).and_then(|text| parse_timeout(text.to_str().ok()?));
    timeout == Some(Duration::ZERO)
}

/// Returns the error for a call whose deadline has passed.
pub fn deadline_exceeded() -> Status {
    Status::deadline_exceeded("context deadline exceeded")
}

fn parse_timeout(text: &str) -> Option<Duration> {
    let (unit_at, unit) = text.char_indices().next_back()?;
    let number: u64 = text[..unit_at].parse().ok()?;
    Some(match unit {
        'H' => Duration::from_secs(number.saturating_mul(3600)),
        'M' => Duration::from_secs(number.saturating_mul(60)),
        'S' => Duration::from_secs(number),
        'm' => Duration::from_millis(number),
        'u' => Duration::from_micros(number),
        'n' => Duration::from_nanos(number),
        _ => return None,
    })
}

/// Ends a call at its deadline. A client cancels the call then, but may have lost its connection.
pub fn until(deadline: Option<Instant>, call: Answer) -> Answer {
    let Some(deadline) = deadline else { return call };
    Box::pin(async move {
        timeout_at(deadline, call).await.unwrap_or_else(|_| Ok(deadline_exceeded().into_http()))
    })
}

/// Ends a call with a stream of responses at its deadline.
pub fn stream_until(deadline: Instant, call: Answer) -> Answer {
    Box::pin(async move {
        let (response, end) = (until(Some(deadline), call).await?, Box::pin(sleep_until(deadline)));
        Ok(response.map(|body| Body::new(BodyUntil { body, end })))
    })
}

struct BodyUntil {
    body: Body,
    end: Pin<Box<Sleep>>,
}

impl hyper::body::Body for BodyUntil {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        match self.end.as_mut().poll(cx) {
            Poll::Ready(()) => Poll::Ready(Some(Err(deadline_exceeded()))),
            Poll::Pending => Pin::new(&mut self.body).poll_frame(cx),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grpc_timeouts_have_a_number_and_a_unit() {
        for (text, want) in [
            ("500m", Some(Duration::from_millis(500))),
            ("2H", Some(Duration::from_secs(7200))),
            ("3M", Some(Duration::from_secs(180))),
            ("7u", Some(Duration::from_micros(7))),
            ("0S", Some(Duration::ZERO)),
            ("5", None),
            ("S", None),
            ("", None),
            ("-1S", None),
            ("1\u{b5}", None),
        ] {
            assert_eq!(parse_timeout(text), want, "{text}");
        }
    }
}
