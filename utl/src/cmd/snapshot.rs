//! `snapshot status`: shows what a snapshot file contains, after all of it was read and checked.
//! `snapshot restore`: creates the data directory of a member of a new cluster from a snapshot
//! file.

use std::fs;
use std::path::{Path, PathBuf};

use base::text;
use clap::{Args, Subcommand, ValueHint};
use serde::Serialize;
use store::Fatal;
use store::snapshot::{Checksum, RESTORE_REVISION_BUMP, Status};

use crate::create::cluster::ClusterArgs;
use crate::create::{RevisionArgs, build};
use crate::failure::{Exit, Failure};
use crate::format::{Answer, Format, humanize_bytes};
use crate::print::{self, Progress, etcdutl_log};
use crate::program::ProgramName;
use crate::source::{DataSource, note_whole_directory, open_database};

#[derive(Args, Debug)]
#[command(infer_subcommands = true)]
pub(crate) struct Snapshot {
    #[command(subcommand)]
    what: SnapshotCommand,
}

#[derive(Subcommand, Debug)]
enum SnapshotCommand {
    /// Gets backend snapshot status of a given file
    ///
    /// With --write-out simple, the line has these items: hash, revision, total keys, total size,
    /// version. The whole file is read; its checksum and structure are checked.
    #[command(
        override_usage = "kvutl snapshot status [OPTIONS] FILE",
        after_help = "Examples:
  kvutl snapshot status backup.db
  kvutl snapshot status backup.db -w table"
    )]
    Status {
        /// Snapshot of kvd or etcd, or the database file of a stopped etcd
        #[arg(value_name = "FILE", value_hint = ValueHint::FilePath)]
        files: Vec<PathBuf>,
    },
    Restore(Restore),
}

impl Snapshot {
    pub(super) fn run(self, write_out: &str) -> Result<(), Failure> {
        let files = match self.what {
            SnapshotCommand::Status { files } => files,
            SnapshotCommand::Restore(restore) => {
                return Format::default_only(write_out).and_then(|()| restore.run());
            }
        };
        let [file] = &files[..] else {
            let message = "snapshot status requires exactly one argument; name one snapshot file";
            return Err(Failure::new(Exit::BadArguments, message)
                .with_etcdutl_message("snapshot status requires exactly one argument"));
        };
        // A missing file is reported before an unsupported format.
        check_exists(file).map_err(|error| Failure::of_files(&Fatal::io("open", file, error)))?;
        let format = Format::parse(write_out)?;
        let progress = Progress::of_unknown_length(format!("reading {}", file.display()));
        let status = Status::of(file).map_err(|fatal| Failure::of_files(&fatal))?;
        drop(progress);
        print::data(&format.render(&StatusAnswer::from(status))?)
    }
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct StatusAnswer {
    hash: u32,
    revision: i64,
    total_key: u64,
    total_size: u64,
    version: String,
}

impl From<Status> for StatusAnswer {
    fn from(status: Status) -> Self {
        Self {
            hash: status.hash,
            revision: status.revision,
            total_key: status.live_keys,
            total_size: status.image_bytes,
            version: status.storage_version,
        }
    }
}

impl Answer for StatusAnswer {
    fn cells(&self) -> Vec<(&'static str, String)> {
        vec![
            ("HASH", format!("{:x}", self.hash)),
            ("REVISION", self.revision.to_string()),
            ("TOTAL KEYS", self.total_key.to_string()),
            ("TOTAL SIZE", humanize_bytes(self.total_size)),
            ("VERSION", self.version.clone()),
        ]
    }

    fn fields(&self) -> Vec<(&'static str, String)> {
        vec![
            ("Hash", self.hash.to_string()),
            ("Revision", self.revision.to_string()),
            ("Keys", self.total_key.to_string()),
            ("Size", self.total_size.to_string()),
            ("Version", self.version.clone()),
        ]
    }
}

/// Restores a snapshot into a new data directory, for a member of a new cluster
///
/// Run it for each member, with the same file and --initial-cluster, and the member's --name. Then start
/// them all.
///
/// A file in member/snap of a stopped etcd or kvd lacks the newest writes, so the WAL beside it is read,
/// too. To go back to the state of such a file, restore a copy of it.
///
/// Clients may have seen revisions that are newer than the snapshot, and are lost. The revision
/// therefore advances by 1,000,000,000, and all earlier ones count as compacted: watches and
/// caches, above all those of Kubernetes, detect it and read everything again. --bump-revision with
/// --mark-compacted changes the number; --keep-revision keeps the revisions and old versions as
/// they are. If kvutl is called through a link named etcdutl, that is the default, and so is the
/// directory NAME.etcd.
#[derive(Args, Debug)]
#[command(
    override_usage = "kvutl snapshot restore FILE [OPTIONS]",
    after_help = "Examples:
  kvutl snapshot restore backup.db --data-dir /var/lib/kvd
  kvutl snapshot restore backup.db --name n1 --initial-cluster \\
      n1=http://10.0.0.1:2380,n2=http://10.0.0.2:2380,n3=http://10.0.0.3:2380"
)]
struct Restore {
    /// Snapshot of kvd or etcd
    #[arg(value_name = "FILE")]
    files: Vec<PathBuf>,
    #[command(flatten)]
    cluster: ClusterArgs,
    #[command(flatten)]
    revisions: RevisionArgs,
    /// Keep the revisions and old versions as they are in the snapshot
    #[arg(long, conflicts_with_all = ["bump_revision", "mark_compacted"])]
    keep_revision: bool,
    /// Ignore the checksum at the end of the file (required for a database copied from etcd's data
    /// directory, which has none)
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[arg(value_name = "BOOL", value_parser = text::parse_bool)]
    skip_hash_check: Option<bool>,
    /// Directory for the WAL, as kvd's --wal-dir [default: in the data directory]
    #[arg(long, value_name = "DIR")]
    wal_dir: Option<PathBuf>,
    /// Flag of etcdutl without effect: no file is mapped into memory
    #[arg(long, value_name = "BYTES", hide = true, value_parser = text::parse_size::<u64>)]
    initial_memory_map_size: Option<u64>,
}

