//! Answers `kvd join`: checks the token, and adds the machine as a learner.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use base::text;
use proto::kvdpb::join_token::State;
use store::mvcc::Member;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::timeout;

use super::auto_replace::{AutoReplace, Decision};
use super::messages::{self, Admission, JoinRequest, JoinResponse};
use super::token::Token;
use super::tokens::{self, StoredToken, TokenUse};
use super::{membership, standby};
use crate::auth::devices::{self, DeviceRecord, Issuance};
use crate::config::build::QUOTA_BYTES_DEFAULT;
use crate::config::{Config, Url};
use crate::consensus::Unavailable;
use crate::limits;
use crate::net::tls::Stream;
use crate::net::tls::device::Fingerprint;
use crate::net::tls::pki::Authority;
use crate::ops::backup;
use crate::raft::membership::request::Node;
use crate::raft::proposals::requests::{Admin, AdminError};
use crate::raft::{Change, ChangeError, Identity};
use crate::replica::Replica;
use crate::replica::records::{Record, now};
use crate::storage::lineage::Lineage;
use crate::storage::standbys;

const NEW_TOKEN: &str =
    "run kvctl member token create on a member, and use the line that it prints";

pub(super) struct Admitter {
    replica: Replica,
    identity: Identity,
    pki_dir: PathBuf,
    auto_replace: Option<AutoReplace>,
    /// This member's quota, `--self-repair` and options for notifications, which new members take over.
    shared_settings: BTreeMap<String, String>,
}

/// Any response but an admission.
type NotAdmitted = Box<JoinResponse>;

fn refused(why: String) -> NotAdmitted {
    Box::new(JoinResponse::Refused(why))
}

fn wait(why: &str) -> NotAdmitted {
    Box::new(JoinResponse::Wait(why.to_owned()))
}

impl From<Unavailable> for NotAdmitted {
    fn from(_: Unavailable) -> Self {
        wait("the cluster has no leader, or is busy; a majority of its members must be running")
    }
}

impl Admitter {
    pub(super) fn new(
        replica: Replica,
        identity: Identity,
        pki_dir: PathBuf,
        config: &Config,
    ) -> Arc<Self> {
        let auto_replace = config.join.auto_replace.map(AutoReplace::new);
        let mut shared_settings =
            config.monitor.notify.as_ref().map(|it| it.given.clone()).unwrap_or_default();
        if config.quota_backend_bytes != Some(QUOTA_BYTES_DEFAULT) {
            let bytes =
                config.quota_backend_bytes.map_or("-1".to_owned(), |bytes| bytes.to_string());
            shared_settings.insert("quota-backend-bytes".to_owned(), bytes);
        }
        if config.self_repair {
            shared_settings.insert("self-repair".to_owned(), "true".to_owned());
        }
        Arc::new(Self { replica, identity, pki_dir, auto_replace, shared_settings })
    }

    /// Answers connections until the member stops.
    pub(super) async fn serve(self: Arc<Self>, mut connections: mpsc::Receiver<Stream>) {
        let permits = Arc::new(Semaphore::new(limits::JOIN_CONNECTIONS_MAX));
        while let (Ok(permit), Some(stream)) =
            (permits.clone().acquire_owned().await, connections.recv().await)
        {
            let this = self.clone();
            tokio::spawn(async move {
                this.answer(stream).await;
                drop(permit);
            });
        }
    }

    async fn answer(&self, mut stream: Stream) {
        let request = timeout(limits::JOIN_MESSAGE_TIMEOUT, messages::receive(&mut stream));
        let Ok(Ok(request)) = request.await else { return };
        let response =
            self.decide(&request).await.map_or_else(|other| *other, JoinResponse::Admitted);
        // A machine that gets no response asks again.
        let _ = timeout(limits::JOIN_MESSAGE_TIMEOUT, messages::send(&mut stream, &response)).await;
    }

    async fn decide(&self, request: &JoinRequest) -> Result<Admission, NotAdmitted> {
        check_request(request)?;
        let unusable = |error| refused(format!("{error:#}"));
        let authority = Authority::read(&self.pki_dir).map_err(unusable)?;
        let authority_token = Token::of_authority(&authority).map_err(unusable)?;
        let hash = Token::parse(&request.token).map(|token| token.hash()).unwrap_or_default();
        let mut token =
            tokens::list(&self.replica).await?.into_iter().find(|token| token.hash == hash);
        let has_key = hash == authority_token.hash();
        let is_plain =
            |it: &StoredToken| it.state() == State::Valid && it.record.replaces.is_none();
        if request.data.is_none() && (has_key || token.as_ref().is_some_and(is_plain)) {
            self.try_auto_replace(request, token.as_mut(), authority_token.authority).await?;
        }
        match token {
            Some(token) => self.admit(request, token, authority).await,
            None if has_key && request.may_add => {
                let members = self.replica.store().members();
                members.iter().try_for_each(|member| check_distinct(member, request))?;
                let token =
                    tokens::create_for_one(&self.replica, authority_token.authority, None).await?;
                Err(JoinResponse::UseToken(token.to_string()).into())
            }
            None if has_key => Err(refused(format!(
                "it has no --auto-replace, or no stopped member of this name; run kvctl member \
                 replace {} on a member, or kvctl member token create if it was removed",
                text::shell_word(&request.name)
            ))),
            None => Err(refused(format!("the cluster does not know this token; {NEW_TOKEN}"))),
        }
    }

