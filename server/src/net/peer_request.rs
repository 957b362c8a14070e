//! Fetches a page from the peer port of another member.

use std::future::poll_fn;
use std::pin::Pin;
use std::time::Duration;

use anyhow::{Context, ensure};
use http::header::HOST;
use http::{Request, Response};
use hyper::body::Body as _;
use hyper_util::rt::TokioIo;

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
    let (mut connection, driver) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    tokio::spawn(driver);
    let host = match from.socket_path() {
        Some(_) => "localhost",
        None => from.as_str().split_once("://").context("a URL has a scheme")?.1,
    };
    let request: Request<String> = request.header(HOST, host).body(body)?;
    let (head, mut body) = connection.send_request(request).await?.into_parts();
    let mut bytes = Vec::new();
    while let Some(frame) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {
        if let Ok(data) = frame?.into_data() {
            bytes.extend_from_slice(&data);
            ensure!(bytes.len() <= PAGE_BYTES_MAX, "its response is too long");
        }
    }
    Ok(Response::from_parts(head, bytes))
}
