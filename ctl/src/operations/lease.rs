//! Leases that belong to a command or to a key.
//!
//! - [`LeaseSession`]: a lease that is kept alive while a command runs. Without the command it
//!   expires, and its keys are deleted.
//! - [`Ttl`]: `--ttl` gives a key a lease of its own, which is granted before the key is written,
//!   and revoked if the write is refused.

use std::pin::Pin;
use std::time::{Duration, Instant};

use clap::Args;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataValue;
use tonic::{Request, Response, Status, Streaming};

use crate::arguments::extensions::EXTENSION_HEADING;
use crate::failure::{Exit, Failure, connection_error, is_unavailable, server_text};
use crate::options::Options;
use crate::print;
use crate::session::{CallKind, Connection, Session, is_token_error};

const RECONNECT_PAUSE: Duration = Duration::from_millis(500);

pub(crate) struct LeaseSession {
    pub(crate) lease: i64,
    options: Options,
    ttl: i64,
    /// Keeps the lease alive, and completes when it has ended.
    keep_alive: Pin<Box<dyn Future<Output = Result<(), Failure>>>>,
}

impl LeaseSession {
    /// Grants a lease. It is kept alive as long as [`Self::run_while_alive`] waits for other work.
    pub(crate) async fn begin(options: Options, ttl: i64) -> Result<(Self, Session), Failure> {
        let mut session = Session::open(options.clone()).await?;
        let request = LeaseGrantRequest { ttl, id: 0 };
        let grant = session.call(CallKind::UnboundedWrite, |to| async move {
            to.lease().lease_grant(request).await
        });
        let lease = grant.await?.id;
        Ok((Self::of_lease(lease, options, ttl).await?, session))
    }

    async fn of_lease(lease: i64, options: Options, ttl: i64) -> Result<Self, Failure> {
        let mut session = Session::open(options.clone()).await?;
        let keep_alive =
            Box::pin(async move { keep_alive_until_end(&mut session, lease, |_| Ok(())).await });
        Ok(Self { lease, options, ttl, keep_alive })
    }

    /// Makes a call that waits in the queue of a lock or an election, with the key of the given lease.
    /// Returns `None` if the lease ends first.
    ///
    /// After a lost connection, the call is repeated with a new lease. The member that has the lost call
    /// deletes its key when it notices the loss, which may be after this client has got the lock.
    pub(crate) async fn wait_in_queue<T, Fut>(
        &mut self,
        session: &mut Session,
        make: impl Fn(Connection, i64) -> Fut,
    ) -> Result<Option<T>, Failure>
    where
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        loop {
            let (lease, ttl, options) = (self.lease, self.ttl, self.options.clone());
            let status = match self.run_while_alive(session.attempt(|to| make(to, lease))).await? {
                None => return Ok(None),
                Some(Ok(response)) => return Ok(Some(response.into_inner())),
                Some(Err(status)) => status,
            };
            let replace_lease = async {
                reconnect(session, &status).await?;
                let grant = |to: Connection| async move {
                    to.lease().lease_grant(LeaseGrantRequest { ttl, id: 0 }).await
                };
                Self::of_lease(call_with_reconnect(session, grant).await?.id, options, ttl).await
            };
            let Some(next) = self.run_while_alive(replace_lease).await? else { return Ok(None) };
            *self = next?;
            if self.run_while_alive(revoke(session, lease)).await?.is_none() {
                return Ok(None);
            }
        }
    }

    /// Returns the result of `work`, or `None` if the lease ends first.
    pub(crate) async fn run_while_alive<T>(
        &mut self,
        work: impl Future<Output = T>,
    ) -> Result<Option<T>, Failure> {
        tokio::select! {
            biased;
            done = work => Ok(Some(done)),
            ended = &mut self.keep_alive => ended.map(|()| None),
        }
    }
}

/// Makes a call that may be repeated. If the connection is lost, the next endpoint is used.
pub(crate) async fn call_with_reconnect<T, F, Fut>(
    session: &mut Session,
    make: F,
) -> Result<T, Failure>
where
    F: Fn(Connection) -> Fut,
    Fut: Future<Output = Result<Response<T>, Status>>,
{
    loop {
        match session.attempt(&make).await {
            Ok(response) => return Ok(response.into_inner()),
            Err(status) => reconnect(session, &status).await?,
        }
    }
}

