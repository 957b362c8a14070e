//! Collects the data of the server at each given endpoint, and finds the endpoints that lead to no
//! member.

use std::net::SocketAddr;
use std::time::Duration;

use client::health::{
    ClockOffset, Diagnosis, MemberAnswer, MemberMetrics, UnreachableEndpoint, without_scheme,
};
use client::transport::{self, Address, Certificate};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::StatusResponse;
use tokio::net::lookup_host;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use crate::failure::{Failure, connection_error};
use crate::options::Options;
use crate::session::diagnosis::{self, unix_seconds};
use crate::session::{EndpointError, NoEndpoint, Session, join_ordered};

/// Time to wait for other endpoints after the first has answered.
const GRACE_PERIOD: Duration = Duration::from_millis(100);
/// Time limit for looking up the address of an endpoint that does not answer.
const LOOKUP_TIME: Duration = Duration::from_millis(200);

/// Results of the endpoints that were asked.
#[derive(Default)]
pub(super) struct EndpointAnswers {
    pub(super) answers: Vec<MemberAnswer>,
    pub(super) unreachable: Vec<UnreachableEndpoint>,
}

impl EndpointAnswers {
    pub(super) fn add(&mut self, result: Result<MemberAnswer, UnreachableEndpoint>) {
        match result {
            Ok(answer) => self.answers.push(answer),
            Err(unreachable) => self.unreachable.push(unreachable),
        }
    }

    /// Waits until a voter has answered and the other endpoints had `GRACE_PERIOD` to do so, or until
    /// all probes have ended. A learner is not enough, because it may refuse to list the members.
    pub(super) async fn wait_for_first(
        &mut self,
        probes: &mut JoinSet<ProbeResult>,
    ) -> Result<(), Failure> {
        let mut deadline = None;
        loop {
            let next = probes.join_next();
            let result = match deadline {
                None => next.await,
                Some(deadline) => match timeout_at(deadline, next).await {
                    Ok(result) => result,
                    Err(_) => return Ok(()),
                },
            };
            let Some(result) = result else { return Ok(()) };
            self.add(result.expect("no task panics: that ends the process")?);
            if deadline.is_none() && self.answers.iter().any(|it| !it.status.is_learner) {
                deadline = Some(Instant::now() + GRACE_PERIOD);
            }
        }
    }

    /// Asks the endpoints that have answered once more. Returns true if one of them has stopped since.
    pub(super) async fn drop_stopped(&mut self, options: &Options) -> Result<bool, Failure> {
        let earlier = std::mem::take(&mut self.answers);
        for answer in &earlier {
            self.add(probe_endpoint(options.clone(), answer.endpoint.clone()).await?);
        }
        Ok(self.answers.len() < earlier.len())
    }

    /// Returns the cluster that most endpoints lead to, of several the first. `None` if no endpoint
    /// answers.
    pub(super) fn cluster(&mut self, endpoints: &[String]) -> Option<u64> {
        self.answers.sort_by_key(|answer| position(endpoints, &answer.endpoint));
        let ids: Vec<u64> = self.answers.iter().map(|answer| answer.header.cluster_id).collect();
        let count = |id: u64| ids.iter().filter(|other| **other == id).count();
        ids.iter().copied().rev().max_by_key(|id| count(*id))
    }
}

pub(super) fn position(endpoints: &[String], endpoint: &str) -> usize {
    endpoints.iter().position(|given| given == endpoint).unwrap_or(endpoints.len())
}

