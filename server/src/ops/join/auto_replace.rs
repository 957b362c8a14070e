//! `--auto-replace`: a machine without data that has the name of a member gets the token for its
//! replacement, which an operator would otherwise make with `kvctl member replace`.
//!
//! The machine proves that it may join by any valid token, or by the key of the CA if it still has that.
//! A token is made through the leader, so the other members are a majority.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use base::panics::lock;
use base::text;
use store::mvcc::Member;

use super::membership::is_listening;
use super::token::Token;
use super::tokens;
use crate::atomic_file::replace_file;
use crate::config::Url;
use crate::consensus::Unavailable;
use crate::limits;
use crate::net::tls::device::Fingerprint;
use crate::net::tls::pki;
use crate::replica::Replica;

/// Interval at which the addresses of the other members are compared with those on disk.
const ADDRESS_CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct AutoReplace {
    /// Time for which a machine has to ask.
    pub(super) delay: Duration,
    /// By the ID of the old member: when its machine first asked, and when last.
    request_times: Mutex<HashMap<u64, (Instant, Instant)>>,
}

pub(super) enum Decision {
    /// The old member responds, so the machine is another one with its name.
    Running,
    NotYet,
    Replace(Token),
}

impl AutoReplace {
    pub(super) fn new(delay: Duration) -> Self {
        Self { delay, request_times: Mutex::default() }
    }

    pub(super) async fn decide(
        &self,
        replica: &Replica,
        old: &Member,
        authority: Fingerprint,
    ) -> Result<Decision, Unavailable> {
        if is_listening(old).await {
            lock(&self.request_times).remove(&old.id);
            return Ok(Decision::Running);
        }
        if self.record_request(old.id, Instant::now()) < self.delay {
            return Ok(Decision::NotYet);
        }
        let token = tokens::create_for_one(replica, authority, Some(old.id)).await?;
        lock(&self.request_times).remove(&old.id);
        tracing::warn!("member {:x} has lost its data, and is replaced by --auto-replace", old.id);
        Ok(Decision::Replace(token))
    }

    /// Records a request. Returns the time for which the machine has asked without a break.
    fn record_request(&self, id: u64, now: Instant) -> Duration {
        let mut request_times = lock(&self.request_times);
        request_times.retain(|_, (_, last)| now - *last < 2 * limits::JOIN_CONNECT_TIMEOUT);
        let (first, last) = request_times.entry(id).or_insert((now, now));
        *last = now;
        now - *first
    }
}

/// Keeps the client URLs of the other members in the file [`pki::started_mark`], for a start without data.
pub(super) async fn keep_addresses(replica: Replica, pki_dir: PathBuf, own_id: u64) {
    let mut written = addresses(&pki_dir).iter().map(|url| format!("{url}\n")).collect();
    let mut has_failed = false;
    loop {
        let others = replica.store().members().into_iter().filter(|member| member.id != own_id);
        let urls: String = others.flat_map(|it| it.client_urls).map(|url| url + "\n").collect();
        if urls != written {
            let mark = pki::started_mark(&pki_dir);
            let write = move || replace_file(&mark, &urls, 0o644).map(|()| urls);
            match tokio::task::spawn_blocking(write).await {
                Ok(Ok(urls)) => (written, has_failed) = (urls, false),
                Ok(Err(error)) if !std::mem::replace(&mut has_failed, true) => {
                    tracing::warn!("{error:#}");
                }
                _ => {}
            }
        }
        tokio::time::sleep(ADDRESS_CHECK_INTERVAL).await;
    }
}

/// Returns the client URLs that the other members had when this one last ran.
pub fn addresses(pki_dir: &Path) -> Vec<Url> {
    let mark = text::read(&pki::started_mark(pki_dir)).unwrap_or_default();
    mark.lines().filter_map(|line| Url::parse(line).ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wait_begins_again_after_a_break() {
        let (auto, start) = (AutoReplace::new(Duration::MAX), Instant::now());
        let waited =
            |id, seconds| auto.record_request(id, start + Duration::from_secs(seconds)).as_secs();
        assert_eq!([waited(1, 0), waited(1, 50), waited(2, 60), waited(1, 100)], [0, 50, 0, 100]);
        assert_eq!([waited(1, 160), waited(1, 161)], [0, 1]);
    }
}
