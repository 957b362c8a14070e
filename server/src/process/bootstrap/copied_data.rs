//! Detects copies of a data directory, such as on a cloned SD card: the original member may still run.

use std::sync::Arc;

use base::text;
use store::cluster::join_urls;
use store::mvcc::Member;

use super::query::{PeerTransport, members, query_members};
use super::{add_command, same_urls, to_strings};
use crate::config::{Config, Url};
use crate::net::peer_request::BOOTSTRAP_TIMEOUT;
use crate::net::tls::Connector;
use crate::raft::peer::pages::Process;
use crate::stop::PermanentFailure;

/// Queries of this process at each of its new peer URLs.
const ATTEMPTS: usize = 10;

/// Queries the member's addresses for another process with the same identity. `listed` is the
/// member in the member table.
///
/// # Errors
/// If there is another process: two must not vote under one ID.
pub fn check_not_copied(
    config: &Config,
    own: Process,
    listed: &Member,
    transport: PeerTransport<'_>,
) -> anyhow::Result<()> {
    let advertised = &config.initial_advertise_peer_urls;
    let mut urls: Vec<Url> =
        listed.peer_urls.iter().filter_map(|url| Url::parse(url).ok()).collect();
    urls.extend(
        advertised.iter().filter(|url| !listed.peer_urls.contains(&url.to_string())).cloned(),
    );
    // This process does not respond yet, so any response is from another one.
    let responses = query_members(urls, BOOTSTRAP_TIMEOUT, transport, Some(own))?;
    let is_same = |process: &Process| process.member_id == own.member_id;
    let original =
        responses.answers.iter().find(|answer| answer.process.as_ref().is_some_and(is_same));
    let (name, id) = (&listed.name, own.member_id);
    if let Some(original) = original {
        let why = format!(
            "the data directory {} is a copy: member {name} ({id:x}) runs at {} with the same \
             data, and two processes must not vote as one member. To add this machine as a new \
             member, move that directory aside and {}. To replace {name} by this machine, stop the \
             other process first",
            config.data_dir.display(),
            original.from,
            add_command(config),
        );
        return Err(PermanentFailure(why).into());
    }
    Ok(())
}

/// Returns the configured peer URLs if the member table has others. Resolves host names.
pub fn new_peer_urls(config: &Config, listed: &Member) -> Vec<String> {
    let advertised = &config.initial_advertise_peer_urls;
    if same_urls(&listed.peer_urls, &to_strings(advertised)) {
        return Vec::new();
    }
    let (name, id) = (&listed.name, listed.id);
    let new = join_urls(advertised);
    let remedy = match config.join.updates_peer_urls {
        true => {
            "the member updates the list when it has a leader; if the addresses of the others have \
             changed, too, see \"All addresses have changed\" in docs/operate/machines.md"
                .to_owned()
        }
        false => format!(
            "if the address has changed, run kvctl member update {id:x} --peer-urls={}",
            text::shell_word(&new)
        ),
    };
    tracing::warn!(
        "the member list has {} as the address of {name}, and --initial-advertise-peer-urls says {new}: {remedy}",
        listed.peer_urls.join(","),
    );
    to_strings(advertised)
}

/// Returns true if one of the configured URLs leads to this process. The peer port must be open. It
/// answers a moment after the log is replayed.
pub async fn reaches_this_process(
    own: Process,
    urls: Vec<String>,
    connector: Arc<Connector>,
) -> bool {
    let attempts = std::iter::repeat_n(&urls, ATTEMPTS).flatten();
    for url in attempts.filter_map(|url| Url::parse(url).ok()).collect::<Vec<_>>() {
        let query = members(url, connector.clone(), Some(own));
        let answer = tokio::time::timeout(BOOTSTRAP_TIMEOUT, query).await;
        if answer.is_ok_and(|answer| answer.is_ok_and(|answer| answer.process == Some(own))) {
            return true;
        }
    }
    false
}