/// Returns the endpoints that do not answer and belong to no member. Each member has its name and
/// its URLs. An endpoint may name a member's machine in another way, so the addresses are compared,
/// or the member's name if the endpoint has no address.
pub(super) async fn unmatched_endpoints(
    unreachable: Vec<UnreachableEndpoint>,
    members: Vec<(String, Vec<String>)>,
) -> Vec<UnreachableEndpoint> {
    let urls = members.iter().flat_map(|(_, urls)| urls);
    let urls: Vec<String> = urls.cloned().collect();
    let is_new = |unreachable: &UnreachableEndpoint| {
        urls.iter().all(|url| without_scheme(url) != without_scheme(&unreachable.endpoint))
    };
    let unknown: Vec<UnreachableEndpoint> = unreachable.into_iter().filter(is_new).collect();
    if unknown.is_empty() {
        return unknown;
    }
    let all = unknown.iter().map(|unreachable| unreachable.endpoint.clone()).chain(urls);
    let mut found = join_ordered(all.map(addresses)).await;
    let of_members = found.split_off(unknown.len()).concat();
    let is_unmatched = |(unreachable, found): &(UnreachableEndpoint, Vec<SocketAddr>)| {
        let host =
            without_scheme(&unreachable.endpoint).split(['.', ':']).next().unwrap_or_default();
        match found.is_empty() {
            true => members.iter().all(|(name, _)| !name.eq_ignore_ascii_case(host)),
            false => found.iter().all(|address| !of_members.contains(address)),
        }
    };
    let unmatched = unknown.into_iter().zip(found).filter(is_unmatched);
    unmatched.map(|(unreachable, _)| unreachable).collect()
}

/// Returns the addresses of an endpoint, none if its name cannot be looked up.
async fn addresses(endpoint: String) -> Vec<SocketAddr> {
    let Some(Address { host, port }) = Address::parse(without_scheme(&endpoint)) else {
        return Vec::new();
    };
    let found = tokio::time::timeout(LOOKUP_TIME, lookup_host((host, port))).await;
    found.ok().and_then(Result::ok).map(Iterator::collect).unwrap_or_default()
}

/// Explains an answer of a server that is no member of the cluster.
pub(super) fn non_member(answer: MemberAnswer, cluster: u64) -> UnreachableEndpoint {
    let theirs = answer.header.cluster_id;
    let cause = if answer.status.leader == 0 && answer.status.raft_applied_index == 0 {
        let reason = "its cluster has not started: a majority of the members must run";
        let peers = answer.metrics.iter().flat_map(|metrics| &metrics.unreachable_peers);
        let peers: String = peers.map(|peer| format!(". It cannot reach {peer}")).collect();
        Diagnosis::new(
            format!("{reason}{peers}"),
            "start the other members of its --initial-cluster",
        )
    } else if theirs != cluster {
        let reason = format!("it is a member of another cluster, {theirs:x}");
        Diagnosis::new(reason, "pass the endpoints of one cluster in --endpoints")
    } else {
        let reason = "it was removed from the cluster";
        Diagnosis::new(reason, "stop it, and drop it from --endpoints")
    };
    UnreachableEndpoint { endpoint: answer.endpoint, cause }
}

/// Time limit for the connection, and for the response. After it, kvctl checks whether the member
/// is alive, and only then waits longer.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// Returns the time limit of a first attempt. A timeout that the user has set is not shortened.
fn first_timeout(options: &Options, timeout: Duration) -> Duration {
    if options.has_set_timeout { timeout } else { timeout.min(PROBE_TIMEOUT) }
}

/// Data of a server, or the reason why there is none. The outer error concerns the user, so every
/// endpoint would return it.
pub(super) type ProbeResult = Result<Result<MemberAnswer, UnreachableEndpoint>, Failure>;

/// Collects the data of the server at an endpoint.
pub(super) async fn probe_endpoint(options: Options, endpoint: String) -> ProbeResult {
    let options = options.for_endpoint(&endpoint);
    let unreachable = |cause| Ok(Err(UnreachableEndpoint { endpoint: endpoint.clone(), cause }));
    let session = match connect(&options).await? {
        Ok(session) => session,
        Err(cause) => return unreachable(cause),
    };
    let status = match status(&session, &options).await? {
        Ok(status) => status,
        Err(cause) => return unreachable(cause),
    };
    let Some(header) = status.header else {
        return unreachable(Diagnosis::new(
            "the server there is neither kvd nor etcd",
            "check --endpoints",
        ));
    };
    let limit = response_timeout(&options);
    let (certificate, clock, metrics) = match tokio::time::timeout(limit, http_data(&options)).await
    {
        Ok(page) => page,
        Err(_) => (None, None, Err("the request for /metrics timed out".to_owned())),
    };
    Ok(Ok(MemberAnswer {
        endpoint,
        header,
        status,
        is_lagging: false,
        read: None,
        certificate,
        peer_certificate: None,
        clock,
        metrics,
    }))
}

