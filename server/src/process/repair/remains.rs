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
use crate::config::{BackupConfig, Location};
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
        let (ranges, mut changes) = self.read_backups(log).unwrap_or_default();

        let mut last_kept_ms = None;
        salvage::read_fragments(&self.dir, &mut |id, payload| {
            if id > kept {
                note_change(&mut changes, id, payload);
            } else if let Ok(Entry::Command(command)) = Entry::decode(payload) {
                last_kept_ms = command.stamp.map(|stamp| stamp.time_ms).or(last_kept_ms);
            }
        });
        changes.retain(|id, _| *id > kept);

        let own = ranges.into_iter().filter(|range| range.cluster_id() == log.identity.cluster_id);
        let location = self.config.backup.as_ref().map(|backup| &backup.location);
        Remains {
            last_kept_ms,
            certificates: changes.into_values().collect(),
            newest_backup: location.zip(own.max_by_key(|range| range.revision)),
        }
    }

    fn read_backups(&self, log: &DamagedLog) -> Option<(Vec<Range>, Changes)> {
        let settings = self.config.backup.clone()?;
        let timeline = records::timeline(&log.base.store).value;
        let kept = log.report.last;
        let (sender, result) = mpsc::channel();
        // Nobody listens after the timeout.
        std::thread::spawn(move || drop(sender.send(read_target(&settings, timeline, kept))));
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
fn read_target(
    backup: &BackupConfig,
    timeline: Option<Timeline>,
    kept: LogId,
) -> anyhow::Result<(Vec<Range>, Changes)> {
    let target: Box<dyn Target> = match &backup.location {
        Location::Directory(path) => Box::new(Directory::new(path.clone())),
        Location::S3 { bucket, prefix } => Box::new(Bucket::new(bucket, prefix, &backup.s3)?),
    };
    let listing = Listing::read(&*target, None)?;
    let ranges = Catalog::new(&listing, now()).ranges;
    let mut changes = Changes::new();
    let Some(timeline) = timeline else { return Ok((ranges, changes)) };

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
    Ok((ranges, changes))
}

fn note_change(changes: &mut Changes, id: LogId, payload: &[u8]) {
    if let Ok(Entry::Command(command)) = Entry::decode(payload)
        && let Some(Op::SwapRecord(swap)) = command.op
        && [RECORD_PREFIX, ISSUANCE_PREFIX].iter().any(|prefix| swap.key.starts_with(prefix))
    {
        changes.insert(id, (swap.key, swap.value.into()));
    }
}
