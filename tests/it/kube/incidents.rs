//! `kvctl kube incidents`, and the plans of `undelete` for an incident. A test that needs several deletions in one
//! incident makes them in one request, or under a terminating namespace, so that no pause can separate them.

use super::*;

fn terminating() -> Value {
    json!({ "metadata": { "deletionTimestamp": "2027-01-01T00:00:00Z" } })
}

fn password(at: &str, password: &str) -> i64 {
    store(at, "secrets/shop/db", "v1/Secret", json!({ "data": { "password": password } }))
}

#[test]
fn an_incident_is_listed_planned_and_named_when_only_a_part_is_chosen() {
    let cluster = start(Target::Kvd);
    let at = &cluster.endpoint(0);
    fill(at);
    let hook = json!({ "metadata": { "annotations": { "helm.sh/hook": "pre-upgrade" } } });
    store(at, "serviceaccounts/other/migrate", "v1/ServiceAccount", hook);
    write(at, "del /registry/serviceaccounts/other/migrate");
    kvctl(at, "kube undelete --last").fails_with("has no incident");

    let id = store(at, "namespaces/shop", "v1/Namespace", terminating());
    store(at, "example.org/widgets/shop/one", "example.org/v1/Widget", json!({ "size": 0 }));
    write(at, "del /registry/secrets/shop/db");
    let cut = write(at, "del /registry/deployments/shop/web");
    write(at, "del /registry/example.org/widgets/shop/one");
    write(at, "del /registry/namespaces/shop");

    let listed: Value = serde_json::from_str(&kvctl(at, "kube incidents -w json").ok()).unwrap();
    assert_eq!(listed.as_array().unwrap().len(), 1, "{listed}");
    assert_eq!(listed[0]["incident"], id);
    assert_eq!(listed[0]["deleted"], "Namespace shop: 1 Deployment, 1 Widget, 1 Secret");

    let manifests = kvctl(at, "kube undelete --last").ok();
    assert!(manifests.contains("size: 1") && !manifests.contains("migrate"), "{manifests}");
    let plan = kvctl(at, &format!("kube undelete --incident {id} --dry-run")).err;
    assert!(plan.contains(&format!("\n{id:<8}  shop       create  secret/db\n")), "{plan}");
    for revision in [id + 1, cut, cut + 2] {
        assert_eq!(kvctl(at, &format!("kube undelete --incident {revision} --dry-run")).err, plan);
    }
    kvctl(at, &format!("kube undelete --incident {}", id - 2)).fails_with("has no incident");

    let whole = format!("undelete --incident {id} --apply");
    for part in [
        format!("--since {cut} -A"),
        format!("--since {id} --until {id} -A"),
        "deploy web -n shop".to_owned(),
    ] {
        let notes = kvctl(at, &format!("kube undelete {part}")).err;
        assert!(notes.contains("secret/db") && notes.contains(&whole), "{part}: {notes}");
    }
}

#[test]
#[ignore = "slow"]
fn the_last_incident_leaves_an_earlier_deletion_alone() {
    let cluster = start(Target::Kvd);
    let at = &cluster.endpoint(0);
    fill(at);
    let first = write(at, "del /registry/secrets/shop/db");
    std::thread::sleep(std::time::Duration::from_secs(11));
    write(at, "del /registry/deployments/shop/web");

    let planned = |words: &str| kvctl(at, &format!("kube undelete {words} --dry-run")).ok();
    assert_eq!(planned("--last"), "deployment.apps/web in shop\n");
    assert_eq!(planned(&format!("--incident {first}")), "secret/db in shop\n");
    assert_eq!(planned("--since 1h -A"), "secret/db in shop\ndeployment.apps/web in shop\n");

    for (words, neighbour) in [
        ("--last".to_owned(), format!("earlier, incident {first}: Secret shop/db\n")),
        (
            format!("--incident {first}"),
            format!("later, incident {}: Deployment shop/web\n", first + 1),
        ),
    ] {
        let notes = kvctl(at, &format!("kube undelete {words} --dry-run")).err;
        let (_, below) = notes.split_once(&neighbour).expect(&notes);
        let (_, wider) = below.lines().next().unwrap().split_once("undelete ").unwrap();
        assert_eq!(planned(wider), planned("--since 1h -A"));
    }
    password(at, "b2xk");
    assert!(!kvctl(at, "kube undelete --last --dry-run").err.contains("Also deleted"));
}

