//! Flags of a command that stand before its name: `kvutl --data-dir new snapshot restore FILE`.
//!
//! cobra, which parses the command lines of etcd's programs, finds the command first and its flags
//! afterwards. clap accepts a command's flags only behind its name, so this module moves them
//! there.

use std::ffi::{OsStr, OsString};

use clap::{Arg, ArgAction, Command};

/// Finds the subcommand that a word names.
pub type FindCommand = for<'a> fn(&'a Command, &str) -> Option<&'a Command>;

/// Returns the subcommand with this name, or the only one whose name begins with it.
#[must_use]
pub fn find_command<'a>(command: &'a Command, word: &str) -> Option<&'a Command> {
    let mut begin = command.get_subcommands().filter(|it| it.get_name().starts_with(word));
    command.find_subcommand(word).or_else(|| begin.next().filter(|_| begin.next().is_none()))
}

/// Moves a command's flags behind its name, and writes the name in full. Returns the arguments
/// unchanged if the result would not be a valid command line.
#[must_use]
pub fn flags_behind_command(
    program: &Command,
    args: Vec<OsString>,
    find: FindCommand,
) -> Vec<OsString> {
    let Some((name, words)) = args.split_first() else { return args };
    let search = Search { program, find };
    let begin = ReorderedArgs { ordered_args: vec![name.clone()], pending_flags: Vec::new() };
    search.from(program, words, begin).unwrap_or(args)
}

struct Search<'a> {
    program: &'a Command,
    find: FindCommand,
}

/// The arguments read so far.
#[derive(Clone)]
struct ReorderedArgs {
    /// The program's own flags, which are valid anywhere, and the names of commands.
    ordered_args: Vec<OsString>,
    /// Flags of the command, each with its value if that is the next word.
    pending_flags: Vec<(OsString, Option<OsString>)>,
}

impl Search<'_> {
    /// Reads the remaining words below `command`. `None` if a flag does not fit the command.
    fn from(
        &self,
        command: &Command,
        words: &[OsString],
        mut line: ReorderedArgs,
    ) -> Option<Vec<OsString>> {
        let is_group = command.get_subcommands().next().is_some();
        let Some((word, rest)) = words.split_first().filter(|_| is_group) else {
            return line.finish(words);
        };
        if let Some(takes_next) = flags(self.program, word).chain(flags(command, word)).next() {
            let (flag, rest) = words.split_at(words.len().min(if takes_next { 2 } else { 1 }));
            line.ordered_args.extend_from_slice(flag);
            return self.from(command, rest, line);
        }
        if is_flag(word) {
            // Commands differ in whether a flag of this name has a value. As in cobra, the next
            // word is the value unless that gives no valid command line.
            let known = flags_below(command, word);
            let with_value = rest.split_first().filter(|_| known.contains(&true));
            let with_value = with_value.and_then(|(value, rest)| {
                let mut line = line.clone();
                line.pending_flags.push((word.clone(), Some(value.clone())));
                self.from(command, rest, line)
            });
            return with_value.or_else(|| {
                line.pending_flags.push((word.clone(), None));
                known.contains(&false).then(|| self.from(command, rest, line)).flatten()
            });
        }
        match word.to_str().and_then(|word| (self.find)(command, word)) {
            Some(found) => {
                line.ordered_args.push(found.get_name().into());
                line.place_flags_of(found);
                self.from(found, rest, line)
            }
            None => line.finish(words),
        }
    }
}

impl ReorderedArgs {
    /// Puts the pending flags that this command has behind its name.
    fn place_flags_of(&mut self, command: &Command) {
        let is_own = |(flag, value): &mut (OsString, Option<OsString>)| {
            flags(command, flag).any(|takes_next| takes_next == value.is_some())
        };
        for (flag, value) in self.pending_flags.extract_if(.., is_own) {
            self.ordered_args.extend([flag].into_iter().chain(value));
        }
    }

