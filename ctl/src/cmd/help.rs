//! Help pages, the manual, and `version`.

use clap::{Command, CommandFactory};
use command_line::{ManCommand, ManError};

use super::Cli;
use crate::arguments::command_groups::with_groups;
use crate::arguments::etcdctl::UsageError;
use crate::arguments::extensions;
use crate::failure::{Exit, Failure, root_cause};
use crate::{print, program};

/// Version of etcd's API that kvctl follows.
const API_VERSION: &str = "3.7";

/// The commands available under the name by which the program was called.
pub(crate) fn commands() -> Command {
    let all = Cli::command();
    if program::is_etcdctl() {
        extensions::without_extensions(&all)
    } else {
        extensions::for_help(all)
    }
}

/// Prints the help of kvctl itself.
pub(crate) fn overview() -> Result<(), Failure> {
    print::line(
        with_groups(extensions::for_help(Cli::command())).render_help().to_string().trim_end(),
    )
}

/// Prints the help of a command that needs a subcommand and has none.
pub(super) fn group(command: &str) -> Result<(), Failure> {
    let mut all = extensions::for_help(Cli::command());
    all.build();
    let help = all.find_subcommand_mut(command).map(Command::render_help);
    print::data(help.unwrap_or_default().to_string().as_bytes())
}

/// `options`: prints the options that every command has.
pub(super) fn options() -> Result<(), Failure> {
    let all = commands();
    let options = Command::new(program::name())
        .args(all.get_arguments().filter(|arg| arg.is_global_set()))
        .disable_help_flag(true)
        .help_template("{options}");
    print::line(options.clone().render_help().to_string().trim_end())
}

/// `version`: prints the versions of kvctl and of the API.
pub(super) fn version() -> Result<(), Failure> {
    match program::is_etcdctl() {
        true => print::line(&format!("etcdctl version: {}", program::ETCDCTL_VERSION))?,
        false => print::line(&format!("kvctl version: {}", env!("CARGO_PKG_VERSION")))?,
    }
    print::line(&format!("API version: {API_VERSION}"))
}

/// `man`: prints a manual page, or writes all.
pub(super) fn man(command: ManCommand) -> Result<(), Failure> {
    let page = command.run(Cli::command()).map_err(|why| match why {
        ManError::Unknown(name) => {
            Failure::bad_arguments(format!("there is no command {name}; see 'kvctl --help'"))
        }
        ManError::NotWritten(dir, error) => {
            let (dir, why) = (dir.display(), root_cause(&error));
            let message = format!(
                "cannot write the manual to {dir}: {why}; pass a directory that you can write to"
            );
            Failure::new(Exit::Error, message)
        }
    })?;
    print::data(&page)
}

/// Returns the help page of a command under etcdctl's name: kvctl's texts, limited to what etcdctl
/// has. Global flags have a page of their own.
fn etcdctl_text(names: &[&str]) -> String {
    let mut all = commands().mut_args(|arg| if arg.is_global_set() { arg.hide(true) } else { arg });
    all.build();
    let found = names.iter().try_fold(&mut all, |command, name| command.find_subcommand_mut(name));
    let page = found.map(|command| command.render_help().to_string()).unwrap_or_default();
    format!("{page}\n'etcdctl options' lists the flags that every command has.\n")
}

/// Prints the help page of a command under etcdctl's name.
pub(crate) fn etcdctl_page(names: &[&str]) -> Result<(), Failure> {
    print::data(etcdctl_text(names).as_bytes())
}

/// Prints the error of an invalid etcdctl command line, with the usage where etcdctl shows it: the
/// help page without the description.
pub(crate) fn etcdctl_usage_error(usage_error: &UsageError) -> Failure {
    print::note(&usage_error.error);
    let page = usage_error.usage.as_deref().map(etcdctl_text).unwrap_or_default();
    if let Some(at) = page.find("Usage:") {
        print::note(page[at..].trim_end());
    }
    if usage_error.line_after {
        print::note("");
    }
    Failure::already_reported(Exit::Program(usage_error.exit))
}
