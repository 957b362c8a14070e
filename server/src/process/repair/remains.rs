//! Finds what is left of the entries that a single member drops: behind the damage, and in its backups.
//!
//! They cannot be applied, but as in `kvd recover`, certificates do not go back in time with the keys.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::sync::mpsc;
use std::time::Duration;

use bytes::Bytes;
use proto::internal::command::Op;
use store::LogId;
use store::entry::Entry;
use store::mvcc::Store;
use store::offline::repair::DamagedLog;
use store::offline::salvage;

use super::Patient;
use crate::auth::devices::{DeviceRecord, ISSUANCE_PREFIX, RECORD_PREFIX};
use crate::config::Location;
use crate::ops::backup::catalog::{Catalog, Range};
use crate::ops::backup::listing::Listing;
use crate::ops::backup::log::pieces::{self, Kind, Timeline};
use crate::ops::backup::records;
use crate::ops::backup::targets::{Bucket, Directory, Target};
use crate::replica::records::now;

/// After a power cut, the NAS may still be down, and the repair must not wait for it.
const BACKUP_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct Remains<'a> {
    /// Unix time of the last command that is kept.
    pub(super) last_kept_ms: Option<i64>,
    /// The records of certificates that dropped entries have changed.
    pub(super) certificates: BTreeMap<String, Bytes>,
    /// This member's backup target, and the newest range of the cluster there.
    pub(super) newest_backup: Option<(&'a Location, Range)>,
}

/// The keys and values that entries give to the records of certificates.
type Changes = BTreeMap<LogId, (String, Bytes)>;

impl<'a> Patient<'a> {
    /// The state in `log` has all entries that are kept.
    pub(super) fn find_remains(&self, log: &DamagedLog) -> Remains<'a> {
        let kept = log.report.last;
        let newest_backup = self.newest_backup(log.identity.cluster_id);
        let mut changes = Changes::new();
        if newest_backup.is_some()
            && let Some(timeline) = records::timeline(&log.base.store).value
        {
            let archived = self.read_target(move |target| archived_changes(target, timeline, kept));
            changes = archived.unwrap_or_default();
        }

        let mut last_kept_ms = None;
        salvage::read_fragments(&self.dir, &mut |id, payload| {
            if id > kept {
                note_change(&mut changes, id, payload);
            } else if let Ok(Entry::Command(command)) = Entry::decode(payload) {
                last_kept_ms = command.stamp.map(|stamp| stamp.time_ms).or(last_kept_ms);
            }
        });
        changes.retain(|id, _| *id > kept);

        Remains { last_kept_ms, certificates: changes.into_values().collect(), newest_backup }
    }

    /// Reads only the names of files.
    pub(super) fn newest_backup(&self, cluster_id: u64) -> Option<(&'a Location, Range)> {
        let listing = self.read_target(|target| Listing::read(target, None))?;
        let ranges = Catalog::new(&listing, now()).ranges.into_iter();
        let own = ranges.filter(|range| range.cluster_id() == cluster_id);
        Some((&self.config.backup.as_ref()?.location, own.max_by_key(|range| range.revision)?))
    }

    /// Returns `None` if the member has no backup target, or if that fails or is too slow.
    fn read_target<T: Send + 'static>(
        &self,
        read: impl FnOnce(&dyn Target) -> anyhow::Result<T> + Send + 'static,
    ) -> Option<T> {
        let backup = self.config.backup.clone()?;
        let open_and_read = move || match &backup.location {
            Location::Directory(path) => read(&Directory::new(path.clone())),
            Location::S3 { bucket, prefix } => read(&Bucket::new(bucket, prefix, &backup.s3)?),
        };
        let (sender, result) = mpsc::channel();
        // Nobody listens after the timeout.
        std::thread::spawn(move || drop(sender.send(open_and_read())));
        result.recv_timeout(BACKUP_TIMEOUT).ok()?.ok()
    }
}

impl Remains<'_> {
    /// Returns the names of the certificates that the repaired member accepts.
    pub(super) fn valid_certificates(&self, store: &Store) -> Vec<String> {
        let mut records: BTreeMap<String, Bytes> = store.records("").into_iter().collect();
        records.extend(self.certificates.clone());
        let name_if_valid = |(key, json): (String, Bytes)| {
            let name = key.strip_prefix(RECORD_PREFIX)?;
            let record: DeviceRecord = serde_json::from_slice(&json).ok()?;
            (!record.is_revoked && record.expires >= now()).then(|| name.to_owned())
        };
        records.into_iter().filter_map(name_if_valid).collect()
    }
}

/// A member has no key for encrypted pieces.
fn archived_changes(
    target: &dyn Target,
    timeline: Timeline,
    kept: LogId,
) -> anyhow::Result<Changes> {
    let listing = Listing::read(target, Some(timeline))?;
    let mut changes = Changes::new();
    let later = listing.log(timeline).iter().filter(|file| file.last > kept);
    for file in later.filter(|file| matches!(file.kind, Kind::Piece { is_encrypted: false, .. })) {
        let read = || {
            let mut content = Vec::new();
            target.open(&timeline.path(file))?.read_to_end(&mut content)?;
            pieces::decode(timeline, file, &content)
        };
        // The power cut may have damaged a piece too.
        for (id, payload) in read().unwrap_or_default() {
            note_change(&mut changes, id, &payload);
        }
    }
    Ok(changes)
}

fn note_change(changes: &mut Changes, id: LogId, payload: &[u8]) {
    if let Ok(Entry::Command(command)) = Entry::decode(payload)
        && let Some(Op::SwapRecord(swap)) = command.op
        && [RECORD_PREFIX, ISSUANCE_PREFIX].iter().any(|prefix| swap.key.starts_with(prefix))
    {
        changes.insert(id, (swap.key, swap.value.into()));
    }
}
