//! A running member of a second cluster, such as the one that this cluster was restored from.

use serde::{Deserialize, Serialize};

/// Members of different versions exchange this, so a new field needs a default.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub struct Sighting {
    pub cluster_id: u64,
    pub age: Age,
    pub has_leader: bool,
    pub name: String,
    pub peer_url: String,
}

/// The age of the other cluster, compared with that of the observer's.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Age {
    Older,
    Newer,
    Unknown,
}

impl Age {
    pub fn name(self) -> &'static str {
        match self {
            Self::Older => "older",
            Self::Newer => "newer",
            Self::Unknown => "unknown",
        }
    }

    /// Returns the same comparison from the other cluster's point of view.
    #[must_use]
    pub fn reversed(self) -> Self {
        match self {
            Self::Older => Self::Newer,
            Self::Newer => Self::Older,
            Self::Unknown => Self::Unknown,
        }
    }
}

impl Sighting {
    /// Parses a series of the metric `kvd_other_cluster_member`. Returns `None` for any other series.
    pub(super) fn from_series(series: &str) -> Option<Self> {
        let rest = series.strip_prefix("kvd_other_cluster_member{age=\"")?;
        let (age, rest) = rest.split_once("\",cluster_id=\"")?;
        let (cluster_id, rest) = rest.split_once("\",has_leader=\"")?;
        let (has_leader, rest) = rest.split_once("\",name=\"")?;
        let (name, peer_url) = rest.strip_suffix("\"}")?.split_once("\",peer_url=\"")?;

        let known_age = [Age::Older, Age::Newer].into_iter().find(|it| it.name() == age);
        Some(Self {
            cluster_id: u64::from_str_radix(cluster_id, 16).ok()?,
            age: known_age.unwrap_or(Age::Unknown),
            has_leader: has_leader == "true",
            name: super::metrics::unescape(name),
            peer_url: super::metrics::unescape(peer_url),
        })
    }
}
