//! Connection settings that this machine supplies: on a Kubernetes node the store of the API server
//! with its certificates, else the member of a kvd cluster that runs on this machine as
//! `kvd.service`: its address and certificates, from its own configuration.
//!
//! The store is in the API server's options if one was configured ([`CONFIGURED`]), else in the files
//! that a distribution's own store has ([`BUILT_IN`]). kine's sockets are ignored, because kine is
//! no etcd. Only root can read most of these files, so other users usually get no settings.

mod condition;
mod member;

use std::fs;
use std::path::{Path, PathBuf};

use base::text;
use client::health::{MEMBER_ENDPOINTS_FILE, without_scheme};
use saphyr_parser::{Event, Parser};

pub(crate) use self::condition::examine;
use crate::options::environment::Defaults;

/// A file that configures the store of an API server, and the names of the settings in it:
/// endpoints, authorities, certificate, key.
struct ApiServerStore {
    distribution: &'static str,
    file: &'static str,
    names: [&'static str; 4],
}

const API_SERVER: [&str; 4] =
    ["--etcd-servers", "--etcd-cafile", "--etcd-certfile", "--etcd-keyfile"];

/// In order of precedence: in k3s a flag overrides a variable, and a variable the file.
const CONFIGURED: [ApiServerStore; 6] = [
    ApiServerStore {
        distribution: "kubeadm",
        file: "/etc/kubernetes/manifests/kube-apiserver.yaml",
        names: API_SERVER,
    },
    ApiServerStore {
        distribution: "k3s",
        file: "/etc/systemd/system/k3s.service",
        names: [
            "--datastore-endpoint",
            "--datastore-cafile",
            "--datastore-certfile",
            "--datastore-keyfile",
        ],
    },
    ApiServerStore {
        distribution: "k3s",
        file: "/etc/systemd/system/k3s.service.env",
        names: [
            "K3S_DATASTORE_ENDPOINT",
            "K3S_DATASTORE_CAFILE",
            "K3S_DATASTORE_CERTFILE",
            "K3S_DATASTORE_KEYFILE",
        ],
    },
    ApiServerStore {
        distribution: "k3s",
        file: "/etc/rancher/k3s/config.yaml",
        names: [
            "datastore-endpoint",
            "datastore-cafile",
            "datastore-certfile",
            "datastore-keyfile",
        ],
    },
    ApiServerStore {
        distribution: "k0s",
        file: "/etc/k0s/k0s.yaml",
        names: [
            "spec.storage.etcd.externalCluster.endpoints",
            "spec.storage.etcd.externalCluster.caFile",
            "spec.storage.etcd.externalCluster.clientCertFile",
            "spec.storage.etcd.externalCluster.clientKeyFile",
        ],
    },
    ApiServerStore {
        distribution: "MicroK8s",
        file: "/var/snap/microk8s/current/args/kube-apiserver",
        names: API_SERVER,
    },
];

/// A store that runs on the node itself. It exists if its certificates do.
struct BuiltIn {
    distribution: &'static str,
    cacert: &'static str,
    cert: &'static str,
    key: &'static str,
}

const BUILT_IN: [BuiltIn; 4] = [
    // A node that runs only the store has no API server, and so no options of it.
    BuiltIn {
        distribution: "kubeadm",
        cacert: "/etc/kubernetes/pki/etcd/ca.crt",
        cert: "/etc/kubernetes/pki/etcd/healthcheck-client.crt",
        key: "/etc/kubernetes/pki/etcd/healthcheck-client.key",
    },
    BuiltIn {
        distribution: "k3s",
        cacert: "/var/lib/rancher/k3s/server/tls/etcd/server-ca.crt",
        cert: "/var/lib/rancher/k3s/server/tls/etcd/client.crt",
        key: "/var/lib/rancher/k3s/server/tls/etcd/client.key",
    },
    BuiltIn {
        distribution: "RKE2",
        cacert: "/var/lib/rancher/rke2/server/tls/etcd/server-ca.crt",
        cert: "/var/lib/rancher/rke2/server/tls/etcd/client.crt",
        key: "/var/lib/rancher/rke2/server/tls/etcd/client.key",
    },
    BuiltIn {
        distribution: "k0s",
        cacert: "/var/lib/k0s/pki/etcd/ca.crt",
        cert: "/var/lib/k0s/pki/apiserver-etcd-client.crt",
        key: "/var/lib/k0s/pki/apiserver-etcd-client.key",
    },
];

const KUBEADM_DATA_DIR: &str = "/var/lib/etcd";
const BUILT_IN_ENDPOINT: &str = "https://127.0.0.1:2379";

const FLAGS: [&str; 4] = ["endpoints", "cacert", "cert", "key"];

/// Returns the settings for the store of the node whose files are below `root`, which is `/` except
/// in tests. Empty if there is no store.
pub(crate) fn find(root: &Path) -> Defaults {
    let configured = CONFIGURED.iter().find_map(|configured| configured.read_defaults(root));
    let built_in = || BUILT_IN.iter().find_map(|built_in| built_in.find_certificates(root));
    configured.or_else(|| member::defaults(root)).or_else(built_in).unwrap_or_default()
}

/// Returns the client URLs of all members if these endpoints belong to the cluster of this machine, and
/// otherwise none. A member keeps them in a file, so they are known while it is down.
pub(crate) fn cluster_of(root: &Path, endpoints: &[String]) -> Vec<String> {
    let data_dir = member::data_dir(root).unwrap_or(KUBEADM_DATA_DIR.to_owned());
    let listed = member::text(root, &format!("{data_dir}/{MEMBER_ENDPOINTS_FILE}"));
    let urls: Vec<String> = listed.unwrap_or_default().lines().map(str::to_owned).collect();
    let own = find(root).values.remove("endpoints").unwrap_or_default();
    let is_known = |endpoint: &String| {
        let mut known = urls.iter().map(String::as_str).chain(own.split(','));
        known.any(|url| without_scheme(url) == without_scheme(endpoint))
    };
    if endpoints.iter().all(is_known) { urls } else { Vec::new() }
}

impl ApiServerStore {
    fn read_defaults(&self, root: &Path) -> Option<Defaults> {
        let text = text::decode(fs::read(below(root, self.file)).ok()?).ok()?;
        let text = String::from_utf8_lossy(&text);
        let settings = Settings::read(&text, self.file.ends_with(".yaml"));
        let values = self.names.map(|name| settings.get(name));
        // Other schemes are SQL databases, or kine's sockets.
        let endpoints = values[0].as_deref()?;
        if !endpoints.starts_with("http://") && !endpoints.starts_with("https://") {
            return None;
        }
        let given =
            FLAGS.iter().zip(values).filter_map(|(flag, value)| Some(((*flag).into(), value?)));
        Some(Defaults {
            context: None,
            origin: format!("{}: {}", self.distribution, self.file),
            values: given.collect(),
        })
    }
}

impl BuiltIn {
    fn find_certificates(&self, root: &Path) -> Option<Defaults> {
        let files = [self.cacert, self.cert, self.key];
        if !files.iter().all(|file| below(root, file).exists()) {
            return None;
        }
        let values = [BUILT_IN_ENDPOINT, self.cacert, self.cert, self.key];
        let values = FLAGS.iter().zip(values).map(|(flag, value)| ((*flag).into(), value.into()));
        let dir = Path::new(self.cacert).parent().unwrap_or(Path::new("/")).display();
        Some(Defaults {
            context: None,
            origin: format!("{}: {dir}", self.distribution),
            values: values.collect(),
        })
    }
}

fn below(root: &Path, file: &str) -> PathBuf {
    root.join(file.trim_start_matches('/'))
}

/// Names and values from the file of another program: YAML, command lines or variables. The rest is
/// ignored. The pairs are in the order of the file. The items of a list are pairs with the same
/// name.
struct Settings(Vec<(String, String)>);

impl Settings {
    fn read(text: &str, is_yaml: bool) -> Self {
        Self(if is_yaml { pairs_of_yaml(text) } else { pairs_of_words(text) })
    }

