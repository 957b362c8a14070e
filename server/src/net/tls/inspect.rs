//! Checks of a member's own certificates before they are used.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustls::CertificateError;
use rustls::pki_types::{CertificateDer, UnixTime};
use x509::{Authorities, CertificateNames, ChainCheck, Usage, names};
use x509_parser::parse_x509_certificate;
use x509_parser::time::ASN1Time;

/// Subject, validity period and names of a certificate.
pub struct CertificateInfo {
    pub subject: String,
    pub not_before: SystemTime,
    pub not_before_text: String,
    pub not_after: SystemTime,
    pub not_after_text: String,
    names: CertificateNames,
}

impl CertificateInfo {
    /// Time before its expiry at which a certificate gets a warning, long enough for a renewal by hand.
    pub const EXPIRES_SOON: Duration = Duration::from_secs(30 * 24 * 3600);

    /// Parses a certificate. Returns None if it cannot be read.
    pub fn read(der: &CertificateDer<'_>) -> Option<CertificateInfo> {
        let (_, parsed) = parse_x509_certificate(der).ok()?;
        let validity = parsed.validity();
        Some(CertificateInfo {
            subject: parsed.subject().to_string(),
            not_before: time(validity.not_before),
            not_before_text: validity.not_before.to_string(),
            not_after: time(validity.not_after),
            not_after_text: validity.not_after.to_string(),
            names: names(der).ok()?,
        })
    }

    pub fn validity_warning(&self, now: SystemTime) -> Option<String> {
        let Self { subject, not_before_text: since, not_after_text: until, .. } = self;
        let what = if self.not_before > now {
            format!(
                "is not valid before {since}: kvd starts with it, but others reject it until then; check this machine's clock"
            )
        } else if self.not_after < now {
            format!(
                "expired on {until}: kvd starts with it, but others reject it; renew it, and a running member reloads it"
            )
        } else if self.not_after < now + Self::EXPIRES_SOON {
            format!("expires on {until}")
        } else {
            return None;
        };
        Some(format!("the certificate of \"{subject}\" {what}"))
    }

    /// True if the certificate is valid for this host name or address.
    pub fn is_valid_for(&self, host: &str) -> bool {
        self.names.is_valid_for(host)
    }
}

fn time(time: ASN1Time) -> SystemTime {
    let seconds = Duration::from_secs(time.timestamp().unsigned_abs());
    if time.timestamp() < 0 { UNIX_EPOCH - seconds } else { UNIX_EPOCH + seconds }
}

/// Checks that a chain leads to one of the authorities, both for a server and for a client. The
/// error gives the reason.
pub fn check_issued(
    chain: &[CertificateDer<'static>],
    authorities: &Authorities,
) -> Result<(), String> {
    let Some((own, intermediates)) = chain.split_first() else { return Ok(()) };
    for (usage, role) in [(Usage::Server, "server"), (Usage::Client, "client")] {
        let check =
            ChainCheck { authorities, usage, now: UnixTime::now(), handled_extensions: &[] };
        check.verify(own, intermediates).map_err(|error| match error {
            CertificateError::UnknownIssuer => "it is not signed by a CA in that file".to_owned(),
            CertificateError::InvalidPurpose => format!(
                "its extended key usage does not allow a {role}, and members are both client and \
                 server"
            ),
            CertificateError::Other(reason) => reason.to_string(),
            other => other.to_string(),
        })?;
    }
    Ok(())
}
