//! Commands, one per file, and the small ones here. Each reads its files and passes the result to
//! `print`.

mod analyze;
mod check;
mod defrag;
mod disk_test;
mod hashkv;
mod migrate;
mod repair;
mod snapshot;
mod wal;

use std::time::Duration;

use base::text;
use clap::{Args, CommandFactory, Parser, Subcommand};
use clap_complete::Shell;
use command_line::ManError;

use crate::failure::{Exit, Failure, io_error_message};
use crate::format::{AnyFormatName, Format};
use crate::print;
use crate::program::ProgramName;

const API_VERSION: &str = "3.7";
/// Version that is printed under the name etcdutl, because scripts compare it.
const ETCDUTL_VERSION: &str = "3.7.4";

/// Offline tool for the files of kvd and etcd
#[derive(Parser, Debug)]
#[command(
    name = "kvutl",
    version,
    infer_subcommands = true,
    args_override_self = true,
    after_help = "Exit codes: 0 success, 1 error, 4 unsupported value, 128 bad arguments.

Examples:
  kvutl snapshot status backup.db -w table
  kvutl snapshot restore backup.db --data-dir default.kvd
  kvutl migrate --from /var/lib/etcd --data-dir /var/lib/kvd
  kvutl check default.kvd || kvutl repair default.kvd
  kvutl analyze backup.db
  kvutl disk-test /var/lib"
)]
pub(crate) struct Cli {
    /// Output format
    #[arg(short, long, global = true, value_name = "FORMAT", default_value = "simple")]
    #[arg(value_parser = AnyFormatName)]
    pub(crate) write_out: String,
    /// Time to wait for a process that uses the files; 0 waits until it ends [default: do not wait]
    #[arg(long, global = true, value_name = "TIME", value_parser = text::parse_duration)]
    pub(crate) timeout: Option<Duration>,
    #[command(subcommand)]
    pub(crate) command: Option<Command>,
}

#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Shows the status of snapshot files, and restores them into data directories
    Snapshot(snapshot::Snapshot),
    /// Prints the KV history hash of a given file
    Hashkv(hashkv::HashKv),
    Migrate(migrate::Migrate),
    Defrag(defrag::Defrag),
    Check(check::Check),
    Repair(repair::Repair),
    Analyze(analyze::Analyze),
    /// Checks or shows the WAL in a data directory
    Wal(wal::Wal),
    DiskTest(disk_test::DiskTest),
    /// Prints the version of kvutl
    Version,
    /// Generates a completion script for a shell
    Completion(Completion),
    /// Prints a manual page, or writes one for each command
    #[command(after_help = "Examples:
  kvutl man | man -l -                      show the page of kvutl itself
  kvutl man --command repair | man -l -     show the page of a command
  kvutl man /usr/local/share/man/man1       install all pages, also man kvutl-snapshot")]
    Man(command_line::ManCommand),
}

impl Command {
    pub(crate) fn run(self, write_out: &str) -> Result<(), Failure> {
        match self {
            Self::Snapshot(command) => command.run(write_out),
            Self::Hashkv(command) => command.run(write_out),
            Self::Defrag(command) => Format::default_only(write_out).and_then(|()| command.run()),
            Self::Check(command) => command.run(write_out),
            Self::Repair(command) => Format::default_only(write_out).and_then(|()| command.run()),
            Self::Analyze(command) => command.run(write_out),
            Self::Migrate(command) => Format::default_only(write_out).and_then(|()| command.run()),
            Self::Wal(command) => command.run(write_out),
            Self::DiskTest(command) => command.run(write_out),
            Self::Version => version(),
            Self::Completion(command) => command.run(),
            Self::Man(command) => man(command),
        }
    }
}

fn man(command: command_line::ManCommand) -> Result<(), Failure> {
    let page = command.run(Cli::command()).map_err(|why| match why {
        ManError::Unknown(name) => {
            let message = format!("unknown command {name}; see 'kvutl --help'");
            Failure::new(Exit::BadArguments, message)
        }
        ManError::NotWritten(dir, error) => {
            Failure::new(Exit::Error, io_error_message("write the manual to", &dir, &error))
        }
    })?;
    print::data(&String::from_utf8_lossy(&page))
}

/// Prints the version of kvutl, and that of the etcd API that it supports.
fn version() -> Result<(), Failure> {
    let name = ProgramName::current();
    let version = match name {
        ProgramName::Kvutl => env!("CARGO_PKG_VERSION"),
        ProgramName::Etcdutl => ETCDUTL_VERSION,
    };
    print::data(&format!("{} version: {version}\nAPI version: {API_VERSION}\n", name.text()))
}

#[derive(Args, Debug)]
#[command(after_help = "Examples:
  source <(kvutl completion bash)
  kvutl completion zsh > \"${fpath[1]}/_kvutl\"
  kvutl completion fish > ~/.config/fish/completions/kvutl.fish")]
pub(crate) struct Completion {
    /// Shell to write the script for
    shell: Shell,
}

impl Completion {
    fn run(self) -> Result<(), Failure> {
        let mut script = Vec::new();
        let name = ProgramName::current().text();
        clap_complete::generate(self.shell, &mut Cli::command(), name, &mut script);
        print::data(&String::from_utf8_lossy(&script))
    }
}
