//! Records etcd's answers before the switch, and compares those of any member with them.
//!
//! Live clients only add keys, so all answers stay the same if keys are read at a fixed revision.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hasher};

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb as pb;

use super::Release;
use super::cluster::Cluster;
use super::past::auth::PASSWORDS;
use super::past::data::alarms;
use super::plan::Name;
use super::session::{ROOT, Session, login};

/// Answers as text, by their subject, such as `user app`.
type Answers = BTreeMap<String, String>;

pub(super) struct Oracle {
    /// The revision at the end of the past.
    pub(super) revision: i64,
    /// The oldest revision that is not compacted.
    oldest_revision: i64,
    keys: Answers,
    /// The hash, leases, users, roles and alarms. Learners do not serve these.
    metadata: Answers,
    members: Answers,
    headers: BTreeMap<Name, pb::ResponseHeader>,
}

impl Oracle {
    /// # Errors
    /// If the members of etcd disagree, because there is no right answer then.
    pub(super) async fn record(cluster: &Cluster) -> Result<Self> {
        let mut headers = BTreeMap::new();
        for name in cluster.running() {
            headers.insert(name, Session::new(cluster, name).header().await?);
        }

        let voter = cluster.running_voters()[0];
        let session = &mut Session::new(cluster, voter);
        let revision = headers[&voter].revision;
        let oldest_revision = hash(session, 0).await?.compact_revision.max(1);
        let oracle = Self {
            revision,
            oldest_revision,
            keys: keys(session, [oldest_revision, revision]).await?,
            metadata: metadata(session, oldest_revision, revision).await?,
            members: members(session).await?,
            headers,
        };

        for name in cluster.running().filter(|name| *name != voter) {
            let checked = oracle.check_member(cluster, name).await;
            checked.with_context(|| format!("etcd on {name} disagrees with etcd on {voter}"))?;
        }
        Ok(oracle)
    }

    /// Compares a member's identity, its list of members, and its data.
    pub(super) async fn check_member(&self, cluster: &Cluster, name: Name) -> Result<()> {
        let session = &mut Session::new(cluster, name);
        check_header(&self.headers[&name], &session.header().await?)?;

        let request = pb::StatusRequest {};
        let status = session.require(async |it| it.maintenance.status(request).await).await?;
        ensure!(status.is_learner == cluster.is_learner(name), "its role has changed: {status:?}");
        if !status.is_learner {
            compare(&self.members, &members(session).await?)?;
        }
        self.check_data(cluster, name).await
    }

    pub(super) async fn check_data(&self, cluster: &Cluster, name: Name) -> Result<()> {
        let session = &mut Session::new(cluster, name);
        compare(&self.keys, &keys(session, [self.oldest_revision, self.revision]).await?)?;
        if cluster.is_learner(name) {
            return Ok(());
        }
        compare(&self.metadata, &metadata(session, self.oldest_revision, self.revision).await?)
    }
}

/// Checks two successive responses of one member: the IDs stay, and the term does not decrease.
pub(super) fn check_header(earlier: &pb::ResponseHeader, later: &pb::ResponseHeader) -> Result<()> {
    let has_same_ids =
        later.cluster_id == earlier.cluster_id && later.member_id == earlier.member_id;
    ensure!(has_same_ids, "the IDs have changed from {earlier:?} to {later:?}");
    ensure!(later.raft_term >= earlier.raft_term, "the term fell from {earlier:?} to {later:?}");
    Ok(())
}

fn compare(expected: &Answers, actual: &Answers) -> Result<()> {
    let subjects: BTreeSet<&String> = expected.keys().chain(actual.keys()).collect();
    let mut differences = Vec::new();
    for subject in subjects {
        let expected = expected.get(subject).map_or("nothing", String::as_str);
        let actual = actual.get(subject).map_or("nothing", String::as_str);
        if expected != actual {
            differences.push(format!("{subject}: expected {expected}, got {actual}"));
        }
    }
    ensure!(differences.is_empty(), differences.join("\n  "));
    Ok(())
}

async fn keys(session: &mut Session<'_>, revisions: [i64; 2]) -> Result<Answers> {
    let mut answers = Answers::new();
    for revision in revisions {
        for encoded in session.read_all(revision).await?.kvs {
            let kv = encoded.parse()?;
            let mut value = DefaultHasher::new();
            value.write(&kv.value);
            let answer = format!(
                "(created {}, modified {}, version {}, lease {}, value hash {:x})",
                kv.create_revision,
                kv.mod_revision,
                kv.version,
                kv.lease,
                value.finish()
            );
            answers.insert(format!("{} at revision {revision}", kv.key.escape_ascii()), answer);
        }
    }
    Ok(answers)
}

