//! Options from the environment: `KVCTL_*`, and `ETCDCTL_*` with etcdctl's rules. Values of a
//! context or of the node itself have a lower priority. Called as etcdctl, only `ETCDCTL_*` is
//! read.

use std::collections::BTreeMap;

use crate::failure::{Exit, Failure};
use crate::print::{self, LogOrigin};
use crate::program;

/// Variables that are no global flag: read elsewhere, or set by habit (`ETCDCTL_API=3`).
const NON_FLAG_VARIABLES: [&str; 4] = ["API", "CONTEXT", "WATCH_KEY", "WATCH_RANGE_END"];

/// Values of global flags that a context or the node supplies, and their origin.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Defaults {
    /// Origin as shown to users: `context home`.
    pub(crate) origin: String,
    /// Name of the context, if that is the origin.
    pub(crate) context: Option<String>,
    /// Values by the names of their flags.
    pub(crate) values: BTreeMap<String, String>,
}

/// The variables of both prefixes, as they were when kvctl started.
#[derive(Debug, Default)]
pub(crate) struct Environment {
    variables: BTreeMap<String, String>,
    requested: Vec<String>,
    defaults: Defaults,
}

impl Environment {
    pub(crate) fn of_process() -> Self {
        // A shell leaves the CR of a file from Windows in each value.
        Self::new(std::env::vars_os().filter_map(|(name, value)| {
            Some((
                name.into_string().ok()?,
                value.to_string_lossy().trim_end_matches('\r').to_owned(),
            ))
        }))
    }

    fn new(variables: impl Iterator<Item = (String, String)>) -> Self {
        let ours = |name: &str| {
            name.starts_with("ETCDCTL_") || (name.starts_with("KVCTL_") && !program::is_etcdctl())
        };
        Self { variables: variables.filter(|(name, _)| ours(name)).collect(), ..Self::default() }
    }

    /// Sets the values of flags that are neither on the command line nor in a variable.
    pub(crate) fn set_defaults(&mut self, defaults: Defaults) {
        self.defaults = defaults;
    }

    /// Returns the name of the context in use.
    pub(super) fn context(&self) -> Option<&str> {
        self.defaults.context.as_deref()
    }

    /// Returns the value that a variable gives a flag.
    pub(super) fn variable(&self, flag: &str) -> Option<&str> {
        self.get(&variable_name(flag)).map(|(_, value)| value)
    }

    /// Returns the origin and the value of a flag that is not on the command line.
    pub(crate) fn text(&self, flag: &str) -> Option<(String, &str)> {
        let default = || {
            let value = self.defaults.values.get(flag)?;
            Some((self.defaults.origin.clone(), value.as_str()))
        };
        self.get(&variable_name(flag)).or_else(default)
    }

    /// Returns name and value of `KVCTL_<name>`, else of `ETCDCTL_<name>`. An empty variable counts
    /// as not set.
    pub(crate) fn get(&self, name: &str) -> Option<(String, &str)> {
        let variable = |prefix: &str| {
            let variable = format!("{prefix}_{name}");
            let value = self.variables.get(&variable)?;
            (!value.is_empty()).then_some((variable, value.as_str()))
        };
        variable("KVCTL").or_else(|| variable("ETCDCTL"))
    }

