//! Asks the other members for their offers until there is a decision, and logs what it waits for.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use client::health::TakeoverWait;
use etcd_data::{Digest, Span};
use futures_util::future::join_all;
use tokio::runtime::Runtime;

use super::decision;
use super::etcd_member::EtcdMember;
use super::explanation::explain;
use super::lobby::Lobby;
use super::offer::{Decision, Offer, Pending, Stage};
use super::peers::{EtcdRuns, Inquiry, Reply};
use crate::config::Config;
use crate::http::client_runtime::runtime;
use crate::net::listeners::BoundListeners;
use crate::net::peer_request::JOIN_TIMEOUT;
use crate::net::tls::{Connector, TlsContexts};
use crate::raft::peer::pages::ListedMember;
use crate::remedy;
use crate::stop::PermanentFailure;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Interval in which an unchanged reason for waiting is logged again.
const LOG_INTERVAL: Duration = Duration::from_secs(30);

pub struct Meeting {
    own: Offer,
    digest: Arc<Digest>,
    /// `None` if there are no other members.
    lobby: Option<Lobby>,
    /// All other members that any list has named, with their addresses in the newest log so far.
    known: BTreeMap<u64, ListedMember>,
    /// The known members that do not vote, and did not answer last time. They get less time, so that a
    /// machine that is switched off does not slow down every round.
    absent: BTreeSet<u64>,
    /// The spans of the members' databases, from the last offers.
    spans: Vec<Span>,
    connector: Arc<Connector>,
    runtime: Runtime,
    logged: Option<(Pending, Instant)>,
}

/// The results of asking each known member once.
#[derive(Default)]
struct Round {
    offers: BTreeMap<u64, Offer>,
    /// The reason for each member that has made no offer.
    failures: BTreeMap<u64, String>,
    /// The members that may still run etcd.
    blocking: BTreeSet<u64>,
}

impl Meeting {
    pub fn open(
        member: &EtcdMember,
        config: &Config,
        listeners: &BoundListeners,
        tls: &TlsContexts,
    ) -> anyhow::Result<Self> {
        let own = member.offer.clone();
        let others = own.members.iter().chain(&member.unlisted).filter(|it| it.id != own.member);
        let known: BTreeMap<_, _> = others.map(|it| (it.id, it.clone())).collect();
        let lobby = (!known.is_empty()).then(|| Lobby::open(member, config, listeners, tls));
        Ok(Self {
            own,
            digest: member.digest.clone(),
            lobby: lobby.transpose()?,
            known,
            absent: BTreeSet::new(),
            spans: vec![member.digest.span()],
            connector: tls.to_members.clone(),
            runtime: runtime()?,
            logged: None,
        })
    }

