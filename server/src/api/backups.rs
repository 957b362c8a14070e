//! `kvdpb.Backups`: the reports of the members that make backups. Needs no other member, because they
//! matter most when the cluster has no quorum.

use proto::kvdpb::backups_server;
use proto::kvdpb::{BackupFile, BackupTarget, ListBackupsRequest, ListBackupsResponse};
use tonic::{Request, Response, Status};

use super::Identity;
use crate::backup::{files, records};
use crate::replica::Replica;

pub struct Backups {
    replica: Replica,
    identity: Identity,
}

impl Backups {
    pub fn new(replica: Replica, identity: Identity) -> Self {
        Self { replica, identity }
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
        let targets = reports.map(|(member, report)| BackupTarget {
            member_name: member.name,
            files: report.files.iter().map(describe).collect(),
            directory: report.directory,
            error: report.error.unwrap_or_default(),
        });
        let header = Some(self.identity.header(&self.replica, 0));
        Ok(Response::new(ListBackupsResponse { header, targets: targets.collect() }))
    }
}
