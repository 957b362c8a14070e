//! Collects the reports of all members.

use std::collections::BTreeMap;
use std::io;
use std::time::Instant;

use base::text;
use client::health::{self, Damage, Diagnosis, MemberAnswer, Survey, UnreachableEndpoint};
use futures_util::future::{join_all, select_ok};
use http::{Request, StatusCode};
use proto::etcdserverpb::ResponseHeader;
use store::mvcc::Member;

use super::activity::Sample;
use super::notify::SentNotification;
use super::report::MemberReport;
use super::{Monitor, REPORT_TIMEOUT};
use crate::config::Url;
use crate::net::peer_request;
use crate::raft::peer::pages::{DAMAGED_STATUS, READ_HEADER, REPORT_PATH, damage_in};
use crate::replica::records::now;

pub struct ClusterSurvey {
    pub health: Survey,
    /// The last hour of each member that answers, by its ID.
    pub activity: BTreeMap<u64, Vec<Sample>>,
    /// Time at which it was finished.
    pub(super) at: Instant,
    /// The notifications that any member knows to have been sent.
    pub(super) notifications: Vec<SentNotification>,
    /// The lowest ID of the members that answer and can deliver notifications.
    pub(super) sender: Option<u64>,
}

/// Result of the request to one member.
enum Response {
    Report(Box<(MemberAnswer, MemberReport)>),
    /// The member runs a version without reports.
    NoReport,
    /// The member runs, but one side refuses the certificate or the settings of the other.
    TlsFailed(String),
    /// A member of another cluster answers instead.
    OtherCluster(ResponseHeader),
    Damaged(DamagedMember),
    Failed(String),
}

#[derive(Clone, Debug, thiserror::Error)]
#[error("{reason}")]
struct DamagedMember {
    reason: String,
    damage: Option<Damage>,
}

pub(super) async fn collect(monitor: &Monitor) -> ClusterSurvey {
    let (own_id, mut members) = (monitor.identity.member_id, monitor.replica.store().members());
    // A new member is not in its own list before it has had a leader.
    if members.iter().all(|member| member.id != own_id) {
        members.push(Member { id: own_id, name: monitor.state.name.clone(), ..Member::default() });
    }
    members.sort_by(|one, other| one.name.cmp(&other.name));
    let is_protected =
        monitor.state.requires_certificates || monitor.replica.authorizer().is_enabled();
    let mut survey = Survey {
        auth_enabled: Some(is_protected),
        is_by_member: true,
        now: now(),
        ..Survey::default()
    };
    let (mut notifications, mut senders, mut activity) = (Vec::new(), Vec::new(), BTreeMap::new());
    let responses = join_all(members.iter().map(|member| request_report(monitor, member))).await;
    for (member, response) in members.iter().zip(responses) {
        let answer = match response {
            Response::Report(response) => {
                let (answer, report) = *response;
                notifications.extend(report.notifications);
                activity.insert(member.id, report.activity);
                senders.extend(report.can_notify.then_some(member.id));
                if member.id == own_id {
                    survey.authorities = report.certificates.authorities;
                }
                Ok(answer)
            }
            Response::NoReport => {
                survey.without_report.push(member.id);
                Err(unreachable(member, "its version of kvd sends no report".to_owned()))
            }
            Response::TlsFailed(reason) => {
                let mut unreachable = unreachable(member, reason);
                unreachable.cause.is_tls_failure = true;
                Err(unreachable)
            }
            Response::Damaged(DamagedMember { reason, damage }) => {
                let mut unreachable = unreachable(member, reason);
                unreachable.cause.damage = damage.map(Box::new);
                Err(unreachable)
            }
            Response::OtherCluster(header) => Err(UnreachableEndpoint {
                endpoint: member.peer_urls.join(","),
                cause: Diagnosis::other_cluster(&header),
            }),
            Response::Failed(reason) => Err(unreachable(member, reason)),
        };
        let Member { id, name, is_learner, peer_urls, .. } = member.clone();
        survey.members.push(health::Member { id, name, is_learner, peer_urls, answer });
    }
    let is_serving = survey.answers().any(|answer| answer.read == Some(Ok(())));
    survey.is_serving = is_serving;
    survey.name_successors();
    survey.mark_lagging(|id, _| applied_index(monitor, &members, id)).await;
    ClusterSurvey {
        health: survey,
        activity,
        at: Instant::now(),
        notifications,
        sender: senders.into_iter().min(),
    }
}

