//! The server that a test runs, and the paths of all programs.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};

/// A server with etcd's API and flags.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    Kvd,
    Etcd,
}

impl Target {
    /// Reads the target from the variable `TARGET`. The default is kvd.
    pub fn from_env() -> Result<Self> {
        match std::env::var("TARGET") {
            Err(_) => Ok(Self::Kvd),
            Ok(name) => name.parse().context("TARGET"),
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Kvd => "kvd",
            Self::Etcd => "etcd",
        }
    }

    /// Path of the server's program.
    ///
    /// # Errors
    /// If it was not built. The message has the command that builds it.
    pub fn binary(self) -> Result<PathBuf> {
        let (variable, default, remedy) = match self {
            Self::Kvd => ("KVD_BIN", profile_dir()?.join("kvd"), "cargo build --bin kvd"),
            Self::Etcd => ("KVD_ETCD", go_dir().join("etcd"), "tests/go/build etcd"),
        };
        let path = std::env::var_os(variable).map_or(default, PathBuf::from);
        if !path.is_file() {
            bail!("no {} at {}: run `{remedy}` or set {variable}", self.name(), path.display());
        }
        Ok(path)
    }

    /// Returns etcd and kvd, or only kvd, with a note, if there is no etcd.
    pub fn both() -> impl Iterator<Item = Self> {
        crate::has_etcd().then_some(Self::Etcd).into_iter().chain([Self::Kvd])
    }

    /// Returns true if the program exists.
    pub fn is_built(self) -> bool {
        self.binary().is_ok()
    }
}

impl std::str::FromStr for Target {
    type Err = anyhow::Error;

    fn from_str(name: &str) -> Result<Self> {
        match name {
            "kvd" => Ok(Self::Kvd),
            "etcd" => Ok(Self::Etcd),
            other => bail!("unknown target '{other}': kvd or etcd"),
        }
    }
}

/// Directory of the programs that were built with the running one's profile.
fn profile_dir() -> Result<PathBuf> {
    let executable = std::env::current_exe().context("the running executable has a path")?;
    let dir = executable.parent().context("an executable is in a directory")?;
    // Test executables are in target/<profile>/deps, binaries in target/<profile>.
    let profile = if dir.ends_with("deps") { dir.parent().unwrap_or(dir) } else { dir };
    Ok(profile.to_path_buf())
}

/// Directory in which `tests/go/build` puts the Go programs.
fn go_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/go")
}

/// Builds programs of this workspace with the profile of the running one, if cargo has started
/// that. cargo has built nothing else, and the programs must not be older.
///
/// # Errors
/// If the build fails. cargo prints the reason.
pub fn build_programs(names: &[&str]) -> Result<()> {
    let Some(cargo) = std::env::var_os("CARGO") else { return Ok(()) };
    let mut command = Command::new(cargo);
    command.arg("build").args(names.iter().map(|name| format!("--bin={name}")));
    command.args(profile_dir()?.ends_with("release").then_some("--release"));
    command.current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(".."));
    // Variables that describe the running program to itself. With them, cargo would compile some
    // crates again.
    let about_this =
        |name: &str| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_");
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_str().is_some_and(about_this)) {
        command.env_remove(name);
    }
    ensure!(
        command.status().context("start cargo")?.success(),
        "{} could not be built",
        names.join(" and ")
    );
    Ok(())
}

/// Path of a program of this workspace, e.g. `kvctl`.
///
/// # Errors
/// If it was not built.
pub fn workspace_binary(name: &str) -> Result<PathBuf> {
    let path = profile_dir()?.join(name);
    if !path.is_file() {
        bail!("no {name} at {}: run `cargo build` first", path.display());
    }
    Ok(path)
}

/// Path of one of the Go programs: `etcd`, `etcdctl`, `etcdutl`, `kine` or `porcupine`.
///
/// # Errors
/// If it was not built.
pub fn go_binary(name: &str) -> Result<PathBuf> {
    let path = go_dir().join(name);
    if !path.is_file() {
        bail!("no {name} at {}: run `tests/go/build {name}`", path.display());
    }
    Ok(path)
}
