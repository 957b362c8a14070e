//! Selects the endpoint to use: the first that answers, has a leader and serves all calls.
//!
//! etcd's client connects to all endpoints at once and distributes its calls. kvctl tries them in
//! the given order, and starts each shortly after the one before, so that a host that is switched
//! off costs no timeout. If there are several endpoints, each must return its status: a frozen
//! process still accepts connections, and a learner or a member that is cut off from the others
//! cannot serve all calls.

use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use client::transport;
use proto::etcdserverpb::{StatusRequest, StatusResponse};
use tokio::task::JoinSet;
use tonic::{Code, Status};

use crate::failure::{Exit, Failure, NO_ANSWER, connection_error, root_cause};
use crate::options::{Login, Options};
use crate::session::connection::needs_no_login;
use crate::session::diagnosis::{self, Diagnosis, START_SERVER_ADVICE};
use crate::session::{Connection, ENDPOINT_SEARCH_PAUSE, join_ordered, timed_out, with_limit};
use crate::{go, print, program};

/// Time after which the next endpoint is tried, too.
const NEXT_ENDPOINT_DELAY: Duration = Duration::from_millis(200);

/// Reason why an endpoint cannot be used.
enum DialError {
    /// The endpoint or the TLS options are invalid. Contains the reason and advice.
    InvalidEndpoint(String, &'static str),
    Connection(String),
    /// The endpoint cannot log in the user at the moment. Contains the cause, and the command's
    /// error if there is no other endpoint.
    Login(Diagnosis, Failure),
    /// The user does not exist, or has another password, which is the same at all endpoints.
    User(Failure),
}

/// Suitability of an endpoint that answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum EndpointQuality {
    Full,
    /// It answers, but has this deficiency. It is used if there is nothing better.
    Limited(&'static str),
}

/// A connection. `problems` lists the problems of all endpoints if there was no better one.
#[derive(Debug)]
pub(super) struct DialedEndpoint {
    pub(super) at: usize,
    pub(super) connection: Connection,
    pub(super) problems: Option<String>,
}

/// Reason why no endpoint can be used.
#[derive(Debug)]
pub(crate) enum NoEndpoint {
    /// The user does not exist, or has another password.
    User(Failure),
    /// The errors of all endpoints.
    All(Vec<EndpointError>),
}

/// An endpoint, and its error.
#[derive(Debug)]
pub(crate) struct EndpointError {
    pub(crate) endpoint: String,
    pub(crate) cause: Diagnosis,
    /// True if a diagnosis would find no other cause.
    is_certain: bool,
    /// The error of the login, if the client got that far.
    login: Option<Failure>,
}

impl NoEndpoint {
    /// Returns the same errors, after a diagnosis of those that are not certain.
    pub(crate) async fn diagnosed(self, options: &Options) -> Self {
        let Self::All(errors) = self else { return self };
        let diagnose = |error: EndpointError| {
            let options = options.clone();
            async move {
                if error.is_certain {
                    return error;
                }
                let EndpointError { endpoint, cause, .. } = &error;
                let cause = diagnosis::of_connection(&options, endpoint, &cause.reason).await;
                EndpointError { cause, ..error }
            }
        };
        Self::All(join_ordered(errors.into_iter().map(diagnose)).await)
    }

