//! The contexts file: named clusters, each with the flags to connect to it.
//!
//! The file is `kvctl/contexts.json` in the user's configuration directory. Only its owner can read
//! it, since it may contain passwords. Writing replaces it atomically.

use std::collections::BTreeMap;
use std::fs;
use std::io::{ErrorKind, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use base::text;
use serde::{Deserialize, Serialize};

use crate::failure::{Exit, Failure, root_cause};
use crate::options::environment::Defaults;

/// A flag that a context may hold.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Flag {
    pub(crate) name: &'static str,
    /// True if the flag determines where to connect to, and not only as which user.
    pub(crate) selects_cluster: bool,
    /// Flags whose values are invalid beside this one: another certificate's key, another user's
    /// password.
    invalidates: &'static [&'static str],
    pub(crate) is_file: bool,
    pub(crate) is_secret: bool,
}

const CONNECTION_FLAG: Flag =
    Flag { name: "", selects_cluster: true, invalidates: &[], is_file: false, is_secret: false };
const FILE: Flag = Flag { is_file: true, ..CONNECTION_FLAG };
const SECRET: Flag = Flag { selects_cluster: false, is_secret: true, ..CONNECTION_FLAG };

const TIMEOUT: Flag = Flag { selects_cluster: false, ..CONNECTION_FLAG };

pub(crate) const FLAGS: [Flag; 13] = [
    Flag { name: "endpoints", ..CONNECTION_FLAG },
    Flag { name: "cacert", ..FILE },
    Flag { name: "cert", invalidates: &["key"], ..FILE },
    Flag { name: "key", invalidates: &["cert"], ..FILE },
    Flag { name: "insecure-transport", ..CONNECTION_FLAG },
    Flag { name: "insecure-skip-tls-verify", ..CONNECTION_FLAG },
    Flag {
        name: "user",
        selects_cluster: false,
        invalidates: &["password", "auth-jwt-token"],
        ..CONNECTION_FLAG
    },
    Flag { name: "password", invalidates: &["auth-jwt-token"], ..SECRET },
    Flag { name: "auth-jwt-token", invalidates: &["user", "password"], ..SECRET },
    Flag { name: "dial-timeout", ..TIMEOUT },
    Flag { name: "command-timeout", ..TIMEOUT },
    Flag { name: "keepalive-time", ..TIMEOUT },
    Flag { name: "keepalive-timeout", ..TIMEOUT },
];

/// Values by the names of their flags.
pub(crate) type Context = BTreeMap<String, String>;

impl Flag {
    /// Removes the values that are invalid beside this flag.
    pub(crate) fn remove_invalidated(&self, context: &mut Context) {
        context.retain(|flag, _| !self.invalidates.contains(&flag.as_str()));
    }
}

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Contexts {
    /// The context in use if neither a flag nor a variable names one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) current: Option<String>,
    pub(crate) contexts: BTreeMap<String, Context>,
}

/// Path of the file, by the rules of XDG. `None` without a home directory.
pub(crate) fn path() -> Option<PathBuf> {
    let absolute =
        |variable| std::env::var_os(variable).map(PathBuf::from).filter(|p| p.is_absolute());
    let config = absolute("XDG_CONFIG_HOME").or_else(|| Some(absolute("HOME")?.join(".config")))?;
    Some(config.join("kvctl/contexts.json"))
}

impl Contexts {
    /// Reads the file. If it does not exist, there are no contexts.
    pub(crate) fn read() -> Result<Self, Failure> {
        path().map_or_else(|| Ok(Self::default()), |path| Self::read_from(&path))
    }

    fn read_from(path: &Path) -> Result<Self, Failure> {
        // A home directory that cannot be entered belongs to another user (`su` keeps HOME).
        if path.symlink_metadata().is_err() {
            return Ok(Self::default());
        }
        let unreadable = |why: String| {
            let path = path.display();
            Failure::new(
                Exit::Error,
                format!("cannot read the contexts in {path}: {why}; correct the file or remove it"),
            )
        };
        let text = fs::read(path).map_err(|error| unreadable(root_cause(&error)))?;
        let text = text::decode(text).map_err(|error| unreadable(error.to_string()))?;
        let read: Self =
            serde_json::from_slice(&text).map_err(|error| unreadable(error.to_string()))?;
        let known = FLAGS.map(|flag| flag.name);
        let mut flags = read.contexts.values().flat_map(BTreeMap::keys);
        match flags.find(|flag| !known.contains(&flag.as_str())) {
            Some(flag) => Err(unreadable(format!("{flag:?} is not one of {}", known.join(", ")))),
            None => Ok(read),
        }
    }

    pub(crate) fn write(&self) -> Result<(), Failure> {
        let Some(path) = path() else {
            let message = "cannot save contexts: there is no home directory; set HOME";
            return Err(Failure::new(Exit::Error, message));
        };
        self.write_to(&path).map_err(|error| {
            let (path, why) = (path.display(), root_cause(&error));
            Failure::new(Exit::Error, format!("cannot write {path}: {why}; check the permissions"))
        })
    }

    fn write_to(&self, path: &Path) -> std::io::Result<()> {
        let dir = path.parent().ok_or(ErrorKind::InvalidInput)?;
        fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        // Only its owner can read a temporary file, and it is removed after an error.
        let mut file = tempfile::NamedTempFile::new_in(dir)?;
        let mut text = serde_json::to_vec_pretty(self)?;
        text.push(b'\n');
        file.write_all(&text)?;
        file.as_file().sync_all()?;
        file.persist(path)?;
        Ok(())
    }

    /// Returns the context with this name.
    pub(crate) fn get(&self, name: &str) -> Result<&Context, Failure> {
        self.contexts.get(name).ok_or_else(|| {
            let names: Vec<&str> = self.contexts.keys().map(String::as_str).collect();
            let advice = match names.as_slice() {
                [] => format!(
                    "create it with 'kvctl config set {} --endpoints <HOST:PORT>'",
                    text::shell_word(name)
                ),
                names => format!("there are: {}", names.join(", ")),
            };
            Failure::new(Exit::Error, format!("there is no context {name}; {advice}"))
        })
    }

    /// Returns the flag values of the context with this name.
    pub(crate) fn defaults(&self, name: &str) -> Result<Defaults, Failure> {
        let values = self.get(name)?.clone();
        Ok(Defaults { origin: format!("context {name}"), context: Some(name.to_owned()), values })
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn saved_contexts_are_read_back() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("new/kvctl/contexts.json");
        assert_eq!(Contexts::read_from(&path).unwrap(), Contexts::default());
        let home = Context::from([("endpoints".into(), "pi1:2379".into())]);
        let contexts =
            Contexts { current: Some("home".into()), contexts: [("home".into(), home)].into() };
        contexts.write_to(&path).unwrap();
        contexts.write_to(&path).unwrap();
        assert_eq!(Contexts::read_from(&path).unwrap(), contexts);
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(
            fs::read_dir(path.parent().unwrap()).unwrap().count(),
            1,
            "nothing is left over"
        );
    }

    #[test]
    fn errors_explain_an_invalid_contexts_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("contexts.json");
        let cases = [
            ("{", "EOF while parsing"),
            (r#"{"curent": "a"}"#, "unknown field `curent`"),
            (
                r#"{"contexts": {"a": {"endpoint": "b:1"}}}"#,
                r#""endpoint" is not one of endpoints, "#,
            ),
        ];
        for (text, why) in cases {
            fs::write(&path, text).unwrap();
            let line = Contexts::read_from(&path).unwrap_err().line;
            assert!(line.contains(why) && line.ends_with("remove it"), "{text}: {line}");
        }
    }
}
