//! Operations on a cluster that several commands and completion share. Each makes its calls over a
//! [`Session`](crate::session::Session).

pub(crate) mod backup_file;
pub(crate) mod delete_confirmation;
pub(crate) mod dry_run;
pub(crate) mod history;
pub(crate) mod history_checks;
mod history_join;
pub(crate) mod key_tree;
pub(crate) mod lease;
pub(crate) mod pages;
pub(crate) mod undo;
pub(crate) mod watch_stream;
