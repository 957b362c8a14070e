//! The steps that are timed, in their order.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use serde_json::{Value, json};

use super::pauses::Pauses;
use super::store::Store;
use super::{Figure, beside};
use crate::admin;
use crate::control_plane::{ApiClient, ControlPlane};
use crate::measure::Probe;
use crate::stats::GroupStats;
use crate::table::Unit;

const NAMESPACE: &str = "/api/v1/namespaces/default";

/// Time for which the idle control plane is measured. Its leases are renewed every 2 to 10 seconds.
const IDLE_TIME: Duration = Duration::from_secs(60);

const APPLIED_KINDS: [&str; 4] = ["ConfigMap", "Secret", "ServiceAccount", "LimitRange"];
const APPLIED_OBJECTS: usize = 200;

/// Requests of each kind, and the mean pause after each.
const REQUESTS: u32 = 100;
const REQUEST_PAUSE: Duration = Duration::from_millis(200);
/// Mean interval at which another resource changes meanwhile.
const CHANGE_INTERVAL: Duration = Duration::from_millis(50);

const DEPLOYMENTS: usize = 100;
const REPLICAS: usize = 10;
/// Time after the last Pod for which costs still count, because controllers and stores defer work.
const AFTERMATH: Duration = Duration::from_secs(5);

const STORED_OBJECTS: u32 = 30_000;
const STORED_BYTES: usize = 1000;
/// One start of the API server can take a third longer than the next.
const STARTS: usize = 5;

fn named(name: &str) -> Value {
    json!({"metadata": {"name": name}})
}

/// Measures the store while the control plane only renews its leases, and extrapolates that to an hour.
pub(super) fn idle(store: &Probe) -> Result<Vec<Figure>> {
    let before = store.counters()?;
    thread::sleep(IDLE_TIME);

    let to_hour = 3600.0 / IDLE_TIME.as_secs_f64();
    let cpu = store.cpu_since(&before)?.mul_f64(to_hour);
    let mut figures = vec![Figure::seconds("an idle hour: CPU of the store", cpu)];
    if let Some(written) = store.written_since(&before)? {
        figures.push(Figure::new(
            "- written",
            written.bytes as f64 * to_hour / 1e6,
            Unit::Megabytes,
        ));
    }
    figures.push(memory(store)?);
    Ok(figures)
}

pub(super) fn memory(store: &Probe) -> Result<Figure> {
    let resident = store.memory()?.resident as f64 / 1e6;
    Ok(Figure::new("- memory of the store", resident, Unit::Megabytes))
}

/// Applies new objects with kubectl.
pub(super) fn apply(plane: &ControlPlane) -> Result<Figure> {
    let object = |(number, kind)| json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": format!("applied-{number}")}});
    let items: Vec<_> =
        (0..APPLIED_OBJECTS).zip(APPLIED_KINDS.iter().cycle()).map(object).collect();
    let list = json!({"apiVersion": "v1", "kind": "List", "items": items});
    plane.write_file("objects.json", &list.to_string())?;
    // The first command fills kubectl's cache of the API.
    plane.kubectl(&["get", "configmaps"])?;
    let start = Instant::now();
    plane.kubectl(&[
        "apply",
        "--namespace=kube-public",
        "--validate=false",
        "-f",
        "objects.json",
    ])?;
    Ok(Figure::seconds("kubectl apply of 200 new objects", start.elapsed()))
}

/// Times single requests while another resource changes 20 times a second.
pub(super) fn requests(api: &ApiClient) -> Result<Vec<Figure>> {
    for (resource, name) in
        [("configmaps", "busy"), ("secrets", "quiet"), ("serviceaccounts", "patched")]
    {
        api.post(&format!("{NAMESPACE}/{resource}"), &named(name))?;
    }
    let change = |object: &str| {
        let labels = json!({"changed": rand::random::<u64>().to_string()});
        api.patch(&format!("{NAMESPACE}/{object}"), &json!({"metadata": {"labels": labels}}))
    };
    let mut intervals = Pauses::around(CHANGE_INTERVAL);
    let keep_changing = || {
        let start = Instant::now();
        change("configmaps/busy")?;
        thread::sleep(intervals.draw().saturating_sub(start.elapsed()));
        Ok(())
    };
    beside(keep_changing, || {
        let get = latency("GET of a Secret", || api.get(&format!("{NAMESPACE}/secrets/quiet")))?;
        let list = latency("LIST of Secrets", || api.get(&format!("{NAMESPACE}/secrets")))?;
        let patch = latency("PATCH", || change("serviceaccounts/patched"))?;
        Ok([get, list, patch].into_iter().flatten().collect())
    })
}

