//! Downloads the snapshot of one member into a file.

mod target;

use std::path::Path;
use std::time::Instant;

use proto::etcdserverpb::{SnapshotRequest, StatusRequest};
use serde_json::Value;
use tokio::sync::mpsc;

use crate::failure::{Exit, Failure, NO_ANSWER};
use crate::operations::lease::Signals;
use crate::options::Options;
use crate::print::{self, LogOrigin, Progress, Unit, client_source};
use crate::session::Session;
use crate::{go, program};
use target::{PartFile, Writer};

pub(crate) use target::is_stream;

/// Saves the snapshot, and returns the version of the data that the server reports.
pub(crate) async fn save(options: &Options, path: &Path) -> Result<String, Failure> {
    let [endpoint] = options.endpoints.as_slice() else {
        let all = options.endpoints.join(" ");
        let message = "a snapshot is taken from one member; pass one endpoint with --endpoints";
        return Err(Failure::new(Exit::Interrupted, message).etcdctl(format!(
            "snapshot must be requested to one selected node, not multiple [{all}]"
        )));
    };
    // Opening a pipe blocks until it has a reader. Signals still end the process then.
    // A file is created after the handlers, so that a signal does not leave it behind.
    let signals = (!is_stream(path)).then(Signals::new);
    let (part, writer) = PartFile::create(path)?;
    let mut signals = signals.unwrap_or_else(Signals::new)?;
    log(
        "snapshot/v3_snapshot.go:83",
        "created temporary db file",
        &[("path", shown(&writer.path))],
    );
    let (begun, failure_note) = (Instant::now(), writer.failure_note);
    let limit = options.command_timeout_set;
    let fetched = async {
        let fetch = fetch(options, writer);
        match limit {
            None => fetch.await,
            Some(limit) => match tokio::time::timeout(limit, fetch).await {
                Ok(fetched) => fetched,
                Err(_) => Err(timeout_failure(endpoint, limit)),
            },
        }
    };
    let (writer, version) = tokio::select! {
        fetched = fetched => fetched?,
        () = signals.next() => {
            let message = format!("interrupted; {failure_note}");
            return Err(Failure::new(Exit::Interrupted, message));
        }
    };
    let size = writer.size;
    let renaming = tokio::task::spawn_blocking(move || part.sync_and_rename(&writer));
    renaming.await.expect("no task panics: that ends the process")?;
    let fields = [
        ("endpoint", endpoint.as_str().into()),
        ("size", go::humanize_bytes(size).into()),
        ("took", go::format_duration(begun.elapsed()).into()),
        ("etcd-version", version.as_str().into()),
    ];
    log("snapshot/v3_snapshot.go:111", "fetched snapshot", &fields);
    log("snapshot/v3_snapshot.go:121", "saved", &[("path", shown(path))]);
    Ok(version)
}

fn timeout_failure(endpoint: &str, limit: std::time::Duration) -> Failure {
    let limit = go::format_duration(limit);
    let message = format!(
        "{endpoint} did not send the whole snapshot within {limit}; raise --command-timeout, or \
         drop it"
    );
    Failure::new(Exit::Interrupted, message).etcdctl(NO_ANSWER)
}

/// Logs a step if called as etcdctl, which logs each.
fn log(caller: &str, message: &str, fields: &[(&str, Value)]) {
    // In etcdctl the stream is read by its client package, which has its own logger.
    let logger = if caller.starts_with("v3@") { "client" } else { "" };
    if program::is_etcdctl() {
        print::log_as_etcdctl(LogOrigin { logger, level: "info", caller }, message, fields);
    }
}

/// Maximum number of received blobs that wait to be written.
const BLOBS_AHEAD: usize = 8;

/// Fetches the snapshot, and writes it on a thread of its own: a slow disk must not block the
/// connection's keepalives.
async fn fetch(options: &Options, writer: Writer) -> Result<(Writer, String), Failure> {
    let endpoint = &options.endpoints[0];
    let session = Session::open(options.clone()).await?;
    let failed = |status| Failure::of_call(endpoint, &status);
    let mut client = session.connection().maintenance();
    warn_without_leader(&session).await;
    let mut stream = client.snapshot(SnapshotRequest {}).await.map_err(failed)?.into_inner();
    log(&client_source("maintenance.go:236"), "opened snapshot stream; downloading", &[]);
    log(
        "snapshot/v3_snapshot.go:96",
        "fetching snapshot",
        &[("endpoint", endpoint.as_str().into())],
    );

    let (blobs, incoming) = mpsc::channel(BLOBS_AHEAD);
    let writing = tokio::task::spawn_blocking(move || writer.write_all(incoming));
    let (mut version, mut done) = (String::new(), 0);
    let mut progress = Progress::new("snapshot", Unit::Bytes);
    while let Some(response) = stream.message().await.map_err(failed)? {
        if !response.version.is_empty() {
            version = response.version;
        }
        done += response.blob.len() as u64;
        progress.update(done, done + response.remaining_bytes);
        if blobs.send(response.blob).await.is_err() {
            // Writing failed, and the thread returns the error.
            break;
        }
    }
    drop(blobs);
    log(&client_source("maintenance.go:302"), "completed snapshot read; closing", &[]);
    let writer = writing.await.expect("no task panics: that ends the process")?;
    writer.check(endpoint)?;
    Ok((writer, version))
}

/// After a crash, only a leader can tell a member that the end of its log is committed.
async fn warn_without_leader(session: &Session) {
    let status = session.connection().maintenance().status(StatusRequest {}).await;
    if status.is_ok_and(|status| status.get_ref().leader == 0) {
        print::note(
            "warning: this member has no leader, so the snapshot may lack the latest acknowledged writes. If \
             the quorum is lost for good, kvd recover on its machine keeps all the writes that it has",
        );
    }
}

fn shown(path: &Path) -> Value {
    path.display().to_string().into()
}
