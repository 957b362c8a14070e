//! Replaces etcd by kvd, one member at a time, and checks the result.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use harness::http::HttpRequest;
use harness::{Node, Target};

use super::clients::Clients;
use super::cluster::Cluster;
use super::oracle::Oracle;
use super::past::data::disarm_alarms;
use super::plan::{Name, Switch};
use super::require_success;
use super::session::{Session, wait_caught_up};

/// Part of kvd's log line when it waits for other members.
const WAITING: &str = "waiting for";
/// Part of kvd's log line when it takes a member's data to be damaged.
const DAMAGED: &str = "differs from";

/// Returns the number of writes that live clients have had acknowledged.
pub(super) async fn run(
    cluster: &mut Cluster,
    switch: &Switch,
    oracle: &Oracle,
    kvd: &Path,
) -> Result<usize> {
    let mut clients = Clients::start(cluster, oracle.revision);
    if switch.has_writers {
        clients.write_everywhere(cluster).await?;
    }
    check_configs(cluster, kvd)?;

    for turn in &switch.turns {
        tokio::time::sleep(turn.delay).await;
        check_kvd_waits(cluster, turn.member).await?;
        cluster.stop(turn.member, turn.stop)?;
        if switch.migrated == Some(turn.member) {
            let checked = check_migration(cluster, turn.member, oracle, kvd).await;
            checked.with_context(|| format!("the migrated copy of {}", turn.member))?;
        }
        cluster.start_kvd(turn.member, kvd)?;
    }

    wait_caught_up(cluster).await?;
    if switch.has_writers {
        clients.write_everywhere(cluster).await?;
        clients.stop_writers().await;
    }
    for name in cluster.names() {
        oracle.check_member(cluster, name).await.with_context(|| format!("kvd on {name}"))?;
    }
    if !switch.has_writers {
        disarm_alarms(&mut Session::new(cluster, cluster.running_voters()[0])).await?;
        clients.write_everywhere(cluster).await?;
    }

    let acknowledged_writes = clients.finish(cluster).await?;
    check_healthy(cluster).await?;
    Ok(acknowledged_writes)
}

/// Runs `kvd config check` on all members at once, because it spends most of its time waiting.
fn check_configs(cluster: &Cluster, kvd: &Path) -> Result<()> {
    let check = |name: Name| {
        let output = cluster.node(name).check_config(kvd)?;
        require_success(&format!("kvd config check on {name}"), &output)
    };
    std::thread::scope(|scope| {
        let checks: Vec<_> =
            cluster.running().map(|name| scope.spawn(move || check(name))).collect();
        checks.into_iter().try_for_each(|check| check.join().expect("a panic ends the process"))
    })
}

/// Checks that every kvd waits, as it must while etcd runs on the member `remaining`.
async fn check_kvd_waits(cluster: &Cluster, remaining: Name) -> Result<()> {
    let runs_kvd = |name: &Name| cluster.node(*name).options().target == Target::Kvd;
    for name in cluster.running().filter(runs_kvd) {
        let node = cluster.node(name);
        let has_decided = async || {
            ensure!(has_converted(node) || node.log().contains(WAITING), node.log_tail());
            Ok(())
        };
        cluster.wait(&format!("kvd on {name} says that it waits"), has_decided).await?;

        ensure!(!passes(node, "/readyz"), "kvd serves on {name} beside etcd on {remaining}");
        ensure!(!has_converted(node), "kvd has taken over {name} while etcd runs on {remaining}");
    }
    Ok(())
}

fn has_converted(node: &Node) -> bool {
    node.data_dir().join("member.etcd-1").exists()
}

fn passes(node: &Node, probe: &str) -> bool {
    HttpRequest::get(&node.endpoint(), probe).send().is_ok_and(|response| response.status == 200)
}

/// Migrates the directory of a stopped etcd to a cluster of one, and compares its data.
async fn check_migration(cluster: &Cluster, name: Name, oracle: &Oracle, kvd: &Path) -> Result<()> {
    let mut copy = Cluster::new(cluster.release, cluster.storage, &cluster.dir.join("migrated"));
    copy.insert(name, false)?;

    let kvutl = kvd.with_file_name("kvutl");
    let output = Command::new(&kvutl)
        .arg("migrate")
        .arg(format!("--from={}", cluster.node(name).data_dir().display()))
        .arg(format!("--name={name}"))
        .arg(format!("--data-dir={}", copy.node(name).data_dir().display()))
        .arg(format!("--initial-advertise-peer-urls={}", copy.node(name).peer_url()))
        .arg(format!("--initial-cluster={}", copy.initial_cluster()))
        .output()
        .with_context(|| format!("start {}", kvutl.display()))?;
    require_success("kvutl migrate", &output)?;

    copy.start_kvd(name, kvd)?;
    oracle.check_data(&copy, name).await
}

async fn check_healthy(cluster: &Cluster) -> Result<()> {
    for name in cluster.running() {
        let node = cluster.node(name);
        let is_healthy = async || {
            ensure!(passes(node, "/health"), node.log_tail());
            Ok(())
        };
        cluster.wait(&format!("{name} is healthy"), is_healthy).await?;

        if let Some(line) = node.log().lines().find(|line| line.contains(DAMAGED)) {
            bail!("{name} reports damage, although the members of etcd agreed: {line}");
        }
    }
    Ok(())
}
