//! Asks the other members for their offers until there is a decision, and logs what it waits for.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, bail, ensure};
use futures_util::future::join_all;
use http::{Request, StatusCode};
use tokio::runtime::Runtime;

use super::lobby::Lobby;
use super::offer::{self, Decision, Offer, Pending, Stage};
use crate::config::{Config, Url};
use crate::http::client_runtime::runtime;
use crate::net::listeners::BoundListeners;
use crate::net::peer_request::{self, JOIN_TIMEOUT};
use crate::net::tls::{Connector, TlsContexts};
use crate::process::bootstrap;
use crate::raft::peer::pages::{KVD_HEADER, ListedMember, TAKEOVER_PATH};
use crate::remedy;
use crate::stop::PermanentFailure;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Interval in which an unchanged reason for waiting is logged again.
const LOG_INTERVAL: Duration = Duration::from_secs(30);

const HOW_TO_GO_ON: &str = "Start kvd there in place of etcd. Nothing has been changed yet, so you can also \
    start etcd again here. If a member is lost for good, do that on all the others, remove it with `etcdctl \
    member remove`, and then switch again";

pub struct Meeting {
    own: Offer,
    /// `None` if there are no other members.
    lobby: Option<Lobby>,
    /// The other voters, according to the newest log so far.
    voters: Vec<ListedMember>,
    connector: Arc<Connector>,
    runtime: Runtime,
    logged: Option<(Pending, Instant)>,
}

struct Reply {
    offer: Offer,
    /// The members of kvd's cluster. Empty unless the sender runs with its data.
    running: Vec<ListedMember>,
}

impl Meeting {
    pub fn open(
        own: Offer,
        config: &Config,
        listeners: &BoundListeners,
        tls: &TlsContexts,
    ) -> anyhow::Result<Self> {
        let voters = other_voters(&own, own.member);
        let lobby = (!voters.is_empty()).then(|| Lobby::open(&own, config, listeners, tls));
        let (lobby, connector) = (lobby.transpose()?, tls.to_members.clone());
        Ok(Self { own, lobby, voters, connector, runtime: runtime()?, logged: None })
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
        let expected = Decision::Convert { term };
        loop {
            self.announce(Stage::Finishing);
            if self.poll()?.as_ref() == Some(&expected) {
                return Ok(true);
            }
            self.announce(Stage::Waiting);
            if self.wait()? != expected {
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
        let asked = self.voters.iter().map(|voter| async { (voter.id, self.ask(voter).await) });
        let (mut offers, mut failures) = (BTreeMap::new(), BTreeMap::new());
        for (id, reply) in self.runtime.block_on(join_all(asked)) {
            match reply {
                Ok(reply) => {
                    check_may_follow(&self.own, &reply).map_err(PermanentFailure)?;
                    offers.insert(id, reply.offer);
                }
                Err(error) => drop(failures.insert(id, format!("{error:#}"))),
            }
        }
        let newest = offer::newest(&self.own, &offers);
        self.voters = other_voters(newest, self.own.member);
        let pending = match offer::decide(&self.own, &offers) {
            Ok(decision) => return Ok(Some(decision)),
            Err(pending) => pending,
        };
        if self
            .logged
            .as_ref()
            .is_none_or(|(last, at)| *last != pending || at.elapsed() > LOG_INTERVAL)
        {
            tracing::warn!(
                "taking over from etcd: waiting for {}",
                describe(&pending, newest, &failures)
            );
            self.logged = Some((pending, Instant::now()));
        }
        Ok(None)
    }

    async fn ask(&self, voter: &ListedMember) -> anyhow::Result<Reply> {
        let mut result = Err(anyhow!("it has never started"));
        for url in &voter.peer_urls {
            let reply = tokio::time::timeout(JOIN_TIMEOUT, self.ask_at(url, voter.id)).await;
            result =
                reply.unwrap_or_else(|_| Err(anyhow!("no answer"))).with_context(|| url.clone());
            if result.is_ok() {
                break;
            }
        }
        result
    }

    async fn ask_at(&self, url: &str, id: u64) -> anyhow::Result<Reply> {
        let url = Url::parse(url).map_err(|why| anyhow!("{why}"))?;
        let response =
            peer_request::fetch(&self.connector, &url, Request::get(TAKEOVER_PATH)).await?;
        match (response.status(), response.headers().contains_key(KVD_HEADER)) {
            (StatusCode::OK, _) => {}
            (_, true) => bail!("kvd runs there, but was not started on etcd's data directory"),
            (_, false) => bail!("etcd still runs there"),
        }
        let offer: Offer =
            serde_json::from_slice(response.body()).context("its offer cannot be decoded")?;
        ensure!(
            offer.cluster == self.own.cluster,
            "it has the data of cluster {:x}",
            offer.cluster
        );
        if offer.stage == Stage::Converted {
            let running = bootstrap::members(url, self.connector.clone(), None).await?.members;
            return Ok(Reply { offer, running });
        }
        ensure!(offer.member == id, "it has the data of {}", offer.title(offer.member));
        Ok(Reply { offer, running: Vec::new() })
    }
}

/// `failures` has the reason for each member that has made no offer.
fn describe(pending: &Pending, newest: &Offer, failures: &BTreeMap<u64, String>) -> String {
    match pending {
        Pending::Converting(id) => {
            format!("{}, which has the newest log, to convert it", newest.title(*id))
        }
        Pending::Missing(ids) => {
            let why = |id| failures.get(id).map_or("not asked yet", String::as_str);
            let missing = ids.iter().map(|id| format!("{} [{}]", newest.title(*id), why(id)));
            format!("{}. {HOW_TO_GO_ON}", missing.collect::<Vec<_>>().join(" and "))
        }
    }
}

fn other_voters(offer: &Offer, own: u64) -> Vec<ListedMember> {
    offer.voters().filter(|voter| voter.id != own).cloned().collect()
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
    if listed.has_started() || winner.member == own.member {
        let steps = remedy::replace(
            &format!("{:x}", own.member),
            &listed.name,
            &listed.peer_urls.join(","),
        );
        return Err(format!(
            "this member has already run as kvd, but has etcd's old files again. To go back to etcd, do so on \
             all members. To stay with kvd, put back its directory member.kvd-N as member, or replace it: {steps}"
        ));
    }
    if own.is_from_voter() && own.last > winner.last {
        return Err(format!(
            "etcd has run here since {} converted its data, so that data may lack acknowledged writes. Nothing \
             was changed here. On each member that has a directory member.etcd-N, stop kvd and run the command \
             for going back that its log has. Then start kvd again on all members",
            winner.title(winner.member)
        ));
    }
    Ok(())
}
