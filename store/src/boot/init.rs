//! Creates the data of a new cluster's member from other data: its snapshot file, log and engine.

use std::ops::ControlFlow;
use std::sync::{Arc, mpsc};

use bytes::Bytes;
use prost::Message;
use proto::internal::Vote;

use super::rebuild::{self, EngineContent};
use super::{Options, StatePaths, open};
use crate::datadir::DataDirBuilder;
use crate::disk::RealDisk;
use crate::mvcc::Store;
use crate::snapshot::{self, Checksum, Snapshot, Source, WithNewMembership};
use crate::wal::{Wal, WalOptions};
use crate::{Fatal, LogId};

/// Progress of [`init_from_source`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InitProgress {
    /// Bytes of the snapshot file written so far.
    Saved(u64),
    /// The engine is being built from the snapshot file, and opened as the member will open it.
    Loading,
}

/// Initializes a data directory with `data`. All members that are initialized with the same data
/// have the same state, as if they had applied the same first entry. The log continues after that
/// entry.
///
/// Returns `None` if `progress` ended the work.
///
/// # Errors
/// If the disk fails, or if no member could start with the data.
pub fn init_from_source(
    dir: &DataDirBuilder,
    data: &WithNewMembership<'_>,
    options: &Options,
    progress: &mut dyn FnMut(InitProgress) -> ControlFlow<()>,
) -> Result<Option<Arc<Store>>, Fatal> {
    let (paths, first) = (StatePaths::of(dir), data.first_entry());
    let path = paths.snap.join(snapshot::file_name(first));
    let mut save = |bytes| progress(InitProgress::Saved(bytes));
    if snapshot::save(data as &dyn Source, &path, &mut save)?.is_none() {
        return Ok(None);
    }
    begin_log(dir, Some(first), first.term)?;
    if progress(InitProgress::Loading).is_break() {
        return Ok(None);
    }
    let written = Snapshot::open(&path, Checksum::Verify)?;
    let content = Some(EngineContent::Snapshot(&written));
    rebuild::replace(&paths, content, options, rebuild::REPLACED_EXTENSION)?;
    let (store, _) = open(&paths, Some(first), options)?;
    Ok(Some(store))
}

/// Initializes a data directory without data, for a member that will get it from its leader.
///
/// # Errors
/// If the disk fails.
pub fn init_empty(dir: &DataDirBuilder, term: u64) -> Result<(), Fatal> {
    begin_log(dir, None, term)
}

/// Creates a log without entries that continues after `purged`.
fn begin_log(dir: &DataDirBuilder, purged: Option<LogId>, term: u64) -> Result<(), Fatal> {
    let path = dir.wal();
    let (log, _) = Wal::open(Arc::new(RealDisk), &path, WalOptions::new(|_| {}))?;
    if let Some(purged) = purged {
        log.purge(purged);
    }
    // A vote for member 0, so that the first election uses a later term.
    let vote = Vote { term, member_id: 0, committed: false };
    let (done, written) = mpsc::channel();
    let completion = Box::new(move |result| {
        let _ = done.send(result);
    });
    log.save_vote(Bytes::from(vote.encode_to_vec()), completion);
    let result = written.recv().expect("a log answers before it ends");
    log.close();
    result.map_err(|source| Fatal::io("write", path, source))
}
