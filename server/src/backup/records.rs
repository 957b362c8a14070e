//! The replicated records about backups: a report of each member, and the claim of the one that makes a
//! backup.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use store::mvcc::{Member, Store};

use super::files::BackupFile;
use crate::consensus::Unavailable;
use crate::replica::Replica;
use crate::replica::records::Record;

const CLAIM: &str = "backup/claim";
const REPORT_PREFIX: &str = "backup/member/";

#[derive(Clone, Copy, Deserialize, Serialize)]
pub(super) struct Claim {
    pub(super) member_id: u64,
    /// Unix time in seconds.
    pub(super) time: i64,
}

/// The state of a member's directory after its last attempt.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default)]
pub struct Report {
    pub directory: String,
    /// The mount point of the directory at the last backup.
    pub mount_point: Option<PathBuf>,
    /// Newest first.
    pub files: Vec<BackupFile>,
    /// Reason why the last attempt failed.
    pub error: Option<String>,
}

pub(super) fn claim(store: &Store) -> Record<Claim> {
    Record::read(store, CLAIM.to_owned())
}

pub fn report(store: &Store, member_id: u64) -> Record<Report> {
    Record::read(store, format!("{REPORT_PREFIX}{member_id:x}"))
}

/// Returns the reports of the present members.
pub fn reports(store: &Store) -> Vec<(Member, Report)> {
    let of = |member: Member| report(store, member.id).value.map(|report| (member, report));
    store.members().into_iter().filter_map(of).collect()
}

/// Returns the time of the newest backup in the directory of a present member.
pub fn newest_backup(store: &Store) -> Option<i64> {
    let newest = |(_, report): (_, Report)| report.files.first().map(|file| file.time);
    reports(store).into_iter().filter_map(newest).max()
}

pub(super) async fn remove_of_former_members(replica: &Replica) -> Result<(), Unavailable> {
    let listed = replica.store().records(REPORT_PREFIX).into_iter();
    for id in listed.filter_map(|(id, _)| u64::from_str_radix(&id, 16).ok()) {
        if replica.store().is_removed(id) {
            let former = report(&replica.store(), id);
            former.swap(replica, None).await?;
        }
    }
    Ok(())
}
