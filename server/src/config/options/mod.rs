//! Table of all options. Flags, variables, file keys and `--help` are derived from it.
//!
//! It has every option of etcd, including those that kvd does not implement, so that no option is
//! silently ignored. Each option has a state:
//!
//! | state    | meaning |
//! |----------|---------|
//! | used     | changes what kvd does |
//! | accepted | without effect, whatever its value, and the table says why that is harmless |
//! | refused  | an error that says what to do instead, unless the value is the default |
//!
//! `experimental-` names that manifests still pass are aliases of the graduated option.

mod clustering;
mod legacy;
mod member;
pub(super) mod operations;
mod resources;
mod security;

/// Description of one option. Its default is text, like the values from all sources.
#[derive(Debug)]
pub struct OptionSpec {
    pub name: &'static str,
    pub kind: Kind,
    pub default: &'static str,
    pub help: &'static str,
    /// Path of the key in a config file, sections joined by dots.
    pub key: &'static str,
    pub state: State,
    /// Remedy if the option is refused; empty: leave it out.
    pub remedy: &'static str,
    /// Also known as `experimental-<name>`.
    pub experimental: bool,
    /// True if the value is masked when the configuration is shown.
    pub secret: bool,
    /// True if an empty value is an error, because it would switch off a protection unnoticed.
    pub needs_value: bool,
    /// True if etcd starts with a number or duration beyond the limits. kvd then takes the nearest limit.
    pub takes_nearest: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Kind {
    Bool,
    Text,
    /// Bounds are inclusive.
    Integer(i64, i64),
    /// `5s`; in a file also integer nanoseconds.
    Duration,
    /// A number of milliseconds, or a duration.
    Milliseconds,
    /// A number of bytes, or `64MiB`.
    Bytes,
    /// Comma-separated URLs.
    Urls,
    /// Comma-separated URLs to listen on.
    ListenUrls,
    /// Comma-separated `name=url`.
    Cluster,
    /// Comma-separated words.
    List,
    Choice(&'static [&'static str]),
    /// Comma-separated `Gate=true`.
    Gates,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum State {
    Used,
    /// Accepted without effect, for this reason.
    Accepted(&'static str),
    /// Refused, because this feature is not supported.
    Refused(&'static str),
}

pub struct Group {
    pub title: &'static str,
    pub options: &'static [OptionSpec],
}

/// Groups of options in the order of `--help`.
pub static GROUPS: &[Group] = &[
    Group { title: "Member", options: member::OPTIONS },
    Group { title: "Clustering", options: clustering::OPTIONS },
    Group { title: "Limits and connections", options: member::LIMITS },
    Group { title: "Disk and memory", options: resources::OPTIONS },
    Group { title: "Logging", options: operations::LOGGING },
    Group { title: "Operation", options: operations::OPTIONS },
    Group { title: "History", options: operations::HISTORY },
    Group { title: "Backups", options: operations::BACKUPS },
    Group { title: "Notifications and wear", options: operations::MONITORING },
    Group { title: "Security", options: security::OPTIONS },
    Group { title: "Set by kvd init and kvd join", options: clustering::JOIN },
    Group { title: "Discovery", options: clustering::DISCOVERY },
    Group { title: "Options of older etcd versions", options: legacy::OPTIONS },
];

pub fn all() -> impl Iterator<Item = &'static OptionSpec> {
    GROUPS.iter().flat_map(|group| group.options)
}

/// Returns the option that a flag names. Aliases count, too.
pub fn by_name(name: &str) -> Option<&'static OptionSpec> {
    let graduated = name.strip_prefix("experimental-");
    all().find(|option| {
        option.name == name || (option.experimental && graduated == Some(option.name))
    })
}

/// Returns the option that a key of the config file names; sections are joined by dots.
pub fn by_key(path: &str) -> Option<&'static OptionSpec> {
    // etcd writes this key in its file in another way than the flag.
    let path = match path {
        "experimental-snapshot-catch-up-entries" => "experimental-snapshot-catchup-entries",
        path => path,
    };
    // The old name of a flag is a key of the top level, even if the new name is in a section.
    all()
        .find(|option| option.key == path)
        .or_else(|| by_name(path).filter(|option| option.key == option.name || option.name != path))
}

impl OptionSpec {
    /// True if this value must not be shown. That includes secrets that were given to the wrong option.
    pub fn is_secret(&self, value: &str) -> bool {
        let authority = value.split_once("://").and_then(|(_, rest)| rest.split('/').next());
        self.secret
            || value.contains("AGE-SECRET-KEY")
            || authority.is_some_and(|it| it.contains('@') && it.contains(':'))
    }

    /// The part of the variable's name after `ETCD_` or `KVD_`.
    pub fn variable(&self) -> String {
        self.name.to_ascii_uppercase().replace('-', "_")
    }
}

const fn option(
    name: &'static str,
    kind: Kind,
    default: &'static str,
    help: &'static str,
) -> OptionSpec {
    OptionSpec {
        name,
        kind,
        default,
        help,
        key: name,
        state: State::Used,
        remedy: "",
        experimental: false,
        secret: false,
        needs_value: false,
        takes_nearest: false,
    }
}

impl OptionSpec {
    const fn key(mut self, path: &'static str) -> OptionSpec {
        self.key = path;
        self
    }

    const fn accepted(mut self, why: &'static str) -> OptionSpec {
        self.state = State::Accepted(why);
        self
    }

    const fn refused(mut self, what: &'static str) -> OptionSpec {
        self.state = State::Refused(what);
        self
    }

    /// Sets the remedy for an option that is refused.
    const fn remedy(mut self, remedy: &'static str) -> OptionSpec {
        self.remedy = remedy;
        self
    }

    const fn secret(mut self) -> OptionSpec {
        self.secret = true;
        self
    }

    const fn needs_value(mut self) -> OptionSpec {
        self.needs_value = true;
        self
    }

    const fn takes_nearest(mut self) -> OptionSpec {
        self.takes_nearest = true;
        self
    }

    const fn experimental(mut self) -> OptionSpec {
        self.experimental = true;
        self
    }
}
