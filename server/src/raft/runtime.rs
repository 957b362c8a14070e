//! The async runtime that openraft runs on: tokio, with timeouts that a call can replace by its
//! own.
//!
//! openraft cancels a request for a vote after `election_timeout_min` and loses the vote, although
//! a vote is valid for its whole term. It cancels through [`AsyncRuntime::timeout`], which is
//! implemented here. That timeout does not cancel a call in [`OwnDeadline`], which must end by
//! itself.

use std::cell::Cell;
use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use openraft_rt::{AsyncRuntime, OptionalSend};
use openraft_rt_tokio::{
    TokioInstant, TokioMpsc, TokioMutex, TokioOneshot, TokioRuntime, TokioWatch,
};
use store::mutants::{Bug, injected};

thread_local! {
    /// True if an [`OwnDeadline`] was polled and is pending. Read by the [`Timeout`] around it.
    static HAS_OWN_DEADLINE: Cell<bool> = const { Cell::new(false) };
}

/// A call with a deadline of its own instead of openraft's.
pub struct OwnDeadline<F>(Pin<Box<F>>);

impl<F> OwnDeadline<F> {
    pub fn new(call: F) -> Self {
        Self(Box::pin(call))
    }
}

impl<F: Future> Future for OwnDeadline<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let polled = self.0.as_mut().poll(context);
        HAS_OWN_DEADLINE.set(polled.is_pending());
        polled
    }
}

/// A call with openraft's deadline.
pub struct Timeout<F> {
    call: Pin<Box<F>>,
    deadline: Pin<Box<tokio::time::Sleep>>,
}

impl<F: Future> Future for Timeout<F> {
    type Output = Result<F::Output, Elapsed>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        HAS_OWN_DEADLINE.set(false);
        if let Poll::Ready(output) = self.call.as_mut().poll(context) {
            return Poll::Ready(Ok(output));
        }
        if HAS_OWN_DEADLINE.take() && !injected(Bug::GivesUpSlowVotes) {
            return Poll::Pending;
        }
        self.deadline.as_mut().poll(context).map(|()| Err(Elapsed))
    }
}

/// The deadline has passed.
#[derive(Debug)]
pub struct Elapsed;

impl fmt::Display for Elapsed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("deadline has elapsed")
    }
}

#[derive(Debug)]
pub struct Runtime(TokioRuntime);

impl AsyncRuntime for Runtime {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = <TokioRuntime as AsyncRuntime>::Sleep;
    type Instant = TokioInstant;
    type TimeoutError = Elapsed;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = Timeout<T>;
    type ThreadLocalRng = <TokioRuntime as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = TokioMpsc;
    type Watch = TokioWatch;
    type Oneshot = TokioOneshot;
    type Mutex<T: OptionalSend + 'static> = TokioMutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        TokioRuntime::spawn(future)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        TokioRuntime::sleep(duration)
    }

    fn sleep_until(deadline: TokioInstant) -> Self::Sleep {
        TokioRuntime::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(duration: Duration, call: F) -> Timeout<F> {
        Timeout { call: Box::pin(call), deadline: Box::pin(Self::sleep(duration)) }
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: TokioInstant,
        call: F,
    ) -> Timeout<F> {
        Timeout { call: Box::pin(call), deadline: Box::pin(Self::sleep_until(deadline)) }
    }

    fn is_panic(error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        TokioRuntime::thread_rng()
    }

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.0.block_on(future)
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;

    /// Passes before any call in these tests is answered.
    const DEADLINE: Duration = Duration::ZERO;

    fn run<T>(test: impl Future<Output = T>) -> T {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
        runtime.expect("a runtime").block_on(test)
    }

    async fn answer() -> u32 {
        tokio::time::sleep(Duration::from_millis(20)).await;
        7
    }

    #[test]
    fn a_call_with_its_own_deadline_ignores_the_timeout() {
        run(async {
            assert!(Runtime::timeout(DEADLINE, pending::<()>()).await.is_err());
            let late = async { OwnDeadline::new(answer()).await };
            assert_eq!(Runtime::timeout(DEADLINE, late).await.expect("an answer"), 7);
        });
    }

    /// A call that is done, or that runs in another task of this thread, does not affect this one.
    #[test]
    fn the_timeout_applies_after_a_call_with_its_own_deadline() {
        run(async {
            let both = async {
                OwnDeadline::new(answer()).await;
                pending::<()>().await;
            };
            assert!(Runtime::timeout(DEADLINE, both).await.is_err());
            let other = tokio::spawn(async { OwnDeadline::new(answer()).await });
            assert!(Runtime::timeout(DEADLINE, pending::<()>()).await.is_err());
            assert_eq!(other.await.expect("no panic"), 7);
        });
    }
}
