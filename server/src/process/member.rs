//! The opened data of this member: identity, log and state.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, anyhow};
use base::text;
use store::Fatal;
use store::boot::{self, SnapshotAhead, StatePaths};
use store::datadir::{Contents, DataDir, markers, wal_folder};
use store::memberships::Memberships;
use store::mvcc::{Store, StoreOptions};
use store::wal::{Recovered, Wal, WalOptions};

use crate::config::{Config, Url};
use crate::history::History;
use crate::process::bootstrap::{self, Origin, PeerTransport};
use crate::process::{new_cluster, takeover};
use crate::raft::membership::request::Node;
use crate::raft::peer::pages::Process;
use crate::raft::{self, Identity, types};
use crate::remedy;
use crate::stop::{self, LostEntries, PermanentFailure};
use crate::storage::ENGINE_STALL_TIMEOUT;
use crate::storage::snapshots::Snapshots;
use crate::storage::space::Space;
use crate::storage::store_handle::StoreHandle;
use crate::versions::Versions;

/// Error of a member without its log, which may have lost votes and entries that it acknowledged.
fn lost_log_error(config: &Config, stored_identity: Option<Identity>, what: &str) -> anyhow::Error {
    let wal = wal_folder(&config.data_dir);
    let what = format!("{}: {what}", wal.display());
    LostEntries { what, remedy: replacement_instructions(config, stored_identity) }.into()
}

/// Error of a member whose log is not in its directory. A disk of its own may not be mounted yet.
fn missing_log_error(
    config: &Config,
    stored_identity: Option<Identity>,
    data_dir: &DataDir,
) -> anyhow::Error {
    match std::fs::read_link(data_dir.wal()) {
        Ok(target) => anyhow!(
            "{} has no log: mount the disk that has it. If the log is lost: {}",
            target.display(),
            replacement_instructions(config, stored_identity)
        ),
        Err(_) => {
            lost_log_error(config, stored_identity, "the log is missing; its entries are lost")
        }
    }
}

/// Returns instructions for a member that cannot use its log, with each command on its own line.
fn replacement_instructions(config: &Config, stored_identity: Option<Identity>) -> String {
    let id = stored_identity.map_or("<its id>".to_owned(), |it| format!("{:x}", it.member_id));
    let urls: Vec<String> = config.initial_advertise_peer_urls.iter().map(Url::to_string).collect();
    let data_dir = text::shell_word(&config.data_dir);
    format!(
        "If it is the only member, repair its data directory:\n  \
         kvutl repair {data_dir}\n\
         If the cluster has other members, replace this one; if most of them are lost or damaged, run kvd \
         recover instead. {}",
        remedy::replace_in_lines(&id, &config.name, &urls.join(","), &data_dir)
    )
}

/// Warning if a member without `--data-dir` has run in what is the data directory of this one.
pub fn unused_data(config: &Config) -> Option<String> {
    let has_data = |path: &PathBuf| {
        path.extension().is_some_and(|extension| extension == "kvd")
            && matches!(Contents::of(path), Ok(Contents::Member(_)))
    };
    let mut paths = std::fs::read_dir(&config.data_dir).ok()?.flatten().map(|entry| entry.path());
    let found = paths.find(has_data)?;
    let found = text::shell_word(found);
    Some(format!(
        "{found} contains the data of a member, which this new member does not use; to use it, give \
         --data-dir={found}"
    ))
}

fn has_log(folder: &Path) -> std::io::Result<bool> {
    let mut names = std::fs::read_dir(folder)?.map(|entry| Ok(entry?.path()));
    Ok(names.any(|path: std::io::Result<_>| {
        path.is_ok_and(|path| path.extension().is_some_and(|extension| extension == "wal"))
    }))
}

/// An opened data directory with the log and the state in it.
pub struct Member {
    pub identity: Identity,
    /// Random number that this process made at its start.
    pub incarnation: u64,
    /// Configured peer URLs, if the member table has others, once they may be announced.
    pub announced_urls: raft::MovedTo,
    pub founders: Option<BTreeMap<u64, Node>>,
    /// See [`takeover::read_record`].
    pub takeover: Option<String>,
    /// True if `--force-new-cluster` has acted at this start.
    pub was_forced: bool,
    /// Holds the lock of the directory while the member runs.
    _data_dir: DataDir,
    pub wal: Wal,
    pub log: raft::Log,
    pub store_handle: Arc<StoreHandle>,
    pub versions: Arc<Versions>,
    pub snapshots: Arc<Snapshots>,
    pub history: Arc<History>,
}

