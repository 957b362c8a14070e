//! Snapshot files: the whole applied state in one file, in the format of etcd's snapshots.
//!
//! A file is a bbolt image followed by its SHA-256 ([`bolt`]), with the buckets that etcd uses
//! ([`buckets`]). So `etcdctl snapshot status` reads the files of kvd, a real etcd can be restored
//! from one, and kvd loads files that etcd saved. The newest file and the log after it define this
//! member's state; the engine is only a cache of both.
//!
//! # Invariants
//! - A file under its final name is complete and verified: it is written under another name,
//!   synced, read back and compared, and only then renamed.
//! - Only the small tables are held in memory. Files are written and read in one pass.
//! - Readers trust nothing in a file. Damage anywhere is [`crate::Fatal::Damaged`], never a panic.

mod buckets;
mod live;
mod load;
mod read;
mod save;
mod source;
mod status;
mod stream;

#[cfg(test)]
mod tests;

pub use bolt::open_given;
pub use live::LiveDatabase;
pub use load::{copy, load, mount};
pub use read::{Changes, Checksum, Snapshot, scrub};
pub use save::{
    Saved, file_name, list, open_listed, prune, remove_damaged, remove_unfinished, save, set_aside,
    unfinished_name,
};
pub use source::{
    Change, RESTORE_REVISION_BUMP, Source, State, WithBumpedRevision, WithNewMembership,
};
pub use status::Status;
pub use stream::SnapshotStream;
