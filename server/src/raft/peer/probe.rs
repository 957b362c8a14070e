//! Probes all other members at regular intervals, as etcd does, and logs those that become
//! unreachable, or reachable again.
//!
//! Heartbeats show only the leader which members answer, and followers get no messages from learners
//! and other followers. The answers have the etcd version of each member, which decides the version
//! of the cluster, its leader priority, and the [incarnation](crate::raft::guards::incarnation) of its process.
//!
//! Followers forward requests over connections that they open. If a firewall blocks only those, heartbeats
//! still arrive and no election begins. So an answer also says whether its sender can connect back. A member
//! that half of the voters cannot connect to is unfit to lead, and hands over like one with a low priority.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use base::panics::lock;
use futures_util::future::join_all;
use proto::peer::{LeasesRequest, LeasesResponse};
use store::mvcc::Member;

use super::pool::{PeerChannelKind, PeerPool, with_timeout};
use super::reachable::ProbeRound;
use crate::raft::context::RaftContext;
use crate::telemetry::event_lines::{LineLimit, hex, title};
use crate::telemetry::metrics::METRICS;
use crate::ticks;
use crate::versions;

/// Interval at which a member probes the others, and the time that a member must be unreachable, or
/// reachable again, before that is logged.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const REACHABILITY_DEBOUNCE: Duration = Duration::from_secs(3);

/// Number of election timeouts, or of probe intervals if those are longer, for which the others must fail to
/// connect to this member. After its restart, their last probes have always failed.
const BLOCKED_TIMEOUTS: u32 = 3;

/// Starts the probe task. It ends with the runtime.
pub fn start(context: &RaftContext, pool: &PeerPool) {
    tokio::spawn(run(context.clone(), pool.clone()));
}

/// Returns the members that answer at this moment, this one included. Heartbeats show the loss of a
/// member only after an election timeout.
pub async fn answering(context: &RaftContext, pool: &PeerPool) -> BTreeSet<u64> {
    let members = context.store_handle.load().members();
    let answers = members.iter().map(async |Member { id, .. }| {
        let answers = *id == context.member_id || probe(context, pool, *id).await.is_ok();
        answers.then_some(*id)
    });
    join_all(answers).await.into_iter().flatten().collect()
}

/// True if the last probe of a member was rejected by a process with another cluster ID, member ID or log.
/// All releases word these errors alike.
pub fn reaches_stranger(id: u64) -> bool {
    let peers = lock(&METRICS.raft.peers);
    let peer = peers.iter().find(|(peer_id, _)| *peer_id == id);
    let failure = peer.and_then(|(_, peer)| lock(&peer.failure).clone());
    failure.is_some_and(|reason| reason.contains(" mismatch: this "))
}

async fn run(context: RaftContext, pool: PeerPool) {
    let mut reachability = Reachability::new(Instant::now());
    // A member that does not answer keeps the version that it had.
    let mut etcd_versions: BTreeMap<u64, String> = BTreeMap::new();
    let mut blocked_since = None;
    let mut probes = ticks::interval(PROBE_INTERVAL);
    loop {
        probes.tick().await;
        let mut others = pool.address_book().members();
        others.retain(|member| member.id != context.member_id);
        let results = join_all(others.iter().map(|member| check(&context, &pool, member.id))).await;
        context.reachable_peers.replace(summarize(&context, &others, &results, &mut blocked_since));
        let now = Instant::now();
        for (member, result) in others.iter().zip(&results) {
            let peer = METRICS.raft.peer(member.id);
            peer.set_reachable(result.is_ok());
            *lock(&peer.failure) =
                result.as_ref().err().map(|why| format!("{}: {why}", title(member)));
            if reaches_stranger(member.id) {
                // The next connection resolves the member's host name again.
                pool.disconnect(member.id);
            }
            reachability.probed(member, result, now);
            if let Ok(answer) = result
                && etcd_versions.insert(member.id, answer.etcd_version.clone()).is_none()
            {
                log_first_answer(member);
            }
        }
        etcd_versions.retain(|id, _| others.iter().any(|member| member.id == *id));
        context.versions.update_cluster(etcd_versions.values().map(String::as_str));
        reachability.retain(&others);
        reset_gauges_of_removed(&context);
    }
}

