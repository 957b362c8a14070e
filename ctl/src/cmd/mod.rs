//! The commands. Each turns its arguments into a request, sends it, and passes the
//! response to `print`.
//!
//! Arguments are checked in etcdctl's order: first the command's own (exit code 128), then the
//! global ones. The connection is opened afterwards.
//!
//! Commands do not call each other; what they share is in `operations`. The exceptions are `help`, and `txn`,
//! whose input consists of the command lines of `get`, `put` and `del`.

pub(crate) mod auth;
pub(crate) mod backups;
pub(crate) mod cert;
pub(crate) mod check;
pub(crate) mod completion;
pub(crate) mod config;
pub(crate) mod del;
pub(crate) mod diff;
pub(crate) mod du;
pub(crate) mod edit;
pub(crate) mod elect;
pub(crate) mod endpoint;
pub(crate) mod export;
pub(crate) mod get;
pub(crate) mod help;
pub(crate) mod history;
pub(crate) mod import;
pub(crate) mod kube;
pub(crate) mod lease;
pub(crate) mod lock;
pub(crate) mod ls;
pub(crate) mod maintenance;
pub(crate) mod make_mirror;
pub(crate) mod member;
pub(crate) mod put;
pub(crate) mod snapshot;
pub(crate) mod status;
pub(crate) mod top;
pub(crate) mod txn;
pub(crate) mod ui;
pub(crate) mod undo;
pub(crate) mod v2;
pub(crate) mod watch;

use clap::{Parser, Subcommand};

use crate::failure::Failure;
use crate::options::GlobalArgs;
use crate::print;

/// Command line client of kvd, for every server that speaks etcd's v3 API
#[derive(Parser, Debug)]
#[command(
    name = "kvctl",
    version,
    infer_subcommands = true,
    args_override_self = true,
    after_help = "Every global option can be set in the environment: --dial-timeout is
KVCTL_DIAL_TIMEOUT or ETCDCTL_DIAL_TIMEOUT. A flag overrides KVCTL_*. As in
etcdctl, it must not be combined with the same ETCDCTL_*.

Exit codes are etcdctl's: 0 success, 1 error, 2 no login or no endpoints, 3 bad
input, 4 unsupported value, 5 watch canceled or snapshot not saved, 128 bad
arguments.

Examples:
  kvctl put name value
  kvctl get --prefix /app/
  kvctl watch name --rev 1
  kvctl --endpoints pi1:2379,pi2:2379 endpoint status -w table"
)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) globals: GlobalArgs,
    #[command(subcommand)]
    pub(crate) command: Option<Command>,
}

#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Reads a key, or several
    Get(get::Get),
    /// Writes a key
    Put(put::Put),
    /// Changes the value of a key in your editor
    Edit(edit::Edit),
    /// Deletes a key, or several
    Del(del::Del),
    /// Prints the keys with a prefix as readable JSON
    Export(export::Export),
    /// Writes the keys of an exported file, after a preview
    Import(import::Import),
    /// Processes several requests in one transaction, read from standard input
    Txn(txn::Txn),
    /// Watches events on keys or prefixes
    Watch(watch::Watch),
    /// Lists changes of keys with their times and authors, or purges them
    History(history::History),
    /// Shows how keys differ between two moments
    Diff(diff::Diff),
    /// Puts keys back as they were before a change, at a moment, or in a backup
    Undo(undo::Undo),
    /// Serves a web console for browsing keys and changes, and undoing them
    Ui(ui::Ui),
    /// Objects of Kubernetes: get, history, diff, deleted, incidents, undelete, rollback, edit, delete
    Kube(kube::Kube),
    /// Compacts the event history up to a revision
    Compaction(maintenance::Compaction),
    /// Lease related commands: grant, revoke, timetolive, list, keep-alive
    Lease(lease::Lease),
    /// Shows the state of the cluster: leader, members, sizes, alarms, certificates, disks
    Status(status::Status),
    /// Finds problems of the cluster, and explains their consequences and remedies
    Doctor(status::Doctor),
    /// Lists the backups that the members have made, or requests one
    Backups(backups::Backups),
    /// Endpoint related commands: health, status, hashkv
    Endpoint(endpoint::Endpoint),
    /// Membership related commands: list, add, remove, update, promote, replace, token
    Member(member::Member),
    /// Alarm related commands: list, disarm
    Alarm(maintenance::Alarm),
    /// Shows the size of the data, by prefix
    Du(du::Du),
    /// Shows the rate of writes, by prefix
    Top(top::Top),
    /// Defragments the storage of the members with given endpoints
    Defrag(maintenance::Defrag),
    /// Snapshot related commands: save
    Snapshot(snapshot::Snapshot),
    /// Copies keys, and all later changes, to another cluster
    MakeMirror(make_mirror::MakeMirror),
    /// Measures a cluster: perf, datascale
    Check(check::Check),
    /// Downgrade related commands: validate, enable, cancel
    Downgrade(maintenance::Downgrade),
    /// Transfers leadership to another member of the cluster
    MoveLeader(maintenance::MoveLeader),
    /// Authentication related commands: enable, disable, status
    Auth(auth::Auth),
    /// User related commands: add, delete, get, list, passwd, grant-role, revoke-role
    User(auth::user::User),
    /// Role related commands: add, delete, get, list, grant-permission, revoke-permission
    Role(auth::role::Role),
    /// Manages the certificates of single devices: issue, list, revoke
    Cert(cert::Cert),
    /// Holds a lock while a program runs, or until a signal arrives
    Lock(lock::Lock),
    /// Takes part in an election, or shows its leader
    Elect(elect::Elect),
    /// Lists the options that every command has
    Options,
    /// Prints the version of kvctl
    Version,
    /// Generates a completion script for a shell
    Completion(completion::Completion),
    /// Manages contexts, which are named connection settings: list, use, set, show, delete
    Config(config::Config),
    /// Lists keys and directories with counts and sizes
    Ls(ls::Ls),
    /// Shows keys and directories as a tree, with counts and sizes
    Tree(ls::Tree),
    /// Sets the value of a key, with an optional lifetime or condition
    Set(v2::write::Set),
    /// Creates a key that does not exist yet
    Mk(v2::write::Mk),
    /// Changes the value of a key that exists
    Update(v2::write::Update),
    /// Creates a directory, with an optional lifetime
    Mkdir(v2::dirs::Dir),
    /// Creates a directory, or changes its lifetime
    Setdir(v2::dirs::Dir),
    /// Changes the lifetime of a directory
    Updatedir(v2::dirs::Dir),
    /// Removes a key, or a directory with its contents
    Rm(v2::rm::Rm),
    /// Removes an empty directory, or a key
    Rmdir(v2::rm::Rmdir),
    /// Runs a program whenever a key changes
    // `export` begins the same way.
    #[command(alias = "ex")]
    ExecWatch(v2::exec_watch::ExecWatch),
    /// Shows the health of each member
    ClusterHealth(v2::cluster::ClusterHealth),
    /// Saves a snapshot in a new file
    // `backups` begins the same way.
    #[command(aliases = ["b", "ba", "bac", "back", "backu"])]
    Backup(v2::cluster::Backup),
    /// Prints a manual page, or writes one for each command
    #[command(after_help = "Examples:
  kvctl man | man -l -                      read the page of kvctl itself
  kvctl man --command get | man -l -        read the page of a command
  kvctl man /usr/local/share/man/man1       install all pages (man kvctl-get)")]
    Man(command_line::ManCommand),
}

