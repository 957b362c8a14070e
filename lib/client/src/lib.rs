//! What `kvctl` and `kvd` share as clients of members: finding them, connecting to them, judging their health, and
//! describing their changes.

pub mod changes;
pub mod config_file;
pub mod dns;
pub mod health;
pub mod transport;
