//! Parses command lines like etcdctl 3.7 if kvctl is called through a link named `etcdctl`: scripts
//! get the same bytes.
//!
//! `command_table` has etcdctl's commands and flags. A command line is parsed like cobra and pflag
//! do, with their error messages, and is passed on in an unambiguous form. First the command is
//! found: it is named by the first words that are neither flags nor values of flags. Then its flags
//! are parsed. Both steps use the same flags, except that `--help` is unknown in the first.
//!
//! The output on stdout is the same under both names. [`Failure`](crate::failure::Failure) contains
//! etcdctl's error messages beside kvctl's, and [`log_as_etcdctl`](crate::print::log_as_etcdctl)
//! prints the lines of its logger. Help pages and the scripts of `completion` are kvctl's own.
//! gRPC's log under `--debug` and panics are not emulated.

mod command_table;

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt, OsStringExt};

use crate::go;
use command_table::{Command, ETCDCTL, Flag, FlagType, HELP};

/// A parsed command line.
#[derive(Debug)]
pub(crate) enum ParsedLine {
    /// A command, with every flag written as `--name=value`.
    Run(Vec<OsString>),
    /// The command whose help page is to be printed.
    Help(CommandNames),
}

/// Parses a command line, which includes the program's name.
pub(crate) fn parse_line(args: &[OsString]) -> Result<ParsedLine, UsageError> {
    let words = args.get(1..).unwrap_or_default();
    let (path, parsed) = parse_command(words)?;
    let words = path.iter().map(|command| OsString::from(command.name));
    match (parsed, path[path.len() - 1].name) {
        (ParsedCommand::Help, _) => Ok(ParsedLine::Help(names(&path))),
        (ParsedCommand::Run(rest), "help") => help(&rest),
        // `version` ignores its arguments.
        (ParsedCommand::Run(_), "version") => Ok(ParsedLine::Run(words.collect())),
        (ParsedCommand::Run(rest), _) => Ok(ParsedLine::Run(words.chain(rest).collect())),
    }
}

/// Returns etcdctl's error for the arguments of a command that is entered interactively, `None` if
/// they are valid.
pub(crate) fn argument_error(command: &str, words: &[OsString]) -> Option<String> {
    let words: Vec<OsString> =
        std::iter::once(command.into()).chain(words.iter().cloned()).collect();
    let usage_error = parse_command(&words).err()?;
    Some(usage_error.error.trim_start_matches("Error: ").to_owned())
}

/// `etcdctl help [command]`, given as `-- command`.
fn help(topic: &[OsString]) -> Result<ParsedLine, UsageError> {
    let topic: Vec<OsString> = topic.iter().filter(|word| *word != "--").cloned().collect();
    match find_command(&topic) {
        Ok((path, _)) => Ok(ParsedLine::Help(names(&path))),
        Err(_) => {
            let words: Vec<String> =
                topic.iter().map(|word| format!("`{}`", word.to_string_lossy())).collect();
            let error = format!("Unknown help topic [{}]", words.join(" "));
            let usage = Some(CommandNames::new());
            Err(UsageError { error, usage, line_after: false, exit: 0 })
        }
    }
}

/// A parsed command line, without the names of its command.
#[derive(Debug)]
enum ParsedCommand {
    Help,
    /// Flags as `--name=value`, then the arguments.
    Run(Vec<OsString>),
}

/// An invalid command line, with all that is printed about it on stderr.
#[derive(Debug)]
pub(crate) struct UsageError {
    pub(crate) error: String,
    /// The command whose usage is printed behind the error.
    pub(crate) usage: Option<CommandNames>,
    /// True if an empty line follows at the end.
    pub(crate) line_after: bool,
    pub(crate) exit: u8,
}

