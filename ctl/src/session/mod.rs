//! A connection to one of the endpoints, and calls over it.

mod connection;
pub(crate) mod diagnosis;
mod dial;

use std::time::{Duration, Instant};

use base::suggest::kvctl;
use base::text;
use proto::etcdserverpb::{
    AuthUserGetRequest, MemberListRequest, MemberListResponse, RangeRequest, RangeResponse,
};
use tokio::task::JoinSet;
use tonic::{Code, Response, Status};

use crate::failure::{
    Exit, Failure, Kind, NO_ANSWER, connection_error, is_unavailable, never_sent,
};
use crate::options::Options;
use crate::session::connection::needs_no_login;
use crate::session::diagnosis::Diagnosis;
use crate::session::dial::DialedEndpoint;
use crate::{print, program};

pub(crate) use connection::{Connection, is_auth_revision_error, is_token_error};
pub(crate) use dial::{EndpointError, NoEndpoint};

/// Maximum number of repetitions of a call that was rejected because users or roles changed, and
/// the pause before each.
const RETRIES_MAX: u32 = 20;
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// Pause between two searches for an endpoint that has a leader.
const ENDPOINT_SEARCH_PAUSE: Duration = Duration::from_millis(100);

/// Type of a call. Determines whether it may be repeated at other endpoints, and its time limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CallKind {
    /// Repeated at the next endpoint if one cannot answer.
    Read,
    /// Not repeated once it was sent: it may have taken effect although there was no response.
    Write,
    /// A write without a time limit, like etcdctl's transactions.
    UnboundedWrite,
    /// Releases a lock or a leadership. Repeating it has no effect, so it is repeated like a read.
    Release,
}

impl CallKind {
    fn is_at_most_once(self) -> bool {
        matches!(self, Self::Write | Self::UnboundedWrite)
    }
}

#[derive(Debug)]
pub(crate) struct Session {
    options: Options,
    /// The connection in use, and the position of its endpoint.
    dialed: DialedEndpoint,
    has_undecided_write: bool,
}

impl Session {
    /// Connects to the first endpoint that can serve all calls.
    pub(crate) async fn open(options: Options) -> Result<Self, Failure> {
        if options.endpoints.is_empty() {
            return Err(Failure::no_endpoints());
        }
        let reached = match program::is_etcdctl() {
            true => dial::wait(&options).await.map(|dialed| Self::new(options.clone(), dialed)),
            false => Self::reach(options.clone()).await,
        };
        match reached {
            Ok(session) => Ok(session),
            Err(no_endpoint) => Err(no_endpoint.diagnosed(&options).await.failure(&options)),
        }
    }

    /// Like [`open`](Self::open), but returns the errors of all endpoints, for callers that report
    /// them in detail.
    pub(crate) async fn reach(options: Options) -> Result<Self, NoEndpoint> {
        let dialed = dial::connect(&options, 0..options.endpoints.len()).await?;
        Ok(Self::new(options, dialed))
    }

    fn new(options: Options, dialed: DialedEndpoint) -> Self {
        Self { options, dialed, has_undecided_write: false }
    }

    /// True if a write has failed, but may have been made.
    pub(crate) fn has_undecided_write(&self) -> bool {
        self.has_undecided_write
    }

    pub(crate) fn endpoint(&self) -> &str {
        &self.options.endpoints[self.dialed.at]
    }

    pub(crate) fn command_timeout(&self) -> Duration {
        self.options.command_timeout
    }

    pub(crate) fn connection(&self) -> &Connection {
        &self.dialed.connection
    }

    /// True if the server identifies the client by its certificate alone. There is then no token
    /// that could have expired.
    fn has_no_token(&self) -> bool {
        self.options.login.is_none() && self.options.token.is_none()
    }

    /// Removes the reason of a rejection if possible, and returns true if the call can be repeated.
    /// With a login, that takes a new token, which replaces the old one; it fails if the server
    /// does not accept the login any longer. Without a token, the rejection must be due to a change
    /// of users or roles.
    pub(crate) async fn can_retry(&mut self, rejection: &str) -> bool {
        let Some(login) = &self.options.login else {
            return self.has_no_token() && is_auth_revision_error(rejection);
        };
        let limit = Some(self.options.command_timeout);
        let renewed =
            matches!(with_limit(limit, self.connection().log_in(login)).await, Ok(Ok(())));
        if renewed {
            self.options.token = None;
        }
        renewed
    }

