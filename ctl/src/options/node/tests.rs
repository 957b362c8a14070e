//! Tests the settings found in files as the installers of the distributions write them.

use std::fs;

use super::*;

/// Checks the settings found in these files. `-` stands for a missing one.
fn check(files: &[(&str, &str)], origin: &str, expected: [&str; 4]) {
    let root = tempfile::tempdir().unwrap();
    for (file, text) in files {
        let path = below(root.path(), file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    let found = find(root.path());
    assert_eq!(found.origin, origin);
    let values = FLAGS.map(|flag| found.values.get(flag).map_or("-", String::as_str));
    assert_eq!(values, expected, "{origin}");
}

const NOTHING: [&str; 4] = ["-"; 4];

#[test]
fn the_etcd_options_of_the_api_server_are_found() {
    let manifest = r#"
apiVersion: v1
kind: Pod
spec:
  containers:
  - command:
    - kube-apiserver
    - --advertise-address=10.0.0.1
    - --etcd-cafile=/etc/kubernetes/pki/etcd/ca.crt
    - "--etcd-certfile=/etc/kubernetes/pki/apiserver-etcd-client.crt"
    - --etcd-keyfile=/etc/kubernetes/pki/apiserver-etcd-client.key
    - --etcd-servers=https://10.0.0.1:2379,https://10.0.0.2:2379
    image: registry.k8s.io/kube-apiserver:v1.36.0
    livenessProbe: {failureThreshold: 8, httpGet: {path: /livez, port: 6443}}
"#;
    let file = "/etc/kubernetes/manifests/kube-apiserver.yaml";
    let expected = [
        "https://10.0.0.1:2379,https://10.0.0.2:2379",
        "/etc/kubernetes/pki/etcd/ca.crt",
        "/etc/kubernetes/pki/apiserver-etcd-client.crt",
        "/etc/kubernetes/pki/apiserver-etcd-client.key",
    ];
    check(&[(file, manifest)], &format!("kubeadm: {file}"), expected);

    let file = "/var/snap/microk8s/current/args/kube-apiserver";
    let args = "--secure-port=16443\n--etcd-servers=\"http://10.0.0.1:2379\"\n";
    check(&[(file, args)], &format!("MicroK8s: {file}"), ["http://10.0.0.1:2379", "-", "-", "-"]);
    let kine = "--etcd-servers=unix:///var/snap/microk8s/current/kine.sock:12379\n";
    check(&[(file, kine)], "", NOTHING);
}

#[test]
fn the_datastore_of_k3s_is_found_in_every_configuration() {
    let unit = "/etc/systemd/system/k3s.service";
    let exec = "[Service]\nExecStart=/usr/local/bin/k3s \\\n    server \\\n\t'--datastore-endpoint=https://a:2379' \\\n\t'--datastore-cafile' \\\n\t'/ca' \\\n";
    let variables = "/etc/systemd/system/k3s.service.env";
    let set = "K3S_TOKEN='x'\nK3S_DATASTORE_ENDPOINT='https://b:2379'\nK3S_DATASTORE_CAFILE=/ca\n";
    let file = "/etc/rancher/k3s/config.yaml";
    let config = "datastore-endpoint: https://c:2379\ndatastore-certfile: /cert\ndatastore-keyfile: '/key'\ntls-san: [pi1, pi2]\n";
    let all = [(file, config), (variables, set), (unit, exec)];
    check(&all, &format!("k3s: {unit}"), ["https://a:2379", "/ca", "-", "-"]);
    check(&all[..2], &format!("k3s: {variables}"), ["https://b:2379", "/ca", "-", "-"]);
    check(&all[..1], &format!("k3s: {file}"), ["https://c:2379", "-", "/cert", "/key"]);
    check(&[(file, "datastore-endpoint: mysql://a/b\n")], "", NOTHING);
}

#[test]
fn the_external_cluster_of_k0s_is_found() {
    let file = "/etc/k0s/k0s.yaml";
    let config = "
spec:
  api: {address: 10.0.0.1}
  storage:
    type: etcd
    etcd:
      externalCluster:
        endpoints: [https://a:2379, https://b:2379]
        etcdPrefix: k0s
        caFile: /ca
        clientCertFile: /cert
        clientKeyFile: /key
";
    let expected = ["https://a:2379,https://b:2379", "/ca", "/cert", "/key"];
    check(&[(file, config)], &format!("k0s: {file}"), expected);
}

#[test]
fn a_built_in_etcd_is_found_by_its_certificates() {
    for BuiltIn { distribution, cacert, cert, key } in BUILT_IN {
        let dir = cacert.rsplit_once('/').unwrap().0;
        let expected = ["https://127.0.0.1:2379", cacert, cert, key];
        check(&[(cacert, ""), (cert, ""), (key, "")], &format!("{distribution}: {dir}"), expected);
        check(&[(cacert, ""), (cert, "")], "", NOTHING);
    }
}

#[test]
fn machines_without_a_cluster_have_no_defaults() {
    check(&[], "", NOTHING);
    check(&[("/etc/k0s/k0s.yaml", "spec: [}\n  x")], "", NOTHING);
}

#[test]
fn a_kvd_member_on_this_machine_is_found() {
    let file = "/etc/default/kvd";
    let origin = format!("kvd: {file}");
    let plain = "FLAGS=\"--name=n1 --listen-client-urls=http://0.0.0.0:2479 --data-dir /d\"\n";
    check(&[(file, plain)], &origin, ["http://127.0.0.1:2479", "-", "-", "-"]);

    let secure = "# of pi1
FLAGS='--listen-client-urls https://10.0.0.1:2379,http://127.0.0.1:1 --client-cert-auth --cert-file=/c'
ETCD_ADVERTISE_CLIENT_URLS=https://pi1:2379
KVD_KEY_FILE=/k
ETCD_TRUSTED_CA_FILE=/ca\n";
    check(&[(file, secure)], &origin, ["https://pi1:2379", "/ca", "/c", "/k"]);

    let yaml = "listen-client-urls: https://10.0.0.1:2379
client-transport-security: {cert-file: /c, key-file: /k, client-cert-auth: false}\n";
    let expected = ["https://10.0.0.1:2379", "/c", "-", "-"];
    let files = [(file, "FLAGS=--config-file=/etc/kvd.yaml\n"), ("/etc/kvd.yaml", yaml)];
    check(&files, "kvd: /etc/kvd.yaml", expected);
    let packaged = [(file, "FLAGS=\n"), ("/etc/kvd/kvd.yaml", yaml)];
    check(&packaged, "kvd: /etc/kvd/kvd.yaml", expected);
    check(&packaged[1..], "kvd: /etc/kvd/kvd.yaml", expected);

    check(&[(file, "FLAGS=--data-dir=/var/lib/kvd\n")], "", NOTHING);
}

#[test]
fn a_member_from_init_is_reached_at_loopback_if_it_listens_there() {
    let file = "/etc/kvd/kvd.yaml";
    for (listen_urls, certificate, endpoint) in [
        ("https://0.0.0.0:2479", "/pki/c", "https://127.0.0.1:2479"),
        ("https://[::]:2479", "/pki/c", "https://127.0.0.1:2479"),
        ("https://10.0.0.1:2479,https://127.0.0.1:2479", "/pki/c", "https://127.0.0.1:2479"),
        ("https://10.0.0.1:2479", "/pki/c", "https://10.0.0.1:2479"),
        ("https://0.0.0.0:2479", "/own/c", "https://10.0.0.1:2479"),
    ] {
        let yaml = format!(
            "pki-dir: /pki\nlisten-client-urls: '{listen_urls}'\n\
             advertise-client-urls: https://10.0.0.1:2479\n\
             client-transport-security: {{cert-file: {certificate}}}\n"
        );
        check(&[(file, &yaml)], &format!("kvd: {file}"), [endpoint, certificate, "-", "-"]);
    }
}

#[test]
fn the_config_file_is_read_as_kvd_reads_it() {
    let file = "/etc/kvd/kvd.yaml";
    for switch in ["true", "True", "yes", "'on'", "*on"] {
        let yaml = format!(
            "auto-promote: &on true\nlisten-client-urls: https://old:2379\n\
             client-transport-security: {{cert-file: /c, key-file: /k, client-cert-auth: {switch}}}\n\
             advertise-client-urls: null\nlisten-client-urls: [https://pi1:2379]\n"
        );
        check(&[(file, &yaml)], &format!("kvd: {file}"), ["https://pi1:2379", "/c", "/c", "/k"]);
    }
}

#[test]
fn the_other_members_are_known_only_for_the_own_cluster() {
    let root = tempfile::tempdir().unwrap();
    for (file, text) in [
        ("/etc/kvd/kvd.yaml", "listen-client-urls: http://0.0.0.0:2379\ndata-dir: /d\n"),
        ("/d/member/endpoints", "http://pi1:2379\nhttp://pi2:2379\n"),
    ] {
        let path = below(root.path(), file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    let count = |endpoint: &str| cluster_of(root.path(), &[endpoint.to_owned()]).len();
    assert_eq!(["http://127.0.0.1:2379", "pi2:2379", "pi2:2479"].map(count), [2, 2, 0]);
}
