//! Writes of the kubelets of three idle nodes, at the default intervals: each renews its lease
//! every 10 s, and reports its status every 5 minutes.

use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::Result;
use serde_json::{Value, json};

use super::ApiClient;
use crate::measure::date;

const NODES: u32 = 3;
const RENEW_INTERVAL: Duration = Duration::from_secs(10);
const RENEWALS_PER_STATUS: u32 = 30;
const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";

pub(crate) struct Nodes<'a> {
    api: &'a ApiClient,
    registered_at: Instant,
    /// Renewals of all nodes so far. The nodes take turns at equal distances.
    renewals: u32,
}

impl<'a> Nodes<'a> {
    /// Creates the Node and Lease objects.
    pub(crate) fn register(api: &'a ApiClient) -> Result<Self> {
        for name in (0..NODES).map(name) {
            let resources = json!({"cpu": "4", "memory": "4Gi", "pods": "500"});
            let node = json!({
                "metadata": {"name": name, "labels": {"kubernetes.io/hostname": name}},
                "status": {"capacity": resources, "images": images(), "conditions": conditions()},
            });
            let node: Value = serde_json::from_str(&api.post("/api/v1/nodes", &node)?)?;
            let uid = &node["metadata"]["uid"];
            let owner = json!({"apiVersion": "v1", "kind": "Node", "name": name, "uid": uid});
            let lease = json!({
                "metadata": {"name": name, "ownerReferences": [owner]},
                "spec": {"holderIdentity": name, "leaseDurationSeconds": 40, "renewTime": now()},
            });
            api.post(LEASES, &lease)?;
        }
        Ok(Self { api, registered_at: Instant::now(), renewals: 0 })
    }

    /// Sends the requests that are due within `time`, and returns after it.
    pub(crate) fn run(&mut self, time: Duration) -> Result<()> {
        let end = Instant::now() + time;
        loop {
            let due = self.registered_at + RENEW_INTERVAL * self.renewals / NODES;
            std::thread::sleep(due.min(end).saturating_duration_since(Instant::now()));
            if due >= end {
                return Ok(());
            }
            let (round, node) = (self.renewals / NODES, self.renewals % NODES);
            let lease = json!({"spec": {"renewTime": now()}});
            self.api.patch(&format!("{LEASES}/{}", name(node)), &lease)?;
            if round % RENEWALS_PER_STATUS == node * RENEWALS_PER_STATUS / NODES {
                let path = format!("/api/v1/nodes/{}/status", name(node));
                let status = json!({"status": {"conditions": conditions()}});
                self.api.patch(&path, &status)?;
            }
            self.renewals += 1;
        }
    }
}

fn name(node: u32) -> String {
    format!("node-{node}")
}

fn conditions() -> Value {
    let condition = |kind| {
        let status = if kind == "Ready" { "True" } else { "False" };
        json!({"type": kind, "status": status, "lastHeartbeatTime": now()})
    };
    ["MemoryPressure", "DiskPressure", "PIDPressure", "Ready"].into_iter().map(condition).collect()
}

/// Returns a list of container images, which gives a Node object a size of some kilobytes.
fn images() -> Value {
    let image = |number| {
        let [high, low]: [u128; 2] = rand::random();
        let name = format!("registry.example/image-{number}");
        let names = [format!("{name}@sha256:{high:032x}{low:032x}"), format!("{name}:v1")];
        json!({"names": names, "sizeBytes": 50_000_000})
    };
    (0..20).map(image).collect()
}

/// Returns the time in the format of RFC 3339, with microseconds.
fn now() -> String {
    let time = UNIX_EPOCH.elapsed().unwrap_or_default();
    let minute = date(time.as_secs()).replace(' ', "T");
    format!("{minute}:{:02}.{:06}Z", time.as_secs() % 60, time.subsec_micros())
}
