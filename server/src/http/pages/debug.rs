//! Pages below `/debug/`: the state of the process, and CPU profiles.
//!
//! `/debug/vars` is JSON, with those names of etcd that apply to kvd. `/debug/pprof/` has the format of
//! Go's pprof, for `go tool pprof http://host:2379/debug/pprof/profile?seconds=30` and other tools. It
//! is served only with `--enable-pprof`.

use std::collections::HashMap;
use std::fmt::Write as _;
use std::sync::atomic::Ordering;
use std::time::Duration;

use http::StatusCode;
use http::header::CONTENT_TYPE;
use pprof::{ProfilerGuardBuilder, Report};
use prost::Message;
use rustix::process::{Resource, getrlimit};
use tonic::body::Body;

use super::{Answer, page};
use crate::config::flags::without_secrets;
use crate::http::pages::metrics::MemberMetrics;
use crate::net::page::{TEXT, error, ready};
use crate::net::request_body::RequestBody;
use crate::telemetry::metrics::METRICS;
use crate::telemetry::metrics::process::resident_bytes;

/// Returns the command line, the limit of open files, the resident memory and the Raft status.
pub fn vars(sources: &MemberMetrics) -> String {
    let command = without_secrets(std::env::args());
    let descriptors = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let resident = resident_bytes();
    let vars = serde_json::json!({
        "cmdline": command,
        "file_descriptor_limit": descriptors,
        "memstats": { "Sys": resident },
        "raft.status": raft_status(sources),
    });
    format!("{vars:#}\n")
}

/// Returns the status in the format of etcd's Raft library. `progress` is empty unless this member
/// leads.
fn raft_status(sources: &MemberMetrics) -> serde_json::Value {
    let (raft_status, own) = (sources.replica.status(), sources.identity.member_id);
    let applied = sources.replica.store().applied().index;
    let is_leader = raft_status.leader == own;
    serde_json::json!({
        "id": format!("{own:x}"),
        "term": raft_status.term,
        "vote": format!("{:x}", raft_status.vote),
        "commit": sources.wal.committed_index().max(applied),
        "lead": format!("{:x}", raft_status.leader),
        "raftState": if is_leader { "StateLeader" } else { "StateFollower" },
        "applied": applied,
        "progress": if is_leader { progress(sources) } else { serde_json::Map::new() },
        "leadtransferee": format!("{:x}", METRICS.raft.transferee.load(Ordering::Relaxed)),
    })
}

/// Index of the last log entry that each member has acknowledged to this one.
fn progress(sources: &MemberMetrics) -> serde_json::Map<String, serde_json::Value> {
    let own = sources.identity.member_id;
    let member = |id: u64| {
        let (matching, state) = match id == own {
            true => (sources.wal.flushed_index(), "StateReplicate"),
            false => {
                let peer = METRICS.raft.peer(id);
                let state = match (peer.snapshots_sent.running.get(), peer.active.get()) {
                    (1.., _) => "StateSnapshot",
                    (0, 0) => "StateProbe",
                    (0, _) => "StateReplicate",
                };
                (peer.match_index.load(Ordering::Relaxed), state)
            }
        };
        let progress = serde_json::json!({
            "match": matching,
            "next": matching + 1,
            "state": state,
        });
        (format!("{id:x}"), progress)
    };
    sources.replica.store().members().iter().map(|known| member(known.id)).collect()
}

/// Samples per second, as in Go.
const FREQUENCY: i32 = 100;
const SECONDS_DEFAULT: u64 = 30;
const SECONDS_MAX: u64 = 600;

const INDEX: &str = "\
profile?seconds=30  CPU time, for go tool pprof
goroutine           threads: state, CPU time, and the kernel function in which each one waits
threadcreate        the same
cmdline             command line
symbol              for go tool pprof
";

/// Returns a page below `/debug/pprof/`.
pub fn pprof(name: &str, query: &str) -> Answer {
    match name {
        "" => ready(page(StatusCode::OK, TEXT, INDEX.to_owned())),
        // Go's tools ask whether the server names functions. The profile has the names.
        "symbol" => ready(page(StatusCode::OK, TEXT, "num_symbols: 1\n".to_owned())),
        "goroutine" | "threadcreate" => ready(page(StatusCode::OK, TEXT, threads())),
        "cmdline" => {
            let words = without_secrets(std::env::args());
            ready(page(StatusCode::OK, TEXT, words.join("\0")))
        }
        "profile" => {
            let parameter = query.split('&').find_map(|pair| pair.strip_prefix("seconds="));
            let seconds = parameter.map_or(Some(SECONDS_DEFAULT), |text| text.parse().ok());
            match seconds.filter(|seconds| (1..=SECONDS_MAX).contains(seconds)) {
                Some(seconds) => Box::pin(async move { Ok(profile(seconds).await) }),
                None => {
                    let text = format!("seconds must be a number from 1 to {SECONDS_MAX}\n");
                    ready(error(StatusCode::BAD_REQUEST, text))
                }
            }
        }
        _ => ready(super::not_found()),
    }
}

