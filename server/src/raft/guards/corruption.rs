//! Compares the data of all members. The leader compares hashes, and raises the alarm for each
//! member that differs from the majority.
//!
//! - Each compaction hashes the data that it covers before it removes anything, and the hash is
//!   kept. Comparing these hashes costs one request to each member. A member that is late is asked
//!   again a while later.
//! - Once an hour by default, if no compaction was compared meanwhile, each member hashes all of
//!   its data as of one revision. This takes a while, and runs in steps on a blocking thread.
//! - A member may compare its data with the others' when it starts. Its process ends if
//!   they differ.
//!
//! Only hashes of the same revision and the same compaction are compared. A member that cannot
//! return such a hash is skipped. If the hashes differ and no majority agrees, the leader repeats the
//! request to that member for [`LATE_HASH_WAIT_MAX`], because the member may be late.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{AlarmRequest, AlarmType};
use proto::internal::Command;
use proto::internal::command::Op;
use proto::peer;
use store::ReadError;
use store::mvcc::{HashKv, Step, Store};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, Interval, MissedTickBehavior};

use crate::raft::context::RaftContext;
use crate::raft::node::RaftNode;
use crate::raft::peer::pool::{PeerChannelKind, PeerPool, with_timeout};
use crate::raft::proposals::command::Proposal;
use crate::remedy;

/// Delay between a compaction and the comparison of its hash, so that the other members can apply it, too.
const COMPACTION_CHECK_DELAY: Duration = Duration::from_secs(1);
/// Longest time for which the leader waits for the hash of a late member, if there is no majority
/// without it.
const LATE_HASH_WAIT_MAX: Duration = Duration::from_secs(30);
/// Time limit for another member to hash its data.
const HASH_TIMEOUT: Duration = Duration::from_secs(60);

/// Times at which data is compared.
pub struct CorruptionCheckOptions {
    /// Interval between comparisons of the hashes of compactions. `None` if they are not compared.
    pub compactions: Option<Duration>,
    /// Interval between comparisons of the hashes of all data. `None` if they are not compared.
    pub all: Option<Duration>,
    /// True to compare all data when this member starts.
    pub at_start: bool,
    /// Revision of the newest compaction that is complete here.
    pub compacted: watch::Receiver<i64>,
}

struct CorruptionChecker {
    raft: RaftNode,
    context: RaftContext,
    pool: PeerPool,
    /// Revision of the newest compaction that all members agree on.
    agreed_revision: i64,
    /// True if all members have agreed on a compaction since the last time that a comparison of all
    /// data was due.
    compaction_compared: bool,
}

/// Starts the task that compares the members' data, on the raft thread.
pub fn start(
    raft: &RaftNode,
    context: &RaftContext,
    pool: &PeerPool,
    checks: CorruptionCheckOptions,
) {
    let checker = CorruptionChecker {
        raft: raft.clone(),
        context: context.clone(),
        pool: pool.clone(),
        agreed_revision: 0,
        compaction_compared: false,
    };
    tokio::spawn(checker.run(checks));
}

impl CorruptionChecker {
    async fn run(mut self, mut checks: CorruptionCheckOptions) {
        if checks.at_start {
            self.compare_at_start().await;
        }
        let (mut compaction_timer, mut full_timer) =
            (optional_interval(checks.compactions), optional_interval(checks.all));
        loop {
            tokio::select! {
                changed = checks.compacted.changed() => match changed {
                    Ok(()) if checks.compactions.is_some() => {
                        // The other members finish the compaction at about the same time.
                        tokio::time::sleep(COMPACTION_CHECK_DELAY).await;
                        self.compare_compactions().await;
                    }
                    Ok(()) => {}
                    // The process ends.
                    Err(_) => return,
                },
                () = tick(&mut compaction_timer) => self.compare_compactions().await,
                () = tick(&mut full_timer) => {
                    if !std::mem::take(&mut self.compaction_compared) {
                        self.compare_all().await;
                    }
                }
            }
        }
    }

    fn leads(&self) -> bool {
        self.context.status().leader == self.context.member_id
    }