/// Probes a member. A new firewall spares established connections, such as the one for heartbeats, so this
/// also tries another connection if there is reason to doubt it.
async fn check(context: &RaftContext, pool: &PeerPool, id: u64) -> Result<LeasesResponse, String> {
    let answer = probe(context, pool, id).await?;

    let leader = context.status().leader;
    // A follower without clients must find out, too, or too few would report the leader.
    let is_untried = id == leader && !pool.was_used(id, PeerChannelKind::Request);
    let kind = if id != leader && context.reachable_peers.has_failed(leader) {
        // This member may be asked to lead, and must then be able to send entries.
        PeerChannelKind::Log
    } else if is_untried || pool.cannot_connect(id, PeerChannelKind::Request) {
        PeerChannelKind::Request
    } else {
        return Ok(answer);
    };
    // On an open connection, the probe may merely wait behind large messages.
    match probe_over(context, pool, id, kind).await {
        Err(why) if pool.cannot_connect(id, kind) => Err(why),
        _ => Ok(answer),
    }
}

/// `blocked_since` is the first of the consecutive rounds in which too few could connect to this member.
fn summarize(
    context: &RaftContext,
    others: &[Member],
    results: &[Result<LeasesResponse, String>],
    blocked_since: &mut Option<Instant>,
) -> ProbeRound {
    let mut round = ProbeRound::default();
    let mut voters_answers = Vec::new();
    for (member, result) in others.iter().zip(results) {
        let Ok(answer) = result else {
            round.failed.insert(member.id);
            continue;
        };
        round.priorities.insert(member.id, answer.leader_priority);
        voters_answers.extend((!member.is_learner).then_some(answer));
    }

    // This member counts as a voter, because a learner never leads.
    let voters = others.iter().filter(|member| !member.is_learner).count() + 1;
    let quorum = voters / 2 + 1;
    round.lacks_quorum = voters_answers.len() + 1 < quorum;

    let shut_out = voters_answers.iter().filter(|answer| answer.cannot_reach_sender).count();
    let serves_majority = voters - shut_out >= quorum;
    let can_be_spared = voters_answers.len() >= quorum;
    *blocked_since =
        (!serves_majority && can_be_spared).then(|| blocked_since.unwrap_or_else(Instant::now));
    let patience = BLOCKED_TIMEOUTS * context.election_timeout.max(PROBE_INTERVAL);
    round.is_blocked = blocked_since.is_some_and(|since| since.elapsed() >= patience);
    round
}

/// No probe reaches a removed member, so its gauges would keep their last values.
fn reset_gauges_of_removed(context: &RaftContext) {
    let store = context.store_handle.load();
    for (_, peer) in lock(&METRICS.raft.peers).iter().filter(|(id, _)| store.is_removed(*id)) {
        peer.set_reachable(false);
        peer.set_lost_data(false);
        *lock(&peer.failure) = None;
    }
}

/// The scripts of Bitnami's chart wait for this line of etcd at each restart of a member.
fn log_first_answer(member: &Member) {
    if crate::config::is_called_etcd() {
        let (name, id) = (title(member), hex(member.id));
        tracing::info!(member = name, id, "established TCP streaming connection with remote peer");
    }
}

/// Sends a lease request without leases, which every version answers at once and without its disk.
pub async fn probe(
    context: &RaftContext,
    pool: &PeerPool,
    id: u64,
) -> Result<LeasesResponse, String> {
    probe_over(context, pool, id, PeerChannelKind::Heartbeat).await
}

async fn probe_over(
    context: &RaftContext,
    pool: &PeerPool,
    id: u64,
    kind: PeerChannelKind,
) -> Result<LeasesResponse, String> {
    let mut connection = pool.to(id, kind);
    let request = LeasesRequest { identity: Some(connection.identity()), questions: Vec::new() };
    let (call_started, call) = (Instant::now(), connection.client.ask_leases(request));
    let answer = with_timeout(context.election_timeout, call).await;
    let mut answer = answer.map_err(|error| explain(&error.to_string()))?;
    let peer = METRICS.raft.peer(id);
    peer.round_trips.record(call_started.elapsed());
    *lock(&peer.answered_at) = Some(Instant::now());
    context.incarnations.record_answer(id, answer.incarnation, call_started);
    if answer.etcd_version.is_empty() {
        versions::DEFAULT_PEER_VERSION.clone_into(&mut answer.etcd_version);
    }
    Ok(answer)
}

