//! Reads the files of a member without changing them: all writes stay in memory. `kvutl` inspects a member
//! this way, and `kvd recover` builds a new cluster from what it finds. Only [`repair`] writes.

mod log;
mod newest;
mod overlay;
pub mod repair;
pub mod salvage;

pub use log::{Log, Observer, from_snapshot, read_all_rows, state, undecodable_entry};
pub use newest::NewestState;
