//! Notices that this machine lacks the address that its member advertises. The leader cannot reach such a
//! member, so nothing here waits for one.

use std::fs;
use std::io::ErrorKind;
use std::net::{IpAddr, UdpSocket};
use std::path::Path;

use crate::atomic_file::replace_file;
use crate::config::Config;

/// File in `--pki-dir` with the advertised addresses, once this machine has had them. Behind NAT it never
/// has, and lacking them is no problem.
const HELD_ADDRESSES_FILE: &str = "held-addresses";

#[derive(Default)]
pub(super) struct AddressCheck {
    /// The result of the last check, so that it is logged once.
    missing: Option<IpAddr>,
}

impl AddressCheck {
    /// Returns an advertised address that this machine has had, and no longer has.
    pub(super) async fn run(&mut self, config: &Config) -> Option<IpAddr> {
        let urls =
            config.initial_advertise_peer_urls.iter().filter(|_| config.join.updates_peer_urls);
        let advertised: Vec<IpAddr> = urls.filter_map(|url| url.host().parse().ok()).collect();

        let missing = advertised.iter().copied().find(|ip| is_missing(*ip));
        if let Some(address) = missing.filter(|_| missing != self.missing) {
            tracing::warn!(
                "this machine does not have the advertised address {address}; the network may only be \
                 late, but if the address has changed, run kvd init, which keeps the data"
            );
        }
        self.missing = missing;

        let file = config.join.pki_dir.as_ref()?.join(HELD_ADDRESSES_FILE);
        let compare = move || confirm_loss(&file, &advertised, missing);
        tokio::task::spawn_blocking(compare).await.ok()?
    }
}

/// Other errors, such as a lack of file descriptors, say nothing about the address.
fn is_missing(address: IpAddr) -> bool {
    UdpSocket::bind((address, 0)).is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable)
}

/// Records the addresses while none is missing. Otherwise returns the missing one if it was recorded.
fn confirm_loss(file: &Path, advertised: &[IpAddr], missing: Option<IpAddr>) -> Option<IpAddr> {
    let recorded = fs::read_to_string(file).unwrap_or_default();
    if let Some(address) = missing {
        return recorded.lines().any(|line| line.parse() == Ok(address)).then_some(address);
    }

    let held: String = advertised.iter().map(|address| address.to_string() + "\n").collect();
    if held != recorded
        && let Err(error) = replace_file(file, &held, 0o644)
    {
        tracing::debug!("{error:#}");
    }
    None
}
