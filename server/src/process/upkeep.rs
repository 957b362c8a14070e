//! Looks after the data directory of a running member: stops the member if the directory was replaced, and
//! saves what the next start must know even if the WAL or the name server fails.
//!
//! The members' client URLs tell a member with a damaged WAL that it is not alone, and so must not drop
//! writes. kvctl also finds the others through them while this member is down.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use store::datadir::markers;

use super::own_directory::OwnDirectory;
use crate::atomic_file::replace_file;
use crate::config::Config;
use crate::net::resolver::{self, KnownAddresses};
use crate::storage::store_handle::StoreHandle;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub struct Upkeep {
    directory: OwnDirectory,
    store_handle: Arc<StoreHandle>,
    endpoints: SavedText,
    addresses: SavedText,
}

impl Upkeep {
    /// This process must have locked the data directory.
    pub fn new(config: &Config, store_handle: Arc<StoreHandle>) -> Self {
        let dir = &config.data_dir;
        let saved_addresses = encode(&resolver::saved_addresses(dir));
        Self {
            directory: OwnDirectory::open(config),
            store_handle,
            endpoints: SavedText::new(markers::ENDPOINTS.path(dir), 0o644, String::new()),
            addresses: SavedText::new(markers::ADDRESSES.path(dir), 0o600, saved_addresses),
        }
    }

    pub async fn run(mut self) {
        loop {
            crate::ticks::wait(CHECK_INTERVAL).await;
            let round = tokio::task::spawn_blocking(move || {
                self.check();
                self
            });
            // This fails only when the member stops.
            let Ok(upkeep) = round.await else { return };
            self = upkeep;
        }
    }

    fn check(&mut self) {
        self.directory.stop_if_replaced();

        let members = self.store_handle.load().members();
        let urls = members.into_iter().flat_map(|member| member.client_urls);
        self.endpoints.save(urls.map(|url| url + "\n").collect());
        self.addresses.save(encode(&resolver::known_addresses()));
    }
}

fn encode(addresses: &KnownAddresses) -> String {
    serde_json::to_string(addresses).expect("names and addresses can be encoded")
}

/// A file that is written when its text changes, and again until that succeeds.
struct SavedText {
    path: PathBuf,
    mode: u32,
    saved: String,
    is_failing: bool,
}

impl SavedText {
    fn new(path: PathBuf, mode: u32, saved: String) -> Self {
        Self { path, mode, saved, is_failing: false }
    }

    fn save(&mut self, text: String) {
        if text == self.saved {
            return;
        }
        let written = replace_file(&self.path, &text, self.mode);
        match &written {
            Ok(()) => self.saved = text,
            Err(_) if self.is_failing => {}
            Err(error) => tracing::warn!("{error:#}; retrying"),
        }
        self.is_failing = written.is_err();
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use client::health::MEMBER_ENDPOINTS_FILE;

    use super::*;

    #[test]
    fn the_endpoints_reach_the_file_that_kvctl_reads_after_a_failed_write() {
        let dir = tempfile::tempdir().unwrap();
        let mut file = SavedText::new(markers::ENDPOINTS.path(dir.path()), 0o644, String::new());
        file.save("url".to_owned());
        fs::create_dir(dir.path().join("member")).unwrap();
        file.save("url".to_owned());
        assert_eq!(fs::read_to_string(dir.path().join(MEMBER_ENDPOINTS_FILE)).unwrap(), "url");
    }
}
