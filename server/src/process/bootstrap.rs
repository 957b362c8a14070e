//! Identity of this member: from its data directory, or else from the initial cluster options.
//!
//! ```text
//!  data directory   --initial-cluster-state   identity from                 raft begins with
//!  in use           ignored                   the directory                 its log
//!  empty            new                       hashes over the options       all founders
//!  empty            existing                  the running members           nothing; the leader sends it
//! ```
//! A member that starts with an empty directory queries the others first. Its votes and the entries
//! that it acknowledged are lost with its data, so it must not reuse a member ID that the cluster
//! has already seen running.

mod copied_data;
mod query;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use anyhow::{anyhow, bail, ensure};
use base::addresses::resolve_alike;
use store::cluster::{InitialMembers, join_urls, targets};

use self::query::{PeerAnswers, query_members};
use crate::config::{ClusterState, Config, InitialMember, Url, ids};
use crate::net::peer_request::{BOOTSTRAP_TIMEOUT, JOIN_TIMEOUT};
use crate::process::discovery;
use crate::raft::Identity;
use crate::raft::membership::request::Node;
use crate::raft::peer::pages::ListedMember;
use crate::remedy;

pub use self::copied_data::{check_not_copied, new_peer_urls, reaches_this_process};
pub use self::query::{PeerTransport, members};

/// Identity of a member, and the cluster that it founds, if any.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin {
    pub identity: Identity,
    /// Members of a new cluster, the same on each of them. `None` if the cluster exists already.
    pub founders: Option<BTreeMap<u64, Node>>,
}

/// Determines the identity. `stored_identity` is the one in the data directory. `has_entries` is true
/// if the log has entries. While other members are queried, connections to this member's listeners are
/// closed at once.
pub fn origin(
    config: &Config,
    stored_identity: Option<Identity>,
    has_entries: bool,
    transport: PeerTransport<'_>,
) -> anyhow::Result<Origin> {
    let config = &discovery::with_members(
        config,
        stored_identity.is_some(),
        has_entries,
        transport.connector,
    )?;
    let Some(identity) = stored_identity else { return first_start(config, transport) };
    let described = own_entry(config).map(|own| cluster_from_options(config, own)).ok();
    let same = described.as_ref().is_some_and(|described| described.identity == identity);
    if !same && config.initial_cluster_state == ClusterState::New && config.discovery.is_none() {
        tracing::info!(
            "the data directory belongs to member {:x} of cluster {:x}; the initial cluster \
             options differ from that and are ignored",
            identity.member_id,
            identity.cluster_id
        );
    }
    // A founder that stopped before its log had entries still has to found the cluster.
    let unfinished = same && !has_entries && config.initial_cluster_state == ClusterState::New;
    let founders = described.filter(|_| unfinished).and_then(|described| described.founders);
    Ok(Origin { identity, founders })
}

/// Checks the list of members as a first start does, without queries to other members.
///
/// # Errors
/// The same as for [`origin`].
pub fn check_list(config: &Config) -> anyhow::Result<()> {
    if let Some(discovery) = &config.discovery {
        return discovery::check(config, discovery);
    }
    match config.initial_cluster_state {
        ClusterState::New => initial_origin(config).map(drop),
        ClusterState::Existing => required_others(config).map(drop),
    }
}

fn first_start(config: &Config, transport: PeerTransport<'_>) -> anyhow::Result<Origin> {
    match config.initial_cluster_state {
        ClusterState::New => {
            let initial = initial_origin(config)?;
            let responses = query_members(others(config)?, BOOTSTRAP_TIMEOUT, transport, None)?;
            check_unknown(config, initial.identity, &responses)?;
            Ok(initial)
        }
        ClusterState::Existing => {
            let mut responses =
                query_members(required_others(config)?, JOIN_TIMEOUT, transport, None)?;
            if config.join.pki_dir.is_some() {
                keep_admitting_cluster(config, &mut responses);
            }
            Ok(Origin { identity: join(config, &responses)?, founders: None })
        }
    }
}

/// Checks the cluster that the options describe, and returns it.
fn initial_origin(config: &Config) -> anyhow::Result<Origin> {
    let own = own_entry(config)?;
    let advertised = &config.initial_advertise_peer_urls;
    if !same_urls(&to_strings(&own.peer_urls), &to_strings(advertised)) {
        own.check_urls(advertised)
            .map_err(|why| anyhow!("{}: {why}", config.initial_cluster_origin))?;
    }
    Ok(cluster_from_options(config, own))
}

