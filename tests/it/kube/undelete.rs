//! `kvctl kube undelete`.

use super::*;

/// Returns each manifest as `Kind/name`.
fn printed(manifests: &str) -> String {
    let field = |manifest: &str, name: &str| {
        manifest.lines().find_map(|line| line.strip_prefix(name)).unwrap().to_owned()
    };
    let name = |manifest: &str| field(manifest.split_once("metadata:\n").unwrap().1, "  name: ");
    let manifests = manifests.split("---\n").filter(|manifest| !manifest.is_empty());
    manifests
        .map(|it| format!("{}/{}", field(it, "kind: "), name(it)))
        .collect::<Vec<_>>()
        .join(" ")
}

fn delete(at: &str, paths: &str) {
    for path in paths.split(' ') {
        write(at, &format!("del --prefix /registry/{path}"));
    }
}

#[test]
fn a_namespace_comes_back_as_it_was_before_its_deletion_began() {
    let cluster = start(Target::Kvd);
    let (at, backup) = (&cluster.endpoint(0), cluster.node(0).dir().join("backup.db"));
    fill(at);
    store(
        at,
        "pods/shop/web-1",
        "v1/Pod",
        json!({ "metadata": { "ownerReferences": [{ "controller": true }] } }),
    );
    let service = json!({ "spec": { "clusterIP": "10.0.0.1", "clusterIPs": ["10.0.0.1"], "ports": [{ "nodePort": 30001 }] } });
    store(at, "services/specs/shop/web", "v1/Service", service);
    kvctl(at, &format!("snapshot save {}", backup.display())).ok();
    kvctl(at, "kube undelete ns shop").fails_with("has no deletion of namespaces/shop");

    store(
        at,
        "namespaces/shop",
        "v1/Namespace",
        json!({ "metadata": { "deletionTimestamp": "2027-01-01T00:00:00Z" } }),
    );
    store(at, "example.org/widgets/shop/one", "example.org/v1/Widget", json!({ "size": 0 }));
    delete(
        at,
        "pods/shop/ services/specs/shop/ deployments/shop/ secrets/shop/ example.org/widgets/shop/",
    );
    kvctl(at, "kube undelete ns shop").fails_with("is still being deleted");
    delete(at, "namespaces/shop");
    store(
        at,
        "services/specs/other/new",
        "v1/Service",
        json!({ "spec": { "ports": [{ "nodePort": 30001 }] } }),
    );
    assert!(kvctl(at, "kube undelete deploy web -n shop").err.contains("their namespace is gone"));

    for source in [String::new(), format!(" --from-backup {}", backup.display())] {
        let ran = kvctl(at, &format!("kube undelete namespace shop{source}"));
        assert!(
            ran.err.contains("make them again: pod/web-1") && ran.err.contains("has 30001"),
            "{}",
            ran.err
        );
        let manifests = ran.ok();
        assert_eq!(
            printed(&manifests),
            "Namespace/shop Secret/db Service/web Widget/one Deployment/web"
        );
        assert!(
            ["size: 1", "b2xk", "10.0.0.1"].iter().all(|it| manifests.contains(it)),
            "{manifests}"
        );
        assert!(
            ["uid", "deletion", "resourceVersion", "30001"]
                .iter()
                .all(|it| !manifests.contains(it)),
            "{manifests}"
        );
    }
    store(at, "namespaces/shop", "v1/Namespace", json!({}));
    store(at, "secrets/shop/db", "v1/Secret", json!({}));
    assert_eq!(
        printed(&kvctl(at, "kube undelete ns shop").ok()),
        "Service/web Widget/one Deployment/web"
    );
}

