//! Histories in Jepsen's EDN format for other checkers: one map for each invocation and each
//! completion of an operation.
//!
//! - `registers/KEY.edn`: one key as a register with `:read`, `:write` and `:cas`. For Knossos and
//!   other checkers of linearizability (model `cas-register`).
//! - `transactions.edn`: all keys, as transactions of `[:r key value]` and `[:w key value]`. For
//!   Elle (model `rw-register`). Keys that are ever deleted are left out, because Elle requires
//!   that every value is written once.
//!
//! Values are numbers: 1000 times the number of the write, plus the index of the operation in it. A
//! missing key has the value 0, and -1 is a value that no client wrote. A first operation writes
//! the state before the round.
//!
//! Elle finds stale reads in transactions only with the option `:linearizable-keys?`, which
//! `elle-cli` does not have.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use harness::history::check::Checker;
use harness::history::data::{
    FENCE, Key, Moment, Operation, Outcome, Read, Round, Value, Write, key_text,
};

use crate::export::assign_lanes;

/// An operation of a client, with its invocation and its completion.
pub(crate) struct Call {
    pub(crate) sent: Moment,
    pub(crate) ended: Option<Moment>,
    /// `ok`: it was applied. `fail`: it was not. `info`: unknown.
    pub(crate) completion: &'static str,
    /// Jepsen's `:f`.
    pub(crate) function: &'static str,
    pub(crate) invoked_value: String,
    pub(crate) completed_value: String,
}

/// Writes the files into `dir`, and returns their number.
///
/// # Errors
/// If they cannot be written.
pub fn save(dir: &Path, before: &Checker, round: &Round) -> Result<usize> {
    let history = History::new(before, round);
    let registers = dir.join("registers");
    fs::create_dir_all(&registers).with_context(|| format!("create {}", registers.display()))?;
    let mut files = vec![(dir.join("transactions.edn"), history.transactions())];
    for key in history.written.iter().filter(|key| **key != FENCE) {
        let name = key_text(*key).replace('/', "-") + ".edn";
        files.push((registers.join(name), history.register(*key)));
    }
    for (path, calls) in &files {
        fs::write(path, render(calls)).with_context(|| format!("write {}", path.display()))?;
    }
    Ok(files.len())
}

struct History<'a> {
    writes: Vec<&'a Write>,
    reads: Vec<&'a Read>,
    before: BTreeMap<Key, u64>,
    /// Keys that were written or deleted in this round.
    written: BTreeSet<Key>,
    deleted: BTreeSet<Key>,
    /// Value of each key by revision, to resolve guards.
    values: BTreeMap<(Key, i64), u64>,
    /// All values that were written, each with its key.
    written_values: HashSet<(Key, Value)>,
}

impl<'a> History<'a> {
    fn new(before: &'a Checker, round: &'a Round) -> Self {
        let entries = before.newest().range((0, FENCE));
        let mut history = Self {
            // Unanswered writes of earlier rounds may be applied in this one.
            writes: before.open().iter().chain(&round.writes).collect(),
            reads: round.reads.iter().filter(|read| read.is_linearizable).collect(),
            before: entries.iter().map(|(key, entry)| (*key, value_number(entry.value))).collect(),
            written: BTreeSet::new(),
            deleted: BTreeSet::new(),
            values: BTreeMap::new(),
            written_values: entries.iter().map(|(key, entry)| (*key, entry.value)).collect(),
        };
        for (key, entry) in &entries {
            history.values.insert((*key, entry.modified), value_number(entry.value));
        }
        for revision in &round.replayed {
            for (key, put) in
                revision.events.iter().filter_map(|event| Some((event.key, event.put?)))
            {
                history.values.insert((key, revision.number), value_number(put.value));
            }
        }
        for operation in history.writes.iter().flat_map(|write| &write.operations) {
            match *operation {
                Operation::Put { key, value } => {
                    history.written.insert(key);
                    history.written_values.insert((key, value));
                }
                Operation::Delete { first, last } => {
                    history.written.extend(first..=last);
                    history.deleted.extend(first..=last);
                }
            }
        }
        history
    }

    fn register(&self, key: Key) -> Vec<Call> {
        let writes = self.writes.iter().filter_map(|write| self.write_of(write, key));
        let covers_key = |read: &&&Read| (read.range.0..=read.range.1).contains(&key);
        let reads = self.reads.iter().filter(covers_key).map(|read| {
            let completed_value = self.found(read, key).unwrap_or_else(|| "0".to_owned());
            call_of_read(read, "read", "nil".to_owned(), completed_value)
        });
        let first = self.before.get(&key).copied().unwrap_or(0).to_string();
        with_initial_write("write", first, writes.chain(reads).collect())
    }

