//! `completion`: prints the completion script for a shell. Finds the candidates for completion:
//! commands, flags, files, and the cluster's keys (level by level), members, leases, users and
//! roles.
//!
//! The scripts for bash, zsh and fish run `kvctl __candidates SHELL WORDS..` for each completion.
//! clap's engine determines what can stand where. Its own scripts are not used, because bash splits
//! `host:2379` into three words for them. An error gives no candidates and prints nothing, because
//! a message would disturb the line that the user is typing.

mod cluster;

use std::ffi::{OsStr, OsString};
use std::sync::Arc;

use clap::{Arg, Args, Command, CommandFactory, FromArgMatches, ValueHint};
use clap_complete::Shell;
use clap_complete::engine::{ArgValueCompleter, CompletionCandidate, ValueCompleter, complete};

use crate::cmd::Cli;
use crate::cmd::help::commands;
use crate::failure::Failure;
use crate::options::GlobalArgs;
use crate::{arguments, print, program};
use cluster::ArgumentKind;

#[derive(Args, Debug)]
#[command(
    after_help = "The scripts for bash, zsh and fish also complete keys (level by level), members,
leases, users and roles, which they read from the cluster in KVCTL_ENDPOINTS or
in --endpoints on the command line.

Examples:
  source <(kvctl completion bash)
  kvctl completion zsh > \"${fpath[1]}/_kvctl\"
  kvctl completion fish > ~/.config/fish/completions/kvctl.fish"
)]
pub(crate) struct Completion {
    /// Shell to write the script for
    shell: Shell,
}

impl Completion {
    pub(super) fn run(self) -> Result<(), Failure> {
        let program = program::name();
        let script = match self.shell {
            Shell::Bash => include_str!("kvctl.bash"),
            Shell::Zsh => include_str!("kvctl.zsh"),
            Shell::Fish => include_str!("kvctl.fish"),
            other => {
                let mut script = Vec::new();
                let mut command = commands();
                clap_complete::generate(other, &mut command, program, &mut script);
                return print::data(&script);
            }
        };
        print::data(script.replace("kvctl", program).as_bytes())
    }
}

/// First argument of a call by a completion script.
const COMPLETION_ARG: &str = "__candidates";

/// Returns the further arguments of such a call, `None` if `args` are not one.
pub(crate) fn completion_args(args: &[OsString]) -> Option<&[OsString]> {
    let (first, rest) = args.get(1..)?.split_first()?;
    (first == COMPLETION_ARG).then_some(rest)
}

/// Prints one candidate per line. For zsh and fish, a tab and its description follow.
pub(crate) fn print_candidates(args: &[OsString]) -> Result<(), Failure> {
    let Some((shell, rest)) = args.split_first() else { return Ok(()) };
    let mut out = String::new();
    if shell == "bash" {
        let Some(typed) = BashLine::parse(rest) else { return Ok(()) };
        for (value, _) in candidates(&typed.words) {
            out.push_str(&typed.insertion(&value));
            out.push('\n');
        }
    } else {
        for (value, help) in candidates(rest) {
            out.push_str(&format!("{value}\t{help}\n"));
        }
    }
    print::data(out.as_bytes())
}

/// Returns the candidates for the last word, each with its description.
fn candidates(words: &[OsString]) -> Vec<(String, String)> {
    let Some((current, before)) = words.split_last() else { return Vec::new() };
    let line = TypedArgs::read(before);
    let mut command = with_completers(commands(), "", &Arc::new(line));
    let current_dir = std::env::current_dir().ok();
    let found = complete(&mut command, words.to_vec(), before.len(), current_dir.as_deref());
    let wants_flags = current.as_encoded_bytes().starts_with(b"-");
    let shown = |candidate: CompletionCandidate| {
        let value = candidate.get_value().to_str()?.to_owned();
        let help = candidate.get_help().map(ToString::to_string).unwrap_or_default();
        let help = help.lines().next().unwrap_or_default().to_owned();
        (wants_flags || !value.starts_with('-')).then_some((value, help))
    };
    found.unwrap_or_default().into_iter().filter_map(shown).collect()
}

