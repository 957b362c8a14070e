//! Environment variables `KVD_<OPTION>` and `ETCD_<OPTION>`. If both are set, `KVD_<OPTION>` wins.

use super::options::{self, OptionSpec};
use super::origin::Origin;
use super::settings::Settings;
use super::suggest;

/// Variables that etcd or related tools read, and that have no meaning for kvd.
const FOREIGN: &[&str] =
    &["ETCD_VERSION", "ETCD_UNSUPPORTED_ARCH", "ETCD_VERIFY", "ETCD_VERIFY_FATAL", "KVD_ETCD"];

/// Returns the value and the name of an option's variable. An empty value counts as unset, as in
/// etcd.
pub fn lookup<'a>(
    variables: &'a [(String, String)],
    option: &OptionSpec,
) -> Option<(&'a str, &'a str)> {
    ["KVD_", "ETCD_"].iter().find_map(|prefix| {
        variables.iter().find_map(|(name, value)| {
            let value = without_line_end(value);
            let found = !value.is_empty() && option_of(name, prefix)?.name == option.name;
            found.then_some((value, name.as_str()))
        })
    })
}

/// Applies all variables that name an option, and warns about those that name none.
pub fn apply(variables: &[(String, String)], settings: &mut Settings) {
    // Later values replace earlier ones, so the prefix that wins comes last.
    for prefix in ["ETCD_", "KVD_"] {
        for (name, value) in variables {
            let value = without_line_end(value);
            if let Some(option) = option_of(name, prefix).filter(|_| !value.is_empty()) {
                settings.set(option, value.into(), Origin::Variable(name.into()));
            }
        }
    }
    for (name, _) in variables {
        let Some(rest) = name.strip_prefix("KVD_").or_else(|| name.strip_prefix("ETCD_")) else {
            continue;
        };
        let known = option_of(name, "KVD_").or_else(|| option_of(name, "ETCD_"));
        if known.is_some() || FOREIGN.contains(&name.as_str()) || is_service_link(rest) {
            continue;
        }
        settings.warnings.push(unknown(name, rest));
    }
}

/// A shell leaves the CR of a file from Windows in each value.
fn without_line_end(value: &str) -> &str {
    value.strip_suffix('\r').unwrap_or(value)
}

/// Returns the option that a variable with this prefix sets.
fn option_of(variable: &str, prefix: &str) -> Option<&'static OptionSpec> {
    let rest = variable.strip_prefix(prefix)?;
    let name = rest.to_ascii_lowercase().replace('_', "-");
    let is_uppercase = rest.bytes().all(|byte| !byte.is_ascii_lowercase());
    options::by_name(&name).filter(|_| is_uppercase)
}

/// True for variables that Kubernetes and Docker set in every container when a service is called
/// `etcd` or `kvd`.
fn is_service_link(rest: &str) -> bool {
    rest == "PORT"
        || rest == "SERVICE_HOST"
        || rest.starts_with("SERVICE_PORT")
        || rest.starts_with("PORT_")
}

fn unknown(name: &str, rest: &str) -> String {
    let prefix = &name[..name.len() - rest.len()];
    let names: Vec<String> = options::all().map(OptionSpec::variable).collect();
    match suggest::nearest(rest, names.iter().map(String::as_str)) {
        Some(near) => {
            format!("unknown variable {name}; did you mean {prefix}{near}?")
        }
        None => format!("unknown variable {name}"),
    }
}
