//! The file of `export` and `import`: a JSON array with one key on each line.
//!
//! ```text
//! [
//!   {"key": "/app/db", "value": "postgres://pi1"},
//!   {"key": "/app/logo", "value_base64": "iVBORw0KGgo="}
//! ]
//! ```
//! It has no revisions or times, so equal keys always give the same bytes.

mod read;
#[cfg(test)]
mod tests;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::Value;

pub(crate) use self::read::{Contents, Limits, read};
use super::changes::as_text;

/// Renders a file piece by piece. Until [`Self::end`], it is invalid, so an interrupted export cannot be imported.
#[derive(Default)]
pub(crate) struct Writer {
    pub(crate) keys: usize,
}

impl Writer {
    pub(crate) fn entry(&mut self, key: &[u8], value: &[u8]) -> String {
        let separator = if self.keys == 0 { '[' } else { ',' };
        self.keys += 1;
        format!("{separator}\n  {{{}, {}}}", field("key", key), field("value", value))
    }

    pub(crate) fn end(&self) -> &'static str {
        if self.keys == 0 { "[]\n" } else { "\n]\n" }
    }
}

fn field(name: &str, bytes: &[u8]) -> String {
    match as_text(bytes) {
        Some(text) => format!(r#""{name}": {}"#, Value::from(text)),
        None => format!(r#""{name}_base64": "{}""#, BASE64_STANDARD.encode(bytes)),
    }
}
