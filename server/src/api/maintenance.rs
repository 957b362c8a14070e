//! `etcdserverpb.Maintenance`: status, hashes, alarms, defragmentation, snapshots, leadership transfer
//! and downgrades.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Instant;

use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::downgrade_request::DowngradeAction;
use proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmResponse, AlarmType, DefragmentRequest, DefragmentResponse,
    DowngradeInfo, DowngradeRequest, DowngradeResponse, HashKvRequest, HashKvResponse, HashRequest,
    HashResponse, MoveLeaderRequest, MoveLeaderResponse, SnapshotRequest, SnapshotResponse,
    StatusRequest, StatusResponse, maintenance_server,
};
use proto::internal;
use proto::internal::command::Op;
use store::mvcc::{HashKvRead, HashRead, Response as StoreResponse, Store};
use store::wal::Wal;
use tokio::sync::Semaphore;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Response, Status};

use super::snapshot::{SnapshotData, SnapshotSender};
use super::{Identity, disk, status, wrong_response};
use crate::auth::Client;
use crate::limits;
use crate::memory::TooManyRequests;
use crate::raft::proposals::requests::Admin;
use crate::replica::Replica;
use crate::storage::defragment::{DefragmentError, Defragmenter};
use crate::storage::snapshots::Snapshots;
use crate::telemetry::event_lines::{hex, title_of};
use crate::telemetry::metrics::METRICS;
use crate::versions::Minor;

pub struct Maintenance {
    replica: Replica,
    identity: Identity,
    wal: Wal,
    snapshots: Arc<Snapshots>,
    defragmenter: Defragmenter,
    quota_bytes: i64,
}

impl Maintenance {
    pub fn new(
        replica: Replica,
        identity: Identity,
        wal: Wal,
        snapshots: Arc<Snapshots>,
        defragmenter: Defragmenter,
        quota_bytes: i64,
    ) -> Self {
        Self { replica, identity, wal, snapshots, defragmenter, quota_bytes }
    }

    pub fn own_status(&self) -> StatusResponse {
        let (store, versions) = (self.replica.store(), self.replica.versions());
        let raft_status = self.replica.status();
        let applied = store.applied().index;
        // Never 0: etcdctl divides by the size, and in etcd the size in use is never 0.
        let in_use = store.used_bytes().max(1);
        let mut errors = Vec::new();
        if raft_status.leader == 0 {
            errors.push("etcdserver: no leader".to_owned());
        }
        errors.extend(store.alarms(AlarmType::None.into()).iter().map(alarm_text));
        if self.replica.disk().is_full() {
            errors.push(format!("etcdserver: {}", status::DISK_FULL));
        }
        let downgrade_info = match store.downgrade_target() {
            Some(target_version) => DowngradeInfo { enabled: true, target_version },
            None => DowngradeInfo::default(),
        };
        StatusResponse {
            header: Some(self.replica.header(self.identity, store.revision())),
            version: versions.server.clone(),
            db_size: store.engine_stats().physical_bytes.max(in_use) as i64,
            leader: raft_status.leader,
            raft_index: self.wal.committed_index().max(applied),
            raft_term: raft_status.term,
            raft_applied_index: applied,
            errors,
            db_size_in_use: in_use as i64,
            is_learner: store
                .members()
                .iter()
                .any(|member| member.id == self.identity.member_id && member.is_learner),
            storage_version: versions.cluster().map_or_else(String::new, |it| it.to_string()),
            db_size_quota: self.quota_bytes,
            downgrade_info: Some(downgrade_info),
        }
    }
}

/// Returns an alarm in protobuf's text format, as etcd does. Go separates the fields by one or two
/// spaces, depending on the checksum of the program.
fn alarm_text(alarm: &AlarmMember) -> String {
    let mut fields = Vec::new();
    if alarm.member_id != 0 {
        fields.push(format!("memberID:{}", alarm.member_id));
    }
    if alarm.alarm() != AlarmType::None {
        fields.push(format!("alarm:{}", alarm.alarm().as_str_name()));
    }
    fields.join(" ")
}

#[tonic::async_trait]
impl maintenance_server::Maintenance for Maintenance {
    async fn status(
        &self,
        _request: Request<StatusRequest>,
    ) -> Result<Response<StatusResponse>, Status> {
        Ok(Response::new(self.own_status()))
    }

    async fn hash(&self, _request: Request<HashRequest>) -> Result<Response<HashResponse>, Status> {
        let store = self.replica.store();
        let began = Instant::now();
        // `Store::hash` runs on the other thread too, because it encodes all leases.
        let step = |(store, read): &mut (Arc<Store>, Option<HashRead>)| {
            read.get_or_insert_with(|| store.hash()).step()
        };
        let hash = disk::run((store.clone(), None), step).await?;
        METRICS.kv.hash_durations.record(began.elapsed());
        let header = Some(self.replica.header(self.identity, store.revision()));
        Ok(Response::new(HashResponse { header, hash }))
    }

    async fn hash_kv(
        &self,
        request: Request<HashKvRequest>,
    ) -> Result<Response<HashKvResponse>, Status> {
        let began = Instant::now();
        let store = self.replica.store();
        let read = store.hash_kv(request.into_inner().revision).map_err(status::refused)?;
        let hashed = disk::run(read, HashKvRead::step).await?;
        METRICS.kv.hash_rev_durations.record(began.elapsed());
        Ok(Response::new(HashKvResponse {
            header: Some(self.replica.header(self.identity, store.revision())),
            hash: hashed.hash,
            compact_revision: hashed.compact_revision,
            hash_revision: hashed.hash_revision,
        }))
    }

