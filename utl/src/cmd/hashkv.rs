//! `hashkv`: the hash that `endpoint hashkv` returns for the member that the file comes from.

use std::path::{Path, PathBuf};

use clap::{Args, ValueHint};
use serde::Serialize;
use store::mvcc::{self, Step, StoreOptions};
use store::snapshot::{Checksum, Snapshot};
use store::{ReadError, boot};

use crate::failure::{Exit, Failure};
use crate::format::{Answer, Format};
use crate::print::{self, Progress};

#[derive(Args, Debug)]
#[command(after_help = "Examples:
  kvutl hashkv backup.db
  kvutl hashkv backup.db --rev 100 -w json")]
pub(crate) struct HashKv {
    /// Snapshot of kvd or etcd, or the database file of a stopped etcd
    #[arg(value_hint = ValueHint::FilePath)]
    file: PathBuf,
    /// Hash the history up to this revision [default: the newest]
    #[arg(long, default_value = "0", allow_negative_numbers = true, hide_default_value = true, value_parser = base::text::parse_integer::<i64>)]
    rev: i64,
}

impl HashKv {
    pub(super) fn run(self, write_out: &str) -> Result<(), Failure> {
        let format = Format::parse(write_out)?;
        let hash = hash(&self.file, self.rev).map_err(|error| match error {
            ReadError::Fatal(fatal) => Failure::of_files(&fatal),
            ReadError::Refused(refusal) => Failure::new(
                Exit::Error,
                format!(
                    "cannot hash {} at revision {}: {refusal}; 'kvutl snapshot status' shows the \
                     newest",
                    self.file.display(),
                    self.rev
                ),
            )
            .with_etcdutl_message(refusal.to_string()),
        })?;
        print::data(&format.render(&HashKvAnswer::from(hash))?)
    }
}

fn hash(file: &Path, revision: i64) -> Result<mvcc::HashKv, ReadError> {
    let _progress = Progress::of_unknown_length(format!("reading {}", file.display()));
    // Loads the state as a member does, so that the hash is the same.
    let store = boot::open_snapshot_read_only(
        Snapshot::open_given(file, Checksum::VerifyIfThere)?,
        StoreOptions::default(),
    )?;
    let mut read = store.hash_kv(revision)?;
    loop {
        if let Step::Done(hash) = read.step()? {
            return Ok(hash);
        }
    }
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct HashKvAnswer {
    hash: u32,
    hash_revision: i64,
    compact_revision: i64,
}

impl From<mvcc::HashKv> for HashKvAnswer {
    fn from(found: mvcc::HashKv) -> Self {
        let mvcc::HashKv { hash, compact_revision, hash_revision, .. } = found;
        Self { hash, hash_revision, compact_revision }
    }
}

impl Answer for HashKvAnswer {
    fn cells(&self) -> Vec<(&'static str, String)> {
        vec![
            ("HASH", self.hash.to_string()),
            ("HASH REVISION", self.hash_revision.to_string()),
            ("COMPACT REVISION", self.compact_revision.to_string()),
        ]
    }

    fn fields(&self) -> Vec<(&'static str, String)> {
        vec![
            ("Hash", self.hash.to_string()),
            ("Hash revision", self.hash_revision.to_string()),
            ("Compact revision", self.compact_revision.to_string()),
        ]
    }
}