/// As in etcd, the IDs are hashes over options that are the same on every member.
fn cluster_from_options(config: &Config, own: &InitialMember) -> Origin {
    let founders = InitialMembers::new(&config.initial_cluster, &config.initial_cluster_token);
    let node = |member: InitialMember| Node {
        peer_urls: to_strings(&member.peer_urls),
        name: member.name,
        to_vote: false,
    };
    let member_id = ids::member_id(&own.peer_urls, &config.initial_cluster_token);
    Origin {
        identity: Identity { cluster_id: founders.cluster_id, member_id },
        founders: Some(founders.members.into_iter().map(|(id, it)| (id, node(it))).collect()),
    }
}

/// Finds this member in the list, and checks the list.
fn own_entry(config: &Config) -> anyhow::Result<&InitialMember> {
    InitialMember::find(&config.initial_cluster, &config.name)
        .map_err(|why| anyhow!("{}: {why}", config.initial_cluster_origin))
}

/// Peer URLs of the other members in the list.
fn others(config: &Config) -> anyhow::Result<Vec<Url>> {
    let own = own_entry(config)?;
    let others = config.initial_cluster.iter().filter(|member| member.name != own.name);
    Ok(others.flat_map(|member| member.peer_urls.clone()).collect())
}

/// As `others`, but fails if there are none: a joining member needs at least one.
fn required_others(config: &Config) -> anyhow::Result<Vec<Url>> {
    let others = others(config)?;
    ensure!(
        !others.is_empty(),
        "{}: it lists only this member; to join a cluster, list all its members as `kvctl member \
         add` prints them. If this member has lost its data and is the only one, restore a backup \
         (kvd restore --help)",
        config.initial_cluster_origin
    );
    Ok(others)
}

/// Returns an error if a running member belongs to another cluster, has already seen this founder
/// running, or does not list it.
fn check_unknown(config: &Config, own: Identity, responses: &PeerAnswers) -> anyhow::Result<()> {
    let Identity { cluster_id, member_id } = own;
    let add = add_command(config);
    for answer in &responses.answers {
        let from = &answer.from;
        ensure!(
            !is_added(config, own, answer),
            "--initial-cluster-state=existing is missing: this member was added to the running \
             cluster {:x}, according to {from}; start it again with that option",
            answer.cluster_id
        );
        ensure!(
            answer.cluster_id == cluster_id,
            "{}: {from} is a member of the running cluster {:x}, but the list and \
             --initial-cluster-token make cluster {cluster_id:x}; correct them, or, to join that \
             cluster, {add}",
            config.initial_cluster_origin,
            answer.cluster_id,
        );
        match answer.members.iter().find(|member| member.id == member_id) {
            Some(member) if member.has_started() => bail!(
                "member {member_id:x} has already been bootstrapped, according to {from}, and \
                 its data is lost; {}",
                remedy::replace(
                    &format!("{member_id:x}"),
                    &config.name,
                    &join_urls(&config.initial_advertise_peer_urls)
                )
            ),
            // An empty list: that member has not applied the first membership yet.
            None if !answer.members.is_empty() => bail!(
                "member {member_id:x} is not a member of cluster {cluster_id:x}: {from} does not \
                 list it, so it was removed; {add}"
            ),
            _ => {}
        }
    }
    Ok(())
}

/// True if a running cluster lists this member as added but not started, and not as one of its founders.
fn is_added(config: &Config, own: Identity, answer: &query::MemberAnswer) -> bool {
    let is_founder = |it: &ListedMember| it.id == own.member_id;
    if answer.cluster_id == own.cluster_id && answer.members.iter().any(is_founder) {
        return false;
    }
    let urls = to_strings(&config.initial_advertise_peer_urls);
    let mut new = answer.members.iter().filter(|member| !member.has_started());
    new.any(|member| same_urls(&member.peer_urls, &urls))
}

/// Drops the answers of clusters that are not waiting for this member, if one is. A machine that was
/// admitted at the same time may not have stopped its old member yet.
fn keep_admitting_cluster(config: &Config, responses: &mut PeerAnswers) {
    let admitting: Vec<u64> = responses
        .answers
        .iter()
        .filter(|answer| match_members(config, answer).is_ok_and(|own| !own.has_started()))
        .map(|answer| answer.cluster_id)
        .collect();
    if !admitting.is_empty() {
        responses.answers.retain(|answer| admitting.contains(&answer.cluster_id));
    }
}