impl Command {
    pub(crate) async fn run(self, globals: &GlobalArgs) -> Result<(), Failure> {
        match self {
            Self::Get(command) => command.run(globals).await,
            Self::Put(command) => command.run(globals).await,
            Self::Edit(command) => command.run(globals).await,
            Self::Del(command) => command.run(globals).await,
            Self::Export(command) => command.run(globals).await,
            Self::Import(command) => command.run(globals).await,
            Self::Txn(command) => command.run(globals).await,
            Self::Watch(command) => command.run(globals).await,
            Self::History(command) => command.run(globals).await,
            Self::Diff(command) => command.run(globals).await,
            Self::Undo(command) => command.run(globals).await,
            Self::Ui(command) => command.run(globals).await,
            Self::Kube(command) => command.run(globals).await,
            Self::Compaction(command) => command.run(globals).await,
            Self::Lease(command) => command.run(globals).await,
            Self::Status(command) => command.run(globals).await,
            Self::Doctor(command) => command.run(globals).await,
            Self::Backups(command) => command.run(globals).await,
            Self::Endpoint(command) => command.run(globals).await,
            Self::Member(command) => command.run(globals).await,
            Self::Alarm(command) => command.run(globals).await,
            Self::Du(command) => command.run(globals).await,
            Self::Top(command) => command.run(globals).await,
            Self::Defrag(command) => command.run(globals).await,
            Self::Snapshot(command) => command.run(globals).await,
            Self::MakeMirror(command) => command.run(globals).await,
            Self::Check(command) => command.run(globals).await,
            Self::Downgrade(command) => command.run(globals).await,
            Self::MoveLeader(command) => command.run(globals).await,
            Self::Auth(command) => command.run(globals).await,
            Self::User(command) => command.run(globals).await,
            Self::Role(command) => command.run(globals).await,
            Self::Cert(command) => command.run(globals).await,
            Self::Lock(command) => command.run(globals).await,
            Self::Elect(command) => command.run(globals).await,
            Self::Options => help::options(),
            Self::Version => help::version(),
            Self::Completion(command) => command.run(),
            Self::Config(command) => command.run(globals),
            Self::Ls(command) => command.run(globals).await,
            Self::Tree(command) => command.run(globals).await,
            Self::Set(command) => command.run(globals).await,
            Self::Mk(command) => command.run(globals).await,
            Self::Update(command) => command.run(globals).await,
            Self::Mkdir(command) => command.make(globals).await,
            Self::Setdir(command) => command.set_lifetime(globals, false).await,
            Self::Updatedir(command) => command.set_lifetime(globals, true).await,
            Self::Rm(command) => command.run(globals).await,
            Self::Rmdir(command) => command.run(globals).await,
            Self::ExecWatch(command) => command.run(globals).await,
            Self::ClusterHealth(command) => command.run(globals).await,
            Self::Backup(command) => command.run(globals).await,
            Self::Man(command) => help::man(command),
        }
    }
}

/// Warns about arguments of commands that take none. They are ignored, as in etcdctl.
fn note_ignored(args: &[String], advice: &str) {
    if !args.is_empty() {
        print::kvctl_note(&format!("warning: ignored: {}; {advice}", args.join(" ")));
    }
}

/// Parses an integer flag. As in etcdctl, `010` is 8.
fn int(text: &str) -> Result<i64, String> {
    crate::go::parse_int(text, 0).or_else(|_| base::text::parse_integer(text))
}

/// Fails if both flags are set.
fn one_of(a: &str, a_set: bool, b: &str, b_set: bool) -> Result<(), Failure> {
    if a_set && b_set {
        return Err(Failure::bad_arguments(format!(
            "`{a}` and `{b}` cannot be set at the same time, choose one"
        )));
    }
    Ok(())
}
