//! Sources of the data for a new cluster.
//!
//! ```text
//!  a file       a snapshot of kvd or etcd, a database file of etcd, or the SQLite file of kine
//!  a directory  the data directory of a stopped etcd or kvd: its database, and what its log holds
//!               beyond that
//!               (a file in its `member/snap` stands for the whole directory)
//!  endpoints    a running member of etcd or kvd, from which a snapshot is requested
//! ```
//! A source is opened first, which gives the members of its cluster, and read when there is a
//! folder for temporary files. It is never written to.

mod etcd;
mod kine;
mod network;

use std::fs::File;
use std::io::Read;
use std::path::Path;

use etcd_data::{Database, SourceData};
use sha2::{Digest, Sha256};
use store::Fatal;
use store::datadir::{Contents, DataDir};
use store::mvcc::Member;
use store::offline::NewestState;
use store::snapshot::Checksum;

use self::etcd::StoppedEtcd;
use crate::failure::{Exit, Failure, io_error_message};
use crate::member;
use crate::print;
use crate::program::ProgramName;

pub(crate) use network::EndpointArgs;

/// An opened source.
pub(crate) enum DataSource {
    File(Box<Database>),
    Etcd(Box<StoppedEtcd>),
    Kvd(StoppedMember),
    Kine(kine::Kine),
    Network(network::RemoteMember),
}

impl DataSource {
    /// Detects what `from` is, and opens it. `wal` is the folder of an etcd's log, if it is not in
    /// the data directory.
    pub(crate) fn open(
        from: &str,
        wal: Option<&Path>,
        access: &EndpointArgs,
    ) -> Result<Self, Failure> {
        let path = Path::new(from);
        let dir = etcd_data::dir_around(path).or_else(|| path.is_dir().then(|| path.to_owned()));
        if wal.is_some() && dir.as_deref().is_none_or(is_data_dir) {
            let message = format!(
                "--wal-dir applies only to a data directory of etcd, and {from} is none; omit it"
            );
            return Err(Failure::new(Exit::BadArguments, message));
        }
        if let Some(dir) = dir {
            let source = Self::open_dir(&dir, wal)?;
            note_whole_directory(path, &dir);
            return Ok(source);
        }
        if !path.exists() && from != "-" && network::are_endpoints(from) {
            return Ok(Self::Network(network::RemoteMember::open(from, access)?));
        }
        if path.is_file() && begins_with(path, kine::MAGIC)? {
            return Ok(Self::Kine(kine::Kine::open(path)?));
        }
        Ok(Self::File(Box::new(open_database(path, Checksum::VerifyIfThere)?)))
    }

    /// Opens the data directory of a stopped etcd or kvd.
    pub(crate) fn open_dir(dir: &Path, wal: Option<&Path>) -> Result<Self, Failure> {
        match is_data_dir(dir) {
            true => Ok(Self::Kvd(StoppedMember::open(dir)?)),
            false => Ok(Self::Etcd(Box::new(StoppedEtcd::open(dir, wal)?))),
        }
    }

    /// Returns the members of the cluster, as far as they are known.
    pub(crate) fn members(&self) -> Vec<Member> {
        match self {
            Self::File(database) => database.snapshot.members(),
            Self::Etcd(stopped) => stopped.members(),
            Self::Kvd(stopped) => stopped.members(),
            Self::Kine(_) => Vec::new(),
            Self::Network(remote) => remote.members().to_vec(),
        }
    }

    /// Describes the newest writes, if the source has lost them.
    pub(crate) fn loss(&self) -> Option<&str> {
        match self {
            Self::Kvd(stopped) => stopped.state.loss.as_deref(),
            _ => None,
        }
    }

    /// Warns that one member of several may lack writes that the others have acknowledged.
    pub(crate) fn warn_if_one_of_several(&self) {
        let voters = self.members().iter().filter(|member| !member.is_learner).count();
        let remedy = match self {
            Self::Etcd(_) => {
                "start kvd on each member's own directory instead: together they find the newest data"
            }
            Self::Kvd(_) => "if several are left, take the one with the highest revision",
            _ => return,
        };
        if voters > 1 {
            print::note(&format!(
                "warning: this is the data of one of {voters} members, so it may lack the last writes unless all \
                 clients were stopped first; {remedy}"
            ));
        }
    }

