//! etcd versions that clients see: the member's own, and the cluster's.
//!
//! As in etcd, the cluster's version is the oldest minor version of its members. Each member derives it from
//! the responses to its probes. It is not in the log, because the format of kvd's data does not depend on it.

use std::fmt;
use std::sync::{PoisonError, RwLock};

/// Version of kvd itself.
pub const KVD_VERSION: &str = env!("CARGO_PKG_VERSION");

/// Version assumed for members that do not report one.
pub const DEFAULT_PEER_VERSION: &str = "3.6.16";

/// A minor version. The patch version does not count for a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Minor {
    pub major: u64,
    pub minor: u64,
}

impl Minor {
    /// Reads `3.5` or `3.5.1` as etcd does.
    pub fn parse(text: &str) -> Option<Self> {
        let whole = |text: &str| {
            let core = text.split(['+', '-']).next()?;
            let numbers: Vec<u64> =
                core.splitn(3, '.').map(|number| number.parse().ok()).collect::<Option<_>>()?;
            match numbers[..] {
                [major, minor, _] => Some(Self { major, minor }),
                _ => None,
            }
        };
        whole(text).or_else(|| whole(&format!("{text}.0")))
    }

    /// Formats the version as `3.7`, for texts in which etcd omits the patch version.
    pub fn short(self) -> String {
        format!("{}.{}", self.major, self.minor)
    }
}

impl fmt::Display for Minor {
    /// `3.7.0`, as etcd writes the versions of clusters and of storage.
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(to, "{}.{}.0", self.major, self.minor)
    }
}

pub struct Versions {
    /// `--server-version`.
    pub server: String,
    cluster: RwLock<Option<Minor>>,
}

impl Versions {
    pub fn new(server: String) -> Self {
        Self { server, cluster: RwLock::new(None) }
    }

    /// Version of the cluster. `None` until this member has probed the others for the first time.
    pub fn cluster(&self) -> Option<Minor> {
        *self.cluster.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets the cluster's version to the oldest one among this member's and `others`, the known versions
    /// of the other members.
    pub fn update_cluster<'a>(&self, others: impl Iterator<Item = &'a str>) {
        let oldest = others.filter_map(Minor::parse).chain(Minor::parse(&self.server)).min();
        let before = std::mem::replace(
            &mut *self.cluster.write().unwrap_or_else(PoisonError::into_inner),
            oldest,
        );
        if let (Some(before), Some(after)) = (before, oldest)
            && before != after
        {
            tracing::info!("the cluster's etcd version is {after}; it was {before}");
        }
    }

    /// The page `/version`, with etcd's fields in etcd's order, and then the version of kvd.
    pub fn to_json(&self) -> String {
        let cluster = self.cluster().map(|version| version.to_string());
        format!(
            r#"{{"etcdserver":"{}","etcdcluster":"{}","storage":"{}","kvd":"{KVD_VERSION}"}}"#,
            self.server,
            cluster.as_deref().unwrap_or("not_decided"),
            cluster.as_deref().unwrap_or("unknown"),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_parsed_as_in_etcd() {
        for (text, expected) in [
            ("3.5", Some((3, 5))),
            ("3.5.0", Some((3, 5))),
            ("3.5.17-rc.1+x", Some((3, 5))),
            ("3", None),
            ("", None),
            ("3.x", None),
            ("3.5.0.1", None),
            ("v3.5", None),
        ] {
            let expected = expected.map(|(major, minor)| Minor { major, minor });
            assert_eq!(Minor::parse(text), expected, "{text}");
        }
    }

    #[test]
    fn the_cluster_version_is_that_of_its_oldest_member() {
        let versions = Versions::new("3.10.2".into());
        let of_etcd = r#""etcdserver":"3.10.2","etcdcluster":"not_decided","storage":"unknown""#;
        assert_eq!(versions.to_json(), format!(r#"{{{of_etcd},"kvd":"{KVD_VERSION}"}}"#));
        for (others, cluster) in [
            (vec!["3.9.17", "3.11.0"], "3.9.0"),
            (vec!["3.11.0", "3.11.0"], "3.10.0"),
            (vec![], "3.10.0"),
        ] {
            versions.update_cluster(others.into_iter());
            assert_eq!(versions.cluster().unwrap().to_string(), cluster);
        }
    }
}
