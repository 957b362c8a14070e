//! Runs the clients of a workload during the faults, and then its checker. Both are those of
//! `kvjepsen`.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::time::Duration;

use anyhow::{Result, ensure};
use harness::Members;
use harness::history::cluster_test::{ClusterTest, Violation};
use harness::history::write_generator::ClientOptions;
use harness::workload::ClientPool;
use kvjepsen::recall::{Recall, Recalled};
use kvjepsen::workload::Workload;
use kvjepsen::workload::append::AppendWorkload;
use kvjepsen::workload::auth::AuthWorkload;
use kvjepsen::workload::kubernetes::KubernetesWorkload;
use kvjepsen::workload::leases::LockWorkload;
use rand::Rng;

use crate::cluster::Cluster;
use crate::plan::{self, Plan};
use crate::{reader, restore};

/// Number of wake-ups of the clients' runtime in a burst.
const BURST_WAKE_UPS: std::ops::Range<u32> = 4..16;
/// Pause after a burst in milliseconds. It is shorter than the timeout of a call.
const PAUSE_MILLIS: std::ops::Range<u64> = 100..700;

/// Limits the load. Simulated members take no time to compute, so clients would make thousands of
/// calls in a simulated second. The process of the clients is paused after each burst instead. The
/// calls of a burst are concurrent, which is where the faults of a server show.
#[derive(Default)]
pub struct Throttle {
    is_on: AtomicBool,
    wake_ups_left: AtomicU32,
}

impl Throttle {
    /// Called each time that the runtime has nothing to do.
    pub fn on_park(&self) {
        if self.is_on.load(Relaxed) && self.wake_ups_left.fetch_sub(1, Relaxed) == 0 {
            let mut rng = rand::rng();
            self.wake_ups_left.store(rng.random_range(BURST_WAKE_UPS), Relaxed);
            std::thread::sleep(Duration::from_millis(rng.random_range(PAUSE_MILLIS)));
        }
    }

    async fn during(&self, faults: impl Future<Output = Result<()>>) -> Result<()> {
        self.is_on.store(true, Relaxed);
        let result = faults.await;
        self.is_on.store(false, Relaxed);
        result
    }
}

/// Runs the clients until `faults` is done, after which all members must serve. Returns what the
/// clients have done.
///
/// # Errors
/// If the history breaks a guarantee, or the members do not end with the same data.
pub async fn run(
    plan: &Plan,
    cluster: Cluster,
    throttle: &Throttle,
    faults: impl Future<Output = Result<()>>,
) -> Result<String> {
    let (faults, pause) = (throttle.during(faults), plan.client_pause);
    // The reader and the clients that check the history have no user.
    let endpoints = (plan.workload != plan::Workload::Auth).then(|| cluster.endpoints());
    let recall = endpoints.clone().map(Recall::start);
    let faults = async {
        match endpoints {
            Some(endpoints) => reader::read_during(endpoints, faults).await,
            None => faults.await,
        }
    };
    let members = cluster.clone();
    let summary = match plan.workload {
        plan::Workload::Mixed => run_mixed(cluster, pause, faults).await,
        plan::Workload::Append => run_workload::<AppendWorkload>(cluster, pause, faults).await,
        plan::Workload::Kubernetes => {
            run_workload::<KubernetesWorkload>(cluster, pause, faults).await
        }
        plan::Workload::Leases => run_workload::<LockWorkload>(cluster, pause, faults).await,
        plan::Workload::Auth => {
            cluster.leader().await?;
            run_workload::<AuthWorkload>(cluster, pause, faults).await
        }
    }?;
    let Some(recall) = recall else { return Ok(summary) };
    let Recalled { revisions, compared_reads, reads } = Box::pin(recall.check(&members)).await?;
    let restores =
        if plan.settings.makes_backups { restore::check(&members, &reads).await? } else { 0 };
    Ok(format!(
        "{summary}; recalled {revisions} revisions, {compared_reads} reads and {restores} restores"
    ))
}

async fn run_mixed(
    cluster: Cluster,
    pause: Duration,
    faults: impl Future<Output = Result<()>>,
) -> Result<String> {
    let bound_readers = (rand::rng().random_range(cluster.member_indices()), 1);
    let mut test = ClusterTest::new(cluster, rand::random());
    let options = ClientOptions { bound_readers, keys: 50, pause, ..ClientOptions::default() };
    test.start_clients(options);
    faults.await?;
    let acknowledged = test.check().await?.acknowledged;
    let calls: Vec<String> =
        test.tally.iter().map(|(kind, count)| format!("{count} {kind}")).collect();
    Ok(format!("{acknowledged} writes acknowledged; {}", calls.join(", ")))
}

async fn run_workload<W: Workload>(
    mut cluster: Cluster,
    pause: Duration,
    faults: impl Future<Output = Result<()>>,
) -> Result<String> {
    W::set_up(&mut cluster).await?;
    let mut clients = ClientPool::new(cluster.endpoints(), Arc::default());
    clients.set_pause(pause);
    let workload = W::start(&mut clients, rand::random());
    faults.await?;
    clients.stop().await;
    let problems = workload.check(&cluster, clients.context()).await?;
    ensure!(problems.is_empty(), Violation(problems));
    cluster.wait_converged().await?;
    // The faults of a single run may leave the clients with few answers.
    let summary = W::summarize(&clients.context().history(), 0);
    Ok(summary.unwrap_or_else(|too_few| too_few.to_string()))
}
