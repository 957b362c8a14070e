//! The commands of `kvd` besides running a member: `init`, `join`, `restore` and `config`.

pub mod config_command;
pub mod setup;
