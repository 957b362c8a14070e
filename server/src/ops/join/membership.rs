//! Changes of the member list that a member makes for itself, once it has caught up with the leader.

use std::sync::Arc;
use std::time::Duration;

use http::Request;
use proto::internal::MemberUpdate;
use proto::internal::command::Op;
use store::Refusal;
use store::mvcc::Member;
use tokio::net::TcpStream;

use super::RETRY_PAUSE;
use super::replacement::{self, Role};
use crate::config::{Config, JoinConfig, Url};
use crate::consensus::Unavailable;
use crate::net::peer_request::{self, BOOTSTRAP_TIMEOUT};
use crate::net::resolver;
use crate::net::tls::Connector;
use crate::ops::monitor::REPORT_TIMEOUT;
use crate::raft::Change;
use crate::raft::proposals::requests::{Admin, AdminError};
use crate::replica::Replica;

fn find(replica: &Replica, id: u64) -> Option<Member> {
    replica.store().members().into_iter().find(|member| member.id == id)
}

/// Writes this member's peer URLs into the member list, if they have changed and it may do so.
pub async fn update_peer_urls(replica: &Replica, config: &Config, id: u64) {
    if !config.join.updates_peer_urls {
        return;
    }
    let peer_urls: Vec<String> =
        config.initial_advertise_peer_urls.iter().map(Url::to_string).collect();
    if !set_peer_urls(replica, id, &peer_urls).await {
        // The other member may be down, and this one must not wait for it.
        tokio::spawn(take_over_peer_urls(replica.clone(), id, peer_urls));
    }
}

/// Returns false if the member list has one of the URLs for another member.
async fn set_peer_urls(replica: &Replica, id: u64, peer_urls: &[String]) -> bool {
    while find(replica, id).is_some_and(|own| own.peer_urls != peer_urls) {
        let update = MemberUpdate { id, peer_urls: peer_urls.to_vec() };
        match replica.propose(Op::MemberUpdate(update)).await {
            Ok(Ok(_)) => tracing::info!("updated the peer URLs to {}", peer_urls.join(",")),
            Ok(Err(Refusal::PeerUrlExists)) => return false,
            Ok(Err(refusal)) => {
                tracing::warn!(%refusal, "cannot update the peer URLs");
                break;
            }
            Err(Unavailable::Stopped) => break,
            Err(_) => tokio::time::sleep(RETRY_PAUSE).await,
        }
    }
    true
}

/// Sets the peer URLs when no other member is listed with them. Members that have swapped their addresses
/// would wait for each other, so each first gives up its old URLs. Meanwhile the others know the new ones
/// from its messages.
async fn take_over_peer_urls(replica: Replica, id: u64, peer_urls: Vec<String>) {
    tracing::warn!(
        "the member list has {} for another member; this member takes it over once the other has a \
         new address or is removed",
        peer_urls.join(",")
    );
    set_peer_urls(&replica, id, &[format!("https://moving-{id:x}.invalid:2380")]).await;
    let has_url =
        |it: &Member| it.id != id && it.peer_urls.iter().any(|url| peer_urls.contains(url));
    while replica.store().members().iter().any(has_url)
        || !set_peer_urls(&replica, id, &peer_urls).await
    {
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// Gets this member its vote, and removes the member that it replaces.
///
/// A dead member is removed first: with both as voters, the quorum would be larger and no more voters
/// would run. A member that runs is removed last, so that the cluster can lose another one meanwhile.
pub(super) async fn finish_join(
    replica: Replica,
    config: JoinConfig,
    connector: Arc<Connector>,
    id: u64,
) {
    let wants_vote = match replacement::inherited_role(&replica.store(), id) {
        Some(Role::Voter) => true,
        Some(Role::Standby) => false,
        Some(Role::Learner) | None => config.auto_promote && !config.is_standby,
    };
    let mut reported = None;
    loop {
        let old = config.replaces.filter(|old| *old != id).and_then(|old| find(&replica, old));
        let needs_vote = wants_vote && find(&replica, id).is_some_and(|it| it.is_learner);
        let change = match old {
            Some(old) if !needs_vote || !responds(&old, &connector).await => {
                Change::Remove { id: old.id }
            }
            _ if needs_vote => Change::Promote { id },
            _ => return,
        };
        match (replica.administer(Admin::Change(change.clone())).await, change) {
            (Ok(()), Change::Remove { id }) => tracing::info!("removed the replaced member {id:x}"),
            (Ok(()), _) => tracing::info!("this member has caught up and is a voter"),
            (Err(AdminError::Unavailable(Unavailable::Stopped)), _) => return,
            (Err(error), change) if reported.replace(error) != Some(error) => {
                tracing::info!(
                    ?change,
                    ?error,
                    "the leader is not ready to change the membership yet"
                );
            }
            (Err(_), _) => {}
        }
        // This member applies the change later than the leader.
        tokio::time::sleep(RETRY_PAUSE).await;
        while replica.read_barrier().await.is_err_and(|why| why != Unavailable::Stopped) {}
    }
}

/// True if the member responds at one of its peer URLs. The kernel also accepts connections for a process
/// that hangs.
async fn responds(member: &Member, connector: &Connector) -> bool {
    let fetch = async |url: Url| {
        peer_request::fetch(connector, &url, Request::get("/version")).await.is_ok()
    };
    succeeds_at_any_url(member, REPORT_TIMEOUT, fetch).await
}

/// True if the member accepts connections at one of its peer URLs.
pub async fn is_listening(member: &Member) -> bool {
    let connect = async |url: Url| {
        let addresses = resolver::resolve(url.host(), url.port()).await.unwrap_or_default();
        TcpStream::connect(addresses.as_slice()).await.is_ok()
    };
    succeeds_at_any_url(member, BOOTSTRAP_TIMEOUT, connect).await
}

async fn succeeds_at_any_url<F: Future<Output = bool>>(
    member: &Member,
    timeout: Duration,
    call: impl Fn(Url) -> F,
) -> bool {
    for url in member.peer_urls.iter().filter_map(|url| Url::parse(url).ok()) {
        if tokio::time::timeout(timeout, call(url)).await == Ok(true) {
            return true;
        }
    }
    false
}
