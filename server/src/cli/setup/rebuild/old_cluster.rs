//! Asks the members of the old cluster, on their peer ports, whether it still works and what data they have.

use std::io;
use std::time::{Duration, Instant};

use anyhow::bail;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use client::health::Extent;
use futures_util::future::join_all;
use http::{Request, Response};
use prost::Message as _;
use proto::etcdserverpb::StatusResponse;
use store::mvcc::Member;

use super::trace::Trace;
use crate::config::{Config, Url};
use crate::http::client_runtime::runtime;
use crate::net::peer_request;
use crate::net::tls::Connector;
use crate::ops::join::is_listening;
use crate::raft::peer::pages::{DAMAGED_STATUS, READABLE_REVISION_HEADER, REPORT_PATH, damage_in};

const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// A member goes on naming a leader that has just failed for less than this many election timeouts.
const STALE_LEADER_TIMEOUTS: u32 = 5;

#[derive(Default)]
pub(in crate::cli::setup) struct OldCluster {
    pub(in crate::cli::setup) peers: Vec<Peer>,
}

pub(in crate::cli::setup) struct Peer {
    pub(in crate::cli::setup) name: String,
    pub(in crate::cli::setup) is_own: bool,
    pub(in crate::cli::setup) is_voter: bool,
    pub(in crate::cli::setup) answer: Answer,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::cli::setup) enum Answer {
    None,
    /// Something runs there, but we have no certificate that it accepts, or it is too old to send a report.
    Unknown,
    /// The member waits for its replacement, and has no vote meanwhile.
    Damaged {
        revision: i64,
        extent: Option<Extent>,
    },
    Member {
        revision: i64,
        /// A member of kvd 1.2 does not report it.
        extent: Option<Extent>,
        has_leader: bool,
    },
    OtherCluster {
        id: u64,
        revision: i64,
        has_leader: bool,
    },
}

impl OldCluster {
    pub(in crate::cli::setup) fn ask(
        config: &Config,
        own: &Trace,
        members: &[Member],
    ) -> anyhow::Result<Self> {
        // Damaged certificates must not prevent a recovery.
        let connector = Connector::new(&config.peer_tls).ok();
        let runtime = runtime()?;
        let requests = members.iter().map(|member| Peer::ask(connector.as_ref(), own, member));
        let peers = runtime.block_on(join_all(requests));
        // Dropping it would wait for lookups at a name server that may be down.
        runtime.shutdown_background();
        Ok(Self { peers })
    }

    /// As [`Self::ask`], but waits until the members have noticed a leader that has just failed.
    pub(in crate::cli::setup) fn ask_until_settled(
        config: &Config,
        own: &Trace,
        members: &[Member],
    ) -> anyhow::Result<Self> {
        let deadline = Instant::now() + config.election_timeout * STALE_LEADER_TIMEOUTS;
        loop {
            // Running members answer at the start of a round, which a silent machine prolongs by seconds.
            let is_last_round = Instant::now() > deadline;
            let cluster = Self::ask(config, own, members)?;
            if !cluster.has_leader() || cluster.has_majority() || is_last_round {
                return Ok(cluster);
            }
            std::thread::sleep(config.election_timeout / 2);
        }
    }

    /// This also reveals a quorum of members that this machine cannot reach, or has never heard of.
    fn has_leader(&self) -> bool {
        self.peers.iter().any(|peer| matches!(peer.answer, Answer::Member { has_leader: true, .. }))
    }

    fn has_majority(&self) -> bool {
        self.is_majority(Peer::is_running)
    }

    pub(in crate::cli::setup) fn is_majority(&self, counts: impl Fn(&Peer) -> bool) -> bool {
        let voters = || self.peers.iter().filter(|peer| peer.is_voter);
        2 * voters().filter(|peer| counts(peer)).count() > voters().count()
    }

    pub(in crate::cli::setup) fn highest_revision(&self) -> i64 {
        let revisions = self.peers.iter().map(|peer| match peer.answer {
            Answer::Member { revision, .. } | Answer::OtherCluster { revision, .. } => revision,
            Answer::Damaged { revision, .. } => revision,
            Answer::None | Answer::Unknown => 0,
        });
        revisions.max().unwrap_or(0)
    }

    /// True if the old cluster accepts writes, or could.
    pub(in crate::cli::setup) fn is_up(&self) -> bool {
        self.has_leader() || self.has_majority()
    }

