//! Collects the state of a cluster, for `status` and `doctor`.
//!
//! ```text
//!   endpoints ──▶ ask each ──▶ the list of members ──▶ ask those that are left ──▶ Survey ──▶ findings
//! ```
//! A member is asked at the given endpoint that leads to it, or else at the client URLs that it
//! publishes. The requests are calls that etcd has, too, and the metrics page. None of them writes
//! anything, and only the [`reads`] wait for a quorum. A machine that is switched off takes less than two seconds:
//! once one member has answered, the others are asked while the remaining endpoints are still
//! tried, and only a member that is found to be alive gets more time.

mod probe;
mod reads;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use client::health::{
    Diagnosis, KnownMember, Member, MemberAnswer, Stranger, Survey, UnreachableEndpoint,
    without_scheme,
};
use client::transport;
use futures_util::future::join_all;
use proto::etcdserverpb as pb;
use tokio::task::JoinSet;

use crate::failure::{Failure, Kind};
use crate::operations::{history_checks, usage};
use crate::options::{Options, node};
use crate::session::diagnosis::unix_seconds;
use crate::session::{CallKind, EndpointError, NoEndpoint, Session, join_ordered};
use probe::{
    EndpointAnswers, ProbeResult, non_member, position, probe_endpoint, status, unmatched_endpoints,
};

/// Time in which members notice that one of them has failed.
const PEER_VIEW_DELAY: Duration = Duration::from_millis(2500);

/// Collects the data of all members. If the endpoint is that of a damaged member, or that of this machine's own
/// member while it is down, the other members are asked.
pub(crate) async fn survey_cluster(options: &Options) -> Result<Survey, Failure> {
    let mut survey = survey_endpoints(options).await?;
    if survey.members.is_empty() {
        survey = survey_others(options, survey).await?;
    }
    let is_given = |answer: &&MemberAnswer| options.endpoints.contains(&answer.endpoint);
    let reaches_voter = survey.answers().filter(is_given).any(|answer| !answer.status.is_learner);
    let own_machine = node::examine(Path::new("/"), &options.endpoints);
    Ok(Survey { reaches_no_voter: !reaches_voter, own_machine, ..survey })
}

/// `given` is the survey of the given endpoints, at which no member answers.
async fn survey_others(options: &Options, given: Survey) -> Result<Survey, Failure> {
    let mut endpoints = node::cluster_of(Path::new("/"), &options.endpoints);
    endpoints.extend(members_known_to_damaged(&given).into_iter().flat_map(|it| it.client_urls));
    endpoints.sort();
    endpoints.dedup();
    if endpoints.is_empty() {
        return Ok(given);
    }

    let mut of_others = survey_endpoints(&Options { endpoints, ..options.clone() }).await?;
    if of_others.members.is_empty() {
        of_others.members = silent_members(&of_others);
    }
    if of_others.members.is_empty() {
        return Ok(given);
    }
    // The user has not given these endpoints, and they may be outdated.
    of_others.unmatched_endpoints.clear();
    // The others may have moved on without this machine's member, and then do not miss it.
    if of_others.members.iter().all(|member| member.answer.is_ok()) {
        of_others.unmatched_endpoints = given.unmatched_endpoints;
    }
    Ok(of_others)
}

/// Returns the member list of the damaged member with the best data.
fn members_known_to_damaged(survey: &Survey) -> Vec<KnownMember> {
    let damaged = survey.unmatched_endpoints.iter().filter_map(|it| it.cause.damage.as_ref());
    let best = damaged.max_by_key(|damage| damage.readable.rank());
    best.map(|damage| damage.members.clone()).unwrap_or_default()
}

/// Returns the members of a cluster in which at most damaged ones run.
fn silent_members(survey: &Survey) -> Vec<Member> {
    let mut members = Vec::new();
    for KnownMember { id, name, is_learner, peer_urls, client_urls } in
        members_known_to_damaged(survey)
    {
        let attempts =
            survey.unmatched_endpoints.iter().filter(|it| client_urls.contains(&it.endpoint));
        let attempt = attempts.max_by_key(|it| it.cause.damage.is_some());
        let answer = Err(attempt.cloned().unwrap_or_else(no_client_url));
        members.push(Member { id, name, is_learner, peer_urls, answer });
    }
    members.sort_by(|one, other| one.name.cmp(&other.name));
    members
}

