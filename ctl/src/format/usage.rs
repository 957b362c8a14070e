//! Formats sums over prefixes as tables and as JSON. etcdctl has no such output.

use std::cmp::Reverse;

use proto::kvdpb::{PrefixUsage, PrefixesResponse};
use serde::Serialize;

use super::{columns, key_in_json, printable};
use crate::failure::{Exit, Failure, header};
use crate::go;

/// Data that is available for each prefix.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum UsageDetail {
    /// The number of keys.
    Keys,
    /// The number of keys, and their sizes.
    Sizes,
    /// The number of keys, their sizes, and the writes. `per_second` converts a number of writes to
    /// a rate.
    Rates { per_second: Option<f64> },
}

#[derive(Debug)]
pub(crate) struct Usage {
    detail: UsageDetail,
    member_id: u64,
    revision: i64,
    total: PrefixUsage,
    /// Prefixes with their full names, each before those below it.
    prefixes: Vec<PrefixUsage>,
    pub(crate) omitted: u64,
}

impl Usage {
    pub(crate) fn new(
        prefix: &[u8],
        response: PrefixesResponse,
        detail: UsageDetail,
    ) -> Result<Self, Failure> {
        let header = header(response.header.as_ref())?;
        let (member_id, revision) = (header.member_id, header.revision);
        let whole = |usage: PrefixUsage| {
            let name = [prefix, &usage.name].concat();
            PrefixUsage { name, ..usage }
        };
        let total = whole(response.total.unwrap_or_default());
        let prefixes = response.prefixes.into_iter().map(whole).collect();
        Ok(Self { detail, member_id, revision, total, prefixes, omitted: response.omitted })
    }

    pub(crate) fn revision(&self) -> i64 {
        self.revision
    }

    /// Formats the prefixes by size, the largest first and each followed by those below it, and the
    /// total.
    pub(crate) fn by_size(&self, json: bool) -> Result<String, Failure> {
        let prefixes = sorted_by_size(&self.prefixes);
        if json {
            return self.json(&prefixes);
        }
        let header: &[&str] = match self.detail {
            UsageDetail::Keys => &["KEYS", "SHARE", "PREFIX"],
            _ => &["SIZE", "HISTORY", "KEYS", "SHARE", "PREFIX"],
        };
        let cells = |usage: &PrefixUsage, name| {
            let keys = [usage.keys.to_string(), share(usage, &self.total), name];
            match self.detail {
                UsageDetail::Keys => keys.to_vec(),
                _ => [&sizes(usage)[..], &keys].concat(),
            }
        };
        let mut rows: Vec<_> =
            prefixes.iter().map(|usage| cells(usage, printable(&usage.name))).collect();
        rows.push(cells(&self.total, "total".to_owned()));
        Ok(table(header, rows))
    }

    /// Formats the total, and below it the prefixes by writes, the most first. Only the lowest
    /// levels are listed, since a higher level would count the same writes again.
    pub(crate) fn by_writes(&self, json: bool) -> Result<String, Failure> {
        let next = self.prefixes.iter().skip(1).map(Some).chain([None]);
        let with_next = self.prefixes.iter().zip(next);
        let lowest =
            with_next.filter(|(usage, next)| next.is_none_or(|it| it.depth <= usage.depth));
        let mut prefixes: Vec<_> = lowest.map(|(usage, _)| usage).collect();
        prefixes.sort_by_key(|usage| Reverse((usage.writes, bytes(usage))));
        if json {
            return self.json(&prefixes);
        }
        let cells = |usage: &PrefixUsage, name| {
            let (writes, bytes) = match self.rates(usage) {
                Some((writes, bytes)) => (format!("{writes:.1}"), go::humanize_bytes(bytes as u64)),
                None => ("-".to_owned(), "-".to_owned()),
            };
            [&[writes, bytes][..], &sizes(usage), &[usage.keys.to_string(), name]].concat()
        };
        let mut rows = vec![cells(&self.total, "total".to_owned())];
        rows.extend(prefixes.iter().map(|usage| cells(usage, printable(&usage.name))));
        Ok(table(&["WRITES/S", "BYTES/S", "SIZE", "HISTORY", "KEYS", "PREFIX"], rows))
    }

    /// Returns writes and written bytes per second.
    fn rates(&self, of: &PrefixUsage) -> Option<(f64, f64)> {
        let UsageDetail::Rates { per_second } = self.detail else { return None };
        let per_second = per_second?;
        Some((of.writes as f64 * per_second, of.written_bytes as f64 * per_second))
    }

    fn json(&self, prefixes: &[&PrefixUsage]) -> Result<String, Failure> {
        let row = |usage: &PrefixUsage| {
            let rates = self.rates(usage);
            let has_sizes = self.detail != UsageDetail::Keys;
            Row {
                prefix: key_in_json(&usage.name),
                keys: usage.keys,
                bytes: has_sizes.then_some(usage.live_bytes),
                history_bytes: has_sizes.then_some(usage.history_bytes),
                writes_per_second: rates.map(|(writes, _)| writes),
                written_bytes_per_second: rates.map(|(_, bytes)| bytes),
            }
        };
        let report = Report {
            member_id: self.member_id,
            revision: self.revision,
            total: row(&self.total),
            prefixes: prefixes.iter().map(|usage| row(usage)).collect(),
            omitted: self.omitted,
        };
        let json = serde_json::to_string(&report);
        let json =
            json.map_err(|error| Failure::new(Exit::Error, format!("cannot write json: {error}")))?;
        Ok(json + "\n")
    }
}

