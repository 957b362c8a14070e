//! Client of the discovery service, which is a cluster of etcd or kvd.

use std::fmt;
use std::time::Duration;

use client::transport::{self, Channel, root_cause};
use proto::etcdserverpb::auth_client::AuthClient;
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::watch_client::WatchClient;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    AuthenticateRequest, PutRequest, RangeRequest, RangeResponse, WatchCreateRequest, WatchRequest,
};
use tokio::time::timeout;
use tokio_stream::StreamExt as _;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::{Code, Request, Status};

use crate::config::discovery::{Login, RegistryOptions};

/// A failed request.
#[derive(Debug)]
pub struct Error {
    pub text: String,
    /// True if the same request would fail again.
    pub is_permanent: bool,
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl Error {
    fn of_endpoint(endpoint: &str, reason: impl fmt::Display) -> Self {
        Self { text: format!("{endpoint}: {reason}"), is_permanent: false }
    }

    fn permanent(text: String) -> Self {
        Self { text, is_permanent: true }
    }
}

/// Connects to the first endpoint that answers, and to the next one after an error.
pub struct Service<'a> {
    options: &'a RegistryOptions,
    session: Option<Session>,
    /// Index of the endpoint to try first.
    next: usize,
}

#[derive(Clone)]
struct Session {
    endpoint: String,
    channel: Channel,
    token: Option<MetadataValue<Ascii>>,
}

impl Session {
    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.clone());
        }
        request
    }
}

impl<'a> Service<'a> {
    pub fn new(options: &'a RegistryOptions) -> Self {
        Self { options, session: None, next: 0 }
    }

    pub async fn range(&mut self, request: RangeRequest) -> Result<RangeResponse, Error> {
        let session = self.session().await?;
        let mut client = KvClient::new(session.channel.clone());
        let response = client.range(session.request(request));
        let response = timeout(self.options.request_timeout, response).await;
        self.check_response(&session, response.unwrap_or_else(|_| Err(timed_out())))
    }

    pub async fn put(&mut self, request: PutRequest) -> Result<(), Error> {
        let session = self.session().await?;
        let mut client = KvClient::new(session.channel.clone());
        let response = client.put(session.request(request));
        let response = timeout(self.options.request_timeout, response).await;
        self.check_response(&session, response.unwrap_or_else(|_| Err(timed_out()))).map(drop)
    }

    /// Waits until a key with this prefix changes at or after a revision, without a time limit.
    pub async fn changed(&mut self, prefix: &str, revision: i64) -> Result<(), Error> {
        let session = self.session().await?;
        let create = WatchCreateRequest {
            key: prefix.to_owned().into(),
            range_end: end_of_prefix(prefix),
            start_revision: revision,
            ..WatchCreateRequest::default()
        };
        let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        // The watch ends with the stream of requests.
        let requests = tokio_stream::once(create).chain(tokio_stream::pending());
        let mut client = WatchClient::new(session.channel.clone());
        let watch = async {
            let mut events = client.watch(session.request(requests)).await?.into_inner();
            while let Some(response) = events.message().await? {
                if !response.events.is_empty() {
                    return Ok(tonic::Response::new(()));
                }
                if response.canceled {
                    return Err(Status::unavailable(response.cancel_reason));
                }
            }
            Err(Status::unavailable("the watch has ended"))
        };
        let changed = watch.await;
        self.check_response(&session, changed)
    }

    /// Returns the answer. After an error, the next request goes to another endpoint.
    fn check_response<T>(
        &mut self,
        session: &Session,
        response: Result<tonic::Response<T>, Status>,
    ) -> Result<T, Error> {
        response.map(tonic::Response::into_inner).map_err(|status| {
            self.session = None;
            let text = format!("{}: {}", session.endpoint, status.message());
            let is_permanent = matches!(status.code(), Code::PermissionDenied);
            Error { text, is_permanent }
        })
    }

    async fn session(&mut self) -> Result<Session, Error> {
        if let Some(session) = &self.session {
            return Ok(session.clone());
        }
        let endpoints = &self.options.endpoints;
        let mut failures = Vec::new();
        for _ in endpoints {
            let endpoint = &endpoints[self.next % endpoints.len()];
            self.next += 1;
            match connect(self.options, endpoint).await {
                Ok(session) => return Ok(self.session.insert(session).clone()),
                Err(error) if error.is_permanent => return Err(error),
                Err(error) => failures.push(error.text),
            }
        }
        Err(Error { text: failures.join("; "), is_permanent: false })
    }
}

async fn connect(options: &RegistryOptions, endpoint: &str) -> Result<Session, Error> {
    let route = transport::route(&options.tls, options.keepalive, endpoint).map_err(|error| {
        Error::permanent(format!("{endpoint}: {}; {}", error.reason, error.remedy))
    })?;
    // As in etcd's client, 0 means no limit.
    let limit = match options.dial_timeout.is_zero() {
        true => Duration::MAX,
        false => options.dial_timeout,
    };
    let connected = timeout(limit, route.connect()).await;
    let channel = connected
        .map_err(|_| Error::of_endpoint(endpoint, format!("no connection within {limit:?}")))?
        .map_err(|error| Error::of_endpoint(endpoint, root_cause(&error)))?;
    let mut session = Session { endpoint: endpoint.to_owned(), channel, token: None };
    if let Some(login) = &options.login {
        session.token = timeout(limit, authenticate(&session, login))
            .await
            .map_err(|_| Error::of_endpoint(endpoint, "no answer to the authentication"))??;
    }
    Ok(session)
}

/// Returns a token, or None if the service has no authentication.
async fn authenticate(
    session: &Session,
    login: &Login,
) -> Result<Option<MetadataValue<Ascii>>, Error> {
    let request =
        AuthenticateRequest { name: login.user.clone(), password: login.password.clone() };
    let response = AuthClient::new(session.channel.clone()).authenticate(request).await;
    match response {
        Ok(response) => response
            .into_inner()
            .token
            .parse()
            .map(Some)
            .map_err(|_| Error::of_endpoint(&session.endpoint, "its token is not text")),
        Err(status) if status.code() == Code::FailedPrecondition => Ok(None),
        Err(status) if status.code() == Code::InvalidArgument => {
            let remedy = "correct --discovery-user and --discovery-password";
            let reason = status.message();
            Err(Error::permanent(format!("{}: {reason}; {remedy}", session.endpoint)))
        }
        Err(status) => Err(Error::of_endpoint(&session.endpoint, status.message())),
    }
}

fn timed_out() -> Status {
    Status::deadline_exceeded("context deadline exceeded")
}

/// Returns the end of the range of all keys with a prefix, which ends with an ASCII character.
pub fn end_of_prefix(prefix: &str) -> Vec<u8> {
    let mut end = prefix.as_bytes().to_vec();
    if let Some(last) = end.last_mut() {
        *last += 1;
    }
    end
}
