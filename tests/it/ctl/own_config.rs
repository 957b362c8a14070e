//! The endpoints that kvctl uses without `--endpoints`, and its behaviour under the name `etcdctl`.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};

use harness::certs::{CertificateAuthority, CertificateOptions};
use harness::{Node, NodeOptions, Target, can_unshare, free_port, workspace_binary};

use super::own_key_commands::{start, text};

/// Beginning of lines that must not get the endpoint from the environment.
const WITHOUT_ENDPOINTS: &str = "export XDG_CONFIG_HOME=$PWD; unset ETCDCTL_ENDPOINTS;";

#[test]
fn contexts_are_saved_and_used() {
    let session = start();
    let line = format!(
        "{WITHOUT_ENDPOINTS} ctl config list
         ctl config set home --endpoints $ENDPOINT --user me:secret && ctl config set other --endpoints a:1
         ctl config set other --endpoints b:1,c:1 && ctl config use home
         ctl put a 1 && ctl get a
         ctl config list
         ctl config show
         stat -c %a kvctl/contexts.json
         ctl --context other config show -w json
         ctl config use --none && ctl config delete home && ctl config list -w json"
    );
    let endpoint = session.endpoint();
    let width = endpoint.len();
    let expected = format!(
        "IN USE  NAME  ENDPOINTS  USER
OK
a
1
IN USE  NAME   {:width$}  USER
yes     home   {endpoint}  me
no      other  {:width$}  -
OPTION     {:width$}  FROM
endpoints  {endpoint}  context home
user       {:width$}  context home
600
[{{\"from\":\"context other\",\"option\":\"endpoints\",\"value\":\"b:1,c:1\"}}]
[{{\"endpoints\":\"b:1,c:1\",\"in_use\":\"no\",\"name\":\"other\",\"user\":null}}]
",
        "ENDPOINTS", "b:1,c:1", "VALUE", "me:(not shown)"
    );
    assert_eq!(text(&session, &line), expected);
}

/// A new user or token replaces the credentials of the old one.
#[test]
fn a_new_user_clears_the_saved_password() {
    let session = start();
    let prepared =
        format!("{WITHOUT_ENDPOINTS} ctl config set x --endpoints a:1 --user alice --password pw;");
    let cases = [
        ("--user bob", "endpoints user"),
        ("--auth-jwt-token t && ctl config set x --user bob", "endpoints user"),
        ("--auth-jwt-token t", "endpoints auth-jwt-token"),
        ("--command-timeout 30s", "endpoints user password command-timeout"),
        ("--user bob --password new", "endpoints user password"),
        ("--password ''", "endpoints user"),
    ];
    for (flags, expected) in cases {
        let line = format!("{prepared} ctl config set x {flags} && ctl config show x -w json");
        let shown: Vec<serde_json::Value> = serde_json::from_str(&text(&session, &line)).unwrap();
        let options: Vec<&str> = shown.iter().map(|row| row["option"].as_str().unwrap()).collect();
        assert_eq!(options.join(" "), expected, "{flags}");
    }
}

/// Flags override the environment, and the environment overrides a context. The context that is in
/// use is ignored if the environment has endpoints.
#[test]
fn flags_and_variables_override_contexts() {
    let session = start();
    let prepared = format!(
        "{WITHOUT_ENDPOINTS} touch ca.pem; ctl config set home --endpoints home:1 --cacert ca.pem --user me:x
         ctl config use home;"
    );
    let cases = [
        ("ctl config show", "endpoints home:1, cacert CA, user me:(not shown)"),
        ("ctl config show --endpoints a:1", "endpoints a:1, cacert CA, user me:(not shown)"),
        ("KVCTL_ENDPOINTS=a:1 ctl config show", "endpoints a:1"),
        ("ETCDCTL_ENDPOINTS=a:1 ctl config show", "endpoints a:1"),
        ("KVCTL_ENDPOINTS=b:1 ctl config show --endpoints a:1", "endpoints a:1"),
        (
            "ctl config show --insecure-skip-tls-verify",
            "endpoints home:1, cacert CA, insecure-skip-tls-verify true, user me:(not shown)",
        ),
        ("ctl config show --user you", "endpoints home:1, cacert CA, user you"),
        (
            "ctl config show --context home --endpoints a:1",
            "endpoints a:1, cacert CA, user me:(not shown)",
        ),
        (
            "KVCTL_CONTEXT=home ETCDCTL_ENDPOINTS=a:1 ctl config show",
            "endpoints a:1, cacert CA, user me:(not shown)",
        ),
    ];
    for (line, expected) in cases {
        let shown = text(&session, &format!("{prepared} {line} -w json"));
        let rows: Vec<serde_json::Value> = serde_json::from_str(&shown).unwrap();
        let field = |row: &serde_json::Value, name: &str| row[name].as_str().unwrap().to_owned();
        let rows = rows.iter().map(|row| match field(row, "option").as_str() {
            "cacert" => {
                assert!(field(row, "value").starts_with('/'), "files have full paths: {row}");
                "cacert CA".to_owned()
            }
            option => format!("{option} {}", field(row, "value")),
        });
        assert_eq!(rows.collect::<Vec<_>>().join(", "), expected, "{line}");
    }
    let unknown = session.run(&format!("{prepared} ctl get a --context none")).unwrap();
    let stderr = String::from_utf8(unknown.stderr).unwrap();
    assert_eq!(stderr, "kvctl: there is no context none; there are: home\n");
}

/// Through a link named `etcdctl`, kvctl has nothing that etcdctl does not have.
#[test]
fn the_name_etcdctl_disables_all_extensions() {
    let session = start();
    let link = "ln -s $CTL etcdctl; etcdctl() { ./etcdctl \"$@\"; };";
    for line in ["ls", "config list", "put a 1 --ttl 60", "del a --dry-run", "get a --context x"] {
        let output = session.run(&format!("{link} etcdctl {line}")).unwrap();
        let stderr = String::from_utf8(output.stderr).unwrap();
        assert!(!output.status.success(), "{line}");
        assert!(stderr.contains("unknown command") || stderr.contains("unknown flag"), "{stderr}");
    }
    let help = text(&session, &format!("{link} etcdctl del --help; etcdctl --help"));
    for word in ["--dry-run", "--context", "exec-watch"] {
        assert!(!help.contains(word), "{word}: {help}");
    }
    let line = format!(
        "{WITHOUT_ENDPOINTS} {link} ctl config set x --endpoints a:1 && ctl config use x
         ETCDCTL_ENDPOINTS=$ENDPOINT etcdctl put a 1; etcdctl get a --dial-timeout 100ms"
    );
    let output = session.run(&line).unwrap();
    assert!(output.stdout.starts_with(b"OK\n"));
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert!(!stderr.contains("a:1"), "the context is not for etcdctl: {stderr}");
}

/// Runs kvctl with these files in `/etc`, in a separate mount namespace. `None` if that is not
/// permitted.
fn on_node(etc: &Path, args: &[&str]) -> Option<Output> {
    let inside = "mount -t tmpfs none /etc && cp -r \"$1/.\" /etc/ && shift && exec \"$@\"";
    let unshare = |words: &[&str]| {
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "--mount"]).args(words).env_clear();
        command.env("PATH", std::env::var_os("PATH").unwrap_or_default());
        command.output()
    };
    if !can_unshare(&["--map-root-user", "--mount"]) {
        return None;
    }
    let (etc, kvctl) = (etc.to_str().unwrap(), workspace_binary("kvctl").unwrap());
    let words = ["sh", "-ec", inside, "sh", etc, kvctl.to_str().unwrap()];
    Some(unshare(&[&words, args].concat()).unwrap())
}

/// On a node of kubeadm, k3s or k0s, kvctl needs no options: it finds the endpoints of the API
/// server and their certificates.
#[test]
fn the_etcd_of_a_kubernetes_node_is_found() {
    let dir = tempfile::tempdir().unwrap();
    let ca = CertificateAuthority::new(dir.path(), "ca").unwrap();
    let server = ca.issue("server", &CertificateOptions::default()).unwrap();
    let client = ca
        .issue("client", &CertificateOptions { hosts: &[], ..CertificateOptions::default() })
        .unwrap();
    let mut options = NodeOptions::new(Target::from_env().unwrap());
    let (plain, secure) = (options.client_port, free_port());
    options.args = vec![
        format!("--listen-client-urls=http://127.0.0.1:{plain},https://127.0.0.1:{secure}"),
        format!("--cert-file={}", server.cert.display()),
        format!("--key-file={}", server.key.display()),
        format!("--trusted-ca-file={}", ca.cert.display()),
        "--client-cert-auth".to_owned(),
    ];
    let _node = Node::start(options).unwrap_or_else(|error| panic!("{error:#}"));
    let url = format!("https://127.0.0.1:{secure}");
    let files = [
        (
            "kubernetes/manifests/kube-apiserver.yaml",
            format!(
                "spec:\n  containers:\n  - command:\n    - kube-apiserver\n    - --etcd-servers={url}\n    \
                 - --etcd-cafile=/etc/pki/ca\n    - --etcd-certfile=/etc/pki/cert\n    - --etcd-keyfile=/etc/pki/key\n"
            ),
        ),
        (
            "rancher/k3s/config.yaml",
            format!(
                "datastore-endpoint: {url}\ndatastore-cafile: /etc/pki/ca\n\
                 datastore-certfile: /etc/pki/cert\ndatastore-keyfile: /etc/pki/key\n"
            ),
        ),
        (
            "k0s/k0s.yaml",
            format!(
                "spec: {{storage: {{etcd: {{externalCluster: {{endpoints: ['{url}'], caFile: /etc/pki/ca, \
                 clientCertFile: /etc/pki/cert, clientKeyFile: /etc/pki/key}}}}}}}}\n"
            ),
        ),
    ];
    for (file, text) in files {
        let etc = tempfile::tempdir().unwrap();
        let put = |name: &str, bytes: Vec<u8>| {
            let path = etc.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, bytes).unwrap();
        };
        put(file, text.into_bytes());
        for (name, from) in [("ca", &ca.cert), ("cert", &client.cert), ("key", &client.key)] {
            put(&format!("pki/{name}"), fs::read(from).unwrap());
        }
        let Some(output) = on_node(etc.path(), &["put", "where", file]) else {
            return;
        };
        assert_eq!(String::from_utf8_lossy(&output.stdout), "OK\n", "{file}: {output:?}");
        let shown = on_node(etc.path(), &["config", "show"]).unwrap();
        let shown = String::from_utf8(shown.stdout).unwrap();
        let endpoints = shown.lines().nth(1).unwrap_or_default();
        assert!(endpoints.contains(&url) && endpoints.ends_with(file), "{shown}");
    }
}