    /// Waits without a time limit.
    ///
    /// # Errors
    /// If this member cannot be part of the cluster that the others have formed.
    pub fn wait(&mut self) -> anyhow::Result<Decision> {
        loop {
            if let Some(decision) = self.poll()? {
                return Ok(decision);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Returns true if this member's log is still the newest, and from then on keeps the others from
    /// converting theirs. They might have run etcd during the conversion.
    pub fn confirm(&mut self, term: u64) -> anyhow::Result<bool> {
        let is_expected =
            |decision: Decision| matches!(decision, Decision::Convert(it) if it.term <= term);
        loop {
            self.announce(Stage::Finishing);
            // This round is final, so even a slow etcd has to be noticed.
            self.absent.clear();
            if self.poll()?.is_some_and(is_expected) {
                return Ok(true);
            }
            self.announce(Stage::Waiting);
            if !is_expected(self.wait()?) {
                return Ok(false);
            }
        }
    }

    fn announce(&self, stage: Stage) {
        if let Some(lobby) = &self.lobby {
            lobby.set_stage(stage);
        }
    }

    fn poll(&mut self) -> anyhow::Result<Option<Decision>> {
        let mut round = self.ask_all()?;
        self.learn_from(&mut round);

        let newest = decision::newest(&self.own, &round.offers);
        let decision = decision::decide(&self.own, &round.offers, &round.blocking);
        let converting = Pending::Converting(self.own.member);
        let pending = match &decision {
            Ok(Decision::Follow(_)) => return Ok(decision.ok()),
            Ok(Decision::Convert(_)) => &converting,
            Err(pending) => pending,
        };
        let wait = explain(pending, newest, &round.failures);
        if let Some(lobby) = &self.lobby {
            lobby.set_wait(wait.clone());
        }
        match decision {
            Ok(decision) => Ok(Some(decision)),
            Err(pending) => {
                self.log(pending, &wait);
                Ok(None)
            }
        }
    }

    fn ask_all(&self) -> anyhow::Result<Round> {
        let inquiry =
            Inquiry { connector: &self.connector, cluster: self.own.cluster, spans: &self.spans };
        let ask = async |member: &ListedMember| {
            let limit = if self.absent.contains(&member.id) { POLL_INTERVAL } else { JOIN_TIMEOUT };
            (member.id, inquiry.ask(member, limit).await)
        };

        let mut round = Round::default();
        for (id, reply) in self.runtime.block_on(join_all(self.known.values().map(ask))) {
            match reply {
                Ok(reply) => {
                    check_may_follow(&self.own, &reply).map_err(PermanentFailure)?;
                    round.offers.insert(id, reply.offer);
                }
                Err(error) => {
                    if error.is::<EtcdRuns>() {
                        round.blocking.insert(id);
                    }
                    round.failures.insert(id, format!("{error:#}"));
                }
            }
        }
        Ok(round)
    }

    /// Notes the spans and the members that the offers name. A new member blocks until it has been asked.
    fn learn_from(&mut self, round: &mut Round) {
        let spans = round.offers.values().filter_map(|offer| Some(offer.data.as_ref()?.span));
        self.spans = spans.chain([self.digest.span()]).collect();
        self.own.data = Some(self.digest.fingerprint(&self.spans));

        let newest = decision::newest(&self.own, &round.offers);
        for member in newest.members.iter().filter(|it| it.id != self.own.member) {
            if self.known.insert(member.id, member.clone()).is_none() {
                round.blocking.insert(member.id);
            }
        }

        let is_awaited =
            |id: &u64| round.blocking.contains(id) || newest.voters().any(|it| it.id == *id);
        self.absent = round.failures.keys().copied().filter(|id| !is_awaited(id)).collect();
    }

    fn log(&mut self, pending: Pending, wait: &TakeoverWait) {
        let is_repeated =
            |(last, at): &(Pending, Instant)| *last == pending && at.elapsed() < LOG_INTERVAL;
        if !self.logged.as_ref().is_some_and(is_repeated) {
            tracing::warn!("taking over from etcd: {}; {}", wait.reason, wait.advice);
            self.logged = Some((pending, Instant::now()));
        }
    }
}

/// Checks that no acknowledged write or vote is lost if this member gives up its log for a converted one.
fn check_may_follow(own: &Offer, reply: &Reply) -> Result<(), String> {
    let Reply { offer: winner, running } = reply;
    if winner.stage != Stage::Converted {
        return Ok(());
    }
    let members = if running.is_empty() { &winner.members } else { running };
    let Some(listed) = members.iter().find(|member| member.id == own.member) else {
        return Err(remedy::removed());
    };
    let id = format!("{:x}", own.member);
    let steps = remedy::replace(&id, &listed.name, &listed.peer_urls.join(","));
    if listed.has_started() || winner.member == own.member {
        return Err(format!(
            "this member has already run as kvd, but has etcd's old files again. To go back to etcd, do so on \
             all members. To stay with kvd, put back its directory member.kvd-N as member, or replace it: {steps}"
        ));
    }
    if own.last > winner.last {
        return Err(format!(
            "this member's etcd left a newer log than the one that {} converted, so the converted data may \
             lack acknowledged writes. Nothing was changed here. To keep those writes, and lose any that kvd \
             has taken since, stop kvd on each member that has a directory member.etcd-N, run the rollback \
             command from its log, start etcd everywhere, and switch again. To keep kvd's data instead, \
             replace this member: {steps}",
            winner.title(winner.member)
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_a_voter_nor_a_learner_gives_up_a_newer_log() {
        for is_learner in [false, true] {
            let members = vec![ListedMember { id: 2, is_learner, ..ListedMember::default() }];
            let own = Offer { member: 2, last: (3, 10), members, ..Offer::default() };
            let follow = |last| {
                let offer = Offer { stage: Stage::Converted, member: 1, last, ..own.clone() };
                check_may_follow(&own, &Reply { offer, running: Vec::new() })
            };
            assert_eq!(follow((3, 10)), Ok(()));
            assert!(follow((3, 9)).unwrap_err().contains("newer log"));
            assert!(follow((2, 50)).unwrap_err().contains("newer log"));
        }
    }
}