/// A command preceded by those above it, from the program on.
type Path = [&'static Command];

/// Names of a command and of those above it, without the program.
pub(crate) type CommandNames = Vec<&'static str>;

fn names(path: &Path) -> CommandNames {
    path.iter().skip(1).map(|command| command.name).collect()
}

/// Parses a command line. Returns the command, and its flags and arguments.
fn parse_command(words: &[OsString]) -> Result<(Vec<&'static Command>, ParsedCommand), UsageError> {
    let (path, words) = find_command(words)?;
    let parsed = read_words(&path, &words).map_err(|error| UsageError {
        error: format!("Error: {error}"),
        usage: Some(names(&path)),
        line_after: true,
        exit: 1,
    })?;
    Ok((path, parsed))
}

/// Finds the command that the words name. Returns it, and the words without its names.
fn find_command(words: &[OsString]) -> Result<(Vec<&'static Command>, Vec<OsString>), UsageError> {
    let mut path = vec![&ETCDCTL];
    let mut words = words.to_vec();
    while let Some(at) = first_argument(&path, &words) {
        let found = next(path[path.len() - 1], &words[at]);
        match found {
            Some(command) => path.push(command),
            None if path.len() == 1 => return Err(unknown_command(&words[at])),
            None => break,
        }
        words.remove(at);
    }
    Ok((path, words))
}

/// Returns the position of the first word that is neither a flag nor a flag's value.
fn first_argument(path: &Path, words: &[OsString]) -> Option<usize> {
    let mut at = 0;
    while let Some(word) = words.get(at) {
        let word = word.as_bytes();
        let flag = match word {
            b"--" => return None,
            [b'-', b'-', name @ ..] if !name.contains(&b'=') => Some(long(path, name)),
            [b'-', short] if *short != b'=' => Some(by_letter(path, *short)),
            [b'-', ..] | [] => None,
            _ => return Some(at),
        };
        // An unknown flag is assumed to have a value.
        let takes_next =
            flag.is_some_and(|flag| flag.is_none_or(|flag| flag.kind != FlagType::Switch));
        at += if takes_next { 2 } else { 1 };
    }
    None
}

/// Flags of the command, and those that all commands above it share.
fn flags(path: &Path) -> impl Iterator<Item = &'static Flag> {
    let own = path.last().map_or(&[][..], |command| command.flags);
    own.iter().chain(path.iter().flat_map(|command| command.shared))
}

fn long(path: &Path, name: &[u8]) -> Option<&'static Flag> {
    flags(path).find(|flag| flag.name.as_bytes() == name)
}

fn by_letter(path: &Path, letter: u8) -> Option<&'static Flag> {
    flags(path).find(|flag| flag.short == Some(char::from(letter)))
}

/// Returns the subcommand with this name, or the only one whose name begins with it.
fn next(command: &Command, word: &OsStr) -> Option<&'static Command> {
    let begins = |command: &&Command| command.name.as_bytes().starts_with(word.as_bytes());
    let mut candidates = command.commands.iter().filter(begins);
    let exact = command.commands.iter().find(|command| command.name == word);
    exact.or_else(|| candidates.next().filter(|_| candidates.next().is_none()))
}

/// Maximum edit distance between a name and the command that is suggested instead.
const TYPOS_MAX: usize = 2;

fn unknown_command(word: &OsStr) -> UsageError {
    let mut error = format!("unknown command {} for \"etcdctl\"", go::quote(word.as_bytes()));
    let typed = word.to_string_lossy().to_lowercase();
    let is_near =
        |name: &&str| strsim::levenshtein(&typed, name) <= TYPOS_MAX || name.starts_with(&typed);
    let names = ETCDCTL.commands.iter().map(|command| command.name).filter(|name| *name != "help");
    let near: Vec<String> = names.filter(is_near).map(|name| format!("\t{name}\n")).collect();
    if !near.is_empty() {
        error += &format!("\n\nDid you mean this?\n{}", near.concat());
    }
    UsageError {
        error: format!("Error: {error}\nRun 'etcdctl --help' for usage."),
        usage: None,
        line_after: false,
        exit: 1,
    }
}

/// Reads the flags and arguments of a command.
fn read_words(path: &Path, words: &[OsString]) -> Result<ParsedCommand, String> {
    let mut reader = FlagParser { path, words: words.iter(), set: Vec::new(), help: false };
    let (mut arguments, mut after_dashes) = (Vec::new(), Vec::new());
    while let Some(word) = reader.words.next() {
        match word.as_bytes() {
            b"--" => after_dashes.extend(reader.words.by_ref().cloned()),
            [b'-', b'-', flag @ ..] => reader.long(flag)?,
            [b'-', letters @ ..] if !letters.is_empty() => reader.letters(letters)?,
            _ => arguments.push(word.clone()),
        }
    }
    let command = path[path.len() - 1];
    if reader.help || !command.commands.is_empty() {
        return Ok(ParsedCommand::Help);
    }
    let mut line = reader.set;
    // Only `watch` has to distinguish the arguments before and behind the dashes.
    if command.name == "watch" {
        line.append(&mut arguments);
    }
    arguments.append(&mut after_dashes);
    if command.name == "completion" {
        check_shell(&arguments)?;
    }
    if !arguments.is_empty() {
        line.push("--".into());
    }
    line.append(&mut arguments);
    Ok(ParsedCommand::Run(line))
}

