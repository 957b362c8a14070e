//! The black-box harness: runs real server processes, and sends requests to them.
//!
//! Nothing here links the store or the server. Tests use processes and gRPC only, so that every
//! check also runs against a real etcd: `TARGET=etcd` replaces kvd by the etcd that
//! `tests/go/build` has built. The expected answers are recorded in this way.
//!
//! - [`Node`]: a server process with its data directory, ports and captured log. It can be started,
//!   stopped, killed and paused. Synchronous, for use inside and outside of tokio.
//! - [`Cluster`]: several nodes, and the network between them, in which connections can be cut.
//!   [`Members`] has its requests and waits.
//! - [`Client`]: the generated gRPC clients over one connection, without checks, because many tests
//!   send invalid requests.
//! - [`check_files`]: checks the files of a killed member with `kvutl check`.
//! - [`http`], [`certs`]: a client for HTTP pages and the JSON gateway; certificates for TLS.
//! - [`script`]: golden scripts, `tests/scripts/*/*`: requests with the answers of etcd.
//! - [`differential`]: sends random requests to two servers and compares the answers field by
//!   field.
//! - [`history`]: records what clients received during faults, and checks that it is consistent.
//! - [`workload`]: runs the clients of a workload during faults.
//! - [`lag`]: members that repeatedly need snapshots under load.
//! - [`text`]: prints answers completely, and in the same form on every run.
//!
//! # Environment
//!
//! | variable | meaning |
//! |---|---|
//! | `TARGET` | `kvd` (default) or `etcd`: what [`Target::from_env`] runs |
//! | `KVD_BIN` | the kvd to run, instead of the one next to the running test |
//! | `KVD_ETCD` | the etcd to run, instead of `target/go/etcd` |
//! | `KVD_SKIPS` | absolute path of a file to which [`skip`] appends `TEST: reason` |
//! | `UPDATE_GOLDENFILES` | `1`: scripts are rewritten with what the target answers |

pub mod certs;
mod client;
mod cluster;
pub mod differential;
mod disk_image;
mod files;
pub mod history;
pub mod http;
pub mod lag;
pub mod machine_faults;
mod needs;
mod node;
mod ports;
pub mod script;
mod seed;
mod skips;
mod target;
pub mod text;
pub mod workload;

pub use client::Client;
pub use cluster::{
    Cluster, ClusterOptions, Members, NetworkFault, STABLE_ELECTION_TIMEOUT, WAIT_TIMEOUT,
    enter_namespace,
};
pub use disk_image::{DiskImage, Freeze};
pub use files::{ExpectedFiles, check_files, findings};
pub use needs::{
    can_unshare, go_program, has_etcd, has_ipv6, has_programs, has_root, system_program,
    targets_kvd,
};
pub use node::{EXIT_PERMANENT, Node, NodeOptions};
pub use ports::free_port;
pub use seed::random_seed;
pub use skips::skip;
pub use target::{Target, build_programs, go_binary, workspace_binary};
