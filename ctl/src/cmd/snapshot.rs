//! `snapshot save`: saves all data of one member in a file, from which a new cluster of etcd or kvd
//! can start.

use std::ffi::OsString;
use std::path::Path;

use clap::{Args, Subcommand};

use crate::failure::{Exit, Failure};
use crate::operations::snapshot::{is_stream, save};
use crate::options::GlobalArgs;
use crate::print;

#[derive(Args, Debug)]
#[command(
    infer_subcommands = true,
    after_help = "Examples:
  kvctl snapshot save backup.db
  kvctl --endpoints pi2:2379 snapshot save backup.db    from the member pi2
  kvutl snapshot status backup.db"
)]
pub(crate) struct Snapshot {
    #[command(subcommand)]
    command: Option<SnapshotCommand>,
}

#[derive(Subcommand, Debug)]
enum SnapshotCommand {
    /// Saves a snapshot of a member's data in a file
    #[command(
        override_usage = "kvctl snapshot save [OPTIONS] <FILE>",
        after_help = "There is no time limit unless --command-timeout is set."
    )]
    Save {
        #[arg(value_name = "FILE", hide = true)]
        args: Vec<OsString>,
    },
}

impl Snapshot {
    pub(super) async fn run(self, globals: &GlobalArgs) -> Result<(), Failure> {
        let Some(SnapshotCommand::Save { args }) = self.command else {
            return super::help::group("snapshot");
        };
        let [path] = args.as_slice() else {
            return Err(Failure::bad_arguments(
                "snapshot save expects one argument <filename>; see 'kvctl snapshot save --help'",
            ));
        };
        let options = globals.resolve()?;
        let path = Path::new(path);
        let saved = save(&options, path).await;
        let version = saved.map_err(|failure| Failure { exit: Exit::Interrupted, ..failure })?;
        let mut lines = vec![format!("Snapshot saved at {}", path.display())];
        if !version.is_empty() {
            lines.push(format!("Server version {version}"));
        }
        if is_stream(path) {
            lines.iter().for_each(|line| print::note(line));
            return Ok(());
        }
        lines.iter().try_for_each(|line| print::line(line))
    }
}
