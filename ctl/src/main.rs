//! kvctl: command line client for the keys, watches and endpoints of kvd and etcd.
//!
//! It uses etcd's v3 API, and accepts etcdctl's commands, flags, variables and input. Where etcdctl
//! 3.7 prints something, kvctl prints the same bytes. Its own messages are one line on stderr: what
//! was tried, why it failed, what to do. Called through a link named `etcdctl`, it prints etcdctl's
//! messages instead.
//!
//! From top to bottom, each module uses only those after it:
//!
//! - `cmd` has the commands, `survey` collects the state of a whole cluster for some of them, and
//!   `operations` has what several commands do.
//! - `session` makes calls to an endpoint, and finds out why one does not respond.
//! - `options` combines flags, variables and contexts; `arguments` parses command lines.
//! - `print` writes, and `format` renders responses.
//! - `keys`, `go`, `failure` and `program` are for all.

mod arguments;
mod cmd;
mod failure;
mod format;
mod go;
mod keys;
mod operations;
mod options;
mod print;
mod program;
mod session;
mod survey;

use std::process::ExitCode;

use base::panics;
use clap::CommandFactory;
use command_line::flags_behind_command;

use crate::arguments::etcdctl::{self, ParsedLine};
use crate::arguments::extensions;
use crate::cmd::{Cli, completion, help};
use crate::failure::{Exit, Failure};

fn main() -> ExitCode {
    panics::abort_on_panic();
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => print::failure(&failure.with_remedy()),
    }
}

fn run() -> Result<(), Failure> {
    client::transport::use_proxy_of_environment();
    let mut args: Vec<_> = std::env::args_os().collect();
    if let Some(words) = completion::completion_args(&args) {
        return completion::print_candidates(words);
    }
    args = match program::is_etcdctl() {
        false => flags_behind_command(&Cli::command(), args, extensions::find_command),
        true => match etcdctl::parse_line(&args) {
            Ok(ParsedLine::Run(args)) => args,
            Ok(ParsedLine::Help(command)) => return help::etcdctl_page(&command),
            Err(usage_error) => return Err(help::etcdctl_usage_error(&usage_error)),
        },
    };
    let cli = match arguments::parse::<Cli>(&args) {
        Ok(cli) => cli,
        Err(error) if arguments::is_help(&error) => {
            return print::line(error.render().to_string().trim_end());
        }
        Err(error) => {
            let why = arguments::error_line(&error);
            return Err(Failure::new(Exit::Error, format!("{why}; see 'kvctl --help'")));
        }
    };
    let Some(command) = cli.command else { return help::overview() };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime
        .map_err(|error| Failure::new(Exit::Error, format!("cannot start a runtime: {error}")))?;
    let done = runtime.block_on(command.run(&cli.globals));
    // A name lookup that is still running must not delay the exit.
    runtime.shutdown_background();
    done
}