    /// Compares the newest compaction of which all members have a hash, unless they have agreed on
    /// it before.
    async fn compare_compactions(&mut self) {
        let hashes = self.context.store_handle.load().compaction_hashes();
        for hash in hashes.into_iter().take_while(|hash| hash.hash_revision > self.agreed_revision)
        {
            if !self.leads() {
                return;
            }
            let peers = self.hashes_to_compare(hash).await;
            match self.evaluate(hash, &peers) {
                HashComparison::Equal { all: true } => {
                    (self.agreed_revision, self.compaction_compared) = (hash.hash_revision, true);
                    return;
                }
                HashComparison::Equal { all: false } => {}
                HashComparison::Diverging(_) | HashComparison::Unclear => return,
            }
        }
    }

    async fn compare_all(&mut self) {
        if !self.leads() || self.other_member_ids().is_empty() {
            return;
        }
        if let Some(own) = own_hash(self.context.store_handle.load()).await {
            let peers = self.hashes_to_compare(own).await;
            self.evaluate(own, &peers);
        }
    }

    async fn compare_at_start(&self) {
        let Some(own) = own_hash(self.context.store_handle.load()).await else { return };
        let peers = self.request_hashes(self.other_member_ids(), own.hash_revision).await;
        let (member_id, revision) = (self.context.member_id, own.hash_revision);
        let differs = |hash: &HashKv| is_comparable(&own, hash) && own.hash != hash.hash;
        let Some((peer, _)) = peers.iter().find(|(_, hash)| hash.as_ref().is_some_and(differs))
        else {
            return tracing::info!(
                "this member's data agrees with that of the members that answered"
            );
        };
        let steps = match compare_hashes((member_id, own), &peers) {
            HashComparison::Diverging(ids) if !ids.contains(&member_id) => {
                return tracing::error!(
                    member = format!("{peer:x}"),
                    revision,
                    "data corruption: a member's data differs from that of the majority; {}",
                    remedy::replace_other(*peer)
                );
            }
            HashComparison::Diverging(_) => self.own_replacement(),
            _ => "no majority agrees, so keep all data directories: start the members without \
                  InitialCorruptCheck, and compare them with 'kvctl endpoint hashkv --cluster'"
                .to_owned(),
        };
        crate::stop::abort_process(&format!(
            "data corruption: this member's data differs from that of member {peer:x} at revision \
             {revision}; {steps}"
        ));
    }

    /// Returns the steps that replace this member.
    fn own_replacement(&self) -> String {
        let id = self.context.member_id;
        let members = self.context.store_handle.load().members();
        let own = members.iter().find(|member| member.id == id);
        let name = own.map_or("NAME", |own| own.name.as_str());
        let urls = own.map_or("URL".to_owned(), |own| own.peer_urls.join(","));
        format!("replace this member: {}", remedy::replace(&format!("{id:x}"), name, &urls))
    }

    fn other_member_ids(&self) -> Vec<u64> {
        let members =
            self.context.store_handle.load().members().into_iter().map(|member| member.id);
        members.filter(|id| *id != self.context.member_id).collect()
    }

    async fn hashes_to_compare(&self, own: HashKv) -> Vec<(u64, Option<HashKv>)> {
        let request = |ids| self.request_hashes(ids, own.hash_revision);
        wait_for_majority(own, self.other_member_ids(), LATE_HASH_WAIT_MAX, request).await
    }

    /// Asks these members at once for their hash at a revision. `None` for those without one.
    async fn request_hashes(&self, ids: Vec<u64>, revision: i64) -> Vec<(u64, Option<HashKv>)> {
        let mut calls = JoinSet::new();
        for id in ids {
            let mut connection = self.pool.to(id, PeerChannelKind::Request);
            calls.spawn(async move {
                let request = peer::HashRequest { identity: Some(connection.identity()), revision };
                match with_timeout(HASH_TIMEOUT, connection.client.hash(request)).await {
                    Ok(answer) => (id, Some(from_message(answer))),
                    Err(error) => {
                        let peer = format!("{id:x}");
                        tracing::debug!(peer, revision, %error, "cannot get the hash of a member");
                        (id, None)
                    }
                }
            });
        }
        calls.join_all().await
    }

