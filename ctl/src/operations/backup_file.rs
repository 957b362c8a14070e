//! Reads keys from a snapshot file of kvd or of etcd, without a server.

use std::collections::BTreeMap;
use std::path::Path;

use bolt::{BoltImage, Item};
use prost::Message as _;
use proto::KeyValue;

use crate::failure::{Exit, Failure};
use crate::keys::Keys;

/// The bucket with all versions of all keys, in the order of their revisions.
const KEY_BUCKET: &[u8] = b"key";
/// Length of a revision in that bucket. A deletion has one more byte.
const REVISION_BYTES: usize = 17;

/// Returns the newest version of each of these keys that exists in the file.
pub(crate) fn read_keys(path: &Path, keys: &Keys) -> Result<BTreeMap<Vec<u8>, KeyValue>, Failure> {
    read(path, keys).map_err(|error| Failure::new(Exit::Error, error))
}

fn read(path: &Path, keys: &Keys) -> Result<BTreeMap<Vec<u8>, KeyValue>, bolt::Error> {
    let image = BoltImage::from_file(bolt::open_given(path)?, path)?;
    // A copy of etcd's database has no checksum.
    if image.has_sha() {
        image.verify_sha()?;
    }
    let (mut buckets, mut found) = (image.root()?, BTreeMap::new());
    while let Some(item) = buckets.next()? {
        let Item::Bucket { name: KEY_BUCKET, root } = item else { continue };
        let mut rows = image.rows(root)?;
        while let Some(Item::Row { key: revision, value }) = rows.next()? {
            let kv = KeyValue::decode(value)
                .map_err(|_| image.damaged(0, "a version is malformed".into()))?;
            if revision.len() > REVISION_BYTES {
                found.remove(&kv.key[..]);
            } else if keys.contains(&kv.key) {
                found.insert(kv.key.to_vec(), kv);
            }
        }
    }
    Ok(found)
}
