//! The command line, with the rules of Go's flags: `-x=v`, `--x=v`, `--x v`; a boolean is `--x` or
//! `--x=false`, never `--x false`; the last of several wins, except for `--feature-gates`.

use super::options::{self, Kind, OptionSpec};
use super::origin::Origin;
use super::settings::Settings;
use super::{Error, suggest};

pub enum CommandLine {
    Help,
    Version,
    /// Flags that could be parsed, and errors about the other arguments.
    Flags(Vec<Flag>, Vec<Error>),
}

pub struct Flag {
    option: &'static OptionSpec,
    pub value: String,
    /// Flag with the name that was typed, which may be an alias, and always with two dashes.
    typed: String,
}

impl Flag {
    pub fn is(&self, name: &str) -> bool {
        self.option.name == name
    }

    pub fn origin(&self) -> Origin {
        Origin::Flag(self.typed.clone())
    }

    pub fn apply(&self, settings: &mut Settings) {
        settings.set(self.option, self.value.clone(), self.origin());
    }
}

/// True if the next argument is the value of the flag with this name.
pub fn takes_value(name: &str) -> bool {
    options::by_name(name).is_some_and(|option| option.kind != Kind::Bool)
}

/// Shown in place of the value of a secret option.
pub const MASK: &str = "******";

/// Returns a command line with [`MASK`] in place of secrets.
pub fn without_secrets(args: impl Iterator<Item = String>) -> Vec<String> {
    let is_secret = |flag: &str| {
        let option =
            flag.strip_prefix('-').and_then(|it| options::by_name(it.trim_start_matches('-')));
        option.is_some_and(|option| option.secret)
    };
    let mut follows_secret = false;
    let mask = |arg: String| match (
        std::mem::replace(&mut follows_secret, is_secret(&arg)),
        arg.split_once('='),
    ) {
        (true, _) => MASK.to_owned(),
        (false, Some((flag, _))) if is_secret(flag) => format!("{flag}={MASK}"),
        _ => arg,
    };
    args.map(mask).collect()
}

/// Parses the arguments after the program's name.
pub fn parse(args: &[String]) -> CommandLine {
    let mut flags: Vec<Flag> = Vec::new();
    let mut problems = Vec::new();
    let mut args = args.iter().peekable();
    while let Some(arg) = args.next() {
        let Some(body) = arg.strip_prefix("--").or_else(|| arg.strip_prefix('-')) else {
            problems.push(positional(arg, flags.last()));
            continue;
        };
        let (name, value) = match body.split_once('=') {
            Some((name, value)) => (name, Some(value.to_string())),
            None => (body, None),
        };
        match name {
            "" if arg == "--" && args.peek().is_none() => break,
            "help" | "h" => return CommandLine::Help,
            "version" => return CommandLine::Version,
            _ => {}
        }
        let typed = format!("--{name}");
        let Some(option) = options::by_name(name) else {
            problems.push(unknown(&typed, name));
            // The next argument is probably its value, so it is skipped.
            if value.is_none() {
                args.next_if(|next| !next.starts_with('-'));
            }
            continue;
        };
        let value = match (value, option.kind) {
            (Some(value), _) => value,
            (None, Kind::Bool) => "true".into(),
            (None, _) => match args.next() {
                Some(value) => value.clone(),
                None => {
                    let remedy = format!("write {typed}=...");
                    problems.push(Error::new(&typed, "needs a value", remedy).usage());
                    continue;
                }
            },
        };
        // etcd switches the gates of all flags of this name.
        let is_earlier = |flag: &&mut Flag| option.name == "feature-gates" && flag.is(option.name);
        match flags.iter_mut().find(is_earlier) {
            Some(earlier) => earlier.value = format!("{},{value}", earlier.value),
            None => flags.push(Flag { option, value, typed }),
        }
    }
    CommandLine::Flags(flags, problems)
}

fn unknown(typed: &str, name: &str) -> Error {
    let remedy = match suggest::nearest(name, options::all().map(|option| option.name)) {
        Some(near) => format!("did you mean --{near}?"),
        None => "see kvd --help for all options".into(),
    };
    Error::new(typed, "there is no such option", remedy).usage()
}

const OWN_COMMANDS: [&str; 5] = ["init", "join", "restore", "recover", "config"];
/// Commands of kvctl that people try with kvd.
const CLIENT_COMMANDS: &str =
    "status doctor ui get put del watch ls history undo member backups snapshot kube";

fn positional(arg: &str, last: Option<&Flag>) -> Error {
    let remedy = match last {
        Some(flag) if flag.option.kind == Kind::Bool && matches!(arg, "true" | "false") => {
            format!("write {}={arg}", flag.typed)
        }
        _ => match arg {
            "gateway" | "grpc-proxy" => {
                "kvd has no proxy mode; configure clients with the URLs of all members".into()
            }
            "config" => "write it first: kvd config check, kvd config show".into(),
            _ if CLIENT_COMMANDS.split(' ').any(|command| command == arg) => {
                format!("did you mean kvctl {arg}?")
            }
            _ => match suggest::nearest(arg, OWN_COMMANDS)
                .filter(|near| *near != arg && last.is_none())
            {
                Some(near) => format!("did you mean kvd {near}?"),
                None => "options start with --, see kvd --help".into(),
            },
        },
    };
    Error::new(format!("\"{arg}\""), "kvd takes options only", remedy).usage()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_masked_in_each_spelling() {
        let line =
            "kvd --notify=a=b -notify a --discovery-password b --name notify --notify-after=1s";
        assert_eq!(
            without_secrets(line.split(' ').map(str::to_owned)).join(" "),
            "kvd --notify=****** -notify ****** --discovery-password ****** --name notify --notify-after=1s"
        );
    }
}