/// Collects everything that the findings of `doctor` need.
pub(crate) async fn examine(options: &Options) -> Result<Survey, Failure> {
    let mut survey = survey_cluster(options).await?;
    check_auth_enabled(options, &mut survey).await;
    if let Some((_, true)) = survey.longest_history() {
        survey.busiest_prefix = history_checks::busiest_prefix(options).await;
    }
    if survey.is_quota_nearly_full()
        && let Ok(mut session) = Session::reach(options.clone()).await
    {
        survey.largest_prefix = usage::largest_prefix(&mut session).await;
    }
    Ok(survey)
}

/// Finds out whether the members that do not answer are down, or only out of this machine's reach.
async fn check_silent_members(options: &Options, survey: &mut Survey) {
    if survey.seen_only_by_peers().is_empty() {
        return;
    }
    tokio::time::sleep(PEER_VIEW_DELAY).await;
    let answers = survey.members.iter_mut().filter_map(|member| member.answer.as_mut().ok());
    let refresh = async |answer: &mut MemberAnswer| {
        // A load balancer may lead to another member this time.
        if let Ok(Ok(fresh)) = probe_endpoint(options.clone(), answer.endpoint.clone()).await
            && fresh.header.member_id == answer.header.member_id
        {
            *answer = fresh;
        }
    };
    join_all(answers.map(refresh)).await;
    survey.out_of_reach = survey.seen_only_by_peers();
}

/// Returns the members that have answered, for a proxy that does not list them. Their IDs serve as names.
fn members_behind_proxy(answers: &[MemberAnswer], cluster: u64) -> Vec<pb::Member> {
    let of_cluster = answers.iter().filter(|answer| answer.header.cluster_id == cluster);
    let roles: BTreeMap<u64, bool> =
        of_cluster.map(|answer| (answer.header.member_id, answer.status.is_learner)).collect();
    let member = |(id, is_learner)| pb::Member {
        id,
        name: format!("{id:x}"),
        is_learner,
        ..pb::Member::default()
    };
    roles.into_iter().map(member).collect()
}