#[derive(Serialize)]
struct Report {
    member_id: u64,
    revision: i64,
    total: Row,
    prefixes: Vec<Row>,
    omitted: u64,
}

#[derive(Serialize)]
struct Row {
    prefix: String,
    keys: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    history_bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    writes_per_second: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    written_bytes_per_second: Option<f64>,
}

fn bytes(usage: &PrefixUsage) -> u64 {
    usage.live_bytes + usage.history_bytes
}

fn sizes(usage: &PrefixUsage) -> [String; 2] {
    [usage.live_bytes, usage.history_bytes].map(go::humanize_bytes)
}

/// Share of the total size, or of the total number of keys if the size is not known.
fn share(usage: &PrefixUsage, total: &PrefixUsage) -> String {
    let (part, all) = match bytes(total) {
        0 => (usage.keys, total.keys),
        all => (bytes(usage), all),
    };
    format!("{:.1}%", 100.0 * part as f64 / all.max(1) as f64)
}

/// Sorts prefixes by size, the largest first, each followed by those below it.
fn sorted_by_size(prefixes: &[PrefixUsage]) -> Vec<&PrefixUsage> {
    let Some(first) = prefixes.first() else { return Vec::new() };
    let mut groups: Vec<_> = prefixes.chunk_by(|_, next| next.depth > first.depth).collect();
    groups.sort_by_key(|group| Reverse((bytes(&group[0]), group[0].keys)));
    groups
        .into_iter()
        .flat_map(|group| [vec![&group[0]], sorted_by_size(&group[1..])].concat())
        .collect()
}

/// Formats columns of numbers, followed by a column of names.
fn table(header: &[&str], rows: Vec<Vec<String>>) -> String {
    let titles = header.iter().map(|title| (*title).to_owned()).collect();
    let rows: Vec<_> = [titles].into_iter().chain(rows).collect();
    columns(&rows, |column| column + 1 < header.len()).join("\n") + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::etcdserverpb::ResponseHeader;

    fn usage(detail: UsageDetail) -> Usage {
        let of = |name: &str, depth, keys, live_bytes, writes| PrefixUsage {
            name: name.into(),
            depth,
            keys,
            live_bytes,
            history_bytes: live_bytes / 10,
            writes,
            written_bytes: writes * 100,
        };
        let header = ResponseHeader { member_id: 7, revision: 9, ..Default::default() };
        let response = PrefixesResponse {
            header: Some(header),
            total: Some(of("", 0, 8, 4000, 30)),
            prefixes: vec![
                of("a/", 1, 3, 1000, 10),
                of("a/x", 2, 1, 300, 0),
                of("a/y", 2, 1, 700, 10),
                of("b\n/", 1, 5, 3000, 20),
            ],
            ..PrefixesResponse::default()
        };
        Usage::new(b"/r/", response, detail).unwrap()
    }

    #[test]
    fn the_largest_prefixes_come_first() {
        let table = "  SIZE  HISTORY  KEYS   SHARE  PREFIX
3.0 kB    300 B     5   75.0%  /r/b\\x0a/
1.0 kB    100 B     3   25.0%  /r/a/
 700 B     70 B     1   17.5%  /r/a/y
 300 B     30 B     1    7.5%  /r/a/x
4.0 kB    400 B     8  100.0%  total
";
        assert_eq!(usage(UsageDetail::Sizes).by_size(false).unwrap(), table);
    }

    #[test]
    fn write_rates_are_printed_for_the_lowest_levels() {
        let table = "WRITES/S  BYTES/S    SIZE  HISTORY  KEYS  PREFIX
    15.0   1.5 kB  4.0 kB    400 B     8  total
    10.0   1.0 kB  3.0 kB    300 B     5  /r/b\\x0a/
     5.0    500 B   700 B     70 B     1  /r/a/y
     0.0      0 B   300 B     30 B     1  /r/a/x
";
        let detail = UsageDetail::Rates { per_second: Some(0.5) };
        assert_eq!(usage(detail).by_writes(false).unwrap(), table);
        let unknown = usage(UsageDetail::Rates { per_second: None }).by_writes(false).unwrap();
        assert!(unknown.contains("\n       -        -  4.0 kB "), "{unknown}");
    }

    #[test]
    fn json_omits_unknown_values() {
        let json = usage(UsageDetail::Keys).by_size(true).unwrap();
        let start = r#"{"member_id":7,"revision":9,"total":{"prefix":"/r/","keys":8},"prefixes":["#;
        assert!(json.starts_with(start), "{json}");
    }
}
