//! Commands and flags that etcdctl does not have. They are kept apart, so that etcdctl's command
//! lines keep their meaning.
//!
//! - A flag that etcdctl lacks has the help heading [`EXTENSION_HEADING`]. A command that etcdctl
//!   lacks is not in [`ETCDCTL_COMMANDS`].
//! - The lines that `txn` and `watch -i` read may not contain such flags. Called as etcdctl, kvctl
//!   accepts neither: [`etcdctl`](super::etcdctl) parses the command line first.
//! - etcdctl accepts the beginning of a command's name (`etcdctl mem list`). Such names keep their
//!   meaning whatever is added here: kvctl's own commands are written in full.

use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};

/// The help heading of flags that etcdctl does not have.
pub(crate) const EXTENSION_HEADING: &str = "Beyond etcdctl";

/// The commands that etcdctl has.
const ETCDCTL_COMMANDS: [&str; 25] = [
    "alarm",
    "auth",
    "check",
    "compaction",
    "completion",
    "defrag",
    "del",
    "downgrade",
    "elect",
    "endpoint",
    "get",
    "help",
    "lease",
    "lock",
    "make-mirror",
    "member",
    "move-leader",
    "options",
    "put",
    "role",
    "snapshot",
    "txn",
    "user",
    "version",
    "watch",
];

/// The subcommands of `member` that etcdctl lacks.
const MEMBER_EXTENSIONS: [&str; 2] = ["replace", "token"];

fn is_etcdctl_command(command: &str) -> bool {
    ETCDCTL_COMMANDS.contains(&command)
}

/// Returns the command for help pages. A command that etcdctl lacks shows its flags without the
/// heading, since that would apply to all of them.
pub(crate) fn for_help(command: Command) -> Command {
    let plain = |arg: Arg| if is_extension(&arg) { arg.help_heading(None) } else { arg };
    command.mut_subcommands(|command| match is_etcdctl_command(command.get_name()) {
        true => command,
        false => command.mut_args(plain),
    })
}

/// Returns the commands and flags that etcdctl has, too, under its name, for completion and help.
pub(crate) fn without_extensions(all: &Command) -> Command {
    fn copy(command: &Command, commands: Vec<&Command>) -> Command {
        let args = command.get_arguments().filter(|arg| !is_extension(arg)).cloned();
        let about = command.get_about().map(ToString::to_string).unwrap_or_default();
        let inner = |command: &&Command| {
            let is_extension = |sub: &&Command| {
                command.get_name() == "member" && MEMBER_EXTENSIONS.contains(&sub.get_name())
            };
            copy(command, command.get_subcommands().filter(|sub| !is_extension(sub)).collect())
        };
        let copied = Command::new(command.get_name().to_owned())
            .about(about.replace("kvctl", "etcdctl"))
            .args(args)
            .subcommands(commands.iter().map(inner));
        // A usage text that is written by hand contains the program's name.
        match command.clone().render_usage().to_string().strip_prefix("Usage: kvctl") {
            Some(usage) => copied.override_usage(format!("etcdctl{usage}")),
            None => copied,
        }
    }
    let commands = all.get_subcommands().filter(|command| is_etcdctl_command(command.get_name()));
    copy(all, commands.collect()).name("etcdctl")
}

fn is_extension(arg: &Arg) -> bool {
    arg.get_help_heading() == Some(EXTENSION_HEADING)
}

/// Rejects flags that etcdctl lacks, in lines that a running command reads.
pub(crate) fn reject_extensions(
    command: &Command,
    matches: &ArgMatches,
) -> Result<(), clap::Error> {
    if !command.is_no_binary_name_set() {
        return Ok(());
    }
    match extension_flag(command, matches) {
        Some(flag) => {
            let message = format!("unexpected argument '--{flag}' found\n");
            Err(clap::Error::raw(ErrorKind::UnknownArgument, message))
        }
        None => Ok(()),
    }
}

