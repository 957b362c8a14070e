//! The tokens of the cluster: one replicated record for each, by the hash of the token.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Mutex;
use std::time::Duration;

use base::panics::lock;
use proto::kvdpb::JoinToken;
use proto::kvdpb::join_token::State;
use serde::{Deserialize, Serialize};
use store::mvcc::Store;

use super::RETRY_PAUSE;
use super::token::{self, Token};
use crate::consensus::Unavailable;
use crate::limits;
use crate::net::tls::device::Fingerprint;
use crate::replica::Replica;
use crate::replica::records::{Record, now};

const RECORD_PREFIX: &str = "token/";

/// Seconds for which an expired token is kept, so that `kvd join` can say that it has expired.
const KEPT_SECONDS: i64 = 7 * 24 * 3600;

/// File in `--pki-dir` with the token of `kvd init`, which runs before the member does.
pub const FIRST_TOKEN_FILE: &str = "first-token.json";

/// Seconds by which the clock must be set before the tokens are moved with it.
const CLOCK_STEP_MIN: u64 = 60;

/// The ends of the tokens that this process has added, by [`uptime`], which is never set.
static DEADLINES: Mutex<BTreeMap<String, u64>> = Mutex::new(BTreeMap::new());

/// A token that is not in the cluster yet.
#[derive(Debug, Deserialize, Serialize)]
pub struct NewToken {
    pub hash: String,
    /// Counts from the time at which the token is added: the clock may be wrong until then.
    pub ttl: Duration,
    pub uses: u32,
    pub replaces: Option<u64>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct TokenRecord {
    /// Unix time in seconds.
    pub expires: i64,
    pub uses: u32,
    pub replaces: Option<u64>,
    pub is_revoked: bool,
    pub used_by: Vec<TokenUse>,
}

/// A machine that was admitted.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct TokenUse {
    pub member_id: u64,
    pub name: String,
    pub peer_url: String,
}

/// A token as the store has it.
pub struct StoredToken {
    pub hash: String,
    pub record: TokenRecord,
    stored: Record<TokenRecord>,
}

impl StoredToken {
    pub fn state(&self) -> State {
        match &self.record {
            record if record.is_revoked => State::Revoked,
            record if record.used_by.len() >= record.uses as usize => State::Used,
            record if record.expires <= now() => State::Expired,
            _ => State::Valid,
        }
    }

    pub fn describe(&self) -> JoinToken {
        let TokenRecord { expires, uses, replaces, used_by, .. } = &self.record;
        JoinToken {
            id: token::id(&self.hash).to_owned(),
            state: self.state().into(),
            expires: *expires,
            uses_left: uses.saturating_sub(used_by.len() as u32),
            replaces: replaces.unwrap_or(0),
            used_by: used_by.iter().map(|it| it.name.clone()).collect(),
        }
    }

    /// Stores `record`. Returns false if another request has changed the token since it was read.
    pub async fn save(&self, replica: &Replica) -> Result<bool, Unavailable> {
        self.stored.swap(replica, Some(&self.record)).await
    }
}

fn read(replica: &Replica, hash: &str) -> Record<TokenRecord> {
    Record::read(&replica.store(), format!("{RECORD_PREFIX}{hash}"))
}

/// Returns all tokens, as far as this member has applied the log.
pub(super) fn stored(store: &Store) -> impl Iterator<Item = TokenRecord> {
    store
        .records(RECORD_PREFIX)
        .into_iter()
        .filter_map(|(_, json)| serde_json::from_slice(&json).ok())
}

/// Returns all tokens, linearizably.
pub async fn list(replica: &Replica) -> Result<Vec<StoredToken>, Unavailable> {
    replica.read_barrier().await?;
    follow_clock(replica).await?;
    let records = replica.store().records(RECORD_PREFIX).into_iter();
    let decoded = records.filter_map(|(hash, _)| {
        let stored = read(replica, &hash);
        Some(StoredToken { hash, record: stored.value.clone()?, stored })
    });
    Ok(decoded.collect())
}