    pub(crate) fn failure(self, options: &Options) -> Failure {
        let mut errors = match self {
            Self::User(failure) => return failure,
            Self::All(errors) => errors,
        };
        if let [EndpointError { login, .. }] = errors.as_mut_slice()
            && let Some(failure) = login.take()
        {
            return failure;
        }
        // etcdctl connects during the call, unless it has to log in first. The exit code depends on
        // that.
        let exit = if options.login.is_some() { Exit::BadConnection } else { Exit::Error };
        let text = match errors.as_slice() {
            [EndpointError { endpoint, cause: Diagnosis { reason, advice, .. }, .. }] => {
                format!("cannot reach {endpoint}: {reason}; {advice}")
            }
            several => {
                let first = several
                    .first()
                    .map_or(START_SERVER_ADVICE, |error| error.cause.advice.as_str());
                let is_common = several.iter().all(|error| error.cause.advice == first);
                let advice = if is_common { first } else { START_SERVER_ADVICE };
                format!("cannot reach any endpoint: {}; {advice}", list(several))
            }
        };
        Failure::new(exit, text).etcdctl(NO_ANSWER)
    }
}

fn list(errors: &[EndpointError]) -> String {
    let each = errors.iter().map(|of| format!("{} ({})", of.endpoint, of.cause.reason));
    each.collect::<Vec<_>>().join(", ")
}

type Attempt = (usize, Result<(Connection, EndpointQuality), DialError>);

/// Connects to the first endpoint that can serve all calls; they are tried in the given order. If
/// there is none, the first with a deficiency is used.
pub(super) async fn connect(
    options: &Options,
    order: impl IntoIterator<Item = usize>,
) -> Result<DialedEndpoint, NoEndpoint> {
    let mut order = order.into_iter().enumerate();
    let mut attempts = JoinSet::<(usize, Attempt)>::new();
    let mut found = DialAttempts::default();
    let mut next = order.next();
    loop {
        if let Some((rank, at)) = next {
            let options = options.clone();
            attempts.spawn(async move { (rank, (at, connect_to(&options, at).await)) });
            next = order.next();
        }
        let attempt = tokio::select! {
            attempt = attempts.join_next() => attempt,
            () = tokio::time::sleep(NEXT_ENDPOINT_DELAY), if next.is_some() => continue,
        };
        match attempt {
            Some(Ok((rank, attempt))) => {
                if let ControlFlow::Break(chosen) = found.add(options, rank, attempt) {
                    return chosen;
                }
            }
            Some(Err(error)) => std::panic::resume_unwind(error.into_panic()),
            None if next.is_none() => return found.choose(),
            None => {}
        }
    }
}

/// Waits for a server that is starting, like etcdctl: up to the command timeout, or up to the dial
/// timeout if it has to log in.
pub(super) async fn wait(options: &Options) -> Result<DialedEndpoint, NoEndpoint> {
    let timeout = match options.login {
        Some(_) => options.dial_timeout,
        None => options.command_timeout,
    };
    let deadline = Instant::now() + timeout;
    loop {
        let errors = match connect(options, 0..options.endpoints.len()).await {
            Err(NoEndpoint::All(errors)) if errors.iter().all(|of| of.login.is_none()) => errors,
            result => return result,
        };
        if Instant::now() + ENDPOINT_SEARCH_PAUSE >= deadline {
            let why = list(&errors);
            let status = Status::deadline_exceeded(format!("latest balancer error: {why}"));
            print::log_failed_call(&options.endpoints[0], "", &status);
            return Err(NoEndpoint::All(errors));
        }
        tokio::time::sleep(ENDPOINT_SEARCH_PAUSE).await;
    }
}

/// Attempts that gave no fully usable endpoint, by their rank in the order.
#[derive(Default)]
struct DialAttempts {
    limited: Vec<(usize, usize, Connection)>,
    errors: Vec<(usize, EndpointError)>,
}

impl DialAttempts {
    fn add(
        &mut self,
        options: &Options,
        rank: usize,
        (at, attempt): Attempt,
    ) -> ControlFlow<Result<DialedEndpoint, NoEndpoint>> {
        let (mut is_certain, mut login) = (false, None);
        let cause = match attempt {
            Ok((connection, EndpointQuality::Full)) => {
                return ControlFlow::Break(Ok(DialedEndpoint { at, connection, problems: None }));
            }
            Ok((connection, EndpointQuality::Limited(deficiency))) => {
                self.limited.push((rank, at, connection));
                diagnosis::of_reason(deficiency)
            }
            Err(DialError::User(failure)) => {
                return ControlFlow::Break(Err(NoEndpoint::User(failure)));
            }
            Err(DialError::Connection(reason)) => diagnosis::of_reason(&reason),
            Err(DialError::Login(cause, failure)) => {
                (is_certain, login) = (true, Some(failure));
                cause
            }
            Err(DialError::InvalidEndpoint(reason, advice)) => {
                is_certain = true;
                Diagnosis::new(reason, advice)
            }
        };
        let endpoint = options.endpoints[at].clone();
        if options.debug {
            print::kvctl_note(&format!("skipped the endpoint {endpoint}: {}", cause.reason));
        }
        self.errors.push((rank, EndpointError { endpoint, cause, is_certain, login }));
        ControlFlow::Continue(())
    }