    /// Returns the options with the token of this session. Every member accepts it, even one that
    /// cannot issue a token itself.
    pub(crate) fn authenticated_options(&self) -> Options {
        let token = self.connection().token().or_else(|| self.options.token.clone());
        Options { token, ..self.options.clone() }
    }

    /// Connects again, beginning with the endpoint after the current one. Returns whether that
    /// succeeded, and fails if the server rejects the user, because every endpoint would.
    pub(crate) async fn reopen(&mut self) -> Result<bool, Failure> {
        let count = self.options.endpoints.len();
        let order = (1..=count).map(|step| (self.dialed.at + step) % count);
        match dial::connect(&self.options, order).await {
            Ok(dialed) => {
                self.dialed = dialed;
                Ok(true)
            }
            Err(NoEndpoint::User(failure)) => Err(failure),
            Err(NoEndpoint::All(_)) => Ok(false),
        }
    }

    /// Connects to another endpoint that can serve all calls, if there is one. An election may be
    /// in progress, so it tries for as long as the command timeout.
    pub(crate) async fn switch_endpoint(&mut self) -> bool {
        let others = (0..self.options.endpoints.len()).filter(|at| *at != self.dialed.at);
        let others: Vec<usize> = others.collect();
        let deadline = Instant::now() + self.options.command_timeout;
        while !others.is_empty() && Instant::now() < deadline {
            match dial::connect(&self.options, others.clone()).await {
                Ok(dialed) if dialed.problems.is_none() => {
                    self.dialed = dialed;
                    return true;
                }
                _ => tokio::time::sleep(ENDPOINT_SEARCH_PAUSE).await,
            }
        }
        false
    }