impl Member {
    /// Opens the member in the data directory, or creates one.
    ///
    /// # Errors
    /// Each error names what failed and what to do. Existing data is not changed then.
    pub fn open(config: &Config, transport: PeerTransport<'_>) -> anyhow::Result<Self> {
        let data_dir = DataDir::open_with_log(&config.data_dir, config.wal_dir.as_deref())?;
        let stored_identity = data_dir.identity();
        if let (None, Some(what)) = (stored_identity, unused_data(config)) {
            tracing::warn!("{what}");
        }
        takeover::warn_of_database_of_etcd(&data_dir);
        // The identity is written after the log was created.
        if stored_identity.is_some() && !has_log(&data_dir.wal())? {
            return Err(missing_log_error(config, stored_identity, &data_dir));
        }

        if let Ok(what) = std::fs::read(markers::LOST_ENTRIES.path(data_dir.path())) {
            let what = String::from_utf8_lossy(&what);
            return Err(lost_log_error(config, stored_identity, &what));
        }
        if config.self_repair {
            stop::repair_after_loss(config.data_dir.clone());
        }

        let (wal, recovered) = open_log(config, &data_dir, stored_identity)?;
        let paths = StatePaths::of(&data_dir);
        if let Some(snapshot) = SnapshotAhead::find(&paths, &wal, &recovered)? {
            check_one_moment(config, &data_dir, &snapshot)?;
            snapshot.adopt(&wal);
        }
        let has_entries = wal.last().is_some();
        let takeover = takeover::read_record(&data_dir)?;
        let is_successor = markers::SUCCESSOR.exists(data_dir.path());
        let has_begun = has_entries || takeover.is_some() || is_successor;
        let Origin { identity, founders } =
            bootstrap::origin(config, stored_identity, has_begun, transport)?;
        data_dir.check_identity(identity.cluster_id, identity.member_id)?;

        stop::rebuild_engine_after_failure(paths.clone());
        let options = store_options(config);
        let (store, _) = boot::open(&paths, wal.purged(), &options)?;
        if !has_entries && store.applied().index > 0 {
            return Err(lost_log_error(
                config,
                stored_identity,
                "the log is empty; its entries are lost",
            ));
        }
        if store.is_removed(identity.member_id) {
            return Err(PermanentFailure(remedy::removed()).into());
        }
        let space = Space::new(config.data_dir.clone(), wal.clone()).with_log_dir(data_dir.wal());
        let snapshots =
            Snapshots::open(paths, options, space, wal.purged(), types::check_membership)?
                .keeping(config.retention.snapshot_files);
        check_log_covers_state(&store, &wal, &snapshots)
            .map_err(|what| lost_log_error(config, stored_identity, &what))?;
        let incarnation = rand::random();
        if let Some(listed) = listed_member(config, identity.member_id, &wal, &store)? {
            let own = Process { member_id: identity.member_id, incarnation };
            bootstrap::check_not_copied(config, own, &listed, transport)?;
        }
        let vote = recovered.vote.as_deref().map(types::decode_vote).transpose();
        let vote = vote.context("cannot decode the vote in the log")?;
        if let Some(purged) = wal.purged() {
            let replaced = snapshots.replace_lost_file(&store, purged, wal.committed_index());
            replaced.unwrap_or_else(|fatal| stop::fatal(&fatal));
        }
        let term = vote.map_or(0, |vote| vote.leader_id.term);
        let was_forced = new_cluster::force_once(config, identity.member_id, term, &wal, &store)?;
        Ok(Self {
            identity,
            incarnation,
            announced_urls: Default::default(),
            founders,
            takeover,
            was_forced,
            log: raft::Log::new(wal.clone(), vote, recovered.committed),
            wal,
            history: Arc::new(history(config, &data_dir, &store)),
            store_handle: Arc::new(StoreHandle::new(store)),
            versions: Arc::new(Versions::new(config.server_version.clone())),
            snapshots: Arc::new(snapshots),
            _data_dir: data_dir,
        })
    }
}

