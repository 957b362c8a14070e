//! Takes a new cluster of etcd through the steps of a plan.

pub(super) mod auth;
pub(super) mod data;
mod membership;
mod operations;

use std::path::Path;

use anyhow::{Context, Result};
use proto::etcdserverpb::AlarmType;
use rand::rngs::StdRng;

use super::cluster::Cluster;
use super::plan::{Plan, Step, pick};
use super::session::{Session, wait_caught_up};
use crate::common::round_rng;

/// Returns the running cluster at the end of its past.
pub(super) async fn age(plan: &Plan, dir: &Path) -> Result<Cluster> {
    let mut cluster = Cluster::new(plan.first_release, plan.storage, dir);
    for name in &plan.founders {
        cluster.insert(*name, false)?;
    }
    operations::start_all(&mut cluster).await.context("the first start")?;

    for (number, step) in (1..).zip(&plan.past) {
        let mut rng = round_rng(plan.seed.into(), number);
        let result = take_step(&mut cluster, plan, *step, &mut rng).await;
        result.with_context(|| format!("step {number}, {step:?}"))?;
    }
    Ok(cluster)
}

async fn take_step(cluster: &mut Cluster, plan: &Plan, step: Step, rng: &mut StdRng) -> Result<()> {
    let voter = pick(rng, &cluster.running_voters());
    let session = &mut Session::new(cluster, voter);
    match step {
        Step::Writes => data::write(session, rng).await?,
        Step::Leases => data::use_leases(session, rng).await?,
        Step::ExpiredLease => data::expire_lease(session, rng).await?,
        Step::Compaction => data::compact(session, rng).await?,
        Step::RefusedWrites => data::send_refused(session).await?,
        Step::PassingAlarm => {
            data::raise_alarm(session, pick(rng, &[AlarmType::Nospace, AlarmType::Corrupt]))
                .await?;
            data::disarm_alarms(session).await?;
        }
        Step::LastingAlarm => data::raise_alarm(session, AlarmType::Nospace).await?,
        Step::UsersAndRoles => auth::change_users_and_roles(session, rng).await?,
        Step::EnableAuth => auth::enable(session).await?,
        Step::DisableAuth => auth::disable(session).await?,
        Step::RefusedAuthRequests => auth::send_refused(session).await?,
        Step::RefusedMemberChanges => membership::send_refused(cluster, voter).await?,
        Step::AddVoter(name) => membership::add(cluster, name, false).await?,
        Step::AddLearner(name) => membership::add(cluster, name, true).await?,
        Step::Promote(name) => membership::promote(cluster, name).await?,
        Step::Move(name) => membership::relocate(cluster, name).await?,
        Step::Remove(name) => membership::remove(cluster, name).await?,
        Step::HealthProbes => operations::probe_health(cluster)?,
        Step::Defragment(name) => operations::defragment(cluster, name).await?,
        Step::Outage(name, stop) => operations::outage(cluster, name, stop, rng).await?,
        Step::RestartAll(stop) => operations::restart_all(cluster, stop).await?,
        Step::Restore => operations::restore(cluster, voter, rng).await?,
        Step::Upgrade => operations::upgrade(cluster, plan.release).await?,
    }
    wait_caught_up(cluster).await
}