    fn evaluate(&self, own: HashKv, peers: &[(u64, Option<HashKv>)]) -> HashComparison {
        let comparison = compare_hashes((self.context.member_id, own), peers);
        let revision = own.hash_revision;
        match &comparison {
            HashComparison::Equal { all } => {
                tracing::debug!(revision, all, "members agree on their data");
            }
            HashComparison::Diverging(ids) => {
                for id in ids {
                    let member = format!("{id:x}");
                    tracing::error!(
                        member,
                        revision,
                        "data corruption: a member's data differs from that of the majority, and \
                         all writes are refused; {}; then run kvctl alarm disarm",
                        remedy::replace_other(*id)
                    );
                    self.raise_alarm(*id);
                }
            }
            HashComparison::Unclear => {
                tracing::error!(
                    revision,
                    "data corruption: the members' data differs, and no majority agrees; all \
                     writes are refused; compare the members with 'kvctl endpoint hashkv \
                     --cluster', restore the cluster from a backup or from a snapshot of the \
                     member that has the right data, and then run kvctl alarm disarm"
                );
                self.raise_alarm(0);
            }
        }
        comparison
    }

    /// Raises the alarm for a member, or for the whole cluster if the ID is 0, unless it is active.
    fn raise_alarm(&self, member_id: u64) {
        if self.context.store_handle.load().has_alarm(AlarmType::Corrupt, member_id) {
            return;
        }
        let (action, alarm) = (AlarmAction::Activate.into(), AlarmType::Corrupt.into());
        let op = Op::Alarm(AlarmRequest { action, member_id, alarm });
        let (raft, proposal) = (self.raft.clone(), Proposal::new(&Command::from(op)));
        // If the proposal is lost, the next comparison makes another.
        tokio::spawn(async move { raft.client_write_ff(proposal, None).await });
    }
}

/// Requests the hashes of these members until they decide which data is wrong, or all members have
/// returned one, or `limit` has passed. A member's first comparable hash counts.
async fn wait_for_majority<F>(
    own: HashKv,
    mut missing: Vec<u64>,
    limit: Duration,
    request: impl Fn(Vec<u64>) -> F,
) -> Vec<(u64, Option<HashKv>)>
where
    F: Future<Output = Vec<(u64, Option<HashKv>)>>,
{
    let deadline = Instant::now() + limit;
    let mut hashes = BTreeMap::new();
    loop {
        hashes.extend(request(missing.clone()).await);
        missing.retain(|id| !hashes[id].is_some_and(|hash| is_comparable(&own, &hash)));
        let peers = Vec::from_iter(hashes.clone());
        let is_unclear = compare_hashes((0, own), &peers) == HashComparison::Unclear;
        if missing.is_empty() || !is_unclear || Instant::now() >= deadline {
            return peers;
        }
        tokio::time::sleep(COMPACTION_CHECK_DELAY).await;
    }
}

fn optional_interval(period: Option<Duration>) -> Option<Interval> {
    let period = period?;
    let mut interval = tokio::time::interval_at(Instant::now() + period, period);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    Some(interval)
}

async fn tick(interval: &mut Option<Interval>) {
    match interval {
        Some(interval) => drop(interval.tick().await),
        None => std::future::pending().await,
    }
}

async fn own_hash(store: Arc<Store>) -> Option<HashKv> {
    hash(store, 0).await.ok()
}

/// Hashes a store up to a revision, in steps on another thread. Revision 0 is the current one.
pub async fn hash(store: Arc<Store>, revision: i64) -> Result<HashKv, String> {
    let work = move || {
        let mut read = store.hash_kv(revision).map_err(ReadError::from)?;
        loop {
            match read.step()? {
                Step::Done(hash) => return Ok(hash),
                Step::More => std::thread::yield_now(),
            }
        }
    };
    match tokio::task::spawn_blocking(work).await {
        Ok(Ok(hash)) => Ok(hash),
        Ok(Err(ReadError::Refused(refusal))) => Err(refusal.to_string()),
        Ok(Err(ReadError::Fatal(fatal))) => crate::stop::fatal(&fatal),
        Err(error) => Err(error.to_string()),
    }
}

pub fn message(hash: HashKv) -> peer::HashResponse {
    let HashKv { hash, compact_revision, hash_revision, is_of_compaction } = hash;
    peer::HashResponse { hash, compact_revision, hash_revision, is_of_compaction }
}

fn from_message(message: peer::HashResponse) -> HashKv {
    let peer::HashResponse { hash, compact_revision, hash_revision, is_of_compaction } = message;
    HashKv { hash, compact_revision, hash_revision, is_of_compaction }
}