    /// Returns the values with this name, separated by commas.
    fn get(&self, name: &str) -> Option<String> {
        let values = self.0.iter().filter(|(of, value)| of == name && !value.is_empty());
        let values: Vec<&str> = values.map(|(_, value)| value.as_str()).collect();
        (!values.is_empty()).then(|| values.join(","))
    }
}

/// Parses `--name=value`, `--name value` and `NAME=value`, with quotes around any part.
fn pairs_of_words(text: &str) -> Vec<(String, String)> {
    let bare = |word: &str| word.trim_matches(['"', '\'']).to_owned();
    let words: Vec<&str> = text
        .lines()
        .filter(|line| !line.trim_start().starts_with('#'))
        .flat_map(str::split_whitespace)
        .filter(|word| *word != "\\")
        .collect();
    let next = words.iter().skip(1).map(Some).chain([None]);
    let pairs = words.iter().zip(next).filter_map(|(word, next)| {
        let word = bare(word);
        match word.split_once('=') {
            Some((name, value)) => Some((name.to_owned(), bare(value))),
            None if word.starts_with("--") => Some((word, bare(next?))),
            None => None,
        }
    });
    pairs.collect()
}

/// A collection of a YAML file that is open at the current position.
enum OpenCollection {
    /// Contains the key whose value follows.
    Mapping(Option<String>),
    List,
}

/// Returns `a: {b: c}` as `a.b` with `c`. A value that is itself a flag counts as that, too,
/// because manifests contain command lines. Reading ends at the first error in the file.
fn pairs_of_yaml(text: &str) -> Vec<(String, String)> {
    let mut pairs = Vec::new();
    let mut open: Vec<OpenCollection> = Vec::new();
    for event in Parser::new_from_str(text).map_while(Result::ok) {
        match event.0 {
            Event::MappingStart(..) => open.push(OpenCollection::Mapping(None)),
            Event::SequenceStart(..) => open.push(OpenCollection::List),
            Event::MappingEnd | Event::SequenceEnd => {
                open.pop();
                end_value(&mut open);
            }
            Event::Scalar(text, ..) => match open.last_mut() {
                Some(OpenCollection::Mapping(key @ None)) => *key = Some(text.into_owned()),
                _ => {
                    if text.starts_with("--") {
                        pairs.extend(pairs_of_words(&text));
                    }
                    pairs.push((path(&open), text.into_owned()));
                    end_value(&mut open);
                }
            },
            Event::Alias(_) => end_value(&mut open),
            _ => {}
        }
    }
    pairs
}

fn end_value(open: &mut [OpenCollection]) {
    if let Some(OpenCollection::Mapping(key)) = open.last_mut() {
        *key = None;
    }
}

fn path(open: &[OpenCollection]) -> String {
    let keys = open.iter().filter_map(|open| match open {
        OpenCollection::Mapping(key) => key.as_deref(),
        OpenCollection::List => None,
    });
    keys.collect::<Vec<_>>().join(".")
}

#[cfg(test)]
mod tests;
