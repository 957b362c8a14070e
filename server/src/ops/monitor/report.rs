//! The report of a member about itself, as JSON. Members of different versions exchange it, so a field is
//! never removed or changed, and a new one has a default.

use std::path::PathBuf;
use std::sync::Mutex;
use std::time::Duration;

use base::panics::lock;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use client::health::{ClockOffset, MemberAnswer, MemberMetrics};
use client::transport::{self, Certificate};
use prost::Message as _;
use proto::etcdserverpb::StatusResponse;
use serde::{Deserialize, Serialize};

use super::Monitor;
use super::activity::Sample;
use super::notify::SentNotification;
use crate::config::Config;
use crate::net::tls::TlsContexts;
use crate::replica::records::now;
use crate::storage::lineage::Lineage;

/// Leaves a second of the [`REPORT_TIMEOUT`](super::REPORT_TIMEOUT) for the rest of the report.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Deserialize, Serialize)]
pub(super) struct MemberReport {
    /// An encoded `StatusResponse`, in Base64.
    status: String,
    metrics: Result<MemberMetrics, String>,
    pub(super) certificates: Certificates,
    /// Unix time in seconds.
    time: i64,
    pub(super) notifications: Vec<SentNotification>,
    /// True if the member has `--notify`, and the target has accepted its last message.
    pub(super) can_notify: bool,
    #[serde(default)]
    pub(super) activity: Vec<Sample>,
    #[serde(default)]
    pub(super) lineage: Lineage,
    /// See [`MemberAnswer::read`].
    #[serde(default)]
    read: Option<Result<(), String>>,
}

#[derive(Clone, Default, Deserialize, Serialize)]
pub(super) struct Certificates {
    for_clients: Option<Certificate>,
    for_peers: Option<Certificate>,
    /// The authorities for clients or those for peers, whichever end first.
    pub(super) authorities: Vec<Certificate>,
}

/// The files of [`Certificates`], which may be replaced at any time.
#[derive(Default)]
pub(super) struct CertificateFiles {
    for_clients: Option<PathBuf>,
    for_peers: Option<PathBuf>,
    authorities: [Option<PathBuf>; 2],
    /// Held while the files are read, so that a disk that hangs blocks one thread only.
    reading: Mutex<()>,
    last: Mutex<Certificates>,
}

impl CertificateFiles {
    pub(super) fn new(config: &Config, tls: &TlsContexts) -> Self {
        Self {
            for_clients: tls.certificate_for_clients.clone(),
            for_peers: tls.certificate_for_peers.clone(),
            authorities: [&config.client_tls, &config.peer_tls].map(|tls| tls.trusted_ca.clone()),
            ..Self::default()
        }
    }

    fn read(&self) -> Certificates {
        if let Ok(_reading) = self.reading.try_lock() {
            let read = |file: &Option<PathBuf>| transport::certificates_in(file.as_ref()?).ok();
            let first = |file| read(file)?.into_iter().next();
            let authorities = self.authorities.iter().filter_map(read);
            let authorities = authorities.min_by_key(|all| all.iter().map(|it| it.ends).max());
            let found = Certificates {
                for_clients: first(&self.for_clients),
                for_peers: first(&self.for_peers),
                authorities: authorities.unwrap_or_default(),
            };
            *lock(&self.last) = found;
        }
        lock(&self.last).clone()
    }
}

impl Monitor {
    /// Makes a linearizable read, unless this member is a learner.
    pub(super) async fn try_read(&self) -> Option<Result<(), String>> {
        let status = self.replica.status();
        if status.is_learner {
            return None;
        }
        if status.leader == 0 {
            return Some(Err("no leader".to_owned()));
        }
        Some(match tokio::time::timeout(READ_TIMEOUT, self.replica.read_barrier()).await {
            Ok(Ok(())) => Ok(()),
            _ => Err(format!("no answer within {READ_TIMEOUT:?}")),
        })
    }

    /// Reads files, and so it may block. `read` is the result of [`Self::try_read`].
    pub(super) fn report(&self, read: Option<Result<(), String>>) -> MemberReport {
        let (state, time) = (&self.state, now());
        MemberReport {
            status: STANDARD.encode((self.status)().encode_to_vec()),
            metrics: MemberMetrics::read(&(self.metrics_page)(), time),
            certificates: state.certificate_files.read(),
            time,
            notifications: state.sent.as_ref().map(|sent| sent.all()).unwrap_or_default(),
            can_notify: state.sent.as_ref().is_some_and(|sent| sent.can_deliver()),
            activity: lock(&state.activity).samples.clone(),
            lineage: Lineage::read(&self.replica.store()).unwrap_or_default(),
            read,
        }
    }
}

impl MemberReport {
    pub(super) fn status(&self) -> Option<StatusResponse> {
        StatusResponse::decode(&*STANDARD.decode(&self.status).ok()?).ok()
    }

    /// `requested_at` is the Unix time before the request. None if the status cannot be decoded.
    pub(super) fn to_answer(&self, endpoint: String, requested_at: i64) -> Option<MemberAnswer> {
        let status = self.status()?;
        Some(MemberAnswer {
            endpoint,
            header: status.header?,
            status,
            is_lagging: false,
            read: self.read.clone(),
            certificate: self.certificates.for_clients.clone(),
            peer_certificate: self.certificates.for_peers.clone(),
            clock: Some(ClockOffset::new(self.time, requested_at, now())),
            metrics: self.metrics.clone(),
        })
    }
}
