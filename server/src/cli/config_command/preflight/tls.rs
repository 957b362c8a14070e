//! Checks of certificates, keys, authorities and revocation lists.

use std::fs::File;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::SystemTime;

use rustls::pki_types::UnixTime;
use x509::{ChainCheck, Usage};

use super::PreflightContext;
use crate::config::Url;
use crate::config::tls::KeyPair;
use crate::net::tls::{self, CertificateInfo};

pub(super) fn check_tls(context: &mut PreflightContext<'_>, now: SystemTime) {
    let config = context.config;
    let (clients, peers) = (&config.client_tls, &config.peer_tls);
    let before = context.findings.problems.len();
    for (cert_option, key_option, key_pair, urls) in [
        ("cert-file", "key-file", &clients.server_key_pair, &config.advertise_client_urls[..]),
        ("client-cert-file", "client-key-file", &clients.client_key_pair, &[]),
        (
            "peer-cert-file",
            "peer-key-file",
            &peers.server_key_pair,
            &config.initial_advertise_peer_urls[..],
        ),
        ("peer-client-cert-file", "peer-client-key-file", &peers.client_key_pair, &[]),
    ] {
        if let Some(key_pair) = key_pair {
            let own = OwnCertificate { cert_option, key_option, key_pair, urls };
            check_own_certificate(context, &own, now);
        }
    }
    for option in ["trusted-ca-file", "peer-trusted-ca-file"] {
        check_authorities(context, option, now);
    }
    for option in ["client-crl-file", "peer-crl-file"] {
        let read = context.path(option).map(|path| x509::Revocations::read(Path::new(path)));
        if let Some(Err(error)) = read {
            context.problem(option, error.reason, error.remedy);
        }
    }
    if context.findings.problems.len() == before {
        check_tls_contexts(context);
        check_issuer(context);
    }
}

/// A certificate of this member with its key, and the options that name them.
struct OwnCertificate<'a> {
    cert_option: &'a str,
    key_option: &'a str,
    key_pair: &'a KeyPair,
    /// Advertised URLs, for which the certificate should be valid.
    urls: &'a [Url],
}

/// Checks a certificate of this member and its key.
fn check_own_certificate(
    context: &mut PreflightContext<'_>,
    own: &OwnCertificate<'_>,
    now: SystemTime,
) {
    let OwnCertificate { cert_option, key_option, key_pair: pair, urls } = *own;
    let is_in_pki_dir =
        pair.cert.parent().is_some_and(|dir| Some(dir) == context.config.join.pki_dir.as_deref());
    let is_denied = File::open(&pair.key).is_err_and(|it| it.kind() == ErrorKind::PermissionDenied);
    let remedy = |usual: String| match is_in_pki_dir && !is_denied {
        true => "start the member, which issues a new certificate".to_owned(),
        false => usual,
    };
    let chain = match x509::certificates(&pair.cert) {
        Ok(chain) => chain,
        Err(error) => {
            context.problem(cert_option, error.reason, remedy(error.remedy.to_string()));
            return;
        }
    };
    if let Ok(file) = std::fs::metadata(&pair.key)
        && file.mode() & 0o004 != 0
    {
        let what = format!("{} is readable by all users; run chmod 600 on it", pair.key.display());
        context.warning(key_option, what);
    }
    if let Err(error) = x509::key_pair(&pair.cert, &pair.key) {
        context.problem(key_option, error.reason, remedy(error.remedy.to_string()));
    }
    for (at, der) in chain.iter().enumerate() {
        let Some(certificate) = CertificateInfo::read(der) else {
            let why = format!("{} contains an invalid certificate", pair.cert.display());
            context.problem(cert_option, why, "name a PEM file with certificates only");
            return;
        };
        if let Some(what) = certificate.validity_warning(now) {
            context.warning(cert_option, format!("{}: {what}", pair.cert.display()));
        }
        if at > 0 {
            continue;
        }
        let missing = urls
            .iter()
            .filter(|url| url.is_tls() && !certificate.is_valid_for(url.certified_host()));
        for url in missing {
            let what = format!(
                "{} is not valid for {}, which {url} advertises; clients that verify host names \
                 reject it",
                pair.cert.display(),
                url.host()
            );
            context.warning(cert_option, what);
        }
    }
}

