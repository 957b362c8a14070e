//! What `undelete` has found in the history and in the cluster: the input of a plan.

use crate::Object;

/// An object in its last version before its deletion began.
pub struct Deleted {
    pub object: Object,
    /// The object of the same name that exists now.
    pub present: Option<Object>,
    /// The key without the prefix of the API server.
    pub path: String,
    pub chosen: Chosen,
    pub was_called_off: bool,
    pub incident: Option<i64>,
    /// The revision at which its deletion began; 0 if that is not known.
    pub revision: i64,
    /// The words that name it on a command line, such as `secrets db -n shop`.
    pub words: String,
    /// The option of `undelete` that selects this version, such as `--to 4711`.
    pub origin: String,
}

/// How the user has asked for an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Chosen {
    /// As the one object of the command, with which all others come back.
    AsSubject,
    /// By its name, among the deletions of a period or an incident.
    ByName,
    WithOthers,
}

/// What the cluster has now.
#[derive(Default)]
pub struct Surroundings {
    pub volumes: Vec<Object>,
    /// The last versions of deleted volumes, the newest first.
    pub deleted_volumes: Vec<Object>,
    pub claims: Vec<Object>,
    pub services: Vec<Object>,
    pub namespaces: Vec<Object>,
    pub definitions: Vec<Object>,
}
