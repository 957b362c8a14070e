//! `kvdpb.Backups`: the reports of the members that make backups, and backups on request. The list needs
//! no other member, because it matters most when the cluster has no quorum.

use base::panics::lock;
use base::text;
use proto::kvdpb::{
    BackupFile, BackupTarget, CreateBackupRequest, CreateBackupResponse, ForgetBackupsRequest,
    ForgetBackupsResponse, ListBackupsRequest, ListBackupsResponse, backups_server,
};
use tonic::{Request, Response, Status};

use super::{Identity, status};
use crate::limits::BACKUP_TIMEOUT;
use crate::ops::backup::lost_writes;
use crate::ops::backup::{BackupTask, files, records};
use crate::replica::Replica;

pub struct Backups {
    replica: Replica,
    identity: Identity,
    /// `None` without `--backup-to`.
    task: Option<BackupTask>,
}

impl Backups {
    pub fn new(replica: Replica, identity: Identity, task: Option<BackupTask>) -> Self {
        Self { replica, identity, task }
    }
}

fn describe(file: &files::BackupFile) -> BackupFile {
    BackupFile { name: file.name(), time: file.time, revision: file.revision, bytes: file.bytes }
}

#[tonic::async_trait]
impl backups_server::Backups for Backups {
    async fn list(
        &self,
        _: Request<ListBackupsRequest>,
    ) -> Result<Response<ListBackupsResponse>, Status> {
        let reports = records::reports(&self.replica.store()).into_iter();
        let own_stretch = self.task.as_ref().and_then(|task| *lock(&task.state.stretch));
        let targets = reports.map(|(member, report)| {
            let stretch = own_stretch.filter(|_| member.id == self.identity.member_id);
            BackupTarget {
                member_name: member.name,
                files: report.files.iter().map(describe).collect(),
                error: report.failure().unwrap_or_default(),
                directory: report.directory,
                log_from: stretch.map_or(0, |it| it.from),
                log_until: stretch.map_or(0, |it| it.until),
            }
        });
        let header = Some(self.replica.header(self.identity, 0));
        Ok(Response::new(ListBackupsResponse { header, targets: targets.collect() }))
    }

    async fn create(
        &self,
        _: Request<CreateBackupRequest>,
    ) -> Result<Response<CreateBackupResponse>, Status> {
        let no_task = || Status::failed_precondition("this member has no --backup-to");
        let task = self.task.clone().ok_or_else(no_task)?;
        self.replica.read_barrier().await.map_err(status::unavailable)?;
        let report =
            tokio::time::timeout(BACKUP_TIMEOUT, task.back_up_now()).await.map_err(|_| {
                let time = text::humanize_duration(BACKUP_TIMEOUT.as_secs());
                Status::aborted(format!(
                    "the backup has not ended within {time}; check the disk or its server"
                ))
            })?;
        let mut members = self.replica.store().members().into_iter();
        let own = members.find(|member| member.id == self.identity.member_id);
        let (member_name, directory) = (own.unwrap_or_default().name, report.directory);
        if let Some(error) = report.error {
            let message = format!("the backup of {member_name} to {directory} has failed: {error}");
            return Err(Status::aborted(message));
        }
        let files = report.files.iter().take(1).map(describe).collect();
        let target =
            Some(BackupTarget { member_name, directory, files, ..BackupTarget::default() });
        let header = Some(self.replica.header(self.identity, 0));
        Ok(Response::new(CreateBackupResponse { header, target }))
    }

    async fn forget(
        &self,
        _: Request<ForgetBackupsRequest>,
    ) -> Result<Response<ForgetBackupsResponse>, Status> {
        records::forget(&self.replica).await.map_err(status::unavailable)?;
        lost_writes::dismiss(&self.replica).await.map_err(status::unavailable)?;
        let header = Some(self.replica.header(self.identity, 0));
        Ok(Response::new(ForgetBackupsResponse { header }))
    }
}