    /// With `--auto-replace`, responds to a machine that has come back without its data. It has
    /// presented the token, or else the key of the CA.
    async fn try_auto_replace(
        &self,
        request: &JoinRequest,
        presented_token: Option<&mut StoredToken>,
        authority: Fingerprint,
    ) -> Result<(), NotAdmitted> {
        // The second is a replacement that was interrupted.
        let is_its_member = |it: &Member| match it.name.is_empty() {
            false => it.name == request.name,
            true => presented_token.is_none() && it.peer_urls.contains(&request.peer_url),
        };
        let old = self.replica.store().members().into_iter().find(is_its_member);
        let (Some(auto), Some(old)) = (&self.auto_replace, old) else { return Ok(()) };
        match auto.decide(&self.replica, &old, authority).await? {
            Decision::Running => Ok(()),
            Decision::Replace(token) => {
                if let Some(presented_token) = presented_token {
                    let (name, peer_url) = (request.name.clone(), request.peer_url.clone());
                    presented_token.record.used_by.push(TokenUse {
                        member_id: old.id,
                        name,
                        peer_url,
                    });
                    if !presented_token.save(&self.replica).await? {
                        return Err(wait("another machine is joining"));
                    }
                }
                Err(JoinResponse::UseToken(token.to_string()).into())
            }
            Decision::NotYet => Err(wait(&format!(
                "the member {} does not respond, and this machine replaces it after {}",
                request.name,
                text::humanize_duration(auto.delay.as_secs())
            ))),
        }
    }

    async fn admit(
        &self,
        request: &JoinRequest,
        mut token: StoredToken,
        authority: Authority,
    ) -> Result<Admission, NotAdmitted> {
        let replica = &self.replica;
        let members = replica.store().members();
        let has_other_data =
            check_data(replica, self.identity, request.data, token.record.replaces)?;
        let earlier = earlier_use(replica, &token, request);
        let replaced = members.iter().find(|member| Some(member.id) == token.record.replaces);
        check_token(&token, earlier.is_some(), replaced.is_some())?;
        let may_conflict = |it: &&Member| ![earlier, token.record.replaces].contains(&Some(it.id));
        members
            .iter()
            .filter(may_conflict)
            .try_for_each(|member| check_distinct(member, request))?;
        let has_address = |old: &&Member| old.peer_urls.contains(&request.peer_url);
        if let Some(old) = replaced.filter(has_address)
            && membership::is_listening(old).await
        {
            let why =
                "the old member still runs at this address; stop it, or give another --address";
            return Err(refused(why.to_owned()));
        }
        let is_standby = joins_as_standby(replica, request, token.record.replaces, earlier);
        if is_standby {
            check_standby(replica, token.record.replaces, earlier)?;
        }
        // The last check, so that the user is asked to give data up only for a join that can succeed.
        if has_other_data {
            return Err(JoinResponse::OtherData.into());
        }

        revoke(replica, self.identity.cluster_id, request).await?;
        let id = use_token(replica, &mut token, request, earlier).await?;
        standby::record(replica, id, is_standby).await?;
        let mut settings = match token.record.replaces {
            Some(old) => backup::records::inherit(replica, old, id).await?,
            None => BTreeMap::new(),
        };
        // Two members cannot have one address, and a cluster has one learner at a time.
        if let Some(old) = replaced.filter(|old| has_address(old) || old.is_learner) {
            change(replica, Change::Remove { id: old.id }).await?;
        }
        let node = Node { peer_urls: vec![request.peer_url.clone()], ..Node::default() };
        change(replica, Change::Add { id, node, learner: true, replaces: replaced.is_some() })
            .await?;
        replica.read_barrier().await?;
        tracing::info!("admitted {} at {} as member {id:x}", request.name, request.peer_url);
        let members = replica.store().members();
        let replaces = token.record.replaces.filter(|old| members.iter().any(|it| it.id == *old));
        let stays = |member: &&Member| !member.is_learner && Some(member.id) != replaces;
        settings.extend(self.shared_settings.clone());
        Ok(Admission {
            settings,
            authority,
            initial_cluster: initial_cluster(&members, id, &request.name),
            replaces,
            auto_replace: self.auto_replace.as_ref().map(|it| it.delay),
            is_standby: Some(is_standby),
            voters: members.iter().filter(stays).count() + usize::from(!is_standby),
        })
    }
}