#[test]
fn a_definition_brings_its_resources_and_an_owner_its_secrets() {
    let cluster = start(Target::Kvd);
    let at = &cluster.endpoint(0);
    fill(at);
    let owned =
        json!({ "metadata": { "ownerReferences": [{ "controller": true, "uid": "uid-one" }] } });
    store(at, "secrets/shop/key", "v1/Secret", owned.clone());
    store(at, "configmaps/shop/monitors", "v1/ConfigMap", owned.clone());
    store(at, "services/specs/shop/monitor", "v1/Service", owned.clone());
    store(at, "daemonsets/shop/derived", "apps/v1/DaemonSet", owned.clone());
    delete(at, "configmaps/ services/ daemonsets/");
    assert_eq!(kvctl(at, "kube undelete --since 1h -A").ok(), "", "their owner is still there");
    store(at, "configmaps/shop/monitors", "v1/ConfigMap", owned.clone());
    store(at, "services/specs/shop/monitor", "v1/Service", owned.clone());
    store(at, "daemonsets/shop/derived", "apps/v1/DaemonSet", owned.clone());
    delete(at, "example.org/ secrets/ configmaps/ services/ daemonsets/");
    assert_eq!(
        printed(&kvctl(at, "kube undelete widget one -n shop").ok()),
        "Secret/key ConfigMap/monitors Service/monitor Widget/one"
    );

    store(at, "example.org/widgets/shop/one", "example.org/v1/Widget", json!({}));
    store(at, "secrets/shop/key", "v1/Secret", owned);
    let terminating = json!({ "metadata": { "deletionTimestamp": "2027-01-01T00:00:00Z" } });
    let path = "apiextensions.k8s.io/customresourcedefinitions/widgets.example.org";
    store(at, path, "apiextensions.k8s.io/v1/CustomResourceDefinition", terminating);
    delete(at, "example.org/ secrets/ apiextensions.k8s.io/");
    let ran = kvctl(at, "kube undelete crd widgets.example.org");
    assert!(ran.err.contains("run this twice"), "{}", ran.err);
    assert_eq!(
        printed(&ran.ok()),
        "CustomResourceDefinition/widgets.example.org Secret/key Widget/one"
    );
}

#[test]
fn a_claim_gets_its_volume_again_unless_that_is_gone_or_taken() {
    let cluster = start(Target::Kvd);
    let at = &cluster.endpoint(0);
    fill(at);
    let volume = |policy: &str, claim: &str| {
        let reference = json!({ "namespace": "shop", "name": claim, "uid": "uid-data" });
        let spec =
            json!({ "spec": { "persistentVolumeReclaimPolicy": policy, "claimRef": reference } });
        store(at, "persistentvolumes/disk", "v1/PersistentVolume", spec);
    };
    let undelete = || kvctl(at, "kube undelete pvc data -n shop");
    volume("Delete", "data");
    store(
        at,
        "persistentvolumeclaims/shop/data",
        "v1/PersistentVolumeClaim",
        json!({ "spec": { "volumeName": "disk" } }),
    );
    delete(at, "persistentvolumeclaims/");
    let manifests = undelete().ok();
    assert_eq!(printed(&manifests), "PersistentVolume/disk PersistentVolumeClaim/data");
    assert!(
        ["Policy: Retain", "uid: null", "volumeName: disk"].iter().all(|it| manifests.contains(it)),
        "{manifests}"
    );

    volume("Retain", "another");
    assert!(undelete().err.contains("belongs to another claim"));

    let terminating = json!({
        "metadata": { "deletionTimestamp": "2027-01-01T00:00:00Z" },
        "spec": { "persistentVolumeReclaimPolicy": "Retain" },
    });
    store(at, "persistentvolumes/disk", "v1/PersistentVolume", terminating);
    let ran = undelete();
    assert!(ran.err.contains("their volumes are still being deleted"), "{}", ran.err);
    assert!(!ran.out.contains("PersistentVolumeClaim"), "{}", ran.out);

    for (policy, phase, is_lost) in
        [("Delete", "Released", true), ("Delete", "Bound", false), ("Retain", "Released", false)]
    {
        volume(policy, "data");
        kvctl(
            at,
            &format!("kube edit pv disk --yes --patch {}", json!({ "status": { "phase": phase } })),
        )
        .ok();
        delete(at, "persistentvolumes/");
        let ran = undelete();
        assert_eq!(
            [ran.err.contains("LOST"), !ran.out.contains("disk")],
            [is_lost; 2],
            "{}{}",
            ran.out,
            ran.err
        );
    }
    store(at, "persistentvolumeclaims/shop/data", "v1/PersistentVolumeClaim", json!({}));
    assert!(kvctl(at, "kube undelete pv disk").ok().contains("uid: uid-data"));
}