/// Adds the likely cause to the errors of HTTP/2 and TLS that do not name it.
fn explain(error: &str) -> String {
    let signs = [
        "frame with invalid size",
        "broken pipe",
        "NoApplicationProtocol",
        "HTTP status code",
        "response with status",
    ];
    match signs.iter().any(|sign| error.contains(sign)) {
        true => format!(
            "{error} (check that this is the peer port of a kvd, with the right scheme, and that a proxy before it passes HTTP/2)"
        ),
        false => error.to_owned(),
    }
}

/// Logs that a member is unreachable, or reachable again, once that has lasted for
/// [`REACHABILITY_DEBOUNCE`]. So a member that fails again after each start has one line.
#[derive(Debug)]
struct Reachability {
    peers: BTreeMap<u64, Peer>,
    limit: LineLimit,
}

#[derive(Debug)]
struct Peer {
    /// State in the last line. Members are reachable at first.
    is_logged_reachable: bool,
    /// Result of the last probe, and the time of the first one since then with the same result.
    is_reachable: bool,
    since: Instant,
    /// Time at which the member became unreachable, if the last line says so.
    lost_at: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Event {
    Unreachable,
    Back { after: Duration },
}

impl Reachability {
    fn new(now: Instant) -> Self {
        Self { peers: BTreeMap::new(), limit: LineLimit::new(now) }
    }

    /// Forgets members that were removed.
    fn retain(&mut self, members: &[Member]) {
        self.peers.retain(|id, _| members.iter().any(|member| member.id == *id));
    }

    /// Takes the result of a probe.
    fn probed<T>(&mut self, member: &Member, result: &Result<T, String>, now: Instant) {
        let event = self.check(member.id, result.is_ok(), now);
        let (name, id) = (title(member), hex(member.id));
        match (event, result) {
            (Some(Event::Back { after }), _) => {
                let unreachable_for_s = after.as_secs();
                tracing::info!(member = name, id, unreachable_for_s, "member is reachable again");
            }
            (Some(Event::Unreachable), Err(error)) => {
                tracing::warn!(member = name, id, error, "member is unreachable");
            }
            _ => {}
        }
    }

    fn check(&mut self, id: u64, is_reachable: bool, now: Instant) -> Option<Event> {
        let peer = self.peers.entry(id).or_insert(Peer {
            is_logged_reachable: true,
            is_reachable: true,
            since: now,
            lost_at: now,
        });
        if peer.is_reachable != is_reachable {
            (peer.is_reachable, peer.since) = (is_reachable, now);
            if peer.is_logged_reachable {
                peer.lost_at = now;
            }
        }
        let lasts = now - peer.since >= REACHABILITY_DEBOUNCE;
        if is_reachable == peer.is_logged_reachable || !lasts || !self.limit.take(now) {
            return None;
        }
        peer.is_logged_reachable = is_reachable;
        Some(match is_reachable {
            true => Event::Back { after: peer.since - peer.lost_at },
            false => Event::Unreachable,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the events of probes at intervals of a second. `+` is a probe with a response.
    fn events(probes: &str) -> Vec<(usize, Event)> {
        let start = Instant::now();
        let mut reachability = Reachability::new(start);
        let probes = probes.chars().enumerate();
        let event_at = |(second, probe)| {
            let now = start + Duration::from_secs(second as u64);
            Some((second, reachability.check(7, probe == '+', now)?))
        };
        probes.filter_map(event_at).collect()
    }

    #[test]
    fn an_unreachable_member_is_logged_once() {
        assert_eq!(events("++++++"), []);
        assert_eq!(events("+-++--+"), [], "too short to be logged");
        let outage = format!("++{}++++++", "-".repeat(100_000));
        let after = Duration::from_secs(100_000);
        assert_eq!(events(&outage), [(5, Event::Unreachable), (100_005, Event::Back { after })]);
    }

    #[test]
    fn a_flapping_member_stays_unreachable() {
        let flapping = format!("+-----{}++++", "++--".repeat(1000));
        let after = Duration::from_secs(4005);
        let expected = [(4, Event::Unreachable), (4009, Event::Back { after })];
        assert_eq!(events(&flapping), expected);
    }
}
