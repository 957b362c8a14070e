//! Rehearses the takeover of an etcd, which may still be running.
//!
//! The data is read by the code that a start uses, up to the point where that would write. If etcd runs,
//! the result is then compared with its own answers.

mod running_etcd;

use std::collections::BTreeMap;
use std::io::ErrorKind;

use base::text;
use etcd_data::{Error, Span, needed_bytes};
use proto::etcdserverpb::AlarmMember;

use self::running_etcd::{Program, RunningEtcd};
use super::{PreflightContext, check_directory};
use crate::config::Url;
use crate::net::listen::{TcpOptions, try_bind_tcp};
use crate::process::takeover::{EtcdMember, Offer, takeover_error};
use crate::raft::peer::pages::ListedMember;

/// From this release on, etcd treats clients with a password as kvd does.
const ETCD_WITH_CURRENT_AUTH: [u32; 3] = [3, 6, 9];

const OLD_CLIENTS: &str = "authentication is enabled, and like a current etcd, kvd requires a login for \
    the member list and has no field \"error\" in JSON errors. Before you switch, upgrade the clients that \
    rely on either: Patroni must be 4.1.1, 4.0.8, 3.3.9 or a later release of its series";

pub(super) fn check(context: &mut PreflightContext<'_>) {
    let path = context.config.data_dir.as_path();
    check_directory(context, "data-dir", path);
    if let Err(error) = rehearse(context) {
        let text = takeover_error(path, &error).to_string();
        let (why, remedy) = text.split_once(": ").unwrap_or((&text, "choose another one"));
        context.problem("data-dir", why, remedy);
    }
}

/// For a data directory that no process holds. If etcd runs on the peer port, its data is elsewhere.
pub(super) fn check_no_etcd_runs(context: &mut PreflightContext<'_>, consequence: &str) {
    let config = context.config;
    let options = TcpOptions::new(false, std::iter::empty());
    let is_in_use = |url: &Url| {
        url.socket_path().is_none()
            && try_bind_tcp(url, &options).is_err_and(|it| it.kind() == ErrorKind::AddrInUse)
    };
    let mut urls: Vec<&Url> = config.listen_peer_urls.iter().filter(|url| is_in_use(url)).collect();
    if urls.is_empty() {
        return;
    }
    // etcd's certificate may be valid only for the advertised name.
    urls.extend(&config.initial_advertise_peer_urls);

    let urls: Vec<String> = urls.into_iter().map(Url::to_string).collect();
    if let Ok(Program::Etcd) = RunningEtcd::new(config).and_then(|etcd| etcd.knock(&urls)) {
        let why = format!(
            "etcd runs on this member's peer port, but does not use {}, so kvd would {consequence}",
            config.data_dir.display()
        );
        context.problem("data-dir", why, "to take over from that etcd, pass its --data-dir");
    }
}

fn rehearse(context: &mut PreflightContext<'_>) -> Result<(), Error> {
    let config = context.config;
    let (member, is_running) = match EtcdMember::open(config) {
        Ok(member) => (member, false),
        Err(Error::InUse(_)) => (EtcdMember::copy_running(config)?, true),
        Err(error) => return Err(error),
    };
    for warning in &member.warnings {
        context.warning("data-dir", warning);
    }

    let mut version = None;
    if is_running {
        match compare_with_etcd(context, &member) {
            Ok(found) => version = Some(found),
            Err(error) => context.warning(
                "initial-advertise-peer-urls",
                format_args!(
                    "cannot ask the running etcd for its members ({error:#}), so they were not checked"
                ),
            ),
        }
    } else {
        check_no_etcd_runs(context, "take over other data");
    }

    let store = member.data.into_store()?;
    if store.auth_enabled() && version.is_none_or(|it| it < ETCD_WITH_CURRENT_AUTH) {
        context.warning("data-dir", OLD_CLIENTS);
    }

    let is_alone = member.offer.members.len() == 1;
    let when = if is_alone { "" } else { " once it has replaced etcd on all members" };
    let summary = format!(
        "{} contains etcd's data, which kvd converts{when}: {} (keys: {}, revision: {}). That needs {} of \
         free disk space",
        config.data_dir.display(),
        text::humanize_bytes(member.bytes),
        store.sizes().keys,
        store.revision(),
        text::humanize_bytes(needed_bytes(member.bytes)),
    );
    context.note("data-dir", summary);
    Ok(())
}

/// Returns the version of this member's etcd.
fn compare_with_etcd(
    context: &mut PreflightContext<'_>,
    member: &EtcdMember,
) -> anyhow::Result<[u32; 3]> {
    let config = context.config;
    let offer = &member.offer;
    let etcd = RunningEtcd::new(config)?;

    // etcd ignores the flag after its first start, so the member list is more reliable.
    let own = offer.members.iter().filter(|it| it.id == offer.member);
    let mut own_urls: Vec<String> = own.flat_map(|it| it.peer_urls.clone()).collect();
    own_urls.extend(config.initial_advertise_peer_urls.iter().map(Url::to_string));

    let reachable = check_reachable(context, &etcd, offer);
    compare_data(context, &etcd, offer, &reachable, member.digest.span());
    compare_alarms(context, &etcd, &member.alarms);
    if !config.force_new_cluster {
        compare_members(context, &offer.members, &etcd.members(&own_urls)?);
    }
    etcd.version(&own_urls)
}

