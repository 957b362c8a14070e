//! Keys that a command names: one key, a range, all keys with a prefix, or all keys from one on.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;

use crate::failure::Failure;

/// `key` and `range_end` of a request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Keys {
    pub(crate) key: Vec<u8>,
    pub(crate) range_end: Vec<u8>,
}

/// As a range end, "no end". As a key, the first possible one.
const ZERO: &[u8] = b"\0";

impl Keys {
    /// Returns the keys for `<key> [range_end]` with `--prefix` or `--from-key`.
    pub(crate) fn of(args: &[OsString], prefix: bool, from_key: bool) -> Result<Self, Failure> {
        let (key, range_end) = match args {
            [] => (&[][..], None),
            [key] => (bytes(key), None),
            [key, range_end, ..] => (bytes(key), Some(bytes(range_end))),
        };
        if range_end.is_some() && (prefix || from_key) {
            return Err(Failure::bad_arguments(
                "too many arguments, only accept one argument when `--prefix` or `--from-key` is set",
            ));
        }
        Ok(match range_end {
            Some(range_end) => Self { key: key.to_vec(), range_end: range_end.to_vec() },
            None if prefix && !key.is_empty() => {
                Self { key: key.to_vec(), range_end: prefix_end(key) }
            }
            None if prefix || from_key => {
                let first = if key.is_empty() { ZERO } else { key };
                Self { key: first.to_vec(), range_end: ZERO.to_vec() }
            }
            None => Self { key: key.to_vec(), range_end: Vec::new() },
        })
    }

    /// Returns the keys for `[key]` with `--prefix`. No key means all.
    pub(crate) fn or_all(key: Option<&OsString>, prefix: bool) -> Result<Self, Failure> {
        match key {
            Some(key) if key.is_empty() && !prefix => {
                Err(Failure::bad_arguments("the key is empty; --prefix '' names all keys"))
            }
            Some(key) => Self::of(std::slice::from_ref(key), prefix, false),
            None => Ok(Self::below(b"")),
        }
    }

    /// Returns all keys in a directory, whose name ends with a slash. The root contains all keys.
    pub(crate) fn below(directory: &[u8]) -> Self {
        match directory {
            [] => Self { key: ZERO.to_vec(), range_end: ZERO.to_vec() },
            _ => Self { key: directory.to_vec(), range_end: prefix_end(directory) },
        }
    }

    /// Leaves out the keys of a range that come before `first`.
    pub(crate) fn starting_at(self, first: &[u8]) -> Self {
        Self { key: self.key.max(first.to_vec()), ..self }
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        match &self.range_end[..] {
            [] => *self.key == *key,
            end => *self.key <= *key && (end == ZERO || key < end),
        }
    }
}

pub(crate) fn bytes(argument: &OsStr) -> &[u8] {
    argument.as_bytes()
}

/// Returns the arguments that name a key or a prefix, for a command that a message proposes.
pub(crate) fn key_words(key: &OsStr, is_prefix: bool) -> String {
    let flag = if is_prefix { "--prefix " } else { "" };
    let separator = if bytes(key).starts_with(b"-") { "-- " } else { "" };
    format!("{flag}{separator}{}", base::text::shell_word(key))
}

/// Returns the end of the level that begins at `start`: the position behind its slash. As in the
/// server's sums, a slash at the very beginning does not end a level.
pub(crate) fn level_end(name: &[u8], start: usize) -> Option<usize> {
    let slash = name.get(start + 1..)?.iter().position(|byte| *byte == b'/')?;
    Some(start + slash + 2)
}

/// Returns the first key after `key`.
pub(crate) fn after(key: &[u8]) -> Vec<u8> {
    [key, ZERO].concat()
}

/// Returns the first key after all keys with `prefix`, or "no end" if these are the last ones.
pub(crate) fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    match prefix.iter().rposition(|byte| *byte < 0xff) {
        Some(last) => {
            let mut end = prefix[..=last].to_vec();
            end[last] += 1;
            end
        }
        None => ZERO.to_vec(),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::ffi::OsStringExt;

    use super::*;

    fn check(args: &[&[u8]], prefix: bool, from_key: bool, key: &[u8], range_end: &[u8]) {
        let args: Vec<OsString> = args.iter().map(|a| OsString::from_vec(a.to_vec())).collect();
        let keys = Keys::of(&args, prefix, from_key).unwrap();
        assert_eq!((keys.key.as_slice(), keys.range_end.as_slice()), (key, range_end), "{args:?}");
    }

    #[test]
    fn key_arguments_are_converted_to_ranges() {
        check(&[b"a"], false, false, b"a", b"");
        check(&[b"a", b"c"], false, false, b"a", b"c");
        check(&[b"a", b"c", b"ignored"], false, false, b"a", b"c");
        check(&[b"a"], true, false, b"a", b"b");
        check(&[b"a\xff\xff"], true, false, b"a\xff\xff", b"b");
        check(&[b"\xff"], true, false, b"\xff", b"\0");
        check(&[b""], true, false, b"\0", b"\0");
        check(&[b"a"], false, true, b"a", b"\0");
        check(&[b""], false, true, b"\0", b"\0");
    }

    #[test]
    fn a_range_end_conflicts_with_prefix() {
        let args = ["a".into(), "b".into()];
        assert_eq!(
            Keys::of(&args, true, false).unwrap_err().exit,
            crate::failure::Exit::BadArguments
        );
    }
}
