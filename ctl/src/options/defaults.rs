//! Connection settings that the command line does not contain.
//!
//! The order of precedence is: flags, the environment, a context, the settings of the node itself
//! ([`node`]). A context supplies whatever is not set by flags. The context in use, if it is not
//! named explicitly, does not apply if the environment determines where to connect to, because the
//! environment then describes a cluster by itself.

use std::io::IsTerminal as _;
use std::path::Path;

use super::GlobalArgs;
use crate::failure::Failure;
use crate::go;
use crate::options::contexts::{Contexts, FLAGS};
use crate::options::environment::{Defaults, Environment};
use crate::options::node;
use crate::print;

impl GlobalArgs {
    /// Returns the value of a flag on the command line, for flags that concern the connection.
    pub(crate) fn flag_value(&self, flag: &str) -> Option<String> {
        match flag {
            "endpoints" => self.endpoints.as_ref().map(|list| list.join(",")),
            "cacert" => self.cacert.clone(),
            "cert" => self.cert.clone(),
            "key" => self.key.clone(),
            "insecure-transport" => self.insecure_transport.map(|is| is.to_string()),
            "insecure-skip-tls-verify" => self.insecure_skip_tls_verify.map(|is| is.to_string()),
            "discovery-srv" => self.discovery_srv.clone(),
            "discovery-srv-name" => self.discovery_srv_name.clone(),
            "insecure-discovery" => self.insecure_discovery.map(|is| is.to_string()),
            "context" => self.context.clone(),
            "user" => self.user.clone(),
            "password" => self.password.clone(),
            "auth-jwt-token" => self.auth_jwt_token.clone(),
            "dial-timeout" => self.dial_timeout.map(go::format_duration),
            "command-timeout" => self.command_timeout.map(go::format_duration),
            "keepalive-time" => self.keepalive_time.map(go::format_duration),
            "keepalive-timeout" => self.keepalive_timeout.map(go::format_duration),
            _ => None,
        }
    }

    /// Returns a connection flag on the command line that a context cannot contain, if there is one.
    pub(crate) fn unsaved_flag(&self) -> Option<&'static str> {
        let flags = [
            ("max-request-bytes", self.max_request_bytes.is_some()),
            ("max-recv-bytes", self.max_recv_bytes.is_some()),
            ("discovery-srv", self.discovery_srv.is_some()),
            ("discovery-srv-name", self.discovery_srv_name.is_some()),
            ("insecure-discovery", self.insecure_discovery.is_some()),
        ];
        flags.into_iter().find_map(|(flag, is_given)| is_given.then_some(flag))
    }

    /// Returns the values that apply if neither the command line nor the environment sets a flag.
    pub(super) fn defaults(&self, env: &mut Environment) -> Result<Defaults, Failure> {
        let named = env.option("context", self.context.clone(), super::text)?;
        if self.context.is_some()
            && self.endpoints.is_none()
            && std::io::stderr().is_terminal()
            && let Some((variable, _)) = env.get("ENDPOINTS")
        {
            print::kvctl_note(&format!("warning: {variable} overrides the endpoints of --context"));
        }
        let is_set = |flag: &str| self.flag_value(flag).is_some() || env.text(flag).is_some();
        let by_variable = |flag: &str| env.text(flag).map(|(_, value)| value.to_owned());
        let mut defaults = match named {
            Some(name) => Contexts::read()?.defaults(&name)?,
            None if selects_cluster(by_variable) => Defaults::default(),
            None => {
                let has_flags = selects_cluster(|flag| self.flag_value(flag));
                let contexts = match Contexts::read() {
                    // The flags may be sufficient.
                    Err(failure) if has_flags => {
                        print::kvctl_note(&format!("warning: {}", failure.text()));
                        Contexts::default()
                    }
                    read => read?,
                };
                match &contexts.current {
                    Some(name) => contexts.defaults(name)?,
                    None if has_flags && !self.names_only_own_cluster() => Defaults::default(),
                    None => node::find(Path::new("/")),
                }
            }
        };
        FLAGS
            .iter()
            .filter(|flag| is_set(flag.name))
            .for_each(|flag| flag.remove_invalidated(&mut defaults.values));
        Ok(defaults)
    }

    /// True if the flags say no more than which members of this machine's own cluster to use. The
    /// certificates of this machine are valid there, too.
    fn names_only_own_cluster(&self) -> bool {
        let others = |flag: &str| self.flag_value(flag).filter(|_| flag != "endpoints");
        let is_own = |endpoints: &[String]| !node::cluster_of(Path::new("/"), endpoints).is_empty();
        !selects_cluster(others) && self.endpoints.as_deref().is_some_and(is_own)
    }

    /// Returns the effective connection settings: flag, value and origin.
    pub(crate) fn connection(&self) -> Result<Vec<(&'static str, String, String)>, Failure> {
        let mut env = Environment::of_process();
        let defaults = self.defaults(&mut env)?;
        env.set_defaults(defaults);
        let mut found = Vec::new();
        for flag in FLAGS.iter().map(|flag| flag.name) {
            // Errors that would stop a command are reported here, too.
            let value = env.option(flag, self.flag_value(flag), super::text)?;
            let origin = match self.flag_value(flag) {
                Some(_) => format!("--{flag}"),
                None => env.text(flag).map_or_else(String::new, |(origin, _)| origin),
            };
            match value {
                Some(value) => found.push((flag, value, origin)),
                None if flag == "endpoints" => {
                    found.push((flag, super::ENDPOINT.to_owned(), "default".to_owned()));
                }
                None => {}
            }
        }
        Ok(found)
    }
}

/// True if one of these values determines where to connect to. A flag that is `false` does not.
fn selects_cluster(value: impl Fn(&str) -> Option<String>) -> bool {
    let is_set = |flag: &str| value(flag).is_some_and(|value| value != "false");
    is_set("discovery-srv") || FLAGS.iter().any(|flag| flag.selects_cluster && is_set(flag.name))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_context_has_an_option_for_each_connection_flag() {
        let all = GlobalArgs {
            endpoints: Some(vec!["a:1".into(), "b:1".into()]),
            cacert: Some("ca".into()),
            cert: Some("cert".into()),
            key: Some("key".into()),
            insecure_transport: Some(true),
            insecure_skip_tls_verify: Some(false),
            user: Some("me".into()),
            password: Some("secret".into()),
            auth_jwt_token: Some("token".into()),
            dial_timeout: Some(Duration::from_secs(1)),
            command_timeout: Some(Duration::from_secs(90)),
            keepalive_time: Some(Duration::from_secs(20)),
            keepalive_timeout: Some(Duration::from_millis(1500)),
            ..GlobalArgs::default()
        };
        let given = FLAGS.map(|flag| all.flag_value(flag.name).unwrap());
        let expected = [
            "a:1,b:1", "ca", "cert", "key", "true", "false", "me", "secret", "token", "1s",
            "1m30s", "20s", "1.5s",
        ];
        assert_eq!(given, expected);
        assert!(FLAGS.iter().all(|flag| GlobalArgs::default().flag_value(flag.name).is_none()));
    }
}
