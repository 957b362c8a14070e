//! Error about a setting. It names the place, the reason and the remedy on one line.

use std::fmt;

use super::origin::Origin;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    pub subject: String,
    pub reason: String,
    pub remedy: String,
    /// True if the command line itself is wrong, for which etcd exits with 2.
    usage: bool,
    /// The whole text, with options as flags however the user writes them.
    pub with_flags: String,
}

impl Error {
    pub fn new(
        what: impl Into<String>,
        why: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Error {
        let (subject, reason, remedy) = (what.into(), why.into(), remedy.into());
        let with_flags = format!("{subject}: {reason}; {remedy}");
        Error { subject, reason, remedy, usage: false, with_flags }
    }

    /// Parses an error text of another module, of the form `what: why; remedy`.
    pub fn parse(text: &str) -> Error {
        let (what, rest) = text.split_once(": ").unwrap_or(("the configuration", text));
        let (why, remedy) = rest.split_once("; ").unwrap_or((rest, "correct it"));
        Error::new(what, why, remedy)
    }

    /// Turns this error into one about the command line itself.
    pub fn usage(mut self) -> Error {
        self.usage = true;
        self
    }

    /// Creates an error about a value. It counts as a wrong command line only if the value came
    /// from a flag.
    pub fn of_value(origin: &Origin, why: impl Into<String>, remedy: impl Into<String>) -> Error {
        let error = Error::new(origin.to_string(), why, remedy);
        let (reason, remedy) = (origin.respell(error.reason), origin.respell(error.remedy));
        Error { reason, remedy, usage: matches!(origin, Origin::Flag(_)), ..error }
    }

    /// True if the error is about this place, in the form in which errors print it.
    pub fn is_about(&self, place: &str) -> bool {
        self.subject == place
    }

    /// Returns 2 for a wrong command line, and 1 for settings that do not work.
    pub fn exit_code(&self) -> u8 {
        if self.usage { 2 } else { 1 }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}; {}", self.subject, self.reason, self.remedy)
    }
}

impl std::error::Error for Error {}