/// Connects to the next endpoint if a call has ended because its member is unavailable. Returns any other
/// error.
async fn reconnect(session: &mut Session, status: &Status) -> Result<(), Failure> {
    if !is_unavailable(status) {
        return Err(session.failure(status).await);
    }
    let why = connection_error(status).unwrap_or_else(|| server_text(status));
    print::kvctl_note(&format!(
        "lost the connection to {}: {why}; reconnecting",
        session.endpoint()
    ));
    tokio::time::sleep(RECONNECT_PAUSE).await;
    // All endpoints may be unreachable. The next attempt fails then, and is repeated.
    let _ = session.reopen().await;
    Ok(())
}

/// Signals that end a command.
pub(crate) struct Signals {
    interrupt: Signal,
    terminate: Signal,
}

impl Signals {
    pub(crate) fn new() -> Result<Self, Failure> {
        let listen = |kind| {
            signal(kind).map_err(|error| {
                Failure::new(Exit::Error, format!("cannot listen for signals: {error}"))
            })
        };
        let (interrupt, terminate) =
            (listen(SignalKind::interrupt())?, listen(SignalKind::terminate())?);
        Ok(Self { interrupt, terminate })
    }

    pub(crate) async fn next(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }

    /// Deletes a key after a signal, unless a second signal comes. If the call fails, the key is
    /// deleted with its lease.
    pub(crate) async fn clean_up(&mut self, deletion: impl Future) {
        tokio::select! {
            _ = deletion => {}
            () = self.next() => {}
        }
    }
}

/// etcdctl's error for an interrupt while it waits.
pub(crate) fn interrupted() -> Failure {
    Failure::server_error(Exit::Error, "context canceled")
}

/// Assumed TTL until the server's first response, as in etcd's client.
const INITIAL_TTL: Duration = Duration::from_secs(5);
/// Number of keepalives per TTL.
const KEEPALIVES_PER_TTL: u32 = 3;

/// Renews a lease until it has ended. Reconnects after an error, to any endpoint that answers.
pub(crate) async fn keep_alive_until_end(
    session: &mut Session,
    id: i64,
    mut on_response: impl FnMut(&pb::LeaseKeepAliveResponse) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut deadline = Instant::now() + INITIAL_TTL;
    let mut stream = KeepAliveStream::open(session.connection(), id);
    let mut has_failed = false;
    loop {
        let status = match tokio::time::timeout_at(deadline.into(), stream.next()).await {
            // There was no response within the TTL, so the lease has expired.
            Err(_) => return Ok(()),
            Ok(Ok(response)) if response.ttl <= 0 => return Ok(()),
            Ok(Ok(response)) => {
                on_response(&response)?;
                has_failed = false;
                let ttl = Duration::from_secs(response.ttl.unsigned_abs());
                deadline = Instant::now() + ttl;
                tokio::time::sleep(ttl / KEEPALIVES_PER_TTL).await;
                stream.send(id).await;
                continue;
            }
            Ok(Err(status)) => status,
        };
        let why = connection_error(&status).unwrap_or_else(|| server_text(&status));
        let endpoint = session.endpoint();
        // A token expires between two keepalives if its TTL is short. The next login replaces it.
        if std::mem::replace(&mut has_failed, true) || !is_token_error(status.message()) {
            print::kvctl_note(&format!("{endpoint} did not renew the lease: {why}; retrying"));
        }
        tokio::time::sleep(RECONNECT_PAUSE).await;
        // All endpoints may be unreachable. The lease's TTL keeps running meanwhile.
        let _ = tokio::time::timeout_at(deadline.into(), session.reopen()).await;
        stream = KeepAliveStream::open(session.connection(), id);
    }
}

/// A stream of keepalives for one lease.
pub(crate) struct KeepAliveStream {
    requests: mpsc::Sender<pb::LeaseKeepAliveRequest>,
    opening: Option<Opening>,
    responses: Option<Streaming<pb::LeaseKeepAliveResponse>>,
}

