//! Collects the health of all members, for the status page and for notifications. The checks are those of
//! `kvctl doctor`, in the module `client::health`.
//!
//! ```text
//!  each member ── report, on its peer port ──▶ survey ──▶ findings ──┬─▶ status page
//!                                                                     └─▶ notify
//! ```
//! # Invariants
//! - Nothing here fails without a leader or writes to the log, because it matters most without a quorum.
//! - A member asks the others only for a page that is requested, or if it has `--notify`. The exception
//!   is the search for [`other_clusters`].

pub mod activity;
pub mod notify;
pub mod old_copies;
pub mod other_clusters;
mod report;
mod survey;
pub mod wear;

use std::net::IpAddr;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::BoxFuture;
use proto::etcdserverpb::StatusResponse;
use rustix::fs::{FsWord, statfs};
use store::datadir::{OldCopy, markers, wal_folder};

use self::notify::SentNotifications;
use self::report::CertificateFiles;
use self::wear::WearCounter;
use crate::config::{Config, NotifyConfig};
use crate::net::tls::{Acceptor, Connector, TlsContexts};
use crate::raft::Identity;
use crate::raft::peer::pages::{ReportSource, Reporter};
use crate::replica::Replica;
use crate::storage::repairs::Repairs;

pub use self::survey::ClusterSurvey;

/// Time for the report of a member, and the time for which a survey of all members is used again.
pub const REPORT_TIMEOUT: Duration = Duration::from_secs(3);
const SURVEY_AGE_MAX: Duration = Duration::from_secs(1);

/// The part of the monitor that all client runtimes share.
pub struct MonitorState {
    pub wear: WearCounter,
    pub repairs: Arc<Repairs>,
    /// Each with its size in bytes.
    pub old_copies: Mutex<Vec<(OldCopy, u64)>>,
    /// Reason why the last notification was not delivered.
    pub notify_error: Mutex<Option<String>>,
    /// An advertised address that this machine no longer has.
    pub lost_address: Mutex<Option<IpAddr>>,
    pub acceptors: Vec<Arc<Acceptor>>,
    /// True if the member was started with `--force-new-cluster`.
    pub has_force_new_cluster: bool,
    /// True if the log is on btrfs, which writes about 75 KB for each sync. No file attribute
    /// changes that.
    pub is_log_on_btrfs: bool,
    pub activity: Mutex<activity::Activity>,
    pub sightings: other_clusters::Sightings,
    /// None without `--notify`.
    sent: Option<SentNotifications>,
    connector: Arc<Connector>,
    name: String,
    certificate_files: CertificateFiles,
    requires_certificates: bool,
    /// Held while a survey is made, so that there is one at a time.
    newest: tokio::sync::Mutex<Option<Arc<ClusterSurvey>>>,
}

impl MonitorState {
    pub fn open(config: &Config, tls: &TlsContexts, repairs: Arc<Repairs>) -> MonitorState {
        let dir = &config.data_dir;
        let clients = &config.client_tls;
        let sent = |notify: &NotifyConfig| {
            SentNotifications::load(markers::NOTIFICATIONS.path(dir), &notify.url)
        };
        MonitorState {
            wear: WearCounter::load(markers::WEAR.path(dir), config.monitor.endurance_bytes),
            repairs,
            old_copies: Mutex::default(),
            notify_error: Mutex::default(),
            lost_address: Mutex::default(),
            activity: Mutex::default(),
            sightings: other_clusters::Sightings::default(),
            acceptors: tls.clients.iter().chain(&tls.members).cloned().collect(),
            has_force_new_cluster: config.force_new_cluster,
            is_log_on_btrfs: is_on_btrfs(&wal_folder(dir)),
            sent: config.monitor.notify.as_ref().map(sent),
            connector: tls.to_members.clone(),
            name: config.name.clone(),
            certificate_files: CertificateFiles::new(config, tls),
            requires_certificates: clients.client_cert_auth || clients.trusted_ca.is_some(),
            newest: tokio::sync::Mutex::default(),
        }
    }
}

fn is_on_btrfs(path: &Path) -> bool {
    const BTRFS_MAGIC: FsWord = 0x9123_683e;
    statfs(path).is_ok_and(|disk| disk.f_type == BTRFS_MAGIC)
}

/// The monitor of one client runtime. Clones share it.
#[derive(Clone)]
pub struct Monitor {
    pub state: Arc<MonitorState>,
    pub replica: Replica,
    pub identity: Identity,
    /// Returns the response to the call `Status`.
    pub status: Arc<dyn Fn() -> StatusResponse + Send + Sync>,
    /// Returns the page `/metrics`, so that a report has the figures that kvctl reads there.
    pub metrics_page: Arc<dyn Fn() -> String + Send + Sync>,
}

impl Monitor {
    /// Returns a survey of the cluster that is at most [`SURVEY_AGE_MAX`] old.
    pub async fn survey(&self) -> Arc<ClusterSurvey> {
        let mut newest = self.state.newest.lock().await;
        if let Some(survey) = newest.as_ref().filter(|survey| survey.at.elapsed() < SURVEY_AGE_MAX)
        {
            return survey.clone();
        }
        let survey = Arc::new(survey::collect(self).await);
        *newest = Some(survey.clone());
        survey
    }

    /// Makes this member's report available on its peer port.
    pub fn publish_report(&self, source: &ReportSource) {
        source.get_or_init(|| Arc::new(self.clone()));
    }
}

impl Reporter for Monitor {
    fn read(&self) -> BoxFuture<'_, Option<Result<(), String>>> {
        Box::pin(self.try_read())
    }

    fn report_json(&self, read: Option<Result<(), String>>) -> String {
        serde_json::to_string(&self.report(read)).expect("a report can be encoded")
    }

    fn record_sighting(&self, encoded: &[u8]) {
        self.state.sightings.record_announcement(encoded);
    }
}
