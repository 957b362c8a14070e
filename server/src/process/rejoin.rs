//! The start of a member that has run before and has lost its data. With `--auto-replace` it asks the
//! others to replace it. Otherwise it does not start.

use std::time::Duration;

use store::datadir::DataDir;

use crate::config::{ClusterState, Config, InitialMember};
use crate::http::client_runtime::runtime;
use crate::limits;
use crate::net::tls::pki::Authority;
use crate::ops::join::address::Address;
use crate::ops::join::client::{resolve, send_request};
use crate::ops::join::messages::{Admission, JoinRequest, JoinResponse};
use crate::ops::join::token::Token;
use crate::ops::join::{self, check_never_started};
use crate::stop::PermanentFailure;

const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Returns the settings with which the member starts: those of a new learner if it was replaced.
pub fn replace_if_data_is_lost(mut config: Config) -> anyhow::Result<Config> {
    let Some(dir) = config.join.pki_dir.clone() else { return Ok(config) };
    let is_empty = matches!(DataDir::read_identity(&config.data_dir), Ok(None));
    let Some(refusal) = check_never_started(&dir, &config.name).err().filter(|_| is_empty) else {
        return Ok(config);
    };
    let others: Vec<Address> = join::addresses(&dir).iter().map(Address::of).collect();
    if config.join.auto_replace.is_none() || others.is_empty() {
        return Err(refusal.into());
    }
    tracing::warn!("the data of this member is missing; asking the others to replace it");
    let token = Token::of_authority(&Authority::read(&dir)?)?;
    let admission = runtime()?.block_on(request_replacement(&config, &others, token))?;
    config.initial_cluster =
        InitialMember::parse_list(&admission.initial_cluster).map_err(anyhow::Error::msg)?;
    config.initial_cluster_state = ClusterState::Existing;
    config.join.auto_promote = true;
    config.join.replaces = admission.replaces;
    Ok(config)
}

/// Sends the requests to one member for as long as it responds, because that member measures the
/// delay of `--auto-replace`. Then the next member gets them.
async fn request_replacement(
    config: &Config,
    others: &[Address],
    token: Token,
) -> Result<Admission, PermanentFailure> {
    let mut request = JoinRequest {
        token: token.to_string(),
        name: config.name.clone(),
        peer_url: config.initial_advertise_peer_urls[0].to_string(),
        data: None,
    };
    let (mut failures, mut reported) = (0, Vec::new());
    loop {
        let member = &others[failures % others.len()];
        let attempt =
            async { send_request(&resolve(member).await.ok()?, &token, &request).await.ok() };
        let answer = tokio::time::timeout(limits::JOIN_CONNECT_TIMEOUT, attempt).await;
        let reason = match answer.ok().flatten() {
            Some(JoinResponse::Admitted(admission)) => return Ok(admission),
            Some(JoinResponse::UseToken(token)) => {
                request.token = token;
                continue;
            }
            Some(JoinResponse::Wait(reason)) => reason,
            Some(JoinResponse::Refused(why)) => {
                return Err(PermanentFailure(format!(
                    "{member} does not replace this member: {why}"
                )));
            }
            _ => {
                failures += 1;
                format!("no response from {member}")
            }
        };
        if !reported.contains(&reason) {
            tracing::info!("waiting: {reason}");
            reported.push(reason);
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}
