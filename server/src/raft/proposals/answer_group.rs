//! Channels for the answers to requests that begin in the same turn of a runtime. Each works like a
//! oneshot channel, but they share one allocation and one deadline.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll, Waker};

use base::panics::lock;
use tokio::time::Instant;

use crate::consensus::Unavailable;

type Slots<T> = Mutex<Vec<Slot<T>>>;

enum Slot<T> {
    Waiting(Option<Waker>),
    Answered(Result<T, Unavailable>),
    /// The receiver has its answer, or is dropped.
    Closed,
}

impl<T> Slot<T> {
    /// Stores the first answer. Returns the waker to call for it.
    fn answer(&mut self, answer: Result<T, Unavailable>) -> Option<Waker> {
        let Self::Waiting(waker) = self else { return None };
        let waker = waker.take();
        *self = Self::Answered(answer);
        waker
    }
}

/// The group of the current turn, and the earlier ones with their deadlines.
pub struct AnswerGroups<T> {
    current: Option<Arc<Slots<T>>>,
    earlier: VecDeque<(Instant, Weak<Slots<T>>)>,
}

impl<T> Default for AnswerGroups<T> {
    fn default() -> Self {
        Self { current: None, earlier: VecDeque::new() }
    }
}

impl<T> AnswerGroups<T> {
    pub fn channel(&mut self) -> (AnswerSender<T>, AnswerReceiver<T>) {
        let group = self.current.get_or_insert_default();
        let mut slots = lock(group);
        let position = slots.len();
        slots.push(Slot::Waiting(None));
        let sender = AnswerSender { group: Some(group.clone()), position };
        (sender, AnswerReceiver { group: Some(group.clone()), position })
    }

    /// Ends the turn. Deadlines must not decrease.
    pub fn end_turn(&mut self, deadline: Instant) {
        while self.earlier.pop_front_if(|(_, group)| group.strong_count() == 0).is_some() {}
        self.earlier.extend(self.current.take().map(|group| (deadline, Arc::downgrade(&group))));
    }

    /// Answers the requests whose deadline has passed with [`Unavailable::Timeout`]. Returns the next
    /// deadline.
    pub fn expire(&mut self, now: Instant) -> Option<Instant> {
        while let Some((_, group)) = self.earlier.pop_front_if(|(deadline, _)| *deadline <= now) {
            let Some(group) = group.upgrade() else { continue };
            let expire = |slot: &mut Slot<T>| slot.answer(Err(Unavailable::Timeout));
            let wakers: Vec<Waker> = lock(&group).iter_mut().filter_map(expire).collect();
            wakers.into_iter().for_each(Waker::wake);
        }
        self.earlier.front().map(|(deadline, _)| *deadline)
    }
}

/// If it is dropped without an answer, the receiver gets [`Unavailable::Stopped`].
pub struct AnswerSender<T> {
    /// `None` after the answer.
    group: Option<Arc<Slots<T>>>,
    position: usize,
}

impl<T> AnswerSender<T> {
    /// Has no effect if the receiver has stopped waiting.
    pub fn send(mut self, answer: Result<T, Unavailable>) {
        self.send_once(answer);
    }

    pub fn is_waiting(&self) -> bool {
        self.group.as_ref().is_some_and(|it| matches!(lock(it)[self.position], Slot::Waiting(_)))
    }

    fn send_once(&mut self, answer: Result<T, Unavailable>) {
        let waker = self.group.take().and_then(|group| lock(&group)[self.position].answer(answer));
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

impl<T> Drop for AnswerSender<T> {
    fn drop(&mut self) {
        self.send_once(Err(Unavailable::Stopped));
    }
}

pub struct AnswerReceiver<T> {
    /// `None` after the answer.
    group: Option<Arc<Slots<T>>>,
    position: usize,
}

impl<T> Future for AnswerReceiver<T> {
    type Output = Result<T, Unavailable>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let mut slots = lock(self.group.as_ref().expect("it is not polled after its answer"));
        let slot = &mut slots[self.position];
        let Slot::Answered(answer) = std::mem::replace(slot, Slot::Closed) else {
            *slot = Slot::Waiting(Some(context.waker().clone()));
            return Poll::Pending;
        };
        drop(slots);
        self.group = None;
        Poll::Ready(answer)
    }
}

impl<T> Drop for AnswerReceiver<T> {
    fn drop(&mut self) {
        if let Some(group) = &self.group {
            lock(group)[self.position] = Slot::Closed;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn each_request_gets_its_answer_or_the_timeout_of_its_turn() {
        let mut groups = AnswerGroups::default();
        let (first, second) = (Instant::now(), Instant::now() + Duration::from_secs(1));
        let [answered, dropped, late, canceled] = [(); 4].map(|()| groups.channel());
        groups.end_turn(first);
        let next_turn = groups.channel();
        groups.end_turn(second);
        let results = [answered.1, dropped.1, late.1, next_turn.1].map(tokio::spawn);
        tokio::task::yield_now().await;
        answered.0.send(Ok(1));
        drop((dropped.0, canceled.1));
        assert!(late.0.is_waiting() && !canceled.0.is_waiting());
        assert_eq!(groups.expire(first), Some(second));
        assert!(!late.0.is_waiting());
        late.0.send(Ok(2));
        next_turn.0.send(Ok(3));
        let expected = [Ok(1), Err(Unavailable::Stopped), Err(Unavailable::Timeout), Ok(3)];
        for (result, expected) in results.into_iter().zip(expected) {
            assert_eq!(result.await.unwrap(), expected);
        }
        drop(canceled.0);
        groups.end_turn(second);
        assert!(groups.earlier.is_empty(), "groups without requests are removed");
    }
}
