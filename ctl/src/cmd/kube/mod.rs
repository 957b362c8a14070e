//! `kube`: reads, restores and repairs the objects of Kubernetes without its API server. The crate `kube`
//! understands the values; these modules find the keys.

mod api;
mod apply;
mod call_off;
mod changes;
mod cluster;
mod dependents;
mod find;
mod findings;
mod get;
mod incidents;
mod kubectl;
mod neighbours;
mod proxy;
mod repair;
mod restore;
mod rollback;
mod selection;
mod show;
mod undelete;
mod volume_guard;
mod waiting;

use base::suggest;
use clap::{Args, Subcommand};

use crate::failure::{Exit, Failure};
use crate::operations::kube::store::StorageArgs;
use crate::options::GlobalArgs;

#[derive(Args, Debug)]
#[command(
    after_help = "These commands need no API server. get, edit and delete also work with an etcd.

Examples:
  kvctl kube get deployment web -n shop -o yaml
  kvctl kube history deployment web -n shop
  kvctl kube incidents
  kvctl kube undelete --last --apply"
)]
pub(crate) struct Kube {
    #[command(flatten)]
    storage: StorageArgs,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// Lists or prints objects, as they are, were, or are in a backup
    Get(get::Get),
    /// Shows each change of objects as a diff
    History(changes::History),
    /// Shows how objects differ between two moments
    Diff(changes::Diff),
    /// Lists deleted objects
    Deleted(changes::Deleted),
    /// Lists deletions in groups, each of which undelete can restore
    Incidents(incidents::Incidents),
    /// Brings back deleted objects: an incident, all since a moment, or one with its contents
    Undelete(undelete::Undelete),
    /// Rolls an object back to an earlier state
    Rollback(rollback::Rollback),
    /// Changes a stored object, without the checks of the API server
    Edit(repair::Edit),
    /// Removes a stored object at once, without waiting for its finalizers
    Delete(repair::Delete),
}

impl Kube {
    pub(super) async fn run(self, globals: &GlobalArgs) -> Result<(), Failure> {
        let storage = &self.storage;
        suggest::set_storage_flags(storage.words());
        match self.command {
            Command::Get(command) => command.run(storage, globals).await,
            Command::History(command) => command.run(storage, globals).await,
            Command::Diff(command) => command.run(storage, globals).await,
            Command::Deleted(command) => command.run(storage, globals).await,
            Command::Incidents(command) => command.run(storage, globals).await,
            Command::Undelete(command) => command.run(storage, globals).await,
            Command::Rollback(command) => command.run(storage, globals).await,
            Command::Edit(command) => command.run(storage, globals).await,
            Command::Delete(command) => command.run(storage, globals).await,
        }
    }
}

fn failed(message: impl std::fmt::Display) -> Failure {
    Failure::new(Exit::Error, message)
}
