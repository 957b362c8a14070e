//! The place where a value was given: a flag, a variable, or a key of the config file.

use std::fmt;

use super::options::{self, OptionSpec};

/// Place where a value was given. Errors begin with its text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The flag as it was typed, `--name`.
    Flag(String),
    Variable(String),
    File {
        path: String,
        line: usize,
        column: usize,
        key: String,
    },
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Origin::Flag(flag) => write!(f, "{flag}"),
            Origin::Variable(name) => write!(f, "{name}"),
            Origin::File { path, line, column, key } => write!(f, "{path}:{line}:{column}: {key}"),
        }
    }
}

impl Origin {
    /// Returns the option's name as it was written there.
    pub(super) fn spelling(&self) -> &str {
        match self {
            Origin::Flag(name) | Origin::Variable(name) => name,
            Origin::File { key, .. } => key,
        }
    }

    /// Replaces the flags in a message by keys, if the user writes settings in a file. The flags of a
    /// command in it stay.
    pub(super) fn respell(&self, text: String) -> String {
        let has_command = ["kvd ", "kvctl ", "kvutl "].iter().any(|program| text.contains(program));
        if has_command || !matches!(self, Origin::File { .. }) {
            return text;
        }
        let as_key = |word: &str| {
            let flag = word.strip_prefix("--")?;
            let end = flag.find(|c: char| c != '-' && !c.is_ascii_alphanumeric());
            let (name, rest) = flag.split_at(end.unwrap_or(flag.len()));
            let key = options::by_name(name)?.key;
            Some(rest.strip_prefix('=').map_or(format!("{key}{rest}"), |it| format!("{key}: {it}")))
        };
        text.split_inclusive(' ').map(|word| as_key(word).unwrap_or(word.to_owned())).collect()
    }

    /// True if the option was given under its old name, which begins with `experimental-`.
    pub(super) fn is_old_name(&self, option: &OptionSpec) -> bool {
        let spelling = self.spelling().to_ascii_lowercase().replace('_', "-");
        option.experimental && spelling.contains("experimental-")
    }

    pub(super) fn removal_remedy(&self) -> &'static str {
        match self {
            Origin::Flag(_) => "leave the flag out",
            Origin::Variable(_) => "unset the variable",
            Origin::File { .. } => "remove the key",
        }
    }
}
