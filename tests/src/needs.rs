//! Programs that a machine may lack. A test that needs one is skipped, and says so. In CI it fails instead.

use std::io::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};

use crate::{Target, go_binary};

/// Says that the running test, or a part of it, is skipped.
pub fn skip(why: &str) {
    let thread = std::thread::current();
    // The test runner captures `eprintln`.
    let _ = writeln!(std::io::stderr(), "SKIPPED in {}: {why}", thread.name().unwrap_or("a test"));
}

fn optional(found: Result<PathBuf>, required_by: &str) -> Option<PathBuf> {
    let is_required = std::env::var_os(required_by).is_some_and(|value| value == "1");
    let report = |error: &anyhow::Error| {
        assert!(!is_required, "{error:#}");
        skip(&format!("{error:#}"));
    };
    found.inspect_err(report).ok()
}

/// True if `tests/go/build` has built etcd.
pub fn has_etcd() -> bool {
    optional(Target::Etcd.binary(), "KVD_REQUIRE_ETCD").is_some()
}

/// Returns a program of `tests/go/build`.
pub fn go_program(name: &str) -> Option<PathBuf> {
    optional(go_binary(name), "KVD_REQUIRE_ETCD")
}

/// Returns a program of the system that `.ci/run` installs, such as `age`, or Debian's `etcd`.
pub fn system_program(name: &str) -> Option<PathBuf> {
    let mut paths = ["/usr/bin", "/usr/sbin"].into_iter().map(|dir| Path::new(dir).join(name));
    let found =
        paths.find(|path| path.is_file()).with_context(|| format!("{name} is not installed"));
    optional(found, "KVD_REQUIRE_ETCD")
}

/// True if the system has all these programs.
pub fn has_programs(names: &[&str]) -> bool {
    names.iter().all(|name| system_program(name).is_some())
}

/// Returns a program that only `.ci/nightly` installs.
pub fn nightly_program(found: Result<PathBuf>) -> Option<PathBuf> {
    optional(found, "KVD_REQUIRE_ALL")
}
