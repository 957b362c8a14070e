//! `analyze`: shows which prefixes use the most space.
//!
//! The versions of keys are counted oldest first, and are not kept in memory.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};
use std::hash::{BuildHasher, RandomState};
use std::ops::ControlFlow;
use std::path::PathBuf;

use base::text;
use clap::{Args, ValueHint};
use prost::Message;
use proto::KeyValue;
use serde::Serialize;
use store::Fatal;
use store::mvcc::{level_end, row_bytes};
use store::offline;
use store::snapshot::{Change, Checksum, Snapshot, Source};

use crate::failure::Failure;
use crate::format::{Format, columns, humanize_bytes};
use crate::member;
use crate::print::{self, Progress};

/// Shows the size of the data under each prefix, and the largest values
///
/// LIVE is the size of the current versions, HISTORY the size of what a compaction would remove.
/// Both are counted as in 'kvctl du': the bytes of keys and values, and 24 for each version. A file
/// is read in one pass, with some 20 bytes of memory for each key; for a data directory, the keys
/// themselves are in memory, too.
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  kvutl analyze backup.db
  kvutl analyze default.kvd --prefix /registry/ --depth 1 -w json")]
pub(crate) struct Analyze {
    /// Snapshot of kvd or etcd, or the data directory of a stopped kvd
    #[arg(value_name = "FILE|DIR", value_hint = ValueHint::AnyPath)]
    source: PathBuf,
    /// Count only keys with this prefix
    #[arg(long, value_name = "KEY", default_value = "", hide_default_value = true)]
    prefix: String,
    /// Number of levels below --prefix to count separately; a level ends with a slash
    #[arg(long, value_name = "LEVELS", default_value_t = 2, value_parser = text::parse_integer::<usize>)]
    depth: usize,
    /// Number of prefixes and of values to show, largest first
    #[arg(long, value_name = "COUNT", default_value_t = 20, value_parser = text::parse_integer::<usize>)]
    top: usize,
}

impl Analyze {
    pub(super) fn run(self, write_out: &str) -> Result<(), Failure> {
        let format = Format::parse(write_out)?.require_one_of(&[Format::Simple, Format::Json])?;
        let mut counter = PrefixCounter::new(self.prefix.as_bytes(), self.depth, self.top);
        let progress = Progress::of_unknown_length(format!("reading {}", self.source.display()));
        let counted = if self.source.is_dir() {
            let dir = member::open(&self.source)?;
            let log = member::log(&dir)?;
            count(&offline::state(&dir, &log)?.snapshot_source(), &mut counter)
        } else {
            Snapshot::open_given(&self.source, Checksum::VerifyIfThere)
                .and_then(|file| count(&file, &mut counter))
        };
        drop(progress);
        counted.map_err(|fatal| Failure::of_files(&fatal))?;
        let answer = AnalyzeAnswer::new(counter, self.top);
        print::data(&match format {
            Format::Json => {
                serde_json::to_string(&answer).expect("numbers and texts are always JSON") + "\n"
            }
            _ => answer.text(),
        })
    }
}

fn count(source: &impl Source, counter: &mut PrefixCounter) -> Result<(), Fatal> {
    let mut result = Ok(());
    source.changes(&mut |change| {
        result = add(&change, counter);
        match result {
            Ok(()) => ControlFlow::Continue(()),
            Err(_) => ControlFlow::Break(()),
        }
    })?;
    result
}

