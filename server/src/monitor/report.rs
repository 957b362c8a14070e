//! The report of a member about itself, as JSON. Members of different versions exchange it, so a field is
//! never removed or changed, and a new one has a default.

use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use health::{ClockOffset, MemberAnswer, MemberMetrics};
use prost::Message as _;
use proto::etcdserverpb::StatusResponse;
use serde::{Deserialize, Serialize};
use transport::Certificate;

use super::Monitor;
use super::notify::SentNotification;
use crate::replica::records::now;

#[derive(Deserialize, Serialize)]
pub(super) struct MemberReport {
    /// An encoded `StatusResponse`, in Base64.
    status: String,
    metrics: Result<MemberMetrics, String>,
    certificate: Option<Certificate>,
    /// The authorities that the member trusts.
    pub(super) authorities: Vec<Certificate>,
    /// Unix time in seconds.
    time: i64,
    /// None if the member has no `--notify`.
    pub(super) notifications: Option<Vec<SentNotification>>,
}

fn certificates(file: Option<&Path>) -> Vec<Certificate> {
    file.and_then(|file| transport::certificates_in(file).ok()).unwrap_or_default()
}

impl Monitor {
    /// Reads files, and so it may block.
    pub(super) fn report(&self) -> MemberReport {
        let (state, time) = (&self.state, now());
        MemberReport {
            status: STANDARD.encode(self.maintenance.own_status().encode_to_vec()),
            metrics: MemberMetrics::read(&(self.metrics_page)(), time),
            certificate: certificates(state.certificate_file.as_deref()).into_iter().next(),
            authorities: certificates(state.authority_file.as_deref()),
            time,
            notifications: state.sent.as_ref().map(|sent| sent.all()),
        }
    }
}

impl MemberReport {
    /// `asked_at` is the Unix time before the request. None if the status cannot be decoded.
    pub(super) fn to_answer(&self, endpoint: String, asked_at: i64) -> Option<MemberAnswer> {
        let status = StatusResponse::decode(&*STANDARD.decode(&self.status).ok()?).ok()?;
        Some(MemberAnswer {
            endpoint,
            header: status.header?,
            status,
            is_lagging: false,
            certificate: self.certificate.clone(),
            clock: Some(ClockOffset::new(self.time, asked_at, now())),
            metrics: self.metrics.clone(),
        })
    }
}
