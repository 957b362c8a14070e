//! The place where a value was given: a flag, a variable, or a key of the config file.

use std::fmt;

use super::options::OptionSpec;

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
