//! Looks at this machine's files for the reason why its member does not answer. Only root can read them.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use client::health::{OwnMachine, without_scheme};
use client::transport::Address;

use super::{BUILT_IN_ENDPOINT, below, cluster_of, find, member};

const UNITS: [&str; 2] = ["/lib/systemd/system/kvd.service", "/etc/systemd/system/kvd.service"];
/// Where `kvd init` and `kvd join` put a member, and the file that shows that one has served there.
const DATA_DIR: &str = "/var/lib/kvd";
const STARTED_FILE: &str = "pki/STARTED";
/// A repair needs room for two new segments of the WAL.
const FREE_BYTES_MIN: u64 = 32 << 20;

/// Returns `None` if the endpoints mean another cluster, or if the member was set up by hand.
pub(crate) fn examine(root: &Path, endpoints: &[String]) -> Option<OwnMachine> {
    let cluster = cluster_of(root, endpoints);
    let is_local =
        |endpoint: &String| without_scheme(endpoint) == without_scheme(BUILT_IN_ENDPOINT);
    let is_meant = endpoints.iter().all(is_local) || !cluster.is_empty();
    if !is_meant || !UNITS.iter().any(|unit| below(root, unit).exists()) {
        return None;
    }
    if !member::has_settings(root) {
        return without_settings(root);
    }

    let own_url = member::url_from_init(root)?;
    let disk = rustix::fs::statvfs(below(root, &member::data_dir(root)?)).ok()?;
    if disk.f_bavail.saturating_mul(disk.f_frsize) < FREE_BYTES_MIN {
        return Some(OwnMachine::FullDisk);
    }
    let others = cluster.iter().filter(|url| own_url.split(',').all(|own| own != *url));
    let hosts = others.filter_map(|url| Some(Address::parse(without_scheme(url))?.host));
    Some(OwnMachine::SetUp { other_hosts: hosts.collect() })
}

fn without_settings(root: &Path) -> Option<OwnMachine> {
    let data_dir = below(root, DATA_DIR);
    if data_dir.join(STARTED_FILE).exists() {
        return Some(OwnMachine::LostSettings);
    }
    let is_empty = match fs::read_dir(data_dir) {
        Ok(mut entries) => entries.next().is_none(),
        Err(error) => error.kind() == ErrorKind::NotFound,
    };
    let has_other_store = !find(root).values.is_empty();
    (is_empty && !has_other_store).then_some(OwnMachine::NotSetUp)
}
