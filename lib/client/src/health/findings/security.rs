//! Rules about certificates, clocks and access.

use std::net::IpAddr;

use base::text::{day, humanize_duration, humanize_measured_duration};

use super::{Finding, Severity, join_names};
use crate::health::{ClockOffset, Survey, without_scheme};

const DAY: i64 = 24 * 3600;
/// Remaining time below which a certificate causes a warning, and below which that is urgent.
const ENDS_SOON: i64 = 30 * DAY;
const ENDS_VERY_SOON: i64 = 7 * DAY;
/// Difference of two clocks in seconds from which on there is a warning.
const CLOCKS_APART_S_MAX: i64 = 5;

fn severity(ends: i64, now: i64) -> Option<Severity> {
    match ends - now {
        ..ENDS_VERY_SOON => Some(Severity::Urgent),
        ENDS_VERY_SOON..ENDS_SOON => Some(Severity::Warning),
        _ => None,
    }
}

fn when(ends: i64, now: i64) -> String {
    match u64::try_from(ends - now) {
        Ok(left) => format!("expires in {} ({})", humanize_duration(left), day(ends)),
        Err(_) => format!("expired on {}", day(ends)),
    }
}

pub(super) fn member_certificates(survey: &Survey) -> Vec<Finding> {
    let now = survey.earliest_time();
    let mut findings = Vec::new();
    for (member, answer) in survey.answering() {
        let for_clients = answer.certificate.iter().map(|it| (it.ends, false));
        let for_peers = answer.peer_certificate.iter().map(|it| (it.ends, true));
        let Some((ends, is_peer)) = for_clients.chain(for_peers).min() else { continue };
        let lifetime =
            answer.metrics.as_ref().ok().and_then(|metrics| metrics.certificate_lifetime);
        // A member renews its own certificate when a third of the lifetime is left.
        let is_late = lifetime.is_none_or(|lifetime| ((ends - now) as f64) < lifetime / 5.0);
        let Some(severity) = severity(ends, now).filter(|_| is_late) else { continue };
        let (title, when) = (member.title(), when(ends, now));
        let (what, why) = match is_peer {
            false => (
                format!("the certificate of {title} {when}"),
                "clients reject an expired certificate",
            ),
            true => (
                format!("the peer certificate of {title} {when}"),
                "members reject an expired certificate",
            ),
        };
        let fix = match (lifetime, is_peer) {
            (Some(_), _) => "the member has not renewed it; see its log for the reason",
            (None, false) => {
                "write a new one to its --cert-file and --key-file, which the member reloads by \
                 itself (kubeadm: kubeadm certs renew etcd-server)"
            }
            (None, true) => {
                "write a new one to its --peer-cert-file and --peer-key-file, which the member \
                 reloads by itself (kubeadm: kubeadm certs renew etcd-peer)"
            }
        };
        findings.push(Finding::new(severity, what, why, fix).notify("certificate", Some(member)));
    }
    findings
}

/// Checks the certificate of kvctl, and the CA.
pub(super) fn other_certificates(survey: &Survey) -> Vec<Finding> {
    let now = survey.earliest_time();
    let (severity, when) = (|ends| severity(ends, now), |ends| when(ends, now));
    let mut findings = Vec::new();
    if let Some(own) = &survey.client_certificate
        && let Some(severity) = severity(own.ends)
    {
        let what = format!("the certificate of --cert, {}, {}", own.subject, when(own.ends));
        let why = "servers reject an expired certificate";
        findings.push(Finding::new(severity, what, why, "issue a new one"));
    }
    // Of several authorities the old ones may expire, since the others replace them.
    if let Some(last) = survey.authorities.iter().max_by_key(|authority| authority.ends)
        && let Some(severity) = severity(last.ends)
    {
        let option = if survey.is_by_member {
            "--trusted-ca-file or --peer-trusted-ca-file"
        } else {
            "--cacert"
        };
        let what = format!("the CA certificate in {option}, {}, {}", last.subject, when(last.ends));
        let why = "once it expires, every certificate that it signed is rejected";
        let fix = "create a new CA, add its certificate to the files of --trusted-ca-file and \
                   --cacert beside the old one, and sign new certificates with it";
        findings.push(Finding::new(severity, what, why, fix).notify("ca-certificate", None));
    }
    findings
}

/// Finds clocks that certainly differ. This machine's clock is included if certificates are checked
/// against it.
pub(super) fn clocks(survey: &Survey) -> Vec<Finding> {
    let offsets =
        survey.answering().filter_map(|(member, answer)| Some((member.title(), answer.clock?)));
    let mut clocks: Vec<(String, ClockOffset)> = offsets.collect();
    if !survey.is_by_member && survey.answering().any(|(_, answer)| answer.certificate.is_some()) {
        clocks.push(("this machine".to_owned(), ClockOffset { min_offset: 0, max_offset: 0 }));
    }
    let latest = clocks.iter().max_by_key(|(_, clock)| clock.min_offset);
    let earliest = clocks.iter().min_by_key(|(_, clock)| clock.max_offset);
    let (Some((late, ahead)), Some((early, behind))) = (latest, earliest) else {
        return Vec::new();
    };
    let apart = ahead.min_offset - behind.max_offset;
    if apart < CLOCKS_APART_S_MAX {
        return Vec::new();
    }
    let apart = humanize_measured_duration(apart.cast_unsigned());
    let what = format!("the clock of {late} is {apart} ahead of that of {early}");
    let why = "certificates and tokens may be valid at one and not at the other, and timestamps in \
               logs do not match";
    let fix = "synchronize the clocks of all machines: \0timedatectl set-ntp true\0; '\0timedatectl\0' \
               shows the result";
    vec![Finding::new(Severity::Warning, what, why, fix)]
}

/// Finds endpoints that require neither a certificate nor a user.
pub(super) fn unprotected_endpoints(survey: &Survey) -> Vec<Finding> {
    if survey.auth_enabled != Some(false) || survey.client_certificate.is_some() {
        return Vec::new();
    }
    // A browser cannot connect to a Unix socket.
    let endpoints = survey.answers().map(|answer| answer.endpoint.clone());
    let (local, open): (Vec<String>, Vec<String>) =
        endpoints.filter(|it| !it.starts_with("unix")).partition(|it| is_local(it));
    // An API server cannot log in with a password.
    let fix = "first give all clients certificates (API servers: --etcd-certfile and \
               --etcd-keyfile), then start the members with --client-cert-auth and \
               --trusted-ca-file; without Kubernetes, users are enough: \0kvctl user add root && \
               kvctl auth enable\0";
    if !open.is_empty() {
        let what = format!("every client can read and change all keys at {}", join_names(&open));
        let why = "neither a client certificate nor a login is required, and Kubernetes stores its \
                   secrets there; any web page can reach it through a browser in the network";
        return vec![Finding::new(Severity::Warning, what, why, fix)];
    }
    if local.is_empty() {
        return Vec::new();
    }
    let what = format!("any web page can reach {}", join_names(&local));
    let why = "neither a client certificate nor a login is required, so a page that is open in a \
               browser on that machine can read and change all keys";
    vec![Finding::new(Severity::Advice, what, why, format!("use no browser there, or {fix}"))]
}

/// True if only this machine can reach the endpoint.
fn is_local(endpoint: &str) -> bool {
    let authority = without_scheme(endpoint);
    let host = authority.rsplit_once(':').map_or(authority, |(host, _)| host);
    let address = host.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>();
    host == "localhost" || address.is_ok_and(|ip| ip.is_loopback())
}