/// Connects to the only endpoint of the options.
async fn connect(options: &Options) -> Result<Result<Session, Diagnosis>, Failure> {
    let dial_timeout = first_timeout(options, options.dial_timeout);
    let mut first = Options { dial_timeout, ..options.clone() };
    loop {
        let no_endpoint = match Session::reach(first.clone()).await {
            Ok(session) => return Ok(Ok(session)),
            Err(no_endpoint) => no_endpoint,
        };
        let cause = match no_endpoint.diagnosed(options).await {
            NoEndpoint::User(failure) => return Err(failure),
            NoEndpoint::All(wrong) => {
                wrong.into_iter().next().map(|EndpointError { cause, .. }| cause)
            }
        };
        let cause = cause.unwrap_or_else(|| diagnosis::of_reason("no connection was attempted"));
        if !diagnosis::is_alive(&cause) || first.dial_timeout == options.dial_timeout {
            return Ok(Err(cause));
        }
        first.dial_timeout = options.dial_timeout;
    }
}

/// Time limit for the status. A member that is alive returns it at once, so the default is that of a
/// connection.
pub(super) fn response_timeout(options: &Options) -> Duration {
    options.command_timeout_set.unwrap_or(options.dial_timeout)
}

pub(super) async fn status(
    session: &Session,
    options: &Options,
) -> Result<Result<StatusResponse, Diagnosis>, Failure> {
    let endpoint = session.endpoint();
    let mut limit = first_timeout(options, response_timeout(options));
    loop {
        let mut maintenance = session.connection().maintenance();
        let call = maintenance.status(pb::StatusRequest {});
        match tokio::time::timeout(limit, call).await {
            Ok(Ok(status)) => {
                let mut status = status.into_inner();
                // Go's protobuf library writes one or two blanks between the fields of an alarm.
                for error in &mut status.errors {
                    *error = error.split_whitespace().collect::<Vec<_>>().join(" ");
                }
                return Ok(Ok(status));
            }
            Ok(Err(status)) => {
                return match connection_error(&status) {
                    Some(reason) => {
                        Ok(Err(diagnosis::of_connection(options, endpoint, &reason).await))
                    }
                    // A login at one member is valid at all others, so the problem is at this one.
                    None if options.login.is_some() => {
                        let why = status.message().trim_start_matches("etcdserver: ");
                        Ok(Err(Diagnosis::new(
                            why,
                            "check in its log whether it reaches the other members",
                        )))
                    }
                    None => Err(Failure::of_call(endpoint, &status)),
                };
            }
            Err(_) => {
                let cause = diagnosis::of_timeout(options, endpoint).await;
                if !diagnosis::is_alive(&cause) || limit == response_timeout(options) {
                    return Ok(Err(cause));
                }
                limit = response_timeout(options);
            }
        }
    }
}

/// Fetches what the server provides beside gRPC: the certificate, the clock and the metrics.
async fn http_data(
    options: &Options,
) -> (Option<Certificate>, Option<ClockOffset>, Result<MemberMetrics, String>) {
    let connection = match transport::connect_for_page(&options.tls, &options.endpoints[0]).await {
        Ok(connection) => connection,
        Err(why) => return (None, None, Err(format!("cannot connect for /metrics: {why}"))),
    };
    let certificate = connection.certificate.clone();
    let before = unix_seconds();
    match connection.get("/metrics").await {
        Ok(page) => {
            let after = unix_seconds();
            let metrics = match page.status {
                200 => MemberMetrics::read(&page.text, after),
                status => Err(format!("/metrics returned the status {status}")),
            };
            (certificate, page.date.map(|date| ClockOffset::new(date, before, after)), metrics)
        }
        Err(why) => (certificate, None, Err(format!("the request for /metrics failed: {why}"))),
    }
}