fn add(change: &Change<'_>, counter: &mut PrefixCounter) -> Result<(), Fatal> {
    let at = change.revision.main;
    let kv = KeyValue::decode(change.value)
        .map_err(|_| Fatal::Engine(format!("revision {at} holds no key and value")))?;
    counter.add(at, &kv.key, (!change.tombstone).then_some(kv.value.len()));
    Ok(())
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct AnalyzeAnswer {
    revision: i64,
    #[serde(flatten)]
    total: PrefixCounts,
    prefixes: Vec<PrefixCounts>,
    largest_values: Vec<LargeValue>,
}

impl AnalyzeAnswer {
    fn new(counter: PrefixCounter, top: usize) -> Self {
        let (revision, mut prefixes, largest_values) = counter.into_parts();
        let mut total = PrefixCounts::default();
        prefixes.iter().for_each(|group| total.add(group));
        prefixes.sort_by(|one, other| {
            let bytes = |group: &PrefixCounts| group.live_bytes + group.history_bytes;
            bytes(other).cmp(&bytes(one)).then_with(|| one.prefix.cmp(&other.prefix))
        });
        prefixes.truncate(top);
        Self { revision, total, prefixes, largest_values }
    }

    fn text(&self) -> String {
        let row = |name: &str, group: &PrefixCounts| {
            let bytes = [group.live_bytes, group.history_bytes, group.largest_value_bytes];
            let [live, history, largest] = bytes.map(humanize_bytes);
            let (keys, versions) = (group.keys.to_string(), group.versions.to_string());
            vec![text::printable(name), keys, versions, live, history, largest]
        };
        let mut rows: Vec<_> =
            self.prefixes.iter().map(|group| row(&group.prefix, group)).collect();
        rows.push(row(&format!("all, at revision {}", self.revision), &self.total));
        let titles = ["PREFIX", "KEYS", "VERSIONS", "LIVE", "HISTORY", "LARGEST VALUE"];
        let mut text = columns(&titles, &rows);
        if !self.largest_values.is_empty() {
            let row = |it: &LargeValue| {
                vec![
                    text::printable(&it.key),
                    it.revision.to_string(),
                    humanize_bytes(it.value_bytes),
                ]
            };
            let rows: Vec<_> = self.largest_values.iter().map(row).collect();
            text += "\n";
            text += &columns(&["LARGEST VALUES", "REVISION", "SIZE"], &rows);
        }
        text
    }
}

/// Maximum number of prefixes that are counted separately. The keys of all others are counted
/// together.
const GROUPS_MAX: usize = 100_000;
const OTHERS: &str = "(others)";
const TOP_LEVEL: &str = "(top level)";

/// Counters of a prefix.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
struct PrefixCounts {
    #[serde(skip_serializing_if = "String::is_empty")]
    prefix: String,
    /// Number of live keys.
    keys: u64,
    /// Number of versions, old ones and deletions included.
    versions: u64,
    live_bytes: u64,
    history_bytes: u64,
    largest_value_bytes: u64,
}

impl PrefixCounts {
    fn add(&mut self, other: &Self) {
        self.keys += other.keys;
        self.versions += other.versions;
        self.live_bytes += other.live_bytes;
        self.history_bytes += other.history_bytes;
        self.largest_value_bytes = self.largest_value_bytes.max(other.largest_value_bytes);
    }
}

/// One of the largest values, which may be an old version.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "camelCase")]
struct LargeValue {
    value_bytes: u64,
    key: String,
    revision: i64,
}

/// The live version of a key.
struct LiveVersion {
    bytes: u64,
    group: u32,
}

struct PrefixCounter {
    prefix: Vec<u8>,
    depth: usize,
    top: usize,
    revision: i64,
    groups: Vec<PrefixCounts>,
    group_numbers: HashMap<Vec<u8>, u32>,
    /// Live versions by the hash of the key: collisions are not to be expected among a million
    /// keys.
    live: HashMap<u64, LiveVersion>,
    hasher: RandomState,
    largest: BTreeSet<Reverse<LargeValue>>,
}

impl PrefixCounter {
    fn new(prefix: &[u8], depth: usize, top: usize) -> Self {
        Self {
            prefix: prefix.to_vec(),
            depth,
            top,
            revision: 1,
            groups: Vec::new(),
            group_numbers: HashMap::new(),
            live: HashMap::new(),
            hasher: RandomState::new(),
            largest: BTreeSet::new(),
        }
    }

    /// Adds a version of a key: a value of this size, or a deletion.
    fn add(&mut self, revision: i64, key: &[u8], value_bytes: Option<usize>) {
        self.revision = revision;
        // Rows without a key are marks that etcd's tools have written.
        if key.is_empty() || !key.starts_with(&self.prefix) {
            return;
        }
        let hash = self.hasher.hash_one(key);
        if let Some(before) = self.live.remove(&hash) {
            let group = &mut self.groups[before.group as usize];
            group.keys -= 1;
            group.live_bytes -= before.bytes;
            group.history_bytes += before.bytes;
        }
        let number = self.group_of(key);
        let group = &mut self.groups[number as usize];
        group.versions += 1;
        let Some(value_bytes) = value_bytes else {
            group.history_bytes += row_bytes(key.len(), 0);
            return;
        };
        let bytes = row_bytes(key.len(), value_bytes);
        group.keys += 1;
        group.live_bytes += bytes;
        group.largest_value_bytes = group.largest_value_bytes.max(value_bytes as u64);
        self.live.insert(hash, LiveVersion { bytes, group: number });
        self.record_large_value(revision, key, value_bytes as u64);
    }

    fn record_large_value(&mut self, revision: i64, key: &[u8], value_bytes: u64) {
        let smallest = self.largest.last().map(|Reverse(large)| large.value_bytes);
        if self.largest.len() >= self.top && smallest.is_none_or(|smallest| value_bytes <= smallest)
        {
            return;
        }
        let key = String::from_utf8_lossy(key).into_owned();
        self.largest.insert(Reverse(LargeValue { value_bytes, key, revision }));
        if self.largest.len() > self.top {
            self.largest.pop_last();
        }
    }

    fn group_of(&mut self, key: &[u8]) -> u32 {
        let prefix = &key[..levels_end(key, self.prefix.len(), self.depth)];
        if let Some(number) = self.group_numbers.get(prefix) {
            return *number;
        }
        let (prefix, name) = match prefix {
            _ if self.groups.len() >= GROUPS_MAX => (&b"\0others"[..], OTHERS.into()),
            [] => (prefix, TOP_LEVEL.into()),
            _ => (prefix, String::from_utf8_lossy(prefix)),
        };
        if let Some(number) = self.group_numbers.get(prefix) {
            return *number;
        }
        let number = self.groups.len() as u32;
        self.groups.push(PrefixCounts { prefix: name.into_owned(), ..PrefixCounts::default() });
        self.group_numbers.insert(prefix.to_vec(), number);
        number
    }

    /// Returns the newest revision, the counters of the prefixes, and the largest values.
    fn into_parts(self) -> (i64, Vec<PrefixCounts>, Vec<LargeValue>) {
        let largest = self.largest.into_iter().map(|Reverse(large)| large).collect();
        (self.revision, self.groups, largest)
    }
}

/// Returns the end of the last of `depth` levels after `from`, or of the last one that there is.
fn levels_end(key: &[u8], from: usize, depth: usize) -> usize {
    let ends = std::iter::successors(Some(from), |start| level_end(key, *start));
    ends.take(depth + 1).last().unwrap_or(from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_levels_end_with_a_slash() {
        let prefix =
            |key: &str, from, depth| key[..levels_end(key.as_bytes(), from, depth)].to_owned();
        assert_eq!(prefix("/registry/pods/default/a", 0, 2), "/registry/pods/");
        assert_eq!(prefix("/registry/pods/default/a", 10, 1), "/registry/pods/");
        assert_eq!(prefix("app/x", 0, 2), "app/");
        assert_eq!((prefix("x", 0, 2), prefix("/x", 0, 2)), (String::new(), String::new()));
    }

    #[test]
    fn old_versions_count_as_history() {
        let mut counter = PrefixCounter::new(b"", 1, 2);
        counter.add(2, b"a/1", Some(100));
        counter.add(3, b"a/1", Some(10));
        counter.add(4, b"b/1", Some(50));
        counter.add(5, b"b/1", None);
        counter.add(6, b"c", Some(70));
        let (revision, groups, largest) = counter.into_parts();
        let group =
            |prefix: &str, keys, versions, live_bytes, history_bytes, largest| PrefixCounts {
                prefix: prefix.into(),
                keys,
                versions,
                live_bytes,
                history_bytes,
                largest_value_bytes: largest,
            };
        let expected = [
            group("a/", 1, 2, 37, 127, 100),
            group("b/", 0, 2, 0, 104, 50),
            group(TOP_LEVEL, 1, 1, 95, 0, 70),
        ];
        assert_eq!((revision, &groups[..]), (6, &expected[..]));
        let sizes: Vec<u64> = largest.iter().map(|large| large.value_bytes).collect();
        assert_eq!(sizes, [100, 70]);
    }
}
