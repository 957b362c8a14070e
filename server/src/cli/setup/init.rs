//! `kvd init`: the first member of a cluster, or new settings for the member of this machine.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use base::text;
use store::datadir::{DataDir, Identity};
use store::offline::repair::DamagedLog;

use super::arguments::Arguments;
use super::machine::Machine;
use super::rollback::Rollback;
use super::{TWO_MEMBERS, existing_data, instructions, member_settings, print_line, quoted};
use crate::atomic_file::replace_file;
use crate::config::settings::Settings;
use crate::config::{Config, Url};
use crate::http::client_runtime::runtime;
use crate::limits::{FIRST_TOKEN_TTL, FIRST_TOKEN_USES};
use crate::net::peer_request::JOIN_TIMEOUT;
use crate::net::tls::Connector;
use crate::net::tls::pki;
use crate::ops::join::address::{self, Address};
use crate::ops::join::check_never_started;
use crate::ops::join::token::Token;
use crate::ops::join::tokens::{FIRST_TOKEN_FILE, NewToken};
use crate::process::{bootstrap, peer_search};

pub(super) fn run(arguments: &Arguments, machine: &Machine) -> anyhow::Result<()> {
    if !machine.data.exists() {
        existing_data::check_disk_is_present(arguments, machine)?;
        existing_data::check(machine)?;
    }
    let (dir, has_authority) = (machine.pki_dir(), machine.has_authority());
    let (has_peers, has_given_ca) = (!arguments.peers.is_empty(), arguments.ca_key.is_some());
    let address = own_address(arguments, machine)?;
    let mut settings = member_settings::merge(arguments, machine, &address)?;
    ensure!(
        !has_peers || (has_authority || has_given_ca) && machine.data.exists(),
        "--peers is for a member of a cluster whose addresses have changed, and {} has none that kvd init \
         or kvd join has set up; give its --data-dir, or leave --peers out. For a cluster that was set up \
         by hand, add --ca-cert and --ca-key",
        quoted(&machine.data_dir)
    );
    set_bootstrap_options(arguments, machine, has_authority, &mut settings)?;
    let config = member_settings::check(&settings)?;
    machine.check_can_start(&config)?;
    check_wal_dir(machine, &config)?;
    if let Some(identity) = machine.data.identity()
        && machine.previous.given("pki-dir").is_none()
        && !has_peers
    {
        check_is_alone(machine, identity)?;
    }

    let rollback = Rollback::prepare(machine)?;
    let authority = machine.authority(arguments)?;
    let has_moved = has_authority
        && machine.data.exists()
        && member_settings::previous_address(machine).is_some_and(|old| old != address);
    let needs_token =
        !(has_moved || has_peers) || arguments.token_file.is_some() || arguments.rebuilds();
    let token = Token::generate(authority.fingerprint()?);
    if let Some(file) = &arguments.token_file {
        replace_file(file, &format!("{token}\n"), 0o600)?;
    }
    authority.write(&dir)?;
    pki::renew_certificates(&config)?;
    let summary = if needs_token {
        let (ttl, uses) = (FIRST_TOKEN_TTL, FIRST_TOKEN_USES);
        let first = NewToken { hash: token.hash(), ttl, uses, replaces: None };
        replace_file(&dir.join(FIRST_TOKEN_FILE), &serde_json::to_string(&first)?, 0o600)?;
        join_instructions(arguments, machine, &address, &token)
    } else {
        format!(
            "The member {} keeps its data, and has the {}address {address}.",
            machine.name,
            if has_moved { "new " } else { "" }
        )
    };
    // Before the start, which waits for a leader.
    if has_peers {
        let urls: Vec<String> = arguments.peers.iter().map(Address::peer_url).collect();
        peer_search::write_urls(&machine.data_dir, &urls)?;
        print_line(
            "The member is waiting for a leader. Run the same command on the other machines.",
        );
    } else if has_authority && !arguments.rebuilds() && (has_moved || machine.is_service_waiting())
    {
        print_line(&steps_without_quorum(machine));
    }
    let report = format!("{summary}\n\n{}", instructions(machine, &config));
    let started = machine.write_settings(&settings).and_then(|()| machine.start(&report));
    match (started, rollback) {
        (Err(error), Some(rollback)) => Err(rollback.carry_out(&error)),
        (started, _) => started,
    }
}

/// This command does not move a log. A relative path may be meant for another working directory.
fn check_wal_dir(machine: &Machine, config: &Config) -> anyhow::Result<()> {
    if let Some(wal_dir) = &config.wal_dir
        && wal_dir.is_absolute()
        && machine.data.exists()
    {
        DataDir::open_unlocked(&machine.data_dir)?.check_wal_dir(wal_dir)?;
    }
    Ok(())
}

