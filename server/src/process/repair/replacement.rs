//! The repair of a member that has others: it asks them to [replace](crate::ops::join::replacement) it, and
//! then exchanges its files for those of a new member without data.

use std::collections::BTreeSet;
use std::fs::File;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use base::text;
use client::health::{Damage, Extent, KnownMember, TakeoverWait};
use http::{Request, StatusCode, Uri};
use store::LogId;
use store::datadir::{Identity, Reason, Replacement, markers};
use store::disk::RealDisk;
use store::mvcc::{Member, Store};
use store::offline::repair::DamagedLog;
use store::offline::salvage;
use store::wal::{Wal, WalOptions};

use super::Patient;
use crate::auth::devices::DeviceRecord;
use crate::config::Url;
use crate::http::client_runtime::runtime;
use crate::net::listeners::BoundListeners;
use crate::net::page::{TEXT, page};
use crate::net::peer_request;
use crate::net::tls::device::Fingerprint;
use crate::net::tls::{Connector, TlsContexts};
use crate::ops::join::replacement::{OTHER_CLUSTER, ReplacementRequest, ReplacementResponse};
use crate::process::lobby::Lobby;
use crate::process::peer_search;
use crate::raft::peer::pages::{
    DAMAGED_STATUS, PROCESS_HEADER, REPLACEMENT_HEADER, REPLACEMENT_PATH, REPORT_PATH,
    describe_damage,
};
use crate::remedy;

const WAITING: &str = "its files are damaged; waiting for the other members to replace it";
/// Time for the response of a member, which commits three entries for it.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Interval at which the reason for the wait is logged again.
const LOG_INTERVAL: Duration = Duration::from_secs(30);

