//! Compares two revisions in the store itself, which has both until a compaction, even if the history does not.

use std::collections::{BTreeMap, BTreeSet};

use proto::EncodedKeyValue;
use proto::kvdpb::KeyDiff;

use super::pages::Pages;
use crate::failure::Failure;
use crate::format::parse;
use crate::keys::Keys;
use crate::session::Session;

pub(super) type Differences = BTreeMap<Vec<u8>, KeyDiff>;

pub(super) async fn in_store(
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
