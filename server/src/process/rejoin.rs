//! The start of a member that has run before and has lost its data. With `--auto-replace` it asks the
//! others to replace it. Otherwise it does not start.

use crate::config::{ClusterState, Config, InitialMember};
use crate::http::client_runtime::runtime;
use crate::net::tls::pki::Authority;
use crate::ops::join::address::Address;
use crate::ops::join::client::{Applicant, Outcome};
use crate::ops::join::messages::{Admission, JoinRequest};
use crate::ops::join::token::Token;
use crate::ops::join::{self, check_never_started};
use crate::stop::PermanentFailure;

/// Returns the settings with which a member without data starts: those of a new learner if it was replaced.
pub fn replace_if_data_is_lost(mut config: Config) -> anyhow::Result<Config> {
    let Some(dir) = config.join.pki_dir.clone() else { return Ok(config) };
    let Err(refusal) = check_never_started(&dir, &config.name) else { return Ok(config) };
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
    config.join.is_standby = admission.is_standby.unwrap_or(config.join.is_standby);
    config.join.replaces = admission.replaces;
    Ok(config)
}

async fn request_replacement(
    config: &Config,
    others: &[Address],
    token: Token,
) -> Result<Admission, PermanentFailure> {
    let request = JoinRequest::new(&token, config);
    let mut applicant =
        Applicant::new(token, request, |reason| tracing::info!("waiting: {reason}"));
    loop {
        let outcome = applicant.ask_all(others).await;
        if let Outcome::Admitted(admission) =
            outcome.map_err(|why| PermanentFailure(why.to_string()))?
        {
            return Ok(*admission);
        }
    }
}
