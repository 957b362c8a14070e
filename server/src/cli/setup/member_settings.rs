//! The settings that `kvd init` and `kvd join` write: those that the member has had, those on the
//! command line, and the addresses and certificates.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use anyhow::ensure;

use super::arguments::Arguments;
use super::machine::Machine;
use crate::config::origin::Origin;
use crate::config::settings::Settings;
use crate::config::{Config, Error, Url, build, options};
use crate::net::tls::pki;
use crate::ops::join::address::Address;

/// Options for certificates, each with its file in the directory of the CA.
const CERTIFICATE_FILES: [(&str, &str); 8] = [
    ("cert-file", pki::MEMBER_CERTIFICATE),
    ("key-file", pki::MEMBER_KEY),
    ("trusted-ca-file", pki::CA_CERTIFICATE),
    ("client-cert-file", pki::CLIENT_CERTIFICATE),
    ("client-key-file", pki::CLIENT_KEY),
    ("peer-cert-file", pki::MEMBER_CERTIFICATE),
    ("peer-key-file", pki::MEMBER_KEY),
    ("peer-trusted-ca-file", pki::CA_CERTIFICATE),
];

/// Options that describe how the member was first started.
const BOOTSTRAP_OPTIONS: [&str; 4] =
    ["initial-cluster", "initial-cluster-state", "replace-member", "force-new-cluster"];

pub(super) fn set(settings: &mut Settings, name: &str, text: impl Into<String>) {
    let option = options::by_name(name).expect("the table of options has this name");
    settings.remove_given(name);
    settings.set(option, text.into(), Origin::Flag(format!("--{name}")));
}

/// Returns the address in the settings that the member has had.
pub(super) fn previous_address(machine: &Machine) -> Option<Address> {
    let urls = &machine.previous.given("advertise-client-urls")?.text;
    let url = Url::parse(urls.split(',').next()?).ok().filter(|url| url.socket_path().is_none())?;
    Some(Address::of(&url))
}

/// True if the member has had this address from `--address`. It then does not listen on all addresses.
pub(super) fn was_given(machine: &Machine, address: &Address) -> bool {
    let first_url = machine.previous.text("listen-client-urls").split(',').next();
    first_url == Some(address.client_url().as_str())
}

/// Adds 127.0.0.1, which kvctl and a Kubernetes on this machine rely on, unless `listen` covers it.
fn listen_client_urls(machine: &Machine, listen: &Address) -> String {
    let loopback = Address::of_ip(Ipv4Addr::LOCALHOST.into(), Some(listen.port));
    let is_lan_only = listen.ip().is_some_and(|ip| !ip.is_loopback() && !ip.is_unspecified());
    // Further members on this machine may use the same port at other addresses, and only one can have
    // it at 127.0.0.1.
    match is_lan_only && machine.is_system_wide {
        true => format!("{},{}", listen.client_url(), loopback.client_url()),
        false => listen.client_url(),
    }
}

/// Returns the options that the commands always set, with their values.
fn managed_options(
    arguments: &Arguments,
    machine: &Machine,
    address: &Address,
) -> Vec<(&'static str, String)> {
    // An address that was detected may change.
    let listen = address.to_listen(arguments.address.is_none() && !was_given(machine, address));
    let file = |name: &str| machine.pki_dir().join(name).display().to_string();
    let mut managed_options = vec![
        ("listen-client-urls", listen_client_urls(machine, &listen)),
        ("advertise-client-urls", address.client_url()),
        ("listen-peer-urls", listen.peer_url()),
        ("initial-advertise-peer-urls", address.peer_url()),
        ("pki-dir", machine.pki_dir().display().to_string()),
        ("peer-cert-allowed-cn", pki::MEMBER_NAME.to_owned()),
    ];
    managed_options.extend(CERTIFICATE_FILES.map(|(option, name)| (option, file(name))));
    // The common name identifies members, from whichever address they connect.
    let switches =
        ["client-cert-auth", "peer-client-cert-auth", "peer-skip-client-san-verification"];
    let switches = switches.into_iter().chain(["auto-promote", "auto-update-peer-urls"]);
    managed_options.extend(switches.map(|option| (option, "true".to_owned())));
    managed_options
}

