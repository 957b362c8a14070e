//! Reads one member's data of etcd, and refuses what cannot be taken over. A start and
//! `kvd config check` both begin here.

use std::collections::BTreeMap;
use std::sync::Arc;

use base::text;
use etcd_data::{Digest, Error, RaftState, check_free_space, needed_bytes};
use proto::etcdserverpb::{AlarmMember, AlarmType};
use store::datadir::Replacement;

use super::offer::{Offer, listed};
use crate::config::Config;
use crate::raft::peer::pages::ListedMember;

/// Data of etcd that can be taken over.
pub struct EtcdMember {
    pub data: etcd_data::DataDir,
    pub offer: Offer,
    pub digest: Arc<Digest>,
    /// Members that only a list has which etcd does not trust.
    pub unlisted: Vec<ListedMember>,
    pub alarms: Vec<AlarmMember>,
    /// Approximate size of the data.
    pub bytes: u64,
    /// Things that the user should know, and that do not stop the takeover.
    pub warnings: Vec<String>,
}

impl EtcdMember {
    /// Opens etcd's data directory. Changes nothing.
    ///
    /// # Errors
    /// If that etcd still runs, its data cannot be taken over, or there is no room for a copy.
    pub fn open(config: &Config) -> Result<Self, Error> {
        let path = &config.data_dir;
        let data = etcd_data::DataDir::open(path, config.wal_dir.as_deref())?;
        let member = Self::read(data, config)?;

        let needed = needed_bytes(member.bytes).saturating_sub(Replacement::leftover_bytes(path));
        check_free_space(path, needed)?;
        Ok(member)
    }

    /// Like [`Self::open`], for a rehearsal while etcd runs.
    pub fn copy_running(config: &Config) -> Result<Self, Error> {
        let data = etcd_data::DataDir::open_running(&config.data_dir, config.wal_dir.as_deref())?;
        Self::read(data, config)
    }

    fn read(data: etcd_data::DataDir, config: &Config) -> Result<Self, Error> {
        let state = data.raft_state().map_err(|error| match data.has_all_writes() {
            true => Error::Unusable(format!(
                "{error}. The keys are intact, so `kvutl migrate` can still convert this directory"
            )),
            false => error,
        })?;
        let mut offer = Offer::new(&state, config)?;
        // Any member may turn out to be the one that converts.
        offer.initial_members()?;
        check_urls_are_distinct(&offer)?;

        let mut warnings = check_alarms(&state.alarms, &offer)?;
        warnings.extend(check_v2_keys(&state, config)?);

        let digest = Arc::new(data.digest()?);
        offer.data = Some(digest.fingerprint(&[]));
        let unlisted = match config.force_new_cluster {
            true => Vec::new(),
            false => state.unlisted.iter().map(listed).collect(),
        };
        let bytes = data.bytes()?;
        Ok(Self { data, offer, digest, unlisted, alarms: state.alarms, bytes, warnings })
    }
}

/// etcd refuses to give two members one URL, but 3.7.4 applies the refused change after a restart. The
/// takeover would then wait forever for the member that it cannot find.
fn check_urls_are_distinct(offer: &Offer) -> Result<(), Error> {
    let mut owners = BTreeMap::new();
    for member in &offer.members {
        for url in &member.peer_urls {
            if let Some(other) = owners.insert(url, member.id).filter(|id| *id != member.id) {
                return Err(Error::Unusable(format!(
                    "{} and {} have the same peer URL, {}; correct it with `etcdctl member update`",
                    offer.title(other),
                    offer.title(member.id),
                    text::printable(url)
                )));
            }
        }
    }
    Ok(())
}

/// Returns a warning for each alarm that is carried over. A single member may even carry over CORRUPT,
/// because there is no other copy for it to replace.
fn check_alarms(alarms: &[AlarmMember], offer: &Offer) -> Result<Vec<String>, Error> {
    let mut warnings = Vec::new();
    for alarm in alarms {
        let subject = match alarm.member_id {
            0 => "the cluster".to_owned(),
            id => offer.title(id),
        };
        let what = format!("etcd has a {} alarm for {subject}", alarm.alarm().as_str_name());
        if alarm.alarm() == AlarmType::Corrupt && offer.members.len() > 1 {
            return Err(Error::Unusable(format!(
                "{what}; with etcd running, replace the damaged member, run `etcdctl alarm disarm`, \
                 and then switch"
            )));
        }
        warnings.push(format!(
            "{what}, which kvd carries over; fix its cause, and run `etcdctl alarm disarm`"
        ));
    }
    Ok(warnings)
}

/// Returns a warning if keys are left behind with the user's consent.
fn check_v2_keys(state: &RaftState, config: &Config) -> Result<Option<String>, Error> {
    let keys = &state.v2_keys;
    if keys.is_empty() {
        return Ok(None);
    }
    if !config.discard_v2_keys {
        return Err(Error::Unusable(format!(
            "it has {keys}, and kvd does not serve that API; move its clients to the v3 API, and \
             then pass --discard-v2-keys on every member to leave these keys behind"
        )));
    }
    Ok(Some(format!("--discard-v2-keys leaves behind {keys}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_members_cannot_share_a_peer_url() {
        let check = |urls: [&str; 2]| {
            let member = |(urls, id): (&str, u64)| {
                let peer_urls = urls.split(',').map(str::to_owned).collect();
                ListedMember { id, peer_urls, ..ListedMember::default() }
            };
            let members = urls.into_iter().zip(1..).map(member).collect();
            check_urls_are_distinct(&Offer { members, ..Offer::default() })
        };
        assert!(check(["a,a", "b"]).is_ok());
        assert!(check(["a", "b,a"]).is_err());
    }
}
