//! The etcd pod of kubeadm, in which kvd may run. `kvd.service` must stay off its ports: the API server could
//! not use such a member, which has another CA, and the pod could not start again.

use std::path::{Path, PathBuf};

use anyhow::bail;
use base::text;

use crate::config::{Config, Url};

const POD_PORTS: [u16; 2] = [2379, 2380];
const MANIFEST: &str = "/etc/kubernetes/manifests/etcd.yaml";
/// Where [`STOP_COMMANDS`] put the manifest, below the home directory.
const STOPPED_MANIFEST: &str = "stopped/etcd.yaml";

pub(super) const STOP_COMMANDS: &str =
    "  mkdir -p ~/stopped && mv /etc/kubernetes/manifests/*.yaml ~/stopped
  while pgrep -x etcd || pgrep -x kube-apiserver; do sleep 1; done";
pub(super) const START_COMMANDS: &str =
    "  mv ~/stopped/*.yaml /etc/kubernetes/manifests && systemctl restart kubelet";

/// What kubeadm writes into a manifest unless it is configured otherwise.
const DEFAULT_FLAGS: [&str; 4] = [
    "--data-dir=/var/lib/etcd",
    "--peer-cert-file=/etc/kubernetes/pki/etcd/peer.crt",
    "--peer-key-file=/etc/kubernetes/pki/etcd/peer.key",
    "--peer-trusted-ca-file=/etc/kubernetes/pki/etcd/ca.crt",
];

/// True if the kubelet runs the pod, or keeps trying to.
pub(super) fn is_pod_enabled() -> bool {
    Path::new(MANIFEST).exists()
}

/// Returns the manifest of the pod, whether that is enabled or stopped.
pub(super) fn manifest() -> Option<String> {
    let stopped = std::env::home_dir().map(|home| home.join(STOPPED_MANIFEST));
    [PathBuf::from(MANIFEST)].into_iter().chain(stopped).find_map(|file| text::read(&file).ok())
}

/// Returns the flags of the pod, or the most important defaults if its manifest is not found.
pub(super) fn pod_flags() -> Vec<String> {
    let manifest = manifest().unwrap_or_default();
    let items = manifest.lines().filter_map(|line| line.trim().strip_prefix("- "));
    let words = items.filter_map(shlex::split).map(|words| words.join(" "));
    let flags: Vec<String> = words.filter(|word| word.starts_with("--")).collect();
    if flags.is_empty() { DEFAULT_FLAGS.map(str::to_owned).into() } else { flags }
}

/// Refuses the ports of the pod for a new `kvd.service`.
pub(super) fn check_ports(config: &Config) -> anyhow::Result<()> {
    let port = |url: &Url| Some(url.listen_address()?.port());
    let mut ports =
        config.listen_client_urls.iter().chain(&config.listen_peer_urls).filter_map(port);
    if client::health::is_kubeadm_node()
        && let Some(port) = ports.find(|port| POD_PORTS.contains(port))
    {
        bail!(
            "this is a control plane node of kubeadm, and port {port} belongs to its etcd pod. Nothing was \
             changed. docs/start/kubeadm.md shows how to run kvd in the pod, and \
             docs/operate/kubeadm-backups.md how to restore the pod's data. For a separate cluster on this \
             machine, give --address with another port"
        );
    }
    Ok(())
}