/// Checks a bundle of authorities. Expired ones may stay in it for a while, but at least one should
/// be valid.
fn check_authorities(context: &mut PreflightContext<'_>, option: &str, now: SystemTime) {
    let Some(path) = context.path(option).map(Path::new) else { return };
    let authorities = match x509::authorities(path) {
        Ok(authorities) => authorities,
        Err(error) => {
            context.problem(option, error.reason, error.remedy);
            return;
        }
    };
    let check = ChainCheck {
        authorities: &authorities,
        usage: Usage::Client,
        now: UnixTime::now(),
        handled_extensions: &[],
    };
    for reason in check.unusable_authorities() {
        context.warning(option, format!("{}: {reason}", path.display()));
    }
    let all: Vec<CertificateInfo> =
        authorities.certificates.iter().filter_map(CertificateInfo::read).collect();
    let is_valid = |one: &CertificateInfo| one.not_before <= now && now <= one.not_after;
    let (valid, invalid): (Vec<&CertificateInfo>, Vec<&CertificateInfo>) =
        all.iter().partition(|one| is_valid(one));
    let text = |one: &&CertificateInfo| {
        let CertificateInfo { subject, not_before_text, not_after_text, .. } = one;
        format!("\"{subject}\" is valid from {not_before_text} to {not_after_text} only")
    };
    let what = invalid.iter().map(text).collect::<Vec<_>>().join(", ");
    if valid.is_empty() {
        let what = format!(
            "{}: no CA certificate is valid now: {what}. kvd refuses their certificates; \
             renew them, or check this machine's clock",
            path.display()
        );
        context.warning(option, what);
    } else if !invalid.is_empty() {
        let what = format!("{}: {what}", path.display());
        context.warning(option, what);
    }
    for one in valid.iter().filter(|one| one.not_after < now + CertificateInfo::EXPIRES_SOON) {
        let what = format!("{}: {}", path.display(), text(one));
        context.warning(option, what);
    }
}

/// Builds the TLS configurations as a start does, to find errors that no single file shows.
fn check_tls_contexts(context: &mut PreflightContext<'_>) {
    let (clients, peers) = (&context.config.client_tls, &context.config.peer_tls);
    let attempts = [
        (
            "cert-file",
            clients
                .server_key_pair
                .is_some()
                .then(|| tls::Acceptor::new(tls::Role::Client, clients).err()),
        ),
        (
            "peer-cert-file",
            peers
                .server_key_pair
                .is_some()
                .then(|| tls::Acceptor::new(tls::Role::Member, peers).err()),
        ),
        ("peer-trusted-ca-file", {
            let given = peers.trusted_ca.is_some();
            given.then(|| tls::Connector::new(peers).err())
        }),
    ];
    for (option, error) in attempts {
        if let Some(Some(error)) = error {
            context.problem(option, format!("{error:#}"), "correct the file it names");
        }
    }
}

/// Warns if this member's certificate does not lead to the authority that it expects from other
/// members, because they usually check it against the same authority.
fn check_issuer(context: &mut PreflightContext<'_>) {
    let peers = &context.config.peer_tls;
    let (Some(own), Some(ca)) = (&peers.server_key_pair, &peers.trusted_ca) else { return };
    let roots = x509::authorities(ca);
    if let (Ok(chain), Ok(roots)) = (x509::certificates(&own.cert), roots)
        && let Err(why) = tls::check_issued(&chain, &roots)
    {
        let what = format!(
            "other members will reject {} if they have the same {}: {why}",
            own.cert.display(),
            ca.display()
        );
        context.warning("peer-cert-file", what);
    }
}
