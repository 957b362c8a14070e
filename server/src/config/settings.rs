//! Given values, still as text, each with its origin.

use std::collections::BTreeMap;
use std::time::Duration;

use base::text::{parse_integer, parse_size};

use super::options::{self, Kind, OptionSpec, State};
use super::origin::Origin;
use super::{Error, EtcdDirectories, InitialMember, gates, value};
use crate::limits;

/// A request of this size, with the entries before it, fits into a message to a peer.
pub(super) const REQUEST_BYTES_MAX: i64 = limits::PEER_MESSAGE_BYTES_MAX as i64 / 2;
const PROGRESS_NOTIFY_MIN: Duration = Duration::from_millis(100);

#[derive(Clone, Debug)]
pub struct GivenValue {
    pub text: String,
    pub origin: Origin,
}

impl GivenValue {
    fn is_default(&self, option: &OptionSpec) -> bool {
        self.text.is_empty() || is_equivalent(option.kind, &self.text, option.default)
    }
}

/// Given values by option name. Later sources replace earlier ones.
#[derive(Clone, Default)]
pub struct Settings {
    given: BTreeMap<&'static str, GivenValue>,
    /// Errors in the sources themselves, in the order in which they were found.
    pub problems: Vec<Error>,
    pub warnings: Vec<String>,
    pub notes: Vec<String>,
    pub(super) etcd_directories: Option<EtcdDirectories>,
}

impl Settings {
    /// Creates settings without values that already have these problems.
    pub fn with_problems(problems: Vec<Error>) -> Settings {
        Settings { problems, ..Settings::default() }
    }

    pub fn set(&mut self, option: &'static OptionSpec, text: String, origin: Origin) {
        if let (Some(GivenValue { origin: Origin::Variable(variable), .. }), Origin::Flag(flag)) =
            (self.given.get(option.name), &origin)
        {
            self.warnings.push(format!("{flag} overrides the variable {variable}"));
        }
        if let Some(before) = self.given.get(option.name)
            && let Some((old, new)) = conflicting_names(option, &before.origin, &origin)
        {
            let why = format!("is the old name of {}, which is given as well", new.spelling());
            let remedy = format!("keep {} only", new.spelling());
            self.problems.push(Error::new(old.to_string(), why, remedy));
        }
        // As in etcd, an empty list of URLs means the default.
        let has_default_urls =
            matches!(option.kind, Kind::Urls | Kind::ListenUrls) && !option.default.is_empty();
        if text.is_empty() && has_default_urls {
            return self.remove_given(option.name);
        }
        let text = match (option.name, text.as_str()) {
            // etcd accepts these for the default. A template with an unset variable gives the empty ones.
            ("log-level" | "log-format" | "metrics", "") => option.default.into(),
            _ => normalize_choice(option.kind, text),
        };
        let text = replacement(option, &text).map_or(text.clone(), |used| {
            self.warnings.push(format!("{origin}: {text} is out of range, and {used} is used"));
            used
        });
        self.given.insert(option.name, GivenValue { text, origin });
    }

    pub fn given(&self, name: &str) -> Option<&GivenValue> {
        debug_assert!(options::by_name(name).is_some(), "{name} is not in the table");
        self.given.get(name)
    }

    /// All given values, each with the name of its option.
    pub fn all_given(&self) -> impl Iterator<Item = (&'static str, &GivenValue)> {
        self.given.iter().map(|(name, given)| (*name, given))
    }

    /// Returns the given values of the options whose names begin with `prefix`.
    pub fn given_with_prefix(&self, prefix: &str) -> BTreeMap<String, String> {
        let matching = self.all_given().filter(|(name, _)| name.starts_with(prefix));
        matching.map(|(name, given)| (name.to_owned(), given.text.clone())).collect()
    }

    /// Removes a given value, so that the default applies.
    pub fn remove_given(&mut self, name: &str) {
        self.given.remove(name);
    }

    /// Returns the given text, or else the default.
    pub fn text(&self, name: &str) -> &str {
        match self.given(name) {
            Some(given) => &given.text,
            None => options::by_name(name).expect("the table of options has this name").default,
        }
    }

