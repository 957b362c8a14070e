//! `kvd config show`: prints every option with its value and origin.

use std::fmt::Write as _;

use base::text;
use serde_json::json;

use super::check::examine;
use super::{Output, Report};
use crate::config::flags::MASK;
use crate::config::options::{self, GROUPS, Kind, OptionSpec, State};
use crate::config::origin::Origin;
use crate::config::settings::{Settings, is_equivalent};
use crate::config::{Config, build, memory, value};

/// Maximum width of the value column. A longer value only moves the origin in its own row.
const VALUE_WIDTH: usize = 48;

/// One option with its current value.
struct OptionRow<'a> {
    option: &'static OptionSpec,
    /// Masked if it is a secret.
    value: String,
    /// None: the default.
    origin: Option<&'a Origin>,
    /// True for a default that has another effect if it is given. A config file has it as a comment.
    is_implicit: bool,
}

pub(super) fn report(settings: &Settings, output: Output, given_only: bool) -> Report {
    let mut rows: Vec<OptionRow<'_>> = options::all()
        .filter_map(|option| row(settings, option))
        .filter(|row| !given_only || row.origin.is_some())
        .collect();
    // The settings may still be invalid. The problems that a start would report are printed to
    // stderr.
    let findings = examine(settings).1;
    let mut stderr = String::new();
    for problem in &findings.problems {
        let _ = writeln!(stderr, "problem: {problem}");
    }
    let stdout = match output {
        Output::Text => table(&rows),
        Output::Json => as_json(&rows),
        Output::Yaml => {
            for row in rows.iter_mut().filter(|row| row.origin.is_none() && is_written(row)) {
                row.is_implicit = has_effect(settings, row.option, &row.value);
            }
            as_yaml(&rows, true)
        }
    };
    Report { stdout, stderr, code: u8::from(!findings.problems.is_empty()) }
}

/// Returns a config file with the given settings, secrets included.
pub fn config_file(settings: &Settings) -> String {
    let rows = options::all().filter_map(|option| {
        let given = settings.given(option.name)?;
        let value = given.text.trim().to_owned();
        Some(OptionRow { option, value, origin: Some(&given.origin), is_implicit: false })
    });
    as_yaml(&rows.collect::<Vec<_>>(), false)
}

/// Returns the row of an option; None for an option without effect that was not given.
fn row<'a>(settings: &'a Settings, option: &'static OptionSpec) -> Option<OptionRow<'a>> {
    let given = settings.given(option.name);
    if given.is_none() && !matches!(option.state, State::Used) {
        return None;
    }
    let value = match given {
        Some(given) if option.is_secret(&given.text) && !given.text.is_empty() => MASK.into(),
        Some(given) => given.text.trim().to_owned(),
        None => default(settings, option),
    };
    Some(OptionRow { option, value, origin: given.map(|given| &given.origin), is_implicit: false })
}

/// True if the configuration changes, or is refused, when a config file gives this value.
fn has_effect(settings: &Settings, option: &'static OptionSpec, value: &str) -> bool {
    let mut with_value = settings.clone();
    let origin = Origin::File { path: String::new(), line: 0, column: 0, key: option.key.into() };
    with_value.set(option, value.to_owned(), origin);
    let [before, after] = [settings.clone(), with_value].map(|settings| {
        let config = build::build(settings).ok()?;
        let (warnings, notes, initial_cluster_origin) = Default::default();
        Some(format!("{:?}", Config { warnings, notes, initial_cluster_origin, ..config }))
    });
    before != after
}

/// Returns the default of an option. Some defaults depend on other options.
fn default(settings: &Settings, option: &OptionSpec) -> String {
    if let Some(part) = memory::OPTIONS.iter().find(|it| it.name == option.name) {
        return format!("{}MiB", part.default_for(memory::available_bytes()) >> 20);
    }
    let name = settings.text("name");
    match option.name {
        "initial-cluster" => {
            let urls = value::list(settings.text("initial-advertise-peer-urls"));
            urls.map(|url| format!("{name}={url}")).collect::<Vec<_>>().join(",")
        }
        "advertise-client-urls" if build::advertises_listen_urls(settings) => {
            settings.text("listen-client-urls").to_owned()
        }
        _ => option.default.replace("${name}", name),
    }
}

impl OptionRow<'_> {
    fn origin(&self) -> String {
        match self.origin {
            None => "default".into(),
            Some(Origin::Flag(flag)) => format!("flag {flag}"),
            Some(Origin::Variable(name)) => format!("environment {name}"),
            Some(Origin::File { path, line, .. }) => format!("file {path}:{line}"),
        }
    }

    /// Returns the reason why the value has no effect, if so.
    fn remark(&self) -> Option<String> {
        // A value that equals the default needs no remark: kvd behaves that way in any case.
        if is_equivalent(self.option.kind, &self.value, self.option.default) {
            return None;
        }
        match self.option.state {
            State::Used => None,
            State::Accepted(why) => Some(format!("no effect: {why}")),
            State::Refused(what) => Some(format!("{what} is not supported")),
        }
    }
}

