//! Parses command lines like cobra, on top of clap: `--flag=false`, and errors of one line. Splits
//! an interactive line (a txn request, a watch) into arguments, like etcdctl.

pub(crate) mod command_groups;
pub(crate) mod etcdctl;
pub(crate) mod extensions;
pub(crate) mod moment;
pub(crate) mod revisions;
pub(crate) mod stdin;

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, ArgAction, ArgMatches, Command, Parser};

use crate::failure::{Exit, Failure};
use crate::go;

/// Parses `args`, which include the program's name unless `T` has none.
pub(crate) fn parse<T: Parser>(args: &[OsString]) -> Result<T, clap::Error> {
    let command = extensions::for_help(T::command());
    let parsed = with_go_flags(command.clone()).try_get_matches_from(args);
    let matches = match parsed {
        // Help is printed from the plain command, without the optional values of switches.
        Err(error) if is_help(&error) => {
            command_groups::with_groups(command.clone()).try_get_matches_from(args)?
        }
        parsed => parsed?,
    };
    extensions::reject_extensions(&command, &matches)?;
    T::from_arg_matches(&matches)
}

/// Parses an incomplete command line as far as possible.
pub(crate) fn parse_partial(command: Command, args: &[OsString]) -> Option<ArgMatches> {
    with_go_flags(command).ignore_errors(true).try_get_matches_from(args).ok()
}

/// Makes the flags of a command and of its subcommands parse as in Go.
fn with_go_flags(command: Command) -> Command {
    command.mut_args(with_go_syntax).mut_subcommands(with_go_flags)
}

/// Lets a switch take a value: `--prefix` is `--prefix=true`. A flag that needs a value takes the
/// next word, even if that begins with a hyphen: `--limit -1`.
fn with_go_syntax(arg: Arg) -> Arg {
    if !matches!(arg.get_action(), ArgAction::SetTrue) {
        let needs_value = arg.get_long().is_some() && !arg.is_require_equals_set();
        return if needs_value { arg.allow_hyphen_values(true) } else { arg };
    }
    arg.action(ArgAction::Set)
        .num_args(0..=1)
        .require_equals(true)
        .default_value("false")
        .default_missing_value("true")
        .value_parser(base::text::parse_bool)
}

/// True if the error is a request for help or for the version.
pub(crate) fn is_help(error: &clap::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::DisplayHelp
            | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
            | ErrorKind::DisplayVersion
    )
}

/// Returns the error of a command line in one line, with clap's suggestion.
pub(crate) fn error_line(error: &clap::Error) -> String {
    let text = error.render().to_string();
    let mut lines = text.lines();
    let mut line = lines.next().unwrap_or_default().trim_start_matches("error: ").to_owned();
    if line.ends_with(':') {
        // The names of the missing arguments follow, one per line.
        let names: Vec<&str> =
            text.lines().skip(1).take_while(|line| line.starts_with("  ")).map(str::trim).collect();
        line = format!("{line} {}", names.join(", "));
    }
    if let Some(tip) = lines.find_map(|line| line.trim().strip_prefix("tip: ")) {
        line = format!("{line}; {tip}");
    }
    match error.get(ContextKind::InvalidSubcommand) {
        // etcdctl had these commands until 3.5.
        Some(ContextValue::String(name))
            if ["status", "restore"].contains(&&name[..]) && text.contains(" snapshot ") =>
        {
            format!("{line}; 'kvutl snapshot {name}' does that")
        }
        _ => line,
    }
}

/// Splits a line at white space. `'...'` is taken literally, `"..."` is a Go string literal; a
/// quote that is not closed is dropped. Quotes count only at the start of a word.
pub(crate) fn split_line(line: &[u8]) -> Result<Vec<OsString>, Failure> {
    let mut words = Vec::new();
    let mut rest = line;
    while let Some(first) = rest.first() {
        let length = match first {
            b'"' | b'\'' => quoted_length(rest),
            byte if is_space(*byte) => None,
            _ => Some(rest.iter().position(|b| is_space(*b)).unwrap_or(rest.len())),
        };
        let Some(length) = length else {
            rest = &rest[1..];
            continue;
        };
        let (word, tail) = rest.split_at(length);
        words.push(OsString::from_vec(unquoted(word)?));
        rest = tail;
    }
    Ok(words)
}

fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\n' | b'\r' | 0x0c)
}

/// Length of the quoted word at the start of `text`, both quotes included.
fn quoted_length(text: &[u8]) -> Option<usize> {
    let quote = text[0];
    let mut index = 1;
    loop {
        match text.get(index)? {
            byte if *byte == quote => return Some(index + 1),
            b'\\' if quote == b'"' => index += 2,
            _ => index += 1,
        }
    }
}

fn unquoted(word: &[u8]) -> Result<Vec<u8>, Failure> {
    match word[0] {
        b'\'' => Ok(word[1..word.len() - 1].to_vec()),
        b'"' => go::scan_quoted(word).map(|(value, _)| value).ok_or_else(|| {
            Failure::new(
                Exit::InvalidInput,
                format!("{} is not a Go string literal", String::from_utf8_lossy(word)),
            )
            .etcdctl("invalid syntax")
        }),
        _ => Ok(word.to_vec()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A command line with a global switch, and one that only a subcommand has.
    #[derive(Parser, Debug)]
    #[command(args_override_self = true)]
    struct Line {
        #[arg(short = 'x', long, global = true)]
        hex: bool,
        #[command(subcommand)]
        command: Sub,
    }

    #[derive(clap::Subcommand, Debug)]
    enum Sub {
        Get {
            #[arg(long)]
            prefix: bool,
            args: Vec<String>,
        },
        Put,
    }

    fn check(args: &[&str], hex: bool, prefix: bool, rest: &[&str]) {
        let words: Vec<OsString> = ["kvctl"].iter().chain(args).map(OsString::from).collect();
        let line = parse::<Line>(&words).unwrap();
        let Sub::Get { prefix: is_prefix, args: is_rest } = line.command else {
            panic!("{args:?}")
        };
        assert_eq!((line.hex, is_prefix), (hex, prefix), "{args:?}");
        assert_eq!(is_rest, rest, "{args:?}");
    }

    #[test]
    fn boolean_flags_accept_the_values_of_go() {
        check(&["get", "a"], false, false, &["a"]);
        check(&["get", "--prefix", "a"], false, true, &["a"]);
        check(&["get", "--prefix=true", "true"], false, true, &["true"]);
        check(&["get", "--prefix", "--prefix=F", "a"], false, false, &["a"]);
        check(&["-x=1", "get", "a", "--prefix=0"], true, false, &["a"]);
        check(&["get", "--hex", "--", "--prefix=true"], true, false, &["--prefix=true"]);
        for bad in ["--prefix=maybe", "--prefix=", "--nope=true"] {
            assert!(parse::<Line>(&["kvctl".into(), "get".into(), bad.into()]).is_err(), "{bad}");
        }
        assert!(parse::<Line>(&["kvctl".into(), "put".into(), "--prefix=false".into()]).is_err());
    }

    fn check_split(line: &str, expected: &[&str]) {
        assert_eq!(split_line(line.as_bytes()).unwrap(), expected, "{line}");
    }

    #[test]
    fn input_lines_are_split_as_in_etcdctl() {
        check_split("", &[]);
        check_split("  put  a\tb ", &["put", "a", "b"]);
        check_split(r#"put "a b" 'c "d" e'"#, &["put", "a b", "c \"d\" e"]);
        check_split(r#"put a "x\n\x41\"""#, &["put", "a", "x\nA\""]);
        check_split(r#"put a'b "c"d"#, &["put", "a'b", "c", "d"]);
        check_split(r#"get "open"#, &["get", "open"]);
        check_split("get 'it", &["get", "it"]);
        check_split(r#"put a """#, &["put", "a", ""]);
    }

    #[test]
    fn a_bad_escape_is_invalid_input() {
        assert_eq!(split_line(br#"put a "\q""#).unwrap_err().exit, Exit::InvalidInput);
    }
}
