//! Completion scripts for shells, with the options from the same table as `--help`.

use super::Error;
use super::options::{self, Kind, OptionSpec, State};

/// Returns the script of `kvd completion`. `args` are the arguments after `completion`.
pub fn script(args: &[&str]) -> Result<String, Error> {
    let template = match args {
        ["bash"] => include_str!("kvd.bash"),
        ["fish"] => include_str!("kvd.fish"),
        ["zsh"] => include_str!("kvd.zsh"),
        _ => {
            let error = Error::new("completion", "needs one shell", "give bash, fish or zsh");
            return Err(error.usage());
        }
    };
    let used = options::all().filter(|option| option.state == State::Used);
    let entries: Vec<String> = used.map(entry).collect();
    Ok(template.replace("@OPTIONS@", &format!("help version {}", entries.join(" "))))
}

/// Returns an option as the scripts read it: `name` needs no value, `name=` takes any value, and
/// `name=a,b` one of these.
fn entry(option: &OptionSpec) -> String {
    match option.kind {
        Kind::Bool => option.name.to_owned(),
        Kind::Choice(values) => format!("{}={}", option.name, values.join(",")),
        _ => format!("{}=", option.name),
    }
}