async fn survey_endpoints(options: &Options) -> Result<Survey, Failure> {
    if options.endpoints.is_empty() {
        return Err(Failure::no_endpoints());
    }
    let certificates = |path: &Option<PathBuf>| {
        let found = path.as_deref().map(transport::certificates_in);
        found.and_then(Result::ok).unwrap_or_default()
    };
    let mut survey = Survey {
        client_certificate: certificates(&options.tls.cert).into_iter().next(),
        authorities: certificates(&options.tls.cacert),
        now: unix_seconds(),
        ..Survey::default()
    };
    let options = &match log_in_once(options).await? {
        Ok(options) => options,
        Err(unmatched) => {
            return Ok(Survey { unmatched_endpoints: unmatched, ..survey });
        }
    };
    let mut seen = EndpointAnswers::default();
    let mut probes = JoinSet::new();
    for endpoint in &options.endpoints {
        probes.spawn(probe_endpoint(options.clone(), endpoint.clone()));
    }
    seen.wait_for_first(&mut probes).await?;
    let (cluster, listed_by, found) = loop {
        let Some(cluster) = seen.cluster(&options.endpoints) else {
            seen.unreachable
                .sort_by_key(|unreachable| position(&options.endpoints, &unreachable.endpoint));
            return Ok(Survey { unmatched_endpoints: seen.unreachable, ..survey });
        };
        let mut searches = Vec::new();
        let mut list = match members(options, &seen.answers, cluster).await {
            Ok(list) => list,
            Err(failure) => {
                if !seen.drop_stopped(options).await? {
                    return Err(failure);
                }
                seen.wait_for_first(&mut probes).await?;
                continue;
            }
        };
        // etcd's gRPC proxy lists itself, without an ID.
        survey.is_behind_proxy = list.members.iter().any(|member| member.id == 0);
        if survey.is_behind_proxy {
            list.members = members_behind_proxy(&seen.answers, cluster);
        }
        let listed: Vec<u64> = list.members.iter().map(|member| member.id).collect();
        for member in list.members {
            let is_from_member = |answer: &&MemberAnswer| answer.header.member_id == member.id;
            let known = seen.answers.iter().find(is_from_member).cloned();
            searches.push(find_member(
                options.clone(),
                cluster,
                listed.clone(),
                member,
                known,
                seen.unreachable.clone(),
            ));
        }
        let late = std::mem::take(&mut probes).join_all();
        let (found, late) = tokio::join!(join_ordered(searches), late);
        late.into_iter().try_for_each(|result| result.map(|result| seen.add(result)))?;
        // Late answers may show that most endpoints lead to another cluster.
        if seen.cluster(&options.endpoints) == Some(cluster) {
            break (cluster, list.header.unwrap_or_default().member_id, found);
        }
    };
    let mut urls = Vec::new();
    let mut client_urls = BTreeMap::new();
    for found in found {
        let (mut member, member_urls) = found?;
        client_urls.insert(member.id, member_urls.clone());
        urls.push((member.name.clone(), member_urls));
        let late = seen.answers.iter().position(|answer| answer.header.member_id == member.id);
        if let Some(late) = late.map(|at| seen.answers.swap_remove(at))
            && member.answer.is_err()
        {
            member.answer = Ok(late);
        }
        survey.members.push(member);
    }
    survey.unmatched_endpoints = unmatched_endpoints(seen.unreachable, urls).await;
    // The remaining answers are from second endpoints of members, and from servers that are no
    // members.
    let is_member = |id| survey.members.iter().any(|member| member.id == id);
    seen.answers.retain(|answer| !is_member(answer.header.member_id));
    survey
        .unmatched_endpoints
        .extend(seen.answers.into_iter().map(|answer| non_member(answer, cluster)));
    survey.unmatched_endpoints.sort_by_key(|it| position(&options.endpoints, &it.endpoint));
    survey.name_successors();
    survey.members.sort_by(|one, other| one.name.cmp(&other.name));
    survey.discard_other_clusters(listed_by);
    check_silent_members(options, &mut survey).await;
    reads::read_at_voters(options, &mut survey, &client_urls).await;
    survey.mark_lagging(|_, endpoint| applied_index(options.for_endpoint(&endpoint))).await;
    Ok(survey)
}

/// Requests whether authentication is enabled, which an etcd answers through its log.
async fn check_auth_enabled(options: &Options, survey: &mut Survey) {
    let Some(leader) = survey.answers().find(|it| it.read == Some(Ok(()))) else {
        return;
    };
    let Ok(mut session) = Session::reach(options.for_endpoint(&leader.endpoint)).await else {
        return;
    };
    let request = pb::AuthStatusRequest {};
    let answer =
        session.call(CallKind::Read, |to| async move { to.auth().auth_status(request).await });
    survey.auth_enabled = match answer.await {
        Ok(status) => Some(status.enabled),
        Err(failure) if matches!(failure.kind, Kind::NoLogin | Kind::PermissionDenied) => {
            Some(true)
        }
        Err(_) => None,
    };
}

/// Logs in once. Every member accepts the token, even if it cannot issue one itself. If no login
/// succeeds, returns the reason of each endpoint.
async fn log_in_once(
    options: &Options,
) -> Result<Result<Options, Vec<UnreachableEndpoint>>, Failure> {
    if options.login.is_none() || options.token.is_some() {
        return Ok(Ok(options.clone()));
    }
    let no_endpoint = match Session::reach(options.clone()).await {
        Ok(session) => return Ok(Ok(session.authenticated_options())),
        Err(no_endpoint) => no_endpoint.diagnosed(options).await,
    };
    match no_endpoint {
        NoEndpoint::User(failure) => Err(failure),
        NoEndpoint::All(errors) => {
            let unreachable =
                |EndpointError { endpoint, cause, .. }| UnreachableEndpoint { endpoint, cause };
            Ok(Err(errors.into_iter().map(unreachable).collect()))
        }
    }
}

