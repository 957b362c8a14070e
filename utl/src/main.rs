//! kvutl: checks, repairs and shows the files of a stopped member or a snapshot, and creates data
//! directories.
//!
//! It has etcdutl's commands and flags, and where etcdutl 3.7 prints something, kvutl prints the
//! same bytes; if it is called through a link named `etcdutl`, the errors are the same, too.
//!
//! From top to bottom, each module uses only those after it:
//!
//! - `cmd` has the commands.
//! - `create` makes new data directories from the data that `source` reads.
//! - `member` opens a data directory without changing it.
//! - `print` writes, and `format` renders answers.
//! - `signals`, `failure` and `program` are for all.

mod cmd;
mod create;
mod failure;
mod format;
mod member;
mod print;
mod program;
mod signals;
mod source;

use std::process::ExitCode;
use std::time::{Duration, Instant};

use base::{panics, text};
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{CommandFactory, Parser};
use command_line::{find_command, flags_behind_command};

use crate::cmd::Cli;
use crate::failure::{Exit, Failure};
use crate::program::ProgramName;

/// Default of `--timeout` in etcdutl.
const ETCDUTL_TIMEOUT: Duration = Duration::from_secs(10);
/// Time between two attempts while a process uses the files.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

#[expect(unsafe_code, reason = "only main knows that no other thread exists")]
fn main() -> ExitCode {
    // SAFETY: no other thread has been started.
    unsafe { base::programs::hide_path() };
    panics::abort_on_panic();
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => print::failure(&failure),
    }
}

fn run() -> Result<(), Failure> {
    let args = std::env::args_os().collect();
    let args = flags_behind_command(&Cli::command(), args, find_command);
    let begun = Instant::now();
    loop {
        let cli = match Cli::try_parse_from(&args) {
            Ok(cli) => cli,
            Err(error) if is_help(&error) => return print::page(&error.render().to_string()),
            Err(error) => return Err(usage_failure(&error)),
        };
        let Some(command) = cli.command else {
            return print::page(&Cli::command().render_help().to_string());
        };
        let timeout = cli.timeout.unwrap_or(match ProgramName::current() {
            ProgramName::Kvutl => Duration::from_nanos(1),
            ProgramName::Etcdutl => ETCDUTL_TIMEOUT,
        });
        match command.run(&cli.write_out) {
            Err(Failure { is_in_use: true, .. })
                if timeout.is_zero() || begun.elapsed() < timeout =>
            {
                std::thread::sleep(RETRY_INTERVAL);
            }
            done => return done,
        }
    }
}

/// True if help or the version was requested, or a subcommand is missing: clap reports these as
/// errors, too.
fn is_help(error: &clap::Error) -> bool {
    !error.use_stderr() || error.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
}

/// Describes an error of the command line, with clap's suggestion, in one line.
fn usage_failure(error: &clap::Error) -> Failure {
    let text = error.render().to_string();
    let mut why: Vec<&str> = Vec::new();
    // The first line, the names below it if there are any, and the tip.
    for line in text.lines() {
        let line = line.trim();
        match line.strip_prefix("tip: ") {
            Some(tip) => why.push(tip),
            None if line.is_empty() || line.starts_with("Usage:") => {}
            None if line.starts_with("For more information") => {}
            None => why.push(line.trim_start_matches("error: ").trim_end_matches(':')),
        }
    }
    if error.get(ContextKind::InvalidSubcommand) == Some(&ContextValue::String("save".into())) {
        why.push("'kvctl snapshot save' does that");
    }
    let failure = Failure::new(Exit::Error, format!("{}; see 'kvutl --help'", why.join("; ")));
    match etcdutl_message(error) {
        Some(message) => failure.with_etcdutl_message(message),
        None => failure,
    }
}

/// Returns etcdutl's message for the same error, without the help text that follows it.
fn etcdutl_message(error: &clap::Error) -> Option<String> {
    let context = |kind| match error.get(kind) {
        Some(ContextValue::String(text)) => Some(text.clone()),
        Some(ContextValue::Strings(texts)) => texts.first().cloned(),
        _ => None,
    };
    let argument = || context(ContextKind::InvalidArg);
    match error.kind() {
        ErrorKind::InvalidSubcommand => {
            let name = context(ContextKind::InvalidSubcommand)?;
            let similar = context(ContextKind::SuggestedSubcommand)
                .map_or(String::new(), |it| format!("\n\nDid you mean this?\n\t{it}\n"));
            let help = "Run 'etcdutl --help' for usage.";
            Some(format!("unknown command {name:?} for \"etcdutl\"{similar}\n{help}"))
        }
        ErrorKind::UnknownArgument => Some(unknown(&argument()?)),
        ErrorKind::MissingRequiredArgument => Some(match flag(&argument()?) {
            Some(flag) => format!("required flag(s) {flag:?} not set"),
            None => "accepts 1 arg(s), received 0".to_owned(),
        }),
        ErrorKind::ValueValidation => {
            let (argument, value) = (argument()?, context(ContextKind::InvalidValue)?);
            let flag = flag(&argument)?;
            let why = match flag {
                "timeout" => text::duration_error(&value)?,
                _ => format!("strconv.ParseInt: parsing {value:?}: invalid syntax"),
            };
            Some(format!("invalid argument {value:?} for \"--{flag}\" flag: {why}"))
        }
        // The name of a shell.
        ErrorKind::InvalidValue => {
            let value = context(ContextKind::InvalidValue)?;
            Some(format!("invalid argument {value:?} for \"etcdutl completion\""))
        }
        _ => None,
    }
}

fn unknown(argument: &str) -> String {
    if argument.starts_with("--") {
        return format!("unknown flag: {argument}");
    }
    match argument.strip_prefix('-') {
        Some(letter) => format!("unknown shorthand flag: '{letter}' in {argument}"),
        // One file too many.
        None => "accepts 1 arg(s), received 2".to_owned(),
    }
}

/// Returns the name of a flag that clap shows with its value.
fn flag(argument: &str) -> Option<&str> {
    argument.strip_prefix("--")?.split([' ', '=']).next()
}
