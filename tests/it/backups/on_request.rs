//! `kvctl backups now`, and what `doctor` says when no member makes backups.

use harness::{Node, has_etcd};

use super::*;

/// Returns three members, of which the first has made a backup to the directory.
async fn start_with_one_for_backups(directory: &Path) -> Cluster {
    let mut cluster = Cluster::prepare(ClusterOptions::new(Target::Kvd, 3)).unwrap();
    cluster.node_mut(0).options_mut().args.push(format!("--backup-to={}", directory.display()));
    cluster.start_all().unwrap();
    let (code, output) = kvctl_with_code(&cluster.endpoint(0), "backups now");
    assert_eq!(code, 0, "{output}");
    cluster.wait_converged().await.unwrap();
    cluster
}

/// Waits until `doctor` has this finding about backups and no other, or none.
async fn wait_for_finding(cluster: &Cluster, expected: Option<(&str, &str)>) {
    let has_it = async || {
        let report: Value = serde_json::from_str(&kvctl(cluster, "doctor -w json")).ok()?;
        let all = report["findings"].as_array()?.iter();
        let all = all.map(|it| (it["severity"].as_str().unwrap(), it["what"].as_str().unwrap()));
        let found = all.filter(|(_, what)| what.contains("backup"));
        found
            .map(|(severity, what)| (severity, what.split(':').next().unwrap()))
            .eq(expected)
            .then_some(())
    };
    cluster.wait(&format!("the finding {expected:?}"), has_it).await.unwrap();
}

#[tokio::test]
async fn a_backup_on_request_has_the_last_write_and_leaves_those_before() {
    let parent = tempfile::tempdir().unwrap();
    let directory = parent.path().join("backups");
    fs::create_dir(&directory).unwrap();
    let mut cluster = start_with_one_for_backups(&directory).await;
    let other = cluster.endpoint(1);
    let mut files = Vec::new();
    for keys in 1..=2 {
        kvctl(&cluster, &format!("put key{keys} value"));
        let (code, output) = kvctl_with_code(&other, "backups now -w json");
        assert_eq!(code, 0, "{output}");
        let made: Value = serde_json::from_str(output.lines().next().unwrap()).unwrap();
        assert_eq!((made.as_array().unwrap().len(), &made[0]["member"]), (1, &"n1".into()));
        files.push(made[0]["file"].as_str().unwrap().to_owned());
    }
    for (keys, file) in (1..).zip(&files) {
        let status = run("kvutl", &["snapshot", "status", "-w", "json", file]);
        assert!(status.contains(&format!(r#""totalKey":{keys}"#)), "{status}");
    }

    fs::rename(&directory, parent.path().join("away")).unwrap();
    let (code, output) = kvctl_with_code(&other, "backups now");
    assert!(code == 1 && output.contains("mount its disk, or create the directory"), "{output}");
    cluster.kill(0).unwrap();
    let (code, output) = kvctl_with_code(&other, "backups now");
    assert!(code == 1 && output.contains("can make a backup now; n1: "), "{output}");
}

#[test]
fn a_server_without_backups_says_what_to_do() {
    let answers = [(Target::Kvd, "give one the option --backup-to"), (Target::Etcd, "is an etcd")];
    for (target, answer) in
        answers.into_iter().filter(|(target, _)| *target == Target::Kvd || has_etcd())
    {
        let node = Node::start_one(target).unwrap();
        let (code, output) = kvctl_with_code(&node.endpoint(), "backups now");
        assert!(code == 1 && output.contains(answer), "{output}");
        assert!(output.contains(" snapshot save <FILE>'"), "{output}");
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn doctor_warns_when_backups_end_until_they_are_forgotten() {
    let (ended, never) = (("warning", "backups have ended"), ("advice", "no member makes backups"));
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = start_with_one_for_backups(directory.path()).await;
    wait_for_finding(&cluster, None).await;
    cluster.stop(0).unwrap();
    wait_for_finding(&cluster, Some(("warning", "no running member makes backups"))).await;

    let option = cluster.node_mut(0).options_mut().args.pop().unwrap();
    cluster.start_again(0).unwrap();
    wait_for_finding(&cluster, Some(ended)).await;
    assert_eq!(kvctl(&cluster, "backups forget"), "The cluster expects no backups.\n");
    wait_for_finding(&cluster, Some(never)).await;

    cluster.stop(0).unwrap();
    cluster.node_mut(0).options_mut().args.push(option);
    cluster.start_again(0).unwrap();
    assert_eq!(kvctl_with_code(&cluster.endpoint(0), "backups now").0, 0);
    wait_for_finding(&cluster, None).await;
    assert!(kvctl(&cluster, "backups forget").contains("still expects backups"));

    let id = cluster.id(0).await.unwrap();
    cluster.stop(0).unwrap();
    cluster.remove(1, id).await.unwrap();
    wait_for_finding(&cluster, Some(ended)).await;
    kvctl(&cluster, "backups forget");
    wait_for_finding(&cluster, Some(never)).await;
    assert!(names(directory.path()).len() >= 2, "no file is removed");
}
