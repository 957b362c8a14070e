//! Events of the cluster in this member's log: leaders, members, alarms, slow disks.
//!
//! | function or file | logs | source |
//! |---|---|---|
//! | [`watch_leader`] | a leader is elected or lost | consensus (`RaftStatus`) |
//! | [`watch_tables`] | a member is added, promoted, moved or removed; an alarm is raised or ends; authentication is enabled or disabled | replicated tables |
//! | `raft/peer/probe.rs` | a member is unreachable, or reachable again | the probes of `raft/peer/probe.rs` |
//! | `maintenance/slow_disk.rs` | the disk is slow | the log's statistics |
//!
//! Each compares the state with its last line, and logs the difference. So a state has one line,
//! however long it lasts. If it changes often, [`LineLimit`] leaves lines out, and the next line
//! has the state at that time.

use std::time::{Duration, Instant};

use proto::etcdserverpb::{AlarmMember, AlarmType};
use store::mvcc::{Member, Store};

use super::EVENTS_CHECK_INTERVAL;
use crate::consensus::RaftStatus;
use crate::replica::Replica;
use crate::telemetry::event_lines::{LineLimit, hex, title, title_of};
use crate::ticks;

/// Logs each leader that is elected or lost. Returns when consensus has stopped.
pub async fn watch_leader(replica: Replica) {
    let mut status_rx = replica.watch_status();
    let mut leaders = Leaders::new(Instant::now());
    loop {
        let status = *status_rx.borrow_and_update();
        let members = replica.store().members();
        // The member table of a new cluster is applied just after the first election, that of a new
        // member later.
        let is_named =
            status.leader == 0 || members.iter().any(|member| member.id == status.leader);
        while is_named && let Some(event) = leaders.check(status, Instant::now()) {
            event.log(&members);
        }
        // A change without a line is logged at a later check.
        match tokio::time::timeout_at(ticks::next(EVENTS_CHECK_INTERVAL), status_rx.changed()).await
        {
            Ok(Ok(())) | Err(_) => {}
            Ok(Err(_)) => return,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LeaderEvent {
    Elected { id: u64, term: u64, without_leader: Duration },
    Lost { id: u64, term: u64 },
}

#[derive(Debug)]
struct Leaders {
    /// The leader in the last line; 0 for none.
    logged: u64,
    /// Time at which the last leader was lost, until the next one is logged.
    lost_at: Option<Instant>,
    /// [`RaftStatus::leader_lost_at`] at the last check.
    last_loss: Option<Instant>,
    limit: LineLimit,
}

impl Leaders {
    fn new(now: Instant) -> Self {
        Self { logged: 0, lost_at: Some(now), last_loss: None, limit: LineLimit::new(now) }
    }

    fn check(&mut self, status: RaftStatus, now: Instant) -> Option<LeaderEvent> {
        let RaftStatus { leader, term, elected, leader_lost_at, .. } = status;
        // The next leader may have been elected since the last check.
        let is_lost = std::mem::replace(&mut self.last_loss, leader_lost_at) != leader_lost_at;
        let leader = if self.logged != 0 && is_lost { 0 } else { leader };
        if leader == 0 {
            self.lost_at.get_or_insert(leader_lost_at.unwrap_or(now));
        } else if leader == self.logged {
            self.lost_at = None;
        }
        if leader == self.logged || !self.limit.take(now) {
            return None;
        }
        let before = std::mem::replace(&mut self.logged, leader);
        if leader == 0 {
            return Some(LeaderEvent::Lost { id: before, term });
        }
        // After a leadership transfer there was no time without a leader.
        let lost_at = self.lost_at.take();
        let without_leader = elected.zip(lost_at).map_or(Duration::ZERO, |(elected, lost_at)| {
            elected.saturating_duration_since(lost_at)
        });
        Some(LeaderEvent::Elected { id: leader, term, without_leader })
    }
}

impl LeaderEvent {
    fn log(self, members: &[Member]) {
        match self {
            Self::Elected { id, term, without_leader } => tracing::info!(
                leader = title_of(members, id),
                id = hex(id),
                term,
                without_leader_ms = without_leader.as_millis() as u64,
                "leader elected"
            ),
            Self::Lost { id, term } => tracing::warn!(
                leader = title_of(members, id),
                id = hex(id),
                term,
                "leader lost; writes wait for a new leader"
            ),
        }
    }
}

/// Logs the active alarms, and then all changes of members, alarms and authentication. To be called once
/// this member has caught up, or changes would be logged again when the log is replayed after a start.
pub async fn watch_tables(replica: Replica) {
    let mut logged = Tables::of(&replica.store());
    let mut logged_switches = replica.authorizer().switches();
    logged.alarms.iter().for_each(|alarm| log_active(alarm, &logged.members));
    let mut limit = LineLimit::new(Instant::now());
    let mut interval = ticks::interval(EVENTS_CHECK_INTERVAL);
    loop {
        interval.tick().await;
        let now = Tables::of(&replica.store());
        let events = logged.changes(&now);
        if !events.is_empty() && limit.take(Instant::now()) {
            events.iter().for_each(Event::log);
            logged = now;
        }
        let switches = replica.authorizer().switches();
        if switches != logged_switches && limit.take(Instant::now()) {
            // The last two show a short time without authentication, too.
            (logged_switches.max(switches.saturating_sub(2)) + 1..=switches)
                .for_each(log_auth_switch);
            logged_switches = switches;
        }
    }
}

fn log_auth_switch(number: u64) {
    match number % 2 {
        1 => tracing::info!("authentication enabled"),
        _ => tracing::warn!("authentication disabled; users and roles restrict no client"),
    }
}

/// Logged at each start, because writes are refused while there is an alarm.
fn log_active(alarm: &AlarmMember, members: &[Member]) {
    tracing::warn!(
        alarm = alarm.alarm().as_str_name(),
        member = title_of(members, alarm.member_id),
        id = hex(alarm.member_id),
        "alarm is active"
    );
}

#[derive(Debug, PartialEq)]
struct Tables {
    members: Vec<Member>,
    alarms: Vec<AlarmMember>,
}

#[derive(Debug, PartialEq)]
enum Event {
    Added(Member),
    /// It has started for the first time and published its name.
    Joined(Member),
    Promoted(Member),
    /// Its peer URLs changed.
    Moved(Member),
    Removed(Member),
    Raised(AlarmType, Subject),
    Ended(AlarmType, Subject),
}

/// The member that an alarm is about.
#[derive(Debug, PartialEq)]
struct Subject {
    id: u64,
    title: String,
}

impl Tables {
    fn of(store: &Store) -> Self {
        Self { members: store.members(), alarms: store.alarms(AlarmType::None.into()) }
    }

    /// Returns the changes from this state to `now`.
    fn changes(&self, now: &Self) -> Vec<Event> {
        let mut events = Vec::new();
        for member in &now.members {
            let known = self.members.iter().find(|known| known.id == member.id);
            let Some(known) = known else {
                events.push(Event::Added(member.clone()));
                // It may have started since the last check.
                if !member.name.is_empty() {
                    events.push(Event::Joined(member.clone()));
                }
                continue;
            };
            if known.name.is_empty() && !member.name.is_empty() {
                events.push(Event::Joined(member.clone()));
            }
            if known.is_learner && !member.is_learner {
                events.push(Event::Promoted(member.clone()));
            }
            if known.peer_urls != member.peer_urls {
                events.push(Event::Moved(member.clone()));
            }
        }
        let is_gone = |known: &&Member| now.members.iter().all(|member| member.id != known.id);
        events.extend(self.members.iter().filter(is_gone).cloned().map(Event::Removed));

        let subject = |alarm: &AlarmMember| {
            let id = alarm.member_id;
            // The member may have been removed meanwhile.
            Subject { id, title: title_of(now.members.iter().chain(&self.members), id) }
        };
        let raised = now.alarms.iter().filter(|alarm| !self.alarms.contains(alarm));
        events.extend(raised.map(|alarm| Event::Raised(alarm.alarm(), subject(alarm))));
        let ended = self.alarms.iter().filter(|alarm| !now.alarms.contains(alarm));
        events.extend(ended.map(|alarm| Event::Ended(alarm.alarm(), subject(alarm))));
        events
    }
}

impl Event {
    fn log(&self) {
        match self {
            Self::Added(member) => tracing::info!(
                member = title(member),
                id = hex(member.id),
                peer_urls = member.peer_urls.join(","),
                is_learner = member.is_learner,
                "member added"
            ),
            Self::Joined(member) => tracing::info!(
                member = title(member),
                id = hex(member.id),
                "member joined: it started for the first time"
            ),
            Self::Promoted(member) => {
                tracing::info!(
                    member = title(member),
                    id = hex(member.id),
                    "member promoted to voter"
                );
            }
            Self::Moved(member) => tracing::info!(
                member = title(member),
                id = hex(member.id),
                peer_urls = member.peer_urls.join(","),
                "member has new peer URLs"
            ),
            Self::Removed(member) => {
                tracing::info!(member = title(member), id = hex(member.id), "member removed");
            }
            Self::Raised(alarm, Subject { id, title }) => tracing::warn!(
                alarm = alarm.as_str_name(),
                member = title,
                id = hex(*id),
                "alarm raised; run `kvctl doctor` for the remedy"
            ),
            Self::Ended(alarm, Subject { id, title }) => {
                tracing::info!(
                    alarm = alarm.as_str_name(),
                    member = title,
                    id = hex(*id),
                    "alarm disarmed"
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_election_is_logged_with_the_time_without_a_leader() {
        let start = Instant::now();
        let mut leaders = Leaders::new(start);
        let mut check = |leader, term, second| {
            let now = start + Duration::from_secs(second);
            let elected = Some(now - Duration::from_millis(300));
            leaders.check(RaftStatus { leader, term, elected, ..RaftStatus::default() }, now)
        };
        let elected = |id, term, milliseconds| {
            let without_leader = Duration::from_millis(milliseconds);
            Some(LeaderEvent::Elected { id, term, without_leader })
        };
        assert_eq!(check(0, 0, 1), None);
        assert_eq!(check(7, 1, 2), elected(7, 1, 1700));
        assert_eq!(check(7, 1, 3), None);
        assert_eq!(check(0, 1, 4), Some(LeaderEvent::Lost { id: 7, term: 1 }));
        assert_eq!(check(0, 2, 5), None, "a campaign is not logged");
        assert_eq!(check(8, 3, 9), elected(8, 3, 4700));
        assert_eq!(check(9, 4, 20), elected(9, 4, 0), "handed over");
    }

    #[test]
    fn a_leader_that_is_lost_between_two_checks_is_logged() {
        let start = Instant::now();
        let at = |seconds| Some(start + Duration::from_secs(seconds));
        let mut leaders = Leaders::new(start);
        let first = RaftStatus { leader: 7, term: 1, ..RaftStatus::default() };
        assert!(leaders.check(first, start).is_some());
        let second =
            RaftStatus { leader: 8, term: 2, leader_lost_at: at(1), elected: at(3), ..first };
        let events = std::iter::from_fn(|| leaders.check(second, start + Duration::from_secs(4)));
        let without_leader = Duration::from_secs(2);
        let elected = LeaderEvent::Elected { id: 8, term: 2, without_leader };
        assert_eq!(events.collect::<Vec<_>>(), [LeaderEvent::Lost { id: 7, term: 2 }, elected]);
    }

    #[test]
    fn the_line_after_suppressed_ones_has_the_present_leader() {
        let start = Instant::now();
        let mut leaders = Leaders::new(start);
        let first = RaftStatus { leader: 7, term: 1, ..RaftStatus::default() };
        assert!(leaders.check(first, start).is_some());
        while leaders.limit.take(start) {}
        let second = RaftStatus { leader: 8, term: 2, leader_lost_at: Some(start), ..first };
        assert_eq!(leaders.check(second, start), None);
        let event =
            leaders.check(second, start + crate::telemetry::event_lines::EVENT_LINE_INTERVAL);
        assert!(matches!(event, Some(LeaderEvent::Elected { id: 8, .. })), "{event:?}");
    }

    #[test]
    fn log_lines_about_frequent_elections_are_limited() {
        let start = Instant::now();
        let mut leaders = Leaders::new(start);
        let mut lines = Vec::new();
        // Ten hours with an election every two seconds.
        for second in 0..36_000 {
            let leader = if second % 2 == 0 { 7 } else { 0 };
            let status = RaftStatus { leader, term: second, ..RaftStatus::default() };
            lines.extend(leaders.check(status, start + Duration::from_secs(second)));
        }
        let allowed = crate::telemetry::event_lines::EVENT_LINES_BURST as usize
            + (36_000 / crate::telemetry::event_lines::EVENT_LINE_INTERVAL.as_secs()) as usize;
        assert!((10..=allowed).contains(&lines.len()), "{}", lines.len());
    }

    fn member(id: u64, name: &str) -> Member {
        let peer_urls = vec![format!("http://10.0.0.{id}:2380")];
        Member { id, name: name.into(), peer_urls, ..Member::default() }
    }

    fn alarm(member_id: u64) -> AlarmMember {
        AlarmMember { member_id, alarm: AlarmType::Nospace.into() }
    }

    #[test]
    fn every_change_of_a_member_is_an_event() {
        let of = |members: &[Member], alarms: &[AlarmMember]| Tables {
            members: [&[member(1, "n1")], members].concat(),
            alarms: alarms.into(),
        };
        let learner = Member { is_learner: true, ..member(2, "") };
        let named = Member { is_learner: true, ..member(2, "n2") };
        let voter = member(2, "n2");
        let moved = Member { peer_urls: vec!["http://10.0.0.9:2380".into()], ..voter.clone() };
        let subject = || Subject { id: 2, title: "n2".into() };
        let steps = [
            (of(&[], &[]), vec![]),
            (of(std::slice::from_ref(&learner), &[]), vec![Event::Added(learner.clone())]),
            (of(std::slice::from_ref(&named), &[]), vec![Event::Joined(named.clone())]),
            (of(std::slice::from_ref(&voter), &[]), vec![Event::Promoted(voter.clone())]),
            (of(std::slice::from_ref(&moved), &[]), vec![Event::Moved(moved.clone())]),
            (
                of(std::slice::from_ref(&moved), &[alarm(2)]),
                vec![Event::Raised(AlarmType::Nospace, subject())],
            ),
            (
                of(&[], &[]),
                vec![Event::Removed(moved), Event::Ended(AlarmType::Nospace, subject())],
            ),
        ];
        let at_once = of(&[], &[]).changes(&of(std::slice::from_ref(&named), &[]));
        assert_eq!(at_once, [Event::Added(named.clone()), Event::Joined(named.clone())]);
        let mut before = of(&[], &[]);
        for (now, events) in steps {
            assert_eq!(before.changes(&now), events);
            before = now;
        }
    }
}