/// Returns the identity that a running cluster has assigned to this member.
fn join(config: &Config, responses: &PeerAnswers) -> anyhow::Result<Identity> {
    let Some(first) = responses.answers.iter().find(|answer| !answer.members.is_empty()) else {
        bail!(
            "{}: no other member returned the member list of the cluster ({}); start the other \
             members, or correct their URLs",
            config.initial_cluster_origin,
            responses.failed.join("; ")
        );
    };
    if let Some(other) = responses.answers.iter().find(|it| it.cluster_id != first.cluster_id) {
        bail!(
            "{}: {} is a member of cluster {:x}, but {} of cluster {:x}; list the members of one \
             cluster only",
            config.initial_cluster_origin,
            first.from,
            first.cluster_id,
            other.from,
            other.cluster_id
        );
    }
    if let Some(foreign) = responses.answers.iter().find(|answer| !answer.is_kvd) {
        bail!(
            "{}: {} is not a kvd member, and kvd cannot join a cluster of etcd; start a new \
             cluster of kvd from a snapshot of its data",
            config.initial_cluster_origin,
            foreign.from
        );
    }
    // A member that lags may not list this one yet, or still list the one that it replaces at the same
    // URLs. One member that lists it is enough, unless another has seen it start.
    let started_at = |id: u64| {
        let has_started = |member: &ListedMember| member.id == id && member.has_started();
        responses.answers.iter().find(|answer| answer.members.iter().any(has_started))
    };
    let matched = responses.answers.iter().filter_map(|answer| match_members(config, answer).ok());
    let member_id = match matched.min_by_key(|member| started_at(member.id).is_some()) {
        Some(member) => member.id,
        None => match_members(config, first)?.id,
    };
    if let Some(answer) = started_at(member_id) {
        let (id, urls) = (format!("{member_id:x}"), join_urls(&config.initial_advertise_peer_urls));
        bail!(
            "member {id} has already been bootstrapped, according to {}, and its data is lost; {}",
            answer.from,
            remedy::replace(&id, &config.name, &urls)
        );
    }
    Ok(Identity { cluster_id: first.cluster_id, member_id })
}

/// Finds this member in the answer. The option and the cluster must list the same members, compared
/// by their peer URLs.
fn match_members<'a>(
    config: &Config,
    answer: &'a query::MemberAnswer,
) -> anyhow::Result<&'a ListedMember> {
    let own = own_entry(config)?;
    let (list, option) = (&config.initial_cluster, &config.initial_cluster_origin);
    // `kvd join` has written the list itself, and members may have been added or removed since.
    let may_differ = config.join.pki_dir.is_some();
    let mut found = None;
    for member in &answer.members {
        let same =
            |listed: &&InitialMember| same_urls(&to_strings(&listed.peer_urls), &member.peer_urls);
        match list.iter().find(same) {
            Some(listed) if listed.name == own.name => found = Some(member),
            Some(_) => {}
            None if may_differ => {}
            None => bail!(
                "{option}: it has no member with the URLs {} of member {:x}, which {} lists; \
                 add that member to it, or correct its URLs",
                member.peer_urls.join(","),
                member.id,
                answer.from
            ),
        }
    }
    let Some(member) = found else {
        bail!(
            "{option}: \"{}\" with the URLs {} is not a member of cluster {:x}, according to {}; \
             first {}",
            own.name,
            join_urls(&own.peer_urls),
            answer.cluster_id,
            answer.from,
            add_command(config)
        );
    };
    ensure!(
        may_differ || list.len() == answer.members.len(),
        "{option}: it lists {} members, but {} lists {}; list exactly those",
        list.len(),
        answer.from,
        answer.members.len()
    );
    Ok(member)
}

/// Returns the instructions for adding a member without data to a cluster.
fn add_command(config: &Config) -> String {
    remedy::add(&config.name, &join_urls(&config.initial_advertise_peer_urls))
}

/// True if the URLs are equal in any order, as text or after their names are resolved to addresses.
fn same_urls(one: &[String], other: &[String]) -> bool {
    let sorted = |urls: &[String]| {
        let mut urls = urls.to_vec();
        urls.sort();
        urls
    };
    if sorted(one) == sorted(other) {
        return true;
    }
    let parse =
        |urls: &[String]| urls.iter().map(|url| Url::parse(url).ok()).collect::<Option<Vec<_>>>();
    parse(one)
        .zip(parse(other))
        .is_some_and(|(one, other)| resolve_alike(&targets(&one), &targets(&other)))
}

fn to_strings(urls: &[Url]) -> Vec<String> {
    urls.iter().map(Url::to_string).collect()
}