fn unreachable(member: &Member, reason: String) -> UnreachableEndpoint {
    let cause = Diagnosis::new(reason, "check its machine, its network, and its log");
    UnreachableEndpoint { endpoint: member.peer_urls.join(","), cause }
}

async fn applied_index(monitor: &Monitor, members: &[Member], id: u64) -> Option<u64> {
    let member = members.iter().find(|member| member.id == id)?;
    let Response::Report(report) = request_report(monitor, member).await else { return None };
    Some(report.0.status.raft_applied_index)
}

async fn request_report(monitor: &Monitor, member: &Member) -> Response {
    let requested_at = now();
    let report = match tokio::time::timeout(REPORT_TIMEOUT, fetch(monitor, member)).await {
        Ok(Ok(Some(report))) => report,
        Ok(Ok(None)) => return Response::NoReport,
        Ok(Err(error)) => return failure(&error),
        Err(_) => return Response::Failed("the request timed out".to_owned()),
    };
    let endpoint = member.client_urls.first().cloned().unwrap_or_default();
    // A cluster that was rebuilt by hand may repeat the IDs of this one.
    let sightings = monitor.state.sightings.current(&monitor.replica.store());
    let is_sighted = sightings.iter().any(|it| member.peer_urls.contains(&it.peer_url));
    match report.to_answer(endpoint, requested_at) {
        Some(answer) if is_sighted || answer.header.cluster_id != monitor.identity.cluster_id => {
            Response::OtherCluster(answer.header)
        }
        Some(answer) if answer.header.member_id == member.id => {
            Response::Report(Box::new((answer, report)))
        }
        _ => Response::Failed("another member answers there".to_owned()),
    }
}

fn failure(error: &anyhow::Error) -> Response {
    if let Some(damaged) = error.downcast_ref::<DamagedMember>() {
        return Response::Damaged(damaged.clone());
    }
    let reason = text::without_errno(error.root_cause());
    // The TLS library gives its errors this kind.
    match error.root_cause().downcast_ref::<io::Error>().map(io::Error::kind) {
        Some(io::ErrorKind::InvalidData) => Response::TlsFailed(reason),
        _ => Response::Failed(reason),
    }
}

/// Returns None if the member has no such page.
async fn fetch(monitor: &Monitor, member: &Member) -> anyhow::Result<Option<MemberReport>> {
    if member.id == monitor.identity.member_id {
        let read = monitor.try_read().await;
        let monitor = monitor.clone();
        return Ok(Some(tokio::task::spawn_blocking(move || monitor.report(read)).await?));
    }
    let urls: Vec<Url> = member.peer_urls.iter().filter_map(|url| Url::parse(url).ok()).collect();
    anyhow::ensure!(!urls.is_empty(), "it has no peer URL");
    // All at once, because a wrong one may fail late, or never.
    let requests = urls.iter().map(|url| {
        let request = Request::get(REPORT_PATH).header(READ_HEADER, "true");
        Box::pin(peer_request::fetch(&monitor.state.connector, url, request))
    });
    let (page, _) = select_ok(requests).await?;
    match page.status() {
        StatusCode::OK => Ok(Some(serde_json::from_slice(page.body())?)),
        StatusCode::NOT_FOUND => Ok(None),
        DAMAGED_STATUS => {
            let reason = String::from_utf8_lossy(page.body()).into_owned();
            Err(DamagedMember { reason, damage: damage_in(page.headers()) }.into())
        }
        status => anyhow::bail!("it returned {status}"),
    }
}
