//! Sends the request of a machine that wants to join to a member.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Context as _;
use tokio::net::TcpStream;

use super::address::Address;
use super::messages::{self, Admission, JoinRequest, JoinResponse};
use super::token::Token;
use crate::limits;
use crate::net::tls::joining::{self, HandshakeError};

const RETRY_PAUSE: Duration = Duration::from_secs(1);

pub async fn resolve(member: &Address) -> anyhow::Result<Vec<SocketAddr>> {
    let found = tokio::net::lookup_host((member.host.as_str(), member.port)).await;
    let found = found
        .with_context(|| format!("give the IP address of a member; cannot find {}", member.host))?;
    let mut found: Vec<SocketAddr> = found.collect();
    // Members that detect their address listen on IPv4.
    found.sort_by_key(SocketAddr::is_ipv6);
    Ok(found)
}

pub async fn send_request(
    addresses: &[SocketAddr],
    token: &Token,
    request: &JoinRequest,
) -> Result<JoinResponse, HandshakeError> {
    let stream = TcpStream::connect(addresses).await.map_err(HandshakeError::Io)?;
    let mut stream = joining::connect(stream, token.authority).await?;
    messages::send(&mut stream, request).await.map_err(HandshakeError::Io)?;
    messages::receive(&mut stream).await.map_err(HandshakeError::Io)
}

/// Asks machines in turn for admission, on behalf of one that has the key of the CA.
pub struct Applicant {
    token: Token,
    request: JoinRequest,
    /// Takes each reason for a wait, once.
    report: fn(&str),
    reported: Vec<String>,
}

/// Result of a question to one machine, or to all.
pub enum Outcome {
    Admitted(Box<Admission>),
    /// Each has responded that it has no data.
    NoCluster,
    NoResponse,
}

impl Applicant {
    pub fn new(token: Token, request: JoinRequest, report: fn(&str)) -> Self {
        Self { token, request, report, reported: Vec::new() }
    }

    /// Asks each address of each machine, until one admits. Pauses after a round without admission.
    ///
    /// # Errors
    /// If a member refuses.
    pub async fn ask_all(&mut self, machines: &[Address]) -> anyhow::Result<Outcome> {
        let mut outcome = Outcome::NoCluster;
        for machine in machines {
            let addresses = resolve(machine).await.unwrap_or_default();
            if addresses.is_empty() {
                self.report(format!("the name {} has no address", machine.host));
                outcome = Outcome::NoResponse;
            }
            // A machine with both kinds of address may listen on the first only.
            for address in addresses.iter().filter(|it| it.is_ipv4() == addresses[0].is_ipv4()) {
                match self.ask(machine, *address).await? {
                    Outcome::NoCluster => {}
                    Outcome::NoResponse => outcome = Outcome::NoResponse,
                    admitted => return Ok(admitted),
                }
            }
        }
        tokio::time::sleep(RETRY_PAUSE).await;
        Ok(outcome)
    }

    /// Repeats the request for as long as the member responds, because it measures the delay of
    /// `--auto-replace`.
    async fn ask(&mut self, machine: &Address, address: SocketAddr) -> anyhow::Result<Outcome> {
        let addresses = [address];
        loop {
            let attempt = send_request(&addresses, &self.token, &self.request);
            let reason = match tokio::time::timeout(limits::JOIN_CONNECT_TIMEOUT, attempt).await {
                Ok(Ok(JoinResponse::Admitted(it))) => return Ok(Outcome::Admitted(Box::new(it))),
                Ok(Ok(JoinResponse::NoCluster)) => return Ok(Outcome::NoCluster),
                Ok(Ok(JoinResponse::Refused(why))) => {
                    anyhow::bail!("{machine} refuses this machine: {why}")
                }
                Ok(Ok(JoinResponse::UseToken(token))) => {
                    self.request.token = token;
                    continue;
                }
                Ok(Ok(JoinResponse::Wait(reason))) => {
                    self.report(reason);
                    tokio::time::sleep(RETRY_PAUSE).await;
                    continue;
                }
                Ok(Err(HandshakeError::OtherAuthority)) => format!("{machine} has another CA"),
                _ => format!("no response from {machine}"),
            };
            self.report(reason);
            return Ok(Outcome::NoResponse);
        }
    }

    fn report(&mut self, reason: String) {
        if !self.reported.contains(&reason) {
            (self.report)(&reason);
            self.reported.push(reason);
        }
    }
}
