//! Finds out why an endpoint accepts no connection or does not respond. This happens after a
//! command has failed, and takes a second at most.
//!
//! Most errors are clear ("connection refused"). For the others the steps of a call are repeated
//! until one fails: name lookup, connection, TLS, response, leader.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base::suggest::kvctl;
use base::text;
use client::health::{Contact, TAKEOVER_WAIT_PATH, TakeoverWait};
use client::transport::{self, Address, Certificate, PossibleCause, possible_cause, scheme};
use proto::etcdserverpb::maintenance_client::MaintenanceClient;
use proto::etcdserverpb::{StatusRequest, StatusResponse};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::{Instant, timeout_at};
use tonic::Code;

use crate::failure::{connection_advice, connection_error, root_cause};
use crate::options::Options;
use crate::program;

pub(crate) use client::health::Diagnosis;

/// Time limit of a diagnosis after a command has failed.
const DIAGNOSIS_TIMEOUT: Duration = Duration::from_secs(1);

/// Seconds by which two clocks must differ to be the cause of an error.
const CLOCK_TOLERANCE_S: u64 = 60;

/// Advice for an endpoint that does not answer.
pub(crate) const START_SERVER_ADVICE: &str = "start kvd there, or pass other --endpoints";

/// Advice for an endpoint that accepts connections and does not respond.
const SUSPENDED_ADVICE: &str =
    "its process is starting, suspended or overloaded: see its log on its machine";

/// Advice for two clocks that differ.
const CLOCK_ADVICE: &str =
    "correct the wrong clock: run 'timedatectl set-ntp true' on that machine";

/// Advice for an endpoint that was unavailable for a moment.
const RETRY_ADVICE: &str = "it answers now: try again";

/// True if the server was found to respond, only too late.
pub(crate) fn is_alive(cause: &Diagnosis) -> bool {
    cause.contact == Contact::Late
}

/// Returns the diagnosis for a change that was sent and not answered. It adds that the change may
/// have been made, unless client and server could not communicate at all.
pub(crate) fn of_unanswered_change(cause: Diagnosis) -> Diagnosis {
    if cause.contact == Contact::None {
        return cause;
    }
    let advice = format!("the change may have been made; {}", cause.advice);
    Diagnosis { advice, ..cause }
}

fn lost(reason: &str, advice: &str) -> Diagnosis {
    Diagnosis { contact: Contact::Lost, ..Diagnosis::new(reason, advice) }
}

fn late(reason: &str, advice: &str) -> Diagnosis {
    Diagnosis { contact: Contact::Late, ..Diagnosis::new(reason, advice) }
}

/// Returns the diagnosis for an error without further checks.
pub(crate) fn of_reason(reason: &str) -> Diagnosis {
    match connection_advice(reason) {
        Some(advice) => Diagnosis::new(reason, advice),
        None => lost(reason, START_SERVER_ADVICE),
    }
}

/// Finds out why a connection to an endpoint failed with the error `reason`.
pub(crate) async fn of_connection(options: &Options, endpoint: &str, reason: &str) -> Diagnosis {
    let fallback = of_reason(reason);
    if program::is_etcdctl() {
        return fallback;
    }
    let deadline = Instant::now() + DIAGNOSIS_TIMEOUT;
    let found = match possible_cause(reason) {
        Some(PossibleCause::Authority) => {
            timeout_at(deadline, diagnose_authority(options, endpoint, reason)).await.ok().flatten()
        }
        Some(PossibleCause::Clock) => {
            timeout_at(deadline, diagnose_clock(options, endpoint, reason)).await.ok().flatten()
        }
        Some(PossibleCause::ServerClock) => diagnose_server_clock(options, reason),
        None if is_self_explanatory(reason) => None,
        None => match repeat_call(options, endpoint, deadline).await {
            Ok(_) => Some(late(reason, RETRY_ADVICE)),
            Err(cause) => Some(cause),
        },
    };
    found.unwrap_or(fallback)
}

/// Finds out why a call over a working connection is not answered in time.
pub(crate) async fn of_timeout(options: &Options, endpoint: &str) -> Diagnosis {
    let see_doctor = format!("see '{}'", kvctl("doctor"));
    let slow_advice = format!("{see_doctor}, or raise --command-timeout");
    if program::is_etcdctl() {
        return late("it may be overloaded or have no leader", &slow_advice);
    }
    match repeat_call(options, endpoint, Instant::now() + DIAGNOSIS_TIMEOUT).await {
        Err(cause) => cause,
        Ok(Some(StatusResponse { leader: 0, .. })) => {
            late("it has no leader", &format!("a quorum of members must run: {see_doctor}"))
        }
        Ok(_) => late(
            "it responds to status requests, but is slow or waits for other members",
            &slow_advice,
        ),
    }
}

