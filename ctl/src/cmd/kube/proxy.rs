//! One HTTP connection to the API server, through the user's `kubectl proxy`.
//!
//! The proxy asks for no credentials, so its socket is in a directory that only the user can enter, and it must
//! never outlive kvctl.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use client::transport::HttpConnection;
use http::header::{CONTENT_TYPE, HOST};
use http::{Method, Request, StatusCode};
use serde_json::Value;
use tempfile::TempDir;
use tokio::io::AsyncReadExt as _;
use tokio::net::UnixStream;
use tokio::process::{Child, Command};
use tokio::time::{sleep, timeout};

/// Starts the proxy, and waits until its own stdin is closed, which the kernel does however kvctl ends. It then
/// removes the directory and ends its process group, which includes any wrapper around kubectl.
const SUPERVISOR: &str =
    r#"dir=$1; shift; "$@" </dev/null & exec >/dev/null; read -r line; rm -rf "$dir"; kill 0"#;
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// The API server gives up on a request after 60 s.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(90);
/// Times that a request is repeated, a second apart, while the API server is too busy for it.
const RETRIES_MAX: usize = 10;
/// A response has one object, and the API server accepts none of more than 3 MiB.
const RESPONSE_BYTES_MAX: usize = 64 << 20;

type Error = Box<dyn std::error::Error>;

pub(super) struct Proxy {
    connection: HttpConnection,
    socket: PathBuf,
    _supervisor: Child,
    _dir: TempDir,
}

impl Proxy {
    /// `kubectl` is the program with its first arguments.
    pub(super) async fn start(kubectl: &[String]) -> Result<Self, Error> {
        let private = Permissions::from_mode(0o700);
        let dir = tempfile::Builder::new().prefix("kvctl-").permissions(private).tempdir()?;
        let socket = dir.path().join("socket");

        let mut command = Command::new("sh");
        command.args(["-c", SUPERVISOR, "sh"]).arg(dir.path());
        command.args(kubectl).arg("proxy").arg(format!("--unix-socket={}", socket.display()));
        // Behind a gateway such as Rancher, the path in the server's URL selects the cluster.
        command.arg("--append-server-path");
        // The default filter would also refuse an object called "attachments" in a namespace called "pods".
        command.arg("--reject-paths=^$");
        // Its stderr stays ours, because a login can expire at any time.
        command.process_group(0).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut supervisor = command.spawn()?;

        // The proxy prints a line once it listens. If it ends instead, so does its output.
        let output = supervisor.stdout.as_mut().expect("it is a pipe");
        let serve = async {
            loop {
                if output.read_u8().await.map_err(|_| "it has ended")? == b'\n' && socket.exists() {
                    return connect(&socket).await;
                }
            }
        };
        let connection = timeout(START_TIMEOUT, serve).await??;
        Ok(Self { connection, socket, _supervisor: supervisor, _dir: dir })
    }

    /// Returns the body of the response, or the error in the words that kubectl has for it.
    pub(super) async fn request(
        &mut self,
        method: &Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<String, String> {
        let mut retries = 0;
        loop {
            let response = timeout(REQUEST_TIMEOUT, self.send(method, path, body)).await;
            let (status, text) = response
                .map_err(|_| "the API server has not responded in time".to_owned())?
                .map_err(|error| format!("the connection to kubectl proxy has failed: {error}"))?;
            if status.is_success() {
                return Ok(text);
            }
            if status != StatusCode::TOO_MANY_REQUESTS || retries == RETRIES_MAX {
                return Err(refusal(status, &text));
            }
            retries += 1;
            sleep(Duration::from_secs(1)).await;
        }
    }

    async fn send(
        &mut self,
        method: &Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<(StatusCode, String), Error> {
        // A request that timed out has closed the connection.
        if !self.connection.is_reusable().await {
            self.connection = connect(&self.socket).await?;
        }

        let media_type = if method == Method::PATCH {
            "application/merge-patch+json"
        } else {
            "application/json"
        };
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(HOST, "localhost")
            .header(CONTENT_TYPE, media_type)
            .body(body.map(Value::to_string).unwrap_or_default())?;
        let response = self.connection.send(request).await?;
        Ok((response.status(), String::from_utf8(response.into_body())?))
    }
}

async fn connect(socket: &Path) -> Result<HttpConnection, Error> {
    let stream = UnixStream::connect(socket).await?;
    Ok(HttpConnection::open(stream, RESPONSE_BYTES_MAX).await?)
}

fn refusal(status: StatusCode, body: &str) -> String {
    let json: Value = serde_json::from_str(body).unwrap_or_default();
    let of_status = status.canonical_reason().unwrap_or_default().replace(' ', "");
    let reason = json["reason"].as_str().unwrap_or(&of_status);
    format!("Error from server ({reason}): {}", json["message"].as_str().unwrap_or(body.trim()))
}
