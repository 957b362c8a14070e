//! The releases of etcd that are aged, with their programs and flags.

use std::fmt;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use clap::ValueEnum;
use harness::go_binary;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum Release {
    #[value(name = "3.4")]
    V3_4,
    #[value(name = "3.5.16")]
    V3_5,
    #[value(name = "3.6")]
    V3_6,
    #[value(name = "3.7")]
    V3_7,
}

impl Release {
    pub(super) fn previous(self) -> Option<Self> {
        match self {
            Self::V3_4 => None,
            Self::V3_5 => Some(Self::V3_4),
            Self::V3_6 => Some(Self::V3_5),
            Self::V3_7 => Some(Self::V3_6),
        }
    }

    /// The version that a cluster reports once all its members run this release.
    pub(super) fn cluster_version(self) -> &'static str {
        match self {
            Self::V3_4 => "3.4.0",
            Self::V3_5 => "3.5.0",
            Self::V3_6 => "3.6.0",
            Self::V3_7 => "3.7.0",
        }
    }

    pub(super) fn server(self) -> Result<PathBuf> {
        match self {
            Self::V3_4 => debian_program("etcd", "etcd-server"),
            Self::V3_5 | Self::V3_6 => go_binary(&format!("etcd-{self}")),
            Self::V3_7 => go_binary("etcd"),
        }
    }

    /// The program of this release that has `snapshot restore`.
    pub(super) fn restore_tool(self) -> Result<PathBuf> {
        match self {
            Self::V3_4 => debian_program("etcdctl", "etcd-client"),
            Self::V3_5 | Self::V3_6 => go_binary(&format!("etcdutl-{self}")),
            Self::V3_7 => go_binary("etcdutl"),
        }
    }

    /// The flag that makes a leader send a snapshot to a member that lags only a little. etcd 3.4
    /// has none: it keeps 5,000 entries before its snapshot, until it is restarted.
    pub(super) fn short_log_flag(self) -> Option<&'static str> {
        match self {
            Self::V3_4 => None,
            Self::V3_5 => Some("--experimental-snapshot-catchup-entries=10"),
            Self::V3_6 | Self::V3_7 => Some("--snapshot-catchup-entries=10"),
        }
    }
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().expect("no variant is skipped").get_name())
    }
}

fn debian_program(name: &str, package: &str) -> Result<PathBuf> {
    let path = Path::new("/usr/bin").join(name);
    ensure!(path.is_file(), "there is no {}; install Debian 12's {package}", path.display());
    Ok(path)
}
