//! The messages between `kvd join` and a member: one request and one response, each a line of JSON.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use store::datadir::Identity;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};

use super::token::Token;
use crate::config::Config;
use crate::limits;
use crate::net::tls::Stream;
use crate::net::tls::device::Fingerprint;
use crate::net::tls::pki::Authority;

#[derive(Deserialize, Serialize)]
pub struct JoinRequest {
    pub token: String,
    pub name: String,
    pub peer_url: String,
    /// The IDs in the machine's data directory, if it has data.
    pub data: Option<Identity>,
    /// True if the key of the CA is to add a member, and not only to replace one: `kvd up`.
    #[serde(default)]
    pub may_add: bool,
    /// Whether the machine is to be a standby. None: it takes the role of the member that it replaces,
    /// or else keeps the one in its settings.
    pub wants_standby: Option<bool>,
    /// `--standby` in the machine's settings. It is out of date if the member was promoted by hand.
    #[serde(default)]
    pub was_standby: bool,
    /// The certificates that are revoked in the data that the machine gives up. A cluster
    /// that was recovered from a lagging member may not know of them.
    #[serde(default)]
    pub revoked: Vec<Fingerprint>,
    /// When each name's certificate was issued in that data. A name is reissued only after a revocation,
    /// which leaves no other trace.
    #[serde(default)]
    pub issued: BTreeMap<String, i64>,
    /// The cluster of that data, and those that it was rebuilt from. Names mean nothing in an unrelated one.
    #[serde(default)]
    pub ancestry: Vec<u64>,
}

impl JoinRequest {
    /// Returns the request of a machine without data.
    pub fn new(token: &Token, config: &Config) -> Self {
        let peer_url = config.initial_advertise_peer_urls[0].to_string();
        Self {
            token: token.to_string(),
            name: config.name.clone(),
            peer_url,
            data: None,
            may_add: false,
            wants_standby: (!config.join.is_standby).then_some(false),
            was_standby: config.join.is_standby,
            revoked: Vec::new(),
            issued: BTreeMap::new(),
            ancestry: Vec::new(),
        }
    }
}

#[derive(Deserialize, Serialize)]
pub enum JoinResponse {
    /// The machine is a learner. Data that it has belongs to a member that is removed or replaced.
    Admitted(Admission),
    /// The request is to be repeated, for this reason.
    Wait(String),
    /// The request is to be repeated with this token, which the cluster has made for this machine.
    UseToken(String),
    /// The reason and the remedy.
    Refused(String),
    /// The data of the machine belongs to a member of this cluster.
    AlreadyMember,
    /// The data of the machine belongs to another cluster.
    OtherData,
    /// The machine that responds runs `kvd up`, and has no data either.
    NoCluster,
}

#[derive(Deserialize, Serialize)]
pub struct Admission {
    pub authority: Authority,
    /// The value of `--initial-cluster`.
    pub initial_cluster: String,
    /// The member that is to be removed when the new one has caught up.
    pub replaces: Option<u64>,
    /// None if the member that responds is of a release without standbys.
    pub is_standby: Option<bool>,
    /// Number of voters once the join is complete.
    pub voters: usize,
    /// `--auto-replace` of the member that responds.
    pub auto_replace: Option<Duration>,
    /// Options with their values: the quota and those for notifications of the member that responds, and
    /// those for backups of the member that is replaced.
    #[serde(default)]
    pub settings: BTreeMap<String, String>,
}

pub async fn send(stream: &mut Stream, message: &impl Serialize) -> io::Result<()> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    stream.write_all(&line).await?;
    stream.flush().await
}

pub async fn receive<T: DeserializeOwned>(stream: &mut Stream) -> io::Result<T> {
    let mut line = Vec::new();
    BufReader::new(stream.take(limits::JOIN_MESSAGE_BYTES_MAX))
        .read_until(b'\n', &mut line)
        .await?;
    Ok(serde_json::from_slice(&line)?)
}
