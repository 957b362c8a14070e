//! Finds the damaged copies among the members' databases.
//!
//! A copy is damaged if it differs from those of a majority. The takeover goes on only if the remaining
//! copies all agree.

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

    let count = |id: &u64| differences.iter().filter(|pair| pair.contains(id)).count();
    let ids = || offers.iter().map(|offer| offer.member);
    let damaged: Vec<u64> = ids().filter(|id| 2 * count(id) > offers.len()).collect();

    let is_explained = |pair: &[u64; 2]| pair.iter().any(|id| damaged.contains(id));
    if differences.iter().all(is_explained) && 2 * damaged.len() < offers.len() {
        return Ok(damaged);
    }
    Err(Pending::NoMajority(ids().filter(|id| count(id) > 0).collect()))
}

pub fn compare(one: &Offer, other: &Offer) -> Comparison {
    match (&one.data, &other.data) {
        (Some(one), Some(other)) => one.compare(other),
        _ => Comparison::NothingShared,
    }
}
