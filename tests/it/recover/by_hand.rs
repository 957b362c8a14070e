//! Members that were set up with plain flags keep those flags.

use std::os::unix::fs::PermissionsExt as _;

use harness::{Cluster, ClusterOptions, workspace_binary};

use super::*;

fn kvctl(cluster: &Cluster, line: &str) -> String {
    let mut command = Command::new(workspace_binary("kvctl").unwrap());
    command.arg(format!("--endpoints={}", cluster.node(0).endpoint())).args(line.split(' '));
    let output = wait(line, || command.output().ok().filter(|it| it.status.success()));
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

#[test]
fn the_data_is_replaced_in_place_without_syncing_other_disks() {
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path();
    let mut options = ClusterOptions::stable(Target::Kvd, 3);
    options.args.push(format!("--backup-to={}", dir.display()));
    let mut cluster = Cluster::start_with(options).unwrap();
    kvctl(&cluster, "backups now");
    kvctl(&cluster, "put key archived");
    let answer: Value = serde_json::from_str(&kvctl(&cluster, "get key -w json")).unwrap();
    kvctl(&cluster, "put key newest");
    let restore = format!("restore . --revision {}", answer["header"]["revision"]);
    wait("the WAL is archived", || run_kvd(dir, &format!("{restore} --output probe.db")).ok());
    (1..3).for_each(|member| cluster.kill(member).unwrap());

    fs::write(dir.join("sync"), "#!/bin/sh\n: >synced\n").unwrap();
    fs::set_permissions(dir.join("sync"), fs::Permissions::from_mode(0o755)).unwrap();
    for (line, value) in [("recover --yes", "newest"), (&restore, "archived")] {
        cluster.kill(0).unwrap();
        let mut command = Command::new(Target::Kvd.binary().unwrap());
        command
            .args(line.split(' '))
            .args(["--foreground", "--data-dir"])
            .arg(cluster.node(0).data_dir());
        let output = command.env("PATH", dir).current_dir(dir).output().unwrap();
        assert!(output.status.success() && !dir.join("synced").exists(), "{output:?}");

        cluster.spawn(0).unwrap();
        assert_eq!(kvctl(&cluster, "get key --print-value-only"), value);
        assert_eq!(kvctl(&cluster, "member list").lines().count(), 1);
    }
}