const SHELLS: [&str; 4] = ["bash", "zsh", "fish", "powershell"];

fn check_shell(arguments: &[OsString]) -> Result<(), String> {
    match arguments {
        [shell] if SHELLS.iter().any(|known| shell == known) => Ok(()),
        [shell] => {
            let shell = go::quote(shell.as_bytes());
            Err(format!("invalid argument {shell} for \"etcdctl completion\""))
        }
        several => Err(format!("accepts 1 arg(s), received {}", several.len())),
    }
}

/// State of the flag parser.
struct FlagParser<'a> {
    path: &'a Path,
    words: std::slice::Iter<'a, OsString>,
    set: Vec<OsString>,
    help: bool,
}

impl FlagParser<'_> {
    /// Parses `name`, `name=value`, or `name` with the next word as its value.
    fn long(&mut self, word: &[u8]) -> Result<(), String> {
        let shown = String::from_utf8_lossy(word);
        if matches!(word.first(), None | Some(b'-' | b'=')) {
            return Err(format!("bad flag syntax: --{shown}"));
        }
        let equals = word.iter().position(|byte| *byte == b'=');
        let name = &word[..equals.unwrap_or(word.len())];
        let known = long(self.path, name).or((name == HELP.name.as_bytes()).then_some(&HELP));
        let flag =
            known.ok_or_else(|| format!("unknown flag: --{}", String::from_utf8_lossy(name)))?;
        let value = match equals {
            Some(at) => word[at + 1..].to_vec(),
            None if flag.kind == FlagType::Switch => b"true".to_vec(),
            None => match self.words.next() {
                Some(next) => next.as_bytes().to_vec(),
                None => return Err(format!("flag needs an argument: --{shown}")),
            },
        };
        self.set(flag, value)
    }

    /// Parses letters behind one dash: switches, and at the end a flag with its value.
    fn letters(&mut self, word: &[u8]) -> Result<(), String> {
        let mut letters = word;
        while let [letter, rest @ ..] = letters {
            let shown = String::from_utf8_lossy(letters);
            let known = by_letter(self.path, *letter).or((*letter == b'h').then_some(&HELP));
            let letter = char::from(*letter);
            let flag =
                known.ok_or_else(|| format!("unknown shorthand flag: '{letter}' in -{shown}"))?;
            let value = match rest {
                [b'=', value @ ..] if !value.is_empty() => value,
                _ if flag.kind == FlagType::Switch => {
                    self.set(flag, b"true".to_vec())?;
                    letters = rest;
                    continue;
                }
                [] => match self.words.next() {
                    Some(next) => next.as_bytes(),
                    None => {
                        return Err(format!("flag needs an argument: '{letter}' in -{shown}"));
                    }
                },
                value => value,
            };
            return self.set(flag, value.to_vec());
        }
        Ok(())
    }

    fn set(&mut self, flag: &'static Flag, value: Vec<u8>) -> Result<(), String> {
        let text = String::from_utf8_lossy(&value);
        if let Some(why) = value_error(flag.kind, &text) {
            let name = match flag.short {
                Some(short) => format!("-{short}, --{}", flag.name),
                None => format!("--{}", flag.name),
            };
            return Err(format!(
                "invalid argument {} for \"{name}\" flag: {why}",
                go::quote(&value)
            ));
        }
        if flag.name == HELP.name {
            self.help = go::parse_bool(&text) == Ok(true);
        } else {
            let written = [b"--", flag.name.as_bytes(), b"=", value.as_slice()].concat();
            self.set.push(OsString::from_vec(written));
        }
        Ok(())
    }
}

/// Returns the error of Go's library for an invalid value, `None` for a valid one.
fn value_error(kind: FlagType, text: &str) -> Option<String> {
    let no_syntax = || format!("parsing {}: invalid syntax", go::quote(text.as_bytes()));
    match kind {
        FlagType::Text => None,
        FlagType::Switch => {
            go::parse_bool(text).is_err().then(|| format!("strconv.ParseBool: {}", no_syntax()))
        }
        FlagType::Integer => {
            go::parse_int(text, 0).err().map(|why| format!("strconv.ParseInt: {why}"))
        }
        FlagType::Unsigned if text.starts_with(['-', '+']) => {
            Some(format!("strconv.ParseUint: {}", no_syntax()))
        }
        FlagType::Unsigned => {
            go::parse_int(text, 0).err().map(|why| format!("strconv.ParseUint: {why}"))
        }
        FlagType::Duration => go::duration_error(text),
    }
}

#[cfg(test)]
mod tests;