/// The parsed words before the one to complete.
#[derive(Default)]
struct TypedArgs {
    globals: GlobalArgs,
    /// Number of the command's arguments so far, flags excluded.
    arguments: usize,
}

impl TypedArgs {
    fn read(words: &[OsString]) -> Self {
        let Some(matches) = arguments::parse_partial(Cli::command(), words) else {
            return Self::default();
        };
        let globals = GlobalArgs::from_arg_matches(&matches).unwrap_or_default();
        let mut command = &matches;
        while let Some((_, inner)) = command.subcommand() {
            command = inner;
        }
        let given = command.try_get_raw("args").ok().flatten();
        Self { globals, arguments: given.map_or(0, Iterator::count) }
    }
}

/// Adds completers to the arguments of a command and of its subcommands.
fn with_completers(command: Command, parent: &str, line: &Arc<TypedArgs>) -> Command {
    let name = command.get_name().to_owned();
    let command = command.mut_args(|arg| with_completer(arg, (parent, &name), line));
    command.mut_subcommands(|command| with_completers(command, &name, line))
}

fn with_completer(arg: Arg, command: (&str, &str), line: &Arc<TypedArgs>) -> Arg {
    if !arg.get_action().takes_values() {
        return arg;
    }
    let value = arg.get_value_names().and_then(<[_]>::first).map_or("", |name| name.as_str());
    let kinds: &'static [ArgumentKind] = match (arg.get_long(), value) {
        (_, "FILE") => return arg.value_hint(ValueHint::FilePath),
        (_, "DIR") => return arg.value_hint(ValueHint::DirPath),
        (Some("endpoints"), _) => &[ArgumentKind::Endpoint],
        (Some("lease"), _) => &[ArgumentKind::Lease],
        (Some("context"), _) => &[ArgumentKind::Context],
        (Some("write-out"), _) => &[ArgumentKind::Format],
        (Some(_), _) => return arg,
        (None, value) => argument_kinds(command, value),
    };
    let at = if arg.get_long().is_some() { 0 } else { line.arguments };
    match kinds.get(at).or(kinds.last()) {
        None | Some(ArgumentKind::Other) => arg,
        Some(kind) => {
            arg.add(ArgValueCompleter::new(ClusterCompleter { kind: *kind, line: line.clone() }))
        }
    }
}

/// Kinds of the arguments of a command, by its parent's name and its own. The last one applies to
/// all further arguments.
fn argument_kinds(command: (&str, &str), value: &str) -> &'static [ArgumentKind] {
    use ArgumentKind::{Context, Key, Lease, Member, Other, Permission, Role, User};
    match command {
        ("user", "delete" | "get" | "passwd") => &[User, Other],
        ("user", "grant-role" | "revoke-role") => &[User, Role, Other],
        ("role", "delete" | "get") => &[Role, Other],
        ("role", "grant-permission") => &[Role, Permission, Key],
        ("role", "revoke-permission") => &[Role, Key],
        ("config", _) => &[Context],
        ("lease", _) if value == "ID" => &[Lease, Other],
        ("member", _) | (_, "move-leader") if value == "ID" => &[Member, Other],
        _ if value == "KEY [VALUE]" => &[Key, Other],
        _ if value.starts_with("KEY") || value.starts_with("PREFIX") => &[Key],
        _ => &[],
    }
}

/// Completer that asks the cluster, and only when its argument is completed.
struct ClusterCompleter {
    kind: ArgumentKind,
    line: Arc<TypedArgs>,
}

impl ValueCompleter for ClusterCompleter {
    fn complete(&self, current: &OsStr) -> Vec<CompletionCandidate> {
        let found = cluster::find_candidates(&self.line.globals, self.kind, current);
        let candidate = |(order, (value, help)): (usize, (String, String))| {
            let help = (!help.is_empty()).then(|| help.into());
            CompletionCandidate::new(value).help(help).display_order(Some(order))
        };
        found.into_iter().enumerate().map(candidate).collect()
    }
}

/// A command line as bash passes it: the text up to the cursor, and the part that bash will
/// replace.
struct BashLine {
    words: Vec<OsString>,
    /// Length in bytes of the part of the last word that bash keeps: it starts a new word behind a
    /// colon.
    kept_len: usize,
    is_quoted: bool,
}

