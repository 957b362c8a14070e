//! Keeps the client URLs of all members in a file, so that kvctl finds the others while this member is down.
//! That file also tells a member whose WAL is damaged that it is not alone.
//!
//! The same loop saves the addresses of their host names, and stops a member whose data directory was replaced.

use std::path::{Path, PathBuf};
use std::time::Duration;

use client::health::MEMBER_ENDPOINTS_FILE;
use store::datadir::markers;

use super::Monitor;
use crate::atomic_file::replace_file;
use crate::net::resolver::{self, KnownAddresses};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Writes the file when the URLs change. It is only a hint, so a failure is not retried.
pub async fn keep_writing(monitor: Monitor, data_dir: PathBuf) {
    let mut written = String::new();
    let mut saved_addresses = resolver::saved_addresses(&data_dir);
    loop {
        crate::ticks::wait(CHECK_INTERVAL).await;
        let state = monitor.state.clone();
        // This fails only when the member stops.
        let _ = tokio::task::spawn_blocking(move || state.directory.stop_if_replaced()).await;

        let addresses = resolver::known_addresses();
        if addresses != saved_addresses {
            save_addresses(&data_dir, &addresses).await;
            saved_addresses = addresses;
        }

        let urls =
            monitor.replica.store().members().into_iter().flat_map(|member| member.client_urls);
        let text: String = urls.map(|url| url + "\n").collect();
        if text != written {
            written.clone_from(&text);
            let path = data_dir.join(MEMBER_ENDPOINTS_FILE);
            if let Ok(Err(error)) =
                tokio::task::spawn_blocking(move || replace_file(&path, &text, 0o644)).await
            {
                tracing::debug!(%error, "cannot write {MEMBER_ENDPOINTS_FILE}");
            }
        }
    }
}

/// These are needed most after a power cut.
async fn save_addresses(data_dir: &Path, addresses: &KnownAddresses) {
    let path = markers::ADDRESSES.path(data_dir);
    let json = serde_json::to_string(addresses).expect("names and addresses can be encoded");
    let save = move || replace_file(&path, &json, 0o600);
    if let Ok(Err(error)) = tokio::task::spawn_blocking(save).await {
        tracing::debug!("{error:#}");
    }
}
