//! Steps that operate on the processes and their files: restarts, restores and upgrades.

use std::fs;
use std::process::Command;

use anyhow::{Result, ensure};
use harness::Client;
use harness::http::HttpRequest;
use proto::etcdserverpb as pb;
use rand::Rng;
use rand::rngs::StdRng;
use tonic::{Response, Status};

use super::data;
use crate::takeover::cluster::Cluster;
use crate::takeover::plan::{Name, Stop};
use crate::takeover::session::{Session, wait_caught_up};
use crate::takeover::{Release, require_success};

pub(super) async fn start_all(cluster: &mut Cluster) -> Result<()> {
    for name in cluster.names() {
        cluster.start_etcd(name)?;
    }
    wait_caught_up(cluster).await?;
    wait_cluster_version(cluster).await
}

fn stop_all(cluster: &mut Cluster, stop: Stop) -> Result<()> {
    cluster.names().into_iter().try_for_each(|name| cluster.stop(name, stop))
}

pub(super) async fn restart_all(cluster: &mut Cluster, stop: Stop) -> Result<()> {
    stop_all(cluster, stop)?;
    start_all(cluster).await
}

pub(super) async fn outage(
    cluster: &mut Cluster,
    name: Name,
    stop: Stop,
    rng: &mut StdRng,
) -> Result<()> {
    let quorum = cluster.running_voters().len() / 2 + 1;
    cluster.stop(name, stop)?;

    let remaining = cluster.running_voters();
    if remaining.len() >= quorum {
        wait_caught_up(cluster).await?;
        data::write(&mut Session::new(cluster, remaining[0]), rng).await?;
    }
    cluster.start_etcd(name)
}

pub(super) async fn upgrade(cluster: &mut Cluster, release: Release) -> Result<()> {
    cluster.release = release;
    for name in cluster.names() {
        cluster.stop(name, Stop::Sigterm)?;
        cluster.start_etcd(name)?;
        // A learner needs a voter's token, and 3.4 refuses the tokens of 3.5.
        if !cluster.is_learner(name) {
            Session::new(cluster, name).header().await?;
        }
    }
    wait_cluster_version(cluster).await
}

async fn wait_cluster_version(cluster: &Cluster) -> Result<()> {
    let version = cluster.release.cluster_version();
    let is_reached = async || {
        for name in cluster.running() {
            let page =
                HttpRequest::get(&cluster.node(name).peer_url(), "/version").send()?.text()?;
            let versions: serde_json::Value = serde_json::from_str(&page)?;
            ensure!(versions["etcdcluster"] == version, "{name} reports {page}");
        }
        Ok(())
    };
    cluster.wait(&format!("the cluster has version {version}"), is_reached).await
}

pub(super) async fn restore(cluster: &mut Cluster, source: Name, rng: &mut StdRng) -> Result<()> {
    let file = cluster.dir.join("backup.db");
    let snapshot = Session::new(cluster, source).require(download_snapshot).await?;
    fs::write(&file, snapshot)?;
    stop_all(cluster, Stop::Sigkill)?;

    let token: u32 = rng.random();
    for name in cluster.names() {
        let node = cluster.node(name);
        fs::remove_dir_all(node.data_dir())?;
        let output = Command::new(cluster.release.restore_tool()?)
            .args(["snapshot", "restore"])
            .arg(&file)
            .arg(format!("--name={name}"))
            .arg(format!("--data-dir={}", node.data_dir().display()))
            .arg(format!("--initial-advertise-peer-urls={}", node.peer_url()))
            .arg(format!("--initial-cluster={}", cluster.initial_cluster()))
            .arg(format!("--initial-cluster-token={token}"))
            .output()?;
        require_success("snapshot restore", &output)?;
        cluster.member_mut(name).is_learner = false;
    }
    start_all(cluster).await
}

async fn download_snapshot(client: &mut Client) -> Result<Response<Vec<u8>>, Status> {
    let mut pieces = client.maintenance.snapshot(pb::SnapshotRequest {}).await?.into_inner();
    let mut snapshot = Vec::new();
    while let Some(piece) = pieces.message().await? {
        snapshot.extend(piece.blob);
    }
    Ok(Response::new(snapshot))
}

pub(super) async fn defragment(cluster: &Cluster, name: Name) -> Result<()> {
    let mut session = Session::new(cluster, name);
    session.require(async |it| it.maintenance.defragment(pb::DefragmentRequest {}).await).await?;
    Ok(())
}

/// etcd 3.4 puts each probe into its log, as a request of the v2 API.
pub(super) fn probe_health(cluster: &Cluster) -> Result<()> {
    for name in cluster.running() {
        HttpRequest::get(&cluster.node(name).endpoint(), "/health").send()?;
    }
    Ok(())
}
