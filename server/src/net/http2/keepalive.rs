//! Pings: the server's own, and the limit for those of the client.
//!
//! As in grpc-go with etcd's settings, a ping of the client is a strike if it comes less than
//! `--grpc-keepalive-min-time` after the previous one. On a connection without an open stream the
//! minimum is two hours. If the server has sent headers or data since the last ping, the next ping
//! resets the strikes. The third strike ends the connection with `too_many_pings`, after which gRPC
//! clients ping half as often.

use std::future::Future;
use std::pin::Pin;
use std::task::Context;
use std::time::{Duration, Instant};

use tokio::time::{Sleep, sleep_until};

const STRIKES_MAX: u8 = 2;
/// Minimum interval between two pings on a connection without an open stream.
const IDLE_INTERVAL_MIN: Duration = Duration::from_secs(2 * 3600);

/// Counter of a client's strikes.
pub(super) struct PingCounter {
    /// None: pings are not limited.
    interval_min: Option<Duration>,
    last: Option<Instant>,
    strikes: u8,
}

impl PingCounter {
    pub(super) fn new(interval_min: Option<Duration>) -> Self {
        Self { interval_min, last: None, strikes: 0 }
    }

    /// Counts a ping. `has_sent_response` is true if headers or data were sent since the last one. Returns
    /// false if the client must be disconnected.
    pub(super) fn record(
        &mut self,
        now: Instant,
        has_streams: bool,
        has_sent_response: bool,
    ) -> bool {
        let Some(interval_min) = self.interval_min else { return true };
        let last = self.last.replace(now);
        if has_sent_response {
            self.strikes = 0;
            return true;
        }
        let interval_min = if has_streams { interval_min } else { IDLE_INTERVAL_MIN };
        if last.is_some_and(|last| now.duration_since(last) < interval_min) {
            self.strikes = self.strikes.saturating_add(1);
        }
        self.strikes <= STRIKES_MAX
    }
}

/// Pings a client that has sent nothing for a while.
pub(super) struct Keepalive {
    interval: Duration,
    timeout: Duration,
    timer: Pin<Box<Sleep>>,
    last_received: Instant,
    pinged: Option<Instant>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeepaliveAction {
    None,
    Ping,
    /// The client has not answered in time.
    Close,
}

impl Keepalive {
    pub(super) fn new(interval: Duration, timeout: Duration) -> Self {
        let now = Instant::now();
        let timer = Box::pin(sleep_until((now + interval).into()));
        Self { interval, timeout, timer, last_received: now, pinged: None }
    }

    pub(super) fn received(&mut self) {
        self.last_received = Instant::now();
    }

    /// Returns what is due. Wakes the task when there is more to do.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> KeepaliveAction {
        while self.timer.as_mut().poll(cx).is_ready() {
            let (now, idle_until) = (Instant::now(), self.last_received + self.interval);
            if self.pinged.is_some_and(|pinged| self.last_received <= pinged) {
                return KeepaliveAction::Close;
            }
            if now < idle_until {
                self.timer.as_mut().reset(idle_until.into());
                continue;
            }
            self.pinged = Some(now);
            self.timer.as_mut().reset((now + self.timeout).into());
            // The timer has to be polled again, to wake this task.
            let _ = self.timer.as_mut().poll(cx);
            return KeepaliveAction::Ping;
        }
        KeepaliveAction::None
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::task::Poll;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Results for a number of pings with this interval between them: true if the client may stay.
    fn stays(
        pings: &mut PingCounter,
        count: u32,
        interval: Duration,
        has_streams: bool,
    ) -> Vec<bool> {
        let mut now = pings.last.unwrap_or_else(Instant::now);
        let mut next = || {
            now += interval;
            pings.record(now, has_streams, false)
        };
        (0..count).map(|_| next()).collect()
    }

    #[test]
    fn the_third_ping_strike_closes_the_connection() {
        let mut pings = PingCounter::new(Some(5 * SECOND));
        assert_eq!(stays(&mut pings, 4, SECOND, true), [true, true, true, false]);
        assert_eq!(stays(&mut PingCounter::new(None), 9, Duration::ZERO, true), [true; 9]);
    }

    #[test]
    fn pings_at_the_minimum_interval_are_no_strikes() {
        let mut pings = PingCounter::new(Some(5 * SECOND));
        assert_eq!(stays(&mut pings, 6, 5 * SECOND, true), [true; 6]);
        assert_eq!(stays(&mut pings, 2, SECOND, true), [true; 2]);
        // Pings at the right interval do not reset strikes.
        assert_eq!(stays(&mut pings, 3, 5 * SECOND, true), [true; 3]);
        assert_eq!(stays(&mut pings, 1, SECOND, true), [false]);
    }

    #[test]
    fn without_streams_pings_need_an_interval_of_two_hours() {
        let mut pings = PingCounter::new(Some(5 * SECOND));
        assert_eq!(stays(&mut pings, 3, 7200 * SECOND, false), [true; 3]);
        assert_eq!(stays(&mut pings, 3, 7199 * SECOND, false), [true, true, false]);
    }

    #[test]
    fn a_response_resets_ping_strikes() {
        let mut pings = PingCounter::new(Some(5 * SECOND));
        for _ in 0..3 {
            assert!(pings.record(Instant::now(), true, true));
            assert_eq!(stays(&mut pings, 2, SECOND, true), [true; 2]);
        }
        assert_eq!(stays(&mut pings, 1, SECOND, true), [false]);
    }

    #[tokio::test]
    async fn a_silent_client_is_pinged_and_closed() {
        let mut keepalive = Keepalive::new(Duration::from_millis(1), Duration::from_millis(1));
        for received in [true, false] {
            assert_eq!(next(&mut keepalive).await, KeepaliveAction::Ping);
            if received {
                keepalive.received();
            }
        }
        assert_eq!(next(&mut keepalive).await, KeepaliveAction::Close);
    }

    async fn next(keepalive: &mut Keepalive) -> KeepaliveAction {
        poll_fn(|cx| match keepalive.poll(cx) {
            KeepaliveAction::None => Poll::Pending,
            action => Poll::Ready(action),
        })
        .await
    }
}
