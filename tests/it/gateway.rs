//! HTTP pages and the JSON gateway: requests with the answers that were recorded from etcd.
//!
//! A command of `tests/scripts/{gateway,pages}` is a line:
//!
//! | command | prints |
//! |---|---|
//! | `POST PATH [JSON]`, `GET PATH`, .. | the status, headers that matter, the body |
//! | `LINES N PATH JSON` | the status and the first lines of a stream |
//! | `auth COMMAND` | the same, with the token of the last authentication |
//!
//! JSON is printed with its keys in order, and with letters for IDs and for values that differ on
//! each run. `TARGET=etcd UPDATE_GOLDENFILES=1 cargo test -p kvd-tests gateway:: -- --include-ignored` records the
//! answers.

use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use harness::http::{HttpRequest, HttpResponse};
use harness::script::parse_steps;
use harness::{Node, NodeOptions, Target, free_port};
use serde_json::Value;

/// Defines a test for each script, so that they run in parallel.
macro_rules! scripts {
    ($($dir:literal: $($name:ident),*;)*) => {
        $($(#[test]
        fn $name() {
            if let Err(error) = check($dir, stringify!($name)) {
                panic!("{error:#}");
            }
        })*)*

        const SCRIPTS: &[(&str, &str)] = &[$($(($dir, stringify!($name)),)*)*];
    };
}

scripts! {
    "gateway": kv, streams, leases, cluster, maintenance, errors, auth, locks_and_elections, alarms;
    "pages": health, version;
}

#[test]
fn every_script_has_a_test() {
    for dir in ["gateway", "pages"] {
        for file in fs::read_dir(scripts_dir().join(dir)).unwrap() {
            let name = file.unwrap().file_name().to_string_lossy().into_owned();
            assert!(SCRIPTS.contains(&(dir, &name)), "no test runs tests/scripts/{dir}/{name}");
        }
    }
}

/// Scripts of other websites may read answers, unless `--cors` excludes them. Requests with a host
/// name that is not in `--host-whitelist` are refused, which prevents DNS rebinding.
#[test]
fn cve_2018_1098_and_1099_origins_and_hosts_are_limited() {
    let mut options = NodeOptions::new(Target::from_env().unwrap());
    let start = |options: &NodeOptions| {
        Node::start(options.clone()).unwrap_or_else(|error| panic!("{error:#}"))
    };
    let ask = |node: &Node, method: &str, origin: &str| {
        let (endpoint, headers) = (node.endpoint(), [("Origin", origin)]);
        let answer =
            HttpRequest { method, headers: &headers, ..HttpRequest::get(&endpoint, "/version") }
                .send();
        let answer = answer.unwrap();
        let origin = answer.header("access-control-allow-origin").unwrap_or("none").to_owned();
        (answer.status, origin)
    };
    let any = start(&options);
    assert_eq!(ask(&any, "GET", "http://there.example"), (200, "*".to_owned()));
    assert_eq!(ask(&any, "OPTIONS", "http://there.example"), (200, "*".to_owned()));
    drop(any);
    let there = "http://there.example:80";
    options.args = vec![format!("--cors=http://here.example:80,{there}")];
    let some = start(&options);
    assert_eq!(ask(&some, "GET", there), (200, there.to_owned()));
    assert_eq!(ask(&some, "GET", "http://elsewhere.example"), (200, "none".to_owned()));
    drop(some);
    options.args = vec!["--host-whitelist=there.example".to_owned()];
    let metrics = format!("http://127.0.0.1:{}", free_port());
    options.args.push(format!("--listen-metrics-urls={metrics}"));
    let other = start(&options);
    assert_eq!(ask(&other, "GET", there).0, 421);
    assert_eq!(HttpRequest::get(&metrics, "/livez").send().unwrap().status, 200, "a probe by IP");
    drop(other);
    options.args = vec!["--host-whitelist=127.0.0.1".to_owned()];
    assert_eq!(ask(&start(&options), "GET", there).0, 200);
}

#[test]
fn probes_are_answered_while_clients_use_all_connections() {
    let metrics = format!("http://127.0.0.1:{}", free_port());
    let mut options = NodeOptions::new(Target::Kvd).arg(format!("--listen-metrics-urls={metrics}"));
    // Half of the files are for clients.
    options.wrapper = vec!["prlimit".into(), "--nofile=256:256".into()];
    let node = Node::start(options).unwrap_or_else(|error| panic!("{error:#}"));
    let endpoint = node.endpoint();
    let create = r#"{"create_request":{"key":"aw=="}}"#;
    let watch = |_| HttpRequest::post(&endpoint, "/v3/watch", create).send().unwrap();
    let _watches: Vec<_> = (0..128).map(watch).collect();
    assert_eq!(HttpRequest::get(&metrics, "/livez").send().unwrap().status, 200);
}

