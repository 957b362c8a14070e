//! TLS of a client: its configuration, the contents of certificates, which are read without
//! verifying them, and explanations of TLS errors with what to do about them.

use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use base::text::day;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{CertificateError, ClientConfig, Error as TlsError, InvalidMessage};
use serde::{Deserialize, Serialize};
use tokio_rustls::TlsConnector;
use x509::{AllowedNames, FileError, ServerVerifier};
use x509_parser::parse_x509_certificate;

use crate::transport::{UnusableEndpoint, root_cause};

/// TLS options, for endpoints that use TLS.
#[derive(Clone, Debug, Default)]
pub struct TlsOptions {
    /// Trusted authorities. `None`: those that this machine trusts, as in Go.
    pub cacert: Option<PathBuf>,
    pub cert: Option<PathBuf>,
    pub key: Option<PathBuf>,
    pub skip_verify: bool,
    /// Name that the server's certificate must be for, if not that of its address.
    pub server_name: Option<String>,
    /// True if endpoints without a scheme use TLS.
    pub by_default: bool,
}

const CHECK_FILES: &str = "check --cacert, --cert and --key: they must be PEM files";

impl From<FileError> for UnusableEndpoint {
    fn from(error: FileError) -> Self {
        let FileError { reason, remedy } = error;
        // The paths come from these options, possibly through a variable or a saved context.
        let remedy = if remedy == "check the path" { CHECK_FILES } else { remedy };
        Self { reason, remedy }
    }
}

/// Returns the TLS connector for a host and an ALPN protocol, and the name to verify.
pub(crate) fn connector(
    tls: &TlsOptions,
    host: &str,
    protocol: &str,
) -> Result<(TlsConnector, ServerName<'static>), UnusableEndpoint> {
    let builder = ClientConfig::builder_with_provider(Arc::new(x509::provider()))
        .with_safe_default_protocol_versions()
        .map_err(unusable)?;
    let authorities = match (&tls.cacert, tls.skip_verify) {
        (_, true) => None,
        (Some(path), false) => Some(x509::authorities(path)?),
        (None, false) => Some(x509::authorities_of_system()),
    };
    if authorities.as_ref().is_some_and(|known| known.certificates.is_empty()) {
        return Err(UnusableEndpoint {
            reason: "this machine has no trusted CA certificates".to_owned(),
            remedy: "pass the certificate of the CA that signed the server's certificate as \
                     --cacert",
        });
    }
    let verifier = ServerVerifier { authorities, allowed: AllowedNames::default() };
    let builder = builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier));
    let mut config = match (&tls.cert, &tls.key) {
        (Some(cert), Some(key)) => builder.with_client_cert_resolver(x509::key_pair(cert, key)?),
        _ => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![protocol.into()];
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let name = ServerName::try_from(host.to_owned()).map_err(|_| UnusableEndpoint {
        reason: "the host name is not valid for TLS".to_owned(),
        remedy: "check the endpoint",
    })?;
    Ok((TlsConnector::from(Arc::new(config)), name))
}

fn unusable(error: rustls::Error) -> UnusableEndpoint {
    let reason = format!("the TLS files cannot be used ({})", root_cause(&error));
    UnusableEndpoint { reason, remedy: CHECK_FILES }
}

/// What a certificate says. It is not verified.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub struct Certificate {
    /// Subject and issuer, as `CN=name`.
    pub subject: String,
    pub issuer: String,
    /// Begin and end of the validity, in seconds since 1970.
    pub begins: i64,
    pub ends: i64,
}

impl Certificate {
    /// Returns the common name, which a server uses as the user's name.
    #[must_use]
    pub fn common_name(&self) -> Option<&str> {
        self.subject.split(", ").find_map(|part| part.strip_prefix("CN="))
    }

    /// Parses a certificate. `None` if it cannot be read.
    pub(crate) fn read(der: &CertificateDer<'_>) -> Option<Self> {
        let (_, certificate) = parse_x509_certificate(der).ok()?;
        Some(Self {
            subject: certificate.subject().to_string(),
            issuer: certificate.issuer().to_string(),
            begins: certificate.validity().not_before.timestamp(),
            ends: certificate.validity().not_after.timestamp(),
        })
    }
}

/// Returns the certificates of a PEM file.
///
/// # Errors
/// If the file cannot be used.
pub fn certificates_in(path: &Path) -> Result<Vec<Certificate>, FileError> {
    Ok(x509::certificates(path)?.iter().filter_map(Certificate::read).collect())
}

const NOT_SIGNED: &str = "the server's certificate is not signed by a trusted CA";
const EXPIRED: &str = "the server's certificate has expired";
const NOT_YET: &str = "the server's certificate is not valid yet";
const OTHER_HOST: &str = "the server's certificate is for another host";
const OF_VERSION_1: &str =
    "the server's certificate is of X.509 version 1, which cannot name a host";
const UNUSABLE: &str = "the server's certificate cannot be used";
const UNUSABLE_CA: &str = "a CA above the server's certificate cannot be used";
const CLIENT_CERT_REQUIRED: &str = "the server requires a client certificate";
const NOT_TRUSTED: &str = "the server does not trust the CA that signed --cert";
const OWN_EXPIRED: &str = "the certificate of --cert has expired";
const OWN_REVOKED: &str = "the certificate of --cert was revoked";
const OWN_REFUSED: &str = "the server does not accept the certificate of --cert";
const NO_COMMON_PARAMETERS: &str =
    "the server supports no TLS version or cipher suite of this client";
