//! Damaged files: the scrub of a running member, and `--self-repair` at a start.

mod alone;
mod replacement;
mod scrub;

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use harness::{Cluster, ClusterOptions, EXIT_PERMANENT, Members, Target};
use proto::etcdserverpb::{PutRequest, RangeRequest};

use crate::monitor::{Webhook, get, kvctl};

const SELF_REPAIR: &str = "--self-repair";

fn start(members: usize, args: &[&str]) -> Cluster {
    let options = ClusterOptions { links: false, ..ClusterOptions::stable(Target::Kvd, members) };
    Cluster::start_with(args.iter().fold(options, |all, arg| all.arg(*arg))).unwrap()
}

/// Writes a key whose value repeats the key, so that [`damage`] finds it. Returns the revision.
async fn put(cluster: &Cluster, member: usize, key: &str, bytes: usize) -> i64 {
    let value = key.repeat(bytes / key.len());
    let request =
        PutRequest { key: key.to_owned().into(), value: value.into(), ..Default::default() };
    let put = async || cluster.client(member).await.ok()?.kv.put(request.clone()).await.ok();
    cluster.wait("a put succeeds", put).await.unwrap().into_inner().header.unwrap().revision
}

/// Returns all keys, as soon as the member serves linearizable reads.
async fn keys(cluster: &Cluster, member: usize) -> Vec<String> {
    let everything = || "\0".into();
    let request = RangeRequest { key: everything(), range_end: everything(), ..Default::default() };
    let range = async || cluster.client(member).await.ok()?.kv.range(request.clone()).await.ok();
    let pairs = cluster.wait("a read succeeds", range).await.unwrap().into_inner().kvs;
    pairs
        .iter()
        .map(|pair| String::from_utf8(pair.parse().unwrap().key.to_vec()).unwrap())
        .collect()
}

fn files_in(folder: &Path) -> Vec<PathBuf> {
    let mut files: Vec<PathBuf> = folder.read_dir().unwrap().map(|it| it.unwrap().path()).collect();
    files.sort();
    files
}

/// Returns the offset of a byte of a long value that repeats `pattern`, in a later sector than the value's
/// start, so that damage there spares the record before it.
///
/// A fixed distance from the start could end in the trailer of a WAL sector, whose last bytes can be
/// damaged without any loss.
pub(crate) fn offset_inside_value(content: &[u8], pattern: &[u8]) -> Option<usize> {
    const SECTOR_BYTES: usize = 512;
    let windows = content.windows(pattern.len()).take(2 << 20).enumerate();
    let mut matches = windows.filter(|(_, bytes)| *bytes == pattern).map(|(offset, _)| offset);
    let start = matches.next()?;
    let later = matches.find(|offset| *offset >= start + SECTOR_BYTES)?;
    Some(later + pattern.len() / 2)
}

/// Overwrites some bytes of the value of `key` in the first file of the folder that has it. Returns that file.
fn damage(folder: &Path, key: &str) -> PathBuf {
    let pattern = key.repeat(8);
    let find = |path: &Path| offset_inside_value(&fs::read(path).ok()?, pattern.as_bytes());
    let found = files_in(folder).into_iter().find_map(|path| Some((find(&path)?, path)));
    let (offset, path) = found.unwrap_or_else(|| panic!("{} lacks {key}", folder.display()));

    let file = fs::File::options().write(true).open(&path).unwrap();
    file.write_all_at(b"rot!", offset as u64).unwrap();
    file.sync_all().unwrap();
    path
}

fn damage_wal(cluster: &Cluster, member: usize, key: &str) -> PathBuf {
    damage(&cluster.node(member).member_dir().join("wal"), key)
}

/// Returns the checksums of the files of a member's WAL.
fn wal_checksums(cluster: &Cluster, member: usize) -> BTreeMap<PathBuf, u64> {
    let checksum = |path: &Path| {
        use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
        BuildHasherDefault::<DefaultHasher>::default().hash_one(fs::read(path).unwrap())
    };
    let files = files_in(&cluster.node(member).member_dir().join("wal"));
    files.into_iter().map(|path| (path.clone(), checksum(&path))).collect()
}

fn metric(cluster: &Cluster, member: usize, name: &str) -> u64 {
    let (_, page) = get(cluster, member, "/metrics", &[]);
    let value = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    value.unwrap_or_else(|| panic!("there is no {name}")).parse().unwrap()
}

async fn wait_for_log(cluster: &Cluster, member: usize, text: &str) {
    let has_text = async || cluster.node(member).log().contains(text).then_some(());
    cluster.wait(&format!("the log has {text:?}"), has_text).await.unwrap();
}

/// Returns the report of `kvctl doctor` as one line.
fn doctor(cluster: &Cluster) -> String {
    kvctl(cluster, "doctor").split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Starts a member that must refuse for good. Returns its log.
fn refusal(cluster: &mut Cluster, member: usize) -> String {
    cluster.spawn(member).unwrap();
    let status = cluster.wait_exit(member).unwrap();
    let log = cluster.node(member).log();
    assert_eq!(status.code(), Some(EXIT_PERMANENT), "{log}");
    log
}