    /// Returns the whole command line, or `None` if no command has a flag found before its name.
    fn finish(self, rest: &[OsString]) -> Option<Vec<OsString>> {
        self.pending_flags.is_empty().then(|| [&self.ordered_args, rest].concat())
    }
}

fn is_flag(word: &OsStr) -> bool {
    let word = word.as_encoded_bytes();
    word.len() > 1 && word[0] == b'-' && word != b"--"
}

/// For each flag of the command that matches the word, true if its value is the next word.
fn flags<'a>(command: &'a Command, word: &'a OsStr) -> impl Iterator<Item = bool> + 'a {
    command.get_arguments().filter_map(|arg| takes_next(arg, word))
}

/// Like `flags`, for the command and all its subcommands.
fn flags_below(command: &Command, word: &OsStr) -> Vec<bool> {
    let below = command.get_subcommands().flat_map(|below| flags_below(below, word));
    flags(command, word).chain(below).collect()
}

/// True if the flag's value is the next word. `None` if the word is not this flag.
fn takes_next(arg: &Arg, word: &OsStr) -> Option<bool> {
    let word = word.to_str()?;
    let name = word.split('=').next()?;
    let is_alone = if let Some(long) = name.strip_prefix("--") {
        (arg.get_long() == Some(long)).then_some(name == word)
    } else {
        let letters = name.strip_prefix('-')?;
        // The text behind the letter is the flag's value.
        letters.chars().next().filter(|first| arg.get_short() == Some(*first))?;
        Some(letters.chars().count() == 1 && name == word)
    };
    let has_value = matches!(arg.get_action(), ArgAction::Set | ArgAction::Append);
    is_alone.map(|is_alone| is_alone && has_value && !arg.is_require_equals_set())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn program() -> Command {
        let switch = |name: &'static str| Arg::new(name).long(name).action(ArgAction::SetTrue);
        let text = |name: &'static str| Arg::new(name).long(name);
        let get = Command::new("get").arg(text("rev")).arg(switch("prefix")).arg(Arg::new("key"));
        let mirror = Command::new("make-mirror").arg(text("prefix"));
        let restore = Command::new("restore").arg(text("data-dir").short('d'));
        Command::new("program")
            .arg(text("write-out").short('w').global(true))
            .subcommands([get, mirror])
            .subcommand(Command::new("snapshot").subcommand(restore.arg(Arg::new("file"))))
    }

    #[test]
    fn flags_are_accepted_before_and_after_the_command() {
        for (line, sorted) in [
            ("get k --rev 2", "get k --rev 2"),
            ("--rev 2 get k", "get --rev 2 k"),
            ("--prefix --rev=2 get k", "get --prefix --rev=2 k"),
            ("--rev 2 ge k --rev 3", "get --rev 2 k --rev 3"),
            ("--data-dir x snapshot restore f", "snapshot restore --data-dir x f"),
            ("snapshot -d x -w json restore f", "snapshot -w json restore -d x f"),
            ("-dx snap restore f", "snapshot restore -dx f"),
            ("--write-out json get k", "--write-out json get k"),
            // `--prefix` is a switch of `get`, and has a value in `make-mirror`.
            ("--prefix get k", "get --prefix k"),
            ("--prefix a make-mirror b", "make-mirror --prefix a b"),
            ("--prefix get make-mirror b", "make-mirror --prefix get b"),
        ] {
            check(line, sorted);
        }
    }

    #[test]
    fn unparsable_command_lines_are_unchanged() {
        for line in [
            "--rve 2 get k",
            "--rev 2",
            "--rev",
            "--data-dir x get k",
            "-- get --rev 2",
            "- get",
            "",
        ] {
            check(line, line);
        }
    }

    fn check(line: &str, expected: &str) {
        let args = format!("program {line}").split_whitespace().map(OsString::from).collect();
        let sorted = flags_behind_command(&program(), args, find_command);
        let sorted: Vec<&str> = sorted[1..].iter().map(|word| word.to_str().unwrap()).collect();
        assert_eq!(sorted.join(" "), expected, "{line}");
    }
}
