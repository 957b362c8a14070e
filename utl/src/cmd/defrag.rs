//! `defrag`: rewrites the engine's files without the space of removed rows.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueHint};
use etcd_data::check_free_space;
use store::Fatal;
use store::boot::{self, StatePaths};
use store::disk::allocated_bytes;
use store::engine::OpenError;
use store::mvcc::StoreOptions;

use super::repair::rebuild;
use crate::failure::{Exit, Failure};
use crate::format::humanize_bytes;
use crate::member;
use crate::member::owner::OwnerGuard;
use crate::print::{self, Progress, etcdutl_log};
use crate::program::ProgramName;

/// Defragments the storage of a stopped member
///
/// kvd frees space while it runs, so this is rarely useful: for example after most of the data was
/// deleted. db/ is rewritten beside the old one, so there must be space for both.
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  kvutl defrag --data-dir default.kvd")]
pub(crate) struct Defrag {
    /// kvd's --data-dir
    #[arg(long, value_hint = ValueHint::DirPath)]
    data_dir: PathBuf,
}

impl Defrag {
    pub(super) fn run(self) -> Result<(), Failure> {
        let name = self.data_dir.display();
        let failed = |failure: Failure| {
            let message = format!("Failed to defragment etcd data[{name}] ({})", failure.message);
            failure.with_etcdutl_message(message)
        };
        let dir = member::open_to_write(&self.data_dir).map_err(failed)?;
        let _owner = OwnerGuard::new(&dir);
        let paths = StatePaths::of(&dir);
        let before = allocated_bytes(&paths.db);
        let options = boot::Options {
            store: StoreOptions::default(),
            engine: Default::default(),
            stall: Duration::MAX,
        };
        let file_failure = |fatal: Fatal| {
            let mut failure = Failure::of_files(&fatal);
            if matches!(fatal, Fatal::Engine(_)) {
                let dir = base::text::shell_word(&self.data_dir);
                failure.message += &format!("; run 'kvutl repair {dir}' first");
            }
            failed(failure)
        };
        let opened = boot::open_engine_read_only(&paths.db, StoreOptions::default());
        let has_engine = match opened {
            Err(OpenError::OtherFormat) => {
                let log = member::log(&dir).map_err(failed)?;
                rebuild(&dir, &log).map_err(failed)?;
                true
            }
            opened => {
                if let Some(store) = opened.map_err(|error| file_failure(error.into()))? {
                    let sizes = store.sizes();
                    let needed = sizes.live_bytes + sizes.history_bytes;
                    check_free_space(dir.path(), needed).map_err(|error| failed(error.into()))?;
                }
                let _progress = Progress::of_unknown_length(format!("rewriting {name}"));
                boot::compact(&paths, &options).map_err(file_failure)?
            }
        };
        if ProgramName::current() == ProgramName::Etcdutl {
            let after = allocated_bytes(&paths.db);
            let fields = [
                ("path", paths.db.display().to_string().into()),
                ("current-db-size-bytes", after.into()),
                ("current-db-size", humanize_bytes(after).into()),
            ];
            etcdutl_log("backend/backend.go:602", "finished defragmenting directory", &fields);
            return Ok(());
        }
        if !has_engine {
            let message = format!("{name} has no db/; the next start of kvd builds it");
            return Err(Failure::new(Exit::Error, message));
        }
        let after = allocated_bytes(&paths.db);
        let (before, after) = (humanize_bytes(before), humanize_bytes(after));
        print::page(&format!("{} took {before} and takes {after}", paths.db.display()))
    }
}
