//! What members exchange during a takeover, and the outcomes that it can lead to.

use base::text;
use etcd_data::{Error, Fingerprint, RaftState, Span};
use serde::{Deserialize, Serialize};
use store::cluster::{InitialMember, InitialMembers, Url};
use store::mvcc::Member;

use crate::config::Config;
use crate::raft::peer::pages::ListedMember;

/// The Raft state that etcd has left on one member. It is sent and stored as JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    pub stage: Stage,
    pub cluster: u64,
    pub member: u64,
    pub term: u64,
    /// Term and index of the last entry of its log.
    pub last: (u64, u64),
    /// The members as of that entry.
    pub members: Vec<ListedMember>,
    /// `None` in an offer of 1.1.0.
    #[serde(default)]
    pub data: Option<Fingerprint>,
    /// In the offer that has won: the members whose data differs from that of the majority.
    #[serde(default)]
    pub damaged: Vec<u64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Stage {
    /// etcd's files are in their place.
    #[default]
    Waiting,
    /// The member is about to replace them, so no other member may.
    Finishing,
    /// The data of the cluster is that of this log.
    Converted,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Decision {
    /// This member's log is the newest, and its data is not damaged.
    Convert(Conversion),
    /// Another member has converted its data.
    Follow(Offer),
}

#[derive(Debug, PartialEq, Eq)]
pub struct Conversion {
    /// No member has seen a higher term.
    pub term: u64,
    pub damaged: Vec<u64>,
    /// True if another member was found to have the same data.
    pub is_verified: bool,
}

/// The reason why there is no decision yet.
#[derive(Debug, PartialEq, Eq)]
pub enum Pending {
    /// These members still run etcd, or are voters that have made no offer.
    Missing(Vec<u64>),
    /// The offers lack hashes, which the next ones will have.
    Comparing,
    /// The data of these members differs, and it is unclear which of them are damaged.
    NoMajority(Vec<u64>),
    /// Only this member has the newest log, and it cannot be the source.
    NewestIsDamaged(u64),
    NewestIsLearner(u64),
    /// This member has the newest log, and has not converted it yet.
    Converting(u64),
}

impl Offer {
    pub fn new(state: &RaftState, config: &Config) -> Result<Self, Error> {
        let identity = state.identity;
        let mut members: Vec<ListedMember> = state.members.iter().map(listed).collect();
        if let Some(own) = members.iter_mut().find(|it| it.id == identity.member_id) {
            // etcd may have been killed before it had recorded its own name.
            if own.name.is_empty() {
                own.name.clone_from(&config.name);
            }
            own.is_learner &= !config.force_new_cluster;
        }
        // As in etcd, the option turns this member's data into a cluster of its own.
        if config.force_new_cluster {
            members.retain(|it| it.id == identity.member_id);
        }
        if members.is_empty() {
            let why = "this member has not received any data yet; let etcd catch up first, or remove the member";
            return Err(Error::Unusable(why.to_owned()));
        }
        Ok(Self {
            cluster: identity.cluster_id,
            member: identity.member_id,
            term: state.term,
            last: (state.last.term, state.last.index),
            members,
            ..Self::default()
        })
    }

    pub fn voters(&self) -> impl Iterator<Item = &ListedMember> {
        self.members.iter().filter(|member| !member.is_learner)
    }

    /// False for a learner, and for a member that its own log does not list.
    pub fn is_from_voter(&self) -> bool {
        self.voters().any(|voter| voter.id == self.member)
    }

    /// Returns a member's name and ID for messages.
    pub fn title(&self, id: u64) -> String {
        match self.members.iter().find(|it| it.id == id && !it.name.is_empty()) {
            Some(member) => format!("{} ({id:x})", text::printable(&member.name)),
            None => format!("member {id:x}"),
        }
    }

    pub fn initial_members(&self) -> Result<InitialMembers, Error> {
        let initial = |member: &ListedMember| {
            let urls = member.peer_urls.iter().map(|url| Url::parse(url));
            let peer_urls = urls.collect::<Result<_, _>>().map_err(|why| {
                let title = self.title(member.id);
                Error::Unusable(format!("a peer URL of {title} is invalid ({why}); correct it with etcdctl member update"))
            })?;
            Ok((member.id, InitialMember { name: member.name.clone(), peer_urls }))
        };
        Ok(InitialMembers {
            cluster_id: self.cluster,
            members: self.members.iter().map(initial).collect::<Result<_, Error>>()?,
            learners: self.members.iter().filter(|it| it.is_learner).map(|it| it.id).collect(),
        })
    }
}

pub fn listed(member: &Member) -> ListedMember {
    let Member { id, name, peer_urls, is_learner, .. } = member.clone();
    ListedMember { id, name, peer_urls, is_learner, client_urls: Vec::new() }
}

/// Returns the query of a request for an offer, such as `span=0-120&span=80-125`.
pub fn spans_to_query(spans: &[Span]) -> String {
    let pairs: Vec<_> = spans.iter().map(|it| format!("span={}-{}", it.first, it.last)).collect();
    pairs.join("&")
}

pub fn spans_of_query(query: &str) -> Vec<Span> {
    let parse = |pair: &str| {
        let (first, last) = pair.strip_prefix("span=")?.split_once('-')?;
        Some(Span { first: first.parse().ok()?, last: last.parse().ok()? })
    };
    query.split('&').filter_map(parse).collect()
}