fn check_request(request: &JoinRequest) -> Result<(), NotAdmitted> {
    let JoinRequest { name, peer_url, .. } = request;
    let is_short = name.len().max(peer_url.len()) <= limits::JOIN_NAME_BYTES_MAX;
    match is_short && !name.is_empty() && Url::parse(peer_url).is_ok() {
        true => Ok(()),
        false => Err(refused(format!(
            "the name or the address is not valid; each may have {} bytes",
            limits::JOIN_NAME_BYTES_MAX
        ))),
    }
}

/// Refuses the data of a present member, unless that is the replaced one. Returns true for the data of
/// another cluster.
fn check_data(
    replica: &Replica,
    own: Identity,
    data: Option<Identity>,
    replaces: Option<u64>,
) -> Result<bool, NotAdmitted> {
    let Some(Identity { cluster_id, member_id }) = data else { return Ok(false) };
    if cluster_id != own.cluster_id {
        return Ok(true);
    }

    let store = replica.store();
    let is_listed = store.members().iter().any(|member| member.id == member_id);
    if is_listed && Some(member_id) != replaces {
        return Err(JoinResponse::AlreadyMember.into());
    }
    // Clusters that were built with the same `--initial-cluster` and token have the same ID.
    Ok(!is_listed && !store.is_removed(member_id))
}

/// `earlier` is the ID that the machine got in an interrupted attempt.
fn joins_as_standby(
    replica: &Replica,
    request: &JoinRequest,
    replaces: Option<u64>,
    earlier: Option<u64>,
) -> bool {
    let store = replica.store();
    let recorded = standbys::ids(&store);
    request.wants_standby.unwrap_or_else(|| match replaces {
        // That attempt recorded the role before it removed the old member.
        Some(old) if store.is_removed(old) => earlier.is_some_and(|id| recorded.contains(&id)),
        Some(old) => store.is_learner(old) && (recorded.contains(&old) || request.was_standby),
        None => request.was_standby,
    })
}

fn check_standby(
    replica: &Replica,
    replaces: Option<u64>,
    earlier: Option<u64>,
) -> Result<(), NotAdmitted> {
    let store = replica.store();
    if store.members().iter().all(|member| member.is_learner || Some(member.id) == replaces) {
        let why = "a standby cannot replace the only voter; join another machine first";
        return Err(refused(why.to_owned()));
    }

    let mut others = standby::current(&store);
    others.retain(|id| ![replaces, earlier].contains(&Some(*id)));
    if others.len() >= limits::STANDBYS_MAX {
        return Err(refused(format!(
            "the cluster already has {} standbys, which is the limit; remove one with kvctl member \
             remove",
            limits::STANDBYS_MAX
        )));
    }
    Ok(())
}

/// Returns the ID of an earlier use of the token that this request continues: that of a member at this
/// address which has not started, or one that was never added. An ID is added once, so the token admits
/// no more machines than it has uses.
fn earlier_use(replica: &Replica, token: &StoredToken, request: &JoinRequest) -> Option<u64> {
    let (store, uses) = (replica.store(), &token.record.used_by);
    let members = store.members();
    let is_waiting = |it: &&Member| it.name.is_empty() && it.peer_urls.contains(&request.peer_url);
    let added = members.iter().filter(is_waiting).map(|member| member.id);
    let is_unused = |id| !store.is_removed(id) && members.iter().all(|member| member.id != id);
    let unused = || uses.iter().filter(|it| is_unused(it.member_id));
    let own = unused().find(|it| it.name == request.name || it.peer_url == request.peer_url);
    let unused_by_other = unused().next().filter(|_| token.state() == State::Used);
    let mut ids = added.chain(own.or(unused_by_other).map(|it| it.member_id));
    ids.find(|id| uses.iter().any(|it| it.member_id == *id))
}

fn check_token(token: &StoredToken, is_repeated: bool, has_old: bool) -> Result<(), NotAdmitted> {
    let overdue = now() - token.record.expires;
    let why = match token.state() {
        State::Revoked => "was revoked".to_owned(),
        State::Used if !is_repeated => {
            format!("was used by {}", token.describe().used_by.join(", "))
        }
        _ if overdue >= 0 => format!("expired {} ago", text::humanize_duration(overdue as u64)),
        _ if token.record.replaces.is_some() && !has_old && !is_repeated => {
            "replaces a member that was removed meanwhile".to_owned()
        }
        _ => return Ok(()),
    };
    Err(refused(format!("the token {why}; {NEW_TOKEN}")))
}

