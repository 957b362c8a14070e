//! What members exchange during a takeover, and the rule by which each decides what to do.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use base::text;
use etcd_data::{Comparison, Error, Fingerprint, RaftState, Span};
use serde::{Deserialize, Serialize};
use store::cluster::{InitialMember, InitialMembers, Url};
use store::mvcc::Member;

use super::comparison::{compare, damaged_members, voters_with_same_passwords};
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
        if let Some(own) = members.iter_mut().find(|it| it.id == identity.member) {
            // etcd may have been killed before it had recorded its own name.
            if own.name.is_empty() {
                own.name.clone_from(&config.name);
            }
            own.is_learner &= !config.force_new_cluster;
        }
        // As in etcd, the option turns this member's data into a cluster of its own.
        if config.force_new_cluster {
            members.retain(|it| it.id == identity.member);
        }
        if members.is_empty() {
            let why = "this member has not received any data yet; let etcd catch up first, or remove the member";
            return Err(Error::Unusable(why.to_owned()));
        }
        Ok(Self {
            cluster: identity.cluster,
            member: identity.member,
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

/// Returns the newest offer of a voter, and of equal ones that of the lowest ID. Its members are those of
/// the cluster.
pub fn newest<'a>(own: &'a Offer, others: &'a BTreeMap<u64, Offer>) -> &'a Offer {
    let of_voters = others.values().chain([own]).filter(|offer| offer.is_from_voter());
    of_voters.max_by_key(|offer| (offer.last, Reverse(offer.member))).unwrap_or(own)
}

/// `others` has the offers by the members that have sent them. `blocking` are the members that may still
/// run etcd, whatever their role.
pub fn decide(
    own: &Offer,
    others: &BTreeMap<u64, Offer>,
    blocking: &BTreeSet<u64>,
) -> Result<Decision, Pending> {
    let at = |stage| others.values().filter(move |it| it.stage == stage).max_by_key(|it| it.last);
    if let Some(winner) = at(Stage::Converted) {
        return Ok(Decision::Follow(winner.clone()));
    }

    let newest = newest(own, others);
    let voters = newest.voters().map(|voter| voter.id);
    let mut missing = blocking.clone();
    missing.extend(voters.filter(|id| *id != own.member && !others.contains_key(id)));
    if !missing.is_empty() {
        return Err(Pending::Missing(missing.into_iter().collect()));
    }
    if let Some(finishing) = at(Stage::Finishing) {
        return Err(Pending::Converting(finishing.member));
    }

    let mut offers: Vec<&Offer> = others.values().chain([own]).collect();
    offers.sort_by_key(|offer| offer.member);
    if let Some(ahead) = offers.iter().find(|offer| offer.last > newest.last) {
        return Err(Pending::NewestIsLearner(ahead.member));
    }

    let damaged = damaged_members(&offers)?;
    let may_win = |offer: &&&Offer| {
        offer.last == newest.last && offer.is_from_voter() && !damaged.contains(&offer.member)
    };
    let rank =
        |offer: &&&Offer| (voters_with_same_passwords(offer, &offers), Reverse(offer.member));
    let winner = offers
        .iter()
        .filter(may_win)
        .max_by_key(rank)
        .ok_or(Pending::NewestIsDamaged(newest.member))?;
    if winner.member != own.member {
        return Err(Pending::Converting(winner.member));
    }

    let term = others.values().fold(own.term, |term, it| term.max(it.term));
    let is_verified = others.values().any(|other| compare(own, other) == Comparison::Equal);
    Ok(Decision::Convert(Conversion { term, damaged, is_verified }))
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
            let others = others.map(|it| (it.member, it.clone())).collect();
            match decide(own, &others, &BTreeSet::new()) {
                Ok(Decision::Convert(Conversion { term, .. })) => format!("convert@{term}"),
                Ok(Decision::Follow(winner)) => format!("follow:{}", winner.member),
                Err(Pending::Converting(member)) => format!("wait:{member}"),
                Err(Pending::Missing(members)) => format!("{members:?}"),
                Err(other) => format!("{other:?}"),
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
        assert_eq!(outcomes(&learner_ahead), "NewestIsLearner(4) NewestIsLearner(4)");
        assert_eq!(outcomes(&learner_ahead[1..]), "[1]");
    }

    #[test]
    fn any_member_that_runs_etcd_blocks_the_conversion() {
        let decision = decide(&offer(1, (2, 5), "1d"), &BTreeMap::new(), &[4].into());
        assert_eq!(decision, Err(Pending::Missing(vec![4])));
    }

    /// Returns the outcome at the first member. `copies` has a letter for each member's data, which is a
    /// capital if its log is longer, and `?` if it cannot be compared.
    fn outcome_of_copies(copies: &str, members: &str) -> String {
        let with_copy = |(copy, id): (u8, u64)| {
            let hashes = vec![(Span::default(), u64::from(copy.to_ascii_lowercase()))];
            let data = (copy != b'?').then(|| Fingerprint { hashes, ..Fingerprint::default() });
            let last = (2, 5 + u64::from(copy.is_ascii_uppercase()));
            Offer { data, ..offer(id, last, members) }
        };
        let offers: Vec<Offer> = copies.bytes().zip(1..).map(with_copy).collect();
        outcomes(&offers).replace(", ", ",").split(' ').next().unwrap().to_owned()
    }

    #[test]
    fn a_damaged_copy_never_wins() {
        for (copies, expected) in [
            ("aab", "convert@2"),
            ("baa", "wait:2"),
            ("BaA", "wait:3"),
            ("bcaaa", "wait:3"),
            ("bbaaa", "wait:3"),
            ("aa?", "convert@2"),
            ("Baa", "NewestIsDamaged(1)"),
            ("ab", "NoMajority([1,2])"),
            ("ab?", "NoMajority([1,2])"),
            ("abc", "NoMajority([1,2,3])"),
            ("aabb", "NoMajority([1,2,3,4])"),
        ] {
            assert_eq!(outcome_of_copies(copies, &"12345"[..copies.len()]), expected, "{copies}");
        }
    }

    #[test]
    fn the_passwords_of_the_majority_are_preferred() {
        let outcome = |hashes: [u32; 3]| {
            outcomes(&[1, 2, 3].map(|id| {
                let data = Fingerprint {
                    hashes: vec![(Span::default(), 0)],
                    password_hash: hashes[id as usize - 1],
                    ..Fingerprint::default()
                };
                Offer { data: Some(data), ..offer(id, (2, 5), "123") }
            }))
        };
        assert_eq!(outcome([9, 7, 7]), "wait:2 convert@2 wait:2");
        assert_eq!(outcome([7, 8, 9]), "convert@2 wait:1 wait:1", "each has its own salts");
    }

    #[test]
    fn a_learner_is_compared_but_has_no_say() {
        assert_eq!(outcome_of_copies("xy", "1b"), "NoMajority([1,2])");
        assert_eq!(outcome_of_copies("xyx", "12c"), "NoMajority([1,2,3])");
        assert_eq!(outcome_of_copies("xyyx", "123d"), "wait:2");
    }

    #[test]
    fn an_offer_of_the_previous_release_is_understood() {
        let json = r#"{"stage":"waiting","cluster":0,"member":1,"term":2,"last":[2,5],"members":[{"id":1}]}"#;
        assert_eq!(serde_json::from_str::<Offer>(json).unwrap(), offer(1, (2, 5), "1"));
    }
}