    /// True if each read returns the same data, at any time and on any machine.
    pub(crate) fn is_fixed(&self) -> bool {
        matches!(self, Self::File(_))
    }

    /// Reads the data. Temporary files go into the folder `scratch`.
    pub(crate) fn read(self, scratch: &Path) -> Result<SourceData, Failure> {
        match self {
            Self::File(database) => Ok(database.into_data()?),
            Self::Etcd(stopped) => stopped.read(),
            Self::Kvd(stopped) => Ok(stopped.read()),
            Self::Kine(kine) => kine.read(),
            Self::Network(remote) => remote.read(scratch),
        }
    }
}

/// Says that the whole directory is read, if `given` is only a file in it.
pub(crate) fn note_whole_directory(given: &Path, dir: &Path) {
    if !given.is_dir() {
        print::note(&format!(
            "{} is part of the data directory {}, so the later writes in its log are taken, too; a copy of \
             the file in another directory gives the state without them",
            given.display(),
            dir.display()
        ));
    }
}

/// Opens a snapshot file, or the database of a stopped etcd.
pub(crate) fn open_database(path: &Path, checksum: Checksum) -> Result<Database, Failure> {
    Database::open(path, checksum).map_err(|error| match &error {
        etcd_data::Error::Files(fatal) => database_error(path, fatal),
        _ => error.into(),
    })
}

/// Returns the error for a database that cannot be read. etcdutl prints both checksums if they
/// differ.
fn database_error(path: &Path, fatal: &Fatal) -> Failure {
    let failure = Failure::of_files(fatal);
    let is_checksum = matches!(fatal, Fatal::Damaged { what, .. } if what.contains("checksum"));
    let sums = || {
        // Not for a pipe, or a file that is packed.
        let bytes = std::fs::read(path.is_file().then_some(path)?)
            .ok()
            .filter(|it| it.len() % 512 == 32)?;
        let (data, at_end) = bytes.split_last_chunk::<32>()?;
        let found = Sha256::digest(data);
        let shown = |sum: &[u8]| {
            let numbers: Vec<String> = sum.iter().map(u8::to_string).collect();
            numbers.join(" ")
        };
        Some(format!("expected sha256 [{}], got [{}]", shown(at_end), shown(&found)))
    };
    let needs_checksums = is_checksum && ProgramName::current() == ProgramName::Etcdutl;
    match needs_checksums.then(sums).flatten() {
        Some(message) => failure.with_etcdutl_message(message),
        None => failure,
    }
}

fn begins_with(path: &Path, magic: &[u8]) -> Result<bool, Failure> {
    let mut head = Vec::new();
    let read =
        File::open(path).and_then(|file| file.take(magic.len() as u64).read_to_end(&mut head));
    read.map_err(|error| Failure::new(Exit::Error, io_error_message("open", path, &error)))?;
    Ok(head == magic)
}

/// Data directory of a stopped kvd that has lost the other members, or does not start.
pub(crate) struct StoppedMember {
    dir: DataDir,
    state: NewestState,
}

fn is_data_dir(path: &Path) -> bool {
    match Contents::of(path) {
        Ok(
            Contents::Member(_)
            | Contents::Damaged(_)
            | Contents::Interrupted(_)
            | Contents::Unfinished(_)
            | Contents::NewerFormat(_),
        ) => true,
        Ok(Contents::Etcd(_)) => false,
        // etcd's reader also takes a folder `member`, and explains what is wrong with any other.
        Ok(Contents::Empty) | Err(_) => DataDir::version_file(path).is_file(),
    }
}

impl StoppedMember {
    fn open(path: &Path) -> Result<Self, Failure> {
        let dir = member::open(path)?;
        let state = NewestState::read(&dir)?.ok_or_else(|| {
            let message = format!(
                "{} has no readable log, db/ or snapshot file; pass a backup to --from",
                path.display()
            );
            Failure::new(Exit::Error, message)
        })?;
        Ok(Self { dir, state })
    }

    fn members(&self) -> Vec<Member> {
        self.state.store.members()
    }

    fn read(self) -> SourceData {
        let sizes = self.state.store.sizes();
        SourceData {
            rows: Box::new(self.state.store.snapshot_source()),
            revision: self.state.store.revision(),
            term: self.state.term,
            bytes: sizes.live_bytes + sizes.history_bytes,
            lock: Some(Box::new(self.dir)),
        }
    }
}
