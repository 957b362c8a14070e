//! What members exchange during a takeover, and the rule by which each decides what to do.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use base::text;
use etcd_data::{Error, RaftState};
use serde::{Deserialize, Serialize};
use store::cluster::{InitialMember, InitialMembers, Url};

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
    /// This member's log is the newest. No member has seen a term above `term`.
    Convert { term: u64 },
    /// Another member has converted its data.
    Follow(Offer),
}

/// The reason why there is no decision yet.
#[derive(Debug, PartialEq, Eq)]
pub enum Pending {
    /// These voters have made no offer.
    Missing(Vec<u64>),
    /// This member has the newest log, and has not converted it yet.
    Converting(u64),
}

impl Offer {
    pub fn new(state: RaftState, config: &Config) -> Result<Self, Error> {
        let RaftState { identity, term, last, members, .. } = state;
        // As in etcd, the option turns this member's data into a cluster of its own.
        let is_alone = config.force_new_cluster;
        let members = members.into_iter().filter(|it| !is_alone || it.id == identity.member);
        let members = members.map(|it| {
            let (id, is_learner) = (it.id, it.is_learner && !is_alone);
            // etcd may have been killed before it had recorded its own name.
            let (name, peer_urls) = match id == identity.member && it.name.is_empty() {
                true => (config.name.clone(), own_urls(config)),
                false => (it.name, it.peer_urls),
            };
            ListedMember { id, name, peer_urls, is_learner, client_urls: Vec::new() }
        });
        let (cluster, member, last) = (identity.cluster, identity.member, (last.term, last.index));
        let members: Vec<ListedMember> = members.collect();
        if members.is_empty() {
            let why = "this member has not received any data yet; let etcd catch up first, or remove the member";
            return Err(Error::Unusable(why.to_owned()));
        }
        Ok(Self { stage: Stage::Waiting, cluster, member, term, last, members })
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

fn own_urls(config: &Config) -> Vec<String> {
    let mut urls: Vec<_> = config.initial_advertise_peer_urls.iter().map(Url::to_string).collect();
    urls.sort();
    urls
}

/// Returns the newest offer of a voter, and of equal ones that of the lowest ID. Its members are those of
/// the cluster.
pub fn newest<'a>(own: &'a Offer, others: &'a BTreeMap<u64, Offer>) -> &'a Offer {
    let of_voters = others.values().chain([own]).filter(|offer| offer.is_from_voter());
    of_voters.max_by_key(|offer| (offer.last, Reverse(offer.member))).unwrap_or(own)
}

/// `others` has the offers by the members that have sent them.
pub fn decide(own: &Offer, others: &BTreeMap<u64, Offer>) -> Result<Decision, Pending> {
    let at = |stage| others.values().filter(move |it| it.stage == stage).max_by_key(|it| it.last);
    if let Some(winner) = at(Stage::Converted) {
        return Ok(Decision::Follow(winner.clone()));
    }
    let newest = newest(own, others);
    let voters = newest.voters().map(|voter| voter.id);
    let missing: Vec<u64> =
        voters.filter(|id| *id != own.member && !others.contains_key(id)).collect();
    if !missing.is_empty() {
        return Err(Pending::Missing(missing));
    }
    let winner = at(Stage::Finishing).unwrap_or(newest);
    if winner.member != own.member || !own.is_from_voter() {
        return Err(Pending::Converting(winner.member));
    }
    Ok(Decision::Convert { term: others.values().fold(own.term, |term, it| term.max(it.term)) })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `members` has a digit for each voter, and a letter for each learner: `d` is member 4.
    fn offer(member: u64, last: (u64, u64), members: &str) -> Offer {
        let listed = |code: u8| {
            let (id, is_learner) = (u64::from(code & 0xf), code.is_ascii_alphabetic());
            ListedMember { id, is_learner, ..ListedMember::default() }
        };
        let members = members.bytes().map(listed).collect();
        Offer { member, last, term: last.0, members, ..Offer::default() }
    }

    /// Returns what each member decides if it has the offers of all others.
    fn outcomes(offers: &[Offer]) -> String {
        let outcome = |own: &Offer| {
            let others = offers.iter().filter(|it| it.member != own.member);
            match decide(own, &others.map(|it| (it.member, it.clone())).collect()) {
                Ok(Decision::Convert { term }) => format!("convert@{term}"),
                Ok(Decision::Follow(winner)) => format!("follow:{}", winner.member),
                Err(Pending::Converting(member)) => format!("wait:{member}"),
                Err(Pending::Missing(members)) => format!("{members:?}"),
            }
        };
        offers.iter().map(outcome).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn the_newest_log_of_all_voters_wins() {
        let three =
            |lasts: [(u64, u64); 3]| [1, 2, 3].map(|id| offer(id, lasts[id as usize - 1], "123"));
        assert_eq!(outcomes(&three([(2, 8), (2, 9), (2, 9)])), "wait:2 convert@2 wait:2");
        assert_eq!(outcomes(&three([(2, 20), (2, 9), (3, 10)])), "wait:3 wait:3 convert@3");
        assert_eq!(outcomes(&three([(2, 9); 3])[..2]), "[3] [3]", "a majority is not enough");
        let mut offers = three([(2, 9); 3]);
        offers[2].term = 40;
        assert_eq!(outcomes(&offers), "convert@40 wait:1 wait:1", "a lonely candidate");
        offers[1].stage = Stage::Finishing;
        assert!(outcomes(&offers).starts_with("wait:2 "));
        offers[1].stage = Stage::Converted;
        assert!(outcomes(&offers[..2]).starts_with("follow:2 "));
    }

    #[test]
    fn the_newest_log_determines_the_voters() {
        let added = [offer(1, (2, 5), "12"), offer(2, (2, 9), "123")];
        assert_eq!(outcomes(&added), "[3] [3]");
        let removed = [offer(1, (2, 5), "123"), offer(2, (2, 9), "12")];
        assert_eq!(outcomes(&removed), "wait:2 convert@2");
        assert_eq!(outcomes(&[offer(1, (2, 5), "1d")]), "convert@2", "a learner may come later");
        let learner_ahead = [offer(1, (2, 5), "1d"), offer(4, (2, 6), "1d")];
        assert_eq!(outcomes(&learner_ahead), "convert@2 wait:1");
        assert_eq!(outcomes(&learner_ahead[1..]), "[1]");
    }
}
