//! Rows of keys, values and names of any length: no row in sled is longer than its limit.

use bytes::Bytes;
use proto::authpb::{Role, User};

use crate::Revision;
use crate::engine::{Engine, MemoryEngine, WriteBatch};
use crate::mvcc::auth;
use crate::mvcc::index::slot::{Generation, Record};
use crate::mvcc::persist::backlog::RemovalBacklog;
use crate::mvcc::persist::meta::{Member, Meta};
use crate::mvcc::persist::{rows, version_batch};
use crate::mvcc::tables::leases::{self, Lease};

/// Three pieces and a bit: longer data only changes the number of rows.
const LENGTHS: std::ops::RangeInclusive<usize> = 0..=3 * rows::PIECE_BYTES + 50;
const NUMBERS: [i64; 3] = [0, 1, i64::MAX - 1];
const LAST: Revision = Revision { main: i64::MAX - 1, sub: (1 << 29) };

/// Length of the longest row that `write` makes for any length of data. A batch refuses rows beyond
/// the engine's limit.
fn longest(write: impl Fn(&mut WriteBatch, usize)) -> usize {
    let longest = LENGTHS.map(|length| {
        let mut batch = WriteBatch::default();
        write(&mut batch, length);
        let lengths = batch.into_rows().map(|(key, row)| key.len() + row.len());
        lengths.max().unwrap_or(0)
    });
    longest.max().unwrap()
}

#[test]
fn rows_of_every_kind_stay_below_the_limit() {
    for number in NUMBERS {
        let generation = Generation { created: number, version: number };
        for lease in [0, -1] {
            let put = |batch: &mut WriteBatch, key: usize, value: usize| {
                let kv = rows::encode(&vec![7; key], generation, LAST.main, &vec![7; value], lease);
                let mut versions = version_batch::VersionBatch::default();
                versions.put(LAST, false, &kv);
                *batch = versions.take();
            };
            let of_keys = longest(|batch, length| put(batch, length, 1));
            let of_values = longest(|batch, length| put(batch, 1, length));
            assert!(of_keys > 900 && of_values > 900, "{of_keys} and {of_values}");
        }
        let lease = Lease { id: -1, ttl: number, remaining: -1 };
        longest(|batch, _| {
            leases::put_row(batch, lease.id, Some(lease));
        });
    }
    longest(|batch, length| {
        let name = vec![b'n'; length];
        let user = User { name: name.clone(), roles: vec!["r".repeat(length)], ..User::default() };
        let role = Role { name, ..Role::default() };
        auth::put_rows(batch, &auth::Auth::of(true, u64::MAX, vec![user], vec![role]));
    });
    longest(|batch, length| meta(length).put_rows(batch));
    longest(|batch, length| {
        let mut backlog = RemovalBacklog::default();
        let record = |n| Record::put(Revision::new(i64::MAX - 1 - n, LAST.sub), 1, true);
        backlog.extend((0..length as i64).map(record));
        backlog.put_list(batch);
    });
}

/// A meta row with a member and a table whose texts have this length.
fn meta(length: usize) -> Meta {
    let url = "u".repeat(length);
    let member = Member { name: url.clone(), peer_urls: vec![url], ..Member::default() };
    let table = [(Bytes::from(vec![1; length]), Bytes::from(vec![2; length]))];
    let tables = [("alarm".to_owned(), table.into())];
    Meta { members: vec![member], tables: tables.into(), ..Meta::default() }
}

#[test]
fn a_meta_row_of_any_length_is_read_back() {
    let engine = MemoryEngine::new();
    assert_eq!(Meta::read(&engine).unwrap(), None);
    for length in [0, 100, 230, 240, 250, 5000, 300, 10] {
        let meta = meta(length);
        let mut batch = WriteBatch::default();
        meta.put_rows(&mut batch);
        engine.apply(batch).unwrap();
        assert_eq!(Meta::read(&engine).unwrap(), Some(meta));
    }
}