/// Sets the options of a first start: new ones for a new cluster, or else those that the member has had.
fn set_bootstrap_options(
    arguments: &Arguments,
    machine: &Machine,
    has_authority: bool,
    settings: &mut Settings,
) -> anyhow::Result<()> {
    if machine.data.exists() {
        // The member may be in the middle of a replacement.
        member_settings::copy(
            &machine.previous,
            settings,
            &["initial-cluster-state", "replace-member"],
        );
        return Ok(());
    }
    let dir = machine.pki_dir();
    check_never_started(&dir, &machine.name)?;
    ensure!(
        !has_authority || machine.previous.text("initial-cluster-state") != "existing",
        "kvd join has not finished setting up this machine; repeat that command. To create a new cluster \
         instead, remove {}",
        quoted(&dir)
    );
    member_settings::repair_by_default(settings);
    if arguments.settings.given("initial-cluster-token").is_none() {
        member_settings::set(settings, "initial-cluster-token", new_cluster_token());
    }
    Ok(())
}

/// Without it, the cluster would have the ID of an earlier one at this address.
pub(super) fn new_cluster_token() -> String {
    format!("kvd-{:x}", rand::random::<u64>())
}

/// Returns the steps for a member that does not find the others at their addresses in the member list.
fn steps_without_quorum(machine: &Machine) -> String {
    let init = machine.init_command();
    format!(
        "If the cluster has other members, and they have new addresses too, this one will not find a \
         leader. In that case, press Ctrl-C and run this on every machine, listing all the new addresses:\n\n  \
         {init} --peers ADDRESS,ADDRESS,ADDRESS\n\n\
         This needs no quorum, and loses no data (docs/operate/machines.md)."
    )
}

/// Returns the address that was given, or the one that the member has had if it is still valid, or else
/// that of this machine.
pub(super) fn own_address(arguments: &Arguments, machine: &Machine) -> anyhow::Result<Address> {
    let is_set_up = machine.previous.given("pki-dir").is_some();
    let previous = member_settings::previous_address(machine);
    // A member that was not set up by this command may have served this machine only.
    let is_valid = |old: &Address| match old.ip() {
        Some(ip) => old.is_own_ip() && (is_set_up || !ip.is_loopback() && !ip.is_unspecified()),
        None => true,
    };
    match arguments.address.clone().or(previous.clone().filter(is_valid)) {
        Some(address) => Ok(address),
        None => Ok(Address::of_ip(address::own_ip()?, previous.map(|it| it.port))),
    }
}

/// Refuses a member of a larger cluster: the others would not accept its new certificates.
fn check_is_alone(machine: &Machine, identity: Identity) -> anyhow::Result<()> {
    let members = if machine.is_service_running() {
        let old = member_settings::check(&machine.previous)?;
        let (listen_url, connector) = (&old.listen_peer_urls[0], Connector::new(&old.peer_tls)?);
        // By its address, because a small system may not resolve `localhost`.
        let scheme = if listen_url.is_tls() { "https" } else { "http" };
        let local = listen_url.listen_address().map(|it| Url::parse(&format!("{scheme}://{it}")));
        let url = local.and_then(Result::ok).unwrap_or(listen_url.clone());
        let query = bootstrap::members(url, Arc::new(connector), None);
        let answer = runtime()?.block_on(async { tokio::time::timeout(JOIN_TIMEOUT, query).await });
        answer?
            .context("cannot ask the member for its cluster; stop kvd.service first")?
            .members
            .len()
    } else {
        stored_members(&machine.data_dir, identity)?
    };
    let members = members.max(member_settings::check(&machine.previous)?.initial_cluster.len());
    ensure!(
        members <= 1,
        "this machine's member is one of {members}, and the others would not accept its new \
         certificates; run kvd init --ca-cert FILE --ca-key FILE --peers ADDRESS,... with the same CA on \
         each machine (docs/start/from-etcd.md)"
    );
    Ok(())
}

/// Returns the number of members in the data of a stopped member.
fn stored_members(data_dir: &Path, identity: Identity) -> anyhow::Result<usize> {
    let log = DamagedLog::read(&DataDir::open_existing(data_dir)?, identity, false)?;
    match (log.members, log.report.damage) {
        (Some(members), None) => Ok(members.nodes.len()),
        _ => bail!(
            "cannot read the members from {}; start and stop the member once, and repeat this command",
            quoted(data_dir)
        ),
    }
}

/// Returns the text with the command for further machines.
fn join_instructions(
    arguments: &Arguments,
    machine: &Machine,
    address: &Address,
    token: &Token,
) -> String {
    let data = match machine.data.identity() {
        Some(_) if !arguments.rebuilds() => "keeps its data",
        _ => "is the first of a new cluster",
    };
    let token = match &arguments.token_file {
        Some(file) => format!("--token-file {}", quoted(file)),
        None => format!("--token {token}"),
    };
    let sudo = if machine.is_system_wide { "sudo " } else { "" };
    let ttl = text::humanize_duration(FIRST_TOKEN_TTL.as_secs());
    format!(
        "The member {} at {address} {data}. To add a machine, run this on it:\n\n  \
         {sudo}kvd join {address} {token}\n\n\
         The token is valid for {ttl} and {FIRST_TOKEN_USES} machines; for a new one, run kvctl member token create.\n\
         {TWO_MEMBERS}. Three keep running if one fails.",
        machine.name
    )
}
