//! `kvctl kube` on objects that the tests store as JSON. `tests/control-plane/run` has a real control plane,
//! and the tests of `lib/kube` have the other encodings.

mod incidents;
mod undelete;

use harness::{Cluster, ClusterOptions, Members, Target};
use serde_json::{Value, json};

use crate::ctl::terminal::Terminal;
use crate::history::{command, kvctl, run, write};

/// `path` is the key below `/registry/`. Returns the revision.
fn store(at: &str, path: &str, kind: &str, mut object: Value) -> i64 {
    let (api_version, kind) = kind.rsplit_once('/').unwrap();
    let mut parts = path.rsplit('/');
    let name = parts.next().unwrap();
    (object["apiVersion"], object["kind"]) = (api_version.into(), kind.into());
    (object["metadata"]["name"], object["metadata"]["uid"]) =
        (name.into(), format!("uid-{name}").into());
    if let Some(namespace @ ("shop" | "other")) = parts.next() {
        object["metadata"]["namespace"] = namespace.into();
    }
    write(at, &format!("put /registry/{path} {object}"))
}

fn start(target: Target) -> Cluster {
    Cluster::start_with(ClusterOptions::new(target, 1)).unwrap()
}

fn fill(at: &str) {
    let names = json!({ "plural": "widgets", "kind": "Widget", "shortNames": ["wi"] });
    let definition =
        json!({ "spec": { "group": "example.org", "scope": "Namespaced", "names": names } });
    let path = "apiextensions.k8s.io/customresourcedefinitions/widgets.example.org";
    store(at, path, "apiextensions.k8s.io/v1/CustomResourceDefinition", definition);
    store(at, "namespaces/shop", "v1/Namespace", json!({}));
    store(at, "example.org/widgets/shop/one", "example.org/v1/Widget", json!({ "size": 1 }));
    store(
        at,
        "deployments/shop/web",
        "apps/v1/Deployment",
        json!({ "metadata": { "labels": { "app": "web" } } }),
    );
    store(at, "deployments/other/db", "apps/v1/Deployment", json!({}));
    store(at, "secrets/shop/db", "v1/Secret", json!({ "data": { "password": "b2xk" } }));
}

#[test]
#[ignore = "slow"]
fn get_takes_the_words_of_kubectl_with_kvd_with_etcd_and_with_their_backups() {
    for target in Target::both() {
        let cluster = start(target);
        let (at, backup) = (&cluster.endpoint(0), cluster.node(0).dir().join("backup.db"));
        fill(at);
        kvctl(at, &format!("snapshot save {}", backup.display())).ok();
        for (at, source) in
            [(&at[..], String::new()), ("", format!(" --from-backup {}", backup.display()))]
        {
            for (words, names) in [
                ("deploy -n shop", "deployment.apps/web"),
                ("deployments.apps -A", "deployment.apps/db deployment.apps/web"),
                ("all -A -l app=web", "deployment.apps/web"),
                ("wi,secrets -n shop", "widget.example.org/one secret/db"),
                ("ns/shop Widget/one -n shop", "namespace/shop widget.example.org/one"),
                ("deploy", ""),
            ] {
                let listed = kvctl(at, &format!("kube get {words} -o name{source}")).ok();
                assert_eq!(
                    listed.split_whitespace().collect::<Vec<_>>().join(" "),
                    names,
                    "{words}"
                );
            }
            let yaml = kvctl(at, &format!("kube get widget one -n shop -o yaml{source}")).ok();
            assert!(
                yaml.contains("  resourceVersion: \"4\"\n") && yaml.ends_with("\nsize: 1\n"),
                "{yaml}"
            );
            kvctl(at, &format!("kube get deploy web{source}"))
                .fails_with("deployments/web in default does not exist");
            kvctl(at, &format!("kube get gadgets{source}"))
                .fails_with("there is no kind \"gadgets\"");
        }
    }
}

#[test]
fn an_encrypted_object_is_listed_and_named_and_plain_get_points_to_kube() {
    let cluster = start(Target::Kvd);
    let at = &cluster.endpoint(0);
    write(at, "put /registry/secrets/shop/db k8s:enc:aescbc:v1:one:0123456789abcdef");
    let listed = kvctl(at, "kube get secrets -A");
    assert!(listed.out.contains("unreadable"), "{}", listed.out);
    listed.fails_with("secrets/db in shop: it is encrypted; add --encryption-config");
    let (screen, _) = Terminal::start(command(at, "get /registry/secrets/shop/db")).end();
    assert!(screen.contains("kvctl kube get"), "{screen}");
    assert_eq!(kvctl(at, "get /registry/secrets/shop/db").err, "");
}