/// Refuses a machine with the name or the address of a member.
fn check_distinct(member: &Member, request: &JoinRequest) -> Result<(), NotAdmitted> {
    let old = if member.name.is_empty() {
        format!("{:x}", member.id)
    } else {
        text::shell_word(&member.name)
    };
    let (same, option) = match member {
        member if member.peer_urls.contains(&request.peer_url) => ("address", "--address"),
        member if member.name == request.name => ("name", "--name"),
        _ => return Ok(()),
    };
    Err(refused(format!(
        "the member {old} has the same {same}. If it has lost its data, run kvctl member replace \
         {old} on another member, and use the line that it prints. To add a separate member, give \
         another {option}"
    )))
}

/// Revokes the certificates that the cluster still accepts, and that the machine's old data has revoked or
/// replaced with later ones.
async fn revoke(
    replica: &Replica,
    cluster_id: u64,
    request: &JoinRequest,
) -> Result<(), NotAdmitted> {
    let predecessors = Lineage::read(&replica.store()).unwrap_or_default().predecessors;
    let mut ancestry = predecessors.iter().map(|it| it.cluster_id).chain([cluster_id]);
    let is_related = ancestry.any(|id| request.ancestry.contains(&id));
    let was_reissued = |name: &str, certificate: Fingerprint| {
        let key = format!("{}{name}", devices::ISSUANCE_PREFIX);
        let ours = Record::<Issuance>::read(&replica.store(), key).value;
        // A certificate without a record of its issuance is from before kvd 1.2.
        let is_older =
            |theirs: &i64| ours.is_none_or(|it| it.certificate == certificate && it.time < *theirs);
        is_related && request.issued.get(name).is_some_and(is_older)
    };

    for (name, _) in replica.store().records(devices::RECORD_PREFIX) {
        let key = format!("{}{name}", devices::RECORD_PREFIX);
        let stored: Record<DeviceRecord> = Record::read(&replica.store(), key);
        let is_meant = |it: &DeviceRecord| {
            !it.is_revoked
                && (request.revoked.contains(&it.fingerprint)
                    || was_reissued(&name, it.fingerprint))
        };
        let Some(record) = stored.value.clone().filter(is_meant) else { continue };

        if !stored.swap(replica, Some(&DeviceRecord { is_revoked: true, ..record })).await? {
            return Err(wait("the certificates have changed meanwhile"));
        }
        tracing::warn!(
            name,
            "revoked a certificate that is revoked in a joining machine's old data"
        );
    }
    Ok(())
}

/// Records the use of the token, in place of the earlier one. Returns the ID of the new member.
async fn use_token(
    replica: &Replica,
    token: &mut StoredToken,
    request: &JoinRequest,
    earlier: Option<u64>,
) -> Result<u64, NotAdmitted> {
    let (name, peer_url) = (request.name.clone(), request.peer_url.clone());
    let member_id = earlier.unwrap_or_else(|| rand::random_range(1..=u64::MAX));
    let used = TokenUse { member_id, name, peer_url };
    if token.record.used_by.contains(&used) {
        return Ok(member_id);
    }
    token.record.used_by.retain(|it| it.member_id != member_id);
    token.record.used_by.push(used);
    match token.save(replica).await? {
        true => Ok(member_id),
        false => Err(wait("another machine is joining")),
    }
}

async fn change(replica: &Replica, change: Change) -> Result<(), NotAdmitted> {
    let Err(error) = replica.administer(Admin::Change(change)).await else { return Ok(()) };
    Err(match error {
        AdminError::Refused(ChangeError::TooManyLearners)
            if !standby::current(&replica.store()).is_empty() =>
        {
            wait(
                "another machine is still joining; if it has failed, kvctl status shows it as a learner, and \
             kvctl member remove removes it. If it shows only standbys, upgrade the voters: kvd 1.1 \
             counts standbys towards --max-learners",
            )
        }
        AdminError::Refused(ChangeError::TooManyLearners) => wait(
            "another machine is still joining; if it has failed, kvctl member list shows it as a \
             learner, and kvctl member remove removes it",
        ),
        AdminError::Refused(ChangeError::Unhealthy | ChangeError::NotEnoughStarted) => wait(
            "too few members answer; start them, or run kvctl member replace for one that is dead",
        ),
        AdminError::Refused(_) => wait("the members have changed meanwhile"),
        _ => Unavailable::NoLeader.into(),
    })
}

/// Lists the members with their peer URLs. The others are named by their IDs: the one that is replaced
/// may have the name of the new one.
fn initial_cluster(members: &[Member], new_id: u64, new_name: &str) -> String {
    let entries = members.iter().flat_map(|member| {
        let name = if member.id == new_id { new_name.into() } else { format!("{:x}", member.id) };
        member.peer_urls.iter().map(move |url| format!("{name}={url}"))
    });
    entries.collect::<Vec<_>>().join(",")
}