    /// Makes a call over the connection in use. The server determines the lifetime of a token: if
    /// it has expired, the client logs in again and repeats the call. It is also repeated if users
    /// or roles changed meanwhile.
    pub(crate) async fn attempt<T, F, Fut>(&self, make: F) -> Result<Response<T>, Status>
    where
        F: Fn(Connection) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        let connection = self.connection();
        let mut answer = make(connection.clone()).await;
        for _ in 0..RETRIES_MAX {
            match &answer {
                Err(status) if self.has_no_token() && is_auth_revision_error(status.message()) => {
                    self.log_failed(status);
                }
                _ => break,
            }
            tokio::time::sleep(RETRY_PAUSE).await;
            answer = make(connection.clone()).await;
        }
        match (&answer, &self.options.login) {
            (Err(status), Some(login)) if is_token_error(status.message()) => {
                self.log_failed(status);
                match connection.log_in(login).await {
                    Err(login_error) if !needs_no_login(&login_error) => Err(login_error),
                    _ => make(connection.clone()).await,
                }
            }
            _ => answer,
        }
    }

    /// Logs a failed call if called as etcdctl, which logs each.
    fn log_failed(&self, status: &Status) {
        if program::is_etcdctl() {
            print::log_failed_call(self.endpoint(), &self.connection().last_method(), status);
        }
    }

    /// Makes a call, at the next endpoints, too, if it may be repeated, and returns the response.
    pub(crate) async fn call<T, F, Fut>(&mut self, call: CallKind, make: F) -> Result<T, Failure>
    where
        F: Fn(Connection) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        let limit = (call != CallKind::UnboundedWrite).then_some(self.options.command_timeout);
        let mut tried = Vec::new();
        loop {
            let status = match with_limit(limit, self.attempt(&make)).await {
                Ok(Ok(response)) => return Ok(response.into_inner()),
                Ok(Err(status)) => status,
                Err(waited) => {
                    self.has_undecided_write |= call.is_at_most_once();
                    return Err(self.timeout_failure(call, waited).await);
                }
            };
            self.log_failed(&status);
            let may_be_applied = call.is_at_most_once() && !never_sent(&status);
            let is_undecided = is_unavailable(&status)
                || matches!(
                    status.code(),
                    Code::DeadlineExceeded | Code::Cancelled | Code::Unknown
                );
            self.has_undecided_write |= may_be_applied && is_undecided;
            let may_fail_over = !may_be_applied && is_unavailable(&status);
            tried.push((self.dialed.at, status));
            let is_untried = |at: &usize| tried.iter().all(|(tried, _)| tried != at);
            let untried: Vec<usize> =
                (0..self.options.endpoints.len()).filter(is_untried).collect();
            if !may_fail_over || untried.is_empty() {
                return Err(self.failed_call(call, &tried, None).await);
            }
            match dial::connect(&self.options, untried).await {
                Ok(dialed) => self.dialed = dialed,
                Err(others) => return Err(self.failed_call(call, &tried, Some(others)).await),
            }
        }
    }

    pub(crate) async fn range(&mut self, request: RangeRequest) -> Result<RangeResponse, Failure> {
        let call = self.call(CallKind::Read, |to| {
            let request = request.clone();
            async move { to.kv().range(request).await }
        });
        call.await
    }

    /// Returns the members by a linearizable read, or from the endpoint's local data.
    pub(crate) async fn members(
        &mut self,
        linearizable: bool,
    ) -> Result<MemberListResponse, Failure> {
        let call = self.call(CallKind::Read, |to| async move {
            let mut request = tonic::Request::new(MemberListRequest { linearizable });
            if !program::is_etcdctl() {
                request.metadata_mut().insert(client::health::ALLOW_LEARNER_HEADER, 1_u32.into());
            }
            to.cluster().member_list(request).await
        });
        call.await
    }

    /// Connects to the other members that respond, at the endpoints of the options and at their client URLs.
    pub(crate) async fn open_others(&mut self) -> Vec<Session> {
        let listed = self.members(false).await.unwrap_or_default();
        let own = listed.header.map(|header| header.member_id);
        let others = listed.members.into_iter().filter(|it| Some(it.id) != own && !it.is_learner);
        let mut endpoints: Vec<Vec<String>> = others.map(|member| member.client_ur_ls).collect();
        let is_new = |given: &&String| {
            *given != self.endpoint()
                && !endpoints.iter().flatten().any(|url| url.ends_with(*given))
        };
        let given: Vec<_> =
            self.options.endpoints.iter().filter(is_new).map(|it| vec![it.clone()]).collect();
        endpoints.extend(given);
        let options = self.authenticated_options();
        let endpoints = endpoints.into_iter().filter(|urls| !urls.is_empty());
        let opened =
            endpoints.map(|endpoints| Self::reach(Options { endpoints, ..options.clone() }));
        join_ordered(opened).await.into_iter().flatten().collect()
    }

    /// Returns the error of a call to the endpoint in use that ended with `status`.
    pub(crate) async fn failure(&self, status: &Status) -> Failure {
        self.failed_call(CallKind::Read, &[(self.dialed.at, status.clone())], None).await
    }

    /// Returns the error of a call that failed at all endpoints in `tried`. `others` are the
    /// endpoints without a connection.
    async fn failed_call(
        &self,
        call: CallKind,
        tried: &[(usize, Status)],
        others: Option<NoEndpoint>,
    ) -> Failure {
        let endpoint = |at: usize| self.options.endpoints[at].as_str();
        // An answer of a server has priority. Endpoints without an answer are reported only if none
        // has answered.
        let answered = tried.iter().rfind(|(_, status)| connection_error(status).is_none());
        if let Some((at, status)) = answered {
            return self.with_user(Failure::of_call(endpoint(*at), status)).await;
        }
        let diagnose = |(at, status): &(usize, Status)| {
            let (options, endpoint) = (self.options.clone(), endpoint(*at).to_owned());
            let reason = connection_error(status).unwrap_or_default();
            let may_have_applied = call.is_at_most_once() && !never_sent(status);
            async move {
                let cause = diagnosis::of_connection(&options, &endpoint, &reason).await;
                (
                    endpoint,
                    if may_have_applied { diagnosis::of_unanswered_change(cause) } else { cause },
                )
            }
        };
        let unanswered = join_ordered(tried.iter().map(diagnose)).await;
        if let ([(endpoint, Diagnosis { reason, advice, .. })], None) =
            (unanswered.as_slice(), &others)
        {
            let why = format!("no answer from {endpoint}: {reason}; {advice}");
            return Failure::new(Exit::Error, why).etcdctl(NO_ANSWER);
        }
        let each =
            unanswered.iter().map(|(endpoint, cause)| format!("{endpoint} ({})", cause.reason));
        let unanswered = format!("no answer from {}", each.collect::<Vec<_>>().join(", "));
        let rest = match others {
            Some(others) => others.failure(&self.options).text().to_owned(),
            None => {
                "check that these are kvd's client ports, and whether they require TLS".to_owned()
            }
        };
        Failure::new(Exit::Error, format!("{unanswered}; {rest}")).etcdctl(NO_ANSWER)
    }

    /// Adds the user's name to a rejection that does not contain it: the common name of the
    /// client's certificate.
    async fn with_user(&self, failure: Failure) -> Failure {
        let is_refusal = matches!(failure.kind, Kind::PermissionDenied | Kind::UnknownUser);
        if !is_refusal || !self.has_no_token() || program::is_etcdctl() {
            return failure;
        }
        let Some(name) = self.options.user_name() else { return failure };
        let request = AuthUserGetRequest { name: name.clone() };
        let mut auth = self.connection().auth();
        let known = with_limit(Some(self.options.command_timeout), auth.user_get(request)).await;
        // Every user may request itself, and no device may.
        if matches!(&known, Ok(Err(status)) if status.code() == Code::PermissionDenied) {
            return failure.remedy(format!(
                "--cert is the certificate of a device: 'kvctl cert list' on a member shows its \
                 limits; while authentication is enabled, a user {} must exist and have the \
                 permission, too",
                text::shell_word(name)
            ));
        }
        let is_unknown =
            matches!(&known, Ok(Err(status)) if Kind::of_status(status) == Kind::UnknownUser);
        let name = text::shell_word(name);
        match is_unknown {
            true => failure.remedy(format!(
                "the user is {name}, the CN of --cert, and does not exist: root can create it with \
                 'user add {name} --no-password'; or pass --user"
            )),
            false if failure.kind == Kind::UnknownUser => failure,
            false => failure.remedy(format!(
                "the user is {name}, the CN of --cert: '{}' shows its permissions",
                kvctl(format!("user get {name} --detail"))
            )),
        }
    }

    /// Returns the error of a call that the endpoint in use did not answer in time.
    async fn timeout_failure(&self, call: CallKind, waited: Duration) -> Failure {
        let cause = match &self.dialed.problems {
            Some(problems) => {
                let reason = format!("no endpoint can serve the request: {problems}");
                Diagnosis::new(reason, "a quorum of members must run")
            }
            None => {
                let cause = diagnosis::of_timeout(&self.options, self.endpoint()).await;
                if call.is_at_most_once() { diagnosis::of_unanswered_change(cause) } else { cause }
            }
        };
        timed_out(self.endpoint(), waited, &cause)
    }
}

