//! Takes settings from the config file, which has etcd's keys. [`client::config_file`] parses it.

use client::config_file::{self, Entry, Position, SyntaxError, Value};

use super::options::{self, Kind, OptionSpec};
use super::origin::Origin;
use super::settings::Settings;
use super::{Error, suggest};

/// Adds the values of the file to the settings, errors to the problems, and unknown keys to the
/// warnings.
pub fn apply(name: &str, text: &str, settings: &mut Settings) {
    let (entries, syntax_error) = config_file::read(text);
    settings.problems.extend(syntax_error.map(|error| to_error(name, &error)));
    for entry in entries {
        // A section that is unknown or misplaced is reported once, without its keys.
        if entry.section().is_some_and(|section| !is_section(section)) {
            continue;
        }
        let Position { line, column } = entry.at;
        let origin = Origin::File { path: name.into(), line, column, key: entry.path.clone() };
        let Some(option) = options::by_key(&entry.path) else {
            if !is_section(&entry.path) {
                let remedy = suggest_key(&entry.path);
                settings.warnings.push(format!("{origin}: there is no such key; {remedy}"));
            } else if let Value::Unusable(error) = &entry.value {
                settings.problems.push(to_error(name, error));
            } else if entry.value.text().is_some() {
                let (why, remedy) =
                    ("must hold keys, not a value", "write its keys below it, indented");
                settings.problems.push(Error::of_value(&origin, why, remedy));
            }
            continue;
        };
        if let Some(earlier) = entry.replaces {
            let why = format!("was also given in line {earlier}; the last value counts");
            settings.warnings.push(format!("{origin}: {why}"));
        }
        match value_of(name, &entry, option, &origin) {
            Ok(Some(text)) => settings.set(option, text, origin),
            Ok(None) => {}
            Err(error) => settings.problems.push(error),
        }
    }
}

fn is_section(path: &str) -> bool {
    let prefix = format!("{path}.");
    options::all().any(|option| option.key.starts_with(&prefix))
}

fn to_error(file: &str, SyntaxError { at, why, remedy }: &SyntaxError) -> Error {
    Error::new(format!("{file}:{}:{}", at.line, at.column), why, *remedy)
}

/// Returns the value as the text of a flag. `None` if it counts as not given.
fn value_of(
    file: &str,
    entry: &Entry,
    option: &OptionSpec,
    origin: &Origin,
) -> Result<Option<String>, Error> {
    let not_one_value = |what| {
        Error::of_value(origin, format!("must be one value, not {what}"), "write key: value")
    };
    match &entry.value {
        Value::Absent => Ok(option.needs_value.then(String::new)),
        Value::Section => Err(not_one_value("keys below it")),
        Value::List(_) if !option.takes_list() => Err(not_one_value("a list")),
        Value::Unusable(error) => Err(to_error(file, error)),
        _ if option.name == "config-file" => {
            let why = "a config file cannot refer to another one";
            Err(Error::of_value(origin, why, "remove the key"))
        }
        Value::Scalar { text, is_plain: true } if option.kind == Kind::Duration => {
            nanoseconds(text)
                .map(Some)
                .map_err(|why| Error::of_value(origin, why, "correct the value"))
        }
        value => Ok(value.text()),
    }
}

/// Adds the unit to a plain number, which means nanoseconds, as in etcd. Values under 1 ms are
/// refused, because the number was most likely meant in seconds or milliseconds.
fn nanoseconds(text: &str) -> Result<String, String> {
    match base::text::parse_integer::<u64>(text) {
        Err(_) | Ok(0) => Ok(text.into()),
        Ok(1..1_000_000) => Err(format!(
            "a plain number means nanoseconds, as in etcd, and {text} of them are under 1 ms: \
             write {text}ms, {text}s, {text}m or {text}h"
        )),
        Ok(number) => Ok(format!("{number}ns")),
    }
}

fn suggest_key(path: &str) -> String {
    // The most likely mistake is a flag's name in the wrong section, or in none.
    let last = path.rsplit('.').next().unwrap_or(path);
    let near = options::by_name(last).map(|option| option.key).or_else(|| {
        let sections = options::all().filter_map(|option| Some(option.key.rsplit_once('.')?.0));
        let known = options::all().map(|option| option.key).chain(sections);
        suggest::nearest(path, known).or_else(|| {
            let name = suggest::nearest(last, options::all().map(|option| option.name))?;
            options::by_name(name).map(|option| option.key)
        })
    });
    match near {
        Some(key) => format!("did you mean {key}?"),
        None => "the keys are the names of the options in kvd --help".into(),
    }
}

impl OptionSpec {
    fn takes_list(&self) -> bool {
        matches!(
            self.kind,
            Kind::List | Kind::Urls | Kind::ListenUrls | Kind::Cluster | Kind::Gates
        )
    }
}
