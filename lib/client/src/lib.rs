//! What `kvctl` and `kvd` share as clients of members: finding them, connecting to them, and judging their health.

pub mod dns;
pub mod health;
pub mod transport;
