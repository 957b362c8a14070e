//! Chooses the connection options that suggested commands repeat.

use base::suggest::Setting;
use client::transport::split_login;

use super::GlobalArgs;
use super::contexts::FLAGS;
use super::environment::Environment;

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
    /// It may have variables of its own, which would override the endpoints of a context.
    Other,
}

impl GlobalArgs {
    pub(super) fn repeated_settings(&self, env: &Environment, shell: Shell) -> Vec<Setting> {
        let find = |flag| self.setting(flag, env, shell);
        let mut settings: Vec<Setting> = REPEATED.into_iter().filter_map(find).collect();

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

        // The selected context is named too, because another one may be selected by then.
        let context = env.context()?;
        match flag {
            "context" => Some(as_flag(context)),
            "endpoints" if shell == Shell::Other => env.text(flag).map(|(_, value)| as_flag(value)),
            _ => None,
        }
    }
}