async fn hash(session: &mut Session<'_>, revision: i64) -> Result<pb::HashKvResponse> {
    session.require(async |it| it.maintenance.hash_kv(pb::HashKvRequest { revision }).await).await
}

async fn metadata(
    session: &mut Session<'_>,
    oldest_revision: i64,
    revision: i64,
) -> Result<Answers> {
    let mut answers = leases(session).await?;
    answers.extend(users(session).await?);
    answers.extend(roles(session).await?);
    answers.insert("alarms".to_owned(), format!("{:?}", alarms(session).await?));

    let compacted = hash(session, 0).await?.compact_revision;
    answers.insert("compacted revision".to_owned(), compacted.to_string());
    // At the revision of a compaction, even the members of etcd have different hashes.
    if revision > oldest_revision {
        answers.insert("HashKV".to_owned(), hash(session, revision).await?.hash.to_string());
    }

    // etcd 3.4 lacks this call.
    if session.cluster.release != Release::V3_4 {
        let request = pb::AuthStatusRequest {};
        let status = session.require(async |it| it.auth.auth_status(request).await).await?;
        answers.insert("auth revision".to_owned(), status.auth_revision.to_string());
    }
    Ok(answers)
}

async fn leases(session: &mut Session<'_>) -> Result<Answers> {
    let request = pb::LeaseLeasesRequest {};
    let list = session.require(async |it| it.lease.lease_leases(request).await).await?;

    let mut answers = Answers::new();
    for pb::LeaseStatus { id } in list.leases {
        let request = pb::LeaseTimeToLiveRequest { id, keys: true };
        let lease = session.require(async |it| it.lease.lease_time_to_live(request).await).await?;
        let keys: BTreeSet<_> = lease.keys.iter().map(|key| String::from_utf8_lossy(key)).collect();
        answers.insert(format!("lease {id}"), format!("{} s for {keys:?}", lease.granted_ttl));
    }
    Ok(answers)
}

async fn users(session: &mut Session<'_>) -> Result<Answers> {
    let request = pb::AuthUserListRequest {};
    let list = session.require(async |it| it.auth.user_list(request).await).await?;

    let mut answers = Answers::new();
    for name in list.users {
        let request = pb::AuthUserGetRequest { name: name.clone() };
        let user = session.require(async |it| it.auth.user_get(request.clone()).await).await?;
        answers.insert(format!("user {name}"), format!("{:?}", user.roles));

        for password in PASSWORDS {
            let answer =
                session.send(async |it| it.auth.authenticate(login(&name, password)).await).await?;
            let outcome = if answer.is_ok() { "a token" } else { "a refusal" };
            answers.insert(format!("login of {name} with {password:?}"), outcome.to_owned());
        }
    }
    Ok(answers)
}

async fn roles(session: &mut Session<'_>) -> Result<Answers> {
    let request = pb::AuthRoleListRequest {};
    let list = session.require(async |it| it.auth.role_list(request).await).await?;

    let mut answers = Answers::new();
    for name in list.roles {
        let request = pb::AuthRoleGetRequest { role: name.clone() };
        let mut role = session.require(async |it| it.auth.role_get(request.clone()).await).await?;
        // kvd lists the implicit permission of this role, as etcd does from 3.6 on.
        if name == ROOT && session.cluster.release < Release::V3_6 {
            role.perm.clear();
        }
        answers.insert(format!("role {name}"), format!("{:?}", role.perm));
    }
    Ok(answers)
}

async fn members(session: &mut Session<'_>) -> Result<Answers> {
    let request = pb::MemberListRequest { linearizable: true };
    let list = session.require(async |it| it.cluster.member_list(request).await).await?;
    for name in session.cluster.names() {
        let url = session.cluster.node(name).peer_url();
        let is_listed = list.members.iter().any(|member| member.peer_ur_ls == [url.as_str()]);
        ensure!(is_listed, "the peer URL {url} of {name} is missing from {:?}", list.members);
    }
    Ok(list.members.iter().map(|it| (format!("member {:x}", it.id), format!("{it:?}"))).collect())
}