impl Restore {
    fn run(self) -> Result<(), Failure> {
        let [file] = &self.files[..] else {
            let message = "snapshot restore requires exactly one argument; name one snapshot file";
            return Err(Failure::new(Exit::BadArguments, message)
                .with_etcdutl_message("snapshot restore requires exactly one argument"));
        };
        let default_bump = match ProgramName::current() {
            ProgramName::Kvutl => RESTORE_REVISION_BUMP,
            ProgramName::Etcdutl => 0,
        };
        let bump = if self.keep_revision { 0 } else { self.revisions.bump(default_bump)? };
        let mut cluster = self.cluster.single_member()?;
        cluster.new_members[0].wal_dir = self.wal_dir;
        let dir = etcd_data::dir_around(file);
        let source = match &dir {
            Some(dir) => open_whole_directory(file, dir)?,
            None => open_file(file, !self.skip_hash_check.unwrap_or(false))?,
        };
        let paths = [
            ("path", file.display().to_string().into()),
            ("data-dir", cluster.new_members[0].data_dir.display().to_string().into()),
        ];
        etcdutl_log("snapshot/v3_snapshot.go:306", "restoring snapshot", &paths);
        let explain = |failure: Failure| match &dir {
            Some(dir) => unreadable_directory(file, dir, &failure.message),
            None => failure,
        };
        build(&cluster, |scratch| source.read(scratch).map_err(explain), bump)?;
        dir.inspect(|dir| note_whole_directory(file, dir));
        for (id, member) in &cluster.initial_members.members {
            let urls: Vec<String> = member.peer_urls.iter().map(ToString::to_string).collect();
            let fields = [
                ("cluster-id", format!("{:x}", cluster.initial_members.cluster_id).into()),
                ("added-peer-id", format!("{id:x}").into()),
                ("added-peer-peer-urls", urls.into()),
            ];
            etcdutl_log("membership/cluster.go:408", "added member", &fields);
        }
        etcdutl_log("snapshot/v3_snapshot.go:334", "restored snapshot", &paths);
        Ok(())
    }
}

fn check_exists(file: &Path) -> std::io::Result<()> {
    if file == Path::new("-") { Ok(()) } else { fs::metadata(file).map(drop) }
}

fn open_file(file: &Path, is_checked: bool) -> Result<DataSource, Failure> {
    // etcdutl has another message for a missing file here than in the commands that only read.
    check_exists(file).map_err(|error| {
        let message = format!("open {}: {}", file.display(), text::without_errno(&error));
        Failure::of_files(&Fatal::io("open", file, error)).with_etcdutl_message(message)
    })?;
    let checksum = if is_checked { Checksum::VerifyIfThere } else { Checksum::Skip };
    let database = open_database(file, checksum)?;
    if is_checked && !database.snapshot.has_checksum() {
        let message = format!(
            "{} has no checksum at its end; if it was copied from etcd's data directory, \
             pass --skip-hash-check, else it is cut off",
            file.display()
        );
        return Err(Failure::new(Exit::Error, message)
            .with_etcdutl_message("snapshot missing hash but --skip-hash-check=false"));
    }
    Ok(DataSource::File(Box::new(database)))
}

/// Opens the data directory that `given` leads into, unless some of its writes cannot be read.
fn open_whole_directory(given: &Path, dir: &Path) -> Result<DataSource, Failure> {
    let source = DataSource::open_dir(dir, None).map_err(|failure| match failure.is_in_use {
        true => {
            let message = format!(
                "{} is part of the data directory of a running member; stop that member, or restore a \
                 file from 'kvctl snapshot save'",
                given.display()
            );
            Failure { message, ..failure }
        }
        false => unreadable_directory(given, dir, &failure.message),
    })?;
    match source.loss() {
        Some(loss) => Err(unreadable_directory(given, dir, loss)),
        None => Ok(source),
    }
}

fn unreadable_directory(given: &Path, dir: &Path, why: &str) -> Failure {
    let message = format!(
        "{} is part of a data directory whose newest writes cannot be read; run `kvutl migrate --from {} \
         --data-dir <new directory>`, or restore a copy of a file in its folder snap, which lacks them. The \
         cause: {why}",
        given.display(),
        text::shell_word(dir)
    );
    Failure::new(Exit::Error, message)
}
