//! Steps that change keys, leases and alarms.

use anyhow::{Result, ensure};
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{self as pb, AlarmType};
use rand::Rng;
use rand::rngs::StdRng;

use crate::takeover::plan::pick;
use crate::takeover::session::{Session, put};

/// The ID of a lease that is never granted.
const UNKNOWN_LEASE: i64 = 1;

/// There are few keys, so that most have several versions and generations.
fn random_key(rng: &mut StdRng) -> String {
    format!("key/{}/{}", rng.random_range(0..4), rng.random_range(0..8))
}

fn random_put(rng: &mut StdRng) -> pb::PutRequest {
    // The largest value needs more than one page of the database.
    let mut value = vec![0; pick(rng, &[0, 8, 8, 100, 100, 5000])];
    rng.fill(&mut value[..]);
    put(&random_key(rng), value)
}

fn random_delete(rng: &mut StdRng) -> pb::DeleteRangeRequest {
    let range_end = if rng.random_bool(0.2) { random_key(rng) } else { String::new() };
    pb::DeleteRangeRequest {
        key: random_key(rng).into(),
        range_end: range_end.into(),
        prev_kv: false,
    }
}

fn random_txn(rng: &mut StdRng) -> pb::TxnRequest {
    let exists = pb::Compare {
        key: random_key(rng).into(),
        target: CompareTarget::Version.into(),
        result: CompareResult::Greater.into(),
        target_union: Some(TargetUnion::Version(0)),
        range_end: Vec::new(),
    };
    let op = |request| pb::RequestOp { request: Some(request) };
    let mark = |branch: &str| op(Request::RequestPut(put("branch", branch)));
    pb::TxnRequest {
        compare: vec![exists],
        success: vec![mark("success"), op(Request::RequestDeleteRange(random_delete(rng)))],
        failure: vec![mark("failure"), op(Request::RequestPut(random_put(rng)))],
    }
}

pub(super) async fn write(session: &mut Session<'_>, rng: &mut StdRng) -> Result<()> {
    for _ in 0..rng.random_range(10..50) {
        match rng.random_range(0..6) {
            0 => {
                let delete = random_delete(rng);
                session.require(async |it| it.kv.delete_range(delete.clone()).await).await?;
            }
            1 => {
                let txn = random_txn(rng);
                session.require(async |it| it.kv.txn(txn.clone()).await).await?;
            }
            _ => {
                let put = random_put(rng);
                session.require(async |it| it.kv.put(put.clone()).await).await?;
            }
        }
    }
    Ok(())
}

/// Grants a lease, attaches up to three keys, and returns its ID.
async fn grant(session: &mut Session<'_>, ttl: i64, rng: &mut StdRng) -> Result<i64> {
    let id = rng.random_range(UNKNOWN_LEASE + 1..i64::MAX);
    session.offer(async |it| it.lease.lease_grant(pb::LeaseGrantRequest { ttl, id }).await).await?;

    for _ in 0..rng.random_range(0..=3) {
        let put = pb::PutRequest { lease: id, ..random_put(rng) };
        session.offer(async |it| it.kv.put(put.clone()).await).await?;
    }
    Ok(id)
}

/// Grants leases that outlive the run, and revokes some of them.
pub(super) async fn use_leases(session: &mut Session<'_>, rng: &mut StdRng) -> Result<()> {
    for _ in 0..3 {
        let id = grant(session, rng.random_range(10_000..100_000), rng).await?;
        if rng.random_bool(0.3) {
            let revoke = pb::LeaseRevokeRequest { id };
            session.offer(async |it| it.lease.lease_revoke(revoke).await).await?;
        }
    }
    Ok(())
}

pub(super) async fn expire_lease(session: &mut Session<'_>, rng: &mut StdRng) -> Result<()> {
    let id = grant(session, 1, rng).await?;

    let cluster = session.cluster;
    let is_gone = async || {
        let request = pb::LeaseLeasesRequest {};
        let list = session.require(async |it| it.lease.lease_leases(request).await).await?;
        ensure!(list.leases.iter().all(|lease| lease.id != id), "it is still listed");
        Ok(())
    };
    cluster.wait("the lease expires", is_gone).await
}

pub(super) async fn compact(session: &mut Session<'_>, rng: &mut StdRng) -> Result<()> {
    let revision = session.header().await?.revision - pick(rng, &[0, 1, 5, 20]);
    let request = pb::CompactionRequest { revision: revision.max(1), physical: rng.random() };
    session.offer(async |it| it.kv.compact(request).await).await
}

/// Sends requests that etcd refuses only after it has put them into its log.
pub(super) async fn send_refused(session: &mut Session<'_>) -> Result<()> {
    let without_lease = pb::PutRequest { lease: UNKNOWN_LEASE, ..put("refused", "") };
    let without_key = pb::PutRequest { ignore_value: true, ..put("refused", "") };
    for refused in [without_lease, without_key] {
        session.offer(async |it| it.kv.put(refused.clone()).await).await?;

        let op = |put| pb::RequestOp { request: Some(Request::RequestPut(put)) };
        let success = vec![op(put("rolled-back", "")), op(refused)];
        let txn = pb::TxnRequest { success, ..Default::default() };
        session.offer(async |it| it.kv.txn(txn.clone()).await).await?;
    }

    let future = pb::CompactionRequest { revision: 1 << 40, physical: false };
    session.offer(async |it| it.kv.compact(future).await).await?;

    let endless = pb::LeaseGrantRequest { ttl: i64::MAX, id: UNKNOWN_LEASE };
    session.offer(async |it| it.lease.lease_grant(endless).await).await?;

    let unknown = pb::LeaseRevokeRequest { id: UNKNOWN_LEASE };
    session.offer(async |it| it.lease.lease_revoke(unknown).await).await
}

/// Raises an alarm for the member of the session, and sends a write that the alarm blocks.
pub(super) async fn raise_alarm(session: &mut Session<'_>, alarm: AlarmType) -> Result<()> {
    let member_id = session.header().await?.member_id;
    let request =
        pb::AlarmRequest { action: AlarmAction::Activate.into(), member_id, alarm: alarm.into() };
    session.require(async |it| it.maintenance.alarm(request).await).await?;
    session.offer(async |it| it.kv.put(put("blocked", "")).await).await
}

pub(in crate::takeover) async fn alarms(session: &mut Session<'_>) -> Result<Vec<pb::AlarmMember>> {
    let request = pb::AlarmRequest::default();
    Ok(session.require(async |it| it.maintenance.alarm(request).await).await?.alarms)
}

pub(in crate::takeover) async fn disarm_alarms(session: &mut Session<'_>) -> Result<()> {
    for pb::AlarmMember { member_id, alarm } in alarms(session).await? {
        let request = pb::AlarmRequest { action: AlarmAction::Deactivate.into(), member_id, alarm };
        session.require(async |it| it.maintenance.alarm(request).await).await?;
    }
    Ok(())
}