const NO_TLS: &str = "the server does not use TLS";

/// Remedy for each reason.
const REMEDIES: &[(&str, &str)] = &[
    (NOT_SIGNED, "pass the certificate of the CA that signed it as --cacert"),
    (EXPIRED, "renew it, or correct this machine's clock"),
    (NOT_YET, "correct this machine's clock"),
    (OTHER_HOST, "use a host name from the certificate in --endpoints"),
    (OF_VERSION_1, "create it with an extension file (openssl x509 -req -extfile)"),
    (UNUSABLE, "give the server another certificate"),
    (UNUSABLE_CA, "check that CA in --cacert or in the server's chain, and this machine's clock"),
    (CLIENT_CERT_REQUIRED, "pass --cert and --key"),
    (NOT_TRUSTED, "use one that is signed by a CA in the server's --trusted-ca-file"),
    (OWN_EXPIRED, "renew it, or correct the clocks"),
    (OWN_REVOKED, "use another certificate"),
    (OWN_REFUSED, "see the server's log"),
    (NO_COMMON_PARAMETERS, "check its --tls-max-version and --cipher-suites"),
    (NO_TLS, "write http:// before the address"),
];

/// Returns the remedy for the text of a TLS error, as [`root_cause`] returns it.
/// Ignores case.
#[must_use]
pub fn remedy(reason: &str) -> Option<&'static str> {
    let about = |known: &str| reason.to_lowercase().starts_with(&known.to_lowercase());
    REMEDIES.iter().find(|(known, _)| about(known)).map(|(_, remedy)| *remedy)
}

/// Possible cause of an error that can only be confirmed by a request to the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PossibleCause {
    /// The server's certificate is from another authority than expected.
    Authority,
    /// A clock is wrong.
    Clock,
    /// The server's clock is wrong, so that it rejects the certificate of --cert.
    ServerClock,
}

/// Returns the possible cause of an error with this text.
#[must_use]
pub fn possible_cause(reason: &str) -> Option<PossibleCause> {
    if reason.starts_with(NOT_SIGNED) {
        Some(PossibleCause::Authority)
    } else if reason.starts_with(EXPIRED) || reason.starts_with(NOT_YET) {
        Some(PossibleCause::Clock)
    } else if reason.starts_with(OWN_EXPIRED) {
        Some(PossibleCause::ServerClock)
    } else {
        None
    }
}

/// Returns the explanation of the TLS error behind an error, `None` if there is none.
pub(crate) fn error_reason(error: &(dyn Error + 'static)) -> Option<String> {
    // An error inside an I/O error is not its source.
    let carried = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
    let tls = match carried {
        Some(carried) => carried.downcast_ref::<TlsError>(),
        None => error.downcast_ref::<TlsError>(),
    };
    let reason = match tls {
        Some(TlsError::InvalidCertificate(why)) => return Some(of_certificate(why)),
        Some(TlsError::InvalidMessage(InvalidMessage::InvalidContentType)) => NO_TLS,
        // HTTP/2 passes on only the text of an error that it met while reading.
        _ => of_alert(error.to_string().strip_prefix("received fatal alert: ")?)?,
    };
    Some(reason.to_owned())
}

fn of_certificate(why: &CertificateError) -> String {
    match why {
        CertificateError::UnknownIssuer | CertificateError::BadSignature => NOT_SIGNED.to_owned(),
        CertificateError::Expired => EXPIRED.to_owned(),
        CertificateError::ExpiredContext { not_after, .. } => {
            format!("{EXPIRED} (on {})", day(not_after.as_secs().cast_signed()))
        }
        CertificateError::NotValidYet => NOT_YET.to_owned(),
        CertificateError::NotValidYetContext { not_before, .. } => {
            format!("{NOT_YET} (valid from {})", day(not_before.as_secs().cast_signed()))
        }
        CertificateError::NotValidForName => OTHER_HOST.to_owned(),
        CertificateError::NotValidForNameContext { presented, .. } if presented.is_empty() => {
            format!("{UNUSABLE} (it names no host: no subjectAltName)")
        }
        CertificateError::NotValidForNameContext { presented, .. } => {
            format!("{OTHER_HOST} ({})", presented.join(", "))
        }
        CertificateError::InvalidPurpose => {
            format!("{UNUSABLE} (its extended key usage lacks serverAuth)")
        }
        CertificateError::Other(why) if why.to_string() == ServerVerifier::OF_VERSION_1 => {
            OF_VERSION_1.to_owned()
        }
        // Its remedy is for the log of a member.
        CertificateError::Other(why) => {
            let why = why.to_string();
            let kind = if why.starts_with("the CA certificate") { UNUSABLE_CA } else { UNUSABLE };
            format!("{kind} ({})", why.rsplit_once("; ").map_or(&*why, |(reason, _)| reason))
        }
        other => format!("{UNUSABLE} ({other})"),
    }
}

/// Explains an alert by its name.
fn of_alert(alert: &str) -> Option<&'static str> {
    match alert {
        "CertificateRequired" => Some(CLIENT_CERT_REQUIRED),
        "UnknownCA" => Some(NOT_TRUSTED),
        "CertificateExpired" => Some(OWN_EXPIRED),
        "CertificateRevoked" => Some(OWN_REVOKED),
        "BadCertificate" | "CertificateUnknown" | "UnsupportedCertificate" => Some(OWN_REFUSED),
        "ProtocolVersion" | "HandshakeFailure" => Some(NO_COMMON_PARAMETERS),
        _ => None,
    }
}
