//! Settings that `kvd init` and `kvd join` write: the directory of the CA, and the changes of the
//! member list that a member makes for itself.

use std::path::PathBuf;
use std::time::Duration;

use super::settings::{Settings, words};
use super::{Error, value};

/// A certificate is renewed in the last third of its lifetime, and its times are whole seconds.
const LIFETIME_MIN: Duration = Duration::from_secs(6);
/// Less than the lifetime of the CA.
const LIFETIME_MAX: Duration = Duration::from_secs(20 * 365 * 24 * 3600);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinConfig {
    /// None: this member renews no certificates, and admits no machines.
    pub pki_dir: Option<PathBuf>,
    pub renewed_ca_file: Option<PathBuf>,
    pub certificate_lifetime: Duration,
    /// Names in the member's certificate besides its own.
    pub certificate_hosts: Vec<String>,
    /// True if this member, as a learner, becomes a voter when it has caught up.
    pub auto_promote: bool,
    /// True if this member, as a learner, is meant to stay one. Overrides `auto_promote`.
    pub is_standby: bool,
    /// The member that this one removes when it has caught up.
    pub replaces: Option<u64>,
    /// Time after which a member that has come back without its data is replaced. None: never.
    pub auto_replace: Option<Duration>,
    /// True if this member writes its peer URLs into the member list when they have changed.
    pub updates_peer_urls: bool,
}

impl JoinConfig {
    pub(super) fn parse(s: &Settings) -> Result<JoinConfig, Error> {
        let path = |name| Some(s.text(name)).filter(|path| !path.is_empty()).map(PathBuf::from);
        Ok(JoinConfig {
            pki_dir: path("pki-dir"),
            renewed_ca_file: path("renewed-ca-file"),
            certificate_lifetime: s.parse("certificate-lifetime", lifetime)?,
            certificate_hosts: words(s, "certificate-hosts"),
            auto_promote: s.parse("auto-promote", value::boolean)?,
            is_standby: s.parse("standby", value::boolean)?,
            replaces: s.parse_changed("replace-member", member_id)?,
            auto_replace: Some(s.parse("auto-replace", value::duration)?)
                .filter(|it| !it.is_zero()),
            updates_peer_urls: s.parse("auto-update-peer-urls", value::boolean)?,
        })
    }
}

fn lifetime(text: &str) -> Result<Duration, String> {
    let lifetime = value::duration(text)?;
    match (LIFETIME_MIN..=LIFETIME_MAX).contains(&lifetime) {
        true => Ok(lifetime),
        false => Err(format!("must be from {LIFETIME_MIN:?} to 20 years, not {text}")),
    }
}

fn member_id(text: &str) -> Result<u64, String> {
    u64::from_str_radix(text, 16)
        .map_err(|_| format!("must be an ID as kvctl member list prints it, not \"{text}\""))
}
