//! `kvd config check` and `kvd config show`: examine the configuration without starting the server.
//!
//! Both take the same options, variables and config file as a start. `check` builds the
//! configuration as a start does, and then examines the files and addresses that a start would
//! open. Unlike a start it continues after the first error: it leaves out the wrong option and
//! tries again.

mod check;
mod preflight;
pub mod service;
pub mod show;
#[cfg(test)]
mod tests;

use std::path::Path;

use base::text;

use self::service::Service;
use crate::config::flags::{self, CommandLine};
use crate::config::{self, Error, merge_sources};

const HELP: &str = "\
kvd config: check or print the configuration without starting kvd

Usage: kvd config check [--output text|json] [options of kvd]
       kvd config show  [--output table|json|yaml] [--given] [options of kvd]

check  Reports all problems that would prevent a start, each with a remedy: options, the config
       file, certificates and keys, the data directory, addresses, the initial cluster.
       Exits with 0 if there are no problems, else with 1; warnings do not count.
show   Prints every option with its value and its origin: a flag, an environment variable, a line
       of the config file, or the default. Secrets are masked. yaml prints a config file.

Options:
  --output, -o <format>
      Output format.
  --given
      Omit options that have their default value.

Both commands read environment variables and the config file like a start. Without options and
variables of kvd, they examine kvd.service, if this machine has it: its options in /etc/default/kvd,
or its config file /etc/kvd/kvd.yaml.

Examples:
  kvd config check
      Check the settings of the service before it starts.
  kvd config check --config-file /etc/kvd/kvd.yaml
      Check a new config file before a restart.
  kvd config show --given --config-file /etc/kvd/kvd.yaml
      Show only the options that the file and environment variables set.
  kvd config show --output yaml --name n1 --cert-file server.crt --key-file server.key >kvd.yaml
      Convert a command line to a config file.
  kvd config show --output json | jq -r '.options[] | select(.name == \"data-dir\").value'
      Print one value, for scripts.
";

/// Output of the command, and its exit code.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Report {
    pub stdout: String,
    pub stderr: String,
    pub code: u8,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Command {
    Check,
    Show,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Output {
    /// Human-readable text.
    Text,
    Json,
    Yaml,
}

/// Runs the command. `args` are the arguments after `config`.
pub fn run(args: &[String], variables: &[(String, String)]) -> Result<Report, Error> {
    let command = match args.first().map(String::as_str) {
        Some("check") => Command::Check,
        Some("show") => Command::Show,
        None | Some("--help" | "-help" | "-h" | "help") => return Ok(help()),
        Some(other) => {
            let why = "is neither check nor show";
            return Err(Error::new(format!("\"{other}\""), why, "see kvd config --help").usage());
        }
    };
    let CommandOptions { output, given, server_args } = CommandOptions::read(command, &args[1..])?;
    let is_set = |name: &str| name.starts_with("KVD_") || name.starts_with("ETCD_");
    if server_args.is_empty()
        && !variables.iter().any(|(name, _)| is_set(name))
        && let Some(service) = service::read(Path::new("/"))
    {
        return run_for_service(command, output, given, &service);
    }
    run_with(command, output, given, &server_args, variables)
}

/// Examines the settings of `kvd.service`, in the directory in which the unit starts kvd.
fn run_for_service(
    command: Command,
    output: Output,
    given: bool,
    service: &Service,
) -> Result<Report, Error> {
    if let Some(directory) = &service.directory {
        // It is missing until the first start, and then no relative path leads to a file.
        let _ = std::env::set_current_dir(directory);
    }
    let mut report = run_with(command, output, given, &service.args, &service.variables)?;
    let files = match service.files.is_empty() {
        true => "it has no settings".to_owned(),
        false => service.files.join(" and "),
    };
    report.stderr.insert_str(0, &format!("kvd.service: {files}\n"));
    Ok(report)
}

fn run_with(
    command: Command,
    output: Output,
    given: bool,
    server_args: &[String],
    variables: &[(String, String)],
) -> Result<Report, Error> {
    let settings = match flags::parse(server_args) {
        CommandLine::Help => return Ok(help()),
        CommandLine::Version => {
            return Ok(Report { stdout: config::version(), ..Report::default() });
        }
        CommandLine::Flags(flags, problems) => {
            merge_sources(flags, problems, variables, |path| text::read(Path::new(path)))
        }
    };
    Ok(match command {
        Command::Check => check::report(settings, output),
        Command::Show => show::report(&settings, output, given),
    })
}

fn help() -> Report {
    Report { stdout: HELP.into(), ..Report::default() }
}

/// Options of the command itself, and the remaining arguments, which are options of kvd.
struct CommandOptions {
    output: Output,
    given: bool,
    server_args: Vec<String>,
}

impl CommandOptions {
    fn read(command: Command, args: &[String]) -> Result<CommandOptions, Error> {
        let mut options =
            CommandOptions { output: Output::Text, given: false, server_args: Vec::new() };
        let mut args = args.iter();
        while let Some(arg) = args.next() {
            let (name, value) = match arg.split_once('=') {
                Some((name, value)) => (name, Some(value)),
                None => (arg.as_str(), None),
            };
            match name {
                "--output" | "-output" | "-o" => {
                    let value = value.or_else(|| args.next().map(String::as_str));
                    options.output = output(command, value.unwrap_or_default())?;
                }
                "--given" | "-given" if command == Command::Show && value.is_none() => {
                    options.given = true;
                }
                _ => options.server_args.push(arg.clone()),
            }
        }
        Ok(options)
    }
}

fn output(command: Command, text: &str) -> Result<Output, Error> {
    match (command, text) {
        (Command::Check, "text") | (Command::Show, "table") => Ok(Output::Text),
        (_, "json") => Ok(Output::Json),
        (Command::Show, "yaml") => Ok(Output::Yaml),
        _ => {
            let known = match command {
                Command::Check => "text or json",
                Command::Show => "table, json or yaml",
            };
            let why = format!("must be {known}, not \"{text}\"");
            Err(Error::new("--output", why, "see kvd config --help").usage())
        }
    }
}
