//! Fetches a page from the peer port of another member.

use std::time::Duration;

use anyhow::Context;
use client::transport::HttpConnection;
use http::Response;
use http::header::HOST;

use crate::config::Url;
use crate::net::tls::Connector;

/// Time limit of a founder for responses of members that may already run, as in etcd.
pub const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(1);
/// Time limit of a joining member for responses of the cluster.
pub const JOIN_TIMEOUT: Duration = Duration::from_secs(3);

/// Largest response that is accepted. The pages of members are much shorter.
const PAGE_BYTES_MAX: usize = 1 << 20;

/// Sends `request`, which has only a path, over a new connection. It has no time limit.
pub async fn fetch(
    connector: &Connector,
    from: &Url,
    request: http::request::Builder,
) -> anyhow::Result<Response<Vec<u8>>> {
    fetch_with_body(connector, from, request, String::new()).await
}

pub async fn fetch_with_body(
    connector: &Connector,
    from: &Url,
    request: http::request::Builder,
    body: String,
) -> anyhow::Result<Response<Vec<u8>>> {
    let stream = connector.connect(from).await?;
    let mut connection = HttpConnection::open(stream, PAGE_BYTES_MAX).await?;
    let host = match from.socket_path() {
        Some(_) => "localhost",
        None => from.as_str().split_once("://").context("a URL has a scheme")?.1,
    };
    Ok(connection.send(request.header(HOST, host).body(body)?).await?)
}