/// Returns the first flag on the command line that etcdctl lacks.
fn extension_flag(command: &Command, matches: &ArgMatches) -> Option<String> {
    let is_given = |arg: &&Arg| {
        is_extension(arg)
            && matches.value_source(arg.get_id().as_str()) == Some(ValueSource::CommandLine)
    };
    if let Some(arg) = command.get_arguments().find(is_given) {
        return Some(arg.get_long().unwrap_or_default().to_owned());
    }
    let (name, matches) = matches.subcommand()?;
    extension_flag(command.find_subcommand(name)?, matches)
}

/// Finds the command that a word names. The first word of a line may be the beginning of a name: it
/// then means etcdctl's command if only one of etcdctl's begins with it.
pub(crate) fn find_command<'a>(command: &'a Command, word: &str) -> Option<&'a Command> {
    let is_first = command.find_subcommand("endpoint").is_some();
    let mut meant = ETCDCTL_COMMANDS.iter().filter(|name| is_first && name.starts_with(word));
    let meant = meant.next().filter(|_| meant.next().is_none());
    let exact = command.find_subcommand(word);
    exact
        .or_else(|| command.find_subcommand(meant?))
        .or_else(|| command_line::find_command(command, word))
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use clap::CommandFactory;
    use command_line::flags_behind_command;

    use super::*;

    fn check_name(line: &str, expected: &str) {
        let words = ["kvctl"].into_iter().chain(line.split(' ')).map(OsString::from).collect();
        let words = flags_behind_command(&crate::cmd::Cli::command(), words, find_command);
        let words: Vec<&str> = words.iter().map(|word| word.to_str().unwrap()).collect();
        assert_eq!(words[1..].join(" "), expected, "{line}");
    }

    /// clap would mix up the values of the two.
    #[test]
    fn argument_ids_differ_from_those_of_global_arguments() {
        fn check_ids(command: &Command, globals: &[&str]) {
            for arg in command.get_arguments().filter(|arg| !arg.is_global_set()) {
                let (id, command) = (arg.get_id().as_str(), command.get_name());
                assert!(!globals.contains(&id), "{command} {id}");
            }
            command.get_subcommands().for_each(|command| check_ids(command, globals));
        }
        let all = crate::cmd::Cli::command();
        let globals: Vec<&str> = all.get_arguments().map(|arg| arg.get_id().as_str()).collect();
        assert!(globals.contains(&"context"));
        check_ids(&all, &globals);
    }

    /// A text with manual line breaks would be wrapped again on a terminal of 80 columns. Examples
    /// are exempt, because they are whole lines.
    #[test]
    fn help_texts_fit_into_80_columns() {
        fn check_width(command: &Command) {
            let text = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            for line in text.lines().filter(|line| !line.starts_with("  kv")) {
                assert!(line.chars().count() <= 80, "{}: {line}", command.get_name());
            }
            command.get_subcommands().for_each(check_width);
        }
        check_width(&crate::cmd::Cli::command());
    }

    #[test]
    fn commands_of_etcdctl_can_be_abbreviated() {
        check_name("u list", "user list");
        check_name("--new-user-password x u add n", "user add --new-user-password x n");
        check_name("mem list", "member list");
        check_name("member re pi2", "member remove pi2");
        check_name("member rep pi2", "member replace pi2");
        check_name("back", "backup");
        check_name("backups", "backups");
        check_name("ex", "exec-watch");
        check_name("r", "role");
        check_name("-w json --hex t", "-w json --hex txn");
        check_name("--endpoints u u", "--endpoints u user");
        check_name("--endpoints=u end status", "--endpoints=u endpoint status");
        // `lease` and `lock` both begin with `l`, so the parser reports an error.
        check_name("l list", "l list");
        check_name("rm r", "rm r");
        check_name("set u x", "set u x");
        check_name("get u", "get u");
    }
}
