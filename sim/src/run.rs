//! Runs one seed in this process.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use base::panics;
use harness::Members;
use tokio::time::{sleep, timeout};

use crate::clients::{self, Throttle};
use crate::cluster::Cluster;
use crate::ledger::Ledger;
use crate::nemesis::{Nemesis, RECOVERY_TIME};
use crate::plan::{FAULT_TIME, Plan};

/// Time after the faults in which all changes of the membership must be done, and every member must
/// commit a write.
const COMPLETION_TIME: Duration = Duration::from_secs(150);
/// Time limit of a whole run, with its checks.
const RUN_TIME_MAX: Duration = Duration::from_secs(600);
/// About a hundred times the turns of a usual run.
const TURNS_MAX: u64 = 5_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trace {
    None,
    /// The plan, the faults, and the logs of the members.
    Events,
    /// Also the debug logs, and each entry that a member applies.
    Verbose,
}

/// Returns the hash of the run, or the fault that it has shown.
///
/// # Errors
/// If the host cannot run a simulation.
pub fn run(plan: Plan, trace: Trace) -> Result<Result<u64, String>> {
    let options =
        os::Options { seed: plan.seed, has_trace: trace != Trace::None, turns_max: TURNS_MAX };
    let ledger = Ledger::default();
    let shared = ledger.clone();
    let report = os::run(options, move || test_process(&plan, &shared, trace));
    let report =
        report.context("cannot catch system calls; the host must permit seccomp filters")?;
    Ok(ledger.fault().or(report.error).map_or(Ok(report.hash), Err))
}

/// The process with the clients, the nemesis and the supervisor.
fn test_process(plan: &Plan, ledger: &Ledger, trace: Trace) -> ! {
    panics::abort_on_panic();
    os::trace(&plan.to_string());
    let cluster = Cluster::new(plan, ledger.clone(), trace == Trace::Verbose);
    let throttle = Arc::new(Throttle::default());
    let parked = throttle.clone();
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().on_thread_park(move || parked.on_park()).build();
    let runtime = runtime.expect("a simulated machine has what a runtime needs");
    let nemesis = Nemesis::new(&cluster);
    // Boxed, because each future that awaits it would have a copy on the stack in a debug build.
    let faults = Box::pin(inject_faults(plan, &cluster, &nemesis));
    let result = runtime.block_on(async {
        tokio::select! {
            biased;
            never = cluster.supervise() => never,
            never = nemesis.replace_failed() => never,
            result = clients::run(plan, cluster.clone(), &throttle, faults) => result,
            () = sleep(RUN_TIME_MAX) => Err(anyhow::anyhow!("the run does not end")),
        }
    });
    match result.and_then(|summary| cluster.check_logs().map(|()| summary)) {
        Ok(summary) => os::trace(&format!("== {} entries; {summary}", ledger.last_applied().index)),
        Err(fault) => ledger.fail(format!("{fault:#}")),
    }
    os::end_run()
}

/// Injects the faults, and checks liveness: after them, the cluster and then each member serve.
async fn inject_faults(plan: &Plan, cluster: &Cluster, nemesis: &Nemesis<'_>) -> Result<()> {
    let end_of_faults = async || sleep(FAULT_TIME.saturating_sub(os::elapsed())).await;
    let complete = async {
        nemesis.run(&plan.faults).await?;
        end_of_faults().await;
        nemesis.complete_cluster().await;
        anyhow::Ok(())
    };
    let all_serve = async {
        let Ok(result) = timeout(FAULT_TIME + COMPLETION_TIME, complete).await else {
            let members = cluster.describe().await;
            anyhow::bail!("not all members serve {COMPLETION_TIME:?} after the faults\n{members}");
        };
        result
    };
    let one_serves = async {
        end_of_faults().await;
        os::trace("== the faults end");
        let committed = timeout(RECOVERY_TIME, nemesis.commit()).await.ok();
        committed.with_context(|| format!("no write within {RECOVERY_TIME:?} after the faults"))
    };
    tokio::try_join!(biased; all_serve, one_serves).map(drop)
}
