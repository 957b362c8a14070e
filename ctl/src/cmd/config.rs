//! `config list|use|set|show|delete`: manages contexts, which are named connection settings.

use std::path::Path;

use clap::{Args, Subcommand};
use client::transport::split_login;

use crate::failure::{Exit, Failure};
use crate::format::{Cell, Listing, RowStyle};
use crate::options::GlobalArgs;
use crate::options::contexts::{Context, Contexts, FLAGS, Flag};
use crate::print;

#[derive(Args, Debug)]
#[command(
    infer_subcommands = true,
    after_help = "A context stores the connection settings of a cluster: --endpoints, --cacert,
--cert, --key, --insecure-transport, --insecure-skip-tls-verify, --user,
--password, --auth-jwt-token, and the timeouts.

Precedence of settings, highest first:
  1. flags
  2. variables: KVCTL_*, then ETCDCTL_*
  3. the context in --context or KVCTL_CONTEXT; without these, the selected one,
     unless variables set where to connect
  4. on a node of kubeadm, k3s, RKE2, k0s or MicroK8s: the store of its API
     server (as root); on a member's machine: the member, by /etc/default/kvd
     and /etc/kvd/kvd.yaml
  5. 127.0.0.1:2379

Examples:
  kvctl config set home --endpoints https://pi1:2379 --cacert ca.pem
  kvctl config use home
  kvctl config show                  the settings in effect, and their origin
  kvctl --context home member list"
)]
pub(crate) struct Config {
    #[command(subcommand)]
    command: Option<ConfigCommand>,
}

#[derive(Subcommand, Debug)]
enum ConfigCommand {
    /// Lists the contexts
    List,
    /// Selects the context to use
    #[command(override_usage = "kvctl config use <NAME>\n       kvctl config use --none")]
    Use {
        #[arg(required_unless_present = "none", conflicts_with = "none")]
        name: Option<String>,
        /// Use no context
        #[arg(long)]
        none: bool,
    },
    /// Saves the given flags in a context, which keeps its other flags
    ///
    /// An empty value removes a flag from it. Files are saved with their full paths.
    #[command(override_usage = "kvctl config set <NAME> --endpoints HOST:PORT [OPTIONS]")]
    Set { name: String },
    /// Shows the connection settings in use and their origin, or those of a context
    Show { name: Option<String> },
    /// Deletes a context
    Delete { name: String },
}

impl Config {
    pub(super) fn run(self, globals: &GlobalArgs) -> Result<(), Failure> {
        match self.command {
            None => super::help::group("config"),
            Some(ConfigCommand::List) => list(globals),
            Some(ConfigCommand::Use { name, .. }) => use_context(name),
            Some(ConfigCommand::Set { name }) => set(globals, name),
            Some(ConfigCommand::Show { name }) => show(globals, name),
            Some(ConfigCommand::Delete { name }) => delete(&name),
        }
    }
}

fn list(globals: &GlobalArgs) -> Result<(), Failure> {
    let style = globals.style()?;
    let contexts = Contexts::read()?;
    let mut listing = Listing::new(&["in_use", "name", "endpoints", "user"]);
    for (name, context) in &contexts.contexts {
        let is_used = contexts.current.as_ref() == Some(name);
        let (row_style, used) =
            if is_used { (RowStyle::Current, "yes") } else { (RowStyle::Plain, "no") };
        let value = |flag| context.get(flag).map_or(Cell::Missing, Cell::text);
        // The value may be `name:password`.
        let user = context.get("user").and_then(|user| user.split(':').next());
        let user = user.map_or(Cell::Missing, Cell::text);
        listing.push(row_style, vec![Cell::text(used), Cell::text(name), value("endpoints"), user]);
    }
    print::listing(style, &listing)
}

fn use_context(name: Option<String>) -> Result<(), Failure> {
    let mut contexts = Contexts::read()?;
    if let Some(name) = &name {
        contexts.get(name)?;
    }
    contexts.current = name;
    contexts.write()
}

fn set(globals: &GlobalArgs, name: String) -> Result<(), Failure> {
    if let Some(flag) = globals.unsaved_flag() {
        let message = format!("a context does not save --{flag}; pass it with each command");
        return Err(Failure::bad_arguments(message));
    }
    let mut contexts = Contexts::read()?;
    let context = contexts.contexts.entry(name).or_default();
    let given = FLAGS.iter().filter_map(|flag| Some((flag, globals.flag_value(flag.name)?)));
    let given: Vec<(&Flag, String)> = given.collect();
    if given.is_empty() {
        let message = "no settings to save; pass --endpoints and the other connection options";
        return Err(Failure::bad_arguments(message));
    }
    // Files do not replace each other here: a certificate may be renewed without its key.
    let is_new = |(flag, value): &&(&Flag, String)| !value.is_empty() && !flag.is_file;
    given.iter().filter(is_new).for_each(|(flag, _)| flag.remove_invalidated(context));
    for (flag, value) in given {
        match value.is_empty() {
            true => context.remove(flag.name),
            false => context.insert(flag.name.to_owned(), saved_value(flag, value)?),
        };
    }
    check(context)?;
    contexts.write()
}

/// Makes file names absolute, since kvctl may run in another directory later.
fn saved_value(flag: &Flag, value: String) -> Result<String, Failure> {
    if flag.name == "endpoints" && value.split(',').any(|url| split_login(url.trim()).1.is_some()) {
        return Err(Failure::bad_arguments(
            "an endpoint has a user or a password; pass them with --user",
        ));
    }
    if !flag.is_file {
        return Ok(value);
    }
    let path = Path::new(&value).canonicalize().map_err(|error| {
        let why = crate::failure::root_cause(&error);
        Failure::new(Exit::Error, format!("cannot find {value}: {why}; check --{}", flag.name))
    })?;
    Ok(path.to_string_lossy().into_owned())
}

fn check(context: &Context) -> Result<(), Failure> {
    let has = |flag: &str| context.contains_key(flag);
    match has("cert") == has("key") {
        true => Ok(()),
        false => Err(Failure::bad_arguments("--cert and --key belong together; pass both or none")),
    }
}

fn show(globals: &GlobalArgs, name: Option<String>) -> Result<(), Failure> {
    let style = globals.style()?;
    let settings = match name {
        None => globals.connection()?,
        Some(name) => {
            let contexts = Contexts::read()?;
            let context = contexts.get(&name)?;
            let setting = |Flag { name: flag, .. }: &Flag| {
                Some((*flag, context.get(*flag)?.clone(), format!("context {name}")))
            };
            FLAGS.iter().filter_map(setting).collect()
        }
    };
    let mut listing = Listing::new(&["option", "value", "from"]);
    let is_secret = |name: &str| FLAGS.iter().any(|flag| flag.is_secret && flag.name == name);
    for (flag, value, origin) in settings {
        let value = match (flag, value.split_once(':')) {
            _ if is_secret(flag) => "(not shown)".to_owned(),
            ("user", Some((name, _))) => format!("{name}:(not shown)"),
            ("endpoints", _) => {
                value.split(',').map(|url| split_login(url).0).collect::<Vec<_>>().join(",")
            }
            _ => value,
        };
        listing
            .push(RowStyle::Plain, vec![Cell::text(flag), Cell::text(value), Cell::text(origin)]);
    }
    print::listing(style, &listing)
}

fn delete(name: &str) -> Result<(), Failure> {
    let mut contexts = Contexts::read()?;
    contexts.get(name)?;
    contexts.contexts.remove(name);
    contexts.current.take_if(|current| *current == name);
    contexts.write()
}
