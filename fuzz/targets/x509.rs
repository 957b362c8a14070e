//! Certificates from a peer or a client. An input is up to three of them in DER, one after the other: the
//! presented one, an intermediate one and the trusted one.
#![no_main]

use std::time::Duration;

use libfuzzer_sys::fuzz_target;
use rustls::pki_types::{CertificateDer, UnixTime};
use x509::{Authorities, ChainCheck, Usage};

/// Splits off a DER sequence whose length has two bytes, or else all that is left.
fn take(input: &mut &[u8]) -> CertificateDer<'static> {
    let length = match input {
        [0x30, 0x82, high, low, ..] => 4 + usize::from(u16::from_be_bytes([*high, *low])),
        _ => input.len(),
    };
    input.split_off(..length.min(input.len())).unwrap_or_default().to_vec().into()
}

fuzz_target!(|input: &[u8]| {
    let mut input = input;
    let [leaf, intermediate, root] = [(); 3].map(|()| take(&mut input));
    let _ = (x509::is_version_1(&leaf), x509::key_kind(&leaf));
    if let Ok(names) = x509::names(&leaf) {
        let _ = ["pi1.example.org", "10.0.0.1", "::1"].map(|host| names.is_valid_for(host));
    }
    let now = UnixTime::since_unix_epoch(Duration::from_secs(1_800_000_000));
    let is_accepted = |authorities: &Authorities, usage| {
        let check = ChainCheck { authorities, usage, now, handled_extensions: &[] };
        // This reaches the checks of an authority without a valid signature.
        let _ = check.unusable_authorities();
        check.verify(&leaf, std::slice::from_ref(&intermediate)).is_ok()
    };
    assert!(!is_accepted(&Authorities::default(), Usage::Client), "nothing is trusted");
    for trusted in [&root, &intermediate, &leaf] {
        let mut authorities = Authorities::default();
        if authorities.add(trusted.clone()) {
            let _ = [Usage::Client, Usage::Server].map(|usage| is_accepted(&authorities, usage));
        }
    }
});