/// Returns the members of a cluster, from the first member that lists them. Voters with a leader
/// and the highest applied index are asked first: learners may refuse, and a member that is
/// behind may have an old list.
async fn members(
    options: &Options,
    answers: &[MemberAnswer],
    cluster: u64,
) -> Result<pb::MemberListResponse, Failure> {
    let mut answers: Vec<&MemberAnswer> =
        answers.iter().filter(|answer| answer.header.cluster_id == cluster).collect();
    answers.sort_by_key(|MemberAnswer { status, .. }| {
        Reverse((!status.is_learner, status.leader != 0, status.raft_applied_index))
    });
    let mut last_failure = Failure::no_endpoints();
    for answer in answers {
        let list = async {
            let mut session = Session::open(options.for_endpoint(&answer.endpoint)).await?;
            session.members(false).await
        };
        match list.await {
            Ok(list) => return Ok(list),
            Err(failure) => last_failure = failure,
        }
    }
    Err(last_failure)
}

/// Finds the answer of a member: that of a given endpoint, or else from its client URLs, which are
/// returned, too.
async fn find_member(
    options: Options,
    cluster: u64,
    listed: Vec<u64>,
    member: pb::Member,
    known: Option<MemberAnswer>,
    unreachable: Vec<UnreachableEndpoint>,
) -> Result<(Member, Vec<String>), Failure> {
    let pb::Member { id, name, peer_ur_ls: peer_urls, client_ur_ls: urls, is_learner } = member;
    let answer = match known {
        Some(answer) => Ok(answer),
        None => {
            let mut answer = Err(no_client_url());
            for result in
                join_ordered(urls.iter().map(|url| probe_url(&options, url, &unreachable))).await
            {
                let result = result?.and_then(|answer| match answer.header.member_id == id {
                    true => Ok(answer),
                    false => Err(other_member(answer, cluster, &listed)),
                });
                // An error replaces only the initial one, which has no endpoint.
                if result.is_ok()
                    || matches!(&answer, Err(UnreachableEndpoint { endpoint, .. }) if endpoint.is_empty())
                {
                    answer = result;
                }
                if answer.is_ok() {
                    break;
                }
            }
            answer
        }
    };
    Ok((Member { id, name, is_learner, peer_urls, answer }, urls))
}

/// Collects the data at a URL, unless it is an endpoint that did not answer before.
fn probe_url(
    options: &Options,
    url: &str,
    unreachable: &[UnreachableEndpoint],
) -> impl Future<Output = ProbeResult> + 'static {
    let earlier_failure = unreachable
        .iter()
        .find(|unreachable| without_scheme(&unreachable.endpoint) == without_scheme(url))
        .cloned();
    let (options, url) = (options.clone(), url.to_owned());
    async move {
        match earlier_failure {
            Some(unreachable) => Ok(Err(unreachable)),
            None => probe_endpoint(options, url).await,
        }
    }
}

fn no_client_url() -> UnreachableEndpoint {
    let cause =
        Diagnosis::new("it has not published a client URL", "wait, or check it on its machine");
    UnreachableEndpoint { endpoint: String::new(), cause }
}

fn other_member(answer: MemberAnswer, cluster: u64, listed: &[u64]) -> UnreachableEndpoint {
    let advice = "start it with --advertise-client-urls that are reachable from this machine";
    let cause = if answer.header.cluster_id == cluster {
        let is_unlisted = !listed.contains(&answer.header.member_id) && answer.status.leader == 0;
        let stranger =
            is_unlisted.then_some(Stranger::Unlisted { revision: answer.header.revision });
        Diagnosis { stranger, ..Diagnosis::new("another member answers there", advice) }
    } else {
        Diagnosis::other_cluster(&answer.header)
    };
    UnreachableEndpoint { endpoint: answer.endpoint, cause }
}

async fn applied_index(options: Options) -> Option<u64> {
    let session = Session::reach(options.clone()).await.ok()?;
    Some(status(&session, &options).await.ok()?.ok()?.raft_applied_index)
}
