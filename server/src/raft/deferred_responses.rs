//! Completes the responses to writes that have long ranges, while later entries are applied.
//!
//! One response is completed at a time, because its memory is counted only when it is complete. The others
//! wait with the rows that they have.

use std::sync::Arc;

use tokio::sync::Semaphore;

use crate::blocking_threads::BlockingThreads;

/// Responses that may wait. With more, their clients would have given up before they are complete.
const WAITING_MAX: u32 = 16;

pub struct DeferredResponses {
    thread: BlockingThreads,
    /// One permit for each byte that waiting responses may still take.
    room: Arc<Semaphore>,
    bytes_max: u32,
}

impl DeferredResponses {
    /// Responses that wait may hold `bytes_max`. One of any size may wait while no other does.
    pub fn new(bytes_max: usize) -> Self {
        let bytes_max = u32::try_from(bytes_max).unwrap_or(u32::MAX).max(WAITING_MAX);
        let room = Arc::new(Semaphore::new(bytes_max as usize));
        Self { thread: BlockingThreads::new(1), room, bytes_max }
    }

    /// Queues `complete` for a response that holds `bytes`. Waits only if the queue has no room for it.
    pub async fn push(&self, bytes: usize, complete: impl FnOnce() + Send + 'static) {
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        let bytes = bytes.clamp(self.bytes_max / WAITING_MAX, self.bytes_max);
        let permit = self.room.clone().acquire_many_owned(bytes).await;
        let permit = permit.expect("the semaphore is never closed");
        tokio::spawn(self.thread.clone().run(move || {
            drop(permit);
            complete();
        }));
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::time::Duration;

    use futures_util::FutureExt as _;
    use tokio::sync::mpsc;

    use super::*;

    #[tokio::test]
    async fn applying_waits_for_a_response_only_if_the_queue_is_full() {
        let queue = DeferredResponses::new(160);
        let (report, mut begun) = mpsc::unbounded_channel();
        let (resume, stalled) = std::sync::mpsc::channel();
        let response = |number: u32| {
            let report = report.clone();
            move || report.send(number).unwrap()
        };
        let first = response(1);
        let slow = move || {
            first();
            stalled.recv().unwrap()
        };
        queue.push(1000, slow).await;
        assert_eq!(begun.recv().await, Some(1));

        assert!(queue.push(95, response(2)).now_or_never().is_some());
        assert!(queue.push(60, response(3)).now_or_never().is_some());
        let mut last = pin!(queue.push(1, response(4)));
        let second = tokio::time::timeout(Duration::from_millis(100), begun.recv());
        assert!(second.await.is_err(), "one response is completed at a time");
        assert!(last.as_mut().now_or_never().is_none());

        resume.send(()).unwrap();
        last.await;
        for number in 2..=4 {
            assert_eq!(begun.recv().await, Some(number));
        }
    }
}
