//! Sends the request of a machine that wants to join to a member.

use std::net::SocketAddr;

use anyhow::Context as _;
use tokio::net::TcpStream;

use super::address::Address;
use super::messages::{self, JoinRequest, JoinResponse};
use super::token::Token;
use crate::net::tls::joining::{self, HandshakeError};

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
