//! Transfers snapshot files between members, in pieces, as fast as the receiver takes them.
//!
//! The receiver stores, syncs and verifies the whole file before openraft gets it. A file that was
//! interrupted is removed and sent again from the beginning, and so is one for which the receiver
//! has no disk space. A file that is damaged at the sender is replaced there.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use openraft::alias::{SnapshotOf, VoteOf};
use proto::peer::snapshot_piece::Piece;
use proto::peer::{SnapshotHead, SnapshotPiece};
use store::disk::{SyncingWriter, drop_cached_pages};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};

use super::pool::{CallError, PeerConnection, failed};
use super::wire;
use crate::raft::state_machine::SnapshotFile;
use crate::raft::types::Types;
use crate::storage::snapshots::{
    RepairOutcome, SNAPSHOT_RETRY_DOUBLINGS, SNAPSHOT_RETRY_INTERVAL, Snapshots,
};
use crate::storage::space::Space;
use crate::storage::store_handle::StoreHandle;
use crate::telemetry::metrics::METRICS;

/// Size of a piece of a snapshot file that is sent to a member, and how many pieces wait for the network.
const SNAPSHOT_PIECE_BYTES: usize = 256 << 10;
const SNAPSHOT_PIECES_AHEAD: usize = 4;
/// Time limit for the next piece of a snapshot file. A sender that lost power does not close the
/// connection, and the incomplete file takes up disk space until then.
const SNAPSHOT_STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Time limit of the leader for the response to a snapshot file, plus the time to send it at the
/// minimum speed. Even the slowest SD card takes less time to store, verify and install it.
const SNAPSHOT_ANSWER_TIMEOUT: Duration = Duration::from_secs(300);
const SNAPSHOT_BYTES_PER_SECOND_MIN: u64 = 1 << 20;

/// This member's snapshot files, and the store from which another one can be written.
#[derive(Clone)]
pub struct SnapshotProvider {
    pub snapshots: Arc<Snapshots>,
    pub store_handle: Arc<StoreHandle>,
    /// Number of files that a peer found damaged and that are sound here, since the last file that
    /// was installed.
    refusals: Arc<AtomicU32>,
}

impl SnapshotProvider {
    pub fn new(snapshots: Arc<Snapshots>, store_handle: Arc<StoreHandle>) -> SnapshotProvider {
        SnapshotProvider { snapshots, store_handle, refusals: Arc::default() }
    }
}

/// Reason why a file was not transferred.
enum SendSnapshotError {
    /// This member cannot read the file.
    Unreadable(String),
    Refused(Status),
}

/// Sends a file and waits until the peer has installed it. Returns the peer's vote.
///
/// After a refusal, this waits before it returns the error, because openraft then sends the file
/// again. The peer's disk will not have space a moment later, and a file that was damaged there may
/// be damaged again. Each such attempt wears out the peer's SD card, so the wait doubles with each
/// damaged file, up to a limit. A file that is known to be damaged here is not sent at all.
pub async fn send(
    connection: PeerConnection,
    vote: VoteOf<Types>,
    snapshot: SnapshotOf<Types, SnapshotFile>,
    provider: &SnapshotProvider,
) -> Result<VoteOf<Types>, CallError> {
    let (to, path) = (format!("{:x}", connection.to), snapshot.snapshot.path.clone());
    if provider.snapshots.is_damaged(&path) {
        if !repair_if_damaged(provider, path).await {
            tokio::time::sleep(SNAPSHOT_RETRY_INTERVAL).await;
        }
        return Err(CallError::Failed("the snapshot file is damaged".into()));
    }
    let (why, is_suspect) = match stream(connection, vote, snapshot).await {
        Ok(vote) => {
            provider.refusals.store(0, Relaxed);
            return vote.ok_or_else(|| CallError::Failed("the response has no vote".into()));
        }
        Err(SendSnapshotError::Unreadable(error)) => (CallError::Failed(error), true),
        Err(SendSnapshotError::Refused(status)) => match status.code() {
            Code::ResourceExhausted => (failed(&status), false),
            Code::DataLoss => (failed(&status), true),
            _ => return Err(failed(&status)),
        },
    };
    if !is_suspect || !repair_if_damaged(provider, path).await {
        tracing::warn!(to, %why, "the snapshot file was rejected");
        let before = if is_suspect { provider.refusals.fetch_add(1, Relaxed) } else { 0 };
        let factor = 1 << before.min(SNAPSHOT_RETRY_DOUBLINGS);
        tokio::time::sleep(SNAPSHOT_RETRY_INTERVAL * factor).await;
    }
    Err(why)
}