type Opened = Result<Response<Streaming<pb::LeaseKeepAliveResponse>>, Status>;
type Opening = Pin<Box<dyn Future<Output = Opened> + Send>>;

impl KeepAliveStream {
    /// Opens the stream, with the first request already queued.
    pub(crate) fn open(connection: &Connection, id: i64) -> Self {
        let (requests, outgoing) = mpsc::channel(1);
        // The channel has a capacity of one.
        let _ = requests.try_send(pb::LeaseKeepAliveRequest { id });
        let mut client = connection.lease();
        let opening: Opening = Box::pin(async move {
            let mut request = Request::new(ReceiverStream::new(outgoing));
            // Makes a member without a leader return an error instead of staying silent.
            request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
            client.lease_keep_alive(request).await
        });
        Self { requests, opening: Some(opening), responses: None }
    }

    async fn send(&self, id: i64) {
        // The error of a broken stream is returned by `next`.
        let _ = self.requests.send(pb::LeaseKeepAliveRequest { id }).await;
    }

    /// Waits for the next response.
    async fn next(&mut self) -> Result<pb::LeaseKeepAliveResponse, Status> {
        if let Some(opening) = &mut self.opening {
            let opened = opening.await;
            self.opening = None;
            self.responses = Some(opened?.into_inner());
        }
        let ended = || Status::unavailable("the server closed the stream");
        let responses = self.responses.as_mut().ok_or_else(ended)?;
        responses.message().await?.ok_or_else(ended)
    }

    pub(crate) async fn next_response(
        mut self,
    ) -> Result<Response<pb::LeaseKeepAliveResponse>, Status> {
        self.next().await.map(Response::new)
    }
}

#[derive(Args, Clone, Copy, Debug, Default)]
pub(crate) struct Ttl {
    /// Lifetime of the key: seconds, or a time like 5m [default: unlimited]
    #[arg(long, value_parser = parse_ttl, value_name = "TIME", help_heading = EXTENSION_HEADING)]
    pub(crate) ttl: Option<i64>,
}

/// Parses a lifetime in whole seconds. Fractions are rounded up, because a key must not expire too
/// early.
fn parse_ttl(text: &str) -> Result<i64, String> {
    if let Ok(seconds) = text.parse::<u32>() {
        return Ok(seconds.into());
    }
    let time = base::text::parse_duration(text)?;
    let seconds = time.as_secs() + u64::from(time.subsec_nanos() > 0);
    i64::try_from(seconds).map_err(|_| "that is too long".to_owned())
}

impl Ttl {
    /// Returns the lifetime, `None` if it is unlimited.
    pub(crate) fn seconds(self) -> Option<i64> {
        self.ttl.filter(|seconds| *seconds > 0)
    }
}

pub(crate) async fn grant(session: &mut Session, seconds: i64) -> Result<i64, Failure> {
    let request = LeaseGrantRequest { ttl: seconds, id: 0 };
    let grant =
        session.call(CallKind::Write, |to| async move { to.lease().lease_grant(request).await });
    Ok(grant.await?.id)
}

async fn revoke(session: &mut Session, id: i64) {
    let request = LeaseRevokeRequest { id };
    let call =
        session.call(CallKind::Write, |to| async move { to.lease().lease_revoke(request).await });
    // If no server answers, the lease expires by itself.
    let _ = call.await;
}

/// Writes with a new lease of so many seconds. The lease is revoked if the write is refused, but not if
/// it may have been made: that would delete the key.
pub(crate) async fn with_lease<T>(
    session: &mut Session,
    seconds: i64,
    write: impl AsyncFnOnce(&mut Session, i64) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let id = grant(session, seconds).await?;
    let written = write(session, id).await;
    if written.is_err() && !session.has_undecided_write() {
        revoke(session, id).await;
    }
    written
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ttl_is_a_number_of_seconds_or_a_duration() {
        let cases = [("0", 0), ("60", 60), ("5m", 300), ("1h30m", 5400), ("1500ms", 2)];
        for (text, seconds) in cases {
            assert_eq!(parse_ttl(text), Ok(seconds), "{text}");
        }
        assert!(parse_ttl("soon").is_err() && parse_ttl("-5").is_err());
    }
}
