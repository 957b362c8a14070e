//! Signatures on certificates, and those with which the other side of a handshake proves that it has
//! the key of its certificate.

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::verify_tls13_signature_with_raw_key;
use rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm};
use rustls::{CertificateError, DigitallySignedStruct, Error};
use x509_parser::public_key::PublicKey;

use crate::certificate::{Certificate, public_key};
use crate::der;
use crate::provider::ALGORITHMS;

/// The least that ring verifies.
const RSA_BITS_MIN: usize = 2048;

pub(crate) enum SignatureError {
    Wrong,
    /// The hash is broken, such as SHA-1, or the key is short or of an unknown kind.
    Unsupported,
}

/// Checks that a certificate was signed with the key of an authority.
pub(crate) fn check_issued(
    certificate: &Certificate<'_>,
    authority: &Certificate<'_>,
) -> Result<(), SignatureError> {
    let (signed, key) = (&certificate.x509, authority.x509.public_key());
    // An identifier of ring begins with a tag and a length of one byte. Its parameters are not
    // compared: encoders differ in them, and a signature is valid with one set only.
    let id = signed.signature_algorithm.algorithm.as_bytes();
    let is_named = |algorithm: &&dyn SignatureVerificationAlgorithm| {
        algorithm.signature_alg_id().get(1..2 + id.len()) == Some(&[&[id.len() as u8], id].concat())
    };
    let named: Vec<_> = ALGORITHMS.all.iter().copied().filter(is_named).collect();
    let is_short = matches!(key.parsed(), Ok(PublicKey::RSA(rsa)) if rsa.key_size() < RSA_BITS_MIN);
    let is_unknown = || is_valid(ALGORITHMS.all, key.raw, &[], &[]).is_none();
    match is_valid(&named, key.raw, signed.tbs_certificate.as_ref(), &signed.signature_value.data) {
        Some(true) => Ok(()),
        _ if named.is_empty() || is_short || is_unknown() => Err(SignatureError::Unsupported),
        _ => Err(SignatureError::Wrong),
    }
}

/// True if one of the algorithms verifies the signature. None if none is for this kind of key, which is
/// given with its algorithm, in DER.
fn is_valid(
    algorithms: &[&dyn SignatureVerificationAlgorithm],
    key: &[u8],
    message: &[u8],
    signature: &[u8],
) -> Option<bool> {
    let [kind, bits] = &der::sequence(key)?[..] else { return None };
    // The first byte counts the unused bits.
    let key = bits.data.strip_prefix(&[0])?;
    let mut fitting =
        algorithms.iter().filter(|it| *it.public_key_alg_id() == *kind.data).peekable();
    fitting.peek()?;
    Some(fitting.any(|algorithm| algorithm.verify_signature(key, message, signature).is_ok()))
}

/// The function of rustls cannot read all certificates that Go reads.
pub(crate) fn check_tls12(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let key = public_key(certificate).ok_or(CertificateError::BadEncoding)?;
    let scheme = ALGORITHMS.mapping.iter().find(|(scheme, _)| *scheme == signed.scheme);
    match scheme.and_then(|(_, algorithms)| is_valid(algorithms, key, message, signed.signature()))
    {
        Some(true) => Ok(HandshakeSignatureValid::assertion()),
        _ => Err(CertificateError::BadSignature.into()),
    }
}

pub(crate) fn check_tls13(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let key = public_key(certificate).ok_or(CertificateError::BadEncoding)?;
    verify_tls13_signature_with_raw_key(message, &key.into(), signed, &ALGORITHMS)
}