/// Returns the result of the call, or `limit` as the error if it takes longer.
async fn with_limit<T>(
    limit: Option<Duration>,
    call: impl Future<Output = T>,
) -> Result<T, Duration> {
    match limit {
        Some(limit) => tokio::time::timeout(limit, call).await.map_err(|_| limit),
        None => Ok(call.await),
    }
}

fn timed_out(
    endpoint: &str,
    waited: Duration,
    Diagnosis { reason, advice, .. }: &Diagnosis,
) -> Failure {
    let waited = crate::go::format_duration(waited);
    let message = format!("{endpoint} did not answer within {waited}; {reason}; {advice}");
    Failure::new(Exit::Error, message).etcdctl(NO_ANSWER)
}

/// Awaits all futures at once, so that one that hangs does not delay the others. The results are in
/// the order of the futures.
pub(crate) async fn join_ordered<T, F>(futures: impl IntoIterator<Item = F>) -> Vec<T>
where
    T: Send + 'static,
    F: Future<Output = T> + Send + 'static,
{
    let mut running = JoinSet::new();
    for (index, future) in futures.into_iter().enumerate() {
        running.spawn(async move { (index, future.await) });
    }
    let mut results = running.join_all().await;
    results.sort_by_key(|(index, _)| *index);
    results.into_iter().map(|(_, result)| result).collect()
}