#[test]
fn everything_since_a_moment_comes_back_as_it_was_before_its_own_deletion() {
    let cluster = start(Target::Kvd);
    let at = &cluster.endpoint(0);
    fill(at);
    let release = |status: &str| {
        let labels = json!({ "metadata": { "labels": { "owner": "helm", "status": status } } });
        store(at, "secrets/shop/release", "v1/Secret", labels)
    };
    let owned = json!({ "metadata": { "ownerReferences": [{ "controller": true }] } });
    store(at, "namespaces/other", "v1/Namespace", json!({}));
    store(at, "configmaps/shop/obsolete", "v1/ConfigMap", json!({}));
    delete(at, "configmaps/");
    let since = store(at, "pods/shop/web-1", "v1/Pod", owned);
    store(
        at,
        "jobs/shop/finished",
        "batch/v1/Job",
        json!({ "status": { "conditions": [{ "type": "Complete", "status": "True" }] } }),
    );
    store(at, "minions/pi4", "v1/Node", json!({}));
    delete(at, "pods/ jobs/ minions/");
    // These are later than the moment, but earlier than the mistake.
    store(at, "secrets/shop/db", "v1/Secret", json!({ "data": { "password": "bmV3" } }));
    store(at, "clusterroles/reader", "rbac.authorization.k8s.io/v1/ClusterRole", json!({}));
    let webhook = "admissionregistration.k8s.io/v1/ValidatingWebhookConfiguration";
    store(at, "validatingwebhookconfigurations/policy", webhook, json!({}));
    release("deployed");
    let began = release("uninstalling");
    store(at, "example.org/widgets/shop/one", "example.org/v1/Widget", json!({ "size": 0 }));
    delete(
        at,
        "deployments/ secrets/ example.org/ apiextensions.k8s.io/ clusterroles/ validating namespaces/shop",
    );

    let all = kvctl(at, &format!("kube undelete --since {since} -A"));
    assert!(
        all.err.contains("make them again: pod/web-1") && all.err.contains("--apply preserves"),
        "{}",
        all.err
    );
    let manifests = all.ok();
    assert!(
        ["bmV3", "status: deployed", "size: 0"].iter().all(|it| manifests.contains(it)),
        "{manifests}"
    );
    assert_eq!(
        printed(&manifests),
        "CustomResourceDefinition/widgets.example.org Namespace/shop ClusterRole/reader Secret/db Secret/release \
         Widget/one Deployment/db Deployment/web ValidatingWebhookConfiguration/policy"
    );
    store(at, "namespaces/shop", "v1/Namespace", json!({}));
    for (options, expected) in [
        ("-n other".to_owned(), "Deployment/db"),
        ("-A -l app=web".to_owned(), "Deployment/web"),
        ("secrets,clusterroles -n shop".to_owned(), "ClusterRole/reader Secret/db Secret/release"),
        (format!("-A --until {}", began + 2), "Secret/release Deployment/db Deployment/web"),
    ] {
        assert_eq!(
            printed(&kvctl(at, &format!("kube undelete --since {since} {options}")).ok()),
            expected
        );
    }
    let plan = kvctl(at, &format!("kube undelete --since {since} -A --dry-run"));
    assert!(
        plan.err.contains("Would restore 8 objects") && plan.out.contains("secret/db in shop"),
        "{}",
        plan.err
    );
    kvctl(at, "kube undelete --since 1h -A --apply --yes --kubectl /none").fails_with("--kubectl");
    kvctl(at, "kube undelete namespace other").fails_with("--since 1h -n other");
}

