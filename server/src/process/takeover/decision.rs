//! The rule by which each member decides, from the offers of all, what to do.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use etcd_data::Comparison;

use super::comparison::{compare, damaged_members, voters_with_same_passwords};
use super::offer::{Conversion, Decision, Offer, Pending, Stage};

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
    use etcd_data::{Fingerprint, Span};

    use super::*;
    use crate::raft::peer::pages::ListedMember;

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
