//! `/metrics`: names, types, labels and buckets are etcd's, and all series that dashboards query
//! exist.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use harness::http::HttpRequest;
use harness::{Client, Cluster, Members, Node, NodeOptions, Target, has_etcd};
use proto::etcdserverpb::{PutRequest, RangeRequest};

/// A metric of a page, with all its series.
#[derive(Clone, Debug, Default, PartialEq)]
struct Family {
    kind: String,
    /// Names of the labels of its series, without that of buckets.
    labels: BTreeSet<String>,
    /// Upper bounds of the buckets, in millionths.
    bounds: BTreeSet<u64>,
    /// The labels of each series.
    series: Vec<BTreeMap<String, String>>,
}

type Page = BTreeMap<String, Family>;

fn page(endpoint: &str) -> Page {
    let text = HttpRequest::get(endpoint, "/metrics").send().unwrap().text().unwrap();
    let mut page = Page::new();
    for line in text.lines() {
        if let Some(rest) = line.strip_prefix("# TYPE ") {
            let (name, kind) = rest.split_once(' ').unwrap();
            page.entry(name.to_owned()).or_default().kind = kind.to_owned();
        } else if !line.starts_with('#') {
            add_series(&mut page, line);
        }
    }
    page
}

fn add_series(page: &mut Page, line: &str) {
    let (series, _) = line.rsplit_once(' ').unwrap();
    let (name, labels) = series.split_once('{').unwrap_or((series, ""));
    let histogram =
        ["_bucket", "_sum", "_count"].iter().filter_map(|suffix| name.strip_suffix(suffix)).find(
            |name| page.get(*name).is_some_and(|it| it.kind == "histogram" || it.kind == "summary"),
        );
    let name = histogram.unwrap_or(name).to_owned();
    let family = page.get_mut(&name).unwrap_or_else(|| panic!("no type for {name}"));
    let mut all = BTreeMap::new();
    for label in labels.trim_end_matches('}').split("\",").filter(|label| !label.is_empty()) {
        let (label, value) = label.split_once("=\"").unwrap();
        let value = value.trim_end_matches('"');
        if label == "le" {
            let bound: f64 = value.parse().unwrap();
            family.bounds.insert((bound * 1e6).round() as u64);
        } else {
            family.labels.insert(label.to_owned());
            all.insert(label.to_owned(), value.to_owned());
        }
    }
    family.series.push(all);
}