    /// Returns the value of a key in a read, or `None` if it was missing.
    fn found(&self, read: &Read, key: Key) -> Option<String> {
        let (_, entry) = read.found.iter().find(|(found, _)| *found == key)?;
        let is_known = self.written_values.contains(&(key, entry.value));
        Some(if is_known { value_number(entry.value).to_string() } else { "-1".to_owned() })
    }

    /// Returns the effect of a write on one key, if it has any.
    fn write_of(&self, write: &Write, key: Key) -> Option<Call> {
        let value = write.operations.iter().rev().find_map(|operation| match *operation {
            Operation::Put { key: put, value } if put == key => Some(value_number(value)),
            Operation::Delete { first, last } if (first..=last).contains(&key) => Some(0),
            _ => None,
        })?;
        // A guard on another key, or on a revision that was compacted, is left out.
        let old =
            write.guard.filter(|guard| guard.key == key).and_then(|guard| match guard.modified {
                0 => Some(0),
                modified => self.values.get(&(key, modified)).copied(),
            });
        Some(match old {
            Some(old) => call_of_write(write, "cas", format!("[{old} {value}]")),
            None => call_of_write(write, "write", value.to_string()),
        })
    }

    fn transactions(&self) -> Vec<Call> {
        let is_kept = |key: &Key| !self.deleted.contains(key);
        let kept: Vec<Key> = self.written.iter().copied().filter(is_kept).collect();
        let writes = self.writes.iter().filter_map(|write| {
            let put = |operation: &Operation| match *operation {
                Operation::Put { key, value } if is_kept(&key) => {
                    Some(format!("[:w {key} {}]", value_number(value)))
                }
                _ => None,
            };
            let puts: Vec<String> = write.operations.iter().filter_map(put).collect();
            (!puts.is_empty()).then(|| call_of_write(write, "txn", list(&puts)))
        });
        let reads = self.reads.iter().filter_map(|read| {
            let keys = kept.iter().filter(|key| (read.range.0..=read.range.1).contains(key));
            let (invoked_value, completed_value): (Vec<String>, Vec<String>) = keys
                .map(|key| {
                    let value = self.found(read, *key).unwrap_or_else(|| "nil".to_owned());
                    (format!("[:r {key} nil]"), format!("[:r {key} {value}]"))
                })
                .unzip();
            let (invoked_value, completed_value) = (!invoked_value.is_empty())
                .then(|| (list(&invoked_value), list(&completed_value)))?;
            Some(call_of_read(read, "txn", invoked_value, completed_value))
        });
        let initial = self.before.iter().filter(|(key, _)| is_kept(key));
        let first: Vec<String> =
            initial.map(|(key, value)| format!("[:w {key} {value}]")).collect();
        with_initial_write("txn", list(&first), writes.chain(reads).collect())
    }
}

fn value_number(value: Value) -> u64 {
    value.write * 1000 + u64::from(value.operation)
}

fn list(items: &[String]) -> String {
    format!("[{}]", items.join(" "))
}

fn call_of_write(write: &Write, function: &'static str, value: String) -> Call {
    let completion = match write.outcome {
        Outcome::Applied(_) => "ok",
        // A deletion that found no key was applied, too.
        Outcome::Nothing(_) if write.guard.is_none() => "ok",
        Outcome::Nothing(_) | Outcome::Refused => "fail",
        Outcome::Unknown => "info",
    };
    let (sent, ended) = (write.sent, write.ended);
    Call { sent, ended, completion, function, invoked_value: value.clone(), completed_value: value }
}

fn call_of_read(
    read: &Read,
    function: &'static str,
    invoked_value: String,
    completed_value: String,
) -> Call {
    Call {
        sent: read.sent,
        ended: Some(read.answered),
        completion: "ok",
        function,
        invoked_value,
        completed_value,
    }
}

/// Sorts the calls by invocation, after a first one that writes the state before the round.
fn with_initial_write(function: &'static str, value: String, mut calls: Vec<Call>) -> Vec<Call> {
    calls.sort_by_key(|call| call.sent);
    let (sent, ended) = (Moment(0), Some(Moment(0)));
    let first = Call {
        sent,
        ended,
        completion: "ok",
        function,
        invoked_value: value.clone(),
        completed_value: value,
    };
    [first].into_iter().chain(calls).collect()
}

