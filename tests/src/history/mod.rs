//! Records the calls of clients while members are killed, paused, partitioned and damaged, and
//! checks that one order of all calls explains the answers.
//!
//! A [`client_pool::ClientPool`] writes, reads, watches and compacts at all members during the
//! faults, and records every answer. No value is written twice. After each round the faults end,
//! [`inspect`] reads the whole history and the present state, and the [`check::Checker`] compares
//! the round with them.
//!
//! - [`data`]: the data of a history. [`model`]: a model of the store, which also generates correct
//!   histories. [`linearizability`]: a second check, which uses no revisions.
//! - [`client_pool::SharedState`]: the revisions that the clients have seen. [`write_generator`]:
//!   generates the writes.
//! - [`wire`]: converts between gRPC messages and the data. [`cluster_test`]: runs all of it with
//!   a [`crate::Cluster`], and counts calls and events.
//! - [`record`]: saves a round to a file, to read it and to check it again.

pub mod data;
pub mod model;

pub mod check;
pub mod linearizability;
pub mod record;
pub mod wire;

pub mod client_pool;
pub mod cluster_test;
pub mod inspect;
pub mod write_generator;