/// Returns the members that answer as etcd.
fn check_reachable<'a>(
    context: &mut PreflightContext<'_>,
    etcd: &RunningEtcd<'_>,
    offer: &'a Offer,
) -> Vec<&'a ListedMember> {
    // A single member does not use its peer port.
    if offer.members.len() == 1 {
        return Vec::new();
    }
    // This member is known to run, so a failure here is no reason to remove any member.
    let own = offer.members.iter().find(|member| member.id == offer.member);
    if let Some(Err(error)) = own.map(|own| etcd.knock(&own.peer_urls)) {
        let why = format!("kvd cannot reach this member's own peer port ({error:#})");
        let remedy = "give kvd the same peer certificates as etcd, and check that the peer URL in \
                      `etcdctl member list` is current";
        context.problem("data-dir", why, remedy);
        return Vec::new();
    }

    let mut reachable = Vec::new();
    for member in &offer.members {
        let name = match member.name.is_empty() {
            true => format!("{:x}", member.id),
            false => format!("{:?}", text::printable(&member.name)),
        };
        let remove = format!("remove it with `etcdctl member remove {:x}`", member.id);
        match etcd.knock(&member.peer_urls) {
            Ok(Program::Etcd) => reachable.push(member),
            Ok(Program::ServingKvd) if offer.is_from_voter() => {
                let why = format!("the member {name} already runs kvd on data of its own");
                let remedy = "if etcd serves your clients, stop that kvd, run the rollback command from its \
                              log, and start etcd there before you switch";
                context.problem("data-dir", why, remedy);
            }
            Ok(Program::ServingKvd | Program::WaitingKvd) => {}
            Err(error) if member.is_learner => context.warning(
                "data-dir",
                format_args!(
                    "the learner {name} does not answer ({error:#}); switch it before it starts \
                     again, or {remove}"
                ),
            ),
            Err(error) => {
                let why = format!("kvd would wait for the member {name} ({error:#})");
                context.problem("data-dir", why, format!("start it, or {remove}"));
            }
        }
    }
    reachable
}

fn compare_members(
    context: &mut PreflightContext<'_>,
    read: &[ListedMember],
    listed: &[ListedMember],
) {
    let [read, listed] = [read, listed].map(describe_members);
    if read != listed {
        let why = format!("etcd lists the members {listed}, but kvd reads {read} from its files");
        let remedy = "if the members have just changed, check again; otherwise do not switch in place, \
                      and use kvutl migrate with etcd's endpoint";
        context.problem("data-dir", why, remedy);
    }
}

/// Returns the IDs, roles and addresses, in a fixed order.
fn describe_members(members: &[ListedMember]) -> String {
    let describe = |member: &ListedMember| {
        let role = if member.is_learner { "learner" } else { "voter" };
        let mut urls = member.peer_urls.clone();
        urls.sort();
        format!("{:x} ({role} at {})", member.id, text::printable(urls.join(",")))
    };
    let mut members: Vec<String> = members.iter().map(describe).collect();
    members.sort();
    members.join(", ")
}

fn compare_alarms(
    context: &mut PreflightContext<'_>,
    etcd: &RunningEtcd<'_>,
    alarms: &[AlarmMember],
) {
    match etcd.health_without(alarms) {
        Ok(None) => {}
        Ok(Some(answer)) => context.warning(
            "data-dir",
            format_args!(
                "etcd's health check fails ({}), and no alarm in its files explains that; see \
                 `etcdctl alarm list` and `etcdctl endpoint health` before you switch",
                text::printable(answer.trim())
            ),
        ),
        Err(error) => context.note(
            "data-dir",
            format_args!(
                "cannot reach etcd's health check ({error:#}), so its alarms were only read from its files"
            ),
        ),
    }
}

/// The other members' files are out of reach, so this compares the hashes that etcd computes.
fn compare_data(
    context: &mut PreflightContext<'_>,
    etcd: &RunningEtcd<'_>,
    offer: &Offer,
    members: &[&ListedMember],
    span: Span,
) {
    let mut hashed_span = None;
    let mut titles_by_hash: BTreeMap<u32, Vec<String>> = BTreeMap::new();
    for member in members {
        let title = offer.title(member.id);
        let reason = match etcd.hash(&member.peer_urls, span) {
            Ok((span, hash)) if *hashed_span.get_or_insert(span) == span => {
                titles_by_hash.entry(hash).or_default().push(title);
                continue;
            }
            Ok(_) => "it is at another revision".to_owned(),
            Err(error) => format!("{error:#}"),
        };
        context.warning(
            "data-dir",
            format_args!(
                "the data of {title} could not be compared ({reason}); the takeover will compare it"
            ),
        );
    }

    if titles_by_hash.len() > 1 {
        let describe =
            |(hash, titles): (&u32, &Vec<String>)| format!("{hash} on {}", titles.join(" and "));
        let groups: Vec<String> = titles_by_hash.iter().map(describe).collect();
        let why = format!("the members have different data (hash {})", groups.join("; "));
        let remedy = "find the damaged members, by the majority or else by comparing their keys, and remove \
                      them with `etcdctl member remove` before you switch";
        context.problem("data-dir", why, remedy);
    }
}