#[test]
fn the_data_of_a_claim_comes_first() {
    let cluster = start(Target::Kvd);
    let at = &cluster.endpoint(0);
    fill(at);
    let spec = json!({ "persistentVolumeReclaimPolicy": "Delete", "claimRef": { "namespace": "shop", "name": "data" } });
    store(at, "persistentvolumes/disk", "v1/PersistentVolume", json!({ "spec": spec }));
    let claim =
        |json| store(at, "persistentvolumeclaims/shop/data", "v1/PersistentVolumeClaim", json);
    let good = claim(json!({ "spec": { "volumeName": "disk" } }));
    let terminating = json!({ "deletionTimestamp": "2027-01-01T00:00:00Z", "finalizers": ["kubernetes.io/pvc-protection"] });
    claim(json!({ "metadata": terminating, "spec": { "volumeName": "disk" } }));
    let later = write(at, "put other key");
    assert!(
        kvctl(at, &format!("kube undelete --since {later} -A"))
            .err
            .contains("kubectl patch pv disk")
    );
    for words in ["pvc data -n shop", "--since 1h -A"] {
        let advice = kvctl(at, &format!("kube undelete {words}")).err;
        assert!(
            advice.contains("kubectl patch pv disk") && advice.contains("a Pod still uses it"),
            "{advice}"
        );
    }
    delete(at, "persistentvolumeclaims/");
    claim(json!({}));
    let advice = kvctl(at, "kube undelete pvc data -n shop").err;
    assert!(
        advice.contains("released volume disk") && advice.contains(&format!("--to {good} --apply")),
        "{advice}"
    );

    let condition = json!({ "status": "True", "message": "Discovery~failed" });
    let stuck = json!({ "metadata": { "deletionTimestamp": "2027-01-01T00:00:00Z" }, "status": { "conditions": [condition] } });
    store(at, "namespaces/shop", "v1/Namespace", stuck);
    let ran = kvctl(at, "kube undelete namespace shop");
    assert!(ran.err.contains("kubectl patch pv disk"), "{}", ran.err);
    ran.fails_with("an APIService has lost its server");
}

#[test]
fn undo_gives_each_object_a_revision_of_its_own() {
    let cluster = start(Target::Kvd);
    let at = &cluster.endpoint(0);
    fill(at);
    let deletion = write(at, "del --prefix /registry/");
    kvctl(at, &format!("undo {deletion} --yes")).ok();
    assert_eq!(write(at, "put other key"), deletion + 7);
}

#[test]
fn the_records_of_a_release_that_was_installed_again_stay_deleted() {
    let cluster = start(Target::Kvd);
    let at = &cluster.endpoint(0);
    fill(at);
    let record = |version: u8, content: &str| {
        let labels = json!({ "owner": "helm", "name": "web", "status": "deployed" });
        let record = json!({ "metadata": { "labels": labels }, "data": { "release": content } });
        store(at, &format!("secrets/shop/web.v{version}"), "v1/Secret", record)
    };
    record(1, "b2xk");
    record(2, "b2xk");
    delete(at, "secrets/shop/web.");
    record(1, "bmV3");
    let ran = kvctl(at, "kube undelete --since 1h -A");
    assert!(
        ran.err.contains("installed again: secret/web.v2") && ran.out.is_empty(),
        "{}",
        ran.err
    );
}