    pub(in crate::cli::setup) fn running_names(&self) -> String {
        let running = self.peers.iter().filter(|peer| peer.is_running());
        running.map(|peer| peer.name.as_str()).collect::<Vec<_>>().join(", ")
    }

    pub(in crate::cli::setup) fn check_is_down(&self) -> anyhow::Result<()> {
        let is_certain = self.has_leader()
            || self.is_majority(|peer| matches!(peer.answer, Answer::Member { .. }));
        if self.is_up() && !is_certain {
            bail!(
                "cannot tell whether the cluster still has a quorum (running: {}), because not all members \
                 report their state. Nothing was changed. If they use TLS, add this member's \
                 --peer-cert-file, --peer-key-file and --peer-trusted-ca-file; otherwise stop them first",
                self.running_names()
            );
        }
        if self.is_up() {
            bail!(
                "the cluster still has a quorum (running: {}), so it needs no recovery. Nothing was changed. \
                 kvctl doctor says how to replace a member that has failed. To abandon that cluster \
                 anyway, stop its members first",
                self.running_names()
            );
        }
        Ok(())
    }

    /// Returns a machine that runs a cluster which was rebuilt from this one, with that cluster's ID.
    pub(in crate::cli::setup) fn successor(&self, own_revision: i64) -> Option<(&str, u64)> {
        self.peers.iter().find_map(|peer| match peer.answer {
            Answer::OtherCluster { id, revision, has_leader: true } if revision > own_revision => {
                Some((&*peer.name, id))
            }
            _ => None,
        })
    }
}

impl Peer {
    async fn ask(connector: Option<&Connector>, own: &Trace, member: &Member) -> Self {
        let urls = member.peer_urls.iter().filter_map(|url| Url::parse(url).ok());
        let answers = match connector {
            Some(connector) => {
                join_all(urls.map(|url| Answer::fetch(connector, url, own.cluster_id))).await
            }
            None if is_listening(member).await => vec![Answer::Unknown],
            None => Vec::new(),
        };
        Self {
            name: if member.name.is_empty() {
                format!("{:x}", member.id)
            } else {
                member.name.clone()
            },
            is_own: Some(member.id) == own.member_id,
            is_voter: !member.is_learner,
            answer: answers
                .into_iter()
                .find(|answer| *answer != Answer::None)
                .unwrap_or(Answer::None),
        }
    }

    pub(in crate::cli::setup) fn is_running(&self) -> bool {
        matches!(self.answer, Answer::Member { .. } | Answer::Unknown)
    }
}

impl Answer {
    async fn fetch(connector: &Connector, url: Url, cluster_id: Option<u64>) -> Self {
        let request = peer_request::fetch(connector, &url, Request::get(REPORT_PATH));
        match tokio::time::timeout(ANSWER_TIMEOUT, request).await {
            Ok(Ok(page)) if page.status() == DAMAGED_STATUS => {
                let header = page.headers().get(READABLE_REVISION_HEADER);
                let revision = header.and_then(|text| text.to_str().ok()?.parse().ok());
                let extent = damage_in(page.headers()).map(|damage| damage.readable);
                Self::Damaged { revision: revision.unwrap_or(0), extent }
            }
            Ok(Ok(page)) => Self::parse(&page, cluster_id).unwrap_or(Self::Unknown),
            // The TLS library gives its errors this kind.
            Ok(Err(error)) if io_error_kind(&error) == Some(io::ErrorKind::InvalidData) => {
                Self::Unknown
            }
            _ => Self::None,
        }
    }

    fn parse(page: &Response<Vec<u8>>, cluster_id: Option<u64>) -> Option<Self> {
        let report: serde_json::Value = serde_json::from_slice(page.body()).ok()?;
        let status =
            StatusResponse::decode(&*STANDARD.decode(report["status"].as_str()?).ok()?).ok()?;
        let header = status.header?;
        let revision = header.revision;
        let has_leader = status.leader != 0;
        Some(match header.cluster_id {
            // Without an ID to compare, a running cluster must not be dismissed as another one.
            id if cluster_id.is_none_or(|own| own == id) => {
                let last_entry =
                    serde_json::from_value(report["metrics"]["Ok"]["last_entry"].clone());
                let extent = last_entry.ok().map(|(term, index)| Extent { revision, term, index });
                Self::Member { revision, extent, has_leader }
            }
            id => Self::OtherCluster { id, revision, has_leader },
        })
    }
}

fn io_error_kind(error: &anyhow::Error) -> Option<io::ErrorKind> {
    error.root_cause().downcast_ref::<io::Error>().map(io::Error::kind)
}
