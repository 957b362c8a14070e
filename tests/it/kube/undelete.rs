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
    store(at, "configmaps/shop/derived", "v1/ConfigMap", owned.clone());
    delete(at, "example.org/ secrets/ configmaps/");
    assert_eq!(
        printed(&kvctl(at, "kube undelete widget one -n shop").ok()),
        "Secret/key Widget/one"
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
    for (last_policy, is_lost) in [("Delete", true), ("Retain", false)] {
        volume(last_policy, "data");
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
