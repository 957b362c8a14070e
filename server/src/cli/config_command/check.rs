//! `kvd config check`: reports every problem that would make a start fail.

use std::fmt::Write as _;

use serde_json::json;

use super::preflight::{self, Findings};
use super::{Output, Report};
use crate::config::settings::Settings;
use crate::config::{Config, Error, build};

pub(super) fn report(settings: Settings, output: Output) -> Report {
    let (usable, mut findings) = examine(&settings);
    if let Some(UsableSettings { settings, config, excluded_options }) = usable {
        let mut found = preflight::run_checks(&settings, &config);
        found.problems.retain(|problem| !mentions_any(problem, &excluded_options));
        findings.problems.append(&mut found.problems);
        findings.warnings.append(&mut found.warnings);
        findings.notes.append(&mut found.notes);
    }
    let code = u8::from(!findings.problems.is_empty());
    let stdout = match output {
        Output::Json => as_json(&findings),
        _ => as_text(&findings),
    };
    Report { stdout, stderr: String::new(), code }
}

/// Settings without the options that cannot be used, and the configuration built from them.
pub(super) struct UsableSettings {
    settings: Settings,
    config: Config,
    excluded_options: Vec<&'static str>,
}

/// Builds the configuration. After an error it leaves out the options that caused it and tries
/// again, until there is no error. Returns None if an error cannot be traced to an option; the last
/// problem then gives the reason.
pub(super) fn examine(settings: &Settings) -> (Option<UsableSettings>, Findings) {
    let mut findings = Findings { problems: settings.problems.clone(), ..Findings::default() };
    let mut settings = settings.clone();
    let mut excluded_options: Vec<&'static str> = Vec::new();
    loop {
        let error = match build::build(settings.clone()) {
            Ok(config) => {
                findings.warnings.clone_from(&config.warnings);
                findings.notes.clone_from(&config.notes);
                return (Some(UsableSettings { settings, config, excluded_options }), findings);
            }
            Err(error) => error,
        };
        let at_fault = settings.options_at_fault(&error);
        // An error that is only a consequence of an option that was left out is not reported.
        if !mentions_any(&error, &excluded_options) {
            findings.problems.push(error);
        }
        if at_fault.is_empty() {
            return (None, findings);
        }
        for name in at_fault {
            settings.remove_given(name);
            excluded_options.push(name);
        }
    }
}

impl Settings {
    /// Returns the given options that an error is about: the one at its place, or else those that
    /// its text names.
    fn options_at_fault(&self, error: &Error) -> Vec<&'static str> {
        let at = self.all_given().find(|(_, given)| error.is_about(&given.origin.to_string()));
        match at {
            Some((name, _)) => vec![name],
            None => self
                .all_given()
                .map(|(name, _)| name)
                .filter(|name| mentions(&error.with_flags, name))
                .collect(),
        }
    }
}

fn mentions_any(error: &Error, names: &[&str]) -> bool {
    names.iter().any(|name| mentions(&error.with_flags, name))
}

/// True if the text contains `--name`, and not only as the beginning of a longer name.
fn mentions(text: &str, name: &str) -> bool {
    let flag = format!("--{name}");
    text.match_indices(&flag).any(|(at, _)| {
        let next = text[at + flag.len()..].chars().next();
        next.is_none_or(|c| !c.is_ascii_alphanumeric() && c != '-')
    })
}

fn as_text(findings: &Findings) -> String {
    let Findings { problems, warnings, notes } = findings;
    let mut out = String::new();
    for problem in problems {
        let _ = writeln!(out, "problem: {problem}");
    }
    for warning in warnings {
        let _ = writeln!(out, "warning: {warning}");
    }
    for note in notes {
        let _ = writeln!(out, "note: {note}");
    }
    let count = |number: usize, what: &str| match number {
        1 => format!("1 {what}"),
        _ => format!("{number} {what}s"),
    };
    let verdict = match problems.len() {
        0 => "a start would work".to_owned(),
        number => count(number, "problem"),
    };
    let _ = writeln!(out, "{verdict}, {}", count(warnings.len(), "warning"));
    out
}

fn as_json(findings: &Findings) -> String {
    let problems: Vec<_> = findings
        .problems
        .iter()
        .map(|error| json!({ "what": error.subject, "why": error.reason, "remedy": error.remedy }))
        .collect();
    let Findings { warnings, notes, .. } = findings;
    let ok = problems.is_empty();
    format!(
        "{:#}\n",
        json!({ "ok": ok, "problems": problems, "warnings": warnings, "notes": notes })
    )
}
