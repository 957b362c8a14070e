//! Looks for running members of a second cluster, as when old machines return after a recovery.
//!
//! A member checks the peer URLs of its predecessors, and those of its own members at which a stranger
//! rejects the probes. It announces itself to any member that it finds, because that one may not know
//! its address. Sightings are only reported: a recovery may be a rehearsal, so neither side stops.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use base::panics::lock;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use client::health::{Age, AwaitedMachine, Sighting};
use futures_util::future::join_all;
use http::{Request, Response};
use store::mvcc::Store;

use super::report::MemberReport;
use super::{Monitor, REPORT_TIMEOUT};
use crate::config::Url;
use crate::net::peer_request;
use crate::raft::peer::pages::{
    DAMAGED_STATUS, ListedMember, REPORT_PATH, SIGHTING_HEADER, SIGHTING_PATH,
};
use crate::raft::peer::probe::reaches_stranger;
use crate::storage::lineage::Lineage;

const SEARCH_INTERVAL: Duration = Duration::from_secs(5);
/// Time after which a sighting that was not repeated is forgotten.
const SIGHTING_LIFETIME: Duration = Duration::from_secs(15);
const SIGHTINGS_MAX: usize = 32;
const ANNOUNCEMENT_BYTES_MAX: usize = 2048;
/// A lead in revisions that marks a rebuilt cluster: half of what a restore adds.
const REBUILT_REVISION_LEAD: u64 = 500_000_000;

#[derive(Default)]
pub struct Sightings {
    /// The latest sighting at each peer URL, with its time.
    running: Mutex<BTreeMap<String, (Sighting, Instant)>>,
    /// The last time at which a damaged member was waiting at each peer URL.
    damaged: Mutex<BTreeMap<String, Instant>>,
}

impl Sightings {
    /// Returns the recent sightings, except those of machines that have joined this cluster since.
    pub fn current(&self, store: &Store) -> Vec<Sighting> {
        let own_urls = MemberUrls::read(store).undisputed;
        let mut by_url = lock(&self.running);
        by_url.retain(|url, (_, at)| at.elapsed() < SIGHTING_LIFETIME && !own_urls.contains(url));
        by_url.values().map(|(sighting, _)| sighting.clone()).collect()
    }

    /// Returns the machines that are still expected to join after a restore or a recovery.
    pub fn awaited(&self, store: &Store) -> Vec<AwaitedMachine> {
        let lineage = Lineage::read(store).unwrap_or_default();
        let mut damaged = lock(&self.damaged);
        damaged.retain(|_, at| at.elapsed() < SIGHTING_LIFETIME);

        let missing =
            lineage.missing_from(&store.members()).into_iter().map(|machine| AwaitedMachine {
                is_waiting: machine.peer_urls.iter().any(|url| damaged.contains_key(url)),
                name: machine.name,
                is_standby: machine.is_standby,
            });
        missing.filter(|machine| machine.is_waiting || lineage.is_recent()).collect()
    }

    /// Records what a member of another cluster has sent about itself, unless it is malformed.
    pub(super) fn record_announcement(&self, encoded: &[u8]) {
        if encoded.len() <= ANNOUNCEMENT_BYTES_MAX
            && let Ok(json) = STANDARD.decode(encoded)
            && let Ok(sighting) = serde_json::from_slice(&json)
        {
            self.record(sighting);
        }
    }

    fn record(&self, sighting: Sighting) {
        let mut by_url = lock(&self.running);
        by_url.retain(|url, (_, at)| at.elapsed() < SIGHTING_LIFETIME && *url != sighting.peer_url);
        if by_url.len() < SIGHTINGS_MAX {
            by_url.insert(sighting.peer_url.clone(), (sighting, Instant::now()));
        }
    }
}

/// The peer URLs of this cluster's members.
#[derive(Default)]
struct MemberUrls {
    /// A process other than the member answers there.
    disputed: BTreeSet<String>,
    undisputed: BTreeSet<String>,
}

impl MemberUrls {
    fn read(store: &Store) -> Self {
        let mut urls = Self::default();
        for member in store.members() {
            if reaches_stranger(member.id) {
                urls.disputed.extend(member.peer_urls);
            } else {
                urls.undisputed.extend(member.peer_urls);
            }
        }
        urls
    }
}

/// What decides which of two clusters is the newer.
struct Origin {
    cluster_id: u64,
    revision: i64,
    lineage: Lineage,
}

impl Origin {
    fn descends_from(&self, cluster_id: u64) -> bool {
        self.lineage.predecessors.iter().any(|it| it.cluster_id == cluster_id)
    }