    /// Returns the value of the global `--<flag>`: from the command line, else from the
    /// environment.
    ///
    /// As in etcdctl, a flag together with its `ETCDCTL_*` variable is an error. A flag overrides
    /// `KVCTL_*`.
    pub(crate) fn option<T>(
        &mut self,
        flag: &str,
        given: Option<T>,
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> Result<Option<T>, Failure> {
        let name = variable_name(flag);
        self.requested.push(name.clone());
        if given.is_some() {
            let conflict = format!("ETCDCTL_{name}");
            if self.variables.contains_key(&conflict) {
                if program::is_etcdctl() {
                    let what = "conflicting environment variable is shadowed by corresponding \
                                command-line flag (either unset environment variable or disable \
                                flag))";
                    let fields = [("environment-variable", conflict.into())];
                    let caller = "flags/flag.go:86";
                    print::log_as_etcdctl(
                        LogOrigin { logger: "", level: "fatal", caller },
                        what,
                        &fields,
                    );
                    return Err(Failure::already_reported(Exit::Error));
                }
                let message = format!(
                    "--{flag} and the variable {conflict} are both set; drop the flag or unset {conflict}"
                );
                return Err(Failure::new(Exit::Error, message));
            }
            return Ok(given);
        }
        let Some((origin, value)) = self.text(flag) else { return Ok(None) };
        match parse(value) {
            Ok(value) => Ok(Some(value)),
            // etcdctl continues with the default.
            Err(_) if program::is_etcdctl() => Ok(None),
            Err(why) => {
                Err(Failure::new(Exit::Error, format!("cannot use {origin} as --{flag}: {why}")))
            }
        }
    }

    /// Warns about variables that look like options and are none. All options must have been read
    /// before.
    pub(crate) fn warn_unknown(&self) {
        if !program::is_etcdctl() {
            for variable in self.unknown() {
                let what = "is set, but there is no such option";
                print::kvctl_note(&format!("warning: {variable} {what}"));
            }
            return;
        }
        for (variable, value) in &self.variables {
            let name = variable.trim_start_matches("ETCDCTL_");
            let is_used = !value.is_empty()
                && self.requested.iter().any(|requested_name| requested_name == name);
            if !is_used && !name.starts_with("WATCH_") {
                let fields = [("environment-variable", format!("{variable}={value}").into())];
                let what = "unrecognized environment variable";
                let caller = "flags/flag.go:94";
                print::log_as_etcdctl(
                    LogOrigin { logger: "", level: "warn", caller },
                    what,
                    &fields,
                );
            }
        }
    }

    fn unknown(&self) -> Vec<&str> {
        let known = |variable: &str| {
            let name = variable.split_once('_').map_or("", |(_, name)| name);
            NON_FLAG_VARIABLES.contains(&name)
                || self.requested.iter().any(|requested_name| requested_name == name)
        };
        self.variables.keys().map(String::as_str).filter(|variable| !known(variable)).collect()
    }
}

fn variable_name(flag: &str) -> String {
    flag.to_ascii_uppercase().replace('-', "_")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn environment(variables: &[(&str, &str)]) -> Environment {
        Environment::new(variables.iter().map(|(name, value)| ((*name).into(), (*value).into())))
    }

    fn text(value: &str) -> Result<String, String> {
        Ok(value.to_owned())
    }

    #[test]
    fn variables_of_kvctl_override_those_of_etcdctl() {
        let mut both =
            environment(&[("ETCDCTL_USER", "a"), ("KVCTL_USER", "b"), ("KVCTL_KEY", "")]);
        assert_eq!(both.option("user", None, text).unwrap().as_deref(), Some("b"));
        assert_eq!(both.option("key", None, text).unwrap(), None);
    }

    #[test]
    fn a_flag_conflicts_only_with_a_variable_of_etcdctl() {
        let mut ours = environment(&[("KVCTL_DIAL_TIMEOUT", "1s")]);
        let flag = || Some("2s".to_owned());
        assert_eq!(ours.option("dial-timeout", flag(), text).unwrap(), flag());
        let mut theirs = environment(&[("ETCDCTL_DIAL_TIMEOUT", "1s")]);
        let failure = theirs.option("dial-timeout", flag(), text).unwrap_err();
        assert_eq!(failure.exit, Exit::Error);
        assert!(failure.line.contains("ETCDCTL_DIAL_TIMEOUT are both set"), "{}", failure.line);
    }

    #[test]
    fn variables_override_defaults() {
        let mut environment = environment(&[("ETCDCTL_USER", "a")]);
        let values = [("user", "b"), ("key", "k")].map(|(flag, value)| (flag.into(), value.into()));
        environment.set_defaults(Defaults {
            origin: "context x".into(),
            context: Some("x".into()),
            values: values.into(),
        });
        assert_eq!(environment.option("user", None, text).unwrap().as_deref(), Some("a"));
        assert_eq!(environment.option("key", None, text).unwrap().as_deref(), Some("k"));
        assert_eq!(environment.text("key"), Some(("context x".to_owned(), "k")));
    }

    #[test]
    fn unknown_variables_are_found() {
        let mut environment =
            environment(&[("ETCDCTL_API", "3"), ("KVCTL_ENDPOINT", "x"), ("ETCDCTL_HEX", "true")]);
        environment.option("hex", None, text).unwrap();
        assert_eq!(environment.unknown(), ["KVCTL_ENDPOINT"]);
    }
}
