//! What a machine may lack. Each function reports a skip if it does not find what it looks for.

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};

use crate::{Target, go_binary, skip};

fn optional(found: Result<PathBuf>) -> Option<PathBuf> {
    found.inspect_err(|error| skip(&format!("{error:#}"))).ok()
}

fn skip_unless(is_available: bool, reason: &str) -> bool {
    if !is_available {
        skip(reason);
    }
    is_available
}

/// True if `tests/go/build` has built etcd.
pub fn has_etcd() -> bool {
    optional(Target::Etcd.binary()).is_some()
}

/// Returns a program of `tests/go/build`.
pub fn go_program(name: &str) -> Option<PathBuf> {
    optional(go_binary(name))
}

/// Returns a program of the system, such as `age`, or Debian's `etcd`.
pub fn system_program(name: &str) -> Option<PathBuf> {
    let mut paths = ["/usr/bin", "/usr/sbin"].into_iter().map(|dir| Path::new(dir).join(name));
    let found =
        paths.find(|path| path.is_file()).with_context(|| format!("{name} is not installed"));
    optional(found)
}

/// True if the system has all these programs.
pub fn has_programs(names: &[&str]) -> bool {
    names.iter().all(|name| system_program(name).is_some())
}

/// True if the tests run as root.
pub fn has_root() -> bool {
    skip_unless(rustix::process::geteuid().is_root(), "needs root")
}

/// True if `unshare` works with these flags. A container may refuse it even to root.
pub fn can_unshare(flags: &[&str]) -> bool {
    let output = Command::new("unshare").args(flags).arg("true").output();
    let is_permitted = output.is_ok_and(|output| output.status.success());
    skip_unless(is_permitted, &format!("needs permission for `unshare {}`", flags.join(" ")))
}

/// True if the loopback device has an IPv6 address.
pub fn has_ipv6() -> bool {
    skip_unless(TcpListener::bind("[::1]:0").is_ok(), "needs IPv6")
}

/// True unless `TARGET` is etcd. For checks of what only kvd does.
pub fn targets_kvd() -> bool {
    let target = Target::from_env().expect("TARGET is valid");
    skip_unless(target == Target::Kvd, "does not apply to etcd")
}
