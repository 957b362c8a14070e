//! Detects a process that runs on a copy of a member's data directory.
//!
//! A cloned SD card has the whole identity of a member, and two processes with one identity vote
//! twice in one term. So each process makes a number when it starts, its incarnation, and sends it
//! in every message and answer. The process that answers at the member's address is the member.
//! Another process that goes on sending messages under the same ID is refused, and stops.
//!
//! A restarted member has a new incarnation, too, and messages of its last process may arrive after
//! any delay. So only an answer shows that a process runs, and only at the time of the call.

use std::collections::{HashMap, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

/// Error for a process on a copied data directory.
pub const COPIED_DATA_DIR: &str =
    "another process runs as this member: the data directory was copied";

/// Number of further processes under one ID that are remembered.
const OTHERS_MAX: usize = 16;

/// The known incarnations of the other members.
#[derive(Default)]
pub struct Incarnations(Mutex<HashMap<u64, KnownProcess>>);

struct KnownProcess {
    /// Incarnation of the process that is the member, and the start of the last call that it answered.
    member: u64,
    call_started: Instant,
    /// Other incarnations under the same ID, each with the arrival of its first message.
    others: VecDeque<(u64, Instant)>,
}

impl Incarnations {
    /// Records that a process has answered a call to the member's address, which began at `call_started`.
    /// Ignores 0, which older versions send.
    pub fn record_answer(&self, member: u64, incarnation: u64, call_started: Instant) {
        if incarnation == 0 {
            return;
        }
        let mut known = self.lock();
        let new = || KnownProcess { member: incarnation, call_started, others: VecDeque::new() };
        let known = known.entry(member).or_insert_with(new);
        if call_started > known.call_started {
            (known.member, known.call_started) = (incarnation, call_started);
        }
    }

    /// True if a message that arrives at `now` comes from a second process beside the one that is
    /// the member: that one has answered a call that began after the sender's first message.
    pub fn is_copy(&self, member: u64, incarnation: u64, now: Instant) -> bool {
        let mut known = self.lock();
        let Some(known) = known.get_mut(&member) else { return false };
        if incarnation == 0 || known.member == incarnation {
            return false;
        }
        if let Some((_, first)) = known.others.iter().find(|(other, _)| *other == incarnation) {
            return known.call_started > *first;
        }
        known.others.truncate(OTHERS_MAX - 1);
        known.others.push_front((incarnation, now));
        false
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<u64, KnownProcess>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Returns member 7 with the process 1 at second 0, and the clock.
    fn running_member() -> (Incarnations, impl Fn(u64) -> Instant) {
        let (processes, start) = (Incarnations::default(), Instant::now());
        processes.record_answer(7, 1, start);
        (processes, move |seconds| start + Duration::from_secs(seconds))
    }

    #[test]
    fn each_concurrent_process_is_detected_as_a_copy() {
        let (processes, at) = running_member();
        let are_copies =
            |second| [1, 2, 3].map(|process| processes.is_copy(7, process, at(second)));
        assert_eq!(are_copies(1), [false; 3], "the member may have been started again");
        processes.record_answer(7, 1, at(2));
        assert_eq!(are_copies(3), [false, true, true]);
        assert!(!processes.is_copy(8, 2, at(3)), "another member");
    }

    #[test]
    fn a_restarted_member_is_no_copy_however_late_old_answers_arrive() {
        let (processes, at) = running_member();
        assert!(!processes.is_copy(7, 2, at(2)));
        processes.record_answer(7, 1, at(1));
        assert!(!processes.is_copy(7, 2, at(100)), "the call began before the restart");
        processes.record_answer(7, 2, at(101));
        processes.record_answer(7, 1, at(1));
        assert!(!processes.is_copy(7, 2, at(102)));
    }

    #[test]
    fn members_of_older_versions_are_never_copies() {
        let (processes, at) = running_member();
        assert!(!processes.is_copy(7, 0, at(1)) && !processes.is_copy(7, 2, at(1)));
        processes.record_answer(7, 0, at(2));
        assert!(!processes.is_copy(7, 2, at(3)), "no number has answered since");
        processes.record_answer(7, 1, at(4));
        assert!(!processes.is_copy(7, 0, at(5)));
    }
}