/// A line for each thread of the process. The kernel's function is empty where the kernel hides it.
fn threads() -> String {
    let mut text =
        format!("{:<8} {:<16} {:<6} {:>12}  waits in\n", "thread", "name", "state", "CPU (s)");
    let tasks = std::fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
    for task in tasks {
        let read = |name: &str| std::fs::read_to_string(task.path().join(name)).unwrap_or_default();
        let stat = read("stat");
        // The name may contain spaces and parentheses; the state comes after the last one.
        let fields: Vec<&str> =
            stat.rsplit_once(") ").map_or(Vec::new(), |(_, rest)| rest.split(' ').collect());
        let field = |index: usize| fields.get(index).copied().unwrap_or_default();
        let ticks = |index: usize| field(index).parse::<u64>().unwrap_or_default();
        let seconds =
            (ticks(11) + ticks(12)) as f64 / rustix::param::clock_ticks_per_second() as f64;
        let (id, name) = (task.file_name().to_string_lossy().into_owned(), read("comm"));
        let (name, state, waits_in) = (name.trim_end(), field(0), read("wchan"));
        let _ = writeln!(text, "{id:<8} {name:<16} {state:<6} {seconds:>12.2}  {waits_in}");
    }
    text
}

async fn profile(seconds: u64) -> http::Response<Body> {
    let failed = |why: &dyn std::fmt::Display| {
        error(StatusCode::INTERNAL_SERVER_ERROR, format!("no profile: {why}\n"))
    };
    // Stacks in these libraries are not walked, because the libraries may hold locks there.
    let guard = ProfilerGuardBuilder::default()
        .frequency(FREQUENCY)
        .blocklist(&["libc", "libgcc", "pthread", "vdso"])
        .build();
    let guard = match guard {
        Ok(guard) => guard,
        Err(error) => return failed(&error),
    };
    tokio::time::sleep(Duration::from_secs(seconds)).await;
    // Resolving the names of all functions takes a while.
    let encoded = tokio::task::spawn_blocking(move || {
        guard.report().build().map(|report| encode(&report, Duration::from_secs(seconds)))
    });
    match encoded.await {
        Ok(Ok(bytes)) => {
            let mut response =
                http::Response::new(Body::new(RequestBody::Whole(Some(bytes.into()))));
            let kind = http::HeaderValue::from_static("application/octet-stream");
            response.headers_mut().insert(CONTENT_TYPE, kind);
            response
        }
        Ok(Err(error)) => failed(&error),
        Err(error) => failed(&error),
    }
}

/// Message `Profile` of pprof's format.
#[derive(Message)]
struct Profile {
    #[prost(message, repeated, tag = "1")]
    sample_type: Vec<ValueType>,
    #[prost(message, repeated, tag = "2")]
    sample: Vec<Sample>,
    #[prost(message, repeated, tag = "4")]
    location: Vec<Location>,
    #[prost(message, repeated, tag = "5")]
    function: Vec<Function>,
    #[prost(string, repeated, tag = "6")]
    string_table: Vec<String>,
    #[prost(int64, tag = "10")]
    duration_nanos: i64,
    #[prost(message, optional, tag = "11")]
    period_type: Option<ValueType>,
    #[prost(int64, tag = "12")]
    period: i64,
}

#[derive(Clone, Copy, Message)]
struct ValueType {
    #[prost(int64, tag = "1")]
    kind: i64,
    #[prost(int64, tag = "2")]
    unit: i64,
}

#[derive(Message)]
struct Sample {
    #[prost(uint64, repeated, tag = "1")]
    location_id: Vec<u64>,
    #[prost(int64, repeated, tag = "2")]
    value: Vec<i64>,
}

#[derive(Message)]
struct Location {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(message, repeated, tag = "4")]
    line: Vec<Line>,
}

#[derive(Clone, Copy, Message)]
struct Line {
    #[prost(uint64, tag = "1")]
    function_id: u64,
}

#[derive(Clone, Copy, Message)]
struct Function {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(int64, tag = "2")]
    name: i64,
}

/// String table of a profile. Each string is in it once, and the first one is empty, as the format requires.
#[derive(Default)]
struct Strings {
    indexes: HashMap<String, i64>,
    all: Vec<String>,
}

impl Strings {
    fn intern(&mut self, text: &str) -> i64 {
        if let Some(index) = self.indexes.get(text) {
            return *index;
        }
        let index = self.all.len() as i64;
        self.all.push(text.to_owned());
        self.indexes.insert(text.to_owned(), index);
        index
    }
}

fn encode(report: &Report, duration: Duration) -> Vec<u8> {
    let mut strings = Strings::default();
    strings.intern("");
    let mut value = |kind: &str, unit: &str| ValueType {
        kind: strings.intern(kind),
        unit: strings.intern(unit),
    };
    let (samples, cpu) = (value("samples", "count"), value("cpu", "nanoseconds"));
    let period = 1_000_000_000 / i64::from(FREQUENCY);
    let mut profile = Profile {
        sample_type: vec![samples, cpu],
        duration_nanos: duration.as_nanos() as i64,
        period_type: Some(cpu),
        period,
        ..Profile::default()
    };
    // A function and its location have the same ID: the index of the function's name in the string table.
    let mut known = HashMap::new();
    for (frames, count) in &report.data {
        let names = frames.frames.iter().flatten().map(|symbol| symbol.name());
        let thread = format!("[{}]", frames.thread_name_or_id());
        let mut location_id = Vec::new();
        for name in names.chain([thread]) {
            let name = strings.intern(&name);
            let id = name as u64;
            if known.insert(id, ()).is_none() {
                profile.function.push(Function { id, name });
                profile.location.push(Location { id, line: vec![Line { function_id: id }] });
            }
            location_id.push(id);
        }
        let count = *count as i64;
        profile.sample.push(Sample { location_id, value: vec![count, count * period] });
    }
    profile.string_table = strings.all;
    profile.encode_to_vec()
}
