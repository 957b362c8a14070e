//! Installs a snapshot file from the leader while consensus continues.
//!
//! openraft passes the file to the state machine. Until the state machine has installed it,
//! openraft answers no vote and writes no entry. So the new state is built and opened before
//! openraft gets the file, and the state machine only replaces the old state by it.

use std::fmt;
use std::path::PathBuf;
use std::sync::{Arc, PoisonError};

use openraft::alias::{LogIdOf, VoteOf};
use openraft::raft::{AppendEntriesRequest, AppendError, SnapshotResponse};
use openraft::storage::Snapshot;
use store::Fatal;
use tokio::sync::OwnedMutexGuard;
use tonic::Status;

use crate::raft::log::Log;
use crate::raft::node::RaftNode;
use crate::raft::state_machine::{PreparedInstallation, PreparedState, SnapshotFile};
use crate::raft::types::{self, Types};
use crate::storage::snapshots::{SnapshotInfo, Snapshots};
use crate::telemetry::metrics::METRICS;

/// Installs the snapshot files that leaders send to this member.
#[derive(Clone)]
pub struct Installer {
    raft: RaftNode,
    snapshots: Arc<Snapshots>,
    log: Log,
}

impl Installer {
    pub fn new(raft: RaftNode, snapshots: Arc<Snapshots>, log: Log) -> Installer {
        Installer { raft, snapshots, log }
    }

    /// Verifies a received file, calls `on_accepted`, and installs the file. Must be run to its end,
    /// whether or not the leader waits for it: an unused file would take the space of the next one.
    ///
    /// # Errors
    /// If there is no disk space, or the file is damaged. The state in use stays as it is.
    pub async fn install(
        self,
        vote: VoteOf<Types>,
        path: PathBuf,
        on_accepted: impl FnOnce(),
    ) -> Result<SnapshotResponse<Types>, Status> {
        self.save_term(vote).await?;
        let install_guard = self.snapshots.installing().await;
        let snapshots = self.snapshots.clone();
        let accept = move || snapshots.accept(&path, types::check_membership);
        let info = tokio::task::spawn_blocking(accept)
            .await
            .map_err(stopped)?
            .map_err(|fatal| Status::data_loss(format!("the snapshot file is damaged: {fatal}")))?;
        on_accepted();
        METRICS.raft.snapshots_installing.add(1);
        let installed = self.prepare_and_install(vote, info, install_guard).await;
        METRICS.raft.snapshots_installing.subtract(1);
        installed
    }

    /// Answers a snapshot whose last entry this member has applied, like a heartbeat. Returns this
    /// member's vote. The leader sends a file again if it did not get the answer, and a second
    /// installation would need the same time, disk space and memory as the first.
    pub async fn confirm_applied(
        &self,
        vote: VoteOf<Types>,
        last: LogIdOf<Types>,
    ) -> Result<VoteOf<Types>, Status> {
        let (prev_log_id, entries, leader_commit) = (Some(last), Vec::new(), None);
        let heartbeat = AppendEntriesRequest { vote, prev_log_id, entries, leader_commit };
        match self.raft.append_entries(heartbeat).await.map_err(stopped)? {
            Err(AppendError::HigherVote(own)) => return Ok(own),
            Ok(_) => {}
            _ => return Err(Status::unavailable("the log does not have the applied entries yet")),
        }
        // The leader counts every entry up to the snapshot's last one as stored here.
        let (log, upto) = (self.log.clone(), types::log_id(&last).index);
        tokio::task::spawn_blocking(move || log.wait_flushed(upto)).await.map_err(stopped)?;
        Ok(vote)
    }

    /// The file may be the first message from this leader. A start takes a file from a term that the log
    /// does not know as proof that the log has gone back in time.
    async fn save_term(&self, vote: VoteOf<Types>) -> Result<(), Status> {
        let heartbeat = AppendEntriesRequest {
            vote,
            prev_log_id: None,
            entries: Vec::new(),
            leader_commit: None,
        };
        // If it is rejected, this member is in a later term already.
        self.raft.append_entries(heartbeat).await.map(drop).map_err(stopped)
    }

    async fn prepare_and_install(
        &self,
        vote: VoteOf<Types>,
        info: SnapshotInfo,
        install_guard: OwnedMutexGuard<()>,
    ) -> Result<SnapshotResponse<Types>, Status> {
        let (path, snapshots) = (info.path.clone(), self.snapshots.clone());
        let installation = blocking(move || snapshots.prepare_installation(&path)).await?;
        let (state, upto) = (PreparedState::default(), info.applied.index);
        let prepared = PreparedInstallation { installation, install_guard };
        *state.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(prepared);
        let snapshot = Snapshot {
            meta: types::snapshot_meta(&info),
            snapshot: SnapshotFile { path: info.path, prepared: state.clone() },
        };

        let response = self.raft.install_full_snapshot(vote, snapshot).await.map_err(stopped)?;
        if let Some(unused) = state.take() {
            // This member has committed the snapshot's last entry already, or follows another leader.
            let log = self.log.clone();
            blocking(move || {
                unused.installation.discard()?;
                // The leader counts every entry up to the snapshot's last one as stored here.
                log.wait_flushed(upto);
                Ok(())
            })
            .await?;
        }
        Ok(response)
    }
}

/// Runs an operation on the new state's files. If it fails, the member continues with the old
/// state.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Fatal> + Send + 'static,
) -> Result<T, Status> {
    let result = tokio::task::spawn_blocking(work).await.map_err(stopped)?;
    result.map_err(|fatal| {
        tracing::warn!(%fatal, "a snapshot file from the leader cannot be installed");
        match fatal {
            Fatal::Damaged { .. } => Status::data_loss(fatal.to_string()),
            _ => Status::resource_exhausted(fatal.to_string()),
        }
    })
}

fn stopped(error: impl fmt::Display) -> Status {
    Status::unavailable(format!("consensus stopped: {error}"))
}