/// Returns the settings of a member at this address. They found a cluster, if it has no data.
pub(super) fn merge(
    arguments: &Arguments,
    machine: &Machine,
    address: &Address,
) -> anyhow::Result<Settings> {
    let mut settings = machine.previous.clone();
    if settings.given("pki-dir").is_none() {
        take_over_certificates(arguments, &mut settings)?;
    }
    let managed_options = managed_options(arguments, machine, address);
    let reserved = managed_options.iter().map(|(name, _)| *name);
    let mut reserved = reserved.chain(BOOTSTRAP_OPTIONS).chain(["config-file"]);
    if let Some(given) = reserved.find_map(|name| arguments.settings.given(name)) {
        let remedy = "leave it out, and give --address or edit the config file afterwards";
        return Err(Error::of_value(&given.origin, "is set by this command", remedy).into());
    }
    BOOTSTRAP_OPTIONS.iter().for_each(|name| settings.remove_given(name));
    if !machine.data.exists() {
        compact_by_default(&mut settings);
    }
    for (name, given) in arguments.settings.all_given() {
        set(&mut settings, name, given.text.clone());
        // The member may be started from another directory.
        let is_path = ["backup-to", "backup-s3-credentials", "wal-dir"].contains(&name);
        if is_path && !given.text.is_empty() && !given.text.contains("://") {
            set(&mut settings, name, std::path::absolute(&given.text)?.display().to_string());
        }
    }
    set(&mut settings, "name", machine.name.clone());
    set(&mut settings, "data-dir", machine.data_dir.display().to_string());
    managed_options.into_iter().for_each(|(name, value)| set(&mut settings, name, value));
    Ok(settings)
}

/// Prepares the settings of a member that was set up by hand for the certificates of these commands.
fn take_over_certificates(arguments: &Arguments, settings: &mut Settings) -> anyhow::Result<()> {
    let own = ["cert-file", "peer-cert-file"].into_iter().find_map(|name| settings.given(name));
    let Some(own) = own else { return Ok(()) };
    ensure!(
        arguments.ca_key.is_some(),
        "{}: this machine's member has certificates of its own, which its clients rely on; run \
         kvd init with --ca-cert and --ca-key of their CA (docs/start/from-etcd.md), or remove those \
         settings",
        own.origin
    );
    let certificate = PathBuf::from(&own.text);
    keep_hosts(settings, &certificate)?;
    for name in ["peer-client-cert-file", "peer-client-key-file", "peer-cert-allowed-hostname"] {
        settings.remove_given(name);
    }
    Ok(())
}

/// Keeps all names of an old certificate valid, because clients may use any of them.
pub(super) fn keep_hosts(settings: &mut Settings, certificate: &Path) -> anyhow::Result<()> {
    let old = x509::certificates(certificate)?;
    let names = x509::names(&old[0])?;
    let hosts = names.hosts.into_iter().chain(names.addresses.iter().map(ToString::to_string));
    set(settings, "certificate-hosts", hosts.collect::<Vec<_>>().join(","));
    Ok(())
}

pub(super) fn compact_by_default(settings: &mut Settings) {
    if settings.given("auto-compaction-retention").is_none() {
        set(settings, "auto-compaction-retention", "1h");
    }
}

/// Only for a new cluster, so that an existing one behaves as its owner expects.
pub(super) fn repair_by_default(settings: &mut Settings) {
    if settings.given("self-repair").is_none() {
        set(settings, "self-repair", "true");
    }
}

/// Copies the options with these names, as far as they are given.
pub(super) fn copy(from: &Settings, to: &mut Settings, names: &[&str]) {
    for (name, given) in from.all_given().filter(|(name, _)| names.contains(name)) {
        set(to, name, given.text.clone());
    }
}

/// Checks the settings as a start does.
pub(super) fn check(settings: &Settings) -> Result<Config, Error> {
    build::build(settings.clone())
}
