//! Lists the endpoints of a cluster, and checks their health.

use std::time::{Duration, Instant};

use client::health::MemberMetrics;
use client::transport;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{AlarmMember, AlarmRequest, AlarmResponse, AlarmType, RangeRequest};
use tonic::Code;

use crate::failure::{Exit, Failure, Kind};
use crate::format::Health;
use crate::options::Options;
use crate::program;
use crate::session::{CallKind, Session};

/// The client URLs of all members.
pub(crate) async fn cluster_endpoints(options: Options) -> Result<Vec<String>, Failure> {
    let mut session = Session::open(options).await.map_err(member_list_failure)?;
    let members = session.members(true).await.map_err(member_list_failure)?.members;
    let endpoints: Vec<String> =
        members.into_iter().flat_map(|member| member.client_ur_ls).collect();
    if endpoints.is_empty() {
        let message = "no member has published its client URLs yet; wait, or drop --cluster";
        return Err(Failure::new(Exit::Error, message));
    }
    Ok(endpoints)
}

fn member_list_failure(failure: Failure) -> Failure {
    failure.with_etcdctl_message(|why| {
        format!("failed to fetch endpoints from etcd cluster member list: {why}")
    })
}

/// Like [`health_of`], for a check of the whole cluster. A standby is not meant to serve clients, so it is
/// healthy if it keeps up with the leader.
pub(crate) async fn member_health_of(options: Options, endpoint: String) -> Health {
    let (health, kind) = check(options.clone(), endpoint.clone()).await;
    if program::is_etcdctl() || kind != Some(Kind::Learner) {
        return health;
    }

    let start = Instant::now();
    match is_current_standby(options, &endpoint).await {
        Ok(true) => Health { endpoint, healthy: true, took: start.elapsed(), error: String::new() },
        Ok(false) => health,
        Err(failure) => unhealthy(endpoint, start.elapsed(), failure.text()),
    }
}

/// Fails if the member cannot catch up with a leader, which a linearizable member list waits for.
async fn is_current_standby(options: Options, endpoint: &str) -> Result<bool, Failure> {
    let page = transport::page(&options.tls, endpoint, "/metrics").await.unwrap_or_default();
    let standbys = MemberMetrics::read(&page, 0).unwrap_or_default().standbys;
    if standbys.is_empty() {
        return Ok(false);
    }

    let listed = Session::open(options).await?.members(true).await?;
    Ok(listed.header.is_some_and(|header| standbys.contains(&header.member_id)))
}

/// An endpoint is healthy if it serves a linearizable read and no alarm is active. A read that is
/// rejected for lack of permission proves the same.
pub(crate) async fn health_of(options: Options, endpoint: String) -> Health {
    check(options, endpoint).await.0
}

/// Returns the health, and the kind of error if the login or the read has failed.
async fn check(options: Options, endpoint: String) -> (Health, Option<Kind>) {
    let start = Instant::now();
    let mut session = match Session::open(options).await {
        Ok(session) => session,
        Err(failure) => {
            return (unhealthy(endpoint, start.elapsed(), failure.text()), Some(failure.kind));
        }
    };
    let start = Instant::now();
    let request = RangeRequest { key: b"health".to_vec(), ..RangeRequest::default() };
    let read = session.range(request).await;
    let took = start.elapsed();
    if let Err(failure) = read
        && failure.kind != Kind::PermissionDenied
    {
        return (unhealthy(endpoint, took, failure.text()), Some(failure.kind));
    }

    let health = match active_alarms(&mut session).await.as_deref() {
        None => unhealthy(endpoint, took, "Unable to fetch the alarm list"),
        Some([]) => Health { endpoint, healthy: true, took, error: String::new() },
        Some(alarms) => unhealthy(endpoint, took, &alarm_text(alarms)),
    };
    (health, None)
}

fn unhealthy(endpoint: String, took: Duration, error: &str) -> Health {
    Health { endpoint, healthy: false, took, error: error.to_owned() }
}

/// Active alarms, `None` if the request fails. A server without the alarm API has none.
async fn active_alarms(session: &mut Session) -> Option<Vec<AlarmMember>> {
    let request = AlarmRequest { action: AlarmAction::Get.into(), ..AlarmRequest::default() };
    let call = session.call(CallKind::Read, |to| async move {
        match to.maintenance().alarm(request).await {
            Err(status) if status.code() == Code::Unimplemented => {
                Ok(tonic::Response::new(AlarmResponse::default()))
            }
            answer => answer,
        }
    });
    call.await.ok().map(|response| response.alarms)
}

fn alarm_text(alarms: &[AlarmMember]) -> String {
    let names = alarms.iter().map(|alarm| match AlarmType::try_from(alarm.alarm) {
        Ok(AlarmType::Nospace) => "NOSPACE ",
        Ok(AlarmType::Corrupt) => "CORRUPT ",
        _ => "UNKNOWN ",
    });
    "Active Alarm(s): ".to_owned() + &names.collect::<String>()
}
