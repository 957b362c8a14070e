//! Readable reasons for failed TLS handshakes.

use std::io;

use rustls::{AlertDescription, CertificateError, Error, InvalidMessage, PeerIncompatible};

/// Returns the reason that TLS gives for an error, or else the reason of the operating system.
pub fn describe(error: &io::Error) -> String {
    match error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
        Some(error) => describe_tls_error(error),
        None if error.kind() == io::ErrorKind::UnexpectedEof => {
            "the other side closed the connection during the handshake: it may not trust this \
             member's certificate"
                .to_owned()
        }
        None => error.to_string(),
    }
}

/// Gives an error of an established connection a readable reason. With TLS 1.3, a client's first read
/// fails if the server refuses its certificate, because the client's handshake has ended by then.
pub fn describe_read_error(error: io::Error) -> io::Error {
    let why = match error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
        Some(tls_error) => describe_tls_error(tls_error),
        None if error.kind() == io::ErrorKind::UnexpectedEof => {
            "the other side closed the connection".to_owned()
        }
        None => return error,
    };
    io::Error::new(error.kind(), why)
}

fn describe_tls_error(error: &Error) -> String {
    match error {
        Error::InvalidCertificate(error) => describe_certificate_error(error),
        Error::NoCertificatesPresented => {
            "it presented no certificate, but one is required".to_owned()
        }
        Error::InvalidMessage(
            InvalidMessage::InvalidContentType | InvalidMessage::UnknownProtocolVersion,
        ) => "it uses plain text, but TLS is required; check whether its URL starts with http:// \
             instead of https://"
            .to_owned(),
        Error::AlertReceived(alert) => describe_alert(*alert),
        Error::PeerIncompatible(
            PeerIncompatible::NoCipherSuitesInCommon
            | PeerIncompatible::NoKxGroupsInCommon
            | PeerIncompatible::NoSignatureSchemesInCommon,
        ) => "it has no cipher suite in common with this member (--cipher-suites)".to_owned(),
        Error::PeerIncompatible(_) => {
            format!("it supports no TLS version that is allowed here ({error})")
        }
        other => other.to_string(),
    }
}

fn describe_certificate_error(error: &CertificateError) -> String {
    match error {
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            "its certificate has expired; renew it, or correct the clock".to_owned()
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "its certificate is not valid yet; check the clocks".to_owned()
        }
        CertificateError::UnknownIssuer => {
            "its certificate is not signed by a CA in the trusted CA file".to_owned()
        }
        CertificateError::BadSignature => {
            "its signature is not by the key of its certificate, or that key is RSA with fewer \
             than 2048 bits"
                .to_owned()
        }
        CertificateError::Revoked => "its certificate was revoked".to_owned(),
        CertificateError::NotValidForName => "its certificate is for another host name".to_owned(),
        CertificateError::NotValidForNameContext { expected, presented } => {
            let presented = presented.join(", ");
            format!("its certificate is not for {}, only for {presented}", expected.to_str())
        }
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "its certificate is not for this use: its extended key usage must allow it (clientAuth \
             for callers, serverAuth for servers)"
                .to_owned()
        }
        CertificateError::Other(why) => why.to_string(),
        other => format!("its certificate cannot be used: {other}"),
    }
}

fn describe_alert(alert: AlertDescription) -> String {
    let why = match alert {
        AlertDescription::UnknownCA => "it does not trust the CA of this member's certificate",
        AlertDescription::CertificateExpired => {
            "it reports that this member's certificate has expired"
        }
        AlertDescription::CertificateRevoked => {
            "it reports that this member's certificate was revoked"
        }
        AlertDescription::CertificateRequired => "it requires a certificate of this member",
        AlertDescription::BadCertificate
        | AlertDescription::CertificateUnknown
        | AlertDescription::UnsupportedCertificate => {
            "it does not accept this member's certificate"
        }
        AlertDescription::ProtocolVersion => "it allows none of this member's TLS versions",
        AlertDescription::HandshakeFailure => "it has no cipher suite in common with this member",
        other => return format!("it refused the handshake ({other:?})"),
    };
    why.to_owned()
}
