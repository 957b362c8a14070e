//! `kvd init`, `join`, `restore`, `recover` and `up`: write the certificates and the config file of a member, and start it. The
//! members' side is in [`crate::ops::join`].
//!
//! Each command checks all that it can before it changes anything, and can be repeated after a failure.

mod arguments;
mod backup_source;
mod choice;
mod directories;
mod existing_data;
mod help;
mod init;
mod join;
mod kubeadm;
mod lost_settings;
mod machine;
mod member_settings;
mod old_member;
mod outcome;
mod own_data;
mod rebuild;
mod recover;
mod replay;
mod restore;
mod rollback;
mod systemd;
mod up;

use std::io::IsTerminal as _;
use std::path::Path;

use base::text;

use self::arguments::{Arguments, Command, Parsed};
use self::machine::Machine;
use crate::config::Config;
use crate::net::tls::pki;

const TWO_MEMBERS: &str =
    "Two members give you a second copy of the data, but stop if either fails";

/// Runs the command. `args` begin with its name. In the foreground, the member replaces this
/// process. A [`config::Error`](crate::config::Error) in the result has the exit code.
pub fn run(args: &[String]) -> anyhow::Result<()> {
    let arguments = match Arguments::parse(args)? {
        Parsed::Help(text) => {
            print_line(text);
            return Ok(());
        }
        Parsed::Run(arguments) => *arguments,
    };
    if let Some(backup) = arguments.backup.as_ref().filter(|_| arguments.only_lists) {
        return restore::list(&arguments, backup);
    }
    restore::check_time_zone(&arguments)?;
    if let Some((backup, output)) = arguments.backup.as_ref().zip(arguments.output.as_ref()) {
        return restore::to_file(&arguments, backup, output);
    }
    let mut machine = Machine::examine(&arguments)?;
    machine.check_mounts(&arguments)?;
    lost_settings::reconstruct(&arguments, &mut machine);
    match (arguments.command, &arguments.member, &arguments.backup) {
        (Command::Up, ..) => up::run(&arguments, machine),
        (Command::Recover, ..) => recover::run(&arguments, &machine),
        (_, Some(member), _) => join::run(&arguments, &machine, member),
        (_, _, Some(backup)) => restore::run(&arguments, &machine, backup),
        _ => init::run(&arguments, &machine),
    }
}

/// Asks a question. Returns None without a terminal.
fn confirm(question: &str) -> Option<bool> {
    std::io::stdin().is_terminal().then(|| {
        print_line(&format!("{question} [y/N]"));
        let answer = std::io::stdin().lines().next().and_then(Result::ok).unwrap_or_default();
        ["y", "yes"].contains(&answer.trim().to_lowercase().as_str())
    })
}

/// Prints a text. The command goes on if stdout is closed.
fn print_line(text: &str) {
    use std::io::Write as _;
    let _ = writeln!(std::io::stdout(), "{}", text::printable_lines(text.trim_end()));
}

/// Quotes a path for a shell.
fn quoted(path: &Path) -> String {
    text::shell_word(path)
}

/// Returns the text that says how clients connect to the member, and how it is started again.
fn instructions(machine: &Machine, config: &Config) -> String {
    let file = |name| quoted(&machine.pki_dir().join(name));
    let (ca, cert, key) =
        (file(pki::CA_CERTIFICATE), file(pki::CLIENT_CERTIFICATE), file(pki::CLIENT_KEY));
    let endpoint = text::shell_word(config.advertise_client_urls[0].to_string());
    let settings = quoted(&machine.config_file);
    let local = match machine.is_system_wide {
        true => {
            "On this machine, sudo kvctl needs no options. Other clients need these three files"
        }
        false => "Clients need these three files",
    };
    let restart_hint = match machine.is_service {
        true => format!("The settings of kvd.service are in {settings}."),
        false => format!("After a stop, start this member with: kvd --config-file {settings}"),
    };
    format!(
        "{local}:\n\n  export KVCTL_ENDPOINTS={endpoint} KVCTL_CACERT={ca} KVCTL_CERT={cert} \
         KVCTL_KEY={key}\n\nFor a certificate that can be revoked, run: kvctl cert issue NAME\n\n\
         The status page is at {}/status. For a browser, run: kvctl cert issue NAME --status-only\n\n\
         {restart_hint}",
        config.advertise_client_urls[0]
    )
}