/// True if further checks would find no other cause.
fn is_self_explanatory(reason: &str) -> bool {
    ["connection refused", "no such file or directory", "permission denied"].contains(&reason)
        || connection_advice(reason).is_some()
}

/// Repeats the steps of a call until one fails. Returns the status if the server permits the
/// request.
async fn repeat_call(
    options: &Options,
    endpoint: &str,
    deadline: Instant,
) -> Result<Option<StatusResponse>, Diagnosis> {
    let address = transport::address(&options.tls, endpoint);
    if let Some((address, _)) = &address
        // Only a proxy may know the name.
        && !matches!(timeout_at(deadline - DIAGNOSIS_TIMEOUT / 2, transport::connect(address)).await, Ok(Ok(_)))
    {
        connect(address, deadline).await?;
    }
    // Errors of the certificate are known from the call that failed.
    let unchecked = options.with_any_certificate();
    let status = tokio::select! {
        status = timeout_at(deadline, request_status(&unchecked, endpoint)) => status,
        // This page names commands and further endpoints, so its server must be the right one.
        Some(wait) = takeover_wait(options, endpoint) => return Err(wait.into()),
    };
    match status {
        Ok(Ok(status)) => Ok(status),
        Err(_) => Err(lost("it accepts connections but does not respond", SUSPENDED_ADVICE)),
        Ok(Err(reason)) => {
            let requires_tls = match address {
                Some((_, false)) => speaks_tls(&unchecked, endpoint, deadline).await,
                _ => false,
            };
            Err(if requires_tls {
                let advice = "write https:// before the address and pass --cacert";
                Diagnosis::new("it requires TLS, and the connection did not use it", advice)
            } else {
                timeout_at(deadline, other_server(&unchecked, endpoint))
                    .await
                    .ok()
                    .flatten()
                    .unwrap_or_else(|| of_reason(&reason))
            })
        }
    }
}

/// A member that waits to take over from etcd leaves gRPC unanswered, and explains that on a page.
async fn takeover_wait(options: &Options, endpoint: &str) -> Option<TakeoverWait> {
    let page = transport::page(&options.tls, endpoint, TAKEOVER_WAIT_PATH).await.ok()?;
    serde_json::from_str(&page).ok()
}

/// Asks with HTTP/1 what a server is that does not answer gRPC.
async fn other_server(options: &Options, endpoint: &str) -> Option<Diagnosis> {
    let get = async |path| {
        transport::connect_for_page(&options.tls, endpoint).await.ok()?.get(path).await.ok()
    };
    let members = get("/members").await?;
    Some(if members.text.contains("\"peerURLs\"") {
        Diagnosis::new(
            "it is the peer port, which is for members",
            "use the client port, by default 2379",
        )
    } else if get("/version").await?.text.contains("\"etcdserver\"") {
        let advice =
            "use a port of --listen-client-urls; a proxy before it must pass HTTP/2 or TCP";
        Diagnosis::new("it serves HTTP, but not gRPC", advice)
    } else {
        Diagnosis::new(
            "it is a web server, and neither kvd nor etcd",
            "check the port in --endpoints",
        )
    })
}

async fn speaks_tls(options: &Options, endpoint: &str, deadline: Instant) -> bool {
    let secure = format!("https://{}", scheme(endpoint).1);
    matches!(
        timeout_at(deadline, transport::connect_for_page(&options.tls, &secure)).await,
        Ok(Ok(_))
    )
}

/// Looks up the name, and connects.
async fn connect(address: &Address, deadline: Instant) -> Result<(), Diagnosis> {
    let found = lookup_host((address.host.as_str(), address.port));
    let found = match timeout_at(deadline, found).await {
        Ok(Ok(found)) => found.collect::<Vec<_>>(),
        Ok(Err(error)) => return Err(of_reason(&root_cause(&error))),
        Err(_) => {
            let advice = "check the name servers in /etc/resolv.conf, or use an IP address";
            return Err(Diagnosis::new(
                "the DNS lookup of its name takes more than a second",
                advice,
            ));
        }
    };
    match timeout_at(deadline, TcpStream::connect(found.as_slice())).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) => Err(of_reason(&root_cause(&error))),
        Err(_) => Err(Diagnosis::new(
            "the connection attempt timed out",
            "check that the machine is running, and that no firewall blocks the port",
        )),
    }
}