    /// Returns `None` if the records show no relation between the clusters.
    fn age_by_lineage(&self, other: &Origin) -> Option<Age> {
        if self.descends_from(other.cluster_id) {
            return Some(Age::Older);
        }
        if other.descends_from(self.cluster_id) {
            return Some(Age::Newer);
        }

        let mut predecessors = self.lineage.predecessors.iter();
        let are_siblings = predecessors.any(|it| other.descends_from(it.cluster_id));
        are_siblings.then(|| match other.lineage.created.cmp(&self.lineage.created) {
            std::cmp::Ordering::Less => Age::Older,
            std::cmp::Ordering::Greater => Age::Newer,
            std::cmp::Ordering::Equal => self.age_by_revision(other),
        })
    }

    /// For clusters that kvutl or kvd 1.1 has rebuilt, neither of which records a lineage.
    fn age_by_revision(&self, other: &Origin) -> Age {
        if other.revision.abs_diff(self.revision) < REBUILT_REVISION_LEAD {
            Age::Unknown
        } else if other.revision > self.revision {
            Age::Newer
        } else {
            Age::Older
        }
    }
}

/// Searches for as long as the member runs. A healthy cluster without predecessors sends nothing.
pub async fn keep_searching(monitor: Monitor) {
    loop {
        let lineage = Lineage::read(&monitor.replica.store()).unwrap_or_default();
        let MemberUrls { disputed, undisputed } = MemberUrls::read(&monitor.replica.store());
        let former = lineage.predecessors.iter().flat_map(|it| it.peer_urls.iter().cloned());
        let mut urls: BTreeSet<String> = former.collect();
        urls.extend(disputed.iter().cloned());

        let mut visits = Vec::new();
        for url in urls.difference(&undisputed) {
            let visit = visit(&monitor, &lineage, url, disputed.contains(url));
            visits.push(tokio::time::timeout(REPORT_TIMEOUT, visit));
        }
        join_all(visits).await;
        crate::ticks::wait(SEARCH_INTERVAL).await;
    }
}

/// Records the member of another cluster at `peer_url`, if there is one, and announces this member to it.
async fn visit(
    monitor: &Monitor,
    lineage: &Lineage,
    peer_url: &str,
    is_disputed: bool,
) -> Option<()> {
    let url = Url::parse(peer_url).ok()?;
    let page = fetch(monitor, &url, REPORT_PATH).await?;
    if page.status() == DAMAGED_STATUS {
        lock(&monitor.state.sightings.damaged).insert(peer_url.to_owned(), Instant::now());
        return None;
    }
    let report: MemberReport = serde_json::from_slice(page.body()).ok()?;
    let page = fetch(monitor, &url, "/members").await?;
    let members: Vec<ListedMember> = serde_json::from_slice(page.body()).ok()?;
    let status = report.status()?;
    let header = status.header?;
    let name = members.iter().find(|member| member.id == header.member_id)?.name.clone();
    let has_leader = status.leader != 0;

    // Rebuilding twice with one --initial-cluster-token repeats the cluster ID. Such a twin rejects this
    // member's probes, does not list it, and has a leader all the same.
    let lists_this_member = members.iter().any(|member| member.id == monitor.identity.member_id);
    let is_twin = is_disputed && has_leader && !lists_this_member;
    if header.cluster_id == monitor.identity.cluster_id && !is_twin {
        return None;
    }

    let own = Origin {
        cluster_id: monitor.identity.cluster_id,
        revision: (monitor.status)().header?.revision,
        lineage: lineage.clone(),
    };
    let other = Origin {
        cluster_id: header.cluster_id,
        revision: header.revision,
        lineage: report.lineage,
    };
    // A former member's machine is free to run an unrelated cluster.
    let age = own.age_by_lineage(&other).or(is_disputed.then(|| own.age_by_revision(&other)))?;

    let peer_url = peer_url.to_owned();
    let sighting = Sighting { cluster_id: other.cluster_id, age, has_leader, name, peer_url };
    monitor.state.sightings.record(sighting);
    announce(monitor, &url, age.reversed()).await
}

/// A member of kvd 1.1 ignores the announcement.
async fn announce(monitor: &Monitor, to: &Url, age: Age) -> Option<()> {
    let members = monitor.replica.store().members();
    let own = members.into_iter().find(|member| member.id == monitor.identity.member_id)?;
    let sighting = Sighting {
        cluster_id: monitor.identity.cluster_id,
        age,
        has_leader: monitor.replica.status().leader != 0,
        name: own.name,
        peer_url: own.peer_urls.into_iter().next()?,
    };

    let encoded = STANDARD.encode(serde_json::to_vec(&sighting).ok()?);
    let request = Request::post(SIGHTING_PATH).header(SIGHTING_HEADER, encoded);
    peer_request::fetch(&monitor.state.connector, to, request).await.ok().map(drop)
}

async fn fetch(monitor: &Monitor, url: &Url, path: &str) -> Option<Response<Vec<u8>>> {
    peer_request::fetch(&monitor.state.connector, url, Request::get(path)).await.ok()
}