impl BashLine {
    fn parse(arguments: &[OsString]) -> Option<Self> {
        let [line, replaced] = arguments else { return None };
        let (line, replaced) = (line.to_str()?, replaced.to_str()?);
        // A NUL at the cursor distinguishes an empty last word from a missing one. A quote may be
        // open there.
        let closed =
            ["", "'", "\""].map(|quote| (quote, shlex::split(&format!("{line}\0{quote}"))));
        let (quote, words) = closed.into_iter().find_map(|(quote, words)| Some((quote, words?)))?;
        let mut words: Vec<String> = words;
        let last = words.last_mut()?;
        last.pop();
        let kept = last.strip_suffix(replaced).map_or(0, str::len);
        let words = words.into_iter().map(OsString::from).collect();
        Some(Self { words, kept_len: kept, is_quoted: !quote.is_empty() })
    }

    /// Returns the part of a candidate that bash inserts into the line, with escapes.
    fn insertion(&self, value: &str) -> String {
        let value = value.get(self.kept_len..).unwrap_or_default();
        let is_plain = |c: char| c.is_alphanumeric() || "_./:=,@%+~-".contains(c);
        let escape = |c: char| {
            let escape = !self.is_quoted && !is_plain(c);
            escape.then_some('\\').into_iter().chain([c])
        };
        value.chars().flat_map(escape).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(line: &str, replaced: &str, words: &[&str], value: &str, inserted: &str) {
        let typed = BashLine::parse(&[line.into(), replaced.into()]).unwrap();
        assert_eq!(typed.words, words, "{line}");
        assert_eq!(typed.insertion(value), inserted, "{line}");
    }

    #[test]
    fn bash_replaces_only_the_text_after_a_colon() {
        check("kvctl get ", "", &["kvctl", "get", ""], "a", "a");
        check("kvctl get /a", "/a", &["kvctl", "get", "/a"], "/a/b", "/a/b");
        check("kvctl get a:b", "b", &["kvctl", "get", "a:b"], "a:bc", "bc");
        check("kvctl get a:", "", &["kvctl", "get", "a:"], "a:b", "b");
        check("kvctl get 'a b", "a b", &["kvctl", "get", "a b"], "a b c", "a b c");
        check("kvctl get a\\ b", "a\\ b", &["kvctl", "get", "a b"], "a b c", "a\\ b\\ c");
        let endpoints = ["kvctl", "--endpoints", "pi:2379", "get", ""];
        check("kvctl --endpoints pi:2379 get ", "", &endpoints, "a", "a");
    }

    fn offered(words: &[&str]) -> Vec<String> {
        let words: Vec<OsString> = words.iter().map(OsString::from).collect();
        candidates(&words).into_iter().map(|(value, _)| value).collect()
    }

    #[test]
    fn commands_and_flags_are_completed_without_a_cluster() {
        assert_eq!(offered(&["kvctl", "endp"]), ["endpoint"]);
        assert_eq!(offered(&["kvctl", "member", "prom"]), ["promote"]);
        assert_eq!(offered(&["kvctl", "get", "--prefi"]), ["--prefix"]);
        assert!(offered(&["kvctl", "get", "--pre", "x", "--"]).contains(&"--keys-only".to_owned()));
        assert!(offered(&["kvctl", ""]).iter().all(|value| !value.starts_with('-')));
        assert!(offered(&["kvctl", "nonsense", ""]).len() < 100);
        assert_eq!(offered(&["kvctl", "get", "-w", "js"]), ["json"]);
    }

    #[test]
    fn candidates_depend_on_earlier_arguments() {
        let words = ["kvctl", "role", "--endpoints", "a:1,b:2", "grant-permission", "r"];
        let line = TypedArgs::read(&words.map(OsString::from));
        assert_eq!(line.arguments, 1);
        assert_eq!(line.globals.resolve().unwrap().endpoints, ["a:1", "b:2"]);
        let permission = ["kvctl", "role", "grant-permission", "r", "read"];
        assert_eq!(offered(&permission), ["read", "readwrite"]);
    }
}
