//! The members' side of `kvd init` and `kvd join`: tokens, the admission of machines, and the renewal of
//! certificates. The commands themselves are in `cli/setup`.
//!
//! ```text
//!  kvd join                          a member                         the new member
//!  checks the CA by the token  ──►   checks the token, uses it once
//!                                    adds a learner
//!  writes its files and starts ◄──   sends the CA and the members
//!                                                                     catches up, removes the member
//!                                                                     that it replaces, gets its vote
//! ```
//! # Invariants
//! - The key of the CA is sent only for a valid token or to a machine that has it, and the token only to a member of its CA.
//! - The cluster stores the hash of a token, not the token.
//! - Each step can be repeated. A token records the ID of the member before that is added, so a machine
//!   that tries again gets the same ID and uses the token once.

pub mod address;
mod admission;
mod auto_replace;
pub mod client;
mod lost_address;
mod membership;
pub mod messages;
pub mod replacement;
mod standby;
pub mod token;
pub mod tokens;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use base::panics::lock;
use base::text;
use tokio::sync::mpsc;

use self::admission::Admitter;
use self::lost_address::AddressCheck;
use crate::atomic_file::replace_file;
use crate::config::Config;
use crate::consensus::Unavailable;
use crate::net::tls::{Connector, Stream, pki};
use crate::ops::monitor::MonitorState;
use crate::raft::Identity;
use crate::replica::Replica;
use crate::stop::PermanentFailure;

pub use self::auto_replace::addresses;
pub use self::membership::{is_listening, update_peer_urls};

/// Interval at which a member checks its certificates and tokens. Short, because the clock may be set.
const RENEWAL_CHECK_INTERVAL_MAX: Duration = Duration::from_secs(5);

/// Pause between two attempts of a step that needs a leader.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Starts the tasks of a member that has caught up. `joining` has the connections of `kvd join`.
pub async fn start(
    replica: &Replica,
    config: &Config,
    identity: Identity,
    connector: Arc<Connector>,
    joining: Option<mpsc::Receiver<Stream>>,
) {
    let id = identity.member_id;
    tokio::spawn(standby::publish_own(replica.clone(), id, config.join.is_standby));
    tokio::spawn(membership::finish_join(replica.clone(), config.join.clone(), connector, id));
    let (Some(dir), Some(joining)) = (&config.join.pki_dir, joining) else { return };
    let mark = pki::started_mark(dir);
    if !mark.exists()
        && let Err(error) = replace_file(&mark, "", 0o644)
    {
        tracing::warn!("{error:#}");
    }
    tokens::import_first(replica, dir).await;
    let own = replica.clone();
    tokio::spawn(async move {
        while tokens::follow_clock(&own).await != Err(Unavailable::Stopped) {
            crate::ticks::wait(RENEWAL_CHECK_INTERVAL_MAX).await;
        }
    });
    tokio::spawn(Admitter::new(replica.clone(), identity, dir.clone(), config).serve(joining));
    if config.join.auto_replace.is_some() {
        tokio::spawn(auto_replace::keep_addresses(replica.clone(), dir.clone(), id));
    }
}

/// Refuses a member without data that has run before. It would found a second cluster, which clients
/// could not distinguish from the first: both have the same CA and the same IDs.
pub fn check_never_started(pki_dir: &Path, name: &str) -> Result<(), PermanentFailure> {
    if !pki::started_mark(pki_dir).exists() {
        return Ok(());
    }
    let name = text::shell_word(name);
    Err(PermanentFailure(format!(
        "this member has run before, and its data is missing; run kvctl member replace {name} on \
         another member, and the line that it prints on this machine. If kvd join was interrupted, repeat \
         it. If there is no other member, restore a backup, or remove {} and run kvd init for a new, \
         empty cluster",
        pki_dir.display()
    )))
}

/// Renews the certificates in `--pki-dir` for as long as the member runs, and checks its address.
pub async fn keep_renewing(config: Config, monitor: Arc<MonitorState>) {
    let interval = (config.join.certificate_lifetime / 12).min(RENEWAL_CHECK_INTERVAL_MAX);
    let mut logged = None;
    let mut address_check = AddressCheck::default();
    loop {
        let lost_address = address_check.run(&config).await;
        *lock(&monitor.lost_address) = lost_address;
        if config.join.pki_dir.is_none() {
            return;
        }

        tokio::time::sleep(interval).await;
        let config = config.clone();
        let renew =
            move || pki::adopt_renewed_authority(&config).and(pki::renew_certificates(&config));
        let renewed = tokio::task::spawn_blocking(renew).await;
        let failure = renewed.ok().and_then(Result::err).map(|error| format!("{error:#}"));
        if let Some(failure) = failure.as_ref().filter(|_| failure != logged) {
            tracing::warn!("{failure}");
        }
        logged = failure;
    }
}
