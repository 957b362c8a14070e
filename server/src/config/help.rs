//! Text of `--help`, generated from the table of options.

use super::options::{self, GROUPS, Kind, OptionSpec, State};

const WIDTH: usize = 96;

pub const INTRO: &str = "\
kvd: a key-value store that speaks etcd's v3 API

Usage: kvd [options]

kvd init starts the first member of a cluster with TLS, and kvd join each further one.

Options start with - or --. Their value follows after = or a space; for booleans only after =.
Each option can also be set by an environment variable, KVD_<OPTION> or ETCD_<OPTION>, and by a
key in the --config-file. Flags override variables, and variables override the file.
Durations are written as 100ms, 5s or 1h30m, sizes as 67108864 or 64MiB.
";

/// Exit codes and their meanings.
pub const EXIT_CODES: [(&str, &str); 4] = [
    ("0", "kvd was stopped by a signal."),
    (
        "1",
        "An error, for example of the disk, or a setting that does not work. A restart may help.",
    ),
    ("2", "The command line is invalid."),
    (
        "78",
        "This member cannot use its data directory: it was removed from the cluster, its log is \
         lost or damaged, or the directory belongs to another member or version. The last line \
         of the log says what to do; a restart does not help.",
    ),
];

const COMMANDS: &str = "\
Commands:
  init, join
      Set up and start a member of a cluster; see kvd init --help and kvd join --help.
  restore
      Start a new cluster from a backup; see kvd restore --help.
  recover
      Start a new cluster from this machine's data; see kvd recover --help.
  up
      Run a member in a container; see kvd up --help.
  config check, config show
      Check or print the configuration; see kvd config --help.
  completion bash|fish|zsh
      Print the completion script for a shell.
  man
      Print the manual page.
  help, --help
      Print this.
  version, --version
      Print the version.
";

pub const EXAMPLES: &str = "\
Examples:
  kvd
      One member on 127.0.0.1, clients at port 2379, data in ./default.kvd.
  sudo kvd init
      The first member of a cluster, as a service. Prints the command for further machines.
  kvd --name n1 --data-dir /var/lib/kvd \\
      --listen-client-urls http://10.0.0.1:2379 --advertise-client-urls http://10.0.0.1:2379
      One member that serves clients on other machines.
  kvd --config-file /etc/kvd/kvd.yaml --log-format json
      Settings from a file; flags override it.
  kvd config check --config-file /etc/kvd/kvd.yaml
      Check the configuration without a start. kvd config show prints it; see kvd config --help.
  KVD_QUOTA_BACKEND_BYTES=8GiB kvd
      An option as an environment variable.
  kvd man | man -l -
      Show the manual page.
";

pub fn text() -> String {
    let mut out = INTRO.to_string();
    for group in GROUPS {
        let used: Vec<&OptionSpec> = in_state(group.options, |state| matches!(state, State::Used));
        if used.is_empty() {
            continue;
        }
        out.push_str(&format!("\n{}:\n", group.title));
        for option in used {
            describe(option, &mut out);
        }
    }
    out.push('\n');
    out.push_str(COMMANDS);
    for (title, wanted) in [
        ("etcd's options that have no effect", State::Accepted("")),
        ("etcd's options that are not supported and cause an error", State::Refused("")),
    ] {
        let names: Vec<String> = options::all()
            .filter(|option| {
                std::mem::discriminant(&option.state) == std::mem::discriminant(&wanted)
            })
            .map(|option| option.name.to_string())
            .collect();
        out.push_str(&format!("\n{title}:\n"));
        wrap(&names.join(", "), 2, &mut out);
    }
    out.push_str("\nExit codes:\n");
    for (code, meaning) in EXIT_CODES {
        wrap(&format!("{code}: {meaning}"), 2, &mut out);
    }
    out.push('\n');
    out.push_str(EXAMPLES);
    out
}

fn in_state(
    options: &'static [OptionSpec],
    wanted: fn(&State) -> bool,
) -> Vec<&'static OptionSpec> {
    options.iter().filter(|option| wanted(&option.state)).collect()
}

fn describe(option: &OptionSpec, out: &mut String) {
    let placeholder = match option.kind {
        Kind::Bool => "[=true|false]".to_string(),
        kind => format!(" <{}>", placeholder(kind)),
    };
    out.push_str(&format!("  --{}{placeholder}\n", option.name));
    wrap(&description(option), 6, out);
}

/// Returns the description of an option with its default and its variable.
pub fn description(option: &OptionSpec) -> String {
    let default = match option.default {
        "" => String::new(),
        default => format!(" [default: {default}]"),
    };
    format!("{}{default} [env: KVD_{}]", option.help, option.variable())
}

pub fn placeholder(kind: Kind) -> String {
    match kind {
        Kind::Bool => "bool".into(),
        Kind::Text => "text".into(),
        Kind::Integer(..) => "number".into(),
        Kind::Duration => "duration".into(),
        Kind::Milliseconds => "milliseconds".into(),
        Kind::Bytes => "bytes".into(),
        Kind::Urls | Kind::ListenUrls => "url,...".into(),
        Kind::Cluster => "name=url,...".into(),
        Kind::List => "list".into(),
        Kind::Gates => "gate=bool,...".into(),
        Kind::Choice(words) => {
            words.iter().filter(|word| !word.is_empty()).copied().collect::<Vec<_>>().join("|")
        }
    }
}

/// Appends the text in indented lines of at most `WIDTH` characters. Lines are not broken within
/// brackets.
fn wrap(text: &str, indent: usize, out: &mut String) {
    let mut column = 0;
    for piece in split_words(text) {
        let width = piece.chars().count();
        if column > 0 && column + 1 + width <= WIDTH {
            out.push(' ');
            column += 1 + width;
        } else {
            if column > 0 {
                out.push('\n');
            }
            out.push_str(&" ".repeat(indent));
            column = indent + width;
        }
        out.push_str(&piece);
    }
    out.push('\n');
}

/// Longest text in brackets that is kept on one line.
const BRACKETS_WIDTH: usize = 80;

/// Splits a text into words, with `[default: a b]` as a single one.
fn split_words(text: &str) -> Vec<String> {
    let mut pieces: Vec<String> = Vec::new();
    let mut inside = false;
    for word in text.split(' ') {
        match pieces.last_mut() {
            Some(last) if inside && last.len() + word.len() < BRACKETS_WIDTH => {
                last.push(' ');
                last.push_str(word);
            }
            _ => pieces.push(word.to_string()),
        }
        inside = (inside || word.starts_with('[')) && !word.ends_with(']');
    }
    pieces
}
