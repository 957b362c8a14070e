//! Authentication of clients, and authorization of their requests.
//!
//! ```text
//!  authorizer  credentials of a call (a token, or the name in a certificate), and its permissions;
//!              the services call it
//!  devices     limits of the certificates of single devices
//!  tokens/     from a token to a user: random tokens that members store, or signed claims
//!  passwords   hashing, on separate threads
//! ```
//! A member sets root's new password from a file in the data directory (`maintenance/startup.rs`).
//!
//! Users, roles and permissions are in the store (`mvcc/auth`), and so is the table of the permissions
//! that each field needs. Writes are checked when they are applied, reads on the member that serves them.
//!
//! # Invariants
//! - A client's command has its user, or none. Without a user it has no permissions while authentication
//!   is enabled. Only commands that the leader issues itself (with `only_in_term`) need no permission.
//! - A device is never root. Its limits are checked before a proposal, so a command does not carry them.
//! - Passwords are neither in log entries nor in log lines.

mod authorizer;
pub mod devices;
mod passwords;
mod tokens;

pub use authorizer::{AuthorizedAt, Authorizer, Client, CommonName, Denied};
pub use passwords::{PasswordError, Passwords};
pub use tokens::Tokens;