#[test]
fn the_volume_of_a_deleted_workload_is_named_even_if_there_is_no_plan() {
    let cluster = start(Target::Kvd);
    let at = &cluster.endpoint(0);
    fill(at);
    for (name, owner) in [("rolled", "uid-web"), ("operated", "uid-one")] {
        let spec = json!({ "persistentVolumeReclaimPolicy": "Delete", "claimRef": { "namespace": "shop", "name": name } });
        store(
            at,
            &format!("persistentvolumes/{name}"),
            "v1/PersistentVolume",
            json!({ "spec": spec }),
        );
        let pod = json!({
            "metadata": { "ownerReferences": [{ "controller": true, "uid": owner }] },
            "spec": { "volumes": [{ "persistentVolumeClaim": { "claimName": name } }] },
        });
        store(at, &format!("pods/shop/{name}"), "v1/Pod", pod);
    }
    delete(at, "pods/shop/rolled example.org/ pods/shop/operated");

    let ran = kvctl(at, "kube undelete widget misspelt -n shop --dry-run");
    assert!(
        ran.err.contains("(claim shop/operated)") && !ran.err.contains("rolled"),
        "{}",
        ran.err
    );
    ran.fails_with("has no deletion");
    let ran = kvctl(at, "kube undelete --last --apply --yes --kubectl /none");
    ran.fails_with("kubectl patch pv operated");
}

#[test]
fn an_unreadable_secret_does_not_hold_back_the_rest() {
    let cluster = start(Target::Kvd);
    let at = &cluster.endpoint(0);
    fill(at);
    write(at, "put /registry/secrets/shop/db k8s:enc:aescbc:v1:one:0123456789abcdef");
    delete(at, "secrets/ deployments/shop/");
    let ran = kvctl(at, "kube undelete --since 1h -A");
    assert_eq!(printed(&ran.out), "Deployment/web");
    ran.fails_with("secrets/db in shop: it is encrypted; add --encryption-config");
}

#[test]
fn calling_off_is_offered_before_a_finalizer_is_removed() {
    let cluster = start(Target::Kvd);
    let at = &cluster.endpoint(0);
    fill(at);
    let owned_by = |uids: &[&str]| {
        let owners: Value = uids.iter().map(|uid| json!({ "uid": uid })).collect();
        json!({ "metadata": { "ownerReferences": owners } })
    };
    store(at, "statefulsets/shop/set", "apps/v1/StatefulSet", owned_by(&["uid-one"]));
    store(
        at,
        "persistentvolumeclaims/shop/data",
        "v1/PersistentVolumeClaim",
        owned_by(&["uid-set"]),
    );
    store(at, "configmaps/shop/shared", "v1/ConfigMap", owned_by(&["uid-one", "uid-web"]));
    let pending = json!({ "metadata": { "deletionTimestamp": "2027-01-01T00:00:00Z", "finalizers": ["example.org/data"] } });
    store(at, "example.org/widgets/shop/one", "example.org/v1/Widget", pending.clone());

    let offer = "kube edit widgets.example.org one -n shop --patch";
    for words in [r#"edit wi one -p {"metadata":{"finalizers":null}}"#, "delete wi one"] {
        let notes = kvctl(at, &format!("kube {words} -n shop --dry-run")).err;
        assert!(
            notes.contains("it owns: persistentvolumeclaim/data, statefulset.apps/set\n")
                && notes.contains(offer),
            "{notes}"
        );
    }
    for words in ["--last", "--last --dry-run", "wi one -n shop"] {
        assert!(kvctl(at, &format!("kube undelete {words}")).err.contains(offer), "{words}");
    }

    let mut claim = pending.clone();
    claim["metadata"]["ownerReferences"] = json!([{ "apiVersion": "apps/v1", "kind": "StatefulSet", "name": "set", "uid": "uid-set" }]);
    store(at, "persistentvolumeclaims/shop/data", "v1/PersistentVolumeClaim", claim);
    let is_offered = || kvctl(at, "kube undelete pvc data -n shop").err.contains("called off");
    assert!(is_offered());
    delete(at, "statefulsets/");
    assert!(!is_offered(), "the garbage collector would delete it again");
    kvctl(at, "kube undelete --since 1h -A --dry-run")
        .fails_with("their owner is still being deleted");

    store(at, "namespaces/shop", "v1/Namespace", pending);
    assert!(!kvctl(at, "kube undelete --since 1h -A").err.contains("called off"));
}