/// Sends requests of all kinds, because some series exist only after their first use.
pub(crate) fn send_all_kinds(endpoint: &str) {
    for (path, body) in [
        ("/v3/kv/put", r#"{"key":"YQ==","value":"MQ=="}"#),
        ("/v3/kv/range", r#"{"key":"YQ=="}"#),
        ("/v3/kv/txn", r#"{"success":[{"request_put":{"key":"Yg=="}}]}"#),
        ("/v3/kv/deleterange", r#"{"key":"YQ=="}"#),
        ("/v3/kv/compaction", r#"{"revision":"2","physical":true}"#),
        ("/v3/lease/grant", r#"{"TTL":"60","ID":"7"}"#),
        ("/v3/lease/keepalive", r#"{"ID":"7"}"#),
        ("/v3/lease/revoke", r#"{"ID":"7"}"#),
        ("/v3/maintenance/hash", "{}"),
        ("/v3/maintenance/hashkv", "{}"),
    ] {
        let answer = HttpRequest::post(endpoint, path, body).send().unwrap();
        assert_eq!(answer.status, 200, "{path}");
    }
    for path in ["/health", "/livez", "/readyz"] {
        assert_eq!(HttpRequest::get(endpoint, path).send().unwrap().status, 200, "{path}");
    }
}

/// Metrics of etcd that kvd does not have, with the reason.
const MISSING_METRICS: &[(&str, &str)] = &[
    ("go_", "there is no Go runtime"),
    ("promhttp_", "the page is not made by that library"),
    ("etcd_server_go_version", "there is no Go"),
    ("etcd_grpc_proxy_", "there is no proxy in the server"),
    ("etcd_debugging_store_", "left over from a store of etcd 2"),
    ("etcd_debugging_disk_backend_commit_", "parts of a commit of bbolt"),
    ("etcd_debugging_mvcc_index_compaction_", "compaction has no such phase"),
    ("etcd_debugging_mvcc_db_compaction_", "rows leave in slices, in the background"),
    (
        "etcd_debugging_mvcc_pending_events_total",
        "watchers read a ring, nothing is queued for them",
    ),
    ("etcd_debugging_snap_", "left over from snapshot files of etcd 2"),
    ("etcd_snap_", "a snapshot is one file; how long it took is in etcd_disk_backend_snapshot_"),
    ("etcd_disk_wal_write_duration_seconds", "only flushes are measured: a write does not wait"),
    ("etcd_mvcc_db_open_read_transactions", "readers open no transactions"),
    (
        "etcd_network_peer_received_failures_total",
        "a client without an answer cannot report a failure",
    ),
    ("etcd_network_server_stream_failures_total", "grpc_server_handled_total has them"),
    ("process_network_", "is the network's of the machine, not the process's"),
];

#[test]
fn names_types_and_labels_equal_those_of_etcd() {
    if !has_etcd() {
        return;
    }
    let start = |target| {
        let node = Node::start(NodeOptions::new(target).arg("--metrics=extensive"));
        let node = node.unwrap_or_else(|error| panic!("{error:#}"));
        send_all_kinds(&node.endpoint());
        (page(&node.endpoint()), node)
    };
    let ((kvd, _kvd), (etcd, _etcd)) = (start(Target::Kvd), start(Target::Etcd));
    let mut differences = Vec::new();
    for (name, theirs) in &etcd {
        if MISSING_METRICS.iter().any(|(prefix, _)| name.starts_with(prefix)) {
            if kvd.contains_key(name) {
                differences.push(format!("{name} is here"));
            }
            continue;
        }
        match kvd.get(name) {
            None => differences.push(format!("{name} ({}) is missing", theirs.kind)),
            Some(ours) => {
                for (what, ours, theirs) in [
                    ("type", format!("{:?}", ours.kind), format!("{:?}", theirs.kind)),
                    ("labels", format!("{:?}", ours.labels), format!("{:?}", theirs.labels)),
                    ("buckets", format!("{:?}", ours.bounds), format!("{:?}", theirs.bounds)),
                ] {
                    if ours != theirs {
                        differences.push(format!("{name}: {what} {ours}, not {theirs}"));
                    }
                }
            }
        }
    }
    let unknown = kvd.keys().filter(|name| !name.starts_with("kvd_") && !etcd.contains_key(*name));
    differences.extend(unknown.map(|name| format!("{name} is not etcd's")));
    assert!(differences.is_empty(), "\n{}", differences.join("\n"));
}

/// Returns the metrics in a query, with the required values of their labels.
fn selectors(query: &str) -> Vec<(String, Vec<(String, String)>)> {
    let mut found = Vec::new();
    let is_name = |c: char| c.is_ascii_alphanumeric() || c == '_';
    let mut rest = query;
    while let Some(at) = rest.find(is_name) {
        let end = rest[at..].find(|c| !is_name(c)).map_or(rest.len(), |end| at + end);
        let name = &rest[at..end];
        rest = &rest[end..];
        let mut labels = Vec::new();
        if let Some(inner) = rest.strip_prefix('{') {
            let (inside, after) = inner.split_once('}').unwrap();
            for label in inside.split("\",") {
                let (label, value) = label.split_once('=').unwrap();
                let value = value.trim_start_matches('~').trim_matches('"');
                labels.push((label.to_owned(), value.to_owned()));
            }
            rest = after;
        }
        if ["etcd_", "grpc_", "process_", "kvd_"].iter().any(|prefix| name.starts_with(prefix))
            && !name.starts_with("grpc_type")
        {
            found.push((name.to_owned(), labels));
        }
    }
    found
}

/// The series in the dashboard and the alerts of etcd, without the labels for the job and the
/// cluster. Left out are `grpc_server_handling_seconds`, which needs `--metrics=extensive`, and
/// failures to send, whose series exist only after the first failure.
const ETCDS_SELECTORS: &[&str] = &[
    "etcd_disk_backend_commit_duration_seconds_bucket",
    "etcd_disk_wal_fsync_duration_seconds_bucket",
    "etcd_mvcc_db_total_size_in_bytes",
    "etcd_mvcc_db_total_size_in_use_in_bytes",
    "etcd_network_client_grpc_received_bytes_total",
    "etcd_network_client_grpc_sent_bytes_total",
    "etcd_network_peer_received_bytes_total",
    "etcd_network_peer_round_trip_time_seconds_bucket",
    "etcd_network_peer_sent_bytes_total",
    "etcd_server_has_leader",
    "etcd_server_leader_changes_seen_total",
    "etcd_server_proposals_failed_total",
    "etcd_server_quota_backend_bytes",
    r#"grpc_server_handled_total{grpc_type="unary",grpc_code=~"Unavailable"}"#,
    r#"grpc_server_handled_total{grpc_service="etcdserverpb.Lease",grpc_type="bidi_stream"}"#,
    r#"grpc_server_handled_total{grpc_service="etcdserverpb.Watch",grpc_type="bidi_stream"}"#,
    r#"grpc_server_started_total{grpc_service="etcdserverpb.Lease",grpc_type="bidi_stream"}"#,
    r#"grpc_server_started_total{grpc_service="etcdserverpb.Watch",grpc_type="bidi_stream"}"#,
    r#"grpc_server_started_total{grpc_type="unary"}"#,
    "process_resident_memory_bytes",
];

/// Needs a cluster, because some series are about the other members.
#[test]
fn every_series_of_the_dashboard_exists() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../dashboard/kvd.json");
    let dashboard: serde_json::Value =
        serde_json::from_str(&std::fs::read_to_string(path).unwrap()).unwrap();
    let panels = dashboard["panels"].as_array().unwrap();
    let queries = panels.iter().flat_map(|panel| panel["targets"].as_array().unwrap());
    let queries: Vec<&str> = queries.map(|query| query["expr"].as_str().unwrap()).collect();
    assert!(queries.len() > 20);
    let queries = queries.into_iter().chain(ETCDS_SELECTORS.iter().copied());
    let cluster = Cluster::start(Target::Kvd, 3).unwrap();
    let mut pages = Vec::new();
    for member in cluster.member_indices() {
        send_put(&cluster.node(member).endpoint());
        pages.push(page(&cluster.node(member).endpoint()));
    }
    let mut checked = 0;
    for query in queries {
        for (name, labels) in selectors(query) {
            checked += 1;
            let plain = name.strip_suffix("_bucket").unwrap_or(&name);
            let found = pages.iter().filter_map(|page| page.get(plain)).any(|family| {
                family.series.iter().any(|series| {
                    // Prometheus itself adds this label.
                    labels.iter().filter(|(label, _)| label != "job").all(|(label, wanted)| {
                        let value = series.get(label).map_or("", String::as_str);
                        wanted.split('|').any(|wanted| wanted == value)
                    })
                })
            });
            assert!(found, "{name}{labels:?} of {query}");
        }
    }
    assert!(checked > 45, "{checked}");
}

/// Series that neither kvd nor etcd has before the first event.
#[test]
fn rare_series_have_the_names_and_labels_of_etcd() {
    let target = Target::from_env().unwrap();
    let node = Node::start_one(target).unwrap_or_else(|error| panic!("{error:#}"));
    let endpoint = node.endpoint();
    let post = |path: &str, body: &str| -> serde_json::Value {
        let answer = HttpRequest::post(&endpoint, path, body).send().unwrap().text().unwrap();
        serde_json::from_str(&answer).unwrap()
    };
    let member = post("/v3/maintenance/status", "{}")["header"]["member_id"].clone();
    let alarm = format!(r#"{{"action":"ACTIVATE","memberID":{member},"alarm":"NOSPACE"}}"#);
    post("/v3/maintenance/alarm", &alarm);
    post("/v3/cluster/member/promote", &format!(r#"{{"ID":{member}}}"#));
    let page = page(&endpoint);
    let labels = |name: &str| -> Vec<BTreeMap<String, String>> {
        page.get(name).unwrap_or_else(|| panic!("{name} is missing")).series.clone()
    };
    let id: u64 = member.as_str().unwrap().parse().unwrap();
    let alarms = [("alarm_type", "NOSPACE".to_owned()), ("server_id", format!("{id:x}"))];
    let alarms = alarms.map(|(label, value)| (label.to_owned(), value));
    assert_eq!(labels("etcd_debugging_server_alarms"), [BTreeMap::from(alarms)]);
    let reason = "etcdserver: can only promote a learner member".to_owned();
    let reason = BTreeMap::from([("Reason".to_owned(), reason)]);
    assert_eq!(labels("etcd_server_learner_promote_failures"), [reason]);
}

/// Prometheus requests compressed pages. Pages do not count as bytes sent to gRPC clients.
#[tokio::test]
async fn metrics_pages_can_be_compressed_and_are_not_counted() {
    let node = Node::start_one(Target::from_env().unwrap());
    let node = node.unwrap_or_else(|error| panic!("{error:#}"));
    let endpoint = node.endpoint();
    let sent = || {
        let text = HttpRequest::get(&endpoint, "/metrics").send().unwrap().text().unwrap();
        let name = "\netcd_network_client_grpc_sent_bytes_total ";
        let (_, value) = text.split_once(name).unwrap();
        value.lines().next().unwrap().parse::<f64>().unwrap()
    };
    let before = sent();
    let headers = [("Accept-Encoding", "gzip")];
    let plain = HttpRequest::get(&endpoint, "/metrics").send().unwrap().bytes().unwrap();
    let mut compressed =
        HttpRequest { headers: &headers, ..HttpRequest::get(&endpoint, "/metrics") }
            .send()
            .unwrap();
    assert_eq!(compressed.header("content-encoding"), Some("gzip"));
    let compressed = compressed.bytes().unwrap();
    assert!(compressed.starts_with(&[0x1f, 0x8b]) && compressed.len() < plain.len() / 5);
    let mut head =
        HttpRequest { method: "HEAD", ..HttpRequest::get(&endpoint, "/metrics") }.send().unwrap();
    assert_eq!((head.status, head.bytes().unwrap().len()), (200, 0));
    // The response to the harness's last call may be counted late. Each page is much longer.
    assert!(compressed.len() > 1000 && sent() < before + 1000.0, "a page was counted");

    let mut client = Client::connect(&endpoint).await.unwrap();
    let put = PutRequest { key: "a".into(), value: vec![b'v'; 10_000], ..Default::default() };
    client.kv.put(put).await.unwrap();
    let range = RangeRequest { key: "a".into(), ..Default::default() };
    client.kv.range(range).await.unwrap();
    // The server counts bytes after the write returns, which is before it sends the next response.
    client.kv.range(RangeRequest { key: "b".into(), ..Default::default() }).await.unwrap();
    assert!(sent() >= before + 10_000.0);
}

/// Commands and requests are counted by etcd's names, and deletions for each key that was deleted
/// with a lease.
#[test]
fn commands_and_deletions_are_counted_as_in_etcd() {
    let node = Node::start_one(Target::from_env().unwrap());
    let node = node.unwrap_or_else(|error| panic!("{error:#}"));
    let endpoint = node.endpoint();
    for (path, body) in [
        ("/v3/lease/grant", r#"{"TTL":"60","ID":"7"}"#),
        ("/v3/kv/put", r#"{"key":"YQ==","value":"MQ==","lease":"7"}"#),
        ("/v3/kv/put", r#"{"key":"Yg==","value":"MQ==","lease":"7"}"#),
        ("/v3/kv/range", r#"{"key":"YQ=="}"#),
        ("/v3/kv/txn", r#"{"success":[{"request_range":{"key":"YQ=="}}]}"#),
        ("/v3/lease/revoke", r#"{"ID":"7"}"#),
        ("/v3/auth/user/add", r#"{"name":"u","password":"p"}"#),
        ("/v3/auth/user/changepw", r#"{"name":"u","password":"q"}"#),
        ("/v3/auth/role/add", r#"{"name":"r"}"#),
        ("/v3/auth/role/grant", r#"{"name":"r","perm":{"key":"YQ=="}}"#),
        ("/v3/auth/user/grant", r#"{"user":"u","role":"r"}"#),
        ("/v3/auth/user/revoke", r#"{"name":"u","role":"r"}"#),
        ("/v3/auth/role/revoke", r#"{"role":"r","key":"YQ=="}"#),
        ("/v3/auth/role/delete", r#"{"role":"r"}"#),
        ("/v3/auth/user/delete", r#"{"name":"u"}"#),
    ] {
        assert_eq!(HttpRequest::post(&endpoint, path, body).send().unwrap().status, 200, "{path}");
    }
    let text = HttpRequest::get(&endpoint, "/metrics").send().unwrap().text().unwrap();
    assert!(text.contains("\netcd_mvcc_delete_total 2\n"), "two keys had the lease");
    let commands = [
        "AuthRoleAdd",
        "AuthRoleDelete",
        "AuthRoleGrantPermission",
        "AuthRoleRevokePermission",
        "AuthUserAdd",
        "AuthUserChangePassword",
        "AuthUserDelete",
        "AuthUserGrantRole",
        "AuthUserRevokeRole",
        "LeaseGrant",
        "LeaseRevoke",
        "Put",
    ];
    let page = page(&endpoint);
    let has = |name: &str, label: &str, value: &str| {
        let matches = |series: &BTreeMap<String, String>| {
            series.get(label).is_some_and(|it| it == value) && series["success"] == "true"
        };
        assert!(page[name].series.iter().any(matches), "{name} has no {label}={value}");
    };
    for command in commands {
        has("etcd_server_apply_duration_seconds", "op", command);
        has("etcd_server_request_duration_seconds", "type", command);
    }
    for read in ["Range", "ReadonlyTxn"] {
        has("etcd_server_request_duration_seconds", "type", read);
    }
}

fn send_put(endpoint: &str) {
    let put = HttpRequest::post(endpoint, "/v3/kv/put", r#"{"key":"YQ==","value":"MQ=="}"#).send();
    assert_eq!(put.unwrap().status, 200);
}

/// Without a quorum, clients usually give up before the member does.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn canceled_writes_are_counted() {
    // A large request takes another path through the server.
    for bytes in [1, 100_000] {
        cancel_first_write(bytes).await;
    }
}

/// The counts are the same whether the member still leads or waits for a leader.
async fn cancel_first_write(bytes: usize) {
    // The time limit of a write grows with the election timeout.
    let options = harness::ClusterOptions::new(Target::Kvd, 2).arg("--election-timeout=5000");
    let mut cluster = Cluster::start_with(options).unwrap_or_else(|error| panic!("{error:#}"));
    let leader = cluster.leader().await.unwrap();
    let client = cluster.client(leader).await.unwrap();
    cluster.kill(1 - leader).unwrap();
    let endpoint = cluster.node(leader).endpoint();
    let wait_for = async |name: &str, label: &str| {
        let is_counted = async || {
            let page = HttpRequest::get(&endpoint, "/metrics").send().ok()?.text().ok()?;
            let mut lines = page.lines().filter(|it| it.starts_with(name) && it.contains(label));
            lines.any(|line| line.ends_with(" 1")).then_some(())
        };
        cluster.wait(name, is_counted).await.unwrap();
    };
    let put = PutRequest { key: "a".into(), value: vec![0; bytes], ..PutRequest::default() };
    let mut kv = client.kv.clone();
    let call = tokio::spawn(async move { kv.put(put).await });
    wait_for("etcd_server_proposals_pending", "").await;
    call.abort();
    wait_for("grpc_server_handled_total", "grpc_code=\"Canceled\"").await;
    wait_for("etcd_server_proposals_failed_total", "").await;
}
