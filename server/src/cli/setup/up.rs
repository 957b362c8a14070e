//! `kvd up`: one command for every start of every member, for containers whose machines share a CA.
//!
//! ```text
//!  this machine    the machines of --peers     result
//!  has data        any                         it starts
//!  has none        one is a member             it joins, or replaces its old member
//!  has none        all respond: no data        the lowest of --peers founds the cluster
//!  has none        some do not respond         it waits
//! ```
//! # Invariants
//! - A machine that does not respond may have data. So no cluster is founded beside one whose members are down.
//! - All machines agree on the one that may found the cluster, in whichever order they list each other.
//! - A machine responds "no data" only until it is admitted.

use std::sync::Arc;

use anyhow::Context as _;
use store::datadir::Reason;
use tokio::net::TcpListener;

use super::arguments::Arguments;
use super::machine::Machine;
use super::member_settings::{self, set};
use super::rebuild::Installation;
use super::{init, join, old_member, print_line, restore};
use crate::config::Config;
use crate::config::settings::Settings;
use crate::http::client_runtime::runtime;
use crate::limits::JOIN_MESSAGE_TIMEOUT;
use crate::net::tls::{TlsContexts, pki};
use crate::ops::join::check_never_started;
use crate::ops::join::client::{Applicant, Outcome};
use crate::ops::join::messages::{self, JoinRequest, JoinResponse};
use crate::ops::join::token::Token;
use crate::process::server::wait_for_stop;

/// The settings of the last start that stay. All others are those of the command line.
const KEPT_OPTIONS: [&str; 3] =
    ["initial-cluster-token", "initial-cluster-state", "replace-member"];

pub(super) fn run(arguments: &Arguments, mut machine: Machine) -> anyhow::Result<()> {
    let previous = std::mem::take(&mut machine.previous);
    let address = init::own_address(arguments, &machine)?;
    let mut settings = member_settings::merge(arguments, &machine, &address)?;
    member_settings::compact_by_default(&mut settings);
    if let Some(file) = &arguments.ca_cert {
        set(&mut settings, "renewed-ca-file", std::path::absolute(file)?.display().to_string());
    }
    let config = member_settings::check(&settings)?;
    machine.check_can_start(&config)?;
    let authority = machine.authority(arguments)?;
    authority.write(&machine.pki_dir())?;
    pki::renew_certificates(&config)?;
    if machine.data.exists() {
        member_settings::copy(&previous, &mut settings, &KEPT_OPTIONS);
        if settings.given("self-repair").is_none() {
            member_settings::copy(&previous, &mut settings, &["self-repair"]);
        }
        return start(&machine, &settings, "starts with its data");
    }

    let (token, is_first) = (Token::of_authority(&authority)?, arguments.peers[0] == address);
    let outcome = runtime()?.block_on(async {
        tokio::select! {
            // The port is open before this machine asks itself.
            biased;
            // As the first process of a container, this one ends at a signal only if it has a handler.
            stopped = wait_for_stop() => Ok(stopped.map(|_| None)?),
            failed = respond_no_cluster(&config) => failed.map(|()| None),
            outcome = find_cluster(arguments, &config, token, is_first) => outcome.map(Some),
        }
    })?;
    match (outcome, &arguments.backup) {
        (None, _) => Ok(()),
        (Some(Outcome::Admitted(admission)), _) => {
            old_member::make_way(&machine, &config, Reason::Join)?;
            machine.forget_earlier_start();
            join::set_admitted(&mut settings, &admission);
            join::inherit_option(&mut settings, &admission, "self-repair");
            start(&machine, &settings, "joins the cluster")
        }
        (Some(_), Some(backup)) => {
            member_settings::repair_by_default(&mut settings);
            let mut installation = Installation::find(arguments, &machine)?;
            let keys = restore::replace_data(arguments, &mut installation, backup)?;
            start(&machine, &settings, &format!("creates a cluster with the backup (keys: {keys})"))
        }
        (Some(_), None) => {
            check_never_started(&machine.pki_dir(), &machine.name)?;
            member_settings::repair_by_default(&mut settings);
            set(&mut settings, "initial-cluster-token", init::new_cluster_token());
            start(&machine, &settings, "creates an empty cluster")
        }
    }
}

fn start(machine: &Machine, settings: &Settings, what: &str) -> anyhow::Result<()> {
    machine.write_settings(settings)?;
    machine.start(&format!("The member {} {what}.", machine.name))
}

/// Returns when this machine is admitted, or may found the cluster.
async fn find_cluster(
    arguments: &Arguments,
    config: &Config,
    token: Token,
    is_first: bool,
) -> anyhow::Result<Outcome> {
    print_line(&format!(
        "This machine has no data. It joins the others, or {} creates a cluster once all have confirmed that \
         they have none either.",
        arguments.peers[0]
    ));
    let request = JoinRequest { may_add: true, ..JoinRequest::new(&token, config) };
    let mut applicant = Applicant::new(token, request, join::report_wait);
    loop {
        match applicant.ask_all(&arguments.peers).await? {
            Outcome::NoResponse => {}
            Outcome::NoCluster if !is_first => {}
            outcome => return Ok(outcome),
        }
    }
}

/// Responds to the other machines, and to this one. Returns only if the client port cannot be opened.
async fn respond_no_cluster(config: &Config) -> anyhow::Result<()> {
    let tls = TlsContexts::open(config)?;
    let (acceptor, mut joining) =
        tls.clients.zip(tls.joining).expect("the settings have --pki-dir");
    let address =
        config.listen_client_urls[0].listen_address().expect("the settings have an IP address");
    let listener =
        TcpListener::bind(address).await.with_context(|| format!("cannot listen on {address}"))?;
    loop {
        tokio::select! {
            accepted = listener.accept() => {
                let (Ok((stream, from)), acceptor) = (accepted, Arc::clone(&acceptor)) else { continue };
                // The acceptor passes those that want to join to the channel. Clients are disconnected.
                tokio::spawn(async move { acceptor.accept(stream, Some(from), false).await.map(drop) });
            }
            Some(mut stream) = joining.recv() => {
                tokio::spawn(tokio::time::timeout(JOIN_MESSAGE_TIMEOUT, async move {
                    messages::receive::<JoinRequest>(&mut stream).await?;
                    messages::send(&mut stream, &JoinResponse::NoCluster).await
                }));
            }
        }
    }
}