/// Returns one line for each invocation and each completion, by time. The calls must be sorted by
/// invocation.
pub(crate) fn render(calls: &[Call]) -> String {
    let spans =
        calls.iter().map(|call| (call.sent, call.ended.filter(|_| call.completion != "info")));
    let mut events = Vec::new();
    for (call, process) in calls.iter().zip(assign_lanes(spans)) {
        let mut event = |time: Moment, kind: &str, value: &str| {
            let Call { function, .. } = call;
            let (process, time) = (format!(":process {process}"), time.0);
            let text =
                format!("{{{process}, :type :{kind}, :f :{function}, :value {value}, :time {time}");
            events.push((time, text));
        };
        event(call.sent, "invoke", &call.invoked_value);
        event(call.ended.unwrap_or(call.sent), call.completion, &call.completed_value);
    }
    events.sort_by_key(|(time, _)| *time);
    let mut text = String::new();
    for (index, (_, event)) in events.iter().enumerate() {
        let _ = writeln!(text, "{event}, :index {index}}}");
    }
    text
}

#[cfg(test)]
mod tests {
    use adya::{Opts, Valid, Workload};
    use harness::history::record;

    use super::*;

    /// Loads a history of a real etcd, which has no violation.
    fn recorded(name: &str) -> (Checker, Round) {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/histories");
        record::load(&dir.join(name).with_extension("jsonl")).unwrap()
    }

    /// Returns the verdict of `adya` on the transactions.
    fn is_strict_serializable((before, round): &(Checker, Round)) -> bool {
        let text = render(&History::new(before, round).transactions());
        let history = adya::History::from_edn(&text).unwrap();
        let models = vec!["strict-serializable".to_owned()];
        // All clients share one clock, so times give the order of the operations on a key.
        let options = Opts { models, linearizable_keys: true, ..Opts::default() };
        let report = adya::check(&history, Workload::RwRegister, &options);
        assert!(report.valid != Valid::Unknown, "{:?}", report.anomaly_types);
        report.valid == Valid::True
    }

    #[test]
    fn adya_accepts_histories_of_etcd() {
        for name in ["calm", "leader-killed", "leader-paused"] {
            assert!(is_strict_serializable(&recorded(name)), "{name}");
        }
    }

    #[test]
    fn adya_detects_a_stale_read() {
        let mut history = recorded("calm");
        let kept = History::new(&history.0, &history.1);
        let is_kept = |key: &Key| !kept.deleted.contains(key) && kept.before.contains_key(key);
        let key = *kept.written.iter().find(|key| is_kept(key)).unwrap();
        let entries = history.0.newest().range((key, key));
        let last = history.1.reads.iter_mut().rfind(|read| {
            read.is_linearizable && read.found.iter().any(|(found, _)| *found == key)
        });
        let found = &mut last.unwrap().found;
        found.iter_mut().filter(|(found, _)| *found == key).for_each(|old| *old = entries[0]);
        assert!(!is_strict_serializable(&history));
    }

    #[test]
    fn an_unwritten_value_is_exported_as_minus_one() {
        let (before, mut round) = recorded("calm");
        let found = round.reads.iter_mut().filter(|read| read.is_linearizable);
        let (key, entry) = found.flat_map(|read| &mut read.found).next().unwrap();
        let key = *key;
        entry.value.bytes += 1;
        let calls = History::new(&before, &round).register(key);
        assert_eq!(calls.iter().filter(|call| call.completed_value == "-1").count(), 1);
    }

    #[test]
    fn a_register_has_its_initial_value_and_guarded_writes() {
        let (before, round) = recorded("leader-killed");
        let history = History::new(&before, &round);
        let calls: Vec<Call> =
            history.written.iter().flat_map(|key| history.register(*key)).collect();
        for (function, completion) in
            [("cas", "ok"), ("cas", "fail"), ("write", "info"), ("read", "ok")]
        {
            let count = calls
                .iter()
                .filter(|call| (call.function, call.completion) == (function, completion))
                .count();
            assert!(count > 0, "no {function} that ended with {completion}");
        }
        let first = history.register(*history.before.keys().next().unwrap());
        assert_eq!((first[0].function, first[0].sent), ("write", Moment(0)));
        assert_ne!(first[0].invoked_value, "0");
    }
}