impl Patient<'_> {
    /// `later_peers` are peer URLs that only entries behind the damage name.
    pub(super) fn replace(
        self,
        log: DamagedLog,
        later_peers: BTreeSet<String>,
        listeners: &BoundListeners,
        tls: &TlsContexts,
    ) -> anyhow::Result<()> {
        let old = log.identity;
        // What cannot be applied only makes the member table and the revision older.
        let _ = salvage::replay_readable(&self.dir, &log.base.store);
        let damage = self.describe_data(&log.base.store);
        let request = ReplacementRequest {
            cluster_id: old.cluster_id,
            member_id: old.member_id,
            incarnation: rand::random(),
            committed: (log.report.committed.term, log.report.committed.index),
            revision: Some(damage.readable.revision),
        };
        let valid_devices = DeviceRecord::all_valid(&log.base.store);
        let others = self.other_members(log, later_peers);
        if others.is_empty() {
            return Err(self.give_up(&format!(
                "the addresses of the other members are lost with it. Run kvctl doctor on another \
                 member, which says how to replace this one. If there is none, run kvd restore or {}",
                self.recover_command()
            )));
        }

        let lobby = self.open_lobby(&request, damage.clone(), valid_devices, listeners, tls)?;
        let runtime = runtime()?;
        let asked =
            runtime.block_on(self.keep_asking(&request, &damage, &others, &tls.to_members, &lobby));
        // Dropping it would wait for lookups at a name server that may be down.
        runtime.shutdown_background();
        let new = Identity { member_id: asked?, ..old };

        let outcome = format!(
            "member {:x} was replaced by {:x}, which gets all the data that the others have. \
             The old files are in {}",
            old.member_id,
            new.member_id,
            text::shell_word(Reason::Repair.old_folder(self.dir.path()))
        );
        self.repairs.record_attempt(&self.damage, &outcome);
        self.replace_files(new).context("cannot create the files of the new member")
    }

    /// Returns every peer URL at which the files or the settings suggest another member.
    fn other_members(&self, log: DamagedLog, mut urls: BTreeSet<String>) -> Vec<Url> {
        let own_id = log.identity.member_id;
        let listed = log.base.store.members().into_iter().filter(|member| member.id != own_id);
        urls.extend(listed.flat_map(|member| member.peer_urls));
        let configured =
            self.config.initial_cluster.iter().filter(|it| it.name != self.config.name);
        urls.extend(configured.flat_map(|member| &member.peer_urls).map(Url::to_string));
        urls.extend(peer_search::pending_urls(self.dir.path()).iter().map(Url::to_string));

        let parsed = urls.iter().filter_map(|url| Url::parse(url).ok());
        parsed.filter(|url| !self.is_own_url(url)).collect()
    }

    /// The others check that this very process answers at the member's address.
    fn open_lobby(
        &self,
        request: &ReplacementRequest,
        damage: Damage,
        valid_devices: Vec<Fingerprint>,
        listeners: &BoundListeners,
        tls: &TlsContexts,
    ) -> std::io::Result<Lobby> {
        let wait = self.describe_wait(&damage, "asking the other members");
        let process = request.process();
        let report = format!("it waits for its replacement, because {}", self.damage);
        let for_peers = move |uri: &Uri| {
            let mut response = match uri.path() {
                REPLACEMENT_PATH => page(StatusCode::OK, TEXT, String::new()),
                REPORT_PATH => page(DAMAGED_STATUS, TEXT, report.clone()),
                _ => return None,
            };
            response.headers_mut().insert(PROCESS_HEADER, process.to_header());
            describe_damage(response.headers_mut(), &damage);
            Some(response)
        };
        Lobby::open(WAITING, wait, Box::new(for_peers), valid_devices, self.config, listeners, tls)
    }

    fn describe_data(&self, store: &Store) -> Damage {
        let mut members: Vec<KnownMember> = Vec::new();
        for Member { id, name, is_learner, peer_urls, client_urls, .. } in store.members() {
            members.push(KnownMember { id, name, is_learner, peer_urls, client_urls });
        }
        let LogId { term, index } = store.applied();
        Damage {
            readable: Extent { revision: store.revision(), term, index },
            members,
            is_from_init: self.config.join.pki_dir.is_some(),
            recover_command: self.recover_command(),
        }
    }

    fn describe_wait(&self, damage: &Damage, why: &str) -> TakeoverWait {
        let advice = if why.contains(OTHER_CLUSTER) {
            let urls = store::cluster::join_urls(&self.config.initial_advertise_peer_urls);
            format!(
                "if that cluster was recovered from this one, do not recover again; to join it, {}",
                remedy::add(&self.config.name, &urls)
            )
        } else {
            format!(
                "a replacement needs a quorum of the other voters. If most of them are lost or damaged, \
                 kvctl doctor names the machine with the best data; if that is this one, run {}",
                damage.recover_command
            )
        };
        TakeoverWait {
            is_damaged: true,
            damage: Some(damage.clone()),
            reason: format!("it waits for its replacement ({why}), because {}", self.damage),
            advice,
        }
    }

    /// Asks the members in turn, without a time limit. Returns the ID of the new member.
    async fn keep_asking(
        &self,
        request: &ReplacementRequest,
        damage: &Damage,
        others: &[Url],
        connector: &Connector,
        lobby: &Lobby,
    ) -> anyhow::Result<u64> {
        let mut logged_at: Option<Instant> = None;
        loop {
            let mut reasons = Vec::new();
            for url in others {
                let response = tokio::time::timeout(RESPONSE_TIMEOUT, ask(connector, url, request));
                let reason = match response.await {
                    Ok(Ok(ReplacementResponse::Replaced(new_id))) => return Ok(new_id),
                    Ok(Ok(ReplacementResponse::Refused(why))) => return Err(self.give_up(&why)),
                    Ok(Ok(ReplacementResponse::Wait(why))) => why,
                    Ok(Err(error)) => text::without_errno(error.root_cause()),
                    Err(_) => "it does not respond".to_owned(),
                };
                reasons.push(format!("{url}: {reason}"));
            }

            let wait = self.describe_wait(damage, &reasons.join("; "));
            if logged_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
                logged_at = Some(Instant::now());
                tracing::warn!("this member cannot start yet: {}; {}", wait.reason, wait.advice);
            }
            lobby.set_wait(wait);
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Puts an empty member in the place of the damaged one.
    fn replace_files(&self, new: Identity) -> anyhow::Result<()> {
        let wal_dir = self.config.wal_dir.as_deref();
        let replacement = Replacement::begin(self.dir.path(), wal_dir, Reason::Repair)?;
        let builder = replacement.builder();

        let segment_bytes = self.config.log_segment_bytes;
        let options = WalOptions { segment_bytes, ..WalOptions::new(|_| {}) };
        let (empty_log, _) = Wal::open(Arc::new(RealDisk), &builder.wal(), options)?;
        empty_log.close();
        File::create(markers::SUCCESSOR.path(builder.path()))?;

        replacement.commit(Some(new))?;
        Ok(())
    }
}

async fn ask(
    connector: &Connector,
    url: &Url,
    request: &ReplacementRequest,
) -> anyhow::Result<ReplacementResponse> {
    let post =
        Request::post(REPLACEMENT_PATH).header(REPLACEMENT_HEADER, serde_json::to_string(request)?);
    let response = peer_request::fetch(connector, url, post).await?;
    match response.status() {
        StatusCode::OK if response.body().is_empty() => bail!("its files are damaged too"),
        StatusCode::OK => Ok(serde_json::from_slice(response.body())?),
        StatusCode::NOT_FOUND => bail!("its version of kvd cannot replace members; upgrade it"),
        status => bail!("it returned {status}"),
    }
}
