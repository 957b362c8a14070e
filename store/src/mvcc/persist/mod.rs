//! The rows in the engine: their formats, checkpoints and compactions, and the start from them.

pub(crate) mod backlog;
pub(crate) mod checkpoint;
pub(crate) mod compact;
pub(crate) mod compactions;
pub(crate) mod key_row;
pub(crate) mod meta;
pub(crate) mod open;
pub(crate) mod rebuild;
pub(crate) mod rows;
pub(crate) mod version_batch;
