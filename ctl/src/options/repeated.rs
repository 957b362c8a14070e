//! Chooses the connection options that suggested commands repeat.

use std::path::Path;

use base::suggest::Setting;
use client::transport::split_login;

use super::contexts::FLAGS;
use super::environment::Environment;
use super::{ENDPOINT, GlobalArgs, node};

/// The options that decide which cluster a command reaches, and as whom. Passwords and tokens are left out.
const REPEATED: [&str; 11] = [
    "context",
    "endpoints",
    "discovery-srv",
    "discovery-srv-name",
    "insecure-discovery",
    "cacert",
    "cert",
    "key",
    "insecure-transport",
    "insecure-skip-tls-verify",
    "user",
];

/// Where the user will paste a suggested command.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shell {
    Same,
    /// It may be on another machine, where the defaults lead to another cluster.
    Other,
}

impl GlobalArgs {
    pub(super) fn repeated_settings(&self, env: &Environment, shell: Shell) -> Vec<Setting> {
        let find = |flag| self.setting(flag, env, shell);
        let mut settings: Vec<Setting> = REPEATED.into_iter().filter_map(find).collect();

        // Beside a password, a colon is part of the name. Without one, such a user cannot be named.
        if self.password.is_some() || env.text("password").is_some() {
            settings.retain(|it| it.flag != "user" || !it.value.contains(':'));
        }

        let mut user_in_url = None;
        for Setting { flag, value, .. } in &mut settings {
            if *flag == "user" {
                value.truncate(value.find(':').unwrap_or(value.len()));
            } else if *flag == "endpoints" {
                let (urls, logins): (Vec<_>, Vec<_>) =
                    value.split(',').map(|url| split_login(url.trim())).unzip();
                *value = urls.join(",");
                user_in_url = logins.into_iter().flatten().map(|(name, _)| name).next();
            } else if FLAGS.iter().any(|it| it.name == *flag && it.is_file)
                && let Ok(path) = std::path::absolute(&value)
            {
                *value = path.display().to_string();
            }
        }

        if let Some(value) = user_in_url
            && self.user.is_none()
            && env.text("user").is_none()
        {
            settings.push(Setting { flag: "user", value, is_variable: false });
        }
        settings
    }

    fn setting(&self, flag: &'static str, env: &Environment, shell: Shell) -> Option<Setting> {
        let as_flag = |value: &str| Setting { flag, value: value.to_owned(), is_variable: false };
        if let Some(value) = self.flag_value(flag) {
            return Some(as_flag(&value));
        }
        if let Some(value) = env.variable(flag) {
            return Some(Setting { is_variable: true, ..as_flag(value) });
        }

        // The selected context is named, because another one may be selected by then. So are its endpoints,
        // because an exported variable would override them.
        let endpoints = env.text("endpoints").map_or(ENDPOINT, |(_, value)| value);
        match (flag, env.context()) {
            ("context", context) => context.map(as_flag),
            ("endpoints", Some(_)) => Some(as_flag(endpoints)),
            (_, Some(_)) => None,
            (_, None) if shell == Shell::Same => None,
            ("endpoints", None) => Some(as_flag(endpoints)),
            // With --endpoints, a node supplies its certificates only if it knows them to be members of its own.
            (_, None) => {
                let endpoints: Vec<String> = endpoints.split(',').map(str::to_owned).collect();
                let (_, value) = env.text(flag)?;
                node::cluster_of(Path::new("/"), &endpoints).is_empty().then(|| as_flag(value))
            }
        }
    }
}
