//! Runs long work on a limited number of threads: reads, for which an SD card may take seconds, and
//! conversions to JSON.

use std::sync::Arc;

use tokio::sync::Semaphore;
use tokio::task::{JoinError, JoinSet};

/// Jobs get the threads in the order of arrival.
#[derive(Clone)]
pub struct BlockingThreads(Arc<Semaphore>);

impl BlockingThreads {
    pub fn new(threads: usize) -> Self {
        Self(Arc::new(Semaphore::new(threads)))
    }

    /// Returns the result of `job`, or an error if the runtime stops. If the future is dropped, a job
    /// that has no thread yet is canceled.
    pub async fn run<T: Send + 'static>(
        self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, JoinError> {
        // A separate task waits for the permit. A stream is not polled while its client does not read,
        // so it would keep a permit without using it.
        let mut task = JoinSet::new();
        task.spawn(async move {
            let permit = self.0.acquire_owned().await.expect("the semaphore is never closed");
            let job = move || {
                let _permit = permit;
                job()
            };
            tokio::task::spawn_blocking(job).await
        });
        task.join_next().await.expect("the set has one task")?
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::mpsc;
    use std::time::Duration;

    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn a_read_that_is_not_polled_or_is_dropped_delays_no_other() {
        let threads = BlockingThreads::new(1);
        let (resume, stalled) = mpsc::channel();
        let mut first = pin!(threads.clone().run(move || stalled.recv()));
        let mut not_polled = pin!(threads.clone().run(|| 2));
        assert!(first.as_mut().now_or_never().is_none());
        assert!(not_polled.as_mut().now_or_never().is_none());
        let (report, reports) = mpsc::channel();
        let mut dropped = Box::pin(threads.clone().run(move || report.send(())));
        assert!(dropped.as_mut().now_or_never().is_none());
        tokio::task::yield_now().await;
        drop(dropped);
        resume.send(()).unwrap();

        let last = tokio::time::timeout(Duration::from_secs(60), threads.run(|| 4));
        assert_eq!(last.await.expect("the thread is free").unwrap(), 4);
        assert_eq!(not_polled.await.unwrap(), 2);
        assert!(reports.try_recv().is_err(), "the dropped read has not run");
    }
}
