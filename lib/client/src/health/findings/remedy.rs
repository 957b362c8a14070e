//! Turns the text of a fix into words for people and commands for programs, so that the two cannot differ.
//!
//! Rules mark the text with control characters, which no [printable] name contains:
//!
//! | mark | meaning |
//! |---|---|
//! | `\0COMMAND\0` | a command for this machine; kvctl gets the connection options in use |
//! | `\0=COMMAND\0` | the same, without any options added |
//! | [`on`], [`on_each`] | a command for other machines |
//! | [`OR`] | an alternative begins here |

use base::suggest::kvctl;
use base::text::printable;
use serde::Serialize;

use super::join_names;

pub(super) const OR: char = '\x02';
const BEFORE_MACHINE: char = '\x01';

/// One way to solve a problem.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Remedy {
    /// Its part of the fix, which says when it applies.
    pub text: String,
    pub commands: Vec<Step>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Step {
    /// The name of a member, or its host if that is not known. `None` for the machine that runs kvctl.
    pub machine: Option<String>,
    /// It may have placeholders such as `<TOKEN>`.
    pub command: String,
}

pub(super) fn on(machine: &str, command: &str) -> String {
    on_each(&[machine.to_owned()], command)
}

/// Returns "COMMAND on a and b".
pub(super) fn on_each(machines: &[String], command: &str) -> String {
    let machines: Vec<String> = machines.iter().map(printable).collect();
    let marks: String = machines.iter().map(|name| format!("{BEFORE_MACHINE}{name}")).collect();
    format!("\0={}{marks}\0 on {}", printable(command), join_names(&machines))
}

/// Splits marked text into words, a command, words, and so on.
pub(super) fn parts(marked: &str) -> Vec<String> {
    let to_part = |(position, part): (usize, &str)| match position % 2 {
        0 => printable(part.replace(OR, "")),
        _ => steps(part).swap_remove(0).command,
    };
    marked.split('\0').enumerate().map(to_part).collect()
}

pub(super) fn alternatives(marked: &str) -> Vec<Remedy> {
    let to_remedy = |alternative: &str| Remedy {
        text: parts(alternative).concat().trim_matches([' ', ';', '.']).to_owned(),
        commands: alternative.split('\0').skip(1).step_by(2).flat_map(steps).collect(),
    };
    marked.split(OR).map(to_remedy).collect()
}

/// Returns at least one.
fn steps(marked_command: &str) -> Vec<Step> {
    let step = |command: &str, machine: Option<&str>| Step {
        machine: machine.map(printable),
        command: with_connection(&printable(command)),
    };
    match marked_command.split_once(BEFORE_MACHINE) {
        Some((command, machines)) => {
            machines.split(BEFORE_MACHINE).map(|machine| step(command, Some(machine))).collect()
        }
        None => vec![step(marked_command, None)],
    }
}

fn with_connection(commands: &str) -> String {
    if let Some(verbatim) = commands.strip_prefix('=') {
        return verbatim.to_owned();
    }
    match commands.strip_prefix("kvctl ") {
        Some(chain) => chain.split(" && kvctl ").map(kvctl).collect::<Vec<_>>().join(" && "),
        None => commands.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_alternative_has_its_commands_whatever_the_names_contain() {
        let machines = ["a".to_owned(), "b\0reboot\0\x01c\x02".to_owned()];
        let marked = format!("run {}; {OR}or else \0kvctl status\0", on_each(&machines, "start"));
        let odd_name = printable(&machines[1]);
        assert_eq!(
            parts(&marked),
            ["run ", "start", &format!(" on a and {odd_name}; or else "), "kvctl status", ""]
        );

        let step = |machine: Option<&str>, command: &str| Step {
            machine: machine.map(str::to_owned),
            command: command.to_owned(),
        };
        let [first, second] = alternatives(&marked).try_into().unwrap();
        assert_eq!(first.commands, [step(Some("a"), "start"), step(Some(&odd_name), "start")]);
        assert_eq!(second.text, "or else kvctl status");
        assert_eq!(second.commands, [step(None, "kvctl status")]);
    }
}
