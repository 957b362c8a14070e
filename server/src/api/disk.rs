//! Reads rows that are not in memory, on separate threads.

use std::sync::LazyLock;

use store::ReadError;
use store::mvcc::Step;
use tokio::sync::Semaphore;
use tonic::Status;

use super::status;
use crate::blocking_threads::BlockingThreads;

/// Client reads that wait for the disk at the same time, each on its own thread. More reads wait for these.
const DISK_READS_MAX: usize = 16;
/// Hashes of the data that are computed for clients at the same time, with about 10 MiB each. More wait.
const HASHES_MAX: usize = 2;

static READS: LazyLock<BlockingThreads> = LazyLock::new(|| BlockingThreads::new(DISK_READS_MAX));
static SCANS: Semaphore = Semaphore::const_new(HASHES_MAX);

/// Runs one step of a read on a thread that may wait for the disk. Returns the read and the result.
pub async fn step<R, T>(
    mut read: R,
    step: impl FnOnce(&mut R) -> Result<T, ReadError> + Send + 'static,
) -> Result<(R, T), Status>
where
    R: Send + 'static,
    T: Send + 'static,
{
    let work = move || {
        let result = step(&mut read);
        (read, result)
    };
    let done = READS.clone().run(work).await;
    let (read, result) = done.map_err(|error| Status::internal(error.to_string()))?;
    Ok((read, result.map_err(status::read_failed)?))
}

/// Runs all steps of a scan of all rows on such threads. Other reads can run between two steps.
pub async fn run<R, T>(
    mut read: R,
    work: fn(&mut R) -> Result<Step<T>, ReadError>,
) -> Result<T, Status>
where
    R: Send + 'static,
    T: Send + 'static,
{
    let _permit = SCANS.acquire().await.expect("the semaphore is never closed");
    loop {
        let (rest, done) = step(read, work).await?;
        match done {
            Step::Done(result) => return Ok(result),
            Step::More => read = rest,
        }
    }
}
