//! Takes over the data directory of an etcd, with the same IDs and revisions.
//!
//! ```text
//!  1. Each member locks and reads etcd's directory.                                   etcd_member
//!     It offers the end of its log and hashes of its data on the peer port.           lobby
//!  2. It waits until it has the offers of all voters, and no member runs etcd.        meeting, peers
//!     The newest log wins, unless its data differs from that of the majority.         decision, comparison
//!  3. The winner converts its data. The others then replace theirs by an empty log.
//!  4. They elect the winner, which is the only member with data, and get a snapshot from it.
//! ```
//! Every committed entry is in the newest log, by the rule that Raft has for elections. Nothing is changed
//! before step 3, so until then etcd can be started again. Afterwards its files are kept under another name.
//! A member that is killed begins again at step 1, unless it has completed step 3.
//!
//! Two rules do not depend on the members' roles, so they hold even if those were misread: no member converts
//! while another one answers as etcd, and none gives up a log that is newer than the converted one.

mod comparison;
mod decision;
mod etcd_member;
mod explanation;
mod lobby;
mod meeting;
mod offer;
mod peers;

use std::any::Any;
use std::io;
use std::ops::ControlFlow;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow};
use base::text;
use etcd_data::{Error, SourceData, check_free_space, needed_bytes};
use store::Fatal;
use store::boot::{self, InitProgress};
use store::datadir::{
    DataDir, Identity, Reason, Replacement, markers, member_folder, old_copies, unused_name,
};

pub use self::etcd_member::EtcdMember;
use self::meeting::Meeting;
pub use self::offer::Offer;
use self::offer::{Conversion, Decision, Stage};
use crate::atomic_file::replace_file;
use crate::config::Config;
use crate::net::listeners::BoundListeners;
use crate::net::tls::TlsContexts;
use crate::stop::PermanentFailure;

/// Interval between two log lines about the progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// Takes over the data of etcd in the data directory.
///
/// # Errors
/// If the data cannot be taken over. It is not changed then.
pub fn take_over(
    config: &Config,
    listeners: &BoundListeners,
    tls: &TlsContexts,
) -> anyhow::Result<()> {
    let path = &config.data_dir;
    let failed = |error: Error| takeover_error(path, &error);
    loop {
        let member = EtcdMember::open(config).map_err(failed)?;
        for warning in &member.warnings {
            tracing::warn!("{warning}");
        }
        let mut meeting = Meeting::open(&member, config, listeners, tls)?;
        let decision = meeting.wait()?;

        let EtcdMember { data, offer, .. } = member;
        let identity = Identity { cluster_id: offer.cluster, member_id: offer.member };
        let replacement = Replacement::begin(path, config.wal_dir.as_deref(), Reason::Takeover)?;
        // The lock keeps etcd from starting.
        let (winner, _lock): (Offer, Box<dyn Any>) = match decision {
            Decision::Follow(winner) => {
                let term = winner.term.max(offer.term);
                boot::init_empty(replacement.builder(), term)
                    .map_err(|fatal| failed(fatal.into()))?;
                tracing::info!(
                    "{} has the newest data, and will send it",
                    winner.title(winner.member)
                );
                (winner, Box::new(data))
            }
            Decision::Convert(Conversion { term, damaged, is_verified }) => {
                if !is_verified && offer.voters().count() > 1 {
                    tracing::warn!(
                        "no other member has revisions in common with this one, so its data is converted \
                         without a comparison"
                    );
                }
                let winner = Offer { stage: Stage::Converted, term, damaged, ..offer };
                let lock = convert(data, &winner, &replacement, path).map_err(failed)?;
                if !meeting.confirm(term)? {
                    tracing::warn!("etcd has run on other members meanwhile; starting over");
                    continue;
                }
                (winner, Box::new(lock))
            }
        };
        for id in &winner.damaged {
            tracing::warn!(
                "etcd's data on {} differs from that of the majority, and is replaced; check the disk of \
                 that member",
                winner.title(*id)
            );
        }

        if winner.members.len() > 1 {
            let record = markers::TAKEOVER.path(replacement.builder().path());
            replace_file(&record, &serde_json::to_string(&winner)?, 0o600)?;
        }
        if let Some(etcd_files) = replacement.commit(Some(identity))? {
            log_rollback_command(path, &etcd_files);
        }
        return Ok(());
    }
}