#[test]
fn the_latest_version_comes_back_and_a_different_one_is_offered_a_rollback() {
    let cluster = start(Target::Kvd);
    let at = &cluster.endpoint(0);
    fill(at);
    write(at, "del /registry/secrets/shop/db");
    let rotated = password(at, "bmV3");
    write(at, "del /registry/secrets/shop/db");
    assert!(kvctl(at, "kube undelete --last").ok().contains("password: bmV3"));

    password(at, "bmV3");
    assert!(!kvctl(at, "kube undelete --last").err.contains("rollback"));
    password(at, "b3RoZXI=");
    let rollback = format!("kube rollback secrets db -n shop --to {rotated}");
    assert!(kvctl(at, "kube undelete --last").err.contains(&rollback));
    assert!(kvctl(at, &rollback).ok().contains("password: bmV3"));
}

#[test]
fn what_runs_once_comes_back_only_with_the_command_that_the_plan_gives() {
    let cluster = start(Target::Kvd);
    let at = &cluster.endpoint(0);
    fill(at);
    let done = json!({ "status": { "conditions": [{ "type": "Completed", "status": "True" }] } });
    store(at, "example.org/widgets/shop/restore", "example.org/v1/Widget", done);
    let conditions = ["Completed", "Available"].map(|it| json!({ "type": it, "status": "True" }));
    let serving = json!({ "status": { "conditions": conditions } });
    store(at, "example.org/widgets/shop/one", "example.org/v1/Widget", serving);
    store(at, "jobs/shop/erase", "batch/v1/Job", json!({}));
    write(at, "del /registry/example.org/ /registry/k");

    let plan = kvctl(at, "kube undelete --last --dry-run");
    assert_eq!(plan.out, "widget.example.org/one in shop\n");
    let commands: Vec<_> = plan.err.lines().filter_map(|it| it.strip_prefix("  kvctl ")).collect();
    let planned = |command: &&str| kvctl(at, &command.replace("--apply", "--dry-run")).ok();
    assert_eq!(
        commands.iter().map(planned).collect::<String>(),
        "widget.example.org/restore in shop\njob.batch/erase in shop\n"
    );
}

#[test]
fn a_workload_does_not_come_back_before_its_claim() {
    let cluster = start(Target::Kvd);
    let at = &cluster.endpoint(0);
    fill(at);
    let reference = json!({ "spec": { "claimRef": { "namespace": "shop", "name": "data-db-0" } } });
    store(at, "persistentvolumes/disk", "v1/PersistentVolume", reference);
    let claim =
        |json| store(at, "persistentvolumeclaims/shop/data-db-0", "v1/PersistentVolumeClaim", json);
    let owners = json!({ "ownerReferences": [{ "uid": "uid-db" }] });
    claim(json!({ "metadata": owners, "spec": { "volumeName": "disk" } }));
    let templates =
        json!({ "spec": { "volumeClaimTemplates": [{ "metadata": { "name": "data" } }] } });
    store(at, "statefulsets/shop/db", "apps/v1/StatefulSet", templates);
    let is_held_back = || {
        let plan = kvctl(at, "kube undelete --last --dry-run");
        assert!(plan.out.is_empty() && plan.err.contains("Retain"), "{}{}", plan.out, plan.err);
        plan.fails_with("would start without their data: statefulset.apps/db");
    };

    let alive = write(at, "put other key");
    let plan = kvctl(at, &format!("kube undelete sts db -n shop --to {alive} --dry-run"));
    assert!(!plan.err.contains("Retain"), "{}", plan.err);

    // First the garbage collector has not reached the claim, and then a Pod still uses it.
    write(at, "del /registry/statefulsets/shop/db");
    is_held_back();
    claim(terminating());
    is_held_back();

    write(at, "del /registry/persistentvolumeclaims/shop/data-db-0");
    assert_eq!(
        kvctl(at, "kube undelete --last --dry-run").ok(),
        "persistentvolume/disk\npersistentvolumeclaim/data-db-0 in shop\nstatefulset.apps/db in shop\n"
    );
}

