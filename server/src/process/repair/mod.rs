//! `--self-repair`: gets a member with damaged files running again, by the steps that an operator would take.
//!
//! | the member | repair | what is lost |
//! |---|---|---|
//! | has other members | they [replace](replacement) it under a new ID, and send it the data | nothing |
//! | is [alone](single) | it drops a short damaged end of its WAL | the writes in that end |
//!
//! # Invariants
//! - A member that may have lost entries or a vote never takes part in a cluster of several under its old ID.
//! - The damaged files stay in place until their successors are complete, so a repair that is interrupted
//!   begins again. The files of the last repair are kept.

mod history;
mod remains;
mod replacement;
mod single;

use std::collections::BTreeSet;

use base::text;
use store::Fatal;
use store::datadir::{DataDir, markers};
use store::entry::Entry;
use store::error::describe_fatal;
use store::offline::repair::{self, DamagedLog};
use store::offline::salvage;

use super::bootstrap::PeerTransport;
use super::member::Member;
use crate::config::{Config, Url};
use crate::net::listeners::BoundListeners;
use crate::net::tls::TlsContexts;
use crate::remedy;
use crate::stop::{EXIT_PERMANENT, LostEntries, PermanentFailure, exit_code};
use crate::storage::mounts;
use crate::storage::repairs::Repairs;

/// A member that cannot start, with its data directory locked.
struct Patient<'a> {
    config: &'a Config,
    dir: DataDir,
    /// Says which file is damaged, and how.
    damage: String,
    repairs: &'a Repairs,
}

/// Opens the member, after a repair if it needs one and has `--self-repair`.
pub fn open_member(
    config: &Config,
    listeners: &BoundListeners,
    tls: &TlsContexts,
    repairs: &Repairs,
) -> anyhow::Result<Member> {
    let transport = PeerTransport { listeners: &listeners.peers, connector: &tls.to_members };
    let error = match Member::open(config, transport) {
        Ok(member) => return Ok(member),
        Err(error) => error,
    };
    let Some(damage) = describe_damage(&error) else { return Err(error) };
    if !config.self_repair {
        return Err(name_the_option(error));
    }

    let dir = DataDir::open_existing(&config.data_dir)?;
    let Some(identity) = dir.identity() else { return Err(error) };
    tracing::warn!("{damage}; trying to repair this member");
    repair::resume(&dir)?;
    let log = DamagedLog::read(&dir, identity, false)?;

    let patient = Patient { config, dir, damage, repairs };
    if mounts::is_mount_point(&patient.dir.wal()) {
        return Err(patient.give_up(&format!(
            "--self-repair cannot replace a WAL whose folder is a mount point; mount its disk elsewhere, \
             and give that directory with --wal-dir. Or {}",
            remedy::replace(&format!("{:x}", identity.member_id), &config.name, "URL")
        )));
    }
    let later_peers = patient.peers_beyond_damage(&log);
    if later_peers.is_empty() && patient.is_alone(&log) {
        patient.drop_end_of_log(log)?;
    } else {
        patient.replace(log, later_peers, listeners, tls)?;
    }
    Member::open(config, transport)
}

/// Returns what is wrong with the member's WAL or snapshot files, if that is the cause of the error.
fn describe_damage(error: &anyhow::Error) -> Option<String> {
    if let Some(lost) = error.downcast_ref::<LostEntries>() {
        return Some(lost.what.clone());
    }
    let fatal = error.downcast_ref::<Fatal>()?;
    (matches!(fatal, Fatal::Damaged { .. }) || fatal.is_media_error())
        .then(|| describe_fatal(fatal))
}

fn name_the_option(error: anyhow::Error) -> anyhow::Error {
    if exit_code(&error) != EXIT_PERMANENT {
        return error;
    }
    PermanentFailure(format!("{error:#}.\n{}", remedy::SELF_REPAIR)).into()
}

impl Patient<'_> {
    /// A member that wrongly believes this would continue as a second cluster. The entries that added the
    /// others may be among the lost ones, so the list of endpoints has to agree, and no leader may
    /// have reported the loss.
    fn is_alone(&self, log: &DamagedLog) -> bool {
        let Some(members) = &log.members else { return false };
        let endpoints = text::read(&markers::ENDPOINTS.path(self.dir.path())).unwrap_or_default();
        members.nodes.iter().all(|node| node.id == log.identity.member_id)
            && endpoints.lines().count() <= self.config.advertise_client_urls.len()
            && !markers::LOST_ENTRIES.exists(self.dir.path())
    }

    /// Returns the peer URLs of the other members that intact entries behind the damage name.
    fn peers_beyond_damage(&self, log: &DamagedLog) -> BTreeSet<String> {
        let mut urls = BTreeSet::new();
        salvage::read_fragments(&self.dir, &mut |id, payload| {
            if id.index > log.report.last.index
                && let Ok(Entry::Membership(membership)) = Entry::decode(payload)
            {
                let others =
                    membership.nodes.into_iter().filter(|it| it.id != log.identity.member_id);
                urls.extend(others.flat_map(|node| node.peer_urls));
            }
        });
        urls
    }

    fn is_own_url(&self, url: &Url) -> bool {
        self.config.initial_advertise_peer_urls.contains(url)
    }

    /// Returns the command that makes a new cluster of what can be read here.
    fn recover_command(&self) -> String {
        format!("kvd recover{}", self.dir_option())
    }

    /// Returns the option that selects this member, after a space. The service of `kvd init` needs none.
    fn dir_option(&self) -> String {
        if self.config.join.pki_dir.is_some() && std::env::var_os("NOTIFY_SOCKET").is_some() {
            return String::new();
        }
        let dir = self.dir.path();
        format!(
            " --data-dir {}",
            text::shell_word(std::path::absolute(dir).as_deref().unwrap_or(dir))
        )
    }

    /// Returns the error for damage that a person has to deal with.
    fn give_up(&self, why: &str) -> anyhow::Error {
        PermanentFailure(format!("{}. Nothing was changed: {why}", self.damage)).into()
    }
}