/// Refuses a snapshot file that was left behind when the rest of the directory went back in time.
fn check_one_moment(
    config: &Config,
    dir: &DataDir,
    snapshot: &SnapshotAhead,
) -> anyhow::Result<()> {
    let Some(identity) = dir.identity() else { return Ok(()) };
    let Some(what) = snapshot.contradiction(identity.member_id) else { return Ok(()) };
    let what = format!("{}: {what}", dir.wal().display());
    let go_back = format!(
        "If you have copied a backup over this directory, move {} away, and copy the backup again",
        text::shell_word(dir.member())
    );

    // A repair loses nothing more if the others have the data, or if only the log has gone back.
    let engine = boot::open_engine_read_only(&dir.db(), StoreOptions::default()).ok().flatten();
    let is_only_log_old = engine.is_some_and(|engine| engine.applied() >= snapshot.applied);
    if is_only_log_old || !snapshot.is_of_only_voter(identity.member_id) {
        let steps = replacement_instructions(config, Some(identity));
        let remedy =
            format!("{go_back}. Otherwise, the disk has lost acknowledged writes. {steps}");
        return Err(LostEntries { what, remedy }.into());
    }
    Err(PermanentFailure(format!(
        "{what}. Nothing was changed. {go_back}. To continue from the later moment instead, run:\n  \
         kvutl repair {}",
        text::shell_word(dir.path())
    ))
    .into())
}

/// Returns this member as the member table has it. Until the first checkpoint, only the log has it.
fn listed_member(
    config: &Config,
    id: u64,
    wal: &Wal,
    store: &Store,
) -> anyhow::Result<Option<store::mvcc::Member>> {
    let listed = store.members().into_iter().find(|member| member.id == id);
    if listed.is_some() {
        return Ok(listed);
    }
    let nodes = Memberships::read(store, wal)?.newest().nodes;
    Ok(nodes.into_iter().find(|node| node.id == id).map(|node| store::mvcc::Member {
        id,
        name: config.name.clone(),
        peer_urls: node.peer_urls,
        ..Default::default()
    }))
}

/// Checks that the log does not end before the state: a checkpoint waits until its last entry is
/// synced. Only the state of a received snapshot file may be ahead, if the process ended before the
/// log was purged up to it.
fn check_log_covers_state(store: &Store, wal: &Wal, snapshots: &Snapshots) -> Result<(), String> {
    let (applied, last) = (store.applied(), wal.last().unwrap_or_default());
    if applied.index <= last.index {
        if applied.index > wal.committed_index() {
            // openraft must not remove applied entries.
            wal.save_committed(applied);
        }
        return Ok(());
    }
    match snapshots.newest(applied) {
        Some(newest) if newest.applied == applied => Ok(()),
        _ => Err(format!(
            "the log ends at entry {last}, but {applied} was applied: the disk has lost acknowledged writes"
        )),
    }
}

fn open_log(
    config: &Config,
    data_dir: &DataDir,
    stored_identity: Option<Identity>,
) -> anyhow::Result<(Wal, Recovered)> {
    let options = WalOptions {
        segment_bytes: config.log_segment_bytes,
        cache_bytes: config.memory.log_cache_bytes,
        fsync: config.fsync,
        ..WalOptions::new(|fatal| stop::fatal(&fatal))
    };
    let opened = Wal::open(Arc::new(store::disk::RealDisk), &data_dir.wal(), options);
    let (wal, recovered) = opened.map_err(|fatal| match fatal {
        Fatal::Damaged { path, offset, what, .. } => {
            let remedy = format!(
                "Nothing was changed. {}",
                replacement_instructions(config, stored_identity)
            );
            Fatal::Damaged { path, offset, what, remedy }
        }
        other => other,
    })?;
    if recovered.cut_bytes > 0 {
        tracing::info!(bytes = recovered.cut_bytes, "truncated a torn write at the end of the log");
    }
    Ok((wal, recovered))
}

pub(super) fn history(config: &Config, data_dir: &DataDir, store: &Store) -> History {
    // Its events share their memory with the rows that wait for a checkpoint.
    let queue_bytes_max = 2 * config.memory.recent_bytes_max;
    History::new(
        config.history.clone(),
        data_dir.member().join("history"),
        store.revision(),
        queue_bytes_max,
    )
}

fn store_options(config: &Config) -> boot::Options {
    let defaults = StoreOptions::default();
    boot::Options {
        store: StoreOptions {
            max_txn_ops: config.max_txn_ops,
            recent_bytes_max: config.memory.recent_bytes_max,
            compaction_batch: config.compaction_batch.unwrap_or(defaults.compaction_batch),
            ..defaults
        },
        engine: Default::default(),
        stall: ENGINE_STALL_TIMEOUT,
    }
}
