//! The objects that a Kubernetes API server stores: reads and writes their values, and makes manifests of
//! them. The crate does no I/O; `kvctl kube` gives it keys and values.
//!
//! ```text
//!  stored value --decrypt--> --decompress--> protobuf, JSON or CBOR --> Object (JSON) --> YAML, manifest
//!              `encryption`      `stored`    `protobuf` with `schema`                 `view`, `undelete`
//! ```
//! Values are not trusted: a damaged one is an error, and what is not understood is shown with a warning.
//!
//! For `undelete`, [`incidents`] groups the deletions, [`undelete`] turns the [`findings`] into a plan,
//! [`plan_table`] shows that, and [`requests`] has the bodies that carry it out.

mod definition;
pub mod deletion;
mod encryption;
pub mod findings;
mod formats;
pub mod incidents;
mod manifest;
mod object;
mod order;
pub mod plan_table;
mod protobuf;
pub mod requests;
pub mod resources;
mod schema;
pub mod selector;
mod skips;
mod stored;
pub mod undelete;
pub mod view;
pub mod volumes;

pub use encryption::Keyring;
pub use formats::parse_yaml;
pub use manifest::rollback;
pub use object::{Object, merge_patch};
pub use stored::is_object;

/// The warning about an object that an edit would damage.
const NOT_UTF8: &str = "it has a text that is not UTF-8";

/// The part of an object that is needed. Leaving out the rest saves most of the time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Detail {
    /// The kind and the metadata, without `managedFields`. There may be more.
    Metadata,
    WithoutManagedFields,
    All,
}

/// Reason why a value cannot be read or written. The text follows the name of the object and a colon.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("it is encrypted; add --encryption-config FILE, with the file that the API server has")]
    Encrypted,
    #[error(
        "it is encrypted with KMS, so only the API server can read it; 'kvctl history' and 'kvctl undo' work on its key"
    )]
    Kms,
    #[error("{0}")]
    Invalid(String),
}

fn invalid(why: impl std::fmt::Display) -> Error {
    Error::Invalid(why.to_string())
}