/// Requests the server's status. `None` if the server rejects the request because it has no login.
/// The error is the reason why there is no response.
async fn request_status(
    options: &Options,
    endpoint: &str,
) -> Result<Option<StatusResponse>, String> {
    let route = transport::route(&options.tls, options.keepalive, endpoint)
        .map_err(|error| error.reason)?;
    let channel = route.connect().await.map_err(|error| root_cause(&error))?;
    match MaintenanceClient::new(channel).status(StatusRequest {}).await {
        Ok(status) => Ok(Some(status.into_inner())),
        Err(status) if status.code() == Code::Unimplemented => {
            Err("the server there is neither kvd nor etcd".to_owned())
        }
        Err(status) => connection_error(&status).map_or(Ok(None), Err),
    }
}

/// Finds out which authority signed the server's certificate, and which ones are in `--cacert`.
async fn diagnose_authority(options: &Options, endpoint: &str, reason: &str) -> Option<Diagnosis> {
    let connection =
        match transport::connect_for_page(&options.with_any_certificate().tls, endpoint).await {
            Ok(connection) => connection,
            // Any authority is accepted here, so the error is about the server's own signature.
            Err(why) if possible_cause(&why) == Some(PossibleCause::Authority) => {
                let why = "the server's certificate has a key that kvctl does not support";
                return Some(Diagnosis::new(
                    why,
                    "issue one with a P-256 key, or an RSA key of 2048 to 4096 bits",
                ));
            }
            Err(_) => return None,
        };
    let Certificate { subject, issuer, .. } = connection.certificate?;
    let authorities = transport::certificates_in(options.tls.cacert.as_ref()?).ok()?;
    let authorities: Vec<String> =
        authorities.into_iter().map(|authority| authority.subject).collect();
    let (what, advice) = if subject == issuer && !authorities.contains(&issuer) {
        let what =
            format!("it is self-signed, and --cacert contains {}", authorities.join(" and "));
        (what, "pass its own file as --cacert if you trust it")
    } else if authorities.contains(&issuer) {
        let what = format!(
            "it was signed by {issuer}, and the CA of this name in --cacert has another key"
        );
        (what, "get the current certificate of the server's CA")
    } else {
        let what = format!(
            "it was signed by {issuer}, and --cacert contains {}",
            authorities.join(" and ")
        );
        (what, "pass the certificate of the CA that signed it")
    };
    Some(Diagnosis::new(format!("{reason}: {what}"), advice))
}

/// Finds out whether the dates of a certificate seem wrong because a clock is: compares this
/// machine's clock with the server's.
async fn diagnose_clock(options: &Options, endpoint: &str, reason: &str) -> Option<Diagnosis> {
    let connection =
        transport::connect_for_page(&options.with_any_certificate().tls, endpoint).await.ok()?;
    let theirs = connection.get("/version").await.ok()?.date?;
    let ours = unix_seconds();
    let apart = theirs.abs_diff(ours);
    if apart < CLOCK_TOLERANCE_S {
        return Some(Diagnosis::new(
            reason,
            "issue a new certificate for the server: its clock and this one agree",
        ));
    }
    let (apart, behind) = (
        text::humanize_measured_duration(apart),
        if ours < theirs { "behind" } else { "ahead of" },
    );
    let reason = format!("{reason}: this machine's clock is {apart} {behind} the server's");
    Some(Diagnosis { server_time: Some(theirs), ..Diagnosis::new(reason, CLOCK_ADVICE) })
}

/// Finds out whether the server rejects the client's certificate for its dates, although these are
/// valid by this machine's clock.
fn diagnose_server_clock(options: &Options, reason: &str) -> Option<Diagnosis> {
    let own = transport::certificates_in(options.tls.cert.as_ref()?).ok()?.into_iter().next()?;
    let is_valid = (own.begins..own.ends).contains(&unix_seconds());
    let reason = format!("{reason} according to the server's clock, but not to this machine's");
    is_valid.then(|| Diagnosis::new(reason, CLOCK_ADVICE))
}

/// Returns the time of this machine's clock in seconds since 1970.
pub(crate) fn unix_seconds() -> i64 {
    let passed = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(passed.as_secs()).unwrap_or(i64::MAX)
}
