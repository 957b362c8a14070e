//! Steps that change the members of the cluster.

use anyhow::{Context, Result, bail, ensure};
use harness::http::HttpRequest;
use harness::{Client, free_port};
use proto::etcdserverpb as pb;
use serde::Deserialize;

use crate::takeover::cluster::Cluster;
use crate::takeover::plan::{Name, Stop};
use crate::takeover::release::Release;
use crate::takeover::session::{Session, connect, put};

/// An ID that no member has.
const UNKNOWN_MEMBER: u64 = 1;

/// An entry of `/members` on the peer port. That page needs no login and no quorum, and learners
/// serve it too.
#[derive(Debug, Deserialize)]
struct ListedMember {
    id: u64,
    #[serde(rename = "peerURLs")]
    peer_urls: Vec<String>,
    #[serde(rename = "isLearner", default)]
    is_learner: bool,
}

/// Returns the member with a peer URL, according to the member `asked`.
fn look_up(cluster: &Cluster, asked: Name, url: &str) -> Result<Option<ListedMember>> {
    let page = HttpRequest::get(&cluster.node(asked).peer_url(), "/members").send()?.text()?;
    let members: Vec<ListedMember> = serde_json::from_str(&page)?;
    Ok(members.into_iter().find(|member| member.peer_urls == [url]))
}

fn member_id(cluster: &Cluster, name: Name) -> Result<u64> {
    let listed = look_up(cluster, name, &cluster.node(name).peer_url())?;
    Ok(listed.with_context(|| format!("{name} does not list itself"))?.id)
}

async fn connect_to_leader(cluster: &Cluster) -> Result<Client> {
    for voter in cluster.running_voters() {
        let mut client = connect(cluster, voter).await?;
        let status = client.maintenance.status(pb::StatusRequest {}).await?.into_inner();
        if status.header.is_some_and(|header| header.member_id == status.leader) {
            return Ok(client);
        }
    }
    bail!("there is no leader")
}

/// Requests a change, and waits until the entry for `url` satisfies `is_done` at all members.
async fn change<T>(
    cluster: &Cluster,
    url: &str,
    request: impl AsyncFn(Client) -> Result<T>,
    is_done: impl Fn(Option<ListedMember>) -> bool,
) -> Result<()> {
    let voter = cluster.running_voters()[0];
    let is_accepted = async || {
        if !is_done(look_up(cluster, voter, url)?) {
            request(connect(cluster, voter).await?).await?;
        }
        Ok(())
    };
    cluster.wait("etcd accepts the change", is_accepted).await?;

    let is_applied = async || {
        for name in cluster.running() {
            ensure!(is_done(look_up(cluster, name, url)?), "{name} has not");
        }
        Ok(())
    };
    cluster.wait("all members have applied the change", is_applied).await
}

pub(super) async fn add(cluster: &mut Cluster, name: Name, is_learner: bool) -> Result<()> {
    cluster.insert(name, is_learner)?;
    let url = cluster.node(name).peer_url();
    let request = pb::MemberAddRequest { peer_ur_ls: vec![url.clone()], is_learner };
    let add = async |mut it: Client| Ok(it.cluster.member_add(request.clone()).await?);
    change(cluster, &url, add, |listed| listed.is_some()).await?;

    let state = ("ETCD_INITIAL_CLUSTER_STATE".to_owned(), "existing".to_owned());
    cluster.member_mut(name).node.options_mut().env.push(state);
    cluster.start_etcd(name)
}

pub(super) async fn promote(cluster: &mut Cluster, name: Name) -> Result<()> {
    let url = cluster.node(name).peer_url();
    let request = pb::MemberPromoteRequest { id: member_id(cluster, name)? };
    // An older follower forwards a promotion without the token, so the leader would refuse it.
    let promote =
        async |_| Ok(connect_to_leader(cluster).await?.cluster.member_promote(request).await?);
    change(cluster, &url, promote, |listed| listed.is_some_and(|it| !it.is_learner)).await?;

    cluster.member_mut(name).is_learner = false;
    Ok(())
}

pub(super) async fn relocate(cluster: &mut Cluster, name: Name) -> Result<()> {
    let peer_port = free_port();
    let url = local_url(peer_port);
    let id = member_id(cluster, name)?;
    let request = pb::MemberUpdateRequest { id, peer_ur_ls: vec![url.clone()] };
    let update = async |mut it: Client| Ok(it.cluster.member_update(request.clone()).await?);
    change(cluster, &url, update, |listed| listed.is_some()).await?;

    // Older releases list a learner as a voter from here on.
    if !matches!(cluster.release, Release::V3_6 | Release::V3_7) {
        cluster.member_mut(name).is_learner = false;
    }

    cluster.stop(name, Stop::Sigterm)?;
    let options = cluster.member_mut(name).node.options_mut();
    options.peer_port = peer_port;
    options.client_port = free_port();
    cluster.start_etcd(name)
}

pub(super) async fn remove(cluster: &mut Cluster, name: Name) -> Result<()> {
    let request = pb::MemberRemoveRequest { id: member_id(cluster, name)? };
    // It runs until the end of this function, because the change may need its vote.
    let leaving = cluster.members.remove(&name).expect("a plan names only current members");
    let remove = async |mut it: Client| Ok(it.cluster.member_remove(request).await?);
    change(cluster, &leaving.node.peer_url(), remove, |listed| listed.is_none()).await?;

    // etcd writes its commit index only with the next entry. If it were killed before that, it
    // would wait for the vote of the removed member.
    let mut session = Session::new(cluster, cluster.running_voters()[0]);
    session.offer(async |it| it.kv.put(put("removed", name.to_string())).await).await
}

/// Sends changes that etcd refuses when it applies them. In the log, they look like any other.
pub(super) async fn send_refused(cluster: &Cluster, voter: Name) -> Result<()> {
    let mut session = Session::new(cluster, voter);
    let taken_urls = vec![cluster.node(voter).peer_url()];

    let duplicate = pb::MemberAddRequest { peer_ur_ls: taken_urls.clone(), is_learner: false };
    session.offer(async |it| it.cluster.member_add(duplicate.clone()).await).await?;

    let unknown = pb::MemberRemoveRequest { id: UNKNOWN_MEMBER };
    session.offer(async |it| it.cluster.member_remove(unknown).await).await?;

    let no_learner = pb::MemberPromoteRequest { id: member_id(cluster, voter)? };
    let mut leader =
        cluster.wait("there is a leader", async || connect_to_leader(cluster).await).await?;
    ensure!(leader.cluster.member_promote(no_learner).await.is_err(), "a voter was promoted");

    if let Some(other) = cluster.running().find(|name| *name != voter) {
        let id = member_id(cluster, other)?;
        let collision = pb::MemberUpdateRequest { id, peer_ur_ls: taken_urls };
        session.offer(async |it| it.cluster.member_update(collision.clone()).await).await?;
    }

    if cluster.running().any(|name| cluster.is_learner(name)) {
        let peer_ur_ls = vec![local_url(free_port())];
        let second_learner = pb::MemberAddRequest { peer_ur_ls, is_learner: true };
        session.offer(async |it| it.cluster.member_add(second_learner.clone()).await).await?;
    }
    Ok(())
}

fn local_url(port: u16) -> String {
    format!("http://127.0.0.1:{port}")
}
