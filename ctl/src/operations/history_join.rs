//! Computes differences in kvctl when one response of one member cannot give them.
//!
//! A member scans its history once for each page of a difference, and refuses if it has a gap. The list of
//! changes needs one scan in all, and each of its pages may come from another member. If no member has some
//! of the changes, the store itself has both states until a compaction.

use std::collections::{BTreeMap, BTreeSet};

use proto::EncodedKeyValue;
use proto::kvdpb::{ChangesRequest, KeyDiff, KeyRange};

use super::history::{ChangePages, HistoryReader};
use super::pages::Pages;
use crate::arguments::moment::after_revision;
use crate::failure::Failure;
use crate::format::changes::Versions;
use crate::format::parse;
use crate::keys::Keys;
use crate::session::Session;

pub(super) type Differences = BTreeMap<Vec<u8>, KeyDiff>;

/// Returns the keys that differ between two revisions, except those that the history leaves out, which are
/// added to `left_out`. `None` if neither the history nor the store has that.
pub(super) async fn differences(
    reader: &mut HistoryReader<'_>,
    keys: &Keys,
    [from, to]: [i64; 2],
    left_out: &mut Vec<KeyRange>,
) -> Result<Option<Differences>, Failure> {
    let mut pages = ChangePages::new(ChangesRequest {
        key: keys.key.clone(),
        range_end: keys.range_end.clone(),
        after: Some(after_revision(from)),
        until: Some(after_revision(to)),
        with_values: true,
        ..ChangesRequest::default()
    });
    let mut found = Differences::new();
    while let Some(changes) = pages.next(reader).await?.filter(|_| pages.gaps.is_empty()) {
        for change in changes {
            let Versions { key, before, after } = Versions::of(&change)?;
            // Encoded again, because a part of a page would keep all of it in memory.
            let first =
                || KeyDiff { before: before.as_ref().map(EncodedKeyValue::new), after: None };
            found.entry(key).or_insert_with(first).after = after.as_ref().map(EncodedKeyValue::new);
        }
    }
    if !pages.gaps.is_empty() {
        found = match in_store(reader.session, keys, from, to).await {
            Err(failure) if failure.text().contains("has been compacted") => return Ok(None),
            result => result?,
        };
    }
    left_out.extend(pages.left_out);
    found.retain(|key, diff| *diff != KeyDiff::default() && !is_among(left_out, key));
    Ok(Some(found))
}

pub(super) fn is_among(ranges: &[KeyRange], key: &[u8]) -> bool {
    ranges.iter().any(|it| *it.key <= *key && (it.range_end == [0] || *key < *it.range_end))
}

async fn in_store(
    session: &mut Session,
    keys: &Keys,
    from: i64,
    to: i64,
) -> Result<Differences, Failure> {
    let (mut found, mut unchanged) = (Differences::new(), BTreeSet::new());
    let mut later = Pages::with_values(keys.clone()).at(to);
    while let Some(page) = later.next(session).await? {
        for kv in page.kvs.iter().map(parse) {
            let kv = kv?;
            if kv.mod_revision <= from {
                unchanged.insert(kv.key.to_vec());
            } else {
                found.entry(kv.key.to_vec()).or_default().after = Some(EncodedKeyValue::new(&kv));
            }
        }
    }
    let mut earlier = Pages::with_values(keys.clone()).at(from);
    while let Some(page) = earlier.next(session).await? {
        for kv in page.kvs.iter().map(parse) {
            let kv = kv?;
            if !unchanged.contains(&kv.key[..]) {
                found.entry(kv.key.to_vec()).or_default().before = Some(EncodedKeyValue::new(&kv));
            }
        }
    }
    Ok(found)
}