/// Listeners for HTTP only, and for metrics only.
#[test]
fn separate_listeners_for_http_and_metrics() {
    let mut options = NodeOptions::new(Target::from_env().unwrap());
    let [http, metrics] = [(); 2].map(|()| format!("http://127.0.0.1:{}", free_port()));
    options.args = vec![
        format!("--listen-client-http-urls={http}"),
        format!("--listen-metrics-urls={metrics}"),
    ];
    let node = Node::start(options).unwrap_or_else(|error| panic!("{error:#}"));
    let status = |endpoint: &str, path: &str| {
        HttpRequest::get(endpoint, path).send().map_or(0, |answer| answer.status)
    };
    for (path, at_http, at_metrics) in [
        ("/health", 200, 200),
        ("/readyz", 200, 200),
        ("/livez/serializable_read", 200, 200),
        ("/version", 200, 404),
        ("/nothing", 404, 404),
    ] {
        assert_eq!((status(&http, path), status(&metrics, path)), (at_http, at_metrics), "{path}");
        assert_ne!(status(&node.endpoint(), path), 200, "clients' URLs serve gRPC only: {path}");
    }
    let put = HttpRequest::post(&http, "/v3/kv/put", r#"{"key":"YQ=="}"#).send().unwrap();
    assert_eq!(put.status, 200);
    assert_eq!(HttpRequest::post(&metrics, "/v3/kv/put", "{}").send().unwrap().status, 404);
}

#[test]
#[ignore = "slow"]
fn profiles_are_served_with_enable_pprof() {
    let options = NodeOptions::new(Target::from_env().unwrap()).arg("--enable-pprof");
    let node = Node::start(options).unwrap_or_else(|error| panic!("{error:#}"));
    let endpoint = node.endpoint();
    assert_eq!(HttpRequest::get(&endpoint, "/debug/pprof/").send().unwrap().status, 200);
    let profile = HttpRequest::get(&endpoint, "/debug/pprof/profile?seconds=1");
    // Requests that show up in the profile.
    let busy = std::thread::spawn({
        let endpoint = endpoint.clone();
        move || {
            for _ in 0..300 {
                HttpRequest::get(&endpoint, "/metrics").send().unwrap().bytes().unwrap();
            }
        }
    });
    let mut answer = profile.send().unwrap();
    assert_eq!(answer.status, 200);
    let profile = answer.bytes().unwrap();
    assert!(!profile.is_empty());
    if node.options().target == Target::Kvd {
        assert!(String::from_utf8_lossy(&profile).contains("server::"));
    }
    busy.join().unwrap();
}

/// `Grpc-Timeout` limits the time of a call, also of a stream that would continue.
#[test]
fn the_grpc_timeout_header_limits_a_call() {
    let node = Node::start_one(Target::from_env().unwrap());
    let node = node.unwrap_or_else(|error| panic!("{error:#}"));
    let endpoint = node.endpoint();
    let ask = |timeout: &str, path: &str, body: &str| {
        let headers = [("Grpc-Timeout", timeout)];
        let mut answer =
            HttpRequest { headers: &headers, ..HttpRequest::post(&endpoint, path, body) }
                .send()
                .unwrap();
        (answer.status, answer.text().unwrap().replace(", ", ","))
    };
    let lock = r#"{"name":"YQ=="}"#;
    assert_eq!(ask("10S", "/v3/lock/lock", lock).0, 200);
    let late = r#"{"code":4,"message":"context deadline exceeded"}"#;
    assert_eq!(ask("200m", "/v3/lock/lock", lock), (504, late.to_owned()));
    let (status, lines) = ask("200m", "/v3/watch", r#"{"create_request":{"key":"YQ=="}}"#);
    let lines: Vec<&str> = lines.lines().collect();
    // The deadline may pass before the watcher is created.
    let (last, before) = lines.split_last().unwrap();
    assert_eq!((status, before.len()), if before.is_empty() { (504, 0) } else { (200, 1) });
    assert!(before.iter().all(|line| line.contains("created")), "{lines:?}");
    assert!([late, &format!(r#"{{"error":{late}}}"#)].contains(last), "{lines:?}");
    let wrong = r#"{"code":3,"message":"invalid grpc-timeout: 5"}"#;
    assert_eq!(ask("5", "/v3/kv/range", r#"{"key":"YQ=="}"#), (400, wrong.to_owned()));
}

#[test]
#[ignore = "slow"]
fn a_large_deletion_is_one_response_and_one_line_of_a_watch() {
    const KEYS: usize = 12_800;
    let node = Node::start_one(Target::from_env().unwrap()).unwrap();
    let endpoint = node.endpoint();
    let post = |path, body: &str| HttpRequest::post(&endpoint, path, body).send().unwrap();
    let json = |text: String| serde_json::from_str::<Value>(&text).unwrap();
    // Eight digits are valid base64, and keep their order.
    let (key, value) = (|number: usize| format!("{number:08}"), "AAAA".repeat(40));
    let put =
        |number| format!(r#"{{"request_put":{{"key":"{}","value":"{value}"}}}}"#, key(number));
    for first in (0..KEYS).step_by(128) {
        let puts: Vec<String> = (first..first + 128).map(put).collect();
        assert_eq!(
            post("/v3/kv/txn", &format!(r#"{{"success":[{}]}}"#, puts.join(","))).status,
            200
        );
    }
    let all = r#"{"key":"AA==","range_end":"AA==","prev_kv":true}"#;
    let mut watch = post("/v3/watch", &format!(r#"{{"create_request":{all}}}"#));
    assert_eq!(json(watch.line().unwrap())["result"]["created"], true);

    let deleted = json(post("/v3/kv/deleterange", all).text().unwrap());
    let rows = deleted["prev_kvs"].as_array().unwrap();
    assert!(rows.iter().map(|row| row["key"].as_str().unwrap()).eq((0..KEYS).map(key)));
    assert!(rows.iter().all(|row| row["value"] == value));
    let line = json(watch.line().unwrap());
    let events = line["result"]["events"].as_array().unwrap();
    assert!(events.iter().map(|event| &event["prev_kv"]).eq(rows));
}

#[test]
fn the_gateway_can_be_disabled() {
    let mut options = NodeOptions::new(Target::from_env().unwrap());
    options.args = vec!["--enable-grpc-gateway=false".to_owned()];
    let node = Node::start(options).unwrap_or_else(|error| panic!("{error:#}"));
    let endpoint = node.endpoint();
    assert_eq!(HttpRequest::post(&endpoint, "/v3/kv/range", "{}").send().unwrap().status, 404);
    assert_eq!(HttpRequest::get(&endpoint, "/health").send().unwrap().status, 200);
}

fn scripts_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts")
}

/// Runs a script, and compares or records the answers.
fn check(dir: &str, name: &str) -> Result<()> {
    let path = scripts_dir().join(dir).join(name);
    let script = fs::read_to_string(&path)?;
    let (flags, steps) = parse_steps(&script)?;
    let mut options = NodeOptions::new(Target::from_env()?);
    options.args = flags;
    let mut session = Session::start(Node::start(options)?)?;
    let mut output = script
        .lines()
        .take_while(|line| line.starts_with("server "))
        .fold(String::new(), |text, line| text + line + "\n\n");
    for (index, step) in steps.iter().enumerate() {
        if index > 0 {
            output.push('\n');
        }
        for line in step.comment.iter().chain(&step.commands) {
            let _ = writeln!(output, "{line}");
        }
        output.push_str("---\n");
        for command in &step.commands {
            let answer = session.run(command).with_context(|| command.clone())?;
            output.push_str(&answer);
        }
    }
    if std::env::var_os("UPDATE_GOLDENFILES").is_some_and(|value| value == "1") {
        return Ok(fs::write(&path, output)?);
    }
    for (recorded, now) in steps.iter().zip(parse_steps(&output)?.1) {
        let (recorded, now) = (recorded.answers.join("\n"), now.answers.join("\n"));
        let asked = &now;
        ensure!(recorded == now, "{name}\n--- recorded\n{recorded}\n--- now\n{asked}");
    }
    Ok(())
}

struct Session {
    node: Node,
    cluster: String,
    member: String,
    /// IDs of the added members.
    added: Vec<String>,
    token: String,
}

impl Session {
    fn start(node: Node) -> Result<Self> {
        let endpoint = node.endpoint();
        let status = HttpRequest::post(&endpoint, "/v3/maintenance/status", "{}").send()?.text()?;
        let status: Value = serde_json::from_str(&status).context("a status in JSON")?;
        let id = |name: &str| {
            let id = status["header"][name].as_str().context("a header has ids")?;
            anyhow::Ok(id.to_owned())
        };
        let (cluster, member) = (id("cluster_id")?, id("member_id")?);
        Ok(Self { node, cluster, member, added: Vec::new(), token: String::new() })
    }

    fn run(&mut self, command: &str) -> Result<String> {
        let (command, with_token) = match command.strip_prefix("auth ") {
            Some(command) => (command, true),
            None => (command, false),
        };
        let (lines, command) = match command.strip_prefix("LINES ") {
            Some(rest) => {
                let (count, rest) = rest.split_once(' ').context("LINES N PATH JSON")?;
                (Some(count.parse::<usize>()?), format!("POST {rest}"))
            }
            None => (None, command.to_owned()),
        };
        let mut words = command.splitn(3, ' ');
        let (Some(method), Some(path)) = (words.next(), words.next()) else {
            bail!("METHOD PATH [BODY]");
        };
        let body = self.with_ids(words.next().unwrap_or_default());
        let mut headers = Vec::new();
        if with_token {
            headers.push(("Authorization", self.token.as_str()));
        }
        let endpoint = self.node.endpoint();
        let ask =
            HttpRequest { method, headers: &headers, ..HttpRequest::post(&endpoint, path, &body) };
        let answer = ask.send()?;
        self.print(answer, lines)
    }

    fn print(&mut self, mut answer: HttpResponse, lines: Option<usize>) -> Result<String> {
        let mut text = format!("{}", answer.status);
        for name in ["content-type", "allow", "x-content-type-options"] {
            match answer.header(name) {
                None | Some("application/json") => {}
                Some(value) => text.push_str(&format!(" {name}: {value};")),
            }
        }
        text.push('\n');
        let mut body = String::new();
        match lines {
            None => body = answer.text()?,
            Some(lines) => {
                for _ in 0..lines {
                    body.push_str(&answer.line()?);
                }
            }
        }
        let mut normalized: Vec<String> = body.lines().map(|line| self.normalize(line)).collect();
        // etcd runs its checks in any order.
        if normalized.iter().any(|line| line.starts_with("|[")) {
            normalized.sort();
        }
        for line in normalized {
            text.push_str(&line);
            text.push('\n');
        }
        Ok(text)
    }

    /// Returns a line of a body, in a form that is the same on every run.
    fn normalize(&mut self, line: &str) -> String {
        let Ok(mut value) = serde_json::from_str::<Value>(line) else { return format!("|{line}") };
        // `/version` has this field in addition to those of etcd.
        if let Some(version) = value.as_object_mut().and_then(|fields| fields.remove("kvd")) {
            assert_eq!(version, env!("CARGO_PKG_VERSION"));
        }
        self.record_ids(&value);
        self.replace("", &mut value);
        let text = value.to_string();
        text.replace(&self.node.endpoint(), "http://CLIENTS")
            .replace(&self.node.peer_url(), "http://PEERS")
    }

    /// Records tokens, and the IDs of new members.
    fn record_ids(&mut self, value: &Value) {
        if let Some(token) = value["token"].as_str() {
            token.clone_into(&mut self.token);
        }
        if let Some(id) = value["member"]["ID"].as_str() {
            self.added.push(id.to_owned());
        }
    }

    fn replace(&self, name: &str, value: &mut Value) {
        match value {
            Value::Object(fields) => {
                let seconds = |name| fields.get(name)?.as_str()?.parse::<i64>().ok();
                if let (Some(left), Some(granted)) = (seconds("TTL"), seconds("grantedTTL"))
                    && (1..=granted).contains(&left)
                {
                    fields["TTL"] = "N".into();
                }
                fields.iter_mut().for_each(|(name, field)| self.replace(name, field));
            }
            Value::Array(items) => {
                items.iter_mut().for_each(|item| self.replace(name, item));
                if name == "members" {
                    // The server sorts members by ID, which differ on each run.
                    items.sort_by_key(Value::to_string);
                }
            }
            Value::String(text) if *text == self.cluster => *value = "C".into(),
            Value::String(text) if *text == self.member => *value = "M".into(),
            Value::String(text) if self.added.contains(text) => *value = "A".into(),
            _ if matches!(name, "raft_term" | "raftTerm") => *value = "T".into(),
            _ if VARIABLE_FIELDS.contains(&name) => *value = "N".into(),
            _ => {}
        }
    }

    /// Replaces the letters in a request by the IDs.
    fn with_ids(&self, body: &str) -> String {
        let added = self.added.last().map_or("1", String::as_str);
        body.replace("\"M\"", &format!("\"{}\"", self.member))
            .replace("\"A\"", &format!("\"{added}\""))
    }
}

/// Fields whose value differs between runs or servers.
const VARIABLE_FIELDS: &[&str] = &[
    "raftIndex",
    "raftAppliedIndex",
    "dbSize",
    "dbSizeInUse",
    "hash",
    "remaining_bytes",
    "blob",
    "token",
];