fn table(rows: &[OptionRow<'_>]) -> String {
    let width = |width: usize, text: &str| width.max(text.chars().count());
    let names = rows.iter().fold(6, |max, row| width(max, row.option.name));
    let values = rows.iter().fold(5, |max, row| width(max, &row.value)).min(VALUE_WIDTH);
    let mut out = format!("{:names$}  {:values$}  ORIGIN\n", "OPTION", "VALUE");
    for row in rows {
        let remark = row.remark().map(|remark| format!(" ({remark})")).unwrap_or_default();
        let (name, value, origin) = (row.option.name, text::printable(&row.value), row.origin());
        let _ = writeln!(out, "{name:names$}  {value:values$}  {origin}{remark}");
    }
    out
}

fn as_json(rows: &[OptionRow<'_>]) -> String {
    let rows: Vec<_> = rows
        .iter()
        .map(|row| {
            let (kind, place) = match row.origin {
                None => ("default", String::new()),
                Some(Origin::Flag(flag)) => ("flag", flag.clone()),
                Some(Origin::Variable(name)) => ("environment", name.clone()),
                Some(Origin::File { path, line, .. }) => ("file", format!("{path}:{line}")),
            };
            let effect = match row.option.state {
                State::Used => "used",
                State::Accepted(_) => "none",
                State::Refused(_) => "refused",
            };
            json!({
                "name": row.option.name,
                "value": row.value,
                "origin": kind,
                "place": place,
                "effect": effect,
                "remark": row.remark().unwrap_or_default(),
            })
        })
        .collect();
    format!("{:#}\n", json!({ "options": rows }))
}

/// Returns the rows as a config file. With `with_comments`, each line names the origin of its value.
fn as_yaml(rows: &[OptionRow<'_>], with_comments: bool) -> String {
    let mut out = String::new();
    // The keys of one section must be next to each other in the file, even where the table has them
    // in different places.
    let mut sections: Vec<&str> = Vec::new();
    for group in GROUPS {
        let of_group =
            rows.iter().filter(|row| group.options.iter().any(|o| o.name == row.option.name));
        let plain: Vec<&OptionRow<'_>> =
            of_group.filter(|row| !row.option.key.contains('.')).collect();
        if plain.iter().any(|row| is_written(row)) {
            let _ = writeln!(out, "# {}", group.title);
        }
        for row in plain {
            write_key(row, row.option.key, 0, with_comments, &mut out);
        }
    }
    for row in rows.iter().filter(|row| is_written(row)) {
        if let Some((section, _)) = row.option.key.rsplit_once('.')
            && !sections.contains(&section)
        {
            sections.push(section);
        }
    }
    sections.sort_unstable();
    let mut open: Vec<&str> = Vec::new();
    for section in sections {
        let path: Vec<&str> = section.split('.').collect();
        let common = open.iter().zip(&path).take_while(|(one, other)| one == other).count();
        for (depth, name) in path.iter().enumerate().skip(common) {
            let _ = writeln!(out, "{}{name}:", "  ".repeat(depth));
        }
        for row in rows {
            if let Some((_, key)) = row.option.key.rsplit_once('.').filter(|(s, _)| *s == section) {
                write_key(row, key, path.len(), with_comments, &mut out);
            }
        }
        open = path;
    }
    out
}

/// True if the option is written to the file. A config file cannot name another one, and an empty
/// value needs a line only if it replaces a default.
fn is_written(row: &OptionRow<'_>) -> bool {
    let replaces_default = row.origin.is_some() && !row.option.default.is_empty();
    row.option.name != "config-file" && (!row.value.is_empty() || replaces_default)
}

fn write_key(row: &OptionRow<'_>, key: &str, depth: usize, with_comments: bool, out: &mut String) {
    if !is_written(row) {
        return;
    }
    let indent = "  ".repeat(depth);
    // A config file with the mask would use it as the value.
    let comment_prefix = if row.value == MASK || row.is_implicit { "# " } else { "" };
    let remark = row.remark().map(|remark| format!(", {remark}")).unwrap_or_default();
    let value = match row.option.kind {
        Kind::Bool => value::boolean(&row.value).map_or(quoted(&row.value), |on| on.to_string()),
        Kind::Integer(..) => row.value.clone(),
        Kind::Bytes | Kind::Milliseconds if row.value.parse::<i64>().is_ok() => row.value.clone(),
        Kind::List => {
            let words: Vec<String> = value::list(&row.value).map(quoted).collect();
            format!("[{}]", words.join(", "))
        }
        _ => quoted(&row.value),
    };
    let _ = match with_comments {
        true => writeln!(out, "{indent}{comment_prefix}{key}: {value}  # {}{remark}", row.origin()),
        false => writeln!(out, "{indent}{key}: {value}"),
    };
}

/// Quotes a text as JSON, which is also valid YAML.
fn quoted(text: &str) -> String {
    json!(text).to_string()
}
