//! Operations on a cluster that several commands, the console and completion share. Each makes its calls
//! over a [`Session`](crate::session::Session).

pub(crate) mod backup_file;
pub(crate) mod backups;
pub(crate) mod delete_confirmation;
pub(crate) mod draft;
pub(crate) mod dry_run;
pub(crate) mod edit;
pub(crate) mod endpoints;
pub(crate) mod history;
pub(crate) mod history_checks;
pub(crate) mod key_tree;
pub(crate) mod kube;
pub(crate) mod lease;
pub(crate) mod member_name;
pub(crate) mod pages;
pub(crate) mod plan;
pub(crate) mod prefix_hint;
pub(crate) mod snapshot;
mod store_diff;
pub(crate) mod undo;
pub(crate) mod usage;
pub(crate) mod watch_stream;
