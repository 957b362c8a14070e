//! Decides from a series of surveys which notifications are due.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use client::health::{Finding, Survey, Topic};

use super::SentNotification;

/// A problem other than a member that is away, and the end of any problem, must last for the delay
/// divided by this.
const SHORT_DELAY_DIVISOR: u32 = 5;

/// A notification that is due.
pub(super) struct Change {
    /// None if the problem is over.
    pub(super) finding: Option<Finding>,
    /// The entry of the topic once it is sent.
    pub(super) after: SentNotification,
}

pub(super) struct Tracker {
    delay: Duration,
    /// Time since which all surveys have shown a problem (true) or its end (false).
    since: BTreeMap<(Topic, bool), Instant>,
}

impl Tracker {
    pub(super) fn new(delay: Duration) -> Self {
        Self { delay, since: BTreeMap::new() }
    }

    /// Returns what differs from the notifications that were sent, and has done so for long enough.
    pub(super) fn update(
        &mut self,
        survey: &Survey,
        sent: &[SentNotification],
        now: Instant,
    ) -> Vec<Change> {
        let mut problems: BTreeMap<Topic, Finding> = BTreeMap::new();
        // The most severe finding of a topic is the first.
        for finding in survey.findings() {
            if let Some(topic) = finding.topic.clone() {
                problems.entry(topic).or_insert(finding);
            }
        }
        let is_over = |last: &&SentNotification| {
            last.is_open && !problems.contains_key(&last.topic) && survey.has_data_for(&last.topic)
        };
        let mut changes: Vec<Change> = sent.iter().filter(is_over).map(resolution_of).collect();
        for (topic, finding) in problems {
            let last = sent.iter().find(|last| last.topic == topic);
            let is_news = |last: &SentNotification| {
                let is_another_repair = topic.name == Topic::REPAIR && finding.what != last.what;
                !last.is_open || finding.severity < last.severity || is_another_repair
            };
            if last.is_none_or(is_news) {
                let (number, what) = (last.map_or(1, |last| last.number + 1), finding.what.clone());
                let after = SentNotification {
                    topic,
                    number,
                    is_open: true,
                    severity: finding.severity,
                    what,
                };
                changes.push(Change { finding: Some(finding), after });
            }
        }
        let before = std::mem::take(&mut self.since);
        changes.retain(|Change { after, .. }| {
            let key = (after.topic.clone(), after.is_open);
            let since = before.get(&key).copied().unwrap_or(now);
            self.since.insert(key, since);
            let needs_full_delay = after.is_open && after.topic.name == Topic::AWAY;
            now - since
                >= if needs_full_delay { self.delay } else { self.delay / SHORT_DELAY_DIVISOR }
        });
        changes
    }
}

fn resolution_of(last: &SentNotification) -> Change {
    let after = SentNotification { number: last.number + 1, is_open: false, ..last.clone() };
    Change { finding: None, after }
}

#[cfg(test)]
mod tests {
    use client::health::{
        Diagnosis, Disk, Member, MemberAnswer, MemberMetrics, UnreachableEndpoint,
    };
    use proto::etcdserverpb::StatusResponse;

    use super::*;

    /// Three members. The disk of the third has this many times its reserve free; None: it is away.
    fn survey(free: Option<f64>) -> Survey {
        let member = |id, free: Option<f64>| {
            let answer = free.map(|free| MemberAnswer {
                endpoint: String::new(),
                header: Default::default(),
                status: StatusResponse { leader: 1, ..Default::default() },
                is_lagging: false,
                read: None,
                certificate: None,
                peer_certificate: None,
                clock: None,
                metrics: Ok(MemberMetrics {
                    disk: Some(Disk { free, size: 100.0, reserve: 1.0 }),
                    ..Default::default()
                }),
            });
            let away =
                UnreachableEndpoint { endpoint: String::new(), cause: Diagnosis::new("", "") };
            Member {
                id,
                name: format!("n{id}"),
                is_learner: false,
                peer_urls: vec![],
                answer: answer.ok_or(away),
            }
        };
        let members = vec![member(1, Some(9.0)), member(2, Some(9.0)), member(3, free)];
        Survey { members, ..Survey::default() }
    }

    /// Makes a survey each minute. Returns the notifications as `MINUTE TOPIC IS_OPEN`.
    fn notifications(phases: &[(u64, Option<f64>)]) -> Vec<String> {
        let (mut tracker, start) = (Tracker::new(Duration::from_secs(300)), Instant::now());
        let (mut sent, mut lines) = (Vec::<SentNotification>::new(), Vec::new());
        let states = phases.iter().flat_map(|(minutes, free)| (0..*minutes).map(|_| *free));
        for (minute, free) in (0..).zip(states) {
            let now = start + Duration::from_secs(60 * minute);
            for Change { after, .. } in tracker.update(&survey(free), &sent, now) {
                lines.push(format!("{minute} {} {}", after.topic.name, after.is_open));
                sent.retain(|last| last.topic != after.topic);
                sent.push(after);
            }
        }
        lines
    }

    #[test]
    fn a_problem_is_sent_once_and_its_end_once() {
        let found = notifications(&[(60, None), (60, Some(9.0)), (60, None)]);
        assert_eq!(found, ["5 member true", "61 member false", "125 member true"]);
    }

    #[test]
    fn short_absences_and_short_returns_are_not_sent() {
        assert_eq!(notifications(&[(5, None), (1, Some(9.0)), (5, None)]), [""; 0]);
        assert_eq!(notifications(&[(9, None), (1, Some(9.0)), (9, None)]), ["5 member true"]);
    }

    #[test]
    fn the_problem_of_a_member_does_not_end_by_its_absence() {
        let found = notifications(&[(5, Some(1.5)), (4, None), (5, Some(1.5)), (2, Some(9.0))]);
        assert_eq!(found, ["1 disk-space true", "15 disk-space false"]);
    }
}
