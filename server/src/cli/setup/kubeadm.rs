//! Keeps `kvd.service` off the ports of kubeadm's pod. The API server could not use such a member, which has
//! another CA, and the pod could not start again.

use anyhow::bail;

use super::machine::Machine;
use crate::config::{Config, Url};

const POD_PORTS: [u16; 2] = [2379, 2380];

pub(super) fn check_ports(machine: &Machine, config: &Config) -> anyhow::Result<()> {
    let port = |url: &Url| Some(url.listen_address()?.port());
    let mut ports =
        config.listen_client_urls.iter().chain(&config.listen_peer_urls).filter_map(port);
    let is_new_service = machine.is_system_wide && machine.identity.is_none();
    if is_new_service
        && client::health::is_kubeadm_node()
        && let Some(port) = ports.find(|port| POD_PORTS.contains(port))
    {
        bail!(
            "this is a control plane node of kubeadm, and port {port} belongs to its etcd pod. Nothing was \
             changed. To restore the pod's data in /var/lib/etcd, first write the backup to a file:\n  \
             kvd restore BACKUPS --bump-revision --output restore.db\n\
             docs/operate/kubeadm-backups.md has the next steps, and docs/start/kubeadm.md shows how to \
             run kvd in the pod. For a separate cluster on this machine, give --address with another port"
        );
    }
    Ok(())
}
