//! Keeps a member from founding a cluster, or taking over the wrong one, while etcd's data is elsewhere.
//!
//! Settings that kvd and etcd read differently are no reason to stop. etcd's files must really be in the place
//! that kvd would ignore, and the member must have no data of kvd yet.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use base::text;
use store::datadir::{Contents, wal_folder};

use super::start::Start;
use crate::config::origin::Origin;
use crate::config::{ClusterState, Config, EtcdDirectories};
use crate::stop::PermanentFailure;

/// Files of etcd that this member would not use.
#[derive(Debug, thiserror::Error)]
#[error("{why}; {remedy}")]
pub struct IgnoredEtcd {
    pub option: &'static str,
    pub why: String,
    pub remedy: String,
    /// False for a member that joins, because it gets its data from the others, and if etcd's directory
    /// cannot be read.
    pub stops_start: bool,
}

pub(super) fn check(config: &Config, start: Start) -> Result<(), PermanentFailure> {
    let Some(ignored) = find(config, start) else { return Ok(()) };
    if ignored.stops_start {
        return Err(PermanentFailure(ignored.to_string()));
    }
    tracing::warn!("{ignored}");
    Ok(())
}

pub fn find(config: &Config, start: Start) -> Option<IgnoredEtcd> {
    let etcd = config.etcd_directories.as_ref()?;
    let stops_start = match start {
        Start::First => config.initial_cluster_state == ClusterState::New,
        Start::Takeover => true,
        Start::Restart | Start::Resume => return None,
    };
    other_data_dir(config, etcd, stops_start).or_else(|| other_wal_dir(config, etcd, stops_start))
}

fn other_data_dir(
    config: &Config,
    etcd: &EtcdDirectories,
    stops_start: bool,
) -> Option<IgnoredEtcd> {
    let has_data = matches!(Contents::of(&etcd.data_dir), Ok(Contents::Etcd(_)));
    let is_unreadable =
        fs::read_dir(&etcd.data_dir).is_err_and(|it| it.kind() == ErrorKind::PermissionDenied);
    if !(has_data || is_unreadable) || is_same(&etcd.data_dir, &config.data_dir) {
        return None;
    }

    let of_etcd = shown(&etcd.data_dir);
    let of_kvd = shown(&config.data_dir);
    let cause = etcd.data_dir_origin.as_ref().map_or("by default".to_owned(), |origin| {
        format!("because of {origin}, which etcd ignores{}", condition(origin))
    });
    let setting = match &etcd.data_dir_origin {
        Some(Origin::Variable(name)) => name,
        _ => "--data-dir",
    };
    Some(IgnoredEtcd {
        option: "data-dir",
        why: format!(
            "with these settings, etcd keeps its data in {of_etcd}, but kvd would use {of_kvd} {cause}"
        ),
        remedy: format!(
            "to take over etcd's data, set {setting}={of_etcd} for kvd. To use {of_kvd} instead, \
             name it in etcd's setting too, or move the obsolete data away"
        ),
        stops_start: stops_start && has_data,
    })
}

fn other_wal_dir(
    config: &Config,
    etcd: &EtcdDirectories,
    stops_start: bool,
) -> Option<IgnoredEtcd> {
    let origin = etcd.wal_dir_origin.as_ref()?;
    let wal_dir = config.wal_dir.clone().unwrap_or_else(|| wal_folder(&config.data_dir));
    if !has_wal_of_etcd(&etcd.wal_dir) || is_same(&etcd.wal_dir, &wal_dir) {
        return None;
    }

    Some(IgnoredEtcd {
        option: "wal-dir",
        why: format!(
            "with these settings, etcd keeps its WAL in {}, but kvd would use {} because of {origin}, \
             which etcd ignores{}",
            shown(&etcd.wal_dir),
            shown(&wal_dir),
            condition(origin)
        ),
        remedy: format!(
            "to take over etcd's data, remove {origin}. If that WAL is obsolete, move it away"
        ),
        stops_start,
    })
}

/// Says when etcd ignores a setting.
fn condition(origin: &Origin) -> &'static str {
    match origin {
        Origin::Variable(name) if name.starts_with("KVD_") => "",
        _ => " beside a config file",
    }
}

/// etcd names its segments `SEQUENCE-INDEX.wal`. Those of kvd have only one number.
fn has_wal_of_etcd(dir: &Path) -> bool {
    let mut entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.any(|entry| {
        let name = entry.file_name();
        name.to_string_lossy().strip_suffix(".wal").is_some_and(|stem| stem.contains('-'))
    })
}

/// Sees through links and bind mounts.
fn is_same(existing: &Path, other: &Path) -> bool {
    let inode = |path: &Path| path.metadata().ok().map(|it| (it.dev(), it.ino()));
    inode(existing) == inode(other)
}

/// The reader of a log does not know the working directory.
fn shown(path: &Path) -> String {
    text::shell_word(std::path::absolute(path).as_deref().unwrap_or(path))
}