    /// Parses an option's value; an error names where it was given.
    pub fn parse<T>(
        &self,
        name: &str,
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> Result<T, Error> {
        parse(self.text(name)).map_err(|why| self.error(name, why, format!("correct --{name}")))
    }

    /// Parses an option's value if it differs from the default.
    pub fn parse_changed<T>(
        &self,
        name: &str,
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> Result<Option<T>, Error> {
        let option = options::by_name(name).expect("the table of options has this name");
        let is_changed = self.given(name).is_some_and(|given| !given.is_default(option));
        is_changed.then(|| self.parse(name, parse)).transpose()
    }

    /// An error about an option's value, or about its default if none was given.
    pub fn error(&self, name: &str, why: impl Into<String>, remedy: impl Into<String>) -> Error {
        match self.given(name) {
            Some(given) => Error::of_value(&given.origin, why, remedy),
            None => Error::new(format!("--{name}"), why, remedy),
        }
    }

    /// Returns an error if a gate is set both by `--feature-gates` and by the option that it
    /// replaced, as in etcd.
    fn duplicate_gate_error(&self) -> Option<Error> {
        let switched = self.text("feature-gates");
        gates::FORMER_OPTIONS.iter().find_map(|(name, gate)| {
            let given = self.given(name).filter(|_| gates::sets_gate(switched, gate))?;
            let why = format!("is the old name of the gate {gate}, which --feature-gates switches");
            Some(Error::new(given.origin.to_string(), why, given.origin.removal_remedy()))
        })
    }

    /// Checks every value for its kind, refuses what is not supported, notes what has no effect.
    pub fn check(&mut self) -> Result<(), Error> {
        for (name, given) in &self.given {
            let option = options::by_name(name).expect("the names were taken from the table");
            if !matches!(option.state, State::Accepted(_)) {
                check_value(option.kind, &given.text)
                    .map_err(|why| Error::of_value(&given.origin, why, "see kvd --help"))?;
            }
            if option.needs_value && given.text.trim().is_empty() {
                return Err(Error::of_value(
                    &given.origin,
                    "is empty",
                    "give it a value, or leave it out",
                ));
            }
            if given.is_default(option) {
                continue;
            }
            match option.state {
                State::Used => {}
                State::Accepted(why) => {
                    self.notes.push(format!("{} has no effect: {why}", given.origin));
                }
                State::Refused(what) => return Err(refused(option, &given.origin, what)),
            }
        }
        if let Some(error) = self.duplicate_gate_error() {
            return Err(error);
        }
        self.notes.extend(self.parse("feature-gates", gates::parse)?);
        Ok(())
    }
}

/// Returns the value that is used for one that etcd starts with, and that is beyond the limits of the option.
fn replacement(option: &OptionSpec, text: &str) -> Option<String> {
    // etcd refuses a negative number where the least is 1.
    let nearest = |number: i128, min: i64, max: i64| {
        Some(number.clamp(min.into(), max.into()))
            .filter(|it| *it != number && (number >= 0 || min != 1))
    };
    let limit = match (option.name, option.kind) {
        ("bcrypt-cost", Kind::Integer(min, max)) => {
            return nearest(parse_integer(text).ok()?, min, max).map(|_| option.default.to_owned());
        }
        ("max-request-bytes", _) => nearest(parse_size(text).ok()?, 1, REQUEST_BYTES_MAX),
        ("watch-progress-notify-interval", _) if value::duration(text).is_ok() => {
            let is_short =
                value::duration(text).is_ok_and(|it| !it.is_zero() && it < PROGRESS_NOTIFY_MIN);
            return is_short.then(|| format!("{PROGRESS_NOTIFY_MIN:?}"));
        }
        _ if !option.takes_nearest => None,
        (_, Kind::Integer(min, max)) => nearest(parse_integer(text).ok()?, min, max),
        _ => value::duration(text.trim().strip_prefix('-')?).ok().map(|_| 0),
    };
    limit.map(|limit| limit.to_string())
}

fn refused(option: &OptionSpec, origin: &Origin, what: &str) -> Error {
    let remedy = if option.remedy.is_empty() { origin.removal_remedy() } else { option.remedy };
    // The command line is well-formed, so this does not count as a usage error, as in etcd.
    Error::new(origin.to_string(), format!("{what} is not supported"), remedy)
}

/// Returns the old and the new name if one source gives the option under both. As in etcd this is
/// an error, because it is unclear which value should win.
fn conflicting_names<'a>(
    option: &OptionSpec,
    one: &'a Origin,
    other: &'a Origin,
) -> Option<(&'a Origin, &'a Origin)> {
    if std::mem::discriminant(one) != std::mem::discriminant(other) {
        return None;
    }
    match (one.is_old_name(option), other.is_old_name(option)) {
        (true, false) => Some((one, other)),
        (false, true) => Some((other, one)),
        _ => None,
    }
}

pub(super) fn bytes(s: &Settings, name: &str, min: i64, max: i64) -> Result<u64, Error> {
    s.parse(name, |text| match value::bytes(text)? {
        number if number < min => Err(format!("must be at least {min} bytes, not {text}")),
        number if number > max => Err(format!("must be at most {max} bytes, not {text}")),
        number => Ok(number as u64),
    })
}

pub fn words(s: &Settings, name: &str) -> Vec<String> {
    value::list(s.text(name)).map(str::to_owned).collect()
}

/// Checks that an option of this kind can have this value.
pub fn check_value(kind: Kind, text: &str) -> Result<(), String> {
    match kind {
        Kind::Text | Kind::List => Ok(()),
        Kind::Bool => value::boolean(text).map(drop),
        Kind::Integer(min, max) => value::integer(text, min, max).map(drop),
        Kind::Duration => value::duration(text).map(drop),
        Kind::Milliseconds => value::milliseconds(text).map(drop),
        Kind::Bytes => value::bytes(text).map(drop),
        Kind::Urls => value::urls(text).map(drop),
        Kind::ListenUrls => value::listen_urls(text).map(drop),
        Kind::Cluster => InitialMember::parse_list(text).map(drop),
        Kind::Gates => gates::parse(text).map(drop),
        Kind::Choice(words) => match words.contains(&text) {
            true => Ok(()),
            false => {
                let words: Vec<&str> = words.iter().copied().filter(|w| !w.is_empty()).collect();
                Err(format!("must be one of {}, not \"{text}\"", words.join(", ")))
            }
        },
    }
}

/// Returns a choice in the spelling of the table. Upper and lower case do not matter, because etcd
/// accepts `INFO`, too.
pub fn normalize_choice(kind: Kind, text: String) -> String {
    let Kind::Choice(words) = kind else { return text };
    let known = words.iter().find(|word| word.eq_ignore_ascii_case(text.trim()));
    known.map_or(text, |word| (*word).to_owned())
}

/// True if two values of this kind mean the same.
pub fn is_equivalent(kind: Kind, one: &str, other: &str) -> bool {
    match kind {
        Kind::Bool => value::boolean(one) == value::boolean(other),
        Kind::Integer(min, max) => value::integer(one, min, max) == value::integer(other, min, max),
        Kind::Duration => value::duration(one) == value::duration(other),
        Kind::Bytes => value::bytes(one) == value::bytes(other),
        _ => one.trim() == other.trim(),
    }
}
