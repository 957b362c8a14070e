//! The member that `kvd.service` runs on this machine, as its own settings describe it.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use base::text;
use client::config_file;
use client::transport::{Address, scheme};

use super::below;
use crate::options::environment::Defaults;

/// Variables of the service. `FLAGS` contains its command line.
const SERVICE_FILE: &str = "/etc/default/kvd";

/// Config file that `kvd.service` reads if no other one is configured.
const CONFIG_FILE: &str = "/etc/kvd/kvd.yaml";

/// Returns the settings to connect to the member. `None` if there is none, or if it sets no client
/// URLs to listen at: it then has the default address, which kvctl uses anyway.
pub(super) fn defaults(root: &Path) -> Option<Defaults> {
    let member = Member::read(root)?;
    let endpoint = member.endpoint()?;
    let mut values = BTreeMap::from([("endpoints".to_owned(), endpoint)]);
    if values["endpoints"].starts_with("https://") {
        values.extend(member.certificates());
    }
    Some(Defaults { context: None, origin: format!("kvd: {}", member.file), values })
}

pub(super) fn data_dir(root: &Path) -> Option<String> {
    Member::read(root)?.get("data-dir").map(str::to_owned)
}

/// Returns the client URL of a member that `kvd init` or `kvd join` has set up.
pub(super) fn url_from_init(root: &Path) -> Option<String> {
    let member = Member::read(root)?;
    member.get("pki-dir").and(member.get("advertise-client-urls")).map(str::to_owned)
}

pub(super) fn has_settings(root: &Path) -> bool {
    Member::read(root).is_some_and(|member| !member.settings.is_empty())
}

struct Member {
    /// File that has its addresses.
    file: String,
    /// Settings by the names of the flags.
    settings: BTreeMap<String, String>,
}

impl Member {
    /// Reads the settings. Flags override variables, and variables the config file.
    fn read(root: &Path) -> Option<Self> {
        let (mut flags, mut variables) = (BTreeMap::new(), BTreeMap::new());
        let service = text(root, SERVICE_FILE).unwrap_or_default();
        let mut given = text::service_variables(&service);
        // As in kvd, an empty variable is unset, and KVD_ overrides ETCD_.
        given.retain(|(_, value)| !value.is_empty());
        given.sort_by_key(|(name, _)| name.starts_with("KVD_"));
        for (name, value) in given {
            match name.as_str() {
                "FLAGS" => flags.extend(flags_of(&value)),
                name => {
                    let option = ["KVD_", "ETCD_"].iter().find_map(|of| name.strip_prefix(of));
                    let option = option.map(|name| name.to_lowercase().replace('_', "-"));
                    variables.extend(option.map(|option| (option, value)));
                }
            }
        }
        variables.extend(flags);
        let mut settings = variables;
        let config_file =
            settings.get("config-file").map_or(CONFIG_FILE, String::as_str).to_owned();
        let is_in_service = settings.contains_key("listen-client-urls");
        let config = text(root, &config_file);
        if service.is_empty() && config.is_none() {
            return None;
        }
        for entry in config_file::read(&config.unwrap_or_default()).0 {
            let name = entry.path.trim_start_matches("client-transport-security.");
            if let Some(value) = entry.value.text() {
                settings.entry(name.to_owned()).or_insert(value);
            }
        }
        let file = if is_in_service { SERVICE_FILE.to_owned() } else { config_file };
        Some(Self { file, settings })
    }

    fn get(&self, name: &str) -> Option<&str> {
        self.settings.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    /// Returns the endpoint: without TLS an address that reaches the member, with TLS the
    /// advertised one, because the certificate is for that.
    fn endpoint(&self) -> Option<String> {
        if let Some(loopback) = self.loopback_endpoint() {
            return Some(loopback);
        }
        let first = |name| self.get(name)?.split(',').map(str::trim).next();
        let listens = first("listen-client-urls")?;
        let (scheme, address) = scheme(listens);
        let port = Address::parse(address.trim_end_matches('/'))?;
        let is_everywhere = ["0.0.0.0", "::"].contains(&port.host.as_str());
        match (scheme.as_str(), is_everywhere) {
            ("https", _) => Some(first("advertise-client-urls").unwrap_or(listens).to_owned()),
            ("http", true) => Some(format!("http://127.0.0.1:{}", port.port)),
            _ => Some(listens.to_owned()),
        }
    }

    /// The certificate from `kvd init` is also for 127.0.0.1, which still works after the machine's
    /// address has changed.
    fn loopback_endpoint(&self) -> Option<String> {
        let pki_dir = self.get("pki-dir")?;
        if !Path::new(self.get("cert-file")?).starts_with(pki_dir) {
            return None;
        }
        let urls = self.get("listen-client-urls")?.split(',');
        let mut addresses = urls.filter_map(|url| {
            Address::parse(url.trim().strip_prefix("https://")?.trim_end_matches('/'))
        });
        let local = addresses.find(|it| ["0.0.0.0", "::", "127.0.0.1"].contains(&&*it.host))?;
        Some(format!("https://127.0.0.1:{}", local.port))
    }

    /// Returns the certificate files. Like the member itself, kvctl uses the server's certificate
    /// as the client's if no other one is configured.
    fn certificates(&self) -> Vec<(String, String)> {
        let cacert = self.get("trusted-ca-file").or_else(|| self.get("cert-file"));
        let mut files = vec![("cacert", cacert)];
        let is_on = self.get("client-cert-auth").is_some_and(|it| text::parse_bool(it) == Ok(true));
        // A member with an authority requires certificates, as in etcd.
        if is_on || self.get("trusted-ca-file").is_some() {
            files.push(("cert", self.get("client-cert-file").or_else(|| self.get("cert-file"))));
            files.push(("key", self.get("client-key-file").or_else(|| self.get("key-file"))));
        }
        let given = files.into_iter();
        given.filter_map(|(flag, file)| Some((flag.to_owned(), file?.to_owned()))).collect()
    }
}

pub(super) fn text(root: &Path, file: &str) -> Option<String> {
    let text = text::decode(fs::read(below(root, file)).ok()?).ok()?;
    Some(String::from_utf8_lossy(&text).into_owned())
}

/// Parses `--name=value`, `--name value`, and `--name` for a switch.
fn flags_of(line: &str) -> BTreeMap<String, String> {
    let mut words = line.split_whitespace().peekable();
    let mut flags = BTreeMap::new();
    while let Some(word) = words.next() {
        let name = word.trim_start_matches('-');
        let (name, value) = match name.split_once('=') {
            Some((name, value)) => (name, value),
            None => (name, words.next_if(|next| !next.starts_with('-')).unwrap_or("true")),
        };
        flags.insert(name.to_owned(), value.to_owned());
    }
    flags
}