/// Builds kvd's files from those of etcd, and returns the lock on the latter.
fn convert(
    data: etcd_data::DataDir,
    winner: &Offer,
    replacement: &Replacement,
    path: &Path,
) -> Result<Option<Box<dyn Any>>, Error> {
    tracing::info!(data_dir = %path.display(), "converting etcd's data");
    let (builder, cluster) = (replacement.builder(), winner.initial_members()?);
    let SourceData { rows, bytes, lock, .. } = data.read()?;
    check_free_space(path, needed_bytes(bytes))?;
    let mut progress = Progress { total: bytes, next: Instant::now() + PROGRESS_INTERVAL };
    let store =
        etcd_data::fill(builder, &*rows, &cluster, winner.term, &mut |step| progress.report(step))?;
    let store = store.expect("the progress does not end the work");
    tracing::info!(
        keys = store.sizes().keys,
        revision = store.revision(),
        "etcd's data was converted"
    );
    Ok(lock)
}

/// Returns the offer that has won, as JSON, if this member has taken over an etcd together with others.
pub fn read_record(data_dir: &DataDir) -> anyhow::Result<Option<String>> {
    let path = markers::TAKEOVER.path(data_dir.path());
    match std::fs::read_to_string(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => read.map(Some).with_context(|| format!("cannot read {}", path.display())),
    }
}

/// Recipes for etcd copy a backup to that place. And with `--wal-dir`, etcd finds its own log, and starts
/// although the other files are kvd's.
pub fn warn_of_database_of_etcd(data_dir: &DataDir) {
    let database = data_dir.snap().join("db");
    if database.is_file() {
        tracing::warn!(
            "kvd does not read {}. If it is a backup, copying it there restores nothing: use kvd restore or \
             kvutl snapshot restore. If etcd wrote it, disable etcd's service. Then move it away",
            database.display()
        );
    }
}

/// Returns the command that brings back etcd's files. It works in any directory.
fn rollback_command(path: &Path, etcd_files: &Path) -> String {
    let absolute = |path: &Path| std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let path = &absolute(path);
    let names = [member_folder(path), unused_name(path, old_copies::OF_KVD), absolute(etcd_files)];
    let [member, own, etcd_files] = names.map(text::shell_word);
    format!("mv {member} {own} && mv {etcd_files} {member}")
}

pub fn log_rollback_command(path: &Path, etcd_files: &Path) {
    tracing::warn!(
        "etcd's data was taken over, and its files are in {}. To go back to etcd, losing \
         everything written from now on, stop kvd on all members, and on each of them run `{}`",
        etcd_files.display(),
        rollback_command(path, etcd_files)
    );
}

struct Progress {
    /// Approximate size of the data in bytes.
    total: u64,
    next: Instant,
}

impl Progress {
    fn report(&mut self, step: InitProgress) -> ControlFlow<()> {
        let now = Instant::now();
        if now >= self.next {
            self.next = now + PROGRESS_INTERVAL;
            match step {
                InitProgress::Saved(bytes) => {
                    tracing::info!(bytes, total = self.total, "converting etcd's data");
                }
                InitProgress::Loading => tracing::info!("verifying the converted data"),
            }
        }
        ControlFlow::Continue(())
    }
}

/// Returns the error for data that stays as it is. A restart may help if the disk has failed, or
/// etcd still runs.
pub fn takeover_error(path: &Path, error: &Error) -> anyhow::Error {
    let cause = match error {
        // The usual remedy is meant for a snapshot file.
        Error::Files(Fatal::Damaged { path, offset, what, .. }) => format!(
            "{} is damaged at offset {offset}: {what}; remove this member with `etcdctl member remove` \
             while the others run etcd, or restore a backup if it is the only one",
            path.display()
        ),
        other => other.to_string(),
    };
    let why =
        format!("cannot take over etcd's data in {}, which is unchanged: {cause}", path.display());
    match error {
        Error::Files(Fatal::Io { source, .. }) => io::Error::new(source.kind(), why).into(),
        Error::InUse(_) | Error::NoSpace(_) => anyhow!(why),
        _ => PermanentFailure(why).into(),
    }
}
