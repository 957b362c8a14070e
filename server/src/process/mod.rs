//! The process: opens the data, starts the threads, and ends them in order.
//!
//! | file | |
//! |---|---|
//! | `server.rs` | starts and stops all parts of a member |
//! | `start.rs` | decides by the data directory how the member starts, or that it must not |
//! | `member.rs` | opens the data directory, or creates it |
//! | `takeover` | converts the data of etcd in the data directory, together with the other members |
//! | `ignored_etcd.rs` | stops a new member if etcd has used other directories with the same settings |
//! | `bootstrap.rs` | finds out whether the member creates a cluster or joins one |
//! | `new_cluster.rs` | removes the other members of a lost cluster |
//! | `peer_search.rs` | finds the other members after all addresses have changed |
//! | `discovery` | finds the members of a new cluster by DNS, or in a list of another cluster |
//! | `systemd.rs` | reports to the service manager, and to its watchdog |
//! | `lobby.rs` | answers on the ports while a takeover or a repair waits for the other members |
//! | `repair` | with `--self-repair`, gets a member with damaged files running again |
//! | `rejoin.rs` | has a member replaced that has lost its data |
//! | `upkeep.rs`, `own_directory.rs` | look after the data directory while the member runs |

pub mod bootstrap;
mod discovery;
pub mod ignored_etcd;
mod lobby;
pub mod member;
pub mod new_cluster;
mod own_directory;
pub mod ownership;
pub mod peer_search;
mod rejoin;
mod repair;
pub mod server;
pub mod start;
pub mod systemd;
pub mod takeover;
mod upkeep;

pub use server::run;
