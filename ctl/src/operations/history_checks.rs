//! Looks at the history for the advice of `doctor` and `member replace`. A member that does not answer, or
//! a missing permission, only means less advice.

use std::collections::BTreeMap;

use proto::kvdpb::{ChangesRequest, ChangesResponse, Gap};

use crate::format::changes::Versions;
use crate::format::printable;
use crate::options::Options;
use crate::print;
use crate::session::{CallKind, Session};

/// Number of the newest changes that are counted.
const SAMPLE_CHANGES: u64 = 2000;
/// Slashes up to which keys are grouped, as in `/registry/pods/`.
const PREFIX_SLASHES: usize = 3;

async fn page(session: &mut Session, request: &ChangesRequest) -> Option<ChangesResponse> {
    let call = session.call(CallKind::Read, |to| {
        let request = request.clone();
        async move { to.history().changes(request).await }
    });
    call.await.ok()
}

/// Returns the prefix whose keys and values take the most room in the newest changes.
pub(crate) async fn busiest_prefix(options: &Options) -> Option<String> {
    let request = ChangesRequest {
        key: vec![0],
        range_end: vec![0],
        newest_first: true,
        limit: SAMPLE_CHANGES,
        serializable: true,
        ..ChangesRequest::default()
    };
    let mut bytes = BTreeMap::<Vec<u8>, u64>::new();
    for change in page(&mut Session::open(options.clone()).await.ok()?, &request).await?.changes {
        let key = Versions::of(&change).ok()?.key;
        let slashes = key.iter().enumerate().filter(|(_, byte)| **byte == b'/');
        let end = slashes.take(PREFIX_SLASHES).last().map_or(0, |(at, _)| at + 1);
        let prefix = if end > 1 { &key[..end] } else { &key };
        *bytes.entry(prefix.to_vec()).or_default() += key.len() as u64 + change.value_bytes;
    }
    bytes.into_iter().max_by_key(|(_, bytes)| *bytes).map(|(prefix, _)| printable(&prefix))
}

/// Returns the ID of the session's member, the last revision, and the gaps of its history.
async fn gaps_of(session: &mut Session) -> Option<(u64, i64, Vec<Gap>)> {
    // Only the gaps are wanted, so it is a key that nothing has.
    let mut request = ChangesRequest { key: vec![0, 0], ..ChangesRequest::default() };
    let mut gaps = Vec::new();
    loop {
        let page = page(session, &request).await?;
        gaps.extend(page.gap);
        request.from = page.next;
        if page.next.is_none() {
            return page.header.map(|header| (header.member_id, header.revision, gaps));
        }
    }
}

/// A new member begins its history when it joins, so what only the old one has is lost.
pub(crate) async fn warn_of_last_copy(session: &mut Session, member_id: u64) {
    let mut all = Vec::from_iter(gaps_of(session).await);
    for mut other in session.open_others().await {
        all.extend(gaps_of(&mut other).await);
    }
    let (own, others): (Vec<_>, Vec<_>) = all.into_iter().partition(|(id, ..)| *id == member_id);
    let Some((_, revision, own)) = own.first() else { return };
    let others: Vec<Vec<Gap>> = others.into_iter().map(|(.., gaps)| gaps).collect();
    if let Some(Gap { first, last }) = only_in(own, &others, *revision) {
        print::kvctl_note(&format!(
            "warning: of the members that respond, only this one has the history between revisions {first} \
             and {last}; after the replacement, only a backup can undo those changes"
        ));
    }
}

/// Returns the first and the last revision that one history has, and all others lack.
fn only_in(own: &[Gap], others: &[Vec<Gap>], revision: i64) -> Option<Gap> {
    let lacks = |gaps: &[Gap], at: i64| gaps.iter().any(|gap| (gap.first..=gap.last).contains(&at));
    let edges = others.iter().flatten().flat_map(|gap| [gap.first, gap.last]);
    let edges =
        edges.chain(own.iter().flat_map(|gap| [gap.first - 1, gap.last + 1])).chain([2, revision]);
    let is_only = |at: &i64| !lacks(own, *at) && others.iter().all(|gaps| lacks(gaps, *at));
    let only: Vec<i64> = edges.filter(|at| (2..=revision).contains(at)).filter(is_only).collect();
    Some(Gap { first: *only.iter().min()?, last: *only.iter().max()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_is_the_last_if_all_others_lack_it() {
        let gap = |first, last| Gap { first, last };
        assert_eq!(only_in(&[], &[vec![gap(2, 9)], vec![]], 20), None);
        assert_eq!(only_in(&[], &[vec![gap(2, 9)], vec![gap(5, 12)]], 20), Some(gap(5, 9)));
        assert_eq!(only_in(&[gap(2, 6)], &[vec![gap(2, 9)]], 20), Some(gap(7, 9)));
        assert_eq!(only_in(&[gap(2, 9)], &[vec![gap(2, 9)]], 20), None);
        assert_eq!(only_in(&[], &[], 20), Some(gap(2, 20)));
    }
}