#[test]
fn a_bound_volume_and_a_node_start_an_incident_and_bookkeeping_does_not() {
    let in_phase = |phase: &str| json!({ "status": { "phase": phase } });
    for (path, kind, object, starts) in [
        ("persistentvolumes/disk", "v1/PersistentVolume", in_phase("Bound"), true),
        ("persistentvolumes/disk", "v1/PersistentVolume", in_phase("Released"), false),
        ("minions/pi4", "v1/Node", json!({}), true),
        (
            "crd.projectcalico.org/ipamhandles/pod",
            "crd.projectcalico.org/v1/IPAMHandle",
            json!({}),
            false,
        ),
        ("cilium.io/ciliumidentities/7", "cilium.io/v2/CiliumIdentity", json!({}), false),
    ] {
        let cluster = start(Target::Kvd);
        let at = &cluster.endpoint(0);
        store(at, path, kind, object);
        write(at, &format!("del /registry/{path}"));
        assert_eq!(kvctl(at, "kube incidents -w json").ok().contains("deleted"), starts, "{path}");
    }
}

#[test]
fn the_records_of_a_network_plugin_come_back_only_with_their_definition() {
    let cluster = start(Target::Kvd);
    let at = &cluster.endpoint(0);
    let path = "apiextensions.k8s.io/customresourcedefinitions/ipamblocks.crd.projectcalico.org";
    let spec = json!({ "group": "crd.projectcalico.org", "names": { "plural": "ipamblocks", "kind": "IPAMBlock" } });
    store(at, path, "apiextensions.k8s.io/v1/CustomResourceDefinition", json!({ "spec": spec }));
    store(
        at,
        "crd.projectcalico.org/ipamblocks/first",
        "crd.projectcalico.org/v1/IPAMBlock",
        json!({}),
    );

    write(at, "del /registry/crd.projectcalico.org/ipamblocks/first");
    assert_eq!(kvctl(at, "kube undelete --since 1h -A --dry-run").ok(), "");
    store(
        at,
        "crd.projectcalico.org/ipamblocks/second",
        "crd.projectcalico.org/v1/IPAMBlock",
        json!({}),
    );
    write(at, "del --prefix /registry/");
    let planned = kvctl(at, "kube undelete --since 1h -A --dry-run").ok();
    assert!(planned.contains("/second") && !planned.contains("/first"), "{planned}");
}

#[test]
fn what_cannot_be_changed_is_neither_a_difference_nor_rolled_back() {
    let cluster = start(Target::Kvd);
    let at = &cluster.endpoint(0);
    fill(at);
    for (path, kind, words, field) in [
        ("services/specs/shop/web", "v1/Service", "svc web -n shop", "clusterIP"),
        ("minions/pi4", "v1/Node", "node pi4", "podCIDR"),
    ] {
        let old = store(at, path, kind, json!({ "spec": { field: "old" } }));
        write(at, &format!("del /registry/{path}"));
        store(at, path, kind, json!({ "spec": { field: "new" } }));
        assert!(!kvctl(at, &format!("kube undelete {words}")).err.contains("rollback"));
        let manifest = kvctl(at, &format!("kube rollback {words} --to {old}")).ok();
        assert!(manifest.contains(&format!("{field}: new")), "{manifest}");
    }
}