/// Result of a comparison.
#[derive(Debug, PartialEq, Eq)]
enum HashComparison {
    /// The hashes that can be compared are equal. `all` is true if every member returned one.
    Equal { all: bool },
    /// These members differ from the majority.
    Diverging(Vec<u64>),
    /// The hashes differ, and there is no majority.
    Unclear,
}

/// True if both hashes cover the same rows.
fn is_comparable(one: &HashKv, other: &HashKv) -> bool {
    HashKv { hash: 0, ..*one } == HashKv { hash: 0, ..*other }
}

fn compare_hashes(own: (u64, HashKv), peers: &[(u64, Option<HashKv>)]) -> HashComparison {
    let members = peers.len() + 1;
    let mut by_hash = BTreeMap::from([(own.1.hash, vec![own.0])]);
    let mut comparable = 1;
    for (id, hash) in peers {
        if let Some(hash) = hash.filter(|hash| is_comparable(&own.1, hash)) {
            by_hash.entry(hash.hash).or_default().push(*id);
            comparable += 1;
        }
    }
    if by_hash.len() == 1 {
        return HashComparison::Equal { all: comparable == members };
    }
    let majority = by_hash.iter().find(|(_, ids)| ids.len() > members / 2).map(|(hash, _)| *hash);
    match majority {
        None => HashComparison::Unclear,
        Some(majority) => {
            by_hash.remove(&majority);
            HashComparison::Diverging(by_hash.into_values().flatten().collect())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hash(hash: u32) -> HashKv {
        HashKv { hash, compact_revision: 5, hash_revision: 9, is_of_compaction: true }
    }

    #[test]
    fn members_that_differ_from_the_majority_are_reported() {
        let own = (1, hash(7));
        let same = Some(hash(7));
        let other = Some(hash(8));
        for (peers, expected) in [
            (vec![(2, same), (3, same)], HashComparison::Equal { all: true }),
            (vec![(2, same), (3, None)], HashComparison::Equal { all: false }),
            (vec![(2, same), (3, other)], HashComparison::Diverging(vec![3])),
            (vec![(2, other), (3, other)], HashComparison::Diverging(vec![1])),
            (vec![(2, None), (3, other)], HashComparison::Unclear),
            (vec![(2, other)], HashComparison::Unclear),
            (vec![(2, Some(hash(9))), (3, other)], HashComparison::Unclear),
            (vec![], HashComparison::Equal { all: true }),
        ] {
            assert_eq!(compare_hashes(own, &peers), expected, "{peers:?}");
        }
    }

    #[tokio::test]
    async fn a_late_member_is_asked_again_if_no_majority_agrees() {
        let before = HashKv { is_of_compaction: false, ..hash(7) };
        let rounds = [vec![(2, Some(hash(8))), (3, Some(before))], vec![(3, Some(hash(7)))]];
        let rounds = std::cell::RefCell::new(rounds.into_iter());
        let late = async |ids: Vec<u64>| {
            let answers = rounds.borrow_mut().next().unwrap();
            assert!(answers.iter().map(|(id, _)| id).eq(&ids), "{ids:?} are asked");
            answers
        };
        let peers = wait_for_majority(hash(7), vec![2, 3], crate::limits::FOREVER, late).await;
        assert_eq!(compare_hashes((1, hash(7)), &peers), HashComparison::Diverging(vec![2]));

        let silent = async |_| vec![(2, Some(hash(8))), (3, None)];
        let peers = wait_for_majority(hash(7), vec![2, 3], Duration::ZERO, silent).await;
        assert_eq!(compare_hashes((1, hash(7)), &peers), HashComparison::Unclear);
    }

    #[test]
    fn hashes_of_other_revisions_are_not_compared() {
        let own = (1, hash(7));
        let later = HashKv { compact_revision: 6, ..hash(8) };
        let further = HashKv { hash_revision: 10, ..hash(8) };
        // This member has not applied the compaction yet.
        let before = HashKv { is_of_compaction: false, ..hash(8) };
        let peers = [(2, Some(later)), (3, Some(further)), (4, Some(before))];
        assert_eq!(compare_hashes(own, &peers), HashComparison::Equal { all: false });
    }
}