fn latency(name: &str, request: impl Fn() -> Result<String>) -> Result<[Figure; 2]> {
    let mut stats = GroupStats::new();
    let mut pauses = Pauses::around(REQUEST_PAUSE);
    for _ in 0..REQUESTS {
        let start = Instant::now();
        request()?;
        stats.record(start.elapsed());
        thread::sleep(pauses.draw());
    }
    let latencies = stats.latencies();
    Ok([
        Figure::new(format!("{name}, median"), latencies.p50, Unit::Micros),
        Figure::new("- p99", latencies.p99, Unit::Micros),
    ])
}

/// Creates Deployments, and waits until the scheduler has given each of their Pods a node.
pub(super) fn deployments(api: &ApiClient, store: &Probe) -> Result<Vec<Figure>> {
    let (before, start) = (store.counters()?, Instant::now());
    for number in 0..DEPLOYMENTS {
        let name = format!("app-{number}");
        let labels = json!({"app": name});
        let containers = json!([{"name": "app", "image": "registry.example/app:v1"}]);
        let template = json!({"metadata": {"labels": labels}, "spec": {"containers": containers}});
        let spec = json!({"replicas": REPLICAS, "selector": {"matchLabels": labels}, "template": template});
        let deployment = json!({"metadata": {"name": name}, "spec": spec});
        api.post("/apis/apps/v1/namespaces/default/deployments", &deployment)?;
    }
    let scheduled = format!("{NAMESPACE}/pods?watch=1&fieldSelector=spec.nodeName!=");
    let mut events = api.watch(&scheduled)?;
    let mut pods = 0;
    while pods < DEPLOYMENTS * REPLICAS {
        let event =
            events.next().with_context(|| format!("the watch ends after {pods} Pods"))??;
        pods += usize::from(event.starts_with(r#"{"type":"ADDED""#));
    }
    let time = Figure::seconds("100 Deployments have their 1000 Pods", start.elapsed());
    drop(events);
    thread::sleep(AFTERMATH);
    let mut figures = vec![time, Figure::seconds("- CPU of the store", store.cpu_since(&before)?)];
    if let Some(written) = store.written_since(&before)? {
        figures.push(Figure::new("- written", written.bytes as f64 / 1e6, Unit::Megabytes));
    }
    figures.push(memory(store)?);
    Ok(figures)
}

/// Stops the control plane, and stores copies of a ConfigMap. Then starts the API server alone, and waits
/// until its cache has them. The figure is the median of several starts.
pub(super) fn start_on_many_objects(plane: &mut ControlPlane, store: &dyn Store) -> Result<Figure> {
    let name = |number: u32| format!("stored-{number:08}");
    let mut first = named(&name(0));
    first["data"] = json!({"text": "x".repeat(STORED_BYTES)});
    plane.api().post(&format!("{NAMESPACE}/configmaps"), &first)?;
    plane.kill_all();

    // Through the API server, this would take minutes. All names have one length, so the encoding stays valid.
    let key = |number| format!("/registry/configmaps/default/{}", name(number));
    let (template, first_name) = (admin::value(&store.url(), &key(0))?, name(0));
    let at = template.windows(first_name.len()).position(|bytes| bytes == first_name.as_bytes());
    let at = at.context("the stored ConfigMap does not have its name")?;
    let copy = |number| {
        let mut value = template.clone();
        value[at..at + first_name.len()].copy_from_slice(name(number).as_bytes());
        (key(number), value)
    };
    admin::create_all(&store.url(), (1..STORED_OBJECTS).map(copy), store.concurrent_writes())?;

    let last_in_cache =
        format!("{NAMESPACE}/configmaps/{}?resourceVersion=0", name(STORED_OBJECTS - 1));
    let mut times = Vec::new();
    for _ in 0..STARTS {
        plane.kill_all();
        let start = Instant::now();
        plane.start_api_server()?;
        plane.wait_for(&last_in_cache)?;
        times.push(start.elapsed());
    }
    times.sort();
    Ok(Figure::seconds("start of the API server on 30,000 objects", times[STARTS / 2]))
}