/// Checks a file of this member for damage. Returns true if it was replaced by a new one, which can
/// be sent.
async fn repair_if_damaged(provider: &SnapshotProvider, path: PathBuf) -> bool {
    let SnapshotProvider { snapshots, store_handle, .. } = provider.clone();
    let repair = move || match snapshots.repair(&path, &store_handle.load()) {
        Ok(RepairOutcome::Replaced) => true,
        Ok(RepairOutcome::Sound) => false,
        Ok(RepairOutcome::NoRoom) => {
            let path = path.display();
            tracing::warn!(%path, "a snapshot file is damaged, and there is no disk space to write a new one");
            false
        }
        Err(fatal) => crate::stop::fatal(&fatal),
    };
    // A panic ends the process.
    tokio::task::spawn_blocking(repair).await.unwrap_or(false)
}

async fn stream(
    mut connection: PeerConnection,
    vote: VoteOf<Types>,
    snapshot: SnapshotOf<Types, SnapshotFile>,
) -> Result<Option<VoteOf<Types>>, SendSnapshotError> {
    let unreadable =
        |error: &dyn std::fmt::Display| SendSnapshotError::Unreadable(error.to_string());
    let open = move || {
        let file = File::open(snapshot.snapshot.path)?;
        io::Result::Ok((file.metadata()?.len(), file))
    };
    let opened = tokio::task::spawn_blocking(open).await.map_err(|error| unreadable(&error))?;
    let (bytes, file) = opened.map_err(|error| unreadable(&error))?;
    let head = SnapshotHead {
        identity: Some(connection.identity()),
        vote: Some(wire::vote(&vote)),
        applied: wire::log_id(snapshot.meta.last_log_id.as_ref()),
        bytes,
    };
    let (polled_tx, polled_rx) = oneshot::channel();
    let head = futures_util::stream::once(async move {
        let _ = polled_tx.send(());
        SnapshotPiece { piece: Some(Piece::Head(head)) }
    });
    let (pieces, remaining) = mpsc::channel(SNAPSHOT_PIECES_AHEAD);
    let to = connection.to;
    let reader = tokio::spawn(async move {
        // The head is polled only once there is a connection. A peer may be down for days, and
        // openraft tries to send the file all the time.
        if polled_rx.await.is_err() {
            return Ok(None);
        }
        tracing::info!(to = format!("{to:x}"), bytes, "sending a snapshot file");
        let transfer = METRICS.raft.peer(to).snapshots_sent.begin();
        let read = tokio::task::spawn_blocking(move || read(file, &pieces)).await;
        read.map_err(io::Error::other)?.map(|()| Some(transfer))
    });
    let call = connection.client.install_snapshot(head.chain(ReceiverStream::new(remaining)));
    let sending = Duration::from_secs(bytes / SNAPSHOT_BYTES_PER_SECOND_MIN);
    // openraft itself would wait for ever.
    let answer = tokio::time::timeout(SNAPSHOT_ANSWER_TIMEOUT + sending, call).await;
    let answer = answer
        .unwrap_or_else(|_| Err(Status::deadline_exceeded("the member did not respond in time")));
    if answer.is_err() {
        // The flow control of the connection may be broken. Then no other file would arrive either.
        connection.channel.abort();
    }
    let read = reader.await.map_err(|error| unreadable(&error))?;
    let transfer = read.map_err(|error| unreadable(&error))?;
    let answer = answer.map_err(SendSnapshotError::Refused)?.into_inner();
    if let Some(transfer) = transfer {
        transfer.succeeded();
    }
    Ok(answer.vote.as_ref().map(wire::to_vote))
}

/// Reads all pieces after the head. Stops early if the receiver was dropped.
fn read(mut file: File, pieces: &mpsc::Sender<SnapshotPiece>) -> io::Result<()> {
    loop {
        let mut data = vec![0; SNAPSHOT_PIECE_BYTES];
        let count = file.read(&mut data)?;
        data.truncate(count);
        let piece = Some(Piece::Data(Bytes::from(data)));
        if count == 0 || pieces.blocking_send(SnapshotPiece { piece }).is_err() {
            return Ok(());
        }
    }
}