    async fn alarm(
        &self,
        request: Request<AlarmRequest>,
    ) -> Result<Response<AlarmResponse>, Status> {
        let authorizer = self.replica.authorizer();
        let client = Client::of(&request);
        let request = request.into_inner();
        if request.action() == AlarmAction::Get {
            authorizer.check_user(&client).await?;
            // etcd writes this request to its log. A linearizable read gives the same answer
            // without a disk write.
            self.replica.read_barrier().await.map_err(status::unavailable)?;
            let store = self.replica.store();
            let header = Some(self.replica.header(self.identity, store.revision()));
            return Ok(Response::new(AlarmResponse {
                header,
                alarms: store.alarms(request.alarm),
            }));
        }
        authorizer.check_root(&client).await?;
        let applied = self.replica.propose(Op::Alarm(request)).await;
        let result = applied.map_err(status::unavailable)?.map_err(status::refused)?;
        let StoreResponse::Alarm(mut response) = result else { wrong_response() };
        self.replica.complete_header(self.identity, &mut response.header);
        Ok(Response::new(response))
    }

    /// Rewrites the engine's files. The member continues to read and write.
    async fn defragment(
        &self,
        _request: Request<DefragmentRequest>,
    ) -> Result<Response<DefragmentResponse>, Status> {
        match self.defragmenter.run().await {
            Ok(()) => Ok(Response::new(DefragmentResponse::default())),
            Err(DefragmentError::NoRoom(error)) => Err(Status::resource_exhausted(format!(
                "{error}; free some space, or delete keys and compact"
            ))),
            Err(error) => Err(Status::internal(error.to_string())),
        }
    }

    type SnapshotStream =
        Pin<Box<dyn tokio_stream::Stream<Item = Result<SnapshotResponse, Status>> + Send>>;

    async fn snapshot(
        &self,
        _request: Request<SnapshotRequest>,
    ) -> Result<Response<Self::SnapshotStream>, Status> {
        static READERS: Semaphore = Semaphore::const_new(limits::SNAPSHOT_READERS_MAX);
        let permit = READERS.try_acquire().map_err(|_| TooManyRequests)?;
        let (snapshots, store_handle) = (self.snapshots.clone(), self.replica.store_handle());
        // The thread keeps the permit, because it continues if the client cancels the call.
        let open = move || SnapshotData::open(snapshots, store_handle).map(|data| (data, permit));
        let opened = tokio::task::spawn_blocking(open).await;
        let (data, permit) = opened.map_err(|error| Status::internal(error.to_string()))??;
        let version = self.replica.versions().cluster();
        let (sender, stream) =
            SnapshotSender::new(version.map_or_else(String::new, |it| it.to_string()));
        tokio::task::spawn_blocking(move || {
            let _permit = permit;
            sender.send(data);
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(stream))))
    }

    async fn move_leader(
        &self,
        request: Request<MoveLeaderRequest>,
    ) -> Result<Response<MoveLeaderResponse>, Status> {
        let to = request.into_inner().target_id;
        self.replica.administer(Admin::MoveLeader(to)).await.map_err(status::admin_failed)?;
        if to != self.identity.member_id {
            let leader = title_of(&self.replica.store().members(), to);
            tracing::info!(leader, id = hex(to), "leadership moved at the request of a client");
        }
        Ok(Response::new(MoveLeaderResponse::default()))
    }

    async fn downgrade(
        &self,
        request: Request<DowngradeRequest>,
    ) -> Result<Response<DowngradeResponse>, Status> {
        let request = request.into_inner();
        let response = downgrade(&self.replica, self.identity, request).await?;
        Ok(Response::new(response))
    }
}

/// Validates, announces or cancels a downgrade of the cluster.
///
/// kvd's data does not depend on the etcd version that it reports, so a downgrade that is announced
/// changes only the response of `Status`.
async fn downgrade(
    replica: &Replica,
    identity: Identity,
    request: DowngradeRequest,
) -> Result<DowngradeResponse, Status> {
    let cluster = replica.versions().cluster().ok_or_else(status::no_cluster_version)?;
    match DowngradeAction::try_from(request.action) {
        Ok(DowngradeAction::Validate) => {
            validate_downgrade(replica, cluster, &request.version).await?;
        }
        Ok(DowngradeAction::Enable) => {
            let target = validate_downgrade(replica, cluster, &request.version).await?;
            let target_version = target.to_string();
            propose_downgrade(replica, internal::DowngradeInfo { enabled: true, target_version })
                .await?;
        }
        Ok(DowngradeAction::Cancel) => {
            replica.read_barrier().await.map_err(status::unavailable)?;
            // As in etcd, it is no error if there is nothing to cancel.
            if replica.store().downgrade_target().is_some() {
                propose_downgrade(replica, internal::DowngradeInfo::default()).await?;
            }
        }
        Err(_) => return Err(Status::new(Code::Unknown, "etcdserver: unknown method")),
    }
    let header = Some(replica.header(identity, replica.store().revision()));
    Ok(DowngradeResponse { header, version: cluster.short() })
}

async fn validate_downgrade(
    replica: &Replica,
    cluster: Minor,
    target: &str,
) -> Result<Minor, Status> {
    let target = Minor::parse(target).ok_or_else(status::bad_downgrade_format)?;
    replica.read_barrier().await.map_err(status::unavailable)?;
    if (target.major, target.minor + 1) != (cluster.major, cluster.minor) {
        return Err(status::bad_downgrade_target());
    }
    match replica.store().downgrade_target() {
        Some(_) => Err(status::downgrade_in_progress()),
        None => Ok(target),
    }
}

async fn propose_downgrade(replica: &Replica, info: internal::DowngradeInfo) -> Result<(), Status> {
    let applied = replica.propose(Op::DowngradeInfo(info)).await;
    applied.map_err(status::unavailable)?.map(drop).map_err(status::refused)
}