#[test]
fn history_diff_and_deleted_speak_of_objects_and_hide_secrets() {
    let cluster = start(Target::Kvd);
    let at = &cluster.endpoint(0);
    fill(at);
    let managed =
        json!({ "managedFields": [{ "manager": "helm", "time": "2027-01-01T00:00:00Z" }] });
    let changed = store(
        at,
        "secrets/shop/db",
        "v1/Secret",
        json!({ "metadata": managed, "data": { "password": "bmV3" } }),
    );
    store(at, "deployments/other/db", "apps/v1/Deployment", json!({ "status": { "replicas": 3 } }));
    store(
        at,
        "pods/shop/web-1",
        "v1/Pod",
        json!({ "metadata": { "ownerReferences": [{ "controller": true }] } }),
    );
    write(at, "del --prefix /registry/pods/");
    write(at, "del /registry/deployments/shop/web");

    let history = kvctl(at, "kube history secret db -n shop").ok();
    assert!(history.contains("secrets/db in shop  changed by helm\n"), "{history}");
    assert!(
        history.contains("+  password: (hidden, changed)") && !history.contains("bmV3"),
        "{history}"
    );
    let diff = format!("kube diff --from {}", changed - 1);
    assert!(
        kvctl(at, &format!("{diff} --show-secrets"))
            .ok()
            .contains("-  password: b2xk\n+  password: bmV3\n")
    );
    assert_eq!(kvctl(at, &format!("{diff} -n other")).ok(), "");
    assert!(kvctl(at, &format!("{diff} -n other --status")).ok().contains("+  replicas: 3\n"));
    let deleted = kvctl(at, "kube deleted --since 1h").ok();
    assert!(deleted.contains("deployments/web") && !deleted.contains("pods/"), "{deleted}");
    assert!(kvctl(at, "kube deleted --all").ok().contains("pods/web-1"));
    assert_eq!(
        kvctl(at, &format!("kube get deploy -n shop -o name --at {changed}")).ok(),
        "deployment.apps/web\n"
    );
    let manifest = kvctl(at, &format!("kube rollback secret/db -n shop --to {}", changed - 1)).ok();
    assert!(manifest.contains("password: b2xk") && !manifest.contains("uid"), "{manifest}");
}

#[test]
fn a_repair_asks_and_leaves_an_object_alone_that_has_changed_meanwhile() {
    let cluster = start(Target::Kvd);
    let at = &cluster.endpoint(0);
    fill(at);
    let size = || {
        serde_json::from_str::<Value>(&kvctl(at, "kube get wi one -n shop -o json").ok()).unwrap()["size"].clone()
    };
    let patch = "kube edit wi one -n shop --patch size:~2";
    kvctl(at, patch).fails_with("pass --yes");
    assert!(kvctl(at, &format!("{patch} --dry-run")).ok().ends_with("-size: 1\n+size: 2\n"));
    let mut terminal = Terminal::start(command(at, patch));
    terminal.wait_for("[y/N]");
    store(at, "example.org/widgets/shop/one", "example.org/v1/Widget", json!({ "size": 5 }));
    terminal.type_line("y");
    assert!(terminal.end().0.contains("was changed meanwhile"));

    let edit = |editor: &str| {
        let mut edit = command(at, "kube edit wi one -n shop --yes");
        edit.env("KUBE_EDITOR", editor).env("TMPDIR", cluster.node(0).dir());
        run(edit)
    };
    edit("sed -i 's/size: 5/size: [/'").fails_with("your text is kept in");
    assert_eq!(size(), 5);
    edit("sed -i 's/size: 5/size: 6/'").ok();
    assert_eq!(size(), 6);

    let waiting =
        json!({ "deletionTimestamp": "2027-01-01T00:00:00Z", "finalizers": ["example.org/never"] });
    store(
        at,
        "example.org/widgets/shop/one",
        "example.org/v1/Widget",
        json!({ "metadata": waiting }),
    );
    assert!(
        kvctl(at, r#"kube edit wi one -n shop -y -p {"metadata":{"finalizers":null}}"#)
            .ok()
            .contains("Deleted")
    );
    kvctl(at, "kube delete secret db -n shop -y").ok();
    assert_eq!(kvctl(at, "kube get wi,secrets -A -o name").ok(), "");
}