/// A file that is being received. Dropping it removes the file unless it is complete.
struct IncomingFile {
    file: SyncingWriter,
    path: PathBuf,
    received: u64,
    is_complete: bool,
}

impl Drop for IncomingFile {
    fn drop(&mut self) {
        if !self.is_complete {
            let path = std::mem::take(&mut self.path);
            // If this fails, the next start removes the file.
            tokio::task::spawn_blocking(move || drop(std::fs::remove_file(path)));
        }
    }
}

/// Disk space for the rest of a file, and for the engine that is built from it beside the one in use.
/// That engine is up to a tenth larger than the file; space for a quarter more is required.
fn needed_bytes(bytes: u64, received: u64) -> u64 {
    bytes.saturating_sub(received).saturating_add(bytes).saturating_add(bytes / 4)
}

/// Removes this member's older snapshot files if a file of `bytes` does not fit otherwise.
pub async fn make_room(snapshots: &Arc<Snapshots>, bytes: u64, applied: store::LogId) {
    let snapshots = snapshots.clone();
    let remove = move || {
        if !snapshots.space().has_room(needed_bytes(bytes, 0))
            && let Err(fatal) = snapshots.remove_extra_files(applied)
        {
            crate::stop::fatal(&fatal);
        }
    };
    // A panic ends the process.
    let _ = tokio::task::spawn_blocking(remove).await;
}

/// Space for the log comes first, and an installation cannot be stopped half-way.
fn check_disk_space(space: &Space, bytes: u64, received: u64) -> Result<(), Status> {
    space.check(needed_bytes(bytes, received)).map_err(|no_room| {
        tracing::warn!(bytes, "a snapshot file from the leader is refused: {no_room}");
        Status::resource_exhausted(no_room.to_string())
    })
}

/// Returns the next piece. Fails if none arrives within `SNAPSHOT_STALL_TIMEOUT`.
pub async fn next_piece(
    pieces: &mut Streaming<SnapshotPiece>,
) -> Result<Option<SnapshotPiece>, Status> {
    let stalled =
        |_| Status::deadline_exceeded("timed out waiting for the next part of the snapshot file");
    tokio::time::timeout(SNAPSHOT_STALL_TIMEOUT, pieces.message()).await.map_err(stalled)?
}

/// Receives the pieces after the head into a file at `path`, and syncs it.
pub async fn receive(
    mut pieces: Streaming<SnapshotPiece>,
    path: &Path,
    bytes: u64,
    space: &Space,
) -> Result<(), Status> {
    check_disk_space(space, bytes, 0)?;
    let failed = |error: io::Error| {
        Status::resource_exhausted(format!("storing the snapshot file: {error}"))
    };
    let path = path.to_owned();
    let create = move || {
        let file =
            File::options().write(true).create(true).truncate(true).mode(0o600).open(&path)?;
        let file = SyncingWriter::new(file);
        Ok(IncomingFile { file, path, received: 0, is_complete: false })
    };
    let created = tokio::task::spawn_blocking(create).await;
    let mut incoming = created.map_err(|error| failed(io::Error::other(error)))?.map_err(failed)?;
    while let Some(SnapshotPiece { piece }) = next_piece(&mut pieces).await? {
        let Some(Piece::Data(data)) = piece else {
            return Err(Status::invalid_argument("there is a second header"));
        };
        incoming = tokio::task::spawn_blocking(move || {
            incoming.received += data.len() as u64;
            incoming.file.write_all(&data).map(|()| incoming)
        })
        .await
        .map_err(|error| failed(io::Error::other(error)))?
        .map_err(failed)?;
        if incoming.received > bytes {
            break;
        }
        check_disk_space(space, bytes, incoming.received)?;
    }
    if incoming.received != bytes {
        return Err(Status::data_loss("the snapshot file has another length than announced"));
    }
    let synced = tokio::task::spawn_blocking(move || {
        incoming.file.file().sync_all()?;
        drop_cached_pages(incoming.file.file()).map(|()| incoming)
    });
    // If the sender gives up during the sync, this future is dropped, and the file is removed
    // because nothing would use it.
    let mut incoming =
        synced.await.map_err(|error| failed(io::Error::other(error)))?.map_err(failed)?;
    incoming.is_complete = true;
    Ok(())
}