/// Gives the tokens of this process the rest of their time if the clock was set since they were added.
pub(super) async fn follow_clock(replica: &Replica) -> Result<(), Unavailable> {
    let deadlines = lock(&DEADLINES).clone();
    for (hash, deadline) in deadlines {
        let Some(left) = uptime().map(|uptime| deadline.saturating_sub(uptime)) else { break };
        let (stored, expires) = (read(replica, &hash), now().saturating_add_unsigned(left));
        // A token whose time is over is never made later.
        let is_wrong = |it: &TokenRecord| {
            it.expires.abs_diff(expires) > CLOCK_STEP_MIN && (left > 0 || it.expires > expires)
        };
        if let Some(record) = stored.value.clone().filter(is_wrong) {
            stored.swap(replica, Some(&TokenRecord { expires, ..record })).await?;
        } else if left == 0 {
            lock(&DEADLINES).remove(&hash);
        }
    }
    Ok(())
}

/// Seconds since the machine started. Unlike `Instant`, they go on while it is suspended.
fn uptime() -> Option<u64> {
    std::fs::read_to_string("/proc/uptime").ok()?.split('.').next()?.parse().ok()
}

/// Adds a token, unless the cluster has it already.
pub async fn add(replica: &Replica, new: &NewToken) -> Result<StoredToken, Unavailable> {
    let NewToken { hash, ttl, uses, replaces } = new;
    let expires = now().saturating_add_unsigned(ttl.as_secs());
    let record = TokenRecord { expires, uses: *uses, replaces: *replaces, ..Default::default() };
    let token = StoredToken { hash: hash.clone(), record, stored: read(replica, hash) };
    if token.stored.value.is_none() {
        lock(&DEADLINES)
            .extend(uptime().map(|uptime| (hash.clone(), uptime.saturating_add(ttl.as_secs()))));
        token.save(replica).await?;
    }
    Ok(token)
}

/// Makes a token for one machine, which has proved in another way that it may join.
pub(super) async fn create_for_one(
    replica: &Replica,
    authority: Fingerprint,
    replaces: Option<u64>,
) -> Result<Token, Unavailable> {
    let (token, ttl) = (Token::generate(authority), limits::FIRST_TOKEN_TTL);
    remove_old(replica, limits::JOIN_TOKENS_MAX - 1).await?;
    add(replica, &NewToken { hash: token.hash(), ttl, uses: 1, replaces }).await?;
    Ok(token)
}

/// Removes tokens that are of no use: those that expired long ago, and others that are not valid if
/// there are more than `count_max`. Returns the number of tokens that are left.
pub async fn remove_old(replica: &Replica, count_max: usize) -> Result<usize, Unavailable> {
    let mut all = list(replica).await?;
    all.sort_by_key(|token| token.record.expires);
    let mut left = all.len();
    for token in all.iter().filter(|token| token.state() != State::Valid) {
        if left > count_max || token.record.expires < now() - KEPT_SECONDS {
            left -= usize::from(token.stored.swap(replica, None).await?);
        }
    }
    Ok(left)
}

/// Adds the token that `kvd init` has left in the directory, if there is one.
pub(super) async fn import_first(replica: &Replica, pki_dir: &Path) {
    let path = pki_dir.join(FIRST_TOKEN_FILE);
    let Ok(content) = std::fs::read(&path) else { return };
    let file = path.display();
    match serde_json::from_slice(&content) {
        Ok(token) => {
            while let Err(why) = add(replica, &token).await {
                if why == Unavailable::Stopped {
                    return;
                }
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
        Err(error) => tracing::warn!(%error, "{file} is damaged; run kvctl member token create"),
    }
    if let Err(error) = std::fs::remove_file(&path) {
        tracing::warn!(%error, "cannot remove {file}");
    }
}
