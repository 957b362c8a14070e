//! Builds the commands of kvctl that messages and pages suggest.
//!
//! A pasted command must act on the cluster that its message was about. So kvctl registers its connection options
//! here once it knows them, and every suggestion repeats them. In other programs, suggestions have no options.
//!
//! Write a placeholder as `<NAME>`, and put it last: a shell then rejects the command until it is filled in.

use std::fmt::Display;
use std::sync::OnceLock;

use crate::text::shell_word;

static CONNECTION: OnceLock<Vec<Setting>> = OnceLock::new();
static STORAGE_FLAGS: OnceLock<String> = OnceLock::new();
static APPLY_FLAGS: OnceLock<String> = OnceLock::new();

/// A connection option. It never holds a password or a token.
#[derive(Clone, Debug)]
pub struct Setting {
    pub flag: &'static str,
    pub value: String,
    /// A variable is repeated as a variable, because a flag would conflict with an exported `ETCDCTL_*`.
    pub is_variable: bool,
}

/// Registers the connection options of this process. The first call counts.
pub fn set_connection(settings: Vec<Setting>) {
    CONNECTION.get_or_init(|| settings);
}

/// Registers the flags that every `kvctl kube` needs to find the objects. Each begins with a blank.
pub fn set_storage_flags(flags: String) {
    STORAGE_FLAGS.get_or_init(|| flags);
}

/// Registers the flags with which `kvctl kube ... --apply` reaches the API server. Each begins with a blank.
pub fn set_apply_flags(flags: String) {
    APPLY_FLAGS.get_or_init(|| flags);
}

/// Returns the command with these arguments, which must already be quoted for a shell.
pub fn kvctl(arguments: impl Display) -> String {
    command(CONNECTION.get().map_or(&[], Vec::as_slice), arguments)
}

/// Like [`kvctl`], for a command that must reach one particular member.
pub fn kvctl_at(endpoint: &str, arguments: impl Display) -> String {
    let mut settings = CONNECTION.get().cloned().unwrap_or_default();
    let is_variable = settings.iter().any(|it| it.flag == "endpoints" && it.is_variable);
    settings.retain(|it| !["endpoints", "discovery-srv"].contains(&it.flag));
    settings.push(Setting { flag: "endpoints", value: endpoint.to_owned(), is_variable });
    command(&settings, arguments)
}

/// Like [`kvctl`], for the arguments of `kvctl kube`.
pub fn kube(arguments: impl Display) -> String {
    let arguments = arguments.to_string();
    let storage = STORAGE_FLAGS.get().map_or("", String::as_str);
    let apply = APPLY_FLAGS.get().filter(|_| arguments.ends_with("--apply"));
    kvctl(format_args!("kube {arguments}{storage}{}", apply.map_or("", String::as_str)))
}

fn command(settings: &[Setting], arguments: impl Display) -> String {
    let mut variables = String::new();
    let mut flags = String::new();
    for Setting { flag, value, is_variable } in settings {
        let value = shell_word(value);
        if *is_variable {
            variables += &format!("KVCTL_{}={value} ", flag.to_uppercase().replace('-', "_"));
        } else {
            // Switches take their value only in this form.
            flags += &format!(" --{flag}={value}");
        }
    }
    format!("{variables}kvctl{flags} {arguments}")
}