    /// Returns the first endpoint with a deficiency, or all errors if there is none.
    fn choose(mut self) -> Result<DialedEndpoint, NoEndpoint> {
        self.errors.sort_by_key(|(rank, _)| *rank);
        self.limited.sort_by_key(|(rank, ..)| *rank);
        let errors: Vec<EndpointError> = self.errors.into_iter().map(|(_, error)| error).collect();
        match self.limited.into_iter().next() {
            Some((_, at, connection)) => {
                Ok(DialedEndpoint { at, connection, problems: Some(list(&errors)) })
            }
            None => Err(NoEndpoint::All(errors)),
        }
    }
}

async fn connect_to(
    options: &Options,
    at: usize,
) -> Result<(Connection, EndpointQuality), DialError> {
    let endpoint = &options.endpoints[at];
    let route = transport::route(&options.tls, options.keepalive, endpoint)
        .map_err(|error| DialError::InvalidEndpoint(error.reason, error.remedy))?;
    let deadline = tokio::time::Instant::now() + options.dial_timeout;
    let channel = match tokio::time::timeout_at(deadline, route.connect()).await {
        Ok(Ok(channel)) => channel,
        Ok(Err(error)) => return Err(DialError::Connection(root_cause(&error))),
        Err(_) => return Err(dial_timed_out(options, "connection")),
    };
    let connection = Connection::new(options, channel);
    match (&options.token, &options.login) {
        (Some(token), _) => connection.set_token(token).map_err(|_| {
            let message = "the token contains invalid characters; check --auth-jwt-token";
            DialError::User(Failure::bad_arguments(message))
        })?,
        (None, Some(login)) => log_in(options, endpoint, &connection, login).await?,
        (None, None) => {}
    }
    if options.endpoints.len() == 1 {
        return Ok((connection, EndpointQuality::Full));
    }
    let probe = tokio::time::timeout(options.dial_timeout, endpoint_quality(&connection)).await;
    let quality =
        probe.map_err(|_| dial_timed_out(options, "answer"))?.map_err(DialError::Connection)?;
    Ok((connection, quality))
}

fn dial_timed_out(options: &Options, what: &str) -> DialError {
    let waited = go::format_duration(options.dial_timeout);
    DialError::Connection(format!("no {what} within {waited}"))
}

/// Determines the quality of an endpoint from its status. Any response of an etcd proves that it
/// works, even that the client has no permission. The error is the reason why there is no response.
async fn endpoint_quality(connection: &Connection) -> Result<EndpointQuality, String> {
    match connection.maintenance().status(StatusRequest {}).await {
        Ok(status) => Ok(match status.into_inner() {
            StatusResponse { leader: 0, .. } => EndpointQuality::Limited("it has no leader"),
            StatusResponse { is_learner: true, .. } => EndpointQuality::Limited("it is a learner"),
            _ => EndpointQuality::Full,
        }),
        Err(status) if status.code() == Code::Unimplemented => {
            Err("the server there is neither kvd nor etcd".to_owned())
        }
        Err(status) => connection_error(&status).map_or(Ok(EndpointQuality::Full), Err),
    }
}

/// Codes of a member that cannot check a password, while another one may be able to.
const MEMBER_SPECIFIC_CODES: [Code; 3] =
    [Code::Unavailable, Code::FailedPrecondition, Code::ResourceExhausted];

async fn log_in(
    options: &Options,
    endpoint: &str,
    connection: &Connection,
    login: &Login,
) -> Result<(), DialError> {
    const ADVICE: &str =
        "use voting members as endpoints, and make sure that a quorum of them runs";
    let status = match with_limit(Some(options.command_timeout), connection.log_in(login)).await {
        Ok(Ok(())) => return Ok(()),
        Ok(Err(status)) => status,
        Err(waited) => {
            let cause = diagnosis::of_timeout(options, endpoint).await;
            let failure = timed_out(endpoint, waited, &cause);
            return Err(DialError::Login(cause, failure));
        }
    };
    if program::is_etcdctl() {
        print::log_failed_call(endpoint, "/etcdserverpb.Auth/Authenticate", &status);
    }
    if needs_no_login(&status) {
        return Ok(());
    }
    let failure = Failure { exit: Exit::BadConnection, ..Failure::of_call(endpoint, &status) };
    let is_busy = status.message() == "etcdserver: too many requests";
    Err(match (status.code(), connection_error(&status)) {
        (_, Some(reason)) => DialError::Login(diagnosis::of_reason(&reason), failure),
        // A learner, a member that is cut off from the others, or an overloaded one.
        (code, None) if is_busy || MEMBER_SPECIFIC_CODES.contains(&code) => {
            let why = status.message().trim_start_matches("etcdserver: ");
            let cause =
                Diagnosis::new(format!("authentication is not available there: {why}"), ADVICE);
            DialError::Login(cause, failure)
        }
        _ => DialError::User(failure),
    })
}
