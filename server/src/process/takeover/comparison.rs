//! Finds the damaged copies among the members' databases.
//!
//! A copy is damaged if it differs from those of a majority of the voters, and from at least two. Learners
//! have no say, because a new one has the leader's data, including any damage. The takeover goes on only if
//! the remaining copies all agree.

use etcd_data::Comparison;

use super::offer::{Offer, Pending};

/// Returns the IDs of the members with a damaged copy.
pub fn damaged_members(offers: &[&Offer]) -> Result<Vec<u64>, Pending> {
    let mut differences = Vec::new();
    for (position, one) in offers.iter().enumerate() {
        for other in &offers[position + 1..] {
            match compare(one, other) {
                Comparison::Different => differences.push([one.member, other.member]),
                Comparison::HashMissing => return Err(Pending::Comparing),
                Comparison::Equal | Comparison::NothingShared => {}
            }
        }
    }

    let ids = || offers.iter().map(|offer| offer.member);
    let voters: Vec<u64> =
        offers.iter().filter(|offer| offer.is_from_voter()).map(|offer| offer.member).collect();
    let majority = voters.len() / 2 + 1;

    let differ =
        |one, other| differences.contains(&[one, other]) || differences.contains(&[other, one]);
    let opponents = |id: u64| voters.iter().filter(|voter| differ(id, **voter)).count();
    let damaged: Vec<u64> = ids().filter(|id| opponents(*id) >= majority.max(2)).collect();

    let sound_voters = voters.iter().filter(|id| !damaged.contains(id)).count();
    let is_explained = |pair: &[u64; 2]| pair.iter().any(|id| damaged.contains(id));
    if differences.iter().all(is_explained) && sound_voters >= majority {
        return Ok(damaged);
    }
    let involved = ids().filter(|id| differences.as_flattened().contains(id));
    Err(Pending::NoMajority(involved.collect()))
}

/// Different passwords prove no damage, because each member of etcd 3.4 salts them itself. So this number
/// only decides between members with equal logs.
pub fn voters_with_same_passwords(offer: &Offer, offers: &[&Offer]) -> usize {
    let passwords = |offer: &Offer| offer.data.as_ref().map(|data| data.password_hash);
    offers.iter().filter(|it| it.is_from_voter() && passwords(it) == passwords(offer)).count()
}

pub fn compare(one: &Offer, other: &Offer) -> Comparison {
    match (&one.data, &other.data) {
        (Some(one), Some(other)) => one.compare(other),
        _ => Comparison::NothingShared,
    }
}
