//! The stream of requests that replicates the log to a peer: it ends if the peer or the connection
//! makes no progress.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio_stream::{Stream, StreamExt as _};

/// Time limit for a follower to acknowledge entries, its fsync included, before they are sent again.
pub const APPEND_TIMEOUT: Duration = Duration::from_secs(10);

/// Progress of one replication stream. Detects a peer that keeps the leader from purging its log.
///
/// openraft keeps the entries that it may still have to send, which are all after the peer's last
/// answer. The connection to a dead peer breaks. But a peer whose disk hangs, or is slower than
/// clients write, still answers pings, and would block log purging for ever. When its stream is
/// ended, the log is purged and the peer gets a snapshot.
pub struct ReplicationStallDetector {
    sent: Arc<AtomicU64>,
    answered: u64,
    /// Index up to which the peer must have the log, even if nothing was sent. A connection with
    /// broken flow control sends nothing, and would stay open for ever.
    expected_index: u64,
    /// Index up to which the peer has the log. The first entry has index 1.
    match_index: u64,
    /// Index up to which the log is to be purged.
    purge: watch::Receiver<u64>,
    /// The last time that the peer had the log up to `purge`, and had just answered or had nothing
    /// to answer.
    last_progress_at: Instant,
}

/// Counts requests as they are sent, and the end of the stream. The peer answers that too, with the
/// end of its answers. openraft waits for it, for ever if the connection has lost it.
pub fn count_requests<R>(
    requests: impl Stream<Item = R>,
    sent: Arc<AtomicU64>,
) -> impl Stream<Item = R> {
    requests.map(Some).chain(tokio_stream::once(None)).map_while(move |request| {
        sent.fetch_add(1, Ordering::Relaxed);
        request
    })
}

impl ReplicationStallDetector {
    /// `sent` [counts](count_requests) the requests of the stream, which begins after the entry `upto`.
    pub fn new(
        sent: Arc<AtomicU64>,
        upto: u64,
        purge: watch::Receiver<u64>,
    ) -> ReplicationStallDetector {
        ReplicationStallDetector {
            sent,
            answered: 0,
            expected_index: 0,
            match_index: upto,
            purge,
            last_progress_at: Instant::now(),
        }
    }

    /// Records an answer: the peer has synced the log up to `upto`.
    pub fn answered(&mut self, upto: u64) {
        self.answered += 1;
        self.match_index = self.match_index.max(upto);
        if !self.is_behind() {
            self.last_progress_at = Instant::now();
        }
    }

    /// Records that the leader has synced the log up to `flushed`.
    pub fn expect(&mut self, flushed: u64) {
        self.expected_index = flushed;
    }

    pub fn is_stalled(&mut self, now: Instant) -> bool {
        let is_silent = self.answered < self.sent.load(Ordering::Relaxed)
            || self.match_index < self.expected_index;
        if !is_silent && !self.is_behind() {
            self.last_progress_at = now;
        }
        now.duration_since(self.last_progress_at) >= APPEND_TIMEOUT
    }

    fn is_behind(&self) -> bool {
        self.match_index < *self.purge.borrow()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const SOON: Duration = Duration::from_secs(1);
    const LATE: Duration = APPEND_TIMEOUT;

    fn is_stalled_after(detector: &mut ReplicationStallDetector, time: Duration) -> bool {
        detector.is_stalled(detector.last_progress_at + time)
    }

    #[tokio::test]
    async fn a_peer_that_does_not_end_its_response_stream_is_stalled() {
        let (_purge, purge_rx) = watch::channel(0);
        let sent = Arc::<AtomicU64>::default();
        let mut detector = ReplicationStallDetector::new(sent.clone(), 5, purge_rx);
        let mut requests = std::pin::pin!(count_requests(tokio_stream::iter([1, 2]), sent));
        for upto in [6, 7] {
            assert!(requests.next().await.is_some());
            detector.answered(upto);
        }
        assert!(!is_stalled_after(&mut detector, LATE), "more requests can follow");
        assert_eq!(requests.next().await, None);
        assert!(!is_stalled_after(&mut detector, SOON));
        assert!(
            is_stalled_after(&mut detector, LATE),
            "the requests have ended, but the responses have not"
        );
    }

    #[test]
    fn a_silent_or_lagging_peer_is_stalled_after_a_timeout() {
        let (purge, purge_rx) = watch::channel(0);
        let sent = Arc::<AtomicU64>::default();
        let mut detector = ReplicationStallDetector::new(sent.clone(), 5, purge_rx);
        detector.expect(5);
        assert!(!is_stalled_after(&mut detector, LATE), "nothing was sent");

        detector.expect(6);
        assert!(!is_stalled_after(&mut detector, SOON));
        assert!(is_stalled_after(&mut detector, LATE), "an entry should have been sent");

        sent.store(2, Ordering::Relaxed);
        assert!(!is_stalled_after(&mut detector, SOON));
        assert!(is_stalled_after(&mut detector, LATE), "the follower does not respond");
        detector.answered(6);
        assert!(!is_stalled_after(&mut detector, SOON), "the follower responds");
        detector.answered(7);
        assert!(!is_stalled_after(&mut detector, LATE), "all requests have a response");

        purge.send_replace(9);
        detector.answered(8);
        assert!(!is_stalled_after(&mut detector, SOON));
        assert!(is_stalled_after(&mut detector, LATE), "the follower responds, but lags behind");
        detector.answered(9);
        assert!(!is_stalled_after(&mut detector, SOON));
    }
}
