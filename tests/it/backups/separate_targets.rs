//! Members with a target each. All targets get backups, whichever member makes the scheduled ones.

use tempfile::TempDir;

use super::continuous::restore;
use super::*;
use crate::history::write;

/// Starts a member for each path below a new directory, in which `a` and `b` exist.
fn start_with_targets(targets: &[&str], args: [&str; 2]) -> (TempDir, Cluster) {
    let parent = tempfile::tempdir().unwrap();
    for name in ["a", "b"] {
        fs::create_dir(parent.path().join(name)).unwrap();
    }

    let options = ClusterOptions::stable(Target::Kvd, targets.len()).arg(args[0]).arg(args[1]);
    let mut cluster = Cluster::prepare(options).unwrap();
    for (member, target) in targets.iter().enumerate() {
        let option = format!("--backup-to={}", parent.path().join(target).display());
        cluster.node_mut(member).options_mut().args.push(option);
    }
    cluster.start_all().unwrap();
    (parent, cluster)
}

async fn expect_writes_in_each_target(args: [&str; 2]) {
    let (parent, cluster) = start_with_targets(&["a", "b"], args);
    for _ in 0..2 {
        let written = write(&cluster.endpoint(0), "put key value");
        for name in ["a", "b"] {
            let target = parent.path().join(name);
            let has_write = async || (restore(&target, "").1 == Some(written)).then_some(());
            cluster.wait(&format!("{name} has revision {written}"), has_write).await.unwrap();
        }
    }
}

#[tokio::test]
async fn each_target_gets_a_first_backup_and_the_wal() {
    expect_writes_in_each_target(["--backup-every=6h", "--backup-log-every=1s"]).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn each_target_keeps_getting_backups_without_wal_archiving() {
    expect_writes_in_each_target(["--backup-every=3s", "--backup-log-every=0"]).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_missing_target_is_reported_and_a_shared_one_gets_one_backup() {
    for archiving in ["--backup-log-every=0", "--backup-log-every=1s"] {
        let (parent, cluster) =
            start_with_targets(&["a", "a", "unplugged"], ["--backup-every=6h", archiving]);
        let is_made = async || kvctl(&cluster, "backups").contains(".db").then_some(());
        cluster.wait("the first backup", is_made).await.unwrap();
        let is_reported = async || kvctl(&cluster, "doctor").contains("unplugged").then_some(());
        cluster.wait("doctor names the target", is_reported).await.unwrap();

        let files = names(&parent.path().join("a"));
        assert_eq!(files.iter().filter(|name| name.ends_with(".db")).count(), 1, "{files:?}");
    }
}
